//! The history of one key: who has changed it, when, and who agreed (HI-1).
//!
//! A receipt of a page is shown to people who cannot ask for more, and its sender chooses the page.
//! So each page says what it leaves out: the key's present revision, its gaps, and whether another
//! page follows.

mod read;

pub(super) use read::read_page;

use bincode::{Decode, Encode};
use quorate_core::Frozen;
use quorate_core::name::Name;
use quorate_core::types::{ClientId, Digest, Timestamp};
use quorate_core::wire::{Blob, List};
use quorate_state::{RawSnapshot, Work};

/// Maximum changes in one page of a key's history.
pub const MAX_HISTORY_CHANGES: Frozen<u32> = 256;

/// A history has only the digest and the size of a larger value.
pub const MAX_SHOWN_VALUE_BYTES: Frozen<usize> = 256;

/// The price of hashing a byte of a value.
const HASHED_BYTE: Frozen<Work> = Work(4);

/// Asks for one page of a key's history. Needs the right to read that key.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct HistoryQuery {
    /// The key.
    pub key: Blob,
    /// The last revision of interest; 0 for the latest.
    pub until: u64,
    /// Maximum changes; 0 for as many as fit into a page.
    pub limit: u32,
}

impl HistoryQuery {
    /// Asks for the latest changes of a key.
    pub fn of(key: impl AsRef<[u8]>) -> HistoryQuery {
        HistoryQuery { key: key.as_ref().into(), until: 0, limit: 0 }
    }
}

/// A part of the history of a key.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct HistoryPage {
    /// The revision of the key's present value; none if the key is absent.
    pub present: Option<u64>,
    /// The changes and the gaps between them, the latest first.
    pub lines: List<HistoryLine>,
    /// The `until` of the next page, which has earlier changes; none if this is the last one.
    pub next: Option<u64>,
    /// Whether the cluster was restored. The old one's last changes may then be missing without a
    /// gap, even consented ones.
    pub is_cluster_restored: bool,
}

impl HistoryPage {
    /// The changes, the latest first.
    pub fn changes(&self) -> impl Iterator<Item = &RecordedChange> {
        self.lines.iter().filter_map(HistoryLine::change)
    }

    /// Whether this answer to a query has every change that the key has ever had.
    pub fn is_complete(&self, query: &HistoryQuery) -> bool {
        let has_gap = self.lines.iter().any(|line| line.change().is_none());
        query.until == 0 && self.next.is_none() && !has_gap && !self.is_cluster_restored
    }
}

/// A line in the history of a key.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum HistoryLine {
    /// The key was written or deleted.
    Change(RecordedChange),
    /// These revisions were compacted, and may have changed the key.
    Gap {
        /// The first of them.
        first: u64,
        /// The last of them.
        last: u64,
    },
}

impl HistoryLine {
    /// None for a gap.
    pub fn change(&self) -> Option<&RecordedChange> {
        match self {
            HistoryLine::Change(change) => Some(change),
            HistoryLine::Gap { .. } => None,
        }
    }
}

/// What the store knows about one change of a key.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct RecordedChange {
    /// The revision of the change.
    pub revision: u64,
    /// The agreed time; none if the cause is unknown.
    pub time: Option<Timestamp>,
    /// The key's writer, or the client that deleted it; none if its lease expired.
    pub author: Option<ChangeAuthor>,
    /// Who agreed to it.
    pub cause: ChangeCause,
    /// The new value; none if the key was deleted.
    pub value: Option<RecordedValue>,
    /// Whether it is from before a restore. Then only this cluster's founders vouch for it.
    pub is_restored: bool,
}

/// The client that made a change.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ChangeAuthor {
    /// Its number.
    pub client: ClientId,
    /// Its name.
    pub name: Name,
    /// The party that owns it, if any does.
    pub party: Option<Name>,
}

/// How a change came about.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum ChangeCause {
    /// It is from before the switch to protocol version 4, or was compacted. Parties may have
    /// consented to it, or not.
    Unknown,
    /// Its author made it without a change request.
    Alone,
    /// These parties consented to a change request. The first one proposed it.
    Consent(List<Name>),
    /// A WebAssembly program of release 0.7 made it, which its author had called.
    Program,
    /// Administrators amended the key. The author is the key's new holder, or the client that
    /// carried their deletion.
    Amendment,
    /// The key's lease expired.
    Expiry,
    /// Its author revoked the key's lease. It need not have known that the key was attached.
    Revocation,
}

impl ChangeCause {
    /// One word, for tables and JSON.
    pub fn name(&self) -> &'static str {
        match self {
            ChangeCause::Unknown => "unknown",
            ChangeCause::Alone => "alone",
            ChangeCause::Consent(_) => "consent",
            ChangeCause::Program => "program",
            ChangeCause::Amendment => "amendment",
            ChangeCause::Expiry => "expiry",
            ChangeCause::Revocation => "revocation",
        }
    }

    /// The parties that are known to have consented in a change request.
    pub fn parties(&self) -> &[Name] {
        if let ChangeCause::Consent(parties) = self { parties } else { &[] }
    }
}

/// A value in the history of a key.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct RecordedValue {
    /// Its SHA-256, as `sha256sum` prints it.
    pub digest: Digest,
    /// Its length.
    pub size: u64,
    /// The value itself, unless it was compacted, or exceeds [`MAX_SHOWN_VALUE_BYTES`].
    pub bytes: Option<Blob>,
}

impl RecordedValue {
    /// Describes a value without its bytes, and counts that work.
    pub(crate) fn hash(snapshot: &RawSnapshot<'_>, value: &[u8]) -> RecordedValue {
        let size = value.len() as u64;
        snapshot.count(HASHED_BYTE.times(size));
        RecordedValue { digest: Digest::of(value), size, bytes: None }
    }
}
