//! Restarts and epochs: how a replica keeps its word through crashes, lost disks and changes of the
//! members. **A mistake here can fork the cluster.**
//!
//! [Agreement](quorate_pbft) assumes that a correct replica never contradicts itself, and that
//! the members are fixed. This module makes both true in a cluster that runs for years.
//!
//! # A restart
//!
//! A replica logs each vote before the vote leaves ([`crate::effects`]). At a start, it reads the
//! log into its vote guard, the component that refuses to sign conflicting votes. So it is in the
//! same view and refuses the same votes as before ([`restart`]). Pre-prepares and prepares may
//! leave before they are on disk, if the replica has logged a reservation for a range of numbers.
//! After a crash, it casts no new vote of these two kinds in the reserved range.
//!
//! That is enough as long as the disk keeps what it has synced. But an operator may put back an old
//! copy. So before it votes, the replica sends a **start query**, and its peers show it its own
//! latest signatures. If the log lacks one of them, the replica halts ([`on_start_answer`]). This
//! is only a second line of defence: the replica waits for a quorum of answers, its own included,
//! and these peers may not have seen the lost vote. A replica whose disk has silently lost data
//! counts as one of the `f` faulty ones.
//!
//! # A lost disk
//!
//! A replica with an empty disk cannot know what it has signed. So the secret of its **voting key**
//! is bound to the log: whoever loses the votes also loses the key, and cannot contradict them.
//! Only a founder's first key comes from a file, which the first start deletes. Operators must not
//! bring that file back from a backup. A replica without its key makes a new one, and announces it
//! with its identity key ([`tick_announcement`]). The announcement is ordered like a request, and
//! ends the epoch.
//!
//! # Epochs
//!
//! An **epoch** is one run of PBFT with fixed members and voting keys. Its votes are signed for
//! that epoch, and count in no other. The state and the sequence numbers continue from one epoch to
//! the next, while views begin at 0 again.
//!
//! 1. An executed batch asks for a change: a new key after a lost disk, other members, or other
//!    parameters. All members announce their keys for the next epoch.
//! 2. Once all have done so, or a quorum after a wait, execution fixes the last number of the
//!    epoch: the first checkpoint that is at least a whole window ahead. With a window of 512 and a
//!    checkpoint every 128 batches, if that happens at number 300, the epoch ends at 896. To vote
//!    above 812, a replica needs a stable checkpoint above 300, so by then it knows the end, and
//!    stops there ([`epoch_end`]). Therefore nothing is decided beyond the end, and no open batch
//!    has to be carried over.
//! 3. The last checkpoint becomes stable. Its state names the next members and their keys, so its
//!    certificate is an **epoch proof**, which convinces anybody who knows the old members
//!    ([`begin_due_epoch`]).
//! 4. Each replica begins the new epoch without any votes, and erases its old voting key
//!    ([`begin_epoch`]). So a replica that is broken into later cannot help to forge the past. The
//!    exception is a replica that announced no new key, e.g. because it was down: it keeps its old
//!    key for another epoch.
//!
//! # Invariants
//!
//! | invariant | enforced by |
//! | --- | --- |
//! | After a restart with a sound disk, a replica contradicts no vote that it may have sent (ST-3). | [`restart`] |
//! | If a start answer shows it a vote that its log must have and lacks, it halts (ST-5). | [`on_start_answer`] |
//! | A replica that has lost its disk does not vote again in the same epoch (EP-5). | [`voting_keys`] |
//! | A vote counts only in the epoch for which it was signed (MS-1). | [`quorate_message::Verifier`] |
//! | All correct replicas begin an epoch with the same state and members (EP-7). | [`begin_epoch`] |
//!
//! [`Epochs`] owns the keys, the epoch proofs, and the latest votes of the peers. The files `start`
//! and `next_epoch` beside this directory pass its decisions on to the core and the other
//! components.
//!
//! | file | contents |
//! | --- | --- |
//! | `disk` | verifying what a start has read |
//! | `lost_proofs` | replacing epoch proofs that the disk has lost (ST-12) |
//! | `peer_votes` | showing a restarted peer its latest votes (ST-4, ST-5) |
//! | `voting_keys` | the keys of this epoch and the next one (EP-2) |
//! | `announcements` | announcing the key of the next epoch (EP-3) |
//! | `disk_snapshot` | what a restore takes from a replica's disk (RS-1) |
//!
//! [`restart`]: quorate_pbft::Agreement::restart
//! [`on_start_answer`]: crate::Replica::on_start_answer
//! [`tick_announcement`]: Epochs::tick_announcement
//! [`epoch_end`]: crate::core::Core::epoch_end
//! [`begin_due_epoch`]: crate::Replica::begin_due_epoch
//! [`begin_epoch`]: crate::Replica::begin_epoch

mod announcements;
pub(crate) mod disk;
pub(crate) mod disk_snapshot;
pub(crate) mod lost_proofs;
mod peer_votes;
pub(crate) mod voting_keys;

use crate::core::Core;
use crate::{Effects, Notice, Participation, ReplicaSettings, StartOptions};
use announcements::Announcements;
use peer_votes::PeerVotes;
use quorate_core::crypto::VotingSecret;
use quorate_core::types::{Digest, Epoch, Instant, Nonce, ReplicaId};
use quorate_message::verify::MAX_EPOCH_PROOFS;
use quorate_message::{
    ActiveEpoch, CheckpointCertificate, EpochProof, Verified, VerifiedEpochProof,
};
use quorate_pbft::{self as pbft, Agreement, AgreementOptions};
use std::collections::BTreeSet;
use std::sync::Arc;
use voting_keys::{StoredKeys, VotingKeys};

/// The proofs of all epochs so far, this replica's keys, and its peers' latest votes in the current
/// epoch.
pub(crate) struct Epochs {
    id: ReplicaId,
    /// The epoch proofs from the first epoch to the current one.
    proofs: Vec<Arc<EpochProof>>,
    /// The certificate in the last of these proofs.
    start_certificate: Option<Verified<CheckpointCertificate>>,
    /// The nonce of the latest query in which this replica asked its peers for its own signatures
    /// (the start query).
    start_nonce: Nonce,
    voting_keys: VotingKeys,
    announcements: Announcements,
    peer_votes: PeerVotes,
}

impl Epochs {
    /// Continues the epoch of the log, with the keys and the records on disk.
    pub(crate) fn start(
        options: StartOptions,
        epoch: &ActiveEpoch,
        chain: Vec<VerifiedEpochProof>,
        keys: Option<StoredKeys>,
        log: Vec<pbft::Record>,
        out: &mut Effects,
    ) -> (Epochs, Agreement) {
        let id = options.id;
        let mut random = options.random;
        let stored = keys.clone().unwrap_or_else(|| {
            // The disk has no keys. A founding member that starts for the first time gets the
            // secret of its voting key from a file, which is then deleted. A replica that has lost
            // its disk generates a random key instead. The epoch does not list that key, so the
            // replica cannot contradict the votes that it has forgotten (EP-5).
            let next = options.first_secret.unwrap_or_else(|| VotingSecret::new(&mut random));
            StoredKeys { epoch: epoch.number(), current: None, next }
        });
        let StoredKeys { epoch: stored_in, current, next } = stored;
        let mut voting_keys =
            VotingKeys::new(current, next, random, options.create_signer, options.identity);
        if stored_in < epoch.number() {
            // We crashed after logging the first record of this epoch, but before storing its keys.
            // So we rotate the keys now (EP-2).
            voting_keys.begin_epoch(epoch.voting_key(id));
        } else {
            voting_keys.adopt_listed_key(epoch.voting_key(id));
        }

        // A newly generated key must be on disk before we announce it. Otherwise a crash could
        // leave the cluster listing a key whose secret is lost.
        let to_store = voting_keys.stored(epoch.number());
        if keys.as_ref() != Some(&to_store) {
            out.store_keys(to_store);
        }

        let epochs = Epochs {
            id,
            start_certificate: chain.last().map(|last| last.certificate.clone()),
            proofs: chain.into_iter().map(|link| link.epoch_proof).collect(),
            peer_votes: PeerVotes::default(),
            start_nonce: options.nonce,
            voting_keys,
            announcements: Announcements::default(),
        };
        let options = epochs.agreement_options(&options.settings);
        (epochs, Agreement::restart(epoch.context(), options, log))
    }

    /// Moves on to the last of these epochs, and returns a new agreement for it. The agreement can
    /// sign votes only if this replica has the voting key that the epoch lists.
    pub(crate) fn begin(
        &mut self,
        later: &[VerifiedEpochProof],
        settings: &ReplicaSettings,
        out: &mut Effects,
    ) -> Agreement {
        for VerifiedEpochProof { epoch_proof, certificate, epoch } in later {
            // If we began the same epoch twice, we would forget our votes in it but keep the key,
            // and could then sign conflicting votes.
            let next = Epoch(self.proofs.len() as u64).next();
            assert_eq!(epoch.number(), next, "each epoch begins once, and in order");
            out.add_epoch_proof(epoch.number(), Arc::clone(epoch_proof));
            self.proofs.push(Arc::clone(epoch_proof));
            self.start_certificate = Some(certificate.clone());
        }
        let epoch = &later.last().expect("there is a later epoch").epoch;

        let had_key = self.voting_keys.has_current();
        self.voting_keys.begin_epoch(epoch.voting_key(self.id));
        if had_key && !self.voting_keys.has_current() {
            self.note_foreign_key(epoch);
        }

        // Overwriting the stored keys erases the secrets of earlier voting keys, so that a later
        // break-in cannot forge votes of past epochs (EP-2).
        out.store_keys(self.voting_keys.stored(epoch.number()));

        // A replica might have voted in this epoch already, and then been restored from an older
        // copy of its disk. It would enter the epoch a second time, with the right key but no
        // record of those votes. So in each new epoch, as after a restart, we ask the peers for our
        // latest votes before we cast any (ST-4).
        self.start_nonce = derive_nonce(self.start_nonce, epoch.number());
        self.peer_votes = PeerVotes::default();
        Agreement::new(epoch.context(), self.agreement_options(settings))
    }

    fn agreement_options(&self, settings: &ReplicaSettings) -> AgreementOptions {
        AgreementOptions {
            id: self.id,
            signer: self.voting_keys.signer(),
            reservation: settings.vote_reservation,
        }
    }

    pub(crate) fn proofs(&self) -> &[Arc<EpochProof>] {
        &self.proofs
    }

    /// Begins to ask the peers for this replica's latest signatures (the start query), which it
    /// must do before it votes. A replica that lacks its voting key waits for the next epoch
    /// instead.
    pub(crate) fn begin_start_query(&self, now: Instant, out: &mut Effects) -> Participation {
        if !self.voting_keys.has_current() {
            out.notice(Notice::AwaitsNextEpoch);
            return Participation::AwaitingNextEpoch;
        }
        Participation::Starting {
            nonce: self.start_nonce,
            answered: BTreeSet::from([self.id]),
            retry_at: now,
            asked_again: BTreeSet::new(),
        }
    }

    /// The previous epoch's certificate of the checkpoint with which this one begins.
    pub(crate) fn start_certificate(&self) -> Option<&Verified<CheckpointCertificate>> {
        self.start_certificate.as_ref()
    }

    pub(crate) fn keys(&self) -> &VotingKeys {
        &self.voting_keys
    }

    /// Whether this replica holds the key that the epoch lists.
    pub(crate) fn has_key(&self) -> bool {
        self.voting_keys.has_current()
    }

    /// Whether this replica has been removed from the cluster, and may shut down.
    ///
    /// A removed replica keeps running until a quorum of the new members has signed a checkpoint.
    /// Until then, the new members might still need to fetch the state or the epoch proof from it
    /// (EP-13).
    pub(crate) fn is_removed(&self, core: &Core) -> bool {
        let identity = self.voting_keys.identity();
        let mut former = core.epoch.former_members().iter();
        let others_have_state =
            core.agreement.stable_certificate().is_some() || core.states.best().is_some();
        others_have_state && former.any(|member| member.identity == identity)
    }
}

/// Derives the nonce for the query that a replica sends its peers before it votes in a new epoch.
/// The nonce is as unpredictable as the previous one.
fn derive_nonce(previous: Nonce, epoch: Epoch) -> Nonce {
    let digest = Digest::of_parts(&[&previous.0.to_le_bytes(), &epoch.0.to_le_bytes()]);
    let bytes = digest.0.first_chunk().expect("a digest is longer than a nonce");
    Nonce(u64::from_be_bytes(*bytes))
}

/// Returns the epoch proofs that follow an epoch, as many as fit into a message.
pub(crate) fn epoch_proofs_after(
    epoch_proofs: &[Arc<EpochProof>],
    epoch: Epoch,
) -> Vec<EpochProof> {
    let index = usize::try_from(epoch.0).unwrap_or(usize::MAX);
    epoch_proofs
        .iter()
        .skip(index)
        .take(MAX_EPOCH_PROOFS)
        .map(|epoch_proof| EpochProof::clone(epoch_proof))
        .collect()
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for Epochs {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Epochs {
                counted: proofs;
                nested: peer_votes;
                single: start_certificate, voting_keys;
                fixed: id, start_nonce, announcements;
            });
            inspection.at_most("epoch proofs", proofs.len(), inspection.scale.epochs);
        }
    }
}
