//! The stream of one replica for one watch, as the client sees it.

use quorate_core::types::{Instant, Span};
use quorate_core::wire::Blob;
use quorate_message::Reject;
use quorate_message::stream::{Page, StreamedEvent};
use quorate_message::transport::transfer_time;
use quorate_state::stream::Position;
use std::collections::VecDeque;

/// An event that a replica has sent, and that is not believed yet.
pub(super) struct Claim {
    /// The position after the event.
    pub(super) position: Position,
    /// Equal for equal events, in whichever form they were sent.
    pub(super) abridged: StreamedEvent,
    /// None if the replica has sent only the digest.
    pub(super) event: Option<Blob>,
    pub(super) arrived: Instant,
    /// When a correct source on a slow link has delivered the event, too (RD-13).
    pub(super) due: Instant,
}

/// A replica's claim that the events from the believed position up to `end` are exactly these.
pub(super) struct Stream {
    pub(super) restarts: u64,
    claims: VecDeque<Claim>,
    /// The credit that the claims use.
    held: u64,
    /// Never before the believed position.
    pub(super) end: Position,
    /// The highest [`Page::spent`].
    pub(super) spent: u64,
    /// How much the stream may spend by the last grant.
    pub(super) limit: u64,
    pub(super) is_refused: bool,
}

impl Stream {
    pub(super) fn new(restarts: u64, from: Position) -> Stream {
        let claims = VecDeque::new();
        Stream { restarts, claims, held: 0, end: from, spent: 0, limit: 0, is_refused: false }
    }

    pub(super) fn first_claim(&self) -> Option<&Claim> {
        self.claims.front()
    }

    /// The revision up to which the replica claims that there are no further events.
    pub(super) fn quiet_through(&self) -> u64 {
        self.first_claim().map_or(self.end.through, |claim| claim.position.through)
    }

    /// The time that a source gets for all these claims.
    pub(super) fn patience(&self, retry_interval: Span) -> Span {
        retry_interval.plus(transfer_time(self.held))
    }

    /// The part of a watch's credit that the claims leave free.
    pub(super) fn room(&self, credit: u64) -> u64 {
        credit.saturating_sub(self.held)
    }

    /// Adds a page that begins at or before the end.
    pub(super) fn add(
        &mut self,
        now: Instant,
        page: Page,
        credit: u64,
        retry_interval: Span,
    ) -> Result<(), Reject> {
        let (mut position, mut new) = (page.from, Vec::new());
        for (revision, event) in page.events {
            position = position.after_event(revision).ok_or(Reject::Malformed)?;
            new.extend((position > self.end).then_some((position, event)));
        }
        // The last event may exceed the credit (RD-12). A replica only estimates the cost of the others.
        let within = new
            .iter()
            .rev()
            .skip(1)
            .fold(0, |sum: u64, (_, event)| sum.saturating_add(event.cost()));
        if !new.is_empty() && (self.room(credit) == 0 || within > credit.saturating_mul(2)) {
            return Err(Reject::TooLarge);
        }
        let costs = new.iter().map(|(_, event)| event.cost());
        self.held = costs.fold(self.held, u64::saturating_add);
        let due = now.plus(self.patience(retry_interval));
        for (position, streamed) in new {
            let (abridged, event) = match streamed {
                StreamedEvent::Full(event) => (StreamedEvent::abridged(&event), Some(event)),
                digest @ StreamedEvent::Digest(..) => (digest, None),
            };
            self.claims.push_back(Claim { position, abridged, event, arrived: now, due });
        }
        self.end = self.end.max(position).max(Position::after(page.through));
        (self.spent, self.is_refused) = (self.spent.max(page.spent), page.is_refused);
        Ok(())
    }

    /// Drops the claims up to the believed position.
    pub(super) fn skip_to(&mut self, believed: Position) {
        let passed = self.claims.partition_point(|claim| claim.position <= believed);
        for claim in self.claims.drain(..passed) {
            self.held = self.held.saturating_sub(claim.abridged.cost());
        }
        self.end = self.end.max(believed);
    }
}
