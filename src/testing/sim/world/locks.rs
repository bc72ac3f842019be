//! Lets the correct clients compete for a lock, and checks that it has one holder at a time.
//!
//! A contender puts a key with a new lease into the lock's queue. It renews the lease and reads the
//! queue until its key is the oldest. Then it releases the lock, or lets the lease expire. The
//! rules for the lease's time and the queue are those of the client library.

use super::{Purpose, Task, World};
use crate::plan::Fault;
use quorate_core::types::{Instant, Span};
use quorate_core::wire::Blob;
use quorate_kv::{Action, KvOperation, KvOutcome, KvResult, LeaseId, LeaseOperation};
use quorate_session::lease::{LeaseTime, QueuePosition, Renewal, enter_queue, key_in_queue, queue};

const NAME: &[u8] = b"lock";

/// The lease of the first client. Other operations use lower numbers.
const FIRST_LEASE: u64 = 100;

const TIME_TO_LIVE: Span = Span::seconds(2);

/// Pause between two requests of a contender.
const PAUSE: Span = Span::milliseconds(250);

/// Maximum renewals of a waiting contender.
const MAX_RENEWALS: u8 = 16;

/// Holders that release the lock, per thousand.
const RELEASING: u64 = 600;

/// Renewals after which the key of the waiting contender is deleted, per thousand.
const DELETING: u64 = 50;

/// The next request of a contender.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum LockStep {
    Enter,
    Wait { renewals: u8, time: LeaseTime },
    Release,
}

/// The latest client that got the lock.
#[derive(Clone, Copy, Debug)]
pub(super) struct Holder {
    client: usize,
    token: u64,
    /// The client believes that it holds the lock until this time.
    until: Instant,
}

fn lease_of(client: usize) -> LeaseId {
    LeaseId(FIRST_LEASE + client as u64)
}

impl World {
    /// Submits the next request of a contender.
    pub(super) fn submit_lock_step(&mut self, client: usize, mut step: LockStep) {
        let lease = lease_of(client);
        let operations = match &mut step {
            LockStep::Enter => {
                let grant = LeaseOperation::Grant(lease, TIME_TO_LIVE);
                vec![KvOperation::Lease(grant), enter_queue(NAME, lease, b"")]
            }
            LockStep::Wait { time, .. } => {
                if !time.begin_renewal(self.now) {
                    return;
                }
                let mut operations = vec![KvOperation::Lease(LeaseOperation::KeepAlive(lease))];
                let has_room = self.plan.parameters.bundle_operations >= 3;
                if has_room && self.links.random.in_thousand(DELETING) {
                    operations.push(KvOperation::Do(Action::delete(key_in_queue(NAME, lease))));
                }
                operations.push(KvOperation::Do(Action::Range(queue(NAME))));
                operations
            }
            LockStep::Release => {
                self.released.insert(client);
                if let Some(holder) = self.holder.as_mut().filter(|holder| holder.client == client)
                {
                    holder.until = self.now;
                }
                vec![KvOperation::Lease(LeaseOperation::Revoke(lease))]
            }
        };
        let operations = operations.iter().map(|operation| operation.to_bytes().into());
        self.submit_extra(client, Purpose::Lock(step), operations.collect());
    }

    /// Continues with the results of a request. The contender gives up if an operation failed.
    pub(super) fn finish_lock_step(
        &mut self,
        client: usize,
        step: LockStep,
        sent: Instant,
        results: &[Blob],
    ) {
        let decode = |result: &Blob| KvResult::from_bytes(result).ok();
        let results: Vec<KvResult> = results.iter().filter_map(decode).collect();
        let [
            KvResult::Done { outcome: KvOutcome::Lease { ttl, .. }, .. },
            ..,
            last @ KvResult::Done { revision, .. },
        ] = &results[..]
        else {
            return;
        };
        let (renewals, mut time) = match step {
            LockStep::Enter => (0, LeaseTime::new(sent)),
            LockStep::Wait { renewals, time } => (renewals + 1, time),
            LockStep::Release => return,
        };
        time.on_answer(self.now, sent, Renewal::Confirmed(*ttl));
        if time.is_held(self.now) {
            self.schedule_at(Instant(time.held_until().0 - 1), Task::CheckLease { client });
        }
        let wait = (renewals <= MAX_RENEWALS).then_some(LockStep::Wait { renewals, time });
        let key = key_in_queue(NAME, lease_of(client));
        let place = (renewals > 0).then(|| QueuePosition::of(&key, last.items(), *revision));
        let next = match place {
            Some(QueuePosition::First { created, .. }) if time.is_held(self.now) => {
                self.record_holder(Holder { client, token: created, until: time.held_until() });
                self.links.random.in_thousand(RELEASING).then_some(LockStep::Release)
            }
            None | Some(QueuePosition::First { .. } | QueuePosition::Behind { .. }) => wait,
            Some(QueuePosition::Nowhere) => {
                self.coverage.count_once("run a waiter for a lock that lost its key");
                Some(LockStep::Release)
            }
        };
        if let Some(step) = next {
            self.schedule_after(PAUSE, Task::SubmitLockStep { client, step });
        }
    }

    /// Checks that a contender's lease exists in the last moment in which the contender relies on
    /// it.
    pub(super) fn check_lease(&mut self, client: usize) {
        if !self.released.contains(&client) && !self.has_fast_clock() {
            self.checker.require_lease(lease_of(client), self.now);
        }
    }

    /// Leases assume clocks that run at most 1 % fast (TM-2).
    fn has_fast_clock(&self) -> bool {
        self.plan.planned_faults().any(|fault| matches!(fault, Fault::ClockRate(_, 1_010..)))
    }

    /// Checks that the previous holder's time is over, and that the fencing token has risen.
    fn record_holder(&mut self, holder: Holder) {
        let Some(former) = self.holder.replace(holder) else { return };
        self.coverage.count_once("run a lock that changed its holder");
        let is_exclusive = former.until <= self.now && former.token < holder.token;
        if !is_exclusive && !self.has_fast_clock() {
            let problem = format!("{holder:?} got the lock at {:?}, after {former:?}", self.now);
            self.checker.fail_client(problem);
        }
    }
}
