//! Checks that a replica, its queues and its results stay within the limits in
//! `docs/spec/costs.md` (LI-1).

use super::{Checker, Invariant};
use quorate_core::invariants::{Inspection, Invariants};
use quorate_core::types::{ClientId, ClientProcess, Instant, ReplicaId, Span};
use quorate_driver::{MessageSource, QueueLimits};
use quorate_link::Capacity;
use quorate_replica::{Effects, Outgoing, Remote, Replica};
use std::collections::BTreeMap;
use std::fmt::Debug;

/// Results of 100 ms of work and one more batch, without its last request.
const MAX_RESULT_BYTES: usize = 12_500_000 + 25_000_000;

/// Answers that may wait for each process beyond the limit of its client.
const RESERVED_ANSWERS: usize = 4;

const MAX_ANSWER_AGE: Span = Span::seconds(2);

impl Checker {
    pub fn check_bound(&mut self, id: ReplicaId, name: &str, count: usize, bound: usize) {
        if count > bound {
            self.fail(
                Invariant::Bounds,
                format!("{id:?} holds {count} {name}; the limit is {bound}"),
            );
        }
    }

    /// Checks the bytes of results that one input has caused, and returns them.
    pub fn check_results(&mut self, id: ReplicaId, replica: &Replica, effects: &Effects) -> usize {
        let results = effects.messages().map(|outgoing| match outgoing {
            Outgoing::Client(_, message) => message.result_bytes(),
            _ => 0,
        });
        let bytes = results.sum();
        let of_request = replica.epoch().parameters.client_kept_bytes as usize;
        self.check_bound(id, "bytes of results", bytes, MAX_RESULT_BYTES + of_request);
        bytes
    }

    /// One frame may exceed the limit of bytes.
    pub fn check_queue(&mut self, id: ReplicaId, name: &str, sizes: &[usize], room: Capacity) {
        let frames = sizes.len();
        let bytes = sizes.iter().sum::<usize>();
        if frames > room.frames || (frames > 1 && bytes > room.bytes) {
            let problem =
                format!("the {name} at {id:?} has {frames} frames of {bytes} bytes, but {room:?}");
            self.fail(Invariant::Bounds, problem);
        }
    }

    pub fn check_inbox(
        &mut self,
        id: ReplicaId,
        queues: &[(MessageSource, Vec<usize>)],
        limits: &QueueLimits,
    ) {
        let mut of_clients = Vec::new();
        for (source, sizes) in queues {
            self.check_queue(id, "inbox of a source", sizes, limits.inbox);
            of_clients.extend(sizes.iter().filter(|_| matches!(source, MessageSource::Client(_))));
        }
        let room = Capacity { frames: usize::MAX, bytes: limits.inbox_client_bytes };
        self.check_queue(id, "inbox of all clients", &of_clients, room);
    }

    pub fn check_client_outboxes(
        &mut self,
        id: ReplicaId,
        outboxes: &[(ClientProcess, [Vec<usize>; 2])],
        limits: &QueueLimits,
    ) {
        let mut totals = BTreeMap::<ClientId, usize>::new();
        for (to, sizes) in outboxes {
            for queue in sizes {
                self.check_queue(id, "outbox of a process", queue, limits.process_outbox);
            }
            let unchecked = limits.client_outbox_bytes / 256;
            *totals.entry(to.client).or_default() +=
                sizes.iter().flatten().sum::<usize>().saturating_sub(unchecked);
        }
        let most = totals.into_values().max().unwrap_or(0);
        self.check_bound(id, "bytes for one client", most, limits.client_outbox_bytes);
    }

    /// Each waiting answer keeps an old state in memory. Call this when the worker has just run.
    pub fn check_age_of_answers(
        &mut self,
        id: ReplicaId,
        waiting: &[(Remote, usize, Instant)],
        now: Instant,
    ) {
        let old = waiting.iter().filter(|(.., since)| now.since(*since) > MAX_ANSWER_AGE);
        self.check_bound(id, "queues with expired answers", old.count(), 0);
    }

    pub fn check_waiting_answers(
        &mut self,
        id: ReplicaId,
        waiting: &[(Remote, usize, Instant)],
        limits: &QueueLimits,
    ) {
        for (to, ..) in waiting {
            let siblings = waiting.iter().filter(|(other, ..)| match (to, other) {
                (Remote::Client(to), Remote::Client(other)) => to.client == other.client,
                _ => to == other,
            });
            let count = siblings.map(|(_, count, _)| count.saturating_sub(RESERVED_ANSWERS)).sum();
            self.check_bound(id, "answers for one recipient", count, limits.waiting_answers);
        }
    }

    /// Lets a replica, a client or a part of one check its memory and its bookkeeping.
    pub fn inspect_component(&mut self, name: impl Debug, component: &impl Invariants) {
        let outcome = Inspection::of(component, self.replay.members.scale());
        self.require(Invariant::Bounds, outcome.map_err(|problem| format!("{name:?} {problem}")));
    }
}
