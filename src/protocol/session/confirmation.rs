//! The confirmation of the current members (EP-14, EP-19).
//!
//! Replicas that left the cluster may have become faulty since then. So a session counts answers
//! only if a quorum of the latest members that it knows has confirmed its epoch within the last
//! minute.

use super::outcome::Recipient;
use super::output::Output;
use quorate_core::types::{Committee, Instant, Nonce, ReplicaId, Span};
use quorate_message::{ClientMessage, DropReason};
use std::collections::BTreeSet;

/// How long a confirmation is valid, counted from its query.
const VALID_FOR: Span = Span::seconds(60);

/// The time after which a busy session asks again. If members are replaced one after another, the
/// session must learn of that while one of the members that it knows still runs.
const RENEWAL: Span = Span::seconds(5);

/// The confirmation of one session.
pub(super) struct Confirmation {
    /// Whether members can change at all. They cannot without administrators.
    is_needed: bool,
    nonce: Nonce,
    /// When the session first sent the current nonce.
    asked: Option<Instant>,
    retry_at: Instant,
    retry_interval: Span,
    confirmed: BTreeSet<ReplicaId>,
    valid_until: Option<Instant>,
}

impl Confirmation {
    pub(super) fn new(is_needed: bool, nonce: Nonce, retry_interval: Span) -> Confirmation {
        Confirmation {
            is_needed,
            nonce,
            asked: None,
            retry_at: Instant(0),
            retry_interval,
            confirmed: BTreeSet::new(),
            valid_until: None,
        }
    }

    /// Whether answers count now.
    pub(super) fn is_valid(&self, now: Instant) -> bool {
        !self.is_needed || self.valid_until.is_some_and(|until| now < until)
    }

    /// Forgets the confirmations of an earlier epoch.
    pub(super) fn begin_epoch(&mut self) {
        self.valid_until = None;
        self.begin_query();
    }

    /// Nothing of the last query remains, except for its result.
    fn begin_query(&mut self) {
        let nonce = Nonce(self.nonce.0.wrapping_add(1));
        let fresh = Confirmation::new(self.is_needed, nonce, self.retry_interval);
        *self = Confirmation { valid_until: self.valid_until, ..fresh };
    }

    /// When to ask the members, while requests are open.
    pub(super) fn due(&self) -> Option<Instant> {
        let renewal = self.valid_until.map(|until| Instant(until.0 - VALID_FOR.0).plus(RENEWAL));
        self.is_needed.then(|| renewal.unwrap_or(Instant(0)).max(self.retry_at))
    }

    /// Asks all members, if that is due.
    pub(super) fn ask_if_due(&mut self, now: Instant, out: &mut Output) {
        if self.due().is_none_or(|due| due > now) {
            return;
        }

        // A query keeps its nonce while we repeat it, so that slow members can still answer. We
        // begin a new one after it has succeeded, or when its result would soon be too old.
        let is_done = |asked: Instant| {
            self.valid_until == Some(asked.plus(VALID_FOR))
                || now.since(asked) >= VALID_FOR.halved()
        };
        if self.asked.is_some_and(is_done) {
            self.begin_query();
        }
        self.asked.get_or_insert(now);
        self.retry_at = now.plus(self.retry_interval);
        out.send(Recipient::All, ClientMessage::Confirm(self.nonce));
    }

    /// Requires that a member has not confirmed the current query yet. The caller asks this before
    /// it checks the signature, which takes long.
    pub(super) fn require_open(&self, from: ReplicaId, nonce: Nonce) -> Result<(), DropReason> {
        if self.asked.is_none() || nonce != self.nonce {
            return Err(DropReason::WrongNonce);
        }
        if self.confirmed.contains(&from) { Err(DropReason::Duplicate) } else { Ok(()) }
    }

    /// Counts the confirmation of a member.
    pub(super) fn add(
        &mut self,
        from: ReplicaId,
        nonce: Nonce,
        committee: Committee,
    ) -> Result<(), DropReason> {
        self.require_open(from, nonce)?;
        self.confirmed.insert(from);
        let asked = self.asked.expect("the query is open");
        if self.confirmed.len() == committee.quorum() {
            // The time counts from our query. A faulty member could delay the last answer.
            self.valid_until = Some(asked.plus(VALID_FOR));
        }
        Ok(())
    }
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for Confirmation {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Confirmation {
                counted: confirmed;
                fixed: is_needed, nonce, asked, retry_at, retry_interval, valid_until;
            });
            inspection.only_members("confirmations", confirmed);
        }
    }
}
