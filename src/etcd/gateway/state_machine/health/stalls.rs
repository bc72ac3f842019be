//! Notices that the gateway's watches have stalled, so that its health checks fail.
//!
//! We look only at the symptom: the cluster has a later revision, and a watch of the gateway in the
//! cluster gets no closer to it. An idle cluster has no later revision. Slow applications cause no
//! stall, because a watch is tracked only while it waits for the cluster.

use crate::state_machine::context::Actor;
use crate::state_machine::transitions::Transition;
use std::collections::BTreeMap;

/// What operators are told about a stall.
pub(crate) const ADVICE: &str = "the watches of this gateway have stalled, although the cluster has later \
    revisions: use another gateway, and look for a faulty replica or a saturated link with 'quorate status'";

/// For how long a watch may be behind without progress, while no large frames arrive. A lost page is
/// sent again after three seconds (RD-12).
const MAX_QUIET_SECONDS: u64 = 10;

/// A watch that waits for the cluster. Any progress replaces this.
struct Waiting {
    through: u64,
    /// For how long it has been behind.
    seconds: u64,
    /// Those of the seconds in which no large frames arrived.
    quiet_seconds: u64,
}

impl Waiting {
    fn at(through: u64) -> Waiting {
        Waiting { through, seconds: 0, quiet_seconds: 0 }
    }
}

#[derive(Default)]
pub(in crate::state_machine) struct Stalls {
    watches: BTreeMap<Actor, Waiting>,
    /// A revision that a correct replica has reached.
    reached: u64,
    is_stalled: bool,
}

impl Stalls {
    /// An actor waits for the changes after a revision. Asking for the same ones again is no progress.
    pub(crate) fn track(&mut self, actor: Actor, through: u64) {
        if self.watches.get(&actor).is_none_or(|watch| watch.through != through) {
            self.watches.insert(actor, Waiting::at(through));
        }
    }

    /// Notes that an actor's watch has received more, which may be only a part of a large revision.
    pub(crate) fn note_step(&mut self, actor: Actor) {
        self.watches.entry(actor).and_modify(|watch| *watch = Waiting::at(watch.through));
    }

    pub(crate) fn forget(&mut self, actor: Actor) {
        self.watches.remove(&actor);
    }

    pub(super) fn note_reached(&mut self, revision: u64) {
        self.reached = self.reached.max(revision);
    }

    pub(crate) fn has_watches(&self) -> bool {
        !self.watches.is_empty()
    }

    pub(crate) fn is_stalled(&self) -> bool {
        self.is_stalled
    }

    /// Counts a second for each watch that is behind. A large frame that is arriving may be the
    /// next page, so it excuses the wait. But a faulty replica can send parts of frames for ever,
    /// so a watch that has waited for `max_seconds` is stalled anyway.
    pub(super) fn on_second(&mut self, is_receiving: bool, max_seconds: u64) {
        self.is_stalled = false;
        for watch in self.watches.values_mut().filter(|watch| watch.through < self.reached) {
            watch.seconds += 1;
            watch.quiet_seconds += u64::from(!is_receiving);
            if watch.quiet_seconds >= MAX_QUIET_SECONDS {
                Transition::WatchStalls.note();
                self.is_stalled = true;
            } else if watch.seconds >= max_seconds {
                Transition::WatchStallsAlthoughFramesArrive.note();
                self.is_stalled = true;
            }
        }
    }
}
