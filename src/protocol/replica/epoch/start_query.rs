//! The start query: what a replica asks its peers before it votes (ST-4, ST-5).
//!
//! It does so at each start, and at the beginning of each epoch. The answers serve two purposes.
//! They show this replica's own latest signatures, so that it notices a disk that has lost data.
//! And they show the highest batches that may have been decided, so that it answers no read from an
//! older state (RD-4).

use crate::serve::deferred::DeferredAnswer;
use crate::sync::fetches::Whereabouts;
use crate::{Notice, Participation, Replica, To};
use quorate_core::types::{Committee, Digest, Instant, Nonce, ReplicaId, Seq};
use quorate_message::{
    Checkpoint, PeerMessage, PrePrepare, Prepare, Reject, StartAnswer, Verified,
    VerifiedStartAnswer, Vote, VoteId, VoteKind,
};

impl Participation {
    /// Returns when the start query is repeated.
    pub(crate) fn query_deadline(&self) -> Option<Instant> {
        let Participation::Starting { retry_at, .. } = self else { return None };
        Some(*retry_at)
    }
}

impl Replica {
    /// Repeats the start query until enough peers have answered.
    pub(crate) fn tick_start(&mut self) {
        if let Participation::Starting { nonce, retry_at, .. } = &mut self.participation
            && *retry_at <= self.now.instant
        {
            *retry_at = self.now.instant.plus(self.settings.status_interval);
            self.out.send(To::Everyone, PeerMessage::StartQuery(*nonce));
        }
    }

    /// Answers a start query. All replicas do so, also those that may not vote.
    pub(crate) fn on_start_query(&mut self, from: ReplicaId, nonce: Nonce) -> Result<(), Reject> {
        // At the beginning of an epoch, all replicas ask each other. The peer may have dropped our
        // query because it was still in the previous epoch, so we repeat it now.
        if let Participation::Starting { nonce, answered, asked_again, .. } =
            &mut self.participation
            && !answered.contains(&from)
            && asked_again.insert(from)
        {
            self.out.send(To::Peer(from), PeerMessage::StartQuery(*nonce));
        }

        // An answer is much larger than the query, so a peer cannot have it as often as it likes.
        if !self.deliveries.try_answer_start(from, nonce, self.now.instant) {
            return Err(Reject::Duplicate);
        }
        let latest = self.peers.latest_of(from);
        let highest = self.highest_open_prepared().cloned();
        let stable = self.checkpoints.certificate.clone();
        let view = self.views.last_entered();
        self.out.defer_answer(DeferredAnswer::to_replica(from, self.epoch.number(), move || {
            vec![PeerMessage::StartAnswer(Box::new(StartAnswer {
                nonce,
                view,
                highest: highest.map(Verified::into_inner),
                stable: stable.map(Verified::into_inner),
                held: latest.all().into(),
            }))]
        }));
        Ok(())
    }

    /// Handles a peer's answer to the start query. After a quorum of answers, this replica votes.
    pub(crate) fn on_start_answer(
        &mut self,
        from: ReplicaId,
        answer: VerifiedStartAnswer,
    ) -> Result<(), Reject> {
        // An answer to an earlier start would not show what we have signed since. And once we vote,
        // we forget old votes, so we could no longer judge an answer.
        match &self.participation {
            Participation::Starting { nonce, .. } if *nonce == answer.nonce => {}
            _ => return Err(Reject::WrongNonce),
        }

        // One peer is enough to stop us, even a faulty one: it cannot forge our signature.
        if shown_votes(&answer, self.committee).iter().any(|vote| self.proves_rollback(vote)) {
            self.halt();
            return Ok(());
        }
        let Participation::Starting { answered, .. } = &mut self.participation else {
            return Ok(());
        };
        let is_first = answered.insert(from);
        self.out.notice(Notice::StartAnswers(answered.len(), self.committee.quorum()));

        // A faulty peer could otherwise raise the read barrier again and again.
        if is_first {
            self.raise_barrier_for(&answer);
        }
        if let Some(certificate) = answer.stable {
            self.learn_certificate(certificate);
        }
        self.try_begin_voting();
        Ok(())
    }

    /// Makes reads wait for all batches that may have been decided, as far as a peer knows (RD-4).
    fn raise_barrier_for(&mut self, answer: &VerifiedStartAnswer) {
        // A number that the latest new-view left out may never be executed.
        if let Some(certificate) = &answer.highest
            && !self.views.is_ruled_out(certificate.view(), certificate.seq())
        {
            self.reads.raise_barrier(certificate.view(), certificate.seq());
        }
        if let Some(certificate) = &answer.stable {
            self.reads.raise_barrier(answer.view, certificate.seq());
        }
    }

    /// Begins to vote after a quorum of answers, once the stable state is durable.
    pub(crate) fn try_begin_voting(&mut self) {
        let Participation::Starting { answered, .. } = &self.participation else { return };
        if answered.len() < self.committee.quorum() {
            return;
        }

        // Only the state tells whether the epoch ends within our window. Without it, we could vote
        // on numbers that belong to the next epoch (EP-16).
        if !self.checkpoints.is_stable_state_durable() {
            return;
        }
        self.participation = Participation::Voting;
        self.vote_guard.forget_left_views();
        self.out.notice(Notice::MayVote);
        self.watchdog.restart_timers(self.now.instant);

        // Cast all votes that we have held back.
        for seq in self.checkpoints.states() {
            self.vote_for_checkpoint(seq);
        }
        self.views.remove_above(self.window_end());
        self.advance_all_slots();
        self.execute_decided();

        // The log may hold proposals without their batches.
        let accepted: Vec<_> = self.views.accepted(Seq::GENESIS).collect();
        for (seq, digest) in accepted {
            self.fetch_batch(digest, Whereabouts::unknown(seq));
        }
        self.resign_if_abstaining();
        self.process_complaints();
        self.try_send_new_view();
        self.propose();
    }

    // Detecting a disk that has lost synced data (ST-5).

    /// Whether a vote proves that this replica's disk has lost data: it signed the vote, and a
    /// sound log would still have it, but this one does not.
    ///
    /// A false alarm would let any peer stop a correct replica, by showing it an old vote. So this
    /// must follow what the log keeps:
    ///
    /// | vote | its record | stays in the log until |
    /// | --- | --- | --- |
    /// | pre-prepare, prepare | its own, unless a crash came before the sync | its number is stable |
    /// | commit | the prepared certificate | its number is stable |
    /// | checkpoint | its own | that checkpoint is stable and certified |
    /// | view-change | its own | the replica enters that view or asks for a later one |
    /// | new-view | its own | the replica enters a later view |
    fn proves_rollback(&self, shown: &ShownVote) -> bool {
        if shown.by != self.id {
            return false;
        }
        let vote = shown.id;
        let may_be_unlogged = self.vote_reservation.may_be_unlogged(vote.view, vote.seq);
        let must_be_logged = match vote.kind {
            // Once we have entered a view, the log drops our view-change for it.
            VoteKind::ViewChange => vote.view > self.view(),
            // Our new-view for the current view stays in the log.
            VoteKind::NewView => vote.view >= self.view(),
            // A crash may lose votes in a reserved range, and the guard allows for that.
            VoteKind::PrePrepare | VoteKind::Prepare if may_be_unlogged => false,
            // The log drops the votes up to the stable checkpoint.
            VoteKind::PrePrepare | VoteKind::Prepare | VoteKind::Commit => vote.seq > self.stable(),
            // This includes the first checkpoint of a new epoch, which may be our only vote so far.
            VoteKind::Checkpoint => self.checkpoints.is_open(vote.seq),
        };
        must_be_logged && self.vote_guard.signed_digest(vote) != Some(shown.digest)
    }
}

/// A signed vote in a start answer.
struct ShownVote {
    by: ReplicaId,
    id: VoteId,
    digest: Digest,
}

impl ShownVote {
    fn of(vote: &impl Vote) -> ShownVote {
        ShownVote { by: vote.by(), id: vote.id(), digest: vote.digest() }
    }
}

/// Returns all votes that a start answer shows, including those inside its certificates.
fn shown_votes(answer: &VerifiedStartAnswer, committee: Committee) -> Vec<ShownVote> {
    let mut votes = Vec::new();
    if let Some(certificate) = &answer.stable {
        let seq = certificate.seq();
        let digest = certificate.digest();
        votes.extend(certificate.voters().map(|by| ShownVote::of(&Checkpoint { seq, digest, by })));
    }
    if let Some(certificate) = &answer.highest {
        let view = certificate.view();
        let seq = certificate.seq();
        let digest = certificate.digest();
        votes.extend(certificate.voters().map(|by| {
            if by == committee.primary(view) {
                ShownVote::of(&PrePrepare { view, seq, digest, by })
            } else {
                ShownVote::of(&Prepare { view, seq, digest, by })
            }
        }));
    }
    for vote in &answer.held {
        votes.push(ShownVote { by: vote.by(), id: vote.id(), digest: vote.digest() });
    }
    votes
}
