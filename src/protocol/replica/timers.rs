//! The timers of a replica. This is the only list of its deadlines.

use crate::Replica;
use quorate_core::types::Instant;
use quorate_message::{BatchItem, Signed};
use quorate_state::Work;

/// A deadline, and the work that it causes.
struct Timer {
    /// Returns when the replica must be called, if this timer is set.
    deadline: fn(&Replica) -> Option<Instant>,
    /// Does the work that is due. Called at every tick, even before the deadline.
    run: fn(&mut Replica),
}

/// All timers, in the order in which they run.
const TIMERS: [Timer; 13] = [
    Timer {
        deadline: Replica::execution_deadline,
        run: |replica| replica.work_since_tick = Work(0),
    },
    Timer {
        deadline: |replica| replica.core.participation.query_deadline(),
        run: Replica::tick_start_query,
    },
    Timer { deadline: Replica::announcement_deadline, run: Replica::tick_announcement },
    // Each member reports when replicated timers, such as those of leases, have expired by its own
    // clock. A replica that is not a member sends no reports, so it has no deadline here.
    Timer {
        deadline: |replica| {
            replica.core.epoch.member(replica.core.id).and(replica.agreed_timers.deadline())
        },
        run: Replica::tick_agreed_timers,
    },
    Timer {
        deadline: |replica| Some(replica.sync.peers().status_due()),
        run: Replica::tick_status,
    },
    Timer {
        deadline: |replica| replica.sync.fetches().deadline(),
        run: |replica| replica.sync.tick_fetches(&replica.core, &mut replica.out),
    },
    Timer {
        deadline: |replica| replica.sync.transfer_deadline(),
        run: |replica| replica.sync.continue_transfer(&replica.core, &mut replica.out),
    },
    Timer { deadline: |replica| replica.mempool.offer_deadline(), run: Replica::tick_offers },
    Timer { deadline: Replica::shared_check_deadline, run: Replica::tick_shared_checks },
    // A new primary stops waiting for missing batches after some time (VC-10). This timer
    // needs no deadline of its own, because the timer for status messages causes frequent ticks
    // during a view change.
    Timer { deadline: |_| None, run: |replica| replica.due.new_view = true },
    Timer { deadline: Replica::complaint_due, run: Replica::tick_watchdog },
    Timer { deadline: Replica::proposal_deadline, run: |replica| replica.due.proposal = true },
    // This timer only has to wake the replica, which answers waiting reads after every input.
    Timer {
        deadline: |replica| replica.reads.deadline(replica.may_answer_reads(), &replica.core),
        run: |_| {},
    },
];

impl Replica {
    /// Schedules every timer to run once. Each timer checks for itself whether it has work to do.
    pub(super) fn on_tick(&mut self) {
        self.due.timers = TIMERS.len();
    }

    pub(super) fn run_next_timer(&mut self) {
        let timer = &TIMERS[TIMERS.len() - self.due.timers];
        self.due.timers -= 1;
        (timer.run)(self);
    }

    pub(crate) fn tick_start_query(&mut self) {
        let interval = self.core.settings.status_interval;
        self.core.participation.tick_start(self.core.now, interval, &mut self.out);
    }

    /// An announcement names the key that it replaces, so that no peer can replay an old one. While
    /// we fetch a state, we do not know that key.
    fn announcement_deadline(&self) -> Option<Instant> {
        self.epochs.announcement_deadline(&self.core).filter(|_| !self.is_in_transfer())
    }

    fn tick_announcement(&mut self) {
        if !self.is_in_transfer()
            && let Some(next) = self.epochs.tick_announcement(&self.core, &mut self.out)
        {
            // It does no harm if our own pool refuses the announcement of our next voting key. The
            // announcement was also sent to the other replicas, which judge for themselves whether
            // it may be ordered now.
            let _ = self.on_next_key(self.core.id, next);
        }
    }

    fn tick_agreed_timers(&mut self) {
        let keys = self.epochs.keys();
        let peers = self.sync.peers();
        let deadline = self.watchdog.timeouts().deadline();
        if let Some(report) = self.agreed_timers.tick(
            keys,
            peers,
            deadline,
            self.sync.is_in_transfer(),
            &self.core,
            &mut self.out,
        ) {
            let key = BatchItem::TimerReport(Signed::clone(&report)).key();
            // It does no harm if our own pool refuses our report of expired timers. The report was
            // also sent to the other replicas, which judge for themselves whether it may be ordered
            // now.
            let _ = self.on_timer_report(self.core.id, report);
            self.mempool.backdate(key, self.agreed_timers.report_waits_since());
        }
    }

    fn tick_status(&mut self) {
        let has_blocked_read = self.reads.blocked_since(self.executed()).is_some();
        self.sync.tick_status(
            self.mempool.pool(),
            has_blocked_read,
            &self.watchdog,
            &self.core,
            &mut self.out,
        );
    }

    /// Returns when this replica needs its next [tick](super::Input::Tick).
    pub fn next_deadline(&self) -> Instant {
        if self.is_halted() {
            return Instant(u64::MAX);
        }
        let deadlines = TIMERS.iter().filter_map(|timer| (timer.deadline)(self));
        deadlines.min().expect("the next status always has a deadline")
    }
}
