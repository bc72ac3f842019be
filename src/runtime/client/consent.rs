//! Changes keys that a consent policy protects. Such keys change only through a change request that
//! enough parties (the organisations that share the cluster) have approved.

use crate::raw::{RawReceipted, Requested};
use crate::results::{bytes_of, names, system_time};
use crate::{Error, KeyValueClient, Receipted};
use bytes::Bytes;
use quorate_kv::{self as raw, ConsentOperation, KvOperation};
use std::time::SystemTime;

/// Change requests. Keys under a consent policy change only when enough parties have approved a
/// request. The client acts on behalf of its party (its organisation), and needs the rights to the
/// whole key prefix that the policy covers.
impl KeyValueClient {
    /// Opens a change request for these edits, and gives it the consent of this client's party. All
    /// the keys must be under the same consent policy.
    pub async fn request_change(
        &self,
        edits: impl IntoIterator<Item = Edit>,
    ) -> Result<ChangeRequest, Error> {
        let edits = edits.into_iter().map(|Edit { key, value, replaces }| raw::Edit {
            key: key[..].into(),
            value: value.map(|value| value[..].into()),
            replaces,
        });
        self.decide(ConsentOperation::Propose(edits.collect())).await
    }

    /// Gives this party's consent to a change request. If this is the last consent that the request
    /// needs, its edits are applied at once.
    pub async fn approve(&self, number: u64) -> Result<ChangeRequest, Error> {
        self.decide(ConsentOperation::Approve(number)).await
    }

    /// Like [`KeyValueClient::approve`], with a receipt. The receipt of the last approval proves
    /// the change.
    pub async fn approve_with_receipt(
        &self,
        number: u64,
    ) -> Result<Receipted<ChangeRequest>, Error> {
        let approval = KvOperation::Consent(ConsentOperation::Approve(number));
        let RawReceipted { result, receipt } = self.execute_with_receipt(approval).await?;
        let requested = result.and_then(|(_, outcome)| Requested::from_outcome(outcome));
        Ok(Receipted::new(requested.map(ChangeRequest::new), receipt))
    }

    /// Withdraws this party's consent from a change request, or declines to give it. The party
    /// cannot approve that request afterwards.
    pub async fn withdraw(&self, number: u64) -> Result<ChangeRequest, Error> {
        self.decide(ConsentOperation::Withdraw(number)).await
    }

    /// Reads a change request.
    pub async fn change_request(&self, number: u64) -> Result<ChangeRequest, Error> {
        self.raw_change_request(number).await.map(ChangeRequest::new)
    }

    async fn decide(&self, operation: ConsentOperation) -> Result<ChangeRequest, Error> {
        let (_, outcome) = self.execute(KvOperation::Consent(operation)).await?;
        Requested::from_outcome(outcome).map(ChangeRequest::new)
    }
}

/// Edits that need the consent of several parties.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ChangeRequest {
    /// The number by which the parties approve it.
    pub number: u64,
    /// What has become of it.
    pub status: RequestStatus,
    /// The party that proposed it.
    pub proposer: String,
    /// When it was proposed, by the time that the replicas agreed on.
    pub time: SystemTime,
    /// The parties whose consent counts, or counted when the request was executed.
    pub consents: Vec<String>,
    /// The parties that have withdrawn or declined.
    pub withdrawn: Vec<String>,
    /// The parties that can still consent, if the request is open.
    pub awaited: Vec<String>,
    /// The revision at which the edits were applied, if the request was executed.
    pub executed_at: Option<u64>,
    /// What it does to the keys.
    pub edits: Vec<Edit>,
}

impl ChangeRequest {
    #[doc(hidden)]
    pub fn new(requested: Requested) -> ChangeRequest {
        let Requested { request, edits } = requested;
        let edits = edits.into_iter().map(|raw::Edit { key, value, replaces }| Edit {
            key: bytes_of(key),
            value: value.map(bytes_of),
            replaces,
        });
        ChangeRequest {
            number: request.number,
            status: RequestStatus::new(request.status),
            proposer: request.proposer.to_string(),
            time: system_time(request.time),
            consents: names(&request.approvers()),
            withdrawn: names(&request.withdrawn),
            awaited: names(&request.awaited()),
            executed_at: match request.status {
                raw::RequestStatus::Executed(revision) => Some(revision),
                _ => None,
            },
            edits: edits.collect(),
        }
    }
}

/// What has become of a change request. One that is no longer open never opens again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum RequestStatus {
    /// It waits for consents.
    Open,
    /// Its edits were made.
    Executed,
    /// Its proposer has withdrawn it.
    Withdrawn,
    /// Too few parties are left that have not withdrawn.
    Rejected,
    /// Another request has changed one of its keys.
    Stale,
    /// Its policy has changed, or the consent of its proposer has lapsed.
    Superseded,
}

impl RequestStatus {
    fn new(status: raw::RequestStatus) -> RequestStatus {
        match status {
            raw::RequestStatus::Open => RequestStatus::Open,
            raw::RequestStatus::Executed(_) => RequestStatus::Executed,
            raw::RequestStatus::Withdrawn => RequestStatus::Withdrawn,
            raw::RequestStatus::Rejected => RequestStatus::Rejected,
            raw::RequestStatus::Stale => RequestStatus::Stale,
            raw::RequestStatus::Superseded => RequestStatus::Superseded,
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            RequestStatus::Open => "open",
            RequestStatus::Executed => "executed",
            RequestStatus::Withdrawn => "withdrawn",
            RequestStatus::Rejected => "rejected",
            RequestStatus::Stale => "stale",
            RequestStatus::Superseded => "superseded",
        }
    }
}

/// What a change request does to one key.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Edit {
    /// The key.
    pub key: Bytes,
    /// The new value, or `None` to delete the key.
    pub value: Option<Bytes>,
    /// The revision at which the key must have been modified last, or 0 if it must not exist. If
    /// you leave this out, the store fills it in when the request is opened.
    pub replaces: Option<u64>,
}

impl Edit {
    /// Writes a key, whatever its value is when the request is opened.
    pub fn put(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Edit {
        Edit { value: Some(Bytes::copy_from_slice(value.as_ref())), ..Edit::delete(key) }
    }

    /// Deletes a key, which must exist.
    pub fn delete(key: impl AsRef<[u8]>) -> Edit {
        Edit { key: Bytes::copy_from_slice(key.as_ref()), value: None, replaces: None }
    }

    /// Makes the request fail unless the key was last modified at this revision. Use this if you
    /// have computed the new value from the old one, and pass 0 if the key did not exist.
    #[must_use]
    pub fn replacing(self, modified: u64) -> Edit {
        Edit { replaces: Some(modified), ..self }
    }
}
