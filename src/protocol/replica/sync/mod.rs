//! Catching up with other replicas. **A mistake here leaves a replica behind**, but does not
//! endanger safety as long as the first two invariants below hold.
//!
//! The [`Synchroniser`] asks for what is missing, and answers what peers ask. It cannot change the
//! agreement or the state: the replica takes what arrives, and checks it.
//!
//! # Invariants
//!
//! - A fetched batch is used only if a proposal or a certificate names its digest.
//! - A fetched state is installed only if it matches the digest of a checkpoint certificate (SY-2).
//! - A peer's status is an unsigned hint. It never counts as a vote.
//! - The work that a peer can request is limited.
//!
//! | file | contents |
//! | --- | --- |
//! | `catch_up` | statuses, responses to fetches, decided batches (SY-1) |
//! | `deliveries` | which of this replica's messages have reached each peer (TR-2) |
//! | `repeats` | repeating what a peer has lost (VC-15) |
//! | `evidence` | sending evidence to the peers (EV-1) |
//! | `sources` | what this replica expects from each peer, and whom it asks next (TR-3, TR-5) |
//! | `fetches` | fetching missing batches and proposals (NC-11) |
//! | `transfer` | fetching the state of a checkpoint (SY-2, SY-3) |
//! | `lent_states` | old states that others are fetching (SY-3, LG-3) |

pub(crate) mod catch_up;
pub(crate) mod deliveries;
mod evidence;
pub(crate) mod fetches;
pub(crate) mod lent_states;
mod repeats;
pub(crate) mod sources;
pub(crate) mod transfer;

use crate::Effects;
use crate::core::Core;
use crate::peers::Peers;
use deliveries::Deliveries;
use evidence::UnsentEvidence;
use fetches::{Fetches, Missing};
use lent_states::LentStates;
use quorate_core::types::{Instant, Nonce, ReplicaId, Seq, Span};
use quorate_message::Evidence;
use sources::Sources;
use transfer::Transfer;

/// Keeps this replica and its peers up to date with each other. It tracks the peers' statuses,
/// which messages have reached them, and the downloads in progress.
pub(crate) struct Synchroniser {
    peers: Peers,
    deliveries: Deliveries,
    evidence: UnsentEvidence,
    sources: Sources,
    fetches: Fetches,
    lent_states: LentStates,
    transfer: Option<Transfer>,
}

impl Synchroniser {
    pub(crate) fn new(core: &Core) -> Synchroniser {
        Synchroniser {
            peers: Peers::new(core.now),
            deliveries: Deliveries::new(core.id),
            evidence: UnsentEvidence::default(),
            sources: Sources::new(&core.settings, &core.epoch),
            fetches: Fetches::default(),
            lent_states: LentStates::default(),
            transfer: None,
        }
    }

    /// Resets everything for a new epoch, except for state transfers: we go on fetching a state,
    /// and keep the states that others are fetching from us.
    pub(crate) fn begin_epoch(&mut self, core: &Core) {
        *self = Synchroniser {
            lent_states: std::mem::take(&mut self.lent_states),
            transfer: self.transfer.take(),
            ..Synchroniser::new(core)
        };
    }

    pub(crate) fn is_in_transfer(&self) -> bool {
        self.transfer.is_some()
    }

    pub(crate) fn peers(&self) -> &Peers {
        &self.peers
    }

    pub(crate) fn deliveries(&self) -> &Deliveries {
        &self.deliveries
    }

    pub(crate) fn fetches(&self) -> &Fetches {
        &self.fetches
    }

    pub(crate) fn count_lent_states(&self) -> usize {
        self.lent_states.len()
    }

    /// Snapshots and peers borrow from the same few states, so the ledger's queries need them, too.
    pub(crate) fn lent_states(&mut self) -> &mut LentStates {
        &mut self.lent_states
    }

    pub(crate) fn transfer_deadline(&self) -> Option<Instant> {
        self.sources.deadline()
    }

    // Events.

    pub(crate) fn on_heard(&mut self, peer: ReplicaId, now: Instant) {
        self.peers.note_heard(peer, now);
    }

    /// A part of a large message has arrived.
    pub(crate) fn on_sending(&mut self, peer: ReplicaId, now: Instant) {
        self.peers.note_heard(peer, now);
        self.sources.on_sending(peer, now);
    }

    pub(crate) fn on_disconnected(&mut self, peer: ReplicaId) {
        self.peers.note_disconnected(peer);
    }

    pub(crate) fn on_prepare(&mut self, by: ReplicaId, seq: Seq) {
        self.deliveries.on_prepare(by, seq);
    }

    pub(crate) fn on_left_view(&mut self, now: Instant) {
        self.peers.note_view_change(now);
        self.fetches.remove_proposals();
    }

    pub(crate) fn on_found(&mut self, item: Missing) {
        self.fetches.remove(item);
    }

    pub(crate) fn retain_fetches(&mut self, is_needed: impl Fn(Missing) -> bool) {
        self.fetches.retain(is_needed);
    }

    /// Stops lending out states, because they may be wrong.
    pub(crate) fn recall_states(&mut self, core: &Core, out: &mut Effects) {
        self.lent_states.end_all();
        self.lent_states.free_returned_states(core, out);
    }

    pub(crate) fn spread_evidence(&mut self, evidence: Evidence, core: &Core, out: &mut Effects) {
        self.evidence.spread(evidence, core, out);
    }

    // Pacing of messages.

    pub(crate) fn hasten_status(&mut self, core: &Core) {
        self.peers.hasten_status(core.now, core.settings.status_interval);
    }

    pub(crate) fn send_status_now(&mut self, now: Instant) {
        self.peers.schedule_status(now);
    }

    pub(crate) fn try_fetch_view(&mut self, core: &Core) -> bool {
        self.peers.try_fetch_view(core.now, core.settings.fetch_timeout)
    }

    pub(crate) fn try_send_epoch_proofs(
        &mut self,
        to: ReplicaId,
        now: Instant,
        pause: Span,
    ) -> bool {
        self.peers.try_send_epoch_proofs(to, now, pause)
    }

    pub(crate) fn try_answer_start(&mut self, to: ReplicaId, nonce: Nonce, now: Instant) -> bool {
        self.deliveries.try_answer_start(to, nonce, now)
    }

    #[cfg(feature = "testing")]
    pub(crate) fn assume_slow(&mut self, response_time: Span, core: &Core) {
        self.sources.assume_slow(core.id, response_time, core.now);
    }
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for Synchroniser {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Synchroniser {
                nested: peers, deliveries, evidence, sources, fetches, lent_states, transfer;
            });
        }
    }
}
