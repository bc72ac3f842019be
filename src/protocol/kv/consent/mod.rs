//! Change requests: the only way to change keys under a consent policy (PO-3 to PO-5).
//!
//! A party proposes exact edits, and others approve them by the request's number, which is never
//! reused. The approval that completes the consents executes the edits, in one revision.
//!
//! | file | contents |
//! | --- | --- |
//! | `mod` | operations and results |
//! | `execute` | their rules |
//! | `entries` | the entries in the state |
//! | `permanent` | what stays of an executed request for ever |

mod entries;
mod execute;
pub(crate) mod permanent;

pub(super) use entries::clear;
pub(super) use execute::{execute, query};

use crate::{KvRefusal, LIMITED_KEY_BYTES, LimitError, PolicyError};
use bincode::{Decode, Encode};
use quorate_core::Frozen;
use quorate_core::name::Name;
use quorate_core::types::{ClientId, Seq, Timestamp};
use quorate_core::wire::{Blob, List};
use quorate_state::Protection;
use quorate_state::policy::MAX_PARTIES;
use std::collections::BTreeSet;

/// A gateway shows requests as keys with this prefix. The store has none there, so that nobody can
/// fake them (PO-2).
pub const REQUESTS_PREFIX: Frozen<&str> = "/quorate/consent/";

/// Maximum keys of a request.
pub const MAX_EDITS: Frozen<usize> = 32;

/// Maximum bytes of the keys and values of a request.
pub const MAX_REQUEST_BYTES: Frozen<usize> = 256 << 10;

/// Requests that the store keeps for each proposing party. It drops the oldest closed one to make
/// room.
pub const MAX_REQUESTS: Frozen<usize> = 64;

/// Requests that the store keeps in all.
pub const MAX_KEPT_REQUESTS: Frozen<usize> = MAX_REQUESTS * MAX_PARTIES;

/// Maximum requests in one response to [`ConsentOperation::List`].
pub const MAX_LISTED_REQUESTS: Frozen<usize> = 128;

/// An operation on change requests. Reads need the right to read the policy's whole prefix. The
/// others also need the right to write it, and a client of a party that the policy names.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum ConsentOperation {
    /// Opens a request, with the consent of the client's party.
    Propose(List<Edit>),
    /// Adds the consent of the client's party. Has no effect on a request that was executed.
    Approve(u64),
    /// Takes the consent of the client's party back, or declines to give it. This is final.
    Withdraw(u64),
    /// Asks for a request with its edits.
    Show(u64),
    /// Asks for the next requests after this number. Only the last response has fewer than
    /// [`MAX_LISTED_REQUESTS`].
    List(u64),
}

/// The change of one key.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Edit {
    /// The key.
    pub key: Blob,
    /// The new value; none to delete the key.
    pub value: Option<Blob>,
    /// The mod revision that the key must have; 0 if it must not exist. The store fills in a
    /// missing one.
    pub replaces: Option<u64>,
}

impl Edit {
    /// Writes a key, whatever its value is when the request is opened.
    pub fn put(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Edit {
        Edit { key: key.as_ref().into(), value: Some(value.as_ref().into()), replaces: None }
    }

    /// Deletes a key, which must exist.
    pub fn delete(key: impl AsRef<[u8]>) -> Edit {
        Edit { key: key.as_ref().into(), value: None, replaces: None }
    }
}

/// A proposed change of keys, without its edits.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ChangeRequest {
    /// Its number, from 1.
    pub number: u64,
    /// The policy under which it was proposed.
    pub protection: Protection,
    /// The party that proposed it.
    pub proposer: Name,
    /// The agreed time at which it was proposed.
    pub time: Timestamp,
    /// The key of its first edit.
    pub first_key: Blob,
    /// The number of its edits.
    pub key_count: u32,
    /// What has become of it.
    pub status: RequestStatus,
    /// The consents that count, or that counted when it was executed.
    pub consents: List<Consent>,
    /// The parties that have withdrawn.
    pub withdrawn: List<Name>,
}

impl ChangeRequest {
    /// The parties whose consent counts.
    pub fn approvers(&self) -> Vec<Name> {
        self.consents.iter().map(|consent| consent.party.clone()).collect()
    }

    /// The named parties that can still consent to an open request.
    pub fn awaited(&self) -> Vec<Name> {
        let approvers = self.approvers();
        let is_awaited = |party: &&Name| {
            self.status == RequestStatus::Open
                && !approvers.contains(party)
                && !self.withdrawn.contains(party)
        };
        self.protection.policy.parties().iter().filter(is_awaited).cloned().collect()
    }
}

/// The consent of a party. It lapses when its client is revoked, or gets other keys or rights.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Consent {
    /// The party.
    pub party: Name,
    /// The client through which it consented.
    pub client: ClientId,
    /// The batch in which it consented.
    pub seq: Seq,
}

/// What has become of a request. A closed one never opens again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum RequestStatus {
    /// It waits for consents.
    Open,
    /// Its edits were made at this revision.
    Executed(u64),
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
    /// One word, for tables and JSON.
    pub fn name(self) -> &'static str {
        match self {
            RequestStatus::Open => "open",
            RequestStatus::Executed(_) => "executed",
            RequestStatus::Withdrawn => "withdrawn",
            RequestStatus::Rejected => "rejected",
            RequestStatus::Stale => "stale",
            RequestStatus::Superseded => "superseded",
        }
    }

    /// The cause, and what to do.
    pub fn explain(self) -> &'static str {
        match self {
            RequestStatus::Open => "it waits for consents",
            RequestStatus::Executed(_) => "it was executed; only another request can undo it",
            RequestStatus::Withdrawn => "the party that requested it has withdrawn it",
            RequestStatus::Rejected => "too many parties have withdrawn from it",
            RequestStatus::Stale => "one of its keys has changed since; request the change again",
            RequestStatus::Superseded => {
                "its policy, or the client that requested it, has changed; request the change again"
            }
        }
    }
}

impl ConsentOperation {
    pub(super) fn is_read(&self) -> bool {
        matches!(self, ConsentOperation::Show(_) | ConsentOperation::List(_))
    }

    pub(super) fn edits(&self) -> &[Edit] {
        if let ConsentOperation::Propose(edits) = self { edits } else { &[] }
    }

    /// Checks the rules that do not depend on the state. The limits are low enough that any client
    /// may write the edits, so it does not matter which client gives the last consent.
    pub(super) fn check(&self) -> Result<(), KvRefusal> {
        let ConsentOperation::Propose(edits) = self else { return Ok(()) };
        let bytes =
            |edit: &Edit| edit.key.len() + edit.value.as_ref().map_or(0, |value| value.len());
        if !(1..=MAX_EDITS).contains(&edits.len())
            || edits.iter().any(|edit| edit.key.len() > LIMITED_KEY_BYTES)
            || edits.iter().map(bytes).sum::<usize>() > MAX_REQUEST_BYTES
        {
            return Err(PolicyError::RequestSize.into());
        }
        let mut keys = BTreeSet::new();
        for Edit { key, .. } in edits {
            LimitError::require_key(key, LIMITED_KEY_BYTES)?;
            if !keys.insert(key) {
                return Err(KvRefusal::ChangedTwice { key: key.clone() });
            }
        }
        Ok(())
    }
}
