//! State transfer: fetches the state of a stable checkpoint (SY-1 to SY-4).
//!
//! This replica fetches only the parts that differ, from several peers at once. It checks each part
//! against the certified digest on arrival. Its peers keep the state for it meanwhile, however fast
//! their own state changes. For a part that this replica has in an older version, it fetches only
//! the changes since.

use super::sources::{Attempts, Download, MAX_OPEN, Sources};
use crate::observation::observe;
use crate::serve::agreed_timers::AgreedTimers;
use crate::serve::deferred::DeferredAnswer;
use crate::{Chore, Notice, Replica, To};
use quorate_core::types::{Instant, ReplicaId, Seq, Span};
use quorate_core::wire;
use quorate_message::parameters;
use quorate_message::{CheckpointCertificate, Fetch, PeerMessage, Reject, Verified};
use quorate_state::tree::{Part, PartError, Path, TreeDownload};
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

impl Replica {
    /// Begins a state transfer to a certified checkpoint, or redirects the current one to it.
    pub(crate) fn begin_transfer(&mut self, target: Verified<CheckpointCertificate>) {
        let seq = target.seq();
        if self.transfer.as_ref().is_some_and(|transfer| transfer.target.seq() >= seq) {
            return;
        }
        self.transfer = Some(match self.transfer.take() {
            Some(transfer) => transfer.retarget(target),
            None => {
                let digest = target.digest();
                let own = self.executor.state().tree().clone();

                // Peers can send only the changes since our state, but not if that state was never
                // one of theirs.
                let is_unrelated = self.checkpoints.diverged || self.executor.lacks_base();
                let download = if is_unrelated { TreeDownload::new } else { TreeDownload::later };
                Transfer::new(target, download(digest, own))
            }
        });
        self.out.notice(Notice::TransferBegan(seq));
        self.continue_transfer();
    }

    fn continue_transfer(&mut self) {
        if self.transfer.as_ref().is_some_and(|transfer| transfer.assembly.is_complete()) {
            self.finish_transfer();
        } else {
            self.fetch_parts_or_retarget();
        }
    }

    /// Fetches the next missing parts.
    fn fetch_parts(&mut self) {
        let others = self.others().collect();
        let faults = self.committee.faults();
        let Some(transfer) = &mut self.transfer else { return };
        let candidates = transfer.candidates(others, faults, self.now.instant);
        for (source, fetch) in
            transfer.request_parts(&candidates, &mut self.sources, self.now.instant)
        {
            self.out.send(To::Peer(source), PeerMessage::Fetch(fetch));
        }
    }

    /// Handles a part of the state.
    pub(crate) fn on_part(
        &mut self,
        from: ReplicaId,
        seq: Seq,
        path: Path,
        part: Part,
    ) -> Result<(), Reject> {
        self.on_response(from, &Download::Part(seq, path.clone()), wire::size(&part));
        let transfer = self.transfer.as_mut().filter(|transfer| transfer.target.seq() == seq);
        let result =
            transfer.ok_or(Reject::Unrequested)?.add_part(from, path, part, self.now.instant);
        match result {
            Ok(()) => self.continue_transfer(),
            Err(Reject::WrongPart) => self.fetch_parts(),
            Err(_) => {}
        }
        result
    }

    /// Handles the answer of a peer that does not have the state.
    pub(crate) fn on_no_state(&mut self, from: ReplicaId, seq: Seq) -> Result<(), Reject> {
        self.sources
            .on_declined(from, |download| matches!(download, Download::Part(of, _) if *of == seq));
        let transfer = self
            .transfer
            .as_mut()
            .filter(|transfer| transfer.target.seq() == seq)
            .ok_or(Reject::Unrequested)?;
        transfer.excluded.insert(from);
        let is_gone = transfer.excluded.len() + 1 >= self.committee.size();
        if is_gone && self.checkpoints.best().is_none_or(|best| best.seq() <= seq) {
            // The peers have later states. The transfer continues at the next tick, with the
            // certificate of one of them.
            self.out.send(To::Everyone, PeerMessage::Fetch(Fetch::Stable(seq)));
            return Ok(());
        }
        self.fetch_parts_or_retarget();
        Ok(())
    }

    /// Fetches more parts. Turns to a later checkpoint if `W` peers lack this state (SY-3).
    fn fetch_parts_or_retarget(&mut self) {
        let weak_quorum = self.committee.weak_quorum();
        let Some(transfer) = &self.transfer else { return };
        let is_gone = transfer.excluded.len() >= weak_quorum;
        let target = transfer.target.seq();
        let best = self.checkpoints.best().cloned();
        match best.filter(|best| is_gone && best.seq() > target) {
            Some(best) => self.begin_transfer(best),
            None => self.fetch_parts(),
        }
    }

    /// Asks other peers for the parts that are late or lost.
    pub(crate) fn tick_transfer(&mut self) {
        self.fetch_parts_or_retarget();
    }

    /// Replaces this replica's state with the complete, certified one, and resumes execution.
    fn finish_transfer(&mut self) {
        let Some(transfer) = self.transfer.take() else { return };
        let seq = transfer.target.seq();
        let digest = transfer.target.digest();
        let Ok(tree) = transfer.assembly.finish() else { return };
        assert_eq!(tree.digest(), digest, "a complete assembly has the certified digest");
        let replaced = self.executor.replace(tree.clone());
        let Some(executor) = replaced.ok().filter(|executor| executor.executed() == seq) else {
            // More than `f` replicas are faulty: they certified an invalid state.
            return;
        };
        let previous = std::mem::replace(&mut self.executor, executor);
        if self.checkpoints.diverged {
            // This replica may have answered reads with later numbers, and must reach them first
            // (RD-5).
            self.reads.raise_barrier(self.views.last_entered(), previous.executed());
            // The timers of the diverged state may have had other durations.
            self.agreed_timers = AgreedTimers::new(self.executor.state(), self.now.instant);
        }
        self.on_fetched_state(transfer.target, tree);
        self.out.notice(Notice::TransferDone(seq));
        self.report_skipped_changes(previous.agreed().changes);
        self.out.chore(Chore::free(previous));
        self.reads.wake_all_watches();
        self.agreed_timers.resume(self.executor.state(), self.now.instant);
        self.mempool.on_state_fetched(observe!(self));
        self.watchdog.on_progress(self.mempool.pool(), self.now.instant);
        self.update_empty_batch_timer();
        self.fetches.examine_at(self.now.instant);
        self.execute_decided();
        self.propose();
    }

    /// Reports the changes after the one with this number, which a state transfer has skipped
    /// (GV-7).
    fn report_skipped_changes(&mut self, last: u64) {
        let kept = quorate_execution::changes_after(self.executor.state(), last);
        let missed = self.executor.agreed().changes.saturating_sub(last + kept.len() as u64);
        for record in kept {
            self.out.notice(Notice::Changed(Box::new(record)));
        }
        if missed > 0 {
            self.out.notice(Notice::MissedChanges(missed));
        }
    }

    /// Sends a part of a checkpoint's state, or only its changes since an older checkpoint.
    pub(crate) fn send_part(
        &mut self,
        from: ReplicaId,
        seq: Seq,
        path: Path,
        since: Option<Seq>,
        bytes: u32,
    ) {
        let bytes = usize::try_from(bytes).unwrap_or(PART_BYTES).min(PART_BYTES);
        let Some(tree) = self.state_for_peer(from, seq) else {
            return self.answer(from, vec![PeerMessage::NoState(seq)]);
        };
        self.out.defer_answer(DeferredAnswer::to_replica(from, self.epoch.number(), move || {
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
