//! The timers of a replica. This is the only list of its deadlines.

use super::{Participation, Replica};
use quorate_core::types::Instant;

/// A deadline, and the work that it causes.
struct Timer {
    /// Returns when the replica must be called, if this timer is set.
    deadline: fn(&Replica) -> Option<Instant>,
    /// Does the work that is due. Called at every tick, even before the deadline.
    run: fn(&mut Replica),
}

/// All timers, in the order in which they run.
const TIMERS: [Timer; 13] = [
    Timer { deadline: Replica::execution_deadline, run: Replica::resume_execution },
    Timer { deadline: |replica| replica.participation.query_deadline(), run: Replica::tick_start },
    Timer { deadline: Replica::announcement_deadline, run: Replica::tick_announcement },
    // Only members report the ends of agreed timers.
    Timer {
        deadline: |replica| replica.epoch.member(replica.id).and(replica.agreed_timers.deadline()),
        run: Replica::tick_agreed_timers,
    },
    Timer { deadline: |replica| Some(replica.peers.status_due()), run: Replica::tick_status },
    Timer { deadline: |replica| replica.fetches.deadline(), run: Replica::tick_fetches },
    Timer { deadline: |replica| replica.sources.deadline(), run: Replica::tick_transfer },
    Timer { deadline: |replica| replica.mempool.offer_deadline(), run: Replica::tick_offers },
    Timer { deadline: Replica::shared_check_deadline, run: Replica::tick_shared_checks },
    // A new primary stops waiting for missing batches after some time (VC-10). That needs no
    // deadline of its own, because its statuses cause frequent ticks.
    Timer { deadline: |_| None, run: Replica::try_send_new_view },
    Timer { deadline: Replica::complaint_due, run: Replica::tick_watchdog },
    Timer { deadline: Replica::proposal_deadline, run: Replica::propose },
    // The replica answers waiting reads after every input.
    Timer { deadline: Replica::read_deadline, run: |_| {} },
];

impl Replica {
    /// Runs all timers.
    pub(super) fn on_tick(&mut self) {
        for timer in &TIMERS {
            (timer.run)(self);
        }
    }

    /// Returns when this replica needs its next [tick](super::Input::Tick).
    pub fn next_deadline(&self) -> Instant {
        if self.participation == Participation::Halted {
            return Instant(u64::MAX);
        }
        let deadlines = TIMERS.iter().filter_map(|timer| (timer.deadline)(self));
        deadlines.min().expect("the next status always has a deadline")
    }
}
