//! Tells a party of the change requests that wait for it.

use super::{Error, KeyValueClient};
use quorate_core::name::Name;
use quorate_kv::{ChangeRequest, KvRefusal, PolicyError};
use std::collections::BTreeSet;
use std::time::Duration;

/// Requests are no keys, so no stream carries them. They also begin to wait without any write to
/// them, when a consent lapses. So the watch reads the list again after this time.
const READ_INTERVAL: Duration = Duration::from_millis(500);

/// The change requests that wait for the consent of a client's party.
///
/// ```no_run
/// # async fn example(client: quorate_client::KeyValueClient) -> Result<(), quorate_client::Error> {
/// let mut watch = client.watch_change_requests().await?;
/// loop {
///     for request in watch.next().await? {
///         println!("{} asks for a change: request {}", request.proposer, request.number);
///     }
/// }
/// # }
/// ```
pub struct RequestWatch {
    client: KeyValueClient,
    party: Name,
    /// The numbers of the waiting requests that the caller knows.
    known: BTreeSet<u64>,
}

quorate_core::debug_as_name!(RequestWatch);

impl KeyValueClient {
    /// Watches for the change requests that wait for this client's party, beginning with those that
    /// wait already.
    pub async fn watch_change_requests(&self) -> Result<RequestWatch, Error> {
        let party = self.party().await?;
        let party = party.ok_or(Error::Service(KvRefusal::Policy(PolicyError::NotNamed)))?;
        Ok(RequestWatch { client: self.clone(), party, known: BTreeSet::new() })
    }

    /// The party for which this client acts, if it has one.
    pub async fn party(&self) -> Result<Option<Name>, Error> {
        let own = self.client().own_record().await?;
        Ok(own.and_then(|record| record.owner.party().cloned()))
    }
}

impl RequestWatch {
    /// Leaves out the requests with these numbers, for as long as they wait.
    pub fn skipping(self, numbers: impl IntoIterator<Item = u64>) -> RequestWatch {
        RequestWatch { known: numbers.into_iter().collect(), ..self }
    }

    /// Waits for further requests, also through an outage, and returns at least one. A request comes
    /// again if the party's consent to it lapses.
    pub async fn next(&mut self) -> Result<Vec<ChangeRequest>, Error> {
        loop {
            match self.client.change_requests().await {
                Ok(all) => {
                    let new = self.take_new(all);
                    if !new.is_empty() {
                        return Ok(new);
                    }
                }
                Err(error) if error.is_outage() => {}
                Err(error) => return Err(error),
            }
            tokio::time::sleep(READ_INTERVAL).await;
        }
    }

    fn take_new(&mut self, mut requests: Vec<ChangeRequest>) -> Vec<ChangeRequest> {
        requests.retain(|request| request.awaited().contains(&self.party));
        let waiting = requests.iter().map(|request| request.number).collect();
        let known = std::mem::replace(&mut self.known, waiting);
        requests.retain(|request| !known.contains(&request.number));
        requests
    }
}
