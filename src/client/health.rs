//! What a client observes about the health of the cluster.

use crate::Client;
use quorate_core::types::ClientId;
use quorate_session::WrongAnswers;
use quorate_state::clients;
use std::time::Duration;

/// Whether the cluster executes a request within this time.
///
/// The request takes the path of a write, but changes no data. It needs no rights, and works with any service.
pub async fn probe(client: &Client, timeout: Duration) -> bool {
    let empty_page = clients::question(ClientId(u32::MAX));
    matches!(tokio::time::timeout(timeout, client.read_ordered(empty_page)).await, Ok(Ok(_)))
}

/// The answers that have contradicted the agreed history since the client connected.
pub fn wrong_answers(client: &Client) -> WrongAnswers {
    client.wrong_answers.lock().clone()
}
