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
//! | `peers` | the statuses and latest votes of other replicas |

pub(crate) mod catch_up;
pub(crate) mod deliveries;
mod evidence;
pub(crate) mod fetches;
pub(crate) mod lent_states;
pub(crate) mod peers;
mod repeats;
pub(crate) mod sources;
pub(crate) mod transfer;

use crate::ReplicaSettings;
use deliveries::Deliveries;
use evidence::UnsentEvidence;
use fetches::Fetches;
use lent_states::LentStates;
use peers::Peers;
use quorate_core::types::{Instant, ReplicaId};
use quorate_message::ActiveEpoch;
use sources::Sources;
use transfer::Transfer;

/// Keeps this replica and its peers up to date with each other. It tracks the peers' statuses,
/// which messages have reached them, and the downloads in progress.
pub(crate) struct Synchroniser {
    pub(crate) peers: Peers,
    pub(crate) deliveries: Deliveries,
    pub(crate) evidence: UnsentEvidence,
    pub(crate) sources: Sources,
    pub(crate) fetches: Fetches,
    pub(crate) lent_states: LentStates,
    transfer: Option<Transfer>,
}

impl Synchroniser {
    pub(crate) fn new(
        id: ReplicaId,
        settings: &ReplicaSettings,
        epoch: &ActiveEpoch,
        now: Instant,
    ) -> Synchroniser {
        Synchroniser {
            peers: Peers::new(now),
            deliveries: Deliveries::new(id),
            evidence: UnsentEvidence::default(),
            sources: Sources::new(settings, epoch),
            fetches: Fetches::default(),
            lent_states: LentStates::default(),
            transfer: None,
        }
    }

    /// Resets everything for a new epoch, except for state transfers: we go on fetching a state,
    /// and keep the states that others are fetching from us.
    pub(crate) fn begin_epoch(
        &mut self,
        id: ReplicaId,
        settings: &ReplicaSettings,
        epoch: &ActiveEpoch,
        now: Instant,
    ) {
        *self = Synchroniser {
            lent_states: std::mem::take(&mut self.lent_states),
            transfer: self.transfer.take(),
            ..Synchroniser::new(id, settings, epoch, now)
        };
    }

    pub(crate) fn is_in_transfer(&self) -> bool {
        self.transfer.is_some()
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
