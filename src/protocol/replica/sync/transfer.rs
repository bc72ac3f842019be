//! State transfer: fetches the state of a stable checkpoint (SY-1 to SY-4).
//!
//! This replica fetches only the parts that differ, from several peers at once. It checks each part
//! against the certified digest on arrival. Its peers keep the state for it meanwhile, however fast
//! their own state changes. For a part that this replica has in an older version, it fetches only
//! the changes since.

use super::Synchroniser;
use super::sources::{Attempts, Download, MAX_OPEN, Sources};
use crate::observation::Observation;
use crate::serve::deferred::DeferredAnswer;
use crate::{Chore, Effects, Notice, To};
use quorate_core::types::{Instant, ReplicaId, Seq, Span};
use quorate_core::wire;
use quorate_message::parameters;
use quorate_message::{CheckpointCertificate, Fetch, PeerMessage, Reject, Verified};
use quorate_state::tree::{Part, PartError, Path, Tree, TreeDownload};
use std::collections::{BTreeMap, BTreeSet};

/// The time for which a peer that sent a brief part is asked last.
const BRIEF_FOR: Span = Span::seconds(3);

/// A part is brief if it has less than the requested size divided by this, and more of the subtree
/// is needed.
const BRIEF_DIVISOR: usize = 4;

/// Approximate maximum bytes of one part.
const PART_BYTES: usize = parameters::PART_BYTES as usize;

/// A state transfer in progress.
pub(crate) struct Transfer {
    target: Verified<CheckpointCertificate>,
    assembly: TreeDownload,
    /// Only those that were asked may send a part: a faulty peer could hurry to answer all requests
    /// with as little as possible.
    requested: BTreeMap<Path, Request>,
    /// Peers that sent a wrong part, or do not have the state.
    excluded: BTreeSet<ReplicaId>,
    /// When peers last sent a brief part. Correct ones do that if values are large. So these peers
    /// only come after those that did not.
    brief: BTreeMap<ReplicaId, Instant>,
}

/// A part that a peer has asked for.
pub(crate) struct WantedPart {
    pub(super) seq: Seq,
    pub(super) path: Path,
    pub(super) since: Option<Seq>,
    pub(super) bytes: u32,
}

/// An open request for a part.
#[derive(Default)]
struct Request {
    attempts: Attempts,
    /// The requested size.
    bytes: usize,
}

impl Transfer {
    fn new(target: Verified<CheckpointCertificate>, assembly: TreeDownload) -> Transfer {
        Transfer {
            target,
            assembly,
            requested: BTreeMap::new(),
            excluded: BTreeSet::new(),
            brief: BTreeMap::new(),
        }
    }

    pub(super) fn target(&self) -> Seq {
        self.target.seq()
    }

    /// Turns to a later checkpoint. Keeps the fetched parts, and the measurements of peers.
    fn retarget(self, target: Verified<CheckpointCertificate>) -> Transfer {
        let assembly = self.assembly.retarget(target.digest());
        Transfer { brief: self.brief, ..Transfer::new(target, assembly) }
    }

    /// Returns the peers to ask, and for each whether it is asked last.
    fn candidates(
        &mut self,
        mut peers: Vec<ReplicaId>,
        faults: usize,
        now: Instant,
    ) -> Vec<(ReplicaId, bool)> {
        if peers.iter().all(|peer| self.excluded.contains(peer)) {
            // Try all again: some may have reached the checkpoint since.
            self.excluded.clear();
        }
        peers.retain(|peer| !self.excluded.contains(peer));
        let is_brief = |peer| self.brief.get(peer).is_some_and(|at| now.since(*at) < BRIEF_FOR);
        // More than `f` peers come first, so that no faulty one is the only one.
        let has_enough = peers.iter().filter(|peer| !is_brief(*peer)).count() > faults;
        peers.iter().map(|peer| (*peer, has_enough && is_brief(peer))).collect()
    }

    /// Requests the next missing parts that are not on their way.
    fn request_parts(
        &mut self,
        candidates: &[(ReplicaId, bool)],
        sources: &mut Sources,
        now: Instant,
    ) -> Vec<(ReplicaId, Fetch)> {
        let seq = self.target.seq();
        let mut fetches = Vec::new();
        for (path, _) in self.assembly.wanted(MAX_OPEN * candidates.len() * 2) {
            let asked =
                |peer| self.requested.get(&path).map_or(0, |request| request.attempts.of(peer));
            let ranked = candidates
                .iter()
                .map(|(peer, is_last)| (*peer, 2 * asked(*peer) + usize::from(*is_last)));
            let Some(source) = sources.ask(&Download::Part(seq, path.clone()), ranked, now) else {
                continue;
            };
            let (since, bytes) = self.assembly.query(&path, PART_BYTES);
            let request = self.requested.entry(path.clone()).or_default();
            request.attempts.add(source);
            request.bytes = bytes;
            let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
            fetches.push((source, Fetch::Part(seq, path, since, bytes)));
        }
        fetches
    }

    /// Adds a part of the state. A peer that sends a wrong part is not asked again (SY-2).
    fn add_part(
        &mut self,
        from: ReplicaId,
        path: Path,
        part: Part,
        now: Instant,
    ) -> Result<(), Reject> {
        let request = self.requested.get(&path).filter(|request| request.attempts.of(from) > 0);
        let bytes = request.ok_or(Reject::Unrequested)?.bytes;
        let accepted = match self.assembly.accept(&path, part) {
            Ok(accepted) => accepted,
            Err(PartError::Unrequested) => return Err(Reject::Unrequested),
            Err(_) => {
                self.excluded.insert(from);
                return Err(Reject::WrongPart);
            }
        };
        self.requested.remove(&path);
        if accepted.bytes < bytes / BRIEF_DIVISOR && self.assembly.lacks_below(&path) {
            // Such answers would make the transfer take very long.
            self.brief.insert(from, now);
        }
        Ok(())
    }
}

impl Synchroniser {
    /// Begins a state transfer to a certified checkpoint, or redirects the current one to it.
    pub(crate) fn begin_transfer(
        &mut self,
        target: Verified<CheckpointCertificate>,
        replica: &Observation<'_>,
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
                let own = if replica.checkpoints.has_wrong_value {
                    Tree::new()
                } else {
                    replica.executor.state().tree().clone()
                };

                // Peers can send only the changes since our state, but not if that state was never
                // one of theirs.
                let is_unrelated = replica.checkpoints.diverged || replica.executor.lacks_base();
                let download = if is_unrelated { TreeDownload::new } else { TreeDownload::later };
                Transfer::new(target, download(digest, own))
            }
        });
        out.notice(Notice::TransferBegan(seq));
        self.fetch_parts(replica, out);
    }

    /// Ends a transfer, and drops what it has collected.
    pub(crate) fn abandon_transfer(&mut self, out: &mut Effects) {
        out.chore(Chore::free(self.transfer.take()));
    }

    /// Fetches the next missing parts.
    fn fetch_parts(&mut self, replica: &Observation<'_>, out: &mut Effects) {
        let others = replica.others().collect();
        let faults = replica.epoch.committee().faults();
        let Some(transfer) = &mut self.transfer else { return };
        let candidates = transfer.candidates(others, faults, replica.now);
        for (source, fetch) in transfer.request_parts(&candidates, &mut self.sources, replica.now) {
            out.send(To::Peer(source), PeerMessage::Fetch(fetch));
        }
    }

    /// Handles a part of the state.
    pub(crate) fn on_part(
        &mut self,
        from: ReplicaId,
        seq: Seq,
        path: Path,
        part: Part,
        replica: &Observation<'_>,
        out: &mut Effects,
    ) -> Result<(), Reject> {
        self.on_response(from, &Download::Part(seq, path.clone()), wire::size(&part), replica);
        let transfer = self.transfer.as_mut().filter(|transfer| transfer.target.seq() == seq);
        let result = transfer.ok_or(Reject::Unrequested)?.add_part(from, path, part, replica.now);
        match result {
            Ok(()) => self.continue_transfer(replica, out),
            Err(Reject::WrongPart) => self.fetch_parts(replica, out),
            Err(_) => {}
        }
        result
    }

    /// Handles the answer of a peer that does not have the state.
    pub(crate) fn on_no_state(
        &mut self,
        from: ReplicaId,
        seq: Seq,
        replica: &Observation<'_>,
        out: &mut Effects,
    ) -> Result<(), Reject> {
        self.sources
            .on_declined(from, |download| matches!(download, Download::Part(of, _) if *of == seq));
        let transfer = self
            .transfer
            .as_mut()
            .filter(|transfer| transfer.target.seq() == seq)
            .ok_or(Reject::Unrequested)?;
        transfer.excluded.insert(from);
        let is_gone = transfer.excluded.len() + 1 >= replica.epoch.committee().size();
        if is_gone && replica.checkpoints.best().is_none_or(|best| best.seq() <= seq) {
            // The peers have later states. The transfer continues at the next tick, with the
            // certificate of one of them.
            out.send(To::Everyone, PeerMessage::Fetch(Fetch::Stable(seq)));
            return Ok(());
        }
        self.continue_transfer(replica, out);
        Ok(())
    }

    /// Fetches the parts that are missing, late or lost. Turns to a later checkpoint if `W` peers
    /// lack this state (SY-3).
    pub(crate) fn continue_transfer(&mut self, replica: &Observation<'_>, out: &mut Effects) {
        let weak_quorum = replica.epoch.committee().weak_quorum();
        let Some(transfer) = &self.transfer else { return };
        let is_gone = transfer.excluded.len() >= weak_quorum && !transfer.assembly.is_complete();
        let target = transfer.target.seq();
        let best = replica.checkpoints.best().cloned();
        match best.filter(|best| is_gone && best.seq() > target) {
            Some(best) => self.begin_transfer(best, replica, out),
            None => self.fetch_parts(replica, out),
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
        replica: &Observation<'_>,
        out: &mut Effects,
    ) {
        let bytes = usize::try_from(bytes).unwrap_or(PART_BYTES).min(PART_BYTES);
        let Some(tree) = self.lent_states.state_for_peer(from, seq, replica, out) else {
            return out.answer(from, vec![PeerMessage::NoState(seq)]);
        };
        out.defer_answer(DeferredAnswer::to_replica(from, replica.epoch.number(), move || {
            let part = tree.part_since(&path, since, bytes);
            vec![part.map_or(PeerMessage::NoState(seq), |part| PeerMessage::Part(seq, path, part))]
        }));
    }
}

#[cfg(feature = "testing")]
mod audit {
    use super::*;
    use quorate_core::audit::{Audit, Audited};
    use quorate_core::fields;

    impl Audited for Transfer {
        fn audit(&self, audit: &mut Audit) {
            fields!(audit, self => Transfer {
                counted: requested, excluded, brief;
                single: target, assembly;
            });
            audit.at_most("requested parts", requested.len(), 64 * audit.scale.replicas);
            for request in requested.values() {
                request.attempts.audit(audit);
            }
            audit.one_per_replica("excluded sources", excluded.len());
            audit.one_per_replica("sources of brief parts", brief.len());
        }
    }
}
