//! Lists change requests, and tells a party of those that wait for it.

use crate::{ChangeRequest, Error, KeyValueClient};
use quorate_core::name::Name;
use quorate_kv::{self as raw, KvRefusal, PolicyError};
use std::collections::{BTreeSet, VecDeque};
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
///     // Approve each request that deletes nothing.
///     let request = watch.next().await?;
///     if request.edits.iter().all(|edit| edit.value.is_some()) {
///         client.approve(request.number).await?;
///     }
/// }
/// # }
/// ```
pub struct RequestWatch {
    new: ChangeRequests,
    party: Name,
    /// The numbers of the waiting requests that were already reported to the caller, or skipped.
    known: BTreeSet<u64>,
}

quorate_core::debug_as_name!(RequestWatch);

/// Change requests, oldest first. See [`KeyValueClient::change_requests`].
pub struct ChangeRequests {
    client: KeyValueClient,
    numbers: VecDeque<u64>,
}

quorate_core::debug_as_name!(ChangeRequests);

impl ChangeRequests {
    /// The next request, or `None` after the last one. It is cancel-safe.
    pub async fn next(&mut self) -> Result<Option<ChangeRequest>, Error> {
        // The replicas' list lacks the edits, and nobody should decide without seeing those.
        while let Some(&number) = self.numbers.front() {
            let request = match self.client.change_request(number).await {
                // The store has dropped this request since we listed it.
                Err(Error::Refused(KvRefusal::Policy(PolicyError::NoRequest { .. }))) => None,
                found => Some(found?),
            };
            self.numbers.pop_front();
            if request.is_some() {
                return Ok(request);
            }
        }
        Ok(None)
    }
}

impl KeyValueClient {
    /// Lists the change requests that the client is allowed to see. The list includes closed
    /// requests for as long as the store keeps them.
    pub async fn change_requests(&self) -> Result<ChangeRequests, Error> {
        let all = self.raw_change_requests().await?;
        let numbers = all.iter().map(|request| request.number).collect();
        Ok(ChangeRequests { client: self.clone(), numbers })
    }

    /// Watches for the change requests that wait for this client's party, beginning with those that
    /// wait already.
    pub async fn watch_change_requests(&self) -> Result<RequestWatch, Error> {
        let own = self.client.own_record().await?;
        let party = own.and_then(|record| record.owner.party().cloned());
        let party = party.ok_or(Error::Refused(KvRefusal::Policy(PolicyError::NotNamed)))?;
        let new = ChangeRequests { client: self.clone(), numbers: VecDeque::new() };
        Ok(RequestWatch { new, party, known: BTreeSet::new() })
    }

    /// The party (the organisation) on whose behalf this client acts, if it belongs to one.
    pub async fn party(&self) -> Result<Option<String>, Error> {
        let own = self.client().own_record().await?;
        Ok(own.and_then(|record| record.owner.party().map(ToString::to_string)))
    }
}

impl RequestWatch {
    /// Skips the requests with these numbers, for example because you have already handled them. A
    /// skipped request is reported if it stops waiting for your party and later waits again.
    pub fn skipping(self, numbers: impl IntoIterator<Item = u64>) -> RequestWatch {
        RequestWatch { known: numbers.into_iter().collect(), ..self }
    }

    /// Waits for the next request that needs the party's consent. A request is returned again if
    /// the party's consent to it lapses, for example because the client that gave it was revoked.
    ///
    /// This method keeps waiting during an outage, and is cancel-safe.
    pub async fn next(&mut self) -> Result<ChangeRequest, Error> {
        loop {
            match self.new.next().await {
                Ok(Some(request)) if request.awaited.contains(&self.party.to_string()) => {
                    return Ok(request);
                }
                // The request was closed or decided while the caller was busy with earlier ones.
                Ok(Some(request)) => drop(self.known.remove(&request.number)),
                Ok(None) => {
                    let listed = self.next_listed().await?;
                    self.new.numbers.extend(listed.iter().map(|request| request.number));
                }
                Err(error) if error.is_outage() => tokio::time::sleep(READ_INTERVAL).await,
                Err(error) => return Err(error),
            }
        }
    }

    /// Waits until further requests need the party's consent, and returns them without their edits.
    #[doc(hidden)]
    pub async fn next_listed(&mut self) -> Result<Vec<raw::ChangeRequest>, Error> {
        loop {
            match self.new.client.raw_change_requests().await {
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

    fn take_new(&mut self, mut requests: Vec<raw::ChangeRequest>) -> Vec<raw::ChangeRequest> {
        requests.retain(|request| request.awaited().contains(&self.party));
        let waiting = requests.iter().map(|request| request.number).collect();
        let known = std::mem::replace(&mut self.known, waiting);
        requests.retain(|request| !known.contains(&request.number));
        requests
    }
}
