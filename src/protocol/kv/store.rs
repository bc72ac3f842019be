//! The store as a service: decodes each operation, and passes it to the module that executes it.

use crate::evaluate::Evaluation;
use crate::{
    Action, KvOperation, KvOutcome, KvRefusal, KvResult, LeaseId, LeaseOperation, StoreSummary,
};
use crate::{amendments, consent, events, history, key_history, lease, operation, programs, usage};
use quorate_core::Frozen;
use quorate_core::types::ClientId;
use quorate_state::rights::Touched;
use quorate_state::stream::{self, Position, Topic};
use quorate_state::tree::KeyRange;
use quorate_state::work::ITEM;
use quorate_state::{
    Amendment, Denial, MAX_RESTORED_REVISION, Owner, PolicyRefusal, RawContext, RawData,
    RawService, RawSnapshot,
};

/// Bytes of the operation that renews a lease.
const RENEWAL_BYTES: Frozen<usize> = 16;

/// A malformed operation counts as one action for this many bytes, because it may fail to decode at
/// its very end.
const BYTES_PER_MALFORMED_PART: Frozen<usize> = 32;

/// The key-value store.
#[derive(Clone, Copy, Debug, Default)]
pub struct KeyValue;

impl RawService for KeyValue {
    fn apply(&self, context: &RawContext, operation: &[u8], data: &mut RawData<'_>) -> Vec<u8> {
        let operation = counted(operation, &data.snapshot());
        let result = operation.map(|operation| apply(&operation, context, data));
        result.unwrap_or_else(KvResult::Refused).to_bytes()
    }

    fn query(&self, client: ClientId, operation: &[u8], data: &RawSnapshot<'_>) -> Vec<u8> {
        let result = counted(operation, data).and_then(|operation| query(&operation, client, data));
        let done = |(revision, outcome)| KvResult::Done { revision, outcome };
        result.map_or_else(KvResult::Refused, done).to_bytes()
    }

    fn touches(&self, _: ClientId, _: &Owner, operation: &[u8]) -> Vec<Touched> {
        checked(operation).map_or_else(|_| Vec::new(), |operation| operation.touches())
    }

    fn is_renewal(&self, operation: &[u8]) -> bool {
        operation.len() == RENEWAL_BYTES
            && matches!(checked(operation), Ok(KvOperation::Lease(LeaseOperation::KeepAlive(_))))
    }

    fn statistics(&self, data: &RawSnapshot<'_>) -> Vec<(&'static str, u64)> {
        let StoreSummary { revision, first, data_bytes, history_bytes, leases, .. } =
            StoreSummary::of(data);
        vec![
            ("revision", revision),
            ("first_revision", first),
            ("data_bytes", data_bytes),
            ("history_bytes", history_bytes),
            ("leases", leases),
        ]
    }

    fn party_usage(&self, data: &RawSnapshot<'_>) -> Option<Vec<(Owner, u64)>> {
        Some(usage::of_parties(data))
    }

    fn revision(&self, data: &RawSnapshot<'_>) -> Option<u64> {
        Some(StoreSummary::of(data).revision)
    }

    fn restore(&self, revision: u64, data: &mut RawData<'_>) {
        history::clear(data);
        consent::clear(data, revision);
        raise_revision(data, revision).expect("a restore limits the revision");
    }

    fn is_unused(&self, prefix: &[u8], data: &RawSnapshot<'_>) -> Option<bool> {
        Some(history::latest_in(data, &KeyRange::prefix(prefix)).next().is_none())
    }

    fn amend(
        &self,
        amendments: &[(&Amendment, ClientId)],
        context: &RawContext,
        data: &mut RawData<'_>,
    ) -> Result<(), PolicyRefusal> {
        amendments::amend(amendments, context, data)
    }

    fn has_modules(&self, data: &RawSnapshot<'_>) -> bool {
        programs::has_modules(data)
    }

    fn awaits(&self, operation: &[u8], data: &RawSnapshot<'_>) -> Option<Vec<KeyRange>> {
        match counted(operation, data).ok()? {
            KvOperation::Do(Action::Range(range)) => {
                history::awaited_revision(data, range.revision)
            }
            _ => None,
        }
    }

    fn changes(
        &self,
        topic: &Topic,
        from: Position,
        max_bytes: u64,
        data: &RawSnapshot<'_>,
    ) -> Option<stream::TopicChanges> {
        operation::require_range(&topic.keys).ok()?;
        events::stream(data, topic, from, max_bytes).ok()
    }

    /// The timers are those of the leases.
    fn timer_ended(&self, context: &RawContext, timer: u64, data: &mut RawData<'_>) {
        let before = StoreSummary::of(&data.snapshot());
        let mut summary = before;
        end_lease(LeaseId(timer), &mut summary, context, data);
        data.upkeep(|data| history::remove_old_changes(data, &before, &mut summary, context));
        history::save(data, &before, &summary);
    }

    fn refusal(&self, denial: Denial) -> Vec<u8> {
        KvResult::Refused(KvRefusal::Denied(denial)).to_bytes()
    }
}

/// Raises the latest revision and compacts the history there, as [`KvOperation::RaiseRevision`]
/// does, for a restore.
///
/// Keys and leases stay as they are. Has no effect if the store has reached that revision.
pub fn raise_revision(data: &mut RawData<'_>, revision: u64) -> Result<(), KvRefusal> {
    if revision > MAX_RESTORED_REVISION {
        return Err(KvRefusal::RevisionTooHigh { limit: MAX_RESTORED_REVISION });
    }
    let before = StoreSummary::of(&data.snapshot());
    let mut summary = before;
    history::raise(data, &mut summary, revision);
    history::save(data, &before, &summary);
    Ok(())
}

fn checked(operation: &[u8]) -> Result<KvOperation, KvRefusal> {
    let operation = KvOperation::from_bytes(operation).map_err(|_| KvRefusal::Unreadable)?;
    operation.check()?;
    Ok(operation)
}

/// Like [`checked`], and counts that work.
fn counted(bytes: &[u8], data: &RawSnapshot<'_>) -> Result<KvOperation, KvRefusal> {
    let operation = KvOperation::from_bytes(bytes).map_err(|_| KvRefusal::Unreadable);
    let parts =
        operation.as_ref().map_or(bytes.len() / BYTES_PER_MALFORMED_PART, KvOperation::count_parts);
    data.count(ITEM.times(parts as u64));
    operation.and_then(|operation| operation.check().map(|()| operation))
}

/// Answers a query, with the latest revision if it asks for that.
fn query(
    operation: &KvOperation,
    client: ClientId,
    data: &RawSnapshot<'_>,
) -> Result<(u64, KvOutcome), KvRefusal> {
    if !operation.is_read() {
        return Err(KvRefusal::WriteAsQuery);
    }
    let mut evaluation = Evaluation::new(data, None, 0);
    let outcome = match operation {
        KvOperation::Do(action @ Action::Range(range)) if range.revision > 0 => {
            let outcome = evaluation.act(action);
            data.ignore_changes();
            outcome
        }
        KvOperation::Do(action) => evaluation.act(action),
        KvOperation::Txn(blocks) => evaluation.transaction(blocks),
        KvOperation::Consent(operation) => consent::query(operation, client, data),
        KvOperation::Usage => Ok(usage::list(data)),
        KvOperation::Watch(watch) => {
            let found = events::events(data, watch);
            data.ignore_changes();
            found
        }
        KvOperation::Revision | KvOperation::Size | KvOperation::CheckRead(_) => {
            let summary = StoreSummary::of(data);
            data.ignore_changes();
            let is_size = *operation != KvOperation::Revision;
            let outcome = if is_size { summary.size() } else { KvOutcome::Revision };
            return Ok((summary.revision, outcome));
        }
        KvOperation::Compact(_)
        | KvOperation::RaiseRevision(_)
        | KvOperation::Lease(_)
        | KvOperation::Call { .. }
        | KvOperation::Upload(_)
        | KvOperation::History(_) => Err(KvRefusal::WriteAsQuery),
    };
    outcome.map(|outcome| (0, outcome))
}

/// Executes an operation, and then removes some old history, even if the operation was refused.
fn apply(operation: &KvOperation, context: &RawContext, data: &mut RawData<'_>) -> KvResult {
    let before = StoreSummary::of(&data.snapshot());
    let mut summary = before;
    let outcome = execute(operation, &mut summary, context, data);
    // From here on, exceeding the cap on work must not roll the operation back. A rollback would
    // stamp the old changes that it restores with this batch, but watches rely on the batch that
    // originally wrote them.
    data.lift_cap();
    // Other clients may have made the old changes, so this client does not pay for their removal.
    data.upkeep(|data| history::remove_old_changes(data, &before, &mut summary, context));
    history::save(data, &before, &summary);
    let done = |outcome| KvResult::Done { revision: summary.revision, outcome };
    outcome.map_or_else(KvResult::Refused, done)
}

fn execute(
    operation: &KvOperation,
    summary: &mut StoreSummary,
    context: &RawContext,
    data: &mut RawData<'_>,
) -> Result<KvOutcome, KvRefusal> {
    let snapshot = data.snapshot();
    match operation {
        KvOperation::Do(action) => {
            evaluate_and_write(summary, context, data, |evaluation| evaluation.act(action))
        }
        KvOperation::Txn(blocks) => {
            evaluate_and_write(summary, context, data, |evaluation| evaluation.transaction(blocks))
        }
        KvOperation::Lease(operation) => {
            let outcome = lease::execute(operation, summary, context, data)?;
            if let LeaseOperation::Revoke(id) = operation {
                end_lease(*id, summary, context, data);
            }
            Ok(outcome)
        }
        KvOperation::Consent(operation) => consent::execute(operation, summary, context, data),
        KvOperation::Compact(revision) => {
            if *revision <= summary.first {
                return Err(KvRefusal::Compacted);
            }
            summary.require(*revision)?;
            summary.first = *revision;
            Ok(KvOutcome::Revision)
        }
        KvOperation::RaiseRevision(revision) => {
            history::raise(data, summary, *revision);
            Ok(KvOutcome::Revision)
        }
        KvOperation::Revision => Ok(KvOutcome::Revision),
        KvOperation::Usage => Ok(usage::list(&snapshot)),
        KvOperation::Size | KvOperation::CheckRead(_) => Ok(summary.size()),
        KvOperation::Watch(watch) => events::events(&snapshot, watch),
        KvOperation::History(query) => {
            key_history::read_page(&snapshot, summary, query).map(KvOutcome::History)
        }
        KvOperation::Call { prefix, .. } => Err(programs::refuse_call(prefix, &snapshot)),
        KvOperation::Upload(_) => Err(programs::refuse_upload()),
    }
}

fn evaluate_and_write(
    summary: &mut StoreSummary,
    context: &RawContext,
    data: &mut RawData<'_>,
    evaluate: impl FnOnce(&mut Evaluation<'_>) -> Result<KvOutcome, KvRefusal>,
) -> Result<KvOutcome, KvRefusal> {
    let snapshot = data.snapshot();
    let mut evaluation = Evaluation::new(&snapshot, Some(context), summary.revision + 1);
    let outcome = evaluate(&mut evaluation)?;
    let changes = evaluation.finish(summary, context)?;
    history::write(data, summary, &changes, context);
    Ok(outcome)
}

/// Deletes a lease and its keys, in one revision.
fn end_lease(
    id: LeaseId,
    summary: &mut StoreSummary,
    context: &RawContext,
    data: &mut RawData<'_>,
) {
    // If the cap on an operation's work refused this, the lease could never end. Lifting the cap is
    // safe, because a lease can hold only a limited weight of keys.
    data.lift_cap();
    let keys = lease::keys_of(&data.snapshot(), id);
    lease::remove(data, summary, id);
    history::delete_all(data, summary, &keys, context);
}
