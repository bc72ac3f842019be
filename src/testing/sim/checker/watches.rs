//! Checks that the pages of correct replicas, and all that clients accept, match the agreed
//! history (RD-8).

use super::{Checker, Invariant};
use quorate_core::types::{ClientProcess, ReplicaId};
use quorate_core::wire::{self, Blob};
use quorate_message::stream::{Page, StreamedEvent};
use quorate_replica::{Participation, Replica};
use quorate_state::stream::{Position, Topic};

impl Checker {
    /// Checks a page that a correct replica sends.
    pub(super) fn check_page(
        &mut self,
        id: ReplicaId,
        replica: &Replica,
        to: ClientProcess,
        page: &Page,
    ) {
        let executed = replica.executed().0;
        if page.is_refused && page.events.is_empty() && page.through == page.from.through {
            return;
        }
        // A page does not claim to be fresh, so a restarted replica need not have caught up.
        if *replica.participation() != Participation::Voting {
            self.fail(Invariant::Clients, format!("{id:?} sent a page, but may not vote"));
        }
        self.check_epoch_of_answer(id, page.epoch, executed);
        let topic = self.traffic.topics.get(&(to, page.stream.watch));
        let Some(topic) = topic.filter(|_| self.replay.executed() >= executed) else { return };
        let end = page.from.after_page(page.events.iter().map(|event| event.0), page.through);
        let expected = self.events_between(topic, page.from, end, executed);
        let is_same = |((revision, event), sent): (&(u64, Blob), &(u64, StreamedEvent))| {
            let forms = [StreamedEvent::Full(event.clone()), StreamedEvent::abridged(event)];
            *revision == sent.0 && forms.contains(&sent.1)
        };
        let is_true = expected.is_some_and(|expected| {
            expected.len() == page.events.len() && expected.iter().zip(&page.events).all(is_same)
        });
        if !is_true || (end > page.from && !self.replay.may_read(to.client, &topic.keys, executed))
        {
            let problem =
                format!("{id:?} at s{executed} sent {to:?} a wrong page of {topic:?}: {page:?}");
            self.fail(Invariant::Clients, problem);
        }
    }

    /// Checks the events that a client accepts between two positions.
    pub fn check_accepted_events(
        &mut self,
        client: ClientProcess,
        topic: &Topic,
        from: Position,
        events: &[Blob],
        to: Position,
    ) {
        self.check_confirmation(client);
        let inbox = self.traffic.inboxes.entry(client).or_default();
        inbox.watched_revision = inbox.watched_revision.max(to.through);
        let expected = self.events_between(topic, from, to, self.replay.executed());
        if !expected.is_some_and(|expected| expected.iter().map(|event| &event.1).eq(events)) {
            self.fail_client(format!(
                "{client:?} accepts {events:?} of {topic:?} from {from:?} to {to:?}"
            ));
        }
    }

    /// The encoded events between two positions. None if the second one does not exist after this
    /// number.
    fn events_between(
        &self,
        topic: &Topic,
        from: Position,
        to: Position,
        at: u64,
    ) -> Option<Vec<(u64, Blob)>> {
        let last = to.through.saturating_add(u64::from(to.events > 0));
        if to > from && last > self.replay.revision_at(at) {
            return None;
        }
        let mut found = Vec::new();
        let mut place = (0, 0);
        for mut event in self.replay.events(&topic.keys, from.through, last) {
            place =
                (event.revision - 1, if place.0 == event.revision - 1 { place.1 + 1 } else { 1 });
            if !topic.previous.iter().any(|keys| keys.contains(&event.key)) {
                event.previous = None;
            }

            // If both values do not fit into one page, the version 0 marks the previous one as absent.
            if let (Some(item), Some(previous)) = (&event.item, &mut event.previous)
                && !item.value.is_empty()
                && item.value.len() + previous.value.len() > quorate_kv::MAX_PAGE_BYTES
            {
                previous.value = Blob::default();
                previous.version = 0;
            }
            if (from.through, from.events) < place && place <= (to.through, to.events) {
                found.push((event.revision, wire::encode(&event).into()));
            }
        }
        Some(found)
    }
}
