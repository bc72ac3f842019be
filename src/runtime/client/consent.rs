//! Changes keys that a consent policy protects. Such keys change only through a change request that
//! enough parties (the organisations that share the cluster) have approved.

use super::{Error, KeyValueClient, ReadMode};
use quorate_core::wire::Blob;
use quorate_kv::{
    ChangeRequest, ConsentOperation, Edit, KvOperation, KvOutcome, KvRefusal, MAX_KEPT_REQUESTS,
    MAX_LISTED_REQUESTS, RequestStatus,
};

/// A change request with its edits.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Requested {
    /// The status of the request, and which parties have consented.
    pub request: ChangeRequest,
    /// The changes that the request makes to keys.
    pub edits: Vec<Edit>,
}

/// The value that an edit replaces.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Replaced {
    /// The key does not exist.
    Nothing,
    /// The key has this value.
    Value(Blob),
    /// The request is closed, and the earlier value has been compacted out of the history.
    Compacted,
}

impl Requested {
    /// Converts the outcome of an operation on one request.
    #[doc(hidden)]
    pub fn from_outcome(outcome: KvOutcome) -> Result<Requested, Error> {
        let KvOutcome::Request(request, edits) = outcome else { return Err(Error::Unreadable) };
        Ok(Requested { request: *request, edits: edits.0 })
    }

    /// The revision at which the edits were applied, or `None` if the request has not been
    /// executed.
    pub fn executed_at(&self) -> Option<u64> {
        let RequestStatus::Executed(revision) = self.request.status else { return None };
        Some(revision)
    }
}

/// Change requests. Keys under a consent policy change only when enough parties have approved a
/// request. The client acts on behalf of its party (its organisation), and needs the rights to the
/// whole key prefix that the policy covers.
///
/// ```no_run
/// use quorate_client::{Error, KeyValueClient};
///
/// /// Approves each request that only creates or replaces short values.
/// async fn review(client: &KeyValueClient) -> Result<(), Error> {
///     for open in client.change_requests().await?.iter().filter(|it| !it.awaited().is_empty()) {
///         let edits = client.change_request(open.number).await?.edits;
///         if edits.iter().all(|edit| edit.value.as_ref().is_some_and(|value| value.len() <= 64)) {
///             client.approve(open.number).await?;
///         }
///     }
///     Ok(())
/// }
/// ```
impl KeyValueClient {
    /// Opens a change request for these edits, and gives it the consent of this client's party. All
    /// the keys must be under the same consent policy.
    pub async fn request_change(&self, edits: Vec<Edit>) -> Result<Requested, Error> {
        self.decide(ConsentOperation::Propose(edits.into())).await
    }

    /// Gives this party's consent to a change request. If this is the last consent that the request
    /// needs, its edits are applied at once.
    pub async fn approve(&self, number: u64) -> Result<Requested, Error> {
        self.decide(ConsentOperation::Approve(number)).await
    }

    /// Withdraws this party's consent from a change request, or declines to give it. The party
    /// cannot approve that request afterwards.
    pub async fn withdraw(&self, number: u64) -> Result<Requested, Error> {
        self.decide(ConsentOperation::Withdraw(number)).await
    }

    /// Reads a change request.
    pub async fn change_request(&self, number: u64) -> Result<Requested, Error> {
        let show = KvOperation::Consent(ConsentOperation::Show(number));
        Requested::from_outcome(self.read(show, ReadMode::Quorum).await?.1)
    }

    /// Lists the change requests that the client is allowed to see, oldest first. The list includes
    /// closed requests for as long as the store keeps them.
    pub async fn change_requests(&self) -> Result<Vec<ChangeRequest>, Error> {
        let mut all: Vec<ChangeRequest> = Vec::new();
        loop {
            let list = ConsentOperation::List(all.last().map_or(0, |last| last.number));
            let (_, outcome) = self.read(KvOperation::Consent(list), ReadMode::Quorum).await?;
            let KvOutcome::Requests(page) = outcome else { return Err(Error::Unreadable) };
            let is_last = page.len() < MAX_LISTED_REQUESTS;
            all.extend(page);
            // If parties keep opening requests, we might never reach the last page. So we stop at
            // the number of requests that the store keeps: any further request was opened after
            // this call began.
            if is_last || all.len() >= MAX_KEPT_REQUESTS {
                return Ok(all);
            }
        }
    }

    /// Reads the value that an edit of a request replaces.
    pub async fn replaced_by(&self, edit: &Edit) -> Result<Replaced, Error> {
        let Some(revision) = edit.replaces.filter(|revision| *revision > 0) else {
            return Ok(Replaced::Nothing);
        };
        let item = match self.get(&edit.key).await?.found {
            Some(current) if current.modified == revision => Some(current),
            _ => match self.get_at(&edit.key, revision).await {
                Err(Error::Service(KvRefusal::Compacted)) => None,
                earlier => earlier?,
            },
        };
        Ok(item.map_or(Replaced::Compacted, |item| Replaced::Value(item.value)))
    }

    async fn decide(&self, operation: ConsentOperation) -> Result<Requested, Error> {
        Requested::from_outcome(self.execute(KvOperation::Consent(operation)).await?.1)
    }
}
