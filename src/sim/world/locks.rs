//! Lets the correct clients compete for a lock, and checks that it has one holder at a time.
//!
//! A contender puts a key with a new lease into the lock's queue. It renews the lease and reads the
//! queue until its key is the oldest. Then it releases the lock, or lets the lease expire.

use super::{Purpose, Task, World};
use crate::service::KeyRange;
use crate::service::kv::{Action, KvOperation, KvResult, LeaseOperation, Put, Range};
use crate::sim::plan::Fault;
use crate::types::{Instant, Span};
use crate::wire::Blob;

const QUEUE: &str = "lock/";

/// The lease of the first client. Other operations use lower numbers.
const FIRST_LEASE: u64 = 100;

const TIME_TO_LIVE: Span = Span::seconds(2);

/// Pause between two requests of a contender.
const PAUSE: Span = Span::milliseconds(250);

/// Maximum renewals of a waiting contender.
const MAX_RENEWALS: u8 = 16;

/// Holders that release the lock, per thousand.
const RELEASING: u64 = 600;

/// The next request of a contender.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum LockStep {
    Enter,
    Wait { renewals: u8 },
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

fn lease_of(client: usize) -> u64 {
    FIRST_LEASE + client as u64
}

impl World {
    /// Submits the next request of a contender.
    pub(super) fn submit_lock_step(&mut self, client: usize, step: LockStep) {
        let lease = lease_of(client);
        let operations = match step {
            LockStep::Enter => {
                let (key, value) = (format!("{QUEUE}{lease}").as_str().into(), Some("".into()));
                let put = Put { key, value, lease: Some(lease), returns_previous: false };
                let grant = LeaseOperation::Grant(lease, TIME_TO_LIVE);
                vec![KvOperation::Lease(grant), KvOperation::Do(Action::Put(put))]
            }
            LockStep::Wait { .. } => {
                let queue = Action::Range(Range::of(KeyRange::prefix(QUEUE.as_bytes())));
                vec![KvOperation::Lease(LeaseOperation::KeepAlive(lease)), KvOperation::Do(queue)]
            }
            LockStep::Release => {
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
        results: &[Option<Blob>],
    ) {
        let decode = |result: &Option<Blob>| KvResult::from_bytes(result.as_ref()?).ok();
        let results: Vec<KvResult> = results.iter().filter_map(decode).collect();
        let [KvResult::Done { .. }, queue] = &results[..] else { return };
        let oldest = queue.items().iter().min_by_key(|item| item.created);
        let until = sent.plus(TIME_TO_LIVE);
        let own = oldest.filter(|item| item.lease == lease_of(client) && self.now < until);
        let next = match (step, own) {
            (LockStep::Enter, _) => Some(LockStep::Wait { renewals: 0 }),
            (LockStep::Wait { .. }, Some(own)) => {
                self.record_holder(Holder { client, token: own.created, until });
                self.links.random.in_thousand(RELEASING).then_some(LockStep::Release)
            }
            (LockStep::Wait { renewals }, None) => {
                (renewals < MAX_RENEWALS).then_some(LockStep::Wait { renewals: renewals + 1 })
            }
            (LockStep::Release, _) => None,
        };
        if let Some(step) = next {
            self.schedule_after(PAUSE, Task::SubmitLockStep { client, step });
        }
    }

    /// Checks that the former holder's time is over, and that the fencing token has risen.
    fn record_holder(&mut self, holder: Holder) {
        let Some(former) = self.holder.replace(holder) else { return };
        self.coverage.count_once("run a lock that changed its holder");
        // Leases assume clocks that run at most 1 % fast (TM-2).
        let is_fast = |fault: &Fault| matches!(fault, Fault::ClockRate(_, 1_010..));
        let is_exclusive = former.until <= self.now && former.token < holder.token;
        if !is_exclusive && !self.plan.planned_faults().any(is_fast) {
            let problem = format!("{holder:?} got the lock at {:?}, after {former:?}", self.now);
            self.checker.fail_client(problem);
        }
    }
}
