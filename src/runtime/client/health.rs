//! Reports on the cluster's health as a client sees it: whether requests succeed, which replicas
//! are connected, and which have misbehaved.

use crate::abuse::Offences;
use crate::task::Command;
use crate::{Client, DisconnectedReplicas, Error};
use quorate_core::types::{ClientId, Seq};
use quorate_message::ActiveEpoch;
use quorate_net::PeerConnection;
use quorate_session::{ReadSource, WrongAnswers};
use quorate_state::clients;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{oneshot, watch};

/// Whether the cluster executes a request within this time.
///
/// The request takes the path of a write, but changes no data. It needs no rights, and works with
/// any service.
pub async fn probe(client: &Client, timeout: Duration) -> bool {
    matches!(tokio::time::timeout(timeout, order_probe(client)).await, Ok(Ok(_)))
}

/// Sends the request of [`probe`], and returns the sequence number of the batch that has executed
/// it.
pub async fn order_probe(client: &Client) -> Result<Seq, Error> {
    let empty_page = clients::query(ClientId(u32::MAX));
    match client.read_ordered(empty_page).await?.how {
        ReadSource::Ordered { seq } => Ok(seq),
        _ => Err(Error::Unreadable),
    }
}

/// How many answers of each replica have contradicted the accepted result since the client
/// connected.
pub fn wrong_answers(client: &Client) -> WrongAnswers {
    client.wrong_answers.lock().clone()
}

/// How often the client has disconnected each replica for misbehaviour. The receiver is notified
/// whenever a count changes.
pub fn offences(client: &Client) -> watch::Receiver<Offences> {
    client.offences.clone()
}

/// A request completes as soon as enough replicas agree. This function waits briefly for the other
/// replicas to answer the last request, so that [`wrong_answers`] covers their answers too. Other
/// requests pause meanwhile.
pub async fn await_late_answers(client: &Client) {
    let (done, finished) = oneshot::channel();
    if client.commands.send(Command::AwaitLateAnswers(done)).await.is_ok() {
        // An error means that the client is closed.
        let _ = finished.await;
    }
}

/// Returns the disconnected replicas if too few members are connected to form a quorum.
pub async fn missing_quorum(client: &Client) -> Option<DisconnectedReplicas> {
    let (reply, missing) = oneshot::channel();
    client.commands.send(Command::MissingQuorum(reply)).await.ok()?;
    missing.await.ok()?
}

/// The connections to the members of the [current epoch](current_epoch). None if the client is
/// closed.
pub fn member_connections(client: &Client) -> Option<Vec<Arc<PeerConnection>>> {
    let peers = client.peers.upgrade()?;
    Some(
        current_epoch(client)
            .committee()
            .replicas()
            .filter_map(|member| peers.to(member))
            .collect(),
    )
}

/// How long each request waits for its outcome.
pub fn request_timeout(client: &Client) -> Duration {
    client.timeout
}

/// The latest epoch that the client has verified.
pub fn current_epoch(client: &Client) -> Arc<ActiveEpoch> {
    Arc::clone(&client.epoch.lock())
}
