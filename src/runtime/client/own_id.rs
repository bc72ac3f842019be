//! Asks the replicas for the ID of a client whose configuration names none.

use crate::ConnectError;
use quorate_core::types::{ClientId, Principal};
use quorate_net::{ConnectionRefusal, DialError, Endpoint};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::task::JoinSet;

const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Returns the ID on which `f + 1` replicas agree. With the word of a single one, a faulty replica
/// could have the client refused by all others.
pub(crate) async fn find(endpoint: &Endpoint, timeout: Duration) -> Result<ClientId, ConnectError> {
    let committee = endpoint.directory().genesis().latest_epoch().committee();
    let ask = |replica, pause| {
        let endpoint = endpoint.clone();
        async move {
            tokio::time::sleep(pause).await;
            (replica, endpoint.dial_and_identify(replica).await.map(|(_, own)| own))
        }
    };
    let mut questions = JoinSet::from_iter(committee.replicas().map(|id| ask(id, Duration::ZERO)));
    let mut named = BTreeMap::new();
    let mut failures = BTreeMap::new();
    let deadline = tokio::time::sleep(timeout);
    tokio::pin!(deadline);
    loop {
        let joined = tokio::select! {
            Some(joined) = questions.join_next() => joined,
            () = &mut deadline => break,
        };
        match joined.expect("a question does not panic") {
            (replica, Ok(own)) => {
                failures.remove(&replica);
                named.insert(replica, own);
                let count = named.values().filter(|other| **other == own).count();
                if let Principal::Client(id) = own
                    && count >= committee.weak_quorum()
                {
                    return Ok(id);
                }
            }
            (replica, Err(error)) => {
                failures.insert(replica, error);
                questions.spawn(ask(replica, RETRY_PAUSE));
            }
        }
        let is_refusal = |error: &&DialError| {
            matches!(error, DialError::Refused { refusal: ConnectionRefusal::KeyRefused(_), .. })
        };
        if failures.values().filter(is_refusal).count() >= committee.quorum() {
            return Err(ConnectError::NotListed);
        }
    }
    let describe = |id| match failures.get(&id) {
        Some(error) => format!("\n{error}"),
        None => format!("\nreplica {id} has not answered"),
    };
    let silent = committee.replicas().filter(|id| !named.contains_key(id));
    Err(ConnectError::UnknownId(silent.map(describe).collect()))
}
