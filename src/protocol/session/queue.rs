//! The queue of operations that are not signed yet. They wait here for a session, for room in the
//! window, and for further operations with which they can share a request.
//!
//! Each request costs every replica one signature check and the same number of messages, whatever
//! its size. So we hold operations back until they fill a bundle, or until [`super::pacing`] decides
//! that they have waited long enough.

use super::outcome::{SubmitError, Ticket};
use super::pacing::{MAX_BUNDLES, Pacing, USUAL_BUNDLES};
use quorate_core::types::{Instant, RequestNumber, Span};
use quorate_core::wire::Blob;
use quorate_message::Parameters;
use quorate_message::batch::Lane;
use std::collections::VecDeque;

/// Maximum operations that wait in one part of the queue, except for reads that settle an outcome.
pub const MAX_WAITING_OPERATIONS: u64 = 4_096;

/// Maximum bytes of these operations.
pub const MAX_WAITING_BYTES: u64 = 16 << 20;

/// A bundle counts as full at this size, because it is then worth its own round of consensus.
/// Waiting for more bytes would only leave the replicas idle.
const ENOUGH_BYTES: u64 = 512 << 10;

/// The operations of one caller.
pub(super) struct Submission {
    pub(super) ticket: Ticket,
    pub(super) sharing: Sharing,
    pub(super) operations: Vec<Blob>,
    pub(super) wants_receipts: bool,
    pub(super) submitted: Instant,
    pub(super) deadline: Instant,
}

impl Submission {
    pub(super) fn alone(
        ticket: Ticket,
        operations: Vec<Blob>,
        submitted: Instant,
        deadline: Instant,
    ) -> Submission {
        let sharing = Sharing::Alone;
        Submission { ticket, sharing, operations, wants_receipts: false, submitted, deadline }
    }

    fn count(&self) -> u64 {
        self.operations.len() as u64
    }
}

pub(super) fn bytes(operations: &[Blob]) -> u64 {
    operations.iter().map(|operation| operation.len() as u64).sum()
}

/// With whom a submission shares its request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Sharing {
    Alone,
    /// With others of the same lane. The lanes never share a request, because the primary may hold
    /// back a rate-limited client's data, and a lease renewal would be delayed with it (SC-4).
    InLane(Lane),
    /// Alone, and only once this number can be acknowledged. Such submissions have their own part of
    /// the queue, so that they hold up nobody else. For the same reason, that part never counts as
    /// full. It grows only with the number of callers that are waiting.
    After(RequestNumber),
}

impl Sharing {
    const PARTS: usize = 4;

    fn index(self) -> usize {
        match self {
            Sharing::Alone => 0,
            Sharing::InLane(Lane::Control) => 1,
            Sharing::InLane(Lane::Data) => 2,
            Sharing::After(_) => 3,
        }
    }
}

/// The queue has one part for each way of [`Sharing`].
#[derive(Default)]
pub(super) struct Queue {
    parts: [Part; Sharing::PARTS],
    /// When we last looked for a bundle that is due.
    checked_at: Instant,
}

#[derive(Default)]
struct Part {
    waiting: VecDeque<Submission>,
    operations: u64,
    bytes: u64,
    /// The earliest deadline in `waiting`, which we need after each message.
    deadline: Option<Instant>,
    /// The bundles from this part that were sent, and have not ended.
    in_progress: usize,
    pacing: Pacing,
}

impl Queue {
    pub(super) fn is_empty(&self) -> bool {
        self.parts.iter().all(|part| part.waiting.is_empty())
    }

    pub(super) fn count_reads(&self) -> usize {
        let alone = self.parts[Sharing::Alone.index()].waiting.iter();
        alone.filter(|waiting| matches!(waiting.ticket, Ticket::Read(_))).count()
    }

    /// Requires that the queue is below its limits. The last submission may take it beyond them.
    pub(super) fn check_room(&self, sharing: Sharing) -> Result<(), SubmitError> {
        let Part { operations, bytes, .. } = self.parts[sharing.index()];
        if operations >= MAX_WAITING_OPERATIONS || bytes >= MAX_WAITING_BYTES {
            return Err(SubmitError::QueueFull { operations, bytes });
        }
        Ok(())
    }

    pub(super) fn push(&mut self, submission: Submission) {
        let part = &mut self.parts[submission.sharing.index()];
        part.pacing.on_caller(submission.submitted);
        part.operations += submission.count();
        part.bytes += bytes(&submission.operations);
        part.deadline = part.deadline.into_iter().chain([submission.deadline]).min();
        part.waiting.push_back(submission);
    }

    /// Removes the submissions that meet a condition, and returns their tickets.
    pub(super) fn remove(&mut self, mut condition: impl FnMut(&Submission) -> bool) -> Vec<Ticket> {
        let mut removed = Vec::new();
        for part in &mut self.parts {
            part.waiting.retain(|submission| {
                if !condition(submission) {
                    return true;
                }
                part.operations -= submission.count();
                part.bytes -= bytes(&submission.operations);
                removed.push(submission.ticket);
                false
            });
            part.deadline = part.first_deadline();
        }
        removed
    }

    /// Takes the submissions of the next bundle, if one is due, and has at most `room` operations.
    ///
    /// Among the bundles that are due, the one that has waited longest goes first. Others don't
    /// overtake it even if they would fit, or small bundles could keep a large one out for ever.
    pub(super) fn take_bundle(
        &mut self,
        now: Instant,
        acknowledged: RequestNumber,
        room: u64,
        parameters: &Parameters,
    ) -> Option<Vec<Submission>> {
        self.checked_at = now;
        let due = self.parts.iter().filter_map(|part| {
            part.waiting.front().filter(|first| match first.sharing {
                Sharing::Alone => true,
                Sharing::InLane(_) => part.is_due(now, parameters),
                Sharing::After(number) => number <= acknowledged,
            })
        });
        let sharing = due.min_by_key(|first| first.submitted)?.sharing;
        let part = &mut self.parts[sharing.index()];
        let max_callers = if matches!(sharing, Sharing::InLane(_)) { usize::MAX } else { 1 };
        let callers = part.callers_of_bundle(max_callers, room, parameters)?;

        let bundle = Vec::from_iter(part.waiting.drain(..callers));
        for submission in &bundle {
            part.operations -= submission.count();
            part.bytes -= bytes(&submission.operations);
        }
        part.deadline = part.first_deadline();
        part.in_progress += 1;
        part.pacing.on_sent(now);
        Some(bundle)
    }

    /// Notes that a bundle was executed or given up.
    pub(super) fn on_ended(&mut self, sharing: Sharing) {
        self.parts[sharing.index()].in_progress -= 1;
    }

    /// Notes that a bundle of this many callers was executed.
    pub(super) fn on_executed(
        &mut self,
        sharing: Sharing,
        now: Instant,
        latency: Span,
        callers: usize,
    ) {
        self.parts[sharing.index()].pacing.on_done(now, latency, callers);
    }

    /// When the first caller's wait ends.
    pub(super) fn first_deadline(&self) -> Option<Instant> {
        self.parts.iter().filter_map(|part| part.deadline).min()
    }

    /// When the next bundle becomes due. A bundle that was due at the last check is waiting for a
    /// session or for another request to end, and so needs no timer.
    pub(super) fn next_due(&self) -> Option<Instant> {
        let [_, lanes @ .., _] = &self.parts;
        let busy = lanes.iter().filter(|lane| !lane.waiting.is_empty());
        busy.map(|lane| lane.pacing.due(lane.in_progress))
            .filter(|due| *due > self.checked_at)
            .min()
    }
}

impl Part {
    fn first_deadline(&self) -> Option<Instant> {
        self.waiting.iter().map(|submission| submission.deadline).min()
    }

    fn is_due(&self, now: Instant, parameters: &Parameters) -> bool {
        let fills_bundle = self.operations >= parameters.bundle_operations
            || self.bytes >= ENOUGH_BYTES.min(parameters.bundle_bytes / 2);
        if fills_bundle {
            self.in_progress < USUAL_BUNDLES
        } else {
            self.in_progress < MAX_BUNDLES && self.pacing.due(self.in_progress) <= now
        }
    }

    /// How many submissions the next bundle takes. `None` if it has more than `room` operations. We
    /// then wait instead of sending a smaller one, or a full window would crumble into tiny requests.
    fn callers_of_bundle(
        &self,
        max_callers: usize,
        room: u64,
        parameters: &Parameters,
    ) -> Option<usize> {
        let mut callers = 0;
        let mut count = 0;
        let mut size = 0;
        for submission in self.waiting.iter().take(max_callers) {
            count += submission.count();
            size += bytes(&submission.operations);
            let is_too_large =
                count > parameters.bundle_operations || size > parameters.bundle_bytes;
            if is_too_large && callers > 0 {
                break;
            }
            if count > room {
                return None;
            }
            callers += 1;
        }
        Some(callers)
    }
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for Queue {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Queue {
                counted: parts;
                fixed: checked_at;
            });
            for part in parts {
                let Part { waiting, operations, bytes: size, deadline, in_progress: _, pacing: _ } =
                    part;
                inspection.recounted("the first deadline", *deadline, part.first_deadline());
                let is_limited = |first: &Submission| !matches!(first.sharing, Sharing::After(_));
                if waiting.front().is_some_and(is_limited) {
                    let limit = MAX_WAITING_OPERATIONS as usize + crate::MAX_READS;
                    inspection.at_most("queued submissions", waiting.len(), limit);
                }
                let count: u64 = waiting.iter().map(Submission::count).sum();
                let total: u64 = waiting.iter().map(|waiting| bytes(&waiting.operations)).sum();
                inspection.recounted("the number of queued operations", *operations, count);
                inspection.recounted("the queued bytes", *size, total);
            }
        }
    }
}
