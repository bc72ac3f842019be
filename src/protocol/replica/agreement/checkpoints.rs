//! Checkpoints, the window, garbage collection and divergence (CP-1, CP-2, CP-5).
//!
//! A checkpoint takes these steps at one replica:
//!
//! 1. Execution reaches its number, and the state is written in the background
//!    ([`Replica::on_own_checkpoint`]).
//! 2. The state is on disk, and the replica votes for its digest
//!    ([`Replica::vote_for_checkpoint`]).
//! 3. A quorum of votes match, so the checkpoint is **certified** ([`Replica::learn_certificate`]).
//!    At a slow replica, that may happen before the first two steps.
//! 4. The replica has both the certificate and the saved state, so the checkpoint is **stable**
//!    here ([`Replica::advance_stable`]). If the two differ, the replica has **diverged**, and
//!    fetches the certified state.

use super::tally::{Counted, Tally};
use crate::serve::deferred::DeferredAnswer;
use crate::sync::fetches::{Missing, Whereabouts};
use crate::{Notice, Record, Replica, Save, To};
use quorate_core::types::{ClientId, Digest, Instant, ReplicaId, Seq, Span};
use quorate_message::{
    Checkpoint, CheckpointCertificate, LedgerRecord, PeerMessage, Reject, Signed, Verified,
};
use quorate_state::Tree;
use std::collections::BTreeMap;
use std::mem;

/// This replica's state at a checkpoint.
struct OwnCheckpoint {
    digest: Digest,
    tree: Tree,
    /// Whether the state can be restored from this replica's disk.
    saved: bool,
}

/// Maximum time for which a replica keeps a state for a peer that fetches it (SY-3).
const MAX_FETCH_TIME: Span = Span::seconds(600);

/// A state is no longer kept if the peer has not asked for this time.
const MAX_FETCH_PAUSE: Span = Span::seconds(30);

/// The same for clients. It is shorter, because other clients may wait for the place.
const MAX_CLIENT_PAUSE: Span = Span::seconds(10);

/// Maximum states that a replica keeps for all clients together (LG-3).
const MAX_CLIENT_STATES: usize = 2;

/// Who fetches a state.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fetcher {
    Peer(ReplicaId),
    /// All clients that download this checkpoint, and the first of them.
    Clients(Seq, ClientId),
}

/// A state that a peer or client fetches.
struct FetchedState {
    seq: Seq,
    tree: Tree,
    /// When the state was last one of this replica's own checkpoints.
    held_at: Instant,
    asked_at: Instant,
}

/// The checkpoints of this replica and of its peers.
#[derive(Default)]
pub(crate) struct Checkpoints {
    /// The number of the stable checkpoint.
    stable: Seq,
    /// The certificate of the stable checkpoint.
    ///
    /// The checkpoint at which an epoch begins is stable by definition, even before this replica
    /// has its state. It has no certificate at first, because signatures of the previous epoch do
    /// not count. The new members sign it again, so that they can prove the state to clients, and
    /// so that departing members know that they may stop (EP-7).
    pub(crate) certificate: Option<Verified<CheckpointCertificate>>,
    /// The highest certificate seen. The stable checkpoint may be lower, until this replica has the
    /// state on disk.
    best: Option<Verified<CheckpointCertificate>>,
    /// Certificates that `best` has replaced, and that of a fetched state. On a slow disk, `best`
    /// is always ahead of the saved states, so only these can become stable.
    superseded: BTreeMap<Seq, Verified<CheckpointCertificate>>,
    /// This replica's states at checkpoints.
    ///
    /// The oldest is that of the stable checkpoint before the current one, because peers may still
    /// fetch it.
    own: BTreeMap<Seq, OwnCheckpoint>,
    /// The checkpoint of the last state that this replica has fetched in this epoch.
    last_fetched: Seq,
    /// The state that each peer fetches. It shares memory with the own states.
    fetched: BTreeMap<Fetcher, FetchedState>,
    /// States that peers no longer fetch, to be freed.
    unused: Vec<FetchedState>,
    /// The votes on checkpoints within the window; at most two for each replica and checkpoint.
    votes: BTreeMap<Seq, Tally<Checkpoint>>,
    /// Whether this replica's state differs from a certified one.
    pub(crate) diverged: bool,
    /// The certificate of the last checkpoint of the epoch, if it became stable while handling the
    /// current input.
    pub(crate) last_of_epoch: Option<Verified<CheckpointCertificate>>,
}

impl Checkpoints {
    /// Begins an epoch at its first checkpoint. Keeps this replica's own states and those that
    /// peers fetch, unless they may be wrong.
    pub(crate) fn begin_epoch(&mut self, start: Seq) {
        if self.diverged {
            self.own.clear();
            self.unused.extend(mem::take(&mut self.fetched).into_values());
        }
        *self = Checkpoints {
            stable: start,
            own: mem::take(&mut self.own),
            fetched: mem::take(&mut self.fetched),
            unused: mem::take(&mut self.unused),
            diverged: self.diverged,
            ..Checkpoints::default()
        };
    }

    pub(crate) fn stable(&self) -> Seq {
        self.stable
    }

    /// Whether the stable checkpoint is the latest one that this replica knows.
    pub(crate) fn is_settled(&self) -> bool {
        self.highest_certified() == self.stable
            && self.own.keys().next_back().is_none_or(|seq| *seq <= self.stable)
    }

    /// Keeps this replica's state at a checkpoint. Returns its digest.
    pub(crate) fn add_state(&mut self, seq: Seq, tree: Tree, saved: bool) -> Digest {
        let digest = tree.digest();
        self.own.insert(seq, OwnCheckpoint { digest, tree, saved });
        digest
    }

    /// This replica's state at a checkpoint, if it is still held.
    pub(crate) fn state(&self, seq: Seq) -> Option<&Tree> {
        self.own.get(&seq).map(|own| &own.tree)
    }

    /// The numbers of this replica's states.
    pub(crate) fn states(&self) -> Vec<Seq> {
        self.own.keys().copied().collect()
    }

    /// Whether this replica can restore the stable state, or a later one, from its own disk.
    pub(crate) fn is_stable_state_saved(&self) -> bool {
        if self.stable == Seq::GENESIS {
            return true;
        }
        !self.diverged && self.own.range(self.stable..).any(|(_, own)| own.saved)
    }

    /// Whether this replica can restore a state from its own disk. True if there was no checkpoint
    /// yet.
    pub(crate) fn has_any_state_saved(&self) -> bool {
        self.highest_certified() == Seq::GENESIS || self.last_saved() > Seq::GENESIS
    }

    /// Whether this replica's disk has the state of a certificate.
    pub(crate) fn has_saved(&self, certificate: &CheckpointCertificate) -> bool {
        let own = self.own.get(&certificate.seq());
        own.is_some_and(|own| own.saved && own.digest == certificate.digest())
    }

    /// Whether the disk has the last fetched state, or a later one. True if no state was fetched.
    pub(crate) fn is_fetched_state_saved(&self) -> bool {
        self.last_saved() >= self.last_fetched
    }

    /// The latest state that this replica can restore from its own disk.
    fn last_saved(&self) -> Seq {
        let mut own = self.own.iter().rev();
        own.find(|(_, own)| own.saved).map_or(Seq::GENESIS, |(seq, _)| *seq)
    }

    /// Whether a number may get a checkpoint certificate that this replica lacks.
    pub(crate) fn is_open(&self, seq: Seq) -> bool {
        seq > self.stable || (seq == self.stable && self.certificate.is_none())
    }

    /// The number of states, certificates and votes held.
    pub(crate) fn held(&self) -> usize {
        let votes = self.votes.values().map(Tally::held).sum::<usize>();
        self.own.len() + self.fetched.len() + self.superseded.len() + votes
    }

    /// The states that are not on disk yet.
    pub(crate) fn unsaved(&self) -> impl Iterator<Item = Seq> {
        self.own.iter().filter(|(_, own)| !own.saved).map(|(seq, _)| *seq)
    }

    /// The state at a checkpoint, for a peer that fetches it. From the first request on, it is kept
    /// for that peer.
    pub(crate) fn state_for(&mut self, peer: ReplicaId, seq: Seq, now: Instant) -> Option<Tree> {
        self.keep_state(Fetcher::Peer(peer), seq, now)
    }

    /// The state at a checkpoint, for a client that downloads it.
    ///
    /// Keeping an old state costs memory, so all clients share [`MAX_CLIENT_STATES`] places (LG-3).
    /// A client without a place is served only while the state is one of this replica's own.
    pub(crate) fn state_for_client(
        &mut self,
        client: ClientId,
        seq: Seq,
        now: Instant,
    ) -> Option<Tree> {
        let places: Vec<(Seq, ClientId)> = self
            .fetched
            .keys()
            .filter_map(|fetcher| match *fetcher {
                Fetcher::Clients(kept, occupant) => Some((kept, occupant)),
                Fetcher::Peer(_) => None,
            })
            .collect();
        if let Some(&(_, occupant)) = places.iter().find(|(kept, _)| *kept == seq) {
            return self.keep_state(Fetcher::Clients(seq, occupant), seq, now);
        }
        let tree = self.state(seq)?.clone();
        if let Some(&(latest, occupant)) = places.get(MAX_CLIENT_STATES - 1) {
            // All places are taken. If one client has them all, it must give one up to another.
            let has_all_places = places.iter().all(|(_, other)| *other == occupant);
            if occupant == client || !has_all_places {
                return Some(tree);
            }
            self.unused.extend(self.fetched.remove(&Fetcher::Clients(latest, occupant)));
        }
        self.keep_state(Fetcher::Clients(seq, client), seq, now)
    }

    fn keep_state(&mut self, fetcher: Fetcher, seq: Seq, now: Instant) -> Option<Tree> {
        if let Some(own) = self.own.get(&seq) {
            let tree = own.tree.clone();
            let fetched = FetchedState { seq, tree: tree.clone(), held_at: now, asked_at: now };
            let former = self.fetched.insert(fetcher, fetched);
            // To free a state that is still an own one costs nothing.
            let is_unused = |former: &FetchedState| !self.own.contains_key(&former.seq);
            self.unused.extend(former.filter(is_unused));
            return Some(tree);
        }
        let fetched = self.fetched.get_mut(&fetcher).filter(|fetched| fetched.seq == seq)?;
        fetched.asked_at = now;
        Some(fetched.tree.clone())
    }

    /// Takes the states that peers no longer fetch, or have fetched for too long.
    fn take_unused_states(&mut self, now: Instant) -> Vec<FetchedState> {
        let is_used = |(fetcher, fetched): &(Fetcher, FetchedState)| {
            let max_pause = match fetcher {
                Fetcher::Peer(_) => MAX_FETCH_PAUSE,
                Fetcher::Clients(..) => MAX_CLIENT_PAUSE,
            };
            now.since(fetched.held_at) < MAX_FETCH_TIME && now.since(fetched.asked_at) < max_pause
        };
        let fetched = mem::take(&mut self.fetched).into_iter();
        let (used, unused): (BTreeMap<_, _>, BTreeMap<_, _>) = fetched.partition(is_used);
        self.fetched = used;
        self.unused.extend(unused.into_values());
        mem::take(&mut self.unused)
    }

    /// The highest number with a checkpoint certificate.
    pub(crate) fn highest_certified(&self) -> Seq {
        self.best.as_ref().map_or(self.stable, |certificate| certificate.seq()).max(self.stable)
    }

    /// The highest certificate seen since the beginning of the epoch.
    pub(crate) fn best(&self) -> Option<&Verified<CheckpointCertificate>> {
        self.best.as_ref()
    }

    /// The votes of a replica from a checkpoint on.
    pub(crate) fn votes_of(
        &self,
        by: ReplicaId,
        first: Seq,
    ) -> impl Iterator<Item = &Signed<Checkpoint>> {
        self.votes
            .range(first..)
            .filter_map(move |(_, tally)| tally.vote_of(by).map(|vote| &**vote))
    }

    /// The vote of a replica for the start of the epoch, until that checkpoint has a certificate.
    pub(crate) fn uncertified_vote(&self, by: ReplicaId) -> Option<&Signed<Checkpoint>> {
        if self.certificate.is_some() {
            return None;
        }
        self.votes.get(&self.stable)?.vote_of(by).map(|vote| &**vote)
    }

    /// Returns the missing own vote for a checkpoint with a saved state (CP-1).
    fn owed_vote(&self, seq: Seq, by: ReplicaId) -> Option<Checkpoint> {
        // Others delete their logs because of our vote. If we signed a state that is only in
        // memory, a power failure of all replicas could destroy its last copy.
        let own = self.own.get(&seq).filter(|own| own.saved)?;
        let has_voted = self.votes.get(&seq).is_some_and(|tally| tally.vote_of(by).is_some());
        let is_owed = !self.diverged && !has_voted && seq != Seq::GENESIS && self.is_open(seq);
        is_owed.then_some(Checkpoint { seq, digest: own.digest, by })
    }

    /// Keeps a certificate if it is the highest so far. Returns whether it is.
    fn add_certificate(
        &mut self,
        certificate: Verified<CheckpointCertificate>,
        window_end: Seq,
    ) -> bool {
        if certificate.seq() <= self.highest_certified() {
            return false;
        }
        let window = self.stable.next()..=window_end;
        let superseded = self.best.replace(certificate);
        if let Some(superseded) = superseded.filter(|former| window.contains(&former.seq())) {
            self.superseded.insert(superseded.seq(), superseded);
        }
        true
    }

    /// Returns the highest certificate that this replica can act on, and the digest of its own
    /// state at that number.
    ///
    /// A different state shows a divergence immediately. An equal one counts only when it is on
    /// disk, because the log up to it is then deleted.
    fn find_comparable(&self) -> Option<(Verified<CheckpointCertificate>, Digest)> {
        let highest_first = self.best.iter().chain(self.superseded.values().rev());
        highest_first
            .filter(|certificate| certificate.seq() > self.stable)
            .filter_map(|certificate| Some((certificate, self.own.get(&certificate.seq())?)))
            .find(|(certificate, own)| own.saved || own.digest != certificate.digest())
            .map(|(certificate, own)| (certificate.clone(), own.digest))
    }

    /// Makes a checkpoint stable, and drops the older ones.
    fn advance(&mut self, certificate: Verified<CheckpointCertificate>) {
        let seq = certificate.seq();
        let previous = self.stable;
        assert!(seq > previous, "the stable checkpoint never decreases");
        self.stable = seq;
        self.certificate = Some(certificate);
        self.superseded.retain(|number, _| *number > seq);
        self.own.retain(|number, _| *number >= previous);
        self.votes.retain(|number, _| *number > seq);
    }

    /// Restores a stable checkpoint from the log.
    pub(crate) fn restore(&mut self, certificate: Verified<CheckpointCertificate>) {
        if certificate.seq() >= self.stable {
            self.stable = certificate.seq();
            self.certificate = Some(certificate.clone());
            self.best = Some(certificate);
        }
    }

    /// Keeps a fetched state, which ends a divergence. Drops the own states that may be wrong, and
    /// those that are not on disk yet (SY-4).
    pub(crate) fn add_fetched_state(
        &mut self,
        certificate: Verified<CheckpointCertificate>,
        tree: Tree,
    ) {
        let seq = certificate.seq();
        let had_diverged = mem::take(&mut self.diverged);
        self.own.retain(|number, _| *number < seq);
        if had_diverged {
            // We do not know where the error began. Only certified states are known to be right.
            self.own.retain(|number, _| *number <= self.stable);
        }
        // Dropping an unsaved state is safe, as is a crash before its write. This replica has not
        // voted for it (CP-1), and has deleted no log record because of it (CP-2). Nobody needs
        // that vote any more, because a quorum has certified the fetched state.
        self.own.retain(|_, own| own.saved);
        self.add_state(seq, tree, false);
        self.last_fetched = seq;
        // A higher certificate may come before the state is on disk, so this one must stay.
        // Otherwise, a replica that fetches or saves states more slowly than its peers make them
        // would never have a stable checkpoint.
        self.superseded.insert(seq, certificate);
    }
}

impl Replica {
    /// Saves this replica's state at a checkpoint. Its vote follows when the state is on disk
    /// (CP-1).
    pub(crate) fn on_own_checkpoint(&mut self, seq: Seq, tree: Tree) {
        let digest = self.checkpoints.add_state(seq, tree.clone(), false);
        self.out.save(Save { seq, digest, tree, is_fetched: false });
        self.compare_with_certificates();
    }

    /// Handles the report that the state at a checkpoint is on disk.
    pub(crate) fn on_state_saved(&mut self, seq: Seq, digest: Digest) {
        // A state transfer may have replaced a wrong state at this number while it was being
        // written. The report for that one must not mark the new one as saved.
        let own = self.checkpoints.own.get_mut(&seq).filter(|own| own.digest == digest);
        let Some(own) = own else { return };
        own.saved = true;
        self.vote_for_checkpoint(seq);
        self.compare_with_certificates();
        self.try_begin_voting();
    }

    /// Frees the states that peers no longer fetch. Each may hold millions of overwritten entries,
    /// so another thread does it, as an answer to this replica itself without a message.
    pub(crate) fn free_unused_states(&mut self) {
        let states = self.checkpoints.take_unused_states(self.now.instant);
        if !states.is_empty() {
            let free = move || {
                drop(states);
                Vec::new()
            };
            self.out.defer_answer(DeferredAnswer::to_replica(self.id, self.epoch.number(), free));
        }
    }

    pub(crate) fn vote_for_checkpoint(&mut self, seq: Seq) {
        let Some(body) = self.checkpoints.owed_vote(seq, self.id) else { return };
        if !self.may_vote() || !self.vote_guard.allows(&body) {
            return;
        }
        let vote = self.vote_guard.sign(body);
        self.out.record(Record::Checkpoint(Signed::clone(&vote)));
        self.out.send(To::Everyone, PeerMessage::Checkpoint(Signed::clone(&vote)));
        self.checkpoints.votes.entry(seq).or_default().count_own(vote);
        self.try_certify_checkpoint(seq);
    }

    /// Handles the checkpoint vote of a peer.
    pub(crate) fn on_checkpoint(
        &mut self,
        from: ReplicaId,
        vote: Verified<Signed<Checkpoint>>,
    ) -> Result<(), Reject> {
        let Checkpoint { seq, by, .. } = vote.body;
        if by == self.id {
            return Err(Reject::FromSelf);
        }
        self.peers.store_latest(&vote);
        if !self.checkpoints.is_open(seq) {
            // A peer that still repeats its vote for the start of the epoch lacks the certificate.
            // Its status cannot tell us that.
            if from == by && seq == self.epoch.start() && seq == self.stable() {
                self.send_stable(by);
            }
            return Err(Reject::BelowWindow);
        }
        if seq > self.window_end() {
            return Err(Reject::AboveWindow);
        }
        let tally = self.checkpoints.votes.entry(seq).or_default();
        if let Counted::Conflicting(earlier) = tally.count(vote.clone())? {
            self.report_evidence(vote.conflict(&earlier));
        }
        self.try_certify_checkpoint(seq);
        Ok(())
    }

    /// Makes a checkpoint certificate once `Q` votes match.
    fn try_certify_checkpoint(&mut self, seq: Seq) {
        let Some(tally) = self.checkpoints.votes.get(&seq) else { return };
        let certificate = tally.digests().find_map(|digest| {
            CheckpointCertificate::new(self.committee, seq, digest, tally.matching(digest))
        });
        if let Some(certificate) = certificate {
            self.learn_certificate(certificate);
        }
    }

    /// Keeps a checkpoint certificate if it is the highest so far. Returns whether it is.
    pub(crate) fn learn_certificate(
        &mut self,
        certificate: Verified<CheckpointCertificate>,
    ) -> bool {
        // An epoch begins at a checkpoint that is stable already, but only the members of the
        // previous epoch have signed it. This is its certificate by the current ones (EP-7).
        if certificate.seq() == self.stable() && self.checkpoints.certificate.is_none() {
            self.out.record(Record::Stable(CheckpointCertificate::clone(&certificate)));
            self.checkpoints.certificate = Some(certificate);
            return true;
        }
        let is_highest = self.checkpoints.add_certificate(certificate, self.window_end());
        if is_highest {
            self.compare_with_certificates();
        }
        is_highest
    }

    /// Compares this replica's states with the certificates, the highest first.
    ///
    /// An equal state that is on disk makes its checkpoint stable (CP-2). A different one means
    /// that this replica has diverged (CP-5).
    fn compare_with_certificates(&mut self) {
        let Some((certificate, own)) = self.checkpoints.find_comparable() else { return };
        if own == certificate.digest() {
            self.advance_stable(certificate);
        } else {
            self.on_divergence(&certificate, own);
        }
    }

    /// Reports that this replica's state differs from the certified one, and fetches that (CP-5).
    ///
    /// Until then, this replica stops executing and voting on checkpoints.
    pub(crate) fn on_divergence(
        &mut self,
        certificate: &Verified<CheckpointCertificate>,
        own: Digest,
    ) {
        if self.checkpoints.diverged {
            return;
        }
        self.checkpoints.diverged = true;
        let seq = certificate.seq();
        let certified = certificate.digest();
        self.out.notice(Notice::Diverged { seq, certified, own });
        self.begin_transfer(certificate.clone());
    }

    /// Moves the window to a new stable checkpoint, and drops everything up to it (CP-2).
    ///
    /// The last checkpoint of an epoch begins the next one.
    fn advance_stable(&mut self, certificate: Verified<CheckpointCertificate>) {
        assert!(self.checkpoints.has_saved(&certificate), "the state must replace the deleted log");

        // Our callers still work with the slots of this epoch, so the next one begins only when
        // the current input is handled.
        if self.epoch_end() == Some(certificate.seq()) {
            self.checkpoints.last_of_epoch = Some(certificate);
            return;
        }
        let seq = certificate.seq();
        self.out.archive(LedgerRecord::Checkpoint(CheckpointCertificate::clone(&certificate)));
        self.out.notice(Notice::Stable(seq, certificate.digest()));
        self.out.record(Record::Stable(CheckpointCertificate::clone(&certificate)));

        // With a full window, the primary could not propose. That time is not its fault (VC-3).
        if self.executed() >= self.window_end() {
            self.watchdog.on_progress(self.mempool.pool(), self.now.instant);
        }
        self.watchdog.on_stable_checkpoint();

        self.checkpoints.advance(certificate);
        self.entries.remove_through(seq);
        self.views.remove_through(seq);

        // The new-view may have chosen batches that were above our window until now.
        let now_in_window = self.views.accept_chosen(seq, self.window_end(), self.now.instant);
        for (seq, digest) in now_in_window {
            self.fetch_batch(digest, Whereabouts::unknown(seq));
        }

        self.delete_unused_batches();
        self.forget_settled_votes();
        self.compact_below = Some(seq);
        self.advance_all_slots();
        self.propose();
    }

    /// Lets the guard forget the votes up to the stable checkpoint. No slot exists there any more,
    /// so this replica cannot cast them again.
    pub(crate) fn forget_settled_votes(&mut self) {
        self.vote_guard.forget_settled(self.stable(), self.view());
    }

    /// Deletes the batches that no certificate and no accepted proposal names, and stops fetching
    /// items that are no longer needed.
    pub(crate) fn delete_unused_batches(&mut self) {
        let accepted = self.views.accepted(Seq::GENESIS).map(|(_, digest)| digest);
        let needed = self.entries.remove_unused_batches(accepted);
        let stable = self.stable();
        let is_active = self.is_active();
        self.fetches.retain(|item| match item {
            // During a view change, the new primary also fetches batches that others have prepared.
            Missing::Batch(digest) => !is_active || needed.contains(&digest),
            Missing::Proposal(seq) => seq > stable,
        });
    }
}

#[cfg(feature = "testing")]
mod audit {
    use super::*;
    use quorate_core::audit::Scale;
    use quorate_core::audit::{Audit, Audited};
    use quorate_core::fields;

    impl Audited for Checkpoints {
        fn audit(&self, audit: &mut Audit) {
            fields!(audit, self => Checkpoints {
                counted: superseded, own, votes, fetched, unused;
                single: certificate, best, last_of_epoch;
                fixed: stable, last_fetched, diverged;
            });
            let Scale { checkpoints, replicas, .. } = audit.scale;
            audit.at_most("superseded certificates", superseded.len(), checkpoints);
            // The states since the previous stable checkpoint stay, for peers that still fetch one.
            audit.at_most("own checkpoints", own.len(), 2 * checkpoints);
            audit.at_most("checkpoints with votes", votes.len(), checkpoints);
            audit.at_most(
                "states for fetchers",
                fetched.len(),
                replicas + audit.scale.clients * MAX_CLIENT_STATES,
            );
            audit.one_per_replica("states that fetchers have left", unused.len());
            votes.audit(audit);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// LG-3
    #[test]
    fn one_client_cannot_occupy_all_places_for_states() {
        let mut checkpoints = Checkpoints::default();
        let downloads = [(0, 1), (0, 2), (1, 3), (0, 4), (2, 5)];
        let ask = |checkpoints: &mut Checkpoints, (client, seq)| {
            checkpoints.state_for_client(ClientId(client), Seq(seq), Instant(0)).is_some()
        };
        for download in downloads {
            checkpoints.add_state(Seq(download.1), Tree::new(), true);
            assert!(ask(&mut checkpoints, download));
        }
        checkpoints.own.clear();
        let kept = downloads.map(|download| ask(&mut checkpoints, download));
        assert_eq!(kept, [true, false, true, false, false]);
    }
}
