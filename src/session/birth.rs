//! Chooses `born` for a process's next session (CL-16).
//!
//! A `born` that is too low has expired, and one that is too high is in the future. A faulty replica may
//! report any numbers, and a lagging one reports low ones. The responses of all correct replicas are enough
//! once they have executed about the same.

use super::outcome::Recipient;
use super::output::Output;
use super::settings::Settings;
use super::tally::Tally;
use quorate_core::types::{Committee, Instant, Nonce, ReplicaId, Seq, Span};
use quorate_message::{ClientMessage, Reject};

/// The query for `born`.
pub(super) struct BirthQuery {
    settings: Settings,
    nonce: Nonce,
    round: Option<Round>,
}

/// The responses to the current nonce. Older ones could give a `born` that has expired since.
struct Round {
    executed: Tally<Seq>,
    bounds: Tally<Seq>,
    retry_at: Instant,
    pause: Span,
}

impl BirthQuery {
    pub(super) fn new(nonce: Nonce, settings: Settings) -> BirthQuery {
        BirthQuery { settings, nonce, round: None }
    }

    /// When the query is repeated.
    pub(super) fn due(&self) -> Option<Instant> {
        self.round.as_ref().map(|round| round.retry_at)
    }

    /// Asks all replicas, unless they still have time to respond.
    pub(super) fn ask_if_due(&mut self, now: Instant, out: &mut Output) {
        let pause = match &self.round {
            None => self.settings.retry_interval,
            Some(round) if now < round.retry_at => return,
            Some(round) => round.pause.times(2).min(self.settings.max_retry_interval),
        };
        let (executed, bounds) = Default::default();
        self.round = Some(Round { executed, bounds, retry_at: now.plus(pause), pause });
        self.nonce = Nonce(self.nonce.0.wrapping_add(1));
        out.send(Recipient::All, ClientMessage::Session(self.nonce));
    }

    pub(super) fn cancel(&mut self) {
        self.round = None;
    }

    /// Counts a response. Returns `born` if the responses so far determine it.
    pub(super) fn add(
        &mut self,
        from: ReplicaId,
        nonce: Nonce,
        (executed, bound): (Seq, Seq),
        committee: Committee,
    ) -> Result<Option<Seq>, Reject> {
        let round =
            self.round.as_mut().filter(|_| nonce == self.nonce).ok_or(Reject::WrongNonce)?;
        round.executed.record(from, executed);
        round.bounds.record(from, bound);
        let born = round.executed.reached_by(committee.weak_quorum()).map(Seq::next);
        Ok(born.filter(|born| round.bounds.count_where(|bound| bound < born) >= committee.quorum()))
    }
}
