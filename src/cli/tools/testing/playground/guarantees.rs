//! Which guarantees the protocol still gives with the current faults.

use quorate_core::types::Committee;
use serde::Serialize;

#[derive(Serialize)]
pub(super) struct Guarantees {
    tolerated: usize,
    pub(super) faulty: usize,
    pub(super) has_safety: bool,
    has_liveness: bool,
    text: String,
}

impl Guarantees {
    /// Of the `faulty` replicas, the `untrusted` ones are byzantine or have lost their disk. The
    /// others are only unavailable.
    pub(super) fn of(committee: Committee, faulty: usize, untrusted: usize) -> Guarantees {
        let size = committee.size();
        let tolerated = committee.faults();
        let quorum = committee.quorum();
        let working = size.saturating_sub(faulty);
        let has_safety = untrusted <= tolerated;
        let has_liveness = has_safety && working >= quorum;
        let text = if !has_safety {
            format!(
                "Safety is gone, and liveness with it: {untrusted} replicas are byzantine or wiped, \
                 and the cluster tolerates {tolerated}. Clients may accept wrong results, and \
                 acknowledged writes may be lost."
            )
        } else if !has_liveness {
            format!(
                "Liveness is gone: a quorum is {quorum} replicas, and only {working} of {size} can \
                 be relied on, so requests may wait until a replica is healed. Safety holds: no \
                 client accepts a wrong result, and no acknowledged write is lost."
            )
        } else {
            format!(
                "Safety and liveness hold: {working} of {size} replicas work correctly, and a \
                 quorum is {quorum}."
            )
        };
        Guarantees { tolerated, faulty, has_safety, has_liveness, text }
    }

    pub(super) fn with_partition(mut self, splits_each_quorum: bool) -> Guarantees {
        if splits_each_quorum && self.has_liveness {
            self.has_liveness = false;
            self.text =
                "Liveness is gone: no quorum of correct replicas is connected, so requests \
                         may wait until the network is healed. Safety holds."
                    .to_owned();
        }
        self
    }

    /// Adds what healing cannot undo.
    pub(super) fn with_damage(mut self, wiped: usize, was_unsafe: bool) -> Guarantees {
        if wiped > self.tolerated {
            self.text += " With so many lost disks, the cluster may never recover: restart the \
                          demo. A real cluster would be restored from a snapshot.";
        } else if was_unsafe && self.has_safety {
            self.text += " Safety was gone earlier, and damage from that time may remain.";
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unavailable_replicas_cost_liveness_and_untrusted_ones_safety() {
        for (size, faulty, untrusted, expected) in [
            (4, 1, 1, (true, true)),
            (4, 2, 0, (true, false)),
            (4, 4, 1, (true, false)),
            (4, 2, 2, (false, false)),
            // Six replicas have two more than a quorum, but tolerate only one liar.
            (6, 2, 1, (true, true)),
            (6, 2, 2, (false, false)),
            (7, 2, 2, (true, true)),
            (7, 3, 2, (true, false)),
        ] {
            let found = Guarantees::of(Committee::new(size).expect("a size"), faulty, untrusted);
            assert_eq!((found.has_safety, found.has_liveness), expected, "{}", found.text);
        }
    }
}
