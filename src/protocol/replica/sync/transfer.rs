//! State transfer: fetches the state of a stable checkpoint (SY-1 to SY-3).
//!
//! This replica fetches only the parts that differ, from several peers at once. It checks each part
//! against the certified digest on arrival. Its peers keep the state for it meanwhile, however fast
//! their own state changes. For a part that this replica has in an older version, it fetches only
//! the changes since.

use crate::observation::observe;
use crate::serve::agreed_timers::AgreedTimers;
use crate::serve::deferred::DeferredAnswer;
use crate::{Notice, Replica, To};
use quorate_core::types::{Instant, ReplicaId, Seq, Span};
use quorate_message::parameters;
use quorate_message::{CheckpointCertificate, Fetch, PeerMessage, Reject, Verified};
use quorate_state::tree::{Part, PartError, Path, TreeDownload};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum parts fetched from each peer at a time.
const MAX_PARTS_EACH: usize = 8;

/// The time for which a slow peer is not asked, in fetch timeouts.
const SLOW_TIMEOUTS: u64 = 10;

/// A part is brief if it has less than the requested size divided by this, and more of the subtree is needed.
const BRIEF_DIVISOR: usize = 4;

/// Approximate maximum bytes of one part.
const PART_BYTES: usize = parameters::PART_BYTES as usize;

/// A state transfer in progress.
pub(crate) struct Transfer {
    target: Verified<CheckpointCertificate>,
    assembly: TreeDownload,
    requested: BTreeMap<Path, Request>,
    /// The peers whose answers for a part are late. Only those that were asked may send a part: a faulty one
    /// could hurry to answer all requests with as little as possible.
    late: BTreeMap<Path, BTreeSet<ReplicaId>>,
    /// Peers that sent a wrong part, or do not have the state.
    excluded: BTreeSet<ReplicaId>,
    /// When peers were too slow, also for earlier targets: under load, each target has to be fetched
    /// before the peers delete it.
    slow: BTreeMap<ReplicaId, Instant>,
    /// When peers last sent a brief part. Correct ones do that if values are large. So these peers only come
    /// after those that did not.
    brief: BTreeMap<ReplicaId, Instant>,
}

/// An open request for a part.
struct Request {
    source: ReplicaId,
    due: Instant,
    /// The requested size.
    bytes: usize,
}

impl Transfer {
    fn new(target: Verified<CheckpointCertificate>, assembly: TreeDownload) -> Transfer {
        let (requested, late, excluded, slow, brief) = Default::default();
        Transfer { target, assembly, requested, late, excluded, slow, brief }
    }

    /// Turns to a later checkpoint. Keeps the fetched parts, and the measurements of peers.
    fn retarget(self, target: Verified<CheckpointCertificate>) -> Transfer {
        let assembly = self.assembly.retarget(target.digest());
        Transfer { slow: self.slow, brief: self.brief, ..Transfer::new(target, assembly) }
    }

    /// Returns the peers to ask. Peers that were slow within `pause` are asked only if all were.
    fn choose_sources(
        &mut self,
        mut sources: Vec<ReplicaId>,
        faults: usize,
        now: Instant,
        pause: Span,
    ) -> Vec<ReplicaId> {
        if sources.iter().all(|peer| self.excluded.contains(peer)) {
            // Try all again: some may have reached the checkpoint since.
            self.excluded.clear();
        }
        sources.retain(|peer| !self.excluded.contains(peer));
        let is_recent = |times: &BTreeMap<ReplicaId, Instant>, peer: &ReplicaId| {
            times.get(peer).is_some_and(|time| now.since(*time) < pause)
        };
        let is_slow = |peer: &ReplicaId| is_recent(&self.slow, peer);
        let is_brief = |peer: &ReplicaId| is_recent(&self.brief, peer);
        if sources.iter().all(is_slow) {
            sources.sort_by_key(|peer| (self.slow.get(peer).copied(), *peer));
        } else {
            sources.retain(|peer| !is_slow(peer));
            // More than `f` sources remain, so that no faulty one is the only one.
            if sources.iter().filter(|peer| !is_brief(peer)).count() > faults {
                sources.retain(|peer| !is_brief(peer));
            }
        }
        sources
    }

    /// Requests the next missing parts from the sources with the fewest open requests.
    fn request_parts(&mut self, sources: &[ReplicaId], due: Instant) -> Vec<(ReplicaId, Fetch)> {
        let mut load: BTreeMap<ReplicaId, usize> = BTreeMap::new();
        for request in self.requested.values() {
            *load.entry(request.source).or_default() += 1;
        }
        let wanted = self.assembly.wanted(MAX_PARTS_EACH * sources.len() * 2);
        let seq = self.target.seq();
        let mut fetches = Vec::new();
        for (path, _) in wanted {
            if self.requested.contains_key(&path) {
                continue;
            }
            let least = sources.iter().min_by_key(|peer| {
                (load.get(peer).copied().unwrap_or(0), self.brief.get(peer).copied())
            });
            let Some(source) = least.copied() else { break };
            let open = load.entry(source).or_default();
            if *open >= MAX_PARTS_EACH {
                break;
            }
            *open += 1;
            let (since, bytes) = self.assembly.query(&path, PART_BYTES);
            self.requested.insert(path.clone(), Request { source, due, bytes });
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
        let request = self.requested.get(&path).filter(|request| request.source == from);
        let bytes = request.map(|request| request.bytes);
        let is_late = self.late.get(&path).is_some_and(|late| late.contains(&from));
        if bytes.is_none() && !is_late {
            return Err(Reject::Unrequested);
        }
        let accepted = match self.assembly.accept(&path, part) {
            Ok(accepted) => accepted,
            Err(PartError::Unrequested) => return Err(Reject::Unrequested),
            Err(_) => {
                self.exclude(from);
                return Err(Reject::WrongPart);
            }
        };
        self.requested.remove(&path);
        self.late.remove(&path);
        let is_small = bytes.is_some_and(|bytes| accepted.bytes < bytes / BRIEF_DIVISOR);
        if is_small && self.assembly.lacks_below(&path) {
            // Such answers would make the transfer take very long.
            self.brief.insert(from, now);
        }
        Ok(())
    }

    /// Stops asking a peer.
    fn exclude(&mut self, peer: ReplicaId) {
        self.excluded.insert(peer);
        self.requested.retain(|_, request| request.source != peer);
    }

    /// Returns when the first request times out.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.requested.values().map(|request| request.due).min()
    }

    /// Gives up the requests that timed out. Returns whether any did.
    fn expire(&mut self, now: Instant) -> bool {
        let open = self.requested.len();
        self.requested.retain(|path, request| {
            if request.due <= now {
                self.late.entry(path.clone()).or_default().insert(request.source);
                self.slow.insert(request.source, now);
            }
            request.due > now
        });
        self.requested.len() < open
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
                let (digest, own) = (target.digest(), self.executor.state().tree().clone());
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
        let (now, timeout) = (self.now.instant, self.settings.fetch_timeout);
        let (others, faults) = (self.others().collect(), self.committee.faults());
        let Some(transfer) = &mut self.transfer else { return };
        let sources = transfer.choose_sources(others, faults, now, timeout.times(SLOW_TIMEOUTS));
        for (source, fetch) in transfer.request_parts(&sources, now.plus(timeout)) {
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
        let transfer = self.transfer.as_mut().filter(|transfer| transfer.target.seq() == seq);
        let transfer = transfer.ok_or(Reject::Unrequested)?;
        transfer.exclude(from);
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

    /// Handles the fetches of parts that timed out.
    pub(crate) fn tick_transfer(&mut self) {
        let Some(transfer) = &mut self.transfer else { return };
        let (seq, has_expired) = (transfer.target.seq(), transfer.expire(self.now.instant));
        if has_expired || transfer.requested.is_empty() {
            self.fetch_parts_or_retarget();
        }
        if has_expired {
            self.out.send(To::Everyone, PeerMessage::Fetch(Fetch::Stable(seq)));
        }
    }

    /// Replaces this replica's state with the complete, certified one, and resumes execution.
    fn finish_transfer(&mut self) {
        let Some(transfer) = self.transfer.take() else { return };
        let (seq, digest) = (transfer.target.seq(), transfer.target.digest());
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
        self.checkpoints.add_fetched_state(transfer.target, tree.clone());
        self.out.save(seq, digest, tree);
        self.out.notice(Notice::TransferDone(seq));
        self.report_skipped_changes(previous.agreed().changes);
        self.reads.wake_all_watches();
        self.agreed_timers.resume(self.executor.state(), self.now.instant);
        self.mempool.on_state_fetched(observe!(self));
        self.watchdog.on_progress(self.mempool.pool(), self.now.instant);
        self.update_empty_batch_timer();
        self.execute_decided();
        self.propose();
    }

    /// Reports the changes after the one with this number, which a state transfer has skipped (GV-7).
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
        let Some(tree) = self.checkpoints.state_for(from, seq, self.now.instant) else {
            return self.answer(from, vec![PeerMessage::NoState(seq)]);
        };
        self.out.defer_answer(DeferredAnswer::to_replica(from, self.epoch.number(), move || {
            let part = tree.part_since(&path, since, bytes);
            vec![part.map_or(PeerMessage::NoState(seq), |part| PeerMessage::Part(seq, path, part))]
        }));
    }
}
