//! What a proved operation did: whether it was refused, and which keys it changed or read.
//!
//! `docs/reference/receipt-format.md` specifies these rules, and `scripts/verify-receipt.py`
//! implements them, too.

use crate::file::ProvedOperation;
use quorate_core::name::Name;
use quorate_core::types::Digest;
use quorate_core::wire::{self, Blob};
use quorate_kv::{
    Action, Block, BlockOutcome, ChangeRequest, Content, Edit, KvOperation, KvOutcome, KvRefusal,
    KvResult, ProgramError, Range, RequestStatus,
};
use quorate_message::{Command, CommandResult, ProposalStatus, Response, version};
use quorate_state::{Denial, KeyRange, clients, versions};

/// The first byte of a result. The store, commands and the adapter of other services all use these.
const DONE: u8 = 0;
const REFUSED: u8 = 1;

/// The tag of `ServiceError::Denied`, which other services return for a [`Denial`].
const SERVICE_DENIED: u32 = 0;

/// The first byte of an operation of another service, and of its queries.
const SERVICE_OPERATION: u8 = 0;
const SERVICE_QUERY: u8 = 1;

/// How the result of such an operation begins if the service returned `Err`. No result of the store
/// does.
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
    Put {
        key: Blob,
        value: Option<Blob>,
    },
    Delete(KeyRange),
}

/// What a key held when a read was executed.
pub(crate) struct KeyRead {
    pub(crate) key: Blob,
    /// `None` if the key did not exist.
    pub(crate) value: Option<Blob>,
}

/// A call that its program has accepted or refused.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProvedCall {
    /// The prefix of the program.
    pub prefix: Blob,
    /// The SHA-256 of the module that ran.
    pub code: Digest,
    /// The party that called.
    pub party: Name,
    pub input: Blob,
    /// For a refusal, its reason.
    pub output: Blob,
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

impl ProvedOperation {
    /// None unless the operation is a call that its program has accepted.
    pub fn accepted_call(&self) -> Option<ProvedCall> {
        let KvOutcome::Called { code, output, time: _ } = self.store_outcome()? else {
            return None;
        };
        self.call(code, output)
    }

    /// None unless the program itself has refused a call. A caller can bring about the other refusals at
    /// will, for example by exceeding its rate, so they say nothing about the program's rules.
    pub fn refused_call(&self) -> Option<ProvedCall> {
        match KvResult::from_bytes(&self.result).ok()? {
            KvResult::Refused(KvRefusal::Program(ProgramError::Refused { code, reason })) => {
                self.call(code, reason)
            }
            KvResult::Done { .. } | KvResult::Refused(_) => None,
        }
    }

    fn call(&self, code: Digest, output: Blob) -> Option<ProvedCall> {
        let operation = KvOperation::from_bytes(&self.operation).ok()?;
        let KvOperation::Call { prefix, input, code: _ } = operation else { return None };
        Some(ProvedCall { prefix, code, party: self.party.clone()?, input, output })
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

    /// The puts and deletes that were executed. Reads, and branches that did not run, have none.
    pub(crate) fn changes(&self) -> Vec<KeyChange> {
        let Ok(operation) = KvOperation::from_bytes(&self.operation) else { return Vec::new() };
        match (operation, self.store_outcome()) {
            (KvOperation::Do(action), _) => {
                let is_done = matches!(self.ending(), Ending::Done | Ending::DoneWithoutResult);
                change_by_action(&action).filter(|_| is_done).into_iter().collect()
            }
            (KvOperation::Txn(blocks), Some(KvOutcome::Txn(outcomes))) => {
                changes_by_transaction(&blocks, &outcomes).unwrap_or_default()
            }
            (KvOperation::Consent(_), Some(KvOutcome::Request(request, edits)))
                if is_executed(&request) =>
            {
                edits.iter().map(change_by_edit).collect()
            }
            _ => Vec::new(),
        }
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
        matches!(self.store_outcome(), Some(KvOutcome::Request(request, _)) if !is_executed(&request))
    }

    /// The parties that consented to the changes. `None` unless a change request made them.
    pub(crate) fn consenting_parties(&self) -> Option<Vec<Name>> {
        let KvOutcome::Request(request, _) = self.store_outcome()? else { return None };
        is_executed(&request).then(|| request.approvers())
    }

    /// Whether the result is that of a transaction that ran an `else` branch, at any depth.
    pub(crate) fn has_failed_conditions(&self) -> bool {
        let Some(KvOutcome::Txn(outcomes)) = self.store_outcome() else { return false };
        outcomes.iter().any(|outcome| !outcome.has_matched)
    }

    pub(crate) fn store_outcome(&self) -> Option<KvOutcome> {
        KvOperation::from_bytes(&self.operation).ok()?;
        match KvResult::from_bytes(&self.result).ok()? {
            KvResult::Done { revision: _, outcome } => Some(outcome),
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

fn is_executed(request: &ChangeRequest) -> bool {
    matches!(request.status, RequestStatus::Executed(_))
}

fn change_by_action(action: &Action) -> Option<KeyChange> {
    match action {
        Action::Put(put) => Some(KeyChange::Put { key: put.key.clone(), value: put.value.clone() }),
        Action::Delete(delete) => Some(KeyChange::Delete(delete.keys.clone())),
        Action::Range(_) | Action::Nested(_) => None,
    }
}

fn change_by_edit(edit: &Edit) -> KeyChange {
    match &edit.value {
        Some(value) => KeyChange::Put { key: edit.key.clone(), value: Some(value.clone()) },
        None => KeyChange::Delete(KeyRange::single(&edit.key)),
    }
}

/// Follows the branches that ran. `None` if the outcomes do not fit the blocks.
fn changes_by_transaction(blocks: &[Block], outcomes: &[BlockOutcome]) -> Option<Vec<KeyChange>> {
    let mut changes = Vec::new();
    // The store lists the outcomes in the order in which it entered the blocks.
    let mut outcomes = outcomes.iter();
    let outermost = Action::Nested(0);
    let mut remaining = vec![&outermost];
    while let Some(action) = remaining.pop() {
        let Action::Nested(number) = action else {
            changes.extend(change_by_action(action));
            continue;
        };
        let block = blocks.get(usize::try_from(*number).ok()?)?;
        let branch = if outcomes.next()?.has_matched { &block.then } else { &block.otherwise };
        remaining.extend(branch.iter().rev());
    }
    Some(changes)
}
