//! The stream of one replica for one watch, as the client sees it.

use quorate_core::wire::Blob;
use quorate_message::DropReason;
use quorate_message::stream::{Page, StreamedEvent};
use quorate_state::stream::Position;
use std::collections::VecDeque;

/// The room for claims that an empty stream may keep.
const MAX_SPARE_CLAIMS: usize = 64;

/// An event that a replica has sent, and that is not accepted yet.
pub(super) struct ClaimedEvent {
    /// The position after the event.
    pub(super) position: Position,
    /// Equal for equal events, in whichever form they were sent.
    pub(super) abridged: StreamedEvent,
    /// None if the replica has sent only the digest.
    pub(super) event: Option<Blob>,
}

impl ClaimedEvent {
    fn new(position: Position, streamed: StreamedEvent) -> ClaimedEvent {
        match streamed {
            StreamedEvent::Full(event) => ClaimedEvent {
                position,
                abridged: StreamedEvent::abridged(&event),
                event: Some(event),
            },
            StreamedEvent::Digest(..) => ClaimedEvent { position, abridged: streamed, event: None },
        }
    }
}

/// A replica's claim that the events from the accepted position up to `end` are exactly these.
pub(super) struct Stream {
    pub(super) restarts: u64,
    claims: VecDeque<ClaimedEvent>,
    /// The credit that the claims use.
    held: u64,
    /// Never before the accepted position.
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

    pub(super) fn first_claim(&self) -> Option<&ClaimedEvent> {
        self.claims.front()
    }

    /// Whether the replica has sent only the digest of some event.
    pub(super) fn has_digests(&self) -> bool {
        self.claims.iter().any(|claim| claim.event.is_none())
    }

    /// The revision up to which the replica claims that there are no further events.
    pub(super) fn quiet_through(&self) -> u64 {
        self.first_claim().map_or(self.end.through, |claim| claim.position.through)
    }

    /// The credit that the claims use.
    pub(super) fn held(&self) -> u64 {
        self.held
    }

    /// The part of a watch's credit that the claims leave free.
    pub(super) fn room(&self, credit: u64) -> u64 {
        credit.saturating_sub(self.held)
    }

    /// Adds a page that begins at or before the end.
    pub(super) fn add(&mut self, page: Page, credit: u64) -> Result<(), DropReason> {
        let mut position = page.from;
        let mut new = Vec::new();
        for (revision, event) in page.events {
            position = position.after_event(revision).ok_or(DropReason::Malformed)?;

            // The replica may repeat events, or send some that we have accepted from others.
            if position > self.end {
                new.push((position, event));
            }
        }
        if let Some((_, before_last)) = new.split_last() {
            // The last event may exceed the credit, or a large one would never be sent (RD-12). A
            // replica only estimates the cost of the others, so they get a margin.
            let cost: u64 = before_last.iter().map(|(_, event)| event.cost()).sum();
            if self.room(credit) == 0 || cost > 2 * credit {
                return Err(DropReason::TooLarge);
            }
        }
        for (position, event) in new {
            self.held += event.cost();
            self.claims.push_back(ClaimedEvent::new(position, event));
        }
        self.end = self.end.max(position).max(Position::after(page.through));
        self.spent = self.spent.max(page.spent);
        self.is_refused = page.is_refused;
        Ok(())
    }

    /// Drops the claims up to the accepted position.
    pub(super) fn skip_to(&mut self, accepted: Position) {
        let passed = self.claims.partition_point(|claim| claim.position <= accepted);
        for claim in self.claims.drain(..passed) {
            self.held -= claim.abridged.cost();
        }
        // The credit is free again, so the memory must be, too. Otherwise a faulty replica could
        // inflate the queues of all watches, one after another.
        if self.claims.capacity() > MAX_SPARE_CLAIMS + 4 * self.claims.len() {
            self.claims.shrink_to(2 * self.claims.len());
        }
        self.end = self.end.max(accepted);
    }
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Stream {
        /// The last event may exceed the credit (RD-12).
        pub(in crate::watches) fn held_before_last(&self) -> u64 {
            self.held - self.claims.back().map_or(0, |claim| claim.abridged.cost())
        }
    }

    impl Invariants for Stream {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Stream {
                counted: claims;
                fixed: restarts, held, end, spent, limit, is_refused;
            });
            let cost = claims.iter().map(|claim| claim.abridged.cost()).sum();
            inspection.recounted("the credit that a stream holds", *held, cost);
            inspection.at_most(
                "spare claims",
                claims.capacity(),
                2 * MAX_SPARE_CLAIMS + 8 * claims.len(),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::types::{Epoch, RequestNumber};
    use quorate_message::stream::{MAX_CREDIT, StreamId};

    #[test]
    fn claims_that_are_passed_leave_no_memory_behind() {
        let from = Position::after(1);
        let page = Page {
            stream: StreamId { watch: RequestNumber(1), restarts: 1 },
            epoch: Epoch::FIRST,
            spent: 0,
            from,
            events: vec![(2, StreamedEvent::Full(Blob::default())); 16_000].into(),
            through: 1,
            is_refused: false,
        };
        let mut stream = Stream::new(1, from);
        assert_eq!(stream.add(page, MAX_CREDIT), Ok(()));
        stream.skip_to(Position::after(2));
        assert_eq!(stream.held(), 0);
        assert!(stream.claims.capacity() <= MAX_SPARE_CLAIMS);
    }
}
