//! Chooses `valid_from` for a process's next session (CL-16).
//!
//! A `valid_from` that is too low has expired, and one that is too high is in the future. A faulty
//! replica may report any numbers, and a lagging one reports low ones. The responses of all correct
//! replicas are enough once they have executed about the same.

use super::outcome::Recipient;
use super::output::Output;
use super::settings::ClientSettings;
use super::tally::Tally;
use quorate_core::types::{Committee, Instant, Nonce, ReplicaId, Seq, Span};
use quorate_message::{ClientMessage, DropReason};

/// The query for `valid_from`.
pub(super) struct NewSessionQuery {
    settings: ClientSettings,
    nonce: Nonce,
    round: Option<Round>,
}

/// The responses to the current nonce. Older ones could give a `valid_from` that has expired since.
struct Round {
    began: Instant,
    executed: Tally<Seq>,
    bounds: Tally<Seq>,
    retry_at: Instant,
    pause: Span,
}

impl NewSessionQuery {
    pub(super) fn new(nonce: Nonce, settings: ClientSettings) -> NewSessionQuery {
        NewSessionQuery { settings, nonce, round: None }
    }

    /// When the query is repeated.
    pub(super) fn due(&self) -> Option<Instant> {
        self.round.as_ref().map(|round| round.retry_at)
    }

    /// Asks all replicas, unless they still have time to respond.
    pub(super) fn ask_if_due(&mut self, now: Instant, out: &mut Output) {
        let ClientSettings { retry_interval, max_retry_interval, timeout, .. } = self.settings;
        match &mut self.round {
            Some(round) if now < round.retry_at => return,
            Some(round) if now.since(round.began) < timeout.halved() => {
                round.pause = round.pause.times(2).min(max_retry_interval);
                round.retry_at = now.plus(round.pause);
            }
            _ => {
                self.round = Some(Round {
                    began: now,
                    executed: Tally::default(),
                    bounds: Tally::default(),
                    retry_at: now.plus(retry_interval),
                    pause: retry_interval,
                });
                self.nonce = Nonce(self.nonce.0.wrapping_add(1));
            }
        }
        out.send(Recipient::All, ClientMessage::Session(self.nonce));
    }

    pub(super) fn cancel(&mut self) {
        self.round = None;
    }

    /// Counts a response. Returns `valid_from` if the responses so far determine it.
    pub(super) fn add(
        &mut self,
        from: ReplicaId,
        nonce: Nonce,
        (executed, bound): (Seq, Seq),
        committee: Committee,
    ) -> Result<Option<Seq>, DropReason> {
        if nonce != self.nonce {
            return Err(DropReason::WrongNonce);
        }
        let round = self.round.as_mut().ok_or(DropReason::WrongNonce)?;
        round.executed.record(from, executed);
        round.bounds.record(from, bound);
        // A correct replica has executed this number, so `valid_from` is not in the future.
        let Some(executed) = round.executed.reached_by(committee.weak_quorum()) else {
            return Ok(None);
        };
        let valid_from = executed.next();

        // A faulty replica and a lagging one could still agree on a number that is about to expire.
        // A quorum includes a correct replica that is up to date, and its bound rules that out.
        let is_recent = round.bounds.count_where(|bound| *bound < valid_from) >= committee.quorum();
        Ok(is_recent.then_some(valid_from))
    }
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for NewSessionQuery {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => NewSessionQuery {
                nested: round;
                fixed: settings, nonce;
            });
        }
    }

    impl Invariants for Round {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Round {
                nested: executed, bounds;
                fixed: began, retry_at, pause;
            });
        }
    }
}
