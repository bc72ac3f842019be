//! Records the messages and events of a run, for a space-time diagram.

use quorate_core::types::{ClientId, Epoch, Instant, ReplicaId};
use quorate_message::{PeerMessage, Reply, Request};
use std::collections::{BTreeMap, VecDeque};

pub use quorate_replica::Notice;

/// Maximum entries of a recording. A browser draws this many quickly.
const MAX_ENTRIES: usize = 20_000;

/// The part of a long run that is kept.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Keep {
    Beginning,
    End,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Participant {
    Client(ClientId),
    Replica(ReplicaId),
}

#[derive(Clone, Debug)]
pub enum Content {
    Request(Request),
    Peer(Box<PeerMessage>),
    Reply(Reply),
}

#[derive(Clone, Debug)]
pub enum Event {
    /// A message was sent. It is not `received` if it was lost or is still on its way.
    Message {
        from: Participant,
        to: Participant,
        content: Content,
        received: Option<Instant>,
    },
    Notice(ReplicaId, Box<Notice>),
    /// A fault of one replica, or of the cluster.
    Fault(Option<ReplicaId>, String),
    Heal(Option<ReplicaId>, String),
}

#[derive(Clone, Debug)]
pub struct Entry {
    pub at: Instant,
    pub epoch: Epoch,
    pub event: Event,
}

/// Accompanies a message through the network, and names its entry if it has one.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Tag(Option<usize>);

#[derive(Clone, Debug)]
pub struct Recording {
    /// In the order of their times, except for further deliveries of the same message.
    pub entries: VecDeque<Entry>,
    /// What is special about a participant, such as its byzantine behaviour.
    pub notes: BTreeMap<Participant, String>,
    /// Whether a part of the run is missing.
    pub is_cut: bool,
    keep: Keep,
    /// Number of entries that were dropped from the front.
    dropped: usize,
}

impl Recording {
    pub(crate) fn new(keep: Keep) -> Recording {
        let entries = VecDeque::new();
        let notes = BTreeMap::new();
        Recording { entries, notes, is_cut: false, keep, dropped: 0 }
    }

    pub(crate) fn add(&mut self, entry: Entry) -> Tag {
        if self.entries.len() == MAX_ENTRIES {
            self.is_cut = true;
            if self.keep == Keep::Beginning {
                return Tag(None);
            }
            self.entries.pop_front();
            self.dropped += 1;
        }
        self.entries.push_back(entry);
        Tag(Some(self.dropped + self.entries.len() - 1))
    }

    /// Records the arrival of a message. Each duplicate gets an entry of its own.
    pub(crate) fn receive(&mut self, tag: Tag, now: Instant) {
        let index = tag.0.and_then(|index| index.checked_sub(self.dropped));
        let Some(entry) = index.and_then(|index| self.entries.get_mut(index)) else { return };
        let earlier = entry.clone();
        if let Event::Message { received, .. } = &mut entry.event
            && received.replace(now).is_some()
        {
            let duplicate = std::mem::replace(entry, earlier);
            self.add(duplicate);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::types::View;

    fn sent(at: usize) -> Entry {
        let from = Participant::Replica(ReplicaId(0));
        let to = Participant::Replica(ReplicaId(1));
        let content = Content::Peer(Box::new(PeerMessage::Complaint(View(1))));
        let event = Event::Message { from, to, content, received: None };
        Entry { at: Instant(at as u64), epoch: Epoch::FIRST, event }
    }

    #[test]
    fn long_run_is_cut_and_arrivals_still_find_their_message() {
        for (keep, first) in [(Keep::Beginning, 0), (Keep::End, 3)] {
            let mut recording = Recording::new(keep);
            let tags: Vec<Tag> = (0..MAX_ENTRIES + 3).map(|at| recording.add(sent(at))).collect();
            recording.receive(tags[5], Instant(9));
            assert!(recording.is_cut && recording.entries.len() == MAX_ENTRIES);
            assert_eq!(recording.entries[0].at, Instant(first));
            let is_received =
                |entry: &&Entry| matches!(entry.event, Event::Message { received: Some(_), .. });
            assert_eq!(
                recording.entries.iter().find(is_received).map(|entry| entry.at),
                Some(Instant(5))
            );
        }
    }
}
