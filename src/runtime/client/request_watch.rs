//! Tells a party of the change requests that wait for it.

use super::{Error, KeyValueClient};
use quorate_core::name::Name;
use quorate_kv::{ChangeRequest, KvRefusal, PolicyError};
use std::collections::BTreeSet;
use std::time::Duration;

/// The watch polls the list of change requests at this interval. It cannot use a key watch, because
/// change requests are not keys. Besides, a party's earlier consent can lapse, and the request then
/// needs that consent again although nobody has modified the request.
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
    /// The numbers of the waiting requests that were already reported to the caller, or skipped.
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

    /// The party (the organisation) on whose behalf this client acts, if it belongs to one.
    pub async fn party(&self) -> Result<Option<Name>, Error> {
        let own = self.client().own_record().await?;
        Ok(own.and_then(|record| record.owner.party().cloned()))
    }
}

impl RequestWatch {
    /// Skips the requests with these numbers, for example because you have already handled them. A
    /// skipped request is reported if it stops waiting for your party and later waits again.
    pub fn skipping(self, numbers: impl IntoIterator<Item = u64>) -> RequestWatch {
        RequestWatch { known: numbers.into_iter().collect(), ..self }
    }

    /// Waits until further requests need the party's consent, and returns at least one. This method
    /// keeps waiting during an outage. A request is returned again if the party's consent to it
    /// lapses, for example because the client that gave it was revoked.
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
