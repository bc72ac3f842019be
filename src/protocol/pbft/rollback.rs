//! Notices a log that has lost synced records, e.g. because an old copy was put back (ST-5).
//!
//! Before a restarted replica votes, it asks its peers for the latest messages that they hold with
//! its signature, and looks for those in its log. Each peer replies with a **start answer**. This
//! is only a second line of defence, because the peers may not have seen the lost vote.

use crate::Agreement;
use crate::agreement::Mode;
use crate::{Checkpoint, PrePrepare, Prepare, VerifiedStartAnswer, Vote, VoteId, VoteKind};
use quorate_core::types::{Committee, Digest, ReplicaId};

/// # A log that has lost data
impl Agreement {
    /// Checks this replica's log against `answer`, in which a peer shows the latest votes that it
    /// knows. Halts if one of them is our own vote, and the log lacks it although it should have
    /// it.
    pub fn compare_log_with(&mut self, answer: &VerifiedStartAnswer) {
        // Once we have begun to vote, we forget old votes. We could then mistake a forgotten vote
        // in an answer for one that the log has lost.
        if self.mode != Mode::Listening {
            return;
        }

        // One peer is enough to stop us, even a faulty one: it cannot forge our signature.
        if shown_votes(answer, self.committee).iter().any(|vote| self.proves_rollback(vote)) {
            self.mode = Mode::Halted;
        }
    }

    /// Whether the log has lost data, in which case this replica must not begin to vote.
    pub fn is_halted(&self) -> bool {
        self.mode == Mode::Halted
    }

    /// Whether a vote proves that this replica's disk has lost data. It does if the replica signed
    /// the vote and the log lacks it, although an intact log would still have it.
    ///
    /// A false alarm would let any peer stop a correct replica, by showing it an old vote. So this
    /// check must match exactly what the log keeps:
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
            // Pre-prepares and prepares may be sent before they are synced, so even an intact log
            // may lack the latest ones after a crash. That is no reason to halt, because we abstain
            // from all sequence numbers for which such a vote might be missing.
            VoteKind::PrePrepare | VoteKind::Prepare if may_be_unlogged => false,
            // The log drops the votes up to the stable checkpoint.
            VoteKind::PrePrepare | VoteKind::Prepare | VoteKind::Commit => vote.seq > self.stable(),
            // The log keeps a checkpoint vote until that checkpoint is both stable and certified.
            // An epoch's first checkpoint is stable from the beginning, but not certified, so we
            // check our vote for it too. That might be the only vote that we have cast in the epoch
            // so far.
            VoteKind::Checkpoint => self.checkpoints.is_open(vote.seq),
        };
        must_be_logged && self.vote_guard.signed_digest(vote) != Some(shown.digest)
    }
}

/// A signed vote that a peer has shown us, so that we can check our log before we begin to vote.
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

/// Returns all votes that a peer has shown us in answer to our startup query, including the votes
/// inside the answer's certificates.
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
