//! State transfer: fetches the state of a stable checkpoint (SY-1 to SY-4).
//!
//! This replica fetches only the parts that differ, from several peers at once. It checks each part
//! against the certified digest on arrival. Its peers keep the state for it meanwhile, however fast
//! their own state changes. For a part that this replica has in an older version, it fetches only
//! the changes since.
//!
//! The answer of a single peer can start a transfer, which may turn out to be unnecessary. So a
//! replica whose own state is right goes on executing the batches that it can get, and uses
//! whichever way reaches the checkpoint first.

use super::Synchroniser;
use super::sources::{Download, MAX_OPEN, Sources};
use crate::core::Core;
use crate::deferred::DeferredAnswer;
use crate::{Chore, Effects, Notice, To};
use quorate_core::types::{Committee, Instant, ReplicaId, Seq};
use quorate_message::parameters;
use quorate_message::{CheckpointCertificate, DropReason, Fetch, PeerMessage, Verified};
use quorate_state::tree::{Cuts, Part, PartError, Path, Tree, TreeDownload};
use std::collections::BTreeSet;

/// Maximum bytes of a part, unless it is a single value.
const PART_BYTES: usize = parameters::PART_BYTES as usize;

/// A state transfer in progress.
pub(crate) struct Transfer {
    target: Verified<CheckpointCertificate>,
    assembly: TreeDownload,
    cuts: Cuts,
    /// Peers that sent a wrong part, or do not have the state.
    excluded: BTreeSet<ReplicaId>,
}

/// A part that a peer has asked for.
pub(crate) struct WantedPart {
    pub(super) seq: Seq,
    pub(super) path: Path,
    pub(super) since: Option<Seq>,
    pub(super) bytes: u32,
}

impl Transfer {
    fn new(target: Verified<CheckpointCertificate>, assembly: TreeDownload) -> Transfer {
        Transfer { target, assembly, cuts: Cuts::default(), excluded: BTreeSet::new() }
    }

    /// Switches the transfer to the state of a later checkpoint. Keeps the fetched parts.
    fn retarget(self, target: Verified<CheckpointCertificate>) -> Transfer {
        let assembly = self.assembly.retarget(target.digest(), &self.cuts);
        Transfer::new(target, assembly)
    }

    /// Whether too few peers are left that could send the rest of this state (SY-3).
    ///
    /// If so, we switch to a later checkpoint. A switch wastes all parts that are on their way, so
    /// we wait until `quorum - 1` peers have failed to supply the state. That is more than the
    /// faulty peers and the correct but lagging peers together, so those cannot force a switch at
    /// each checkpoint. Unreachable peers also count as having failed, because we would otherwise
    /// wait for them until a network partition ends.
    fn is_state_gone(&self, sources: &Sources, core: &Core) -> bool {
        let members = core.epoch.committee();
        let useless = core.others().filter(|peer| {
            self.excluded.contains(peer) || sources.is_unresponsive(*peer, core.now)
        });
        self.excluded.len() >= members.weak_quorum()
            && useless.count() >= members.quorum() - 1
            && !self.assembly.is_complete()
    }

    /// Returns the peers that may have the state.
    fn candidates(&mut self, mut peers: Vec<ReplicaId>) -> Vec<ReplicaId> {
        if peers.iter().all(|peer| self.excluded.contains(peer)) {
            // All peers have failed, so we try them all again: some may have reached the checkpoint
            // since.
            self.excluded.clear();
        }
        peers.retain(|peer| !self.excluded.contains(peer));
        peers
    }

    /// Requests the next missing parts that are not on their way.
    fn request_parts(
        &mut self,
        candidates: &[ReplicaId],
        sources: &mut Sources,
        now: Instant,
    ) -> Vec<(ReplicaId, Fetch)> {
        let seq = self.target.seq();
        let mut fetches = Vec::new();
        let limit = MAX_OPEN * candidates.len() * 2;
        for (path, peers) in self.cuts.wanted(&self.assembly, candidates, limit) {
            let ranked = peers.into_iter().map(|peer| (peer, 0));
            let Some(source) = sources.ask(&Download::Part(seq, path.clone()), ranked, now) else {
                continue;
            };
            let (since, bytes) = self.assembly.query(&path, PART_BYTES);
            let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
            fetches.push((source, Fetch::Part(seq, path, since, bytes)));
        }
        fetches
    }

    /// Whether the part that we just received, of size `bytes`, left its subtree incomplete
    /// although it was much smaller than we had allowed.
    fn has_ended_early(&self, path: &Path, bytes: usize) -> bool {
        let (_, requested) = self.assembly.query(path, PART_BYTES);
        self.assembly.is_open(path) && bytes + PART_BYTES / 2 < requested
    }

    /// Verifies a received part, and adds the pieces of it that we still lack. A peer that sent a
    /// wrong part is excluded from this transfer.
    fn add_part(
        &mut self,
        from: ReplicaId,
        path: &Path,
        part: &Part,
        members: Committee,
    ) -> Result<(), DropReason> {
        let accepted = self.assembly.missing_in(path, part, PART_BYTES).and_then(|missing| {
            missing.into_iter().try_for_each(|(path, part)| self.assembly.accept(&path, part))
        });
        match accepted {
            Ok(()) => {
                self.cuts.on_part(&self.assembly, members, from, path, part);
                Ok(())
            }
            Err(PartError::Unrequested) => Err(DropReason::Unrequested),
            Err(_) => {
                self.excluded.insert(from);
                Err(DropReason::WrongPart)
            }
        }
    }
}

impl Synchroniser {
    /// Begins a state transfer to a certified checkpoint, or redirects the current one to it.
    pub(crate) fn begin_transfer(
        &mut self,
        target: Verified<CheckpointCertificate>,
        core: &Core,
        out: &mut Effects,
    ) {
        let seq = target.seq();
        if self.transfer.as_ref().is_some_and(|transfer| transfer.target.seq() >= seq) {
            return;
        }
        self.transfer = Some(match self.transfer.take() {
            Some(transfer) => transfer.retarget(target),
            None => {
                let digest = target.digest();
                let own = if core.states.has_wrong_value() {
                    Tree::new()
                } else {
                    core.executor.state().tree().clone()
                };

                // If our state is an earlier version of the target, we can ask the peers for just
                // the changes since then. That does not work if our state is wrong, or if we lack
                // the cluster's first state, because the peers never had our state.
                let is_unrelated = core.states.is_diverged() || core.executor.lacks_base();
                let download = if is_unrelated { TreeDownload::new } else { TreeDownload::later };
                Transfer::new(target, download(digest, own))
            }
        });
        out.notice(Notice::TransferBegan(seq));
        self.fetch_parts(core, out);
    }

    /// Ends a transfer, and drops what it has collected.
    pub(crate) fn abandon_transfer(&mut self, out: &mut Effects) {
        out.chore(Chore::free(self.transfer.take()));
    }

    /// Ends a transfer whose checkpoint this replica has just reached by itself. The fetched state
    /// would set it back.
    pub(crate) fn on_executed(&mut self, seq: Seq, out: &mut Effects) {
        if self.transfer.as_ref().is_some_and(|transfer| transfer.target.seq() <= seq) {
            out.notice(Notice::TransferOvertaken(seq));
            self.abandon_transfer(out);
        }
    }

    /// Fetches the next missing parts.
    fn fetch_parts(&mut self, core: &Core, out: &mut Effects) {
        let others = core.others().collect();
        let Some(transfer) = &mut self.transfer else { return };
        let candidates = transfer.candidates(others);
        for (source, fetch) in transfer.request_parts(&candidates, &mut self.sources, core.now) {
            out.send(To::Peer(source), PeerMessage::Fetch(fetch));
        }
    }

    /// Handles a part of the state. A peer that sends a wrong part is not asked again (SY-2).
    pub(crate) fn on_part(
        &mut self,
        from: ReplicaId,
        seq: Seq,
        path: Path,
        part: Part,
        core: &Core,
        out: &mut Effects,
    ) -> Result<(), DropReason> {
        let bytes = part.encoded_bytes();
        if !self.on_response(from, &Download::Part(seq, path.clone()), bytes, core) {
            return Err(DropReason::Unrequested);
        }
        let result = match self.transfer.as_mut().filter(|transfer| transfer.target.seq() == seq) {
            Some(transfer) => transfer.add_part(from, &path, &part, core.epoch.committee()),
            None => Err(DropReason::Unrequested),
        };

        // A correct peer cuts a part short if the next values in the tree are large. We will
        // request the omitted values separately, and at first only from this same peer. So we lower
        // its limit of outstanding requests. Otherwise we would request all those large values from
        // it at once, and leave none to fetch from other peers later.
        if self.transfer.as_ref().is_some_and(|transfer| transfer.has_ended_early(&path, bytes)) {
            self.sources.expect_large_responses(from);
        }

        // Even after a useless answer, the peer has one outstanding request less, so we may be able
        // to request another part.
        self.continue_transfer(core, out);
        result
    }

    /// Handles the answer of a peer that does not have the state.
    pub(crate) fn on_no_state(
        &mut self,
        from: ReplicaId,
        seq: Seq,
        core: &Core,
        out: &mut Effects,
    ) -> Result<(), DropReason> {
        let is_declined = |download: &_| matches!(download, Download::Part(of, _) if *of == seq);
        self.sources.on_declined(from, is_declined, core.now);
        let transfer = self
            .transfer
            .as_mut()
            .filter(|transfer| transfer.target.seq() == seq)
            .ok_or(DropReason::Unrequested)?;
        transfer.excluded.insert(from);
        let is_gone = transfer.excluded.len() + 1 >= core.epoch.committee().size();
        if is_gone && core.states.best().is_none_or(|best| best.seq() <= seq) {
            // No peer can send this state, so they have probably moved on to later ones. We ask for
            // a later certificate, and the transfer switches to it at the next tick.
            out.send(To::Everyone, PeerMessage::Fetch(Fetch::Stable(seq)));
            return Ok(());
        }
        self.continue_transfer(core, out);
        Ok(())
    }

    /// Fetches the parts that are missing, including those whose requests have timed out or were
    /// lost. Switches to a later checkpoint if the peers no longer have this state.
    pub(crate) fn continue_transfer(&mut self, core: &Core, out: &mut Effects) {
        let Some(transfer) = &self.transfer else { return };
        let is_gone = transfer.is_state_gone(&self.sources, core);
        let target = transfer.target.seq();
        let best = core.states.best().cloned();
        match best.filter(|best| is_gone && best.seq() > target) {
            Some(best) => self.begin_transfer(best, core, out),
            None => self.fetch_parts(core, out),
        }
    }

    /// Gives the excluded peers of a state transfer another chance. A peer is excluded if it lacks
    /// the state or has sent a wrong part. We readmit them all once `f + 1` are excluded, unless
    /// there is a later certified state to switch to (SY-3).
    ///
    /// At least one excluded peer is correct, and may have obtained the state since. That holds
    /// even if it sent a wrong part, which a correct peer can do if its software release has
    /// computed a different state. We cannot rely on the remaining peers alone, because they may
    /// all be faulty, and never answer.
    pub(super) fn reconsider_sources(&mut self, core: &Core) {
        if let Some(transfer) = &mut self.transfer
            && transfer.excluded.len() >= core.epoch.committee().weak_quorum()
            && transfer.target.seq() >= core.states.highest_certified()
        {
            transfer.excluded.clear();
        }
    }

    /// Ends a transfer that is complete, and returns the state with its certificate.
    pub(crate) fn take_fetched_state(&mut self) -> Option<(Verified<CheckpointCertificate>, Tree)> {
        let transfer = self.transfer.take_if(|transfer| transfer.assembly.is_complete())?;
        Some((transfer.target, transfer.assembly.finish().ok()?))
    }

    /// Sends a part of a checkpoint's state, or only its changes since an older checkpoint.
    pub(crate) fn send_part(
        &mut self,
        from: ReplicaId,
        WantedPart { seq, path, since, bytes }: WantedPart,
        core: &Core,
        out: &mut Effects,
    ) {
        let bytes = usize::try_from(bytes).unwrap_or(PART_BYTES).min(PART_BYTES);
        let Some(tree) = self.lent_states.state_for_peer(from, seq, core, out) else {
            return out.answer(from, vec![PeerMessage::NoState(seq)]);
        };
        out.defer_answer(DeferredAnswer::to_replica(from, core.epoch.number(), move || {
            let part = tree.part_since(&path, since, bytes);
            vec![part.map_or(PeerMessage::NoState(seq), |part| PeerMessage::Part(seq, path, part))]
        }));
    }
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for Transfer {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Transfer {
                counted: excluded;
                single: target, assembly, cuts;
            });
            inspection.one_per_replica("excluded sources", excluded.len());
        }
    }
}
