//! What a proved operation did: whether it was refused, and which keys it changed or read.
//!
//! `docs/spec/receipt-format.md` specifies these rules, and `scripts/verify-receipt.py`
//! implements them, too.

use crate::file::ProvedOperation;
use quorate_core::name::Name;
use quorate_core::types::Timestamp;
use quorate_core::wire::{self, Blob};
use quorate_kv::{
    Action, Block, BlockOutcome, ChangeCause, ChangeRequest, Content, Edit, HistoryPage,
    HistoryQuery, KvOperation, KvOutcome, KvRefusal, KvResult, Range, RecordedChange,
    RequestStatus,
};
use quorate_message::{Command, CommandResult, ProposalStatus, Response, version};
use quorate_state::{Denial, clients, versions};

/// The first byte of a result. The store, commands and the adapter of other services all use these.
const DONE: u8 = 0;
const REFUSED: u8 = 1;

/// The tag of `ServiceError::Denied`, which other services return for a [`Denial`].
const SERVICE_DENIED: u32 = 0;

/// The tags of the operations that call and upload a WebAssembly program.
const PROGRAM_TAGS: [u32; 2] = [11, 12];

/// The first byte of an operation of another service, and of its queries.
const SERVICE_OPERATION: u8 = 0;
const SERVICE_QUERY: u8 = 1;

/// How the result of another service's operation begins if that service returned `Err`. No result
/// of the store begins like this.
const SERVICE_ERROR: [u8; 5] = [DONE, 1, 0, 0, 0];

/// The last tags of the store's operations and of commands in protocol version 3.
const LAST_OPERATION_TAG: u32 = 12;
const LAST_COMMAND_TAG: u32 = 4;

/// No refusal of the store is larger: it names at most two keys.
const MAX_REFUSAL_BYTES: u64 = 64 << 10;

/// How an operation ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Ending {
    Done,
    /// It was carried out, but the replicas dropped its result for exceeding `result_bytes`.
    DoneWithoutResult,
    Refused,
    /// The result does not tell.
    Unknown,
}

/// A change that an operation has certainly made.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum KeyChange {
    /// The value is `None` if the put kept the previous one, which the receipt does not show.
    Put { key: Blob, value: Option<Blob> },
    /// The key had existed until then.
    Delete { key: Blob },
}

impl KeyChange {
    pub(crate) fn key(&self) -> &Blob {
        match self {
            KeyChange::Put { key, value: _ } | KeyChange::Delete { key } => key,
        }
    }
}

/// When and how a key was changed. A field is `None` if the receipt does not show it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProvedChange {
    pub revision: Option<u64>,
    /// The agreed time of the change, which may be long before that of the receipt.
    pub time: Option<Timestamp>,
    /// The party that made it. Under a consent policy, that is the last approver.
    pub party: Option<Name>,
    /// The client through which the party acted.
    pub client_name: Option<Name>,
    /// Who agreed to it.
    pub cause: ChangeCause,
}

impl From<&RecordedChange> for ProvedChange {
    fn from(change: &RecordedChange) -> ProvedChange {
        // If administrators delete a key, the history names the client that merely carried their
        // proposal.
        let is_only_carried = change.cause == ChangeCause::Amendment && change.value.is_none();
        let author = change.author.as_ref().filter(|_| !is_only_carried);
        ProvedChange {
            revision: Some(change.revision),
            time: change.time,
            party: author.and_then(|author| author.party.clone()),
            client_name: author.map(|author| author.name.clone()),
            cause: change.cause.clone(),
        }
    }
}

/// A page of a key's history that a quorum has signed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProvedHistory {
    /// The key, and the page that was asked for.
    pub query: HistoryQuery,
    pub page: HistoryPage,
    /// The agreed time at which it was read.
    pub time: Timestamp,
}

impl ProvedHistory {
    /// The change that has led to the key's present state, if this page shows it.
    pub(crate) fn last_change(&self) -> Option<&RecordedChange> {
        match self.page.present {
            Some(revision) => self.page.changes().find(|change| change.revision == revision),
            // After a deletion, a gap or a later page may hide that the key came back for a while.
            None if self.query.until == 0 => self.page.lines.first()?.change(),
            None => None,
        }
    }
}

/// What a key held when a read was executed.
pub(crate) struct KeyRead {
    pub(crate) key: Blob,
    /// `None` if the key did not exist.
    pub(crate) value: Option<Blob>,
}

/// Whether this release knows how the result of an operation shows its outcome.
///
/// The beginning is enough: an operation with any new part begins with its version's mark (EP-21).
pub(crate) fn is_known(operation: &[u8]) -> bool {
    let has_tag_up_to = |bytes: &[u8], last: u32| {
        bytes.first_chunk().is_some_and(|tag| u32::from_le_bytes(*tag) <= last)
    };
    let command = operation.strip_prefix(b"quorate1 command");
    matches!(operation.first(), Some(&(SERVICE_OPERATION | SERVICE_QUERY)))
        || has_tag_up_to(operation, LAST_OPERATION_TAG)
        || command.is_some_and(|command| has_tag_up_to(command, LAST_COMMAND_TAG))
        || operation.starts_with(b"quorate1 clients")
        || versions::split_mark(operation).is_some_and(|(since, _)| since <= version::LATEST)
}

/// Whether the operation calls or uploads a WebAssembly program of release 0.7 (PO-7).
pub(crate) fn uses_programs(operation: &[u8]) -> bool {
    PROGRAM_TAGS.iter().any(|tag| operation.starts_with(&tag.to_le_bytes()))
}

impl ProvedOperation {
    /// None unless the operation has read the history of a key.
    pub fn history(&self) -> Option<ProvedHistory> {
        let operation = KvOperation::from_bytes(&self.operation).ok()?;
        let KvOperation::History(query) = operation else { return None };
        let KvOutcome::History(mut page) = self.store_outcome()? else { return None };
        page.is_cluster_restored |= self.is_cluster_restored;
        Some(ProvedHistory { query, page, time: self.time })
    }

    pub(crate) fn ending(&self) -> Ending {
        if let Some(ending) = ending_of_dropped_result(&self.result) {
            return ending;
        }
        // The first byte of most results tells whether they are refusals. A list of clients begins
        // with a count instead, which could look like one. But that query is never refused.
        if clients::decode_query(&self.operation).is_some() {
            return Ending::Done;
        }
        if Command::is_one(&self.operation) && is_vote_on_refused_proposal(&self.result) {
            return Ending::Refused;
        }
        if self.operation.first() == Some(&SERVICE_OPERATION)
            && self.result.starts_with(&SERVICE_ERROR)
        {
            return Ending::Refused;
        }
        match self.result.first() {
            Some(&DONE) => Ending::Done,
            Some(&REFUSED) => Ending::Refused,
            Some(_) | None => Ending::Unknown,
        }
    }

    /// Whether the receipt is of a kind that can show [changes](ProvedOperation::changes).
    pub(crate) fn is_write(&self) -> bool {
        let is_done = matches!(self.ending(), Ending::Done | Ending::DoneWithoutResult);
        let may_write = matches!(
            KvOperation::from_bytes(&self.operation),
            Ok(KvOperation::Do(Action::Put(_) | Action::Delete(_)) | KvOperation::Txn(_))
        );
        (is_done && may_write) || self.executed_request().is_some()
    }

    /// The changes that the receipt shows. Reads, and branches that did not run, have none.
    pub(crate) fn changes(&self) -> Vec<KeyChange> {
        let operation = KvOperation::from_bytes(&self.operation).ok().filter(|_| self.is_write());
        match (operation, self.store_outcome()) {
            (Some(KvOperation::Do(action)), outcome) => changes_by(&action, outcome.as_ref()),
            (Some(KvOperation::Txn(blocks)), Some(KvOutcome::Txn(outcomes))) => {
                changes_by_transaction(&blocks, &outcomes).unwrap_or_default()
            }
            (Some(KvOperation::Consent(_)), Some(KvOutcome::Request(_, edits))) => {
                edits.iter().map(change_by_edit).collect()
            }
            _ => Vec::new(),
        }
    }

    /// When and how the [changes](ProvedOperation::changes) were made.
    pub(crate) fn circumstances_of_changes(&self) -> ProvedChange {
        let Some((request, revision)) = self.executed_request() else {
            return ProvedChange {
                revision: self.store_revision(),
                time: Some(self.time),
                party: self.party.clone(),
                client_name: Some(self.client_name.clone()),
                cause: ChangeCause::Alone,
            };
        };
        let is_by_sender = self.has_executed(&request);
        ProvedChange {
            revision: Some(revision),
            time: is_by_sender.then_some(self.time),
            party: request.approvers().pop(),
            client_name: is_by_sender.then(|| self.client_name.clone()),
            cause: ChangeCause::Consent(request.approvers().into()),
        }
    }

    /// Whether this client gave the request its last consent, in this batch. Showing or approving
    /// the request again has the same result, so anyone can get that result with a later time.
    fn has_executed(&self, request: &ChangeRequest) -> bool {
        let last = request.consents.last();
        last.is_some_and(|last| last.client == self.client && last.seq == self.seq)
    }

    /// Whether the receipt shows changes that were made by other operations than this one.
    pub(crate) fn is_sender_only_a_reader(&self) -> bool {
        let request = self.executed_request();
        self.history().is_some() || request.is_some_and(|(request, _)| !self.has_executed(&request))
    }

    /// `None` unless the operation is a plain get: one that reads the latest value of one key.
    ///
    /// The receipt's sender chose the operation. An earlier revision would pair an old value with a
    /// new time, and other options can leave out a key or its value. A transaction could read what
    /// it has just written.
    pub(crate) fn plain_get(&self) -> Option<KeyRead> {
        let operation = KvOperation::from_bytes(&self.operation).ok()?;
        let KvOperation::Do(Action::Range(range)) = operation else { return None };
        let Range { keys, revision, limit, content, filter, counts_all: _, sort: _ } = range;
        let may_omit = limit != 0 || content != Content::Items || filter.is_some();
        if !keys.is_single() || revision != 0 || may_omit {
            return None;
        }
        let KvOutcome::Range { items, count: _, next: None } = self.store_outcome()? else {
            return None;
        };
        let item = items.into_iter().find(|item| item.key == keys.from);
        Some(KeyRead { key: keys.from, value: item.map(|item| item.value) })
    }

    /// Whether the result shows a change request whose edits were not made.
    pub(crate) fn has_unexecuted_request(&self) -> bool {
        let has_request = matches!(self.store_outcome(), Some(KvOutcome::Request(..)));
        has_request && self.executed_request().is_none()
    }

    /// The change request that the result shows, and its revision, if it has been executed.
    pub(crate) fn executed_request(&self) -> Option<(ChangeRequest, u64)> {
        let KvOutcome::Request(request, _) = self.store_outcome()? else { return None };
        let RequestStatus::Executed(revision) = request.status else { return None };
        Some((*request, revision))
    }

    /// Whether the result is that of a transaction that ran an `else` branch, at any depth.
    pub(crate) fn has_failed_conditions(&self) -> bool {
        let Some(KvOutcome::Txn(outcomes)) = self.store_outcome() else { return false };
        outcomes.iter().any(|outcome| !outcome.has_matched)
    }

    /// The revision of the store after the operation.
    pub(crate) fn store_revision(&self) -> Option<u64> {
        self.store_result().map(|(revision, _)| revision)
    }

    fn store_outcome(&self) -> Option<KvOutcome> {
        self.store_result().map(|(_, outcome)| outcome)
    }

    fn store_result(&self) -> Option<(u64, KvOutcome)> {
        KvOperation::from_bytes(&self.operation).ok()?;
        match KvResult::from_bytes(&self.result).ok()? {
            KvResult::Done { revision, outcome } => Some((revision, outcome)),
            KvResult::Refused(_) => None,
        }
    }
}

/// `None` unless the replicas stored "result too large" in place of the true result.
fn ending_of_dropped_result(result: &[u8]) -> Option<Ending> {
    if let Ok(KvResult::Refused(KvRefusal::Denied(Denial::ResultTooLarge { bytes, limit: _ }))) =
        KvResult::from_bytes(result)
    {
        // With a tiny `result_bytes`, the dropped result may itself have been a refusal.
        let may_be_refusal = bytes <= MAX_REFUSAL_BYTES;
        return Some(if may_be_refusal { Ending::Unknown } else { Ending::DoneWithoutResult });
    }
    // The errors of another service can have any size.
    let of_service = wire::decode::<(u8, u32, Denial)>(result, wire::MAX_BYTES);
    let is_dropped =
        matches!(of_service, Ok((REFUSED, SERVICE_DENIED, Denial::ResultTooLarge { .. })));
    is_dropped.then_some(Ending::Unknown)
}

/// The replicas count such a vote, but do not make the changes that it asks for.
fn is_vote_on_refused_proposal(result: &[u8]) -> bool {
    let result = wire::decode::<CommandResult>(result, wire::MAX_BYTES);
    let Ok(Ok(Response::Voted(standing))) = result else { return false };
    matches!(standing.status, ProposalStatus::Blocked(_) | ProposalStatus::Refused(_))
}

/// Anyone can get a receipt for deleting a key that never existed. So a deletion counts only for the
/// keys that its outcome shows to have existed. The outcome is `None` if the replicas dropped it.
fn changes_by(action: &Action, outcome: Option<&KvOutcome>) -> Vec<KeyChange> {
    match action {
        Action::Put(put) => vec![KeyChange::Put { key: put.key.clone(), value: put.value.clone() }],
        Action::Delete(delete) => {
            let Some(KvOutcome::Deleted { count, previous }) = outcome else { return Vec::new() };
            if *count == 1 && delete.keys.is_single() {
                return vec![KeyChange::Delete { key: delete.keys.from.clone() }];
            }
            previous.iter().map(|item| KeyChange::Delete { key: item.key.clone() }).collect()
        }
        Action::Range(_) | Action::Nested(_) => Vec::new(),
    }
}

/// A change request can only delete a key that exists.
fn change_by_edit(edit: &Edit) -> KeyChange {
    let key = edit.key.clone();
    match &edit.value {
        Some(value) => KeyChange::Put { key, value: Some(value.clone()) },
        None => KeyChange::Delete { key },
    }
}

/// Follows the branches that ran. `None` if the outcomes do not fit the blocks.
fn changes_by_transaction(blocks: &[Block], outcomes: &[BlockOutcome]) -> Option<Vec<KeyChange>> {
    let mut changes = Vec::new();
    // The store lists the outcomes in the order in which it entered the blocks.
    let mut entered = outcomes.iter();
    let outermost = Action::Nested(0);
    let mut remaining = vec![(&outermost, None)];
    while let Some((action, outcome)) = remaining.pop() {
        let Action::Nested(number) = action else {
            changes.extend(changes_by(action, outcome));
            continue;
        };
        let block = blocks.get(usize::try_from(*number).ok()?)?;
        let BlockOutcome { has_matched, outcomes } = entered.next()?;
        let branch = if *has_matched { &block.then } else { &block.otherwise };
        remaining.extend(branch.iter().zip(outcomes.iter().map(Some)).rev());
    }
    Some(changes)
}
