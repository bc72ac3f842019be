//! Combines the operations of several callers into one bundle.
//!
//! Each bundle costs every replica one signature check and the same number of messages, whatever
//! its size. So we hold operations back until they fill a bundle, or until [`super::pacing`]
//! decides that they have waited long enough.

use super::callers::{Caller, Callers, ReplyTo};
use super::pacing::{MAX_BUNDLES, Pacing, USUAL_BUNDLES};
use quorate_core::types::{Instant, Span};
use quorate_core::wire::Blob;
use quorate_message::Parameters;
use quorate_session::Done;
use quorate_session::requests::{MAX_WAITING_BYTES, MAX_WAITING_OPERATIONS};
use std::collections::VecDeque;

/// A bundle (one request with the operations of several callers) counts as full at this size,
/// because it is then worth its own round of consensus. Waiting for more bytes would only leave the
/// replicas idle.
const ENOUGH_BYTES: u64 = 512 << 10;

/// If a write's caller has stopped waiting, the write is discarded once it has been queued for this
/// long.
const MAX_ABANDONED: Span = Span::seconds(1);

/// The operations of one caller.
struct Write {
    operations: Vec<Blob>,
    submitted: Instant,
    deadline: Instant,
    reply: ReplyTo<Vec<Done>>,
}

/// Queues the operations of several callers, and combines them into bundles. A bundle is sent as
/// one signed request.
pub(super) struct Bundler {
    writes: VecDeque<Write>,
    /// Operations in `writes`.
    operations: u64,
    /// Bytes in `writes`.
    bytes: u64,
    /// Maximum operations in a bundle.
    max_operations: u64,
    /// Maximum bytes in a bundle.
    max_bytes: u64,
    pacing: Pacing,
}

impl Write {
    /// Whether the caller has stopped waiting and the write has been queued for long, as happens in
    /// an outage. We discard such a write, because nobody expects it to take effect any more. A
    /// recent write is still sent, such as one submitted just before its process exits.
    fn is_abandoned(&self, now: Instant) -> bool {
        self.reply.is_closed() && self.submitted.plus(MAX_ABANDONED) <= now
    }

    fn count(&self) -> u64 {
        self.operations.len() as u64
    }

    fn bytes(&self) -> u64 {
        self.operations.iter().map(|operation| operation.len() as u64).sum()
    }
}

impl Bundler {
    pub(super) fn new(parameters: &Parameters) -> Bundler {
        let Parameters { bundle_operations, bundle_bytes, .. } = *parameters;
        Bundler {
            writes: VecDeque::new(),
            operations: 0,
            bytes: 0,
            max_operations: bundle_operations,
            max_bytes: bundle_bytes,
            pacing: Pacing::default(),
        }
    }

    /// Adopts the limits of a new epoch.
    pub(super) fn begin_epoch(&mut self, parameters: &Parameters) {
        self.max_operations = parameters.bundle_operations;
        self.max_bytes = parameters.bundle_bytes;
    }

    /// Adds the operations of a caller.
    pub(super) fn push(
        &mut self,
        now: Instant,
        operations: Vec<Blob>,
        deadline: Instant,
        reply: ReplyTo<Vec<Done>>,
    ) {
        let write = Write { operations, submitted: now, deadline, reply };
        self.pacing.on_caller(now);
        self.add_size(&write);
        self.writes.push_back(write);
    }

    fn add_size(&mut self, write: &Write) {
        self.operations += write.count();
        self.bytes += write.bytes();
    }

    /// Whether the queue has room for more operations. We apply the same limits as the `Session`
    /// applies to its own queue of operations.
    pub(super) fn has_room(&self) -> bool {
        (self.writes.len() as u64) < MAX_WAITING_OPERATIONS
            && self.operations < MAX_WAITING_OPERATIONS
            && self.bytes < MAX_WAITING_BYTES
    }

    /// Removes the first caller, if its deadline has passed.
    pub(super) fn take_late(&mut self, now: Instant) -> Option<ReplyTo<Vec<Done>>> {
        let late = self.pop_if(|first| first.deadline <= now)?;
        Some(late.reply)
    }

    fn pop_if(&mut self, condition: impl FnOnce(&Write) -> bool) -> Option<Write> {
        self.writes.front().filter(|first| condition(first))?;
        let first = self.writes.pop_front()?;
        self.operations -= first.count();
        self.bytes -= first.bytes();
        // If these counters drifted upwards, `has_room` would eventually stay false for ever. The
        // assertion exposes such a bug long before that.
        debug_assert!(!self.writes.is_empty() || (self.operations == 0 && self.bytes == 0));
        Some(first)
    }

    /// Takes the next bundle and its callers, if it need not wait any longer.
    pub(super) fn take_bundle(
        &mut self,
        now: Instant,
        in_progress: usize,
    ) -> Option<(Vec<Blob>, Callers)> {
        while self.pop_if(|first| first.is_abandoned(now)).is_some() {}
        self.writes.front()?;
        let is_due = if self.fills_bundle() {
            in_progress < USUAL_BUNDLES
        } else {
            in_progress < MAX_BUNDLES && self.pacing.due(in_progress) <= now
        };
        if !is_due {
            return None;
        }
        self.pacing.on_sent(now);
        Some(self.bundle(now))
    }

    /// When the task must next wake up, either to send a bundle or because the first caller's
    /// deadline passes. The answer may change when a bundle in progress completes.
    pub(super) fn due(&self, now: Instant, in_progress: usize) -> Option<Instant> {
        let first = self.writes.front()?;
        // If the bundle is already due, it is waiting for a request in progress to finish. That
        // outcome will wake the task, so the bundle needs no timer.
        let due = Some(self.pacing.due(in_progress)).filter(|due| *due > now);
        due.into_iter().chain([first.deadline]).min()
    }

    /// Notes that a bundle of this many callers was executed.
    pub(super) fn on_done(&mut self, now: Instant, sent: Instant, callers: usize) {
        self.pacing.on_done(now, now.since(sent), callers);
    }

    /// Returns the callers of a bundle that could not be submitted to the front of the queue, in
    /// their original order.
    pub(super) fn put_back(&mut self, callers: Callers) {
        for Caller { reply, operations, submitted, deadline } in callers.into_iter().rev() {
            let write = Write { operations, submitted, deadline, reply };
            self.add_size(&write);
            self.writes.push_front(write);
        }
    }

    /// Removes all callers. Their operations will not be sent.
    pub(super) fn take_all(&mut self) -> impl Iterator<Item = ReplyTo<Vec<Done>>> + use<> {
        self.operations = 0;
        self.bytes = 0;
        std::mem::take(&mut self.writes).into_iter().map(|write| write.reply)
    }

    /// Whether enough operations wait to fill about one bundle.
    fn fills_bundle(&self) -> bool {
        self.operations >= self.max_operations || self.bytes >= ENOUGH_BYTES.min(self.max_bytes / 2)
    }

    fn bundle(&mut self, now: Instant) -> (Vec<Blob>, Callers) {
        let mut all = Vec::new();
        let mut callers = Vec::new();
        let mut bytes = 0;
        let max_operations = self.max_operations;
        let max_bytes = self.max_bytes;
        while let Some(next) = self.pop_if(|next| {
            let fits = all.len() as u64 + next.count() <= max_operations
                && bytes + next.bytes() <= max_bytes;
            // The session refuses an empty or oversized write. Such a write gets a bundle to
            // itself, so that the refusal does not affect other callers.
            callers.is_empty() || (!all.is_empty() && next.count() > 0 && fits)
        }) {
            if next.is_abandoned(now) {
                continue;
            }
            bytes += next.bytes();
            let Write { operations, submitted, deadline, reply } = next;
            all.extend_from_slice(&operations);
            callers.push(Caller { reply, operations, submitted, deadline });
        }
        (all, callers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Error;
    use tokio::sync::oneshot;

    const DEADLINE: Instant = Instant(1_000_000);

    fn bundler() -> Bundler {
        Bundler::new(&Parameters {
            bundle_operations: 4,
            bundle_bytes: 40,
            ..Parameters::default()
        })
    }

    fn push(bundler: &mut Bundler, now: Instant, operations: &[&str]) {
        // Each caller waits for ever.
        std::mem::forget(push_caller(bundler, now, operations));
    }

    fn push_caller(
        bundler: &mut Bundler,
        now: Instant,
        operations: &[&str],
    ) -> oneshot::Receiver<Result<Vec<Done>, Error>> {
        let (reply, receiver) = oneshot::channel();
        let operations = operations.iter().map(|operation| Blob::from(*operation)).collect();
        bundler.push(now, operations, DEADLINE, reply);
        receiver
    }

    /// The total number of operations in a bundle, and the number that each caller contributed.
    fn sizes(bundle: Option<(Vec<Blob>, Callers)>) -> Option<(usize, Vec<usize>)> {
        let (operations, callers) = bundle?;
        Some((operations.len(), callers.iter().map(|caller| caller.operations.len()).collect()))
    }

    #[test]
    fn operations_submitted_during_a_bundle_form_the_next_one() {
        let mut bundler = bundler();
        let now = Instant(0);
        push(&mut bundler, now, &["a"]);
        assert_eq!(sizes(bundler.take_bundle(now, 0)), Some((1, vec![1])));
        push(&mut bundler, now, &["b", "c"]);
        push(&mut bundler, now, &["d"]);
        assert_eq!(sizes(bundler.take_bundle(now, 1)), None);
        assert_eq!(sizes(bundler.take_bundle(now, 0)), Some((3, vec![2, 1])));
        assert_eq!(bundler.due(Instant(0), 0), None);
    }

    #[test]
    fn operations_wait_until_they_are_due_unless_max_bundles_are_in_progress() {
        let mut bundler = bundler();
        let now = Instant(7);
        push(&mut bundler, now, &["a"]);
        let due = bundler.due(now, 1).expect("a write waits");
        assert!(now < due && due < DEADLINE);
        assert_eq!(sizes(bundler.take_bundle(Instant(due.0 - 1), 1)), None);
        assert_eq!(sizes(bundler.take_bundle(due, USUAL_BUNDLES)), None);

        let overdue = bundler.due(due, USUAL_BUNDLES).expect("a write waits");
        assert_eq!(bundler.due(overdue, MAX_BUNDLES), Some(DEADLINE));
        assert_eq!(sizes(bundler.take_bundle(overdue, MAX_BUNDLES)), None);
        assert_eq!(sizes(bundler.take_bundle(overdue, MAX_BUNDLES - 1)), Some((1, vec![1])));
    }

    #[test]
    fn full_bundle_is_sent_without_delay() {
        for operations in [&["a", "b", "c", "d"][..], &["half of a bundle's bytes"]] {
            let mut bundler = bundler();
            let now = Instant(0);
            push(&mut bundler, now, operations);
            assert_eq!(sizes(bundler.take_bundle(now, USUAL_BUNDLES)), None);
            let expected = Some((operations.len(), vec![operations.len()]));
            assert_eq!(sizes(bundler.take_bundle(now, 1)), expected);
        }
    }

    #[test]
    fn bundles_keep_limits_and_invalid_writes_go_alone() {
        let mut bundler = bundler();
        let now = Instant(0);
        let long = "a value with more bytes than a whole bundle may have";
        for operations in [&["a", "b", "c"][..], &["d", "e"], &[], &[long], &["f"]] {
            push(&mut bundler, now, operations);
        }
        let taken: Vec<Vec<usize>> =
            std::iter::from_fn(|| sizes(bundler.take_bundle(now, 0))).map(|(_, all)| all).collect();
        assert_eq!(taken, [vec![3], vec![2], vec![0], vec![1], vec![1]]);
    }

    #[test]
    fn callers_put_back_keep_their_order() {
        let mut bundler = bundler();
        let now = Instant(0);
        push(&mut bundler, now, &["a", "b"]);
        push(&mut bundler, now, &["c"]);
        let (operations, callers) = bundler.take_bundle(now, 0).expect("nothing is in progress");
        bundler.put_back(callers);
        push(&mut bundler, now, &["d"]);
        let (again, callers) = bundler.take_bundle(now, 0).expect("nothing is in progress");
        assert_eq!(again[..3], operations);
        assert_eq!(callers.len(), 3);
    }

    #[test]
    fn writes_without_caller_are_sent_soon_or_never() {
        let mut bundler = bundler();
        let now = Instant(0);
        drop(push_caller(&mut bundler, now, &["a"]));
        drop(push_caller(&mut bundler, now, &["b"]));
        push(&mut bundler, now, &["c"]);
        assert_eq!(sizes(bundler.take_bundle(now, 0)), Some((3, vec![1, 1, 1])));
        drop(push_caller(&mut bundler, now, &["d"]));
        push(&mut bundler, now, &["e"]);
        drop(push_caller(&mut bundler, now, &["f"]));
        let (_, callers) = bundler.take_bundle(now, 0).expect("three writes");
        let later = now.plus(MAX_ABANDONED);
        bundler.put_back(callers);
        assert_eq!(sizes(bundler.take_bundle(later, 0)), Some((1, vec![1])));
        assert_eq!(sizes(bundler.take_bundle(later, 0)), None);
    }

    #[test]
    fn caller_is_removed_at_its_deadline() {
        let mut bundler = bundler();
        push(&mut bundler, Instant(0), &["a"]);
        assert!(bundler.take_late(Instant(DEADLINE.0 - 1)).is_none());
        assert!(bundler.take_late(DEADLINE).is_some());
        assert_eq!(bundler.due(Instant(0), 0), None);
    }
}
