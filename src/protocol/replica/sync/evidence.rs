//! Sends peers the evidence that this replica has found: two conflicting signed messages, which
//! prove their signer faulty (EV-1, TR-8).
//!
//! Evidence can be megabytes long if it consists of two conflicting new-views. If we sent it to all
//! peers at once, it would fill the links during the view change that it causes, and correct
//! primaries would miss their deadlines. So large evidence goes to one peer at a time, with long
//! pauses.

use crate::core::Core;
use crate::{Effects, To};
use quorate_core::types::{Instant, ReplicaId};
use quorate_core::wire;
use quorate_message::{Evidence, PeerMessage};
use std::collections::VecDeque;
use std::sync::Arc;

#[derive(Default)]
pub(crate) struct UnsentEvidence {
    copies: VecDeque<(ReplicaId, Arc<Evidence>)>,
    next_due: Instant,
}

impl UnsentEvidence {
    pub(crate) fn spread(&mut self, evidence: Evidence, core: &Core, out: &mut Effects) {
        if core.is_small(&evidence) {
            return out.send(To::Everyone, PeerMessage::Evidence(evidence));
        }
        // Several replicas may have found the same evidence. Each begins with the peer after its
        // own id, so that they do not all send to the same peer first.
        let mut peers = Vec::from_iter(core.others().filter(|peer| *peer != evidence.accused()));
        peers.sort_by_key(|peer| *peer < core.id);
        let evidence = Arc::new(evidence);
        self.copies.extend(peers.into_iter().map(|peer| (peer, Arc::clone(&evidence))));
    }

    /// Sends queued evidence of a replica's misbehaviour to the next peer, if the pause after the
    /// previous copy has passed and no view change is in progress.
    pub(super) fn tick(&mut self, core: &Core, out: &mut Effects) {
        if core.views().is_active()
            && self.next_due <= core.now
            && let Some((peer, evidence)) = self.copies.pop_front()
        {
            let pause = core.long_broadcast(wire::size(&*evidence)).unwrap_or_default();
            self.next_due = core.now.plus(pause);
            out.send(To::Peer(peer), PeerMessage::Evidence(Evidence::clone(&evidence)));
        }
    }
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use crate::watchdog::MAX_EVIDENCE;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for UnsentEvidence {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => UnsentEvidence {
                counted: copies;
                fixed: next_due;
            });
            let peers = copies.iter().map(|(peer, _)| peer);
            inspection.each_sender("unsent evidence for one peer", peers, MAX_EVIDENCE);
        }
    }
}
