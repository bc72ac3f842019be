//! Asks the replicas for the ID of a client whose configuration names none.

use crate::known_epochs::learn_current_epoch;
use crate::{Client, ConnectError};
use quorate_core::types::{ClientId, Principal};
use quorate_net::{ConnectionRefusal, DialError, Endpoint};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::Duration;
use tokio::task::JoinSet;

const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Starts a client under each ID that a replica names, and returns the one whose ID is confirmed.
/// If we took the word of a single replica, a faulty one could name a false ID, with which all
/// other replicas would refuse the client.
///
/// Usually, `f + 1` replicas confirm the ID. But an old cluster file may lead to only one replica,
/// which then tells the client of the current members. So it is also enough that those members
/// serve the client under that ID.
pub(crate) async fn connect(
    endpoint: &Endpoint,
    timeout: Duration,
    start: impl Fn(ClientId) -> Result<Client, ConnectError>,
) -> Result<Client, ConnectError> {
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
    let mut clients = BTreeMap::new();
    let mut trials = JoinSet::new();
    let mut failures = BTreeMap::new();
    let deadline = tokio::time::sleep(timeout);
    tokio::pin!(deadline);
    loop {
        let joined = tokio::select! {
            Some(joined) = questions.join_next() => joined,
            Some(Ok(trial)) = trials.join_next() => match trial {
                Ok(client) => return Ok(client),
                Err(_) => continue,
            },
            () = &mut deadline => break,
        };
        match joined.expect("a question does not panic") {
            (replica, Ok(own)) => {
                failures.remove(&replica);
                named.insert(replica, own);
                // Under `NONE`, a client could connect and read, but never write.
                let id = match own {
                    Principal::Client(id) if id != ClientId::NONE => id,
                    _ => continue,
                };
                if let Entry::Vacant(entry) = clients.entry(id) {
                    let client = entry.insert(start(id)?).clone();
                    trials.spawn(async { learn_current_epoch(&client).await.map(|()| client) });
                }
                if named.values().filter(|other| **other == own).count() >= committee.weak_quorum()
                {
                    return Ok(clients[&id].clone());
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
