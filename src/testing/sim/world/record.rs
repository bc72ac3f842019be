//! Adds to the recording of a run, if one is kept. Nothing here changes the run.

use super::{Host, World};
use crate::plan::Fault;
use crate::recording::{Content, Entry, Event, Participant, Tag};
use quorate_core::types::{ClientId, Epoch, ReplicaId};
use quorate_message::{ClientMessage, PeerMessage, ToClient};
use quorate_replica::Notice;

impl World {
    /// Records an event in the epoch of a replica. `event` is only called if there is a recording.
    pub(super) fn record(&mut self, of: ReplicaId, event: impl FnOnce() -> Option<Event>) -> Tag {
        let Some(recording) = &mut self.recording else { return Tag::default() };
        let Some(event) = event() else { return Tag::default() };
        let node = self.nodes.iter().find(|node| node.id == of);
        let epoch = node.map_or(Epoch::FIRST, |node| {
            node.replica.as_ref().map_or(node.latest_epoch, |replica| replica.epoch().number())
        });
        recording.add(Entry { at: self.now, epoch, event })
    }

    /// Records a message between replicas, except for those that they exchange all the time.
    pub(super) fn record_peer_message(
        &mut self,
        from: ReplicaId,
        to: ReplicaId,
        epoch: Epoch,
        message: &PeerMessage,
    ) -> Tag {
        use PeerMessage::{EpochProofs, Evidence, NextKey, StartAnswer, StartQuery, Status};
        let Some(recording) = &mut self.recording else { return Tag::default() };
        if let Status(_)
        | StartQuery(_)
        | StartAnswer(_)
        | NextKey(_)
        | EpochProofs(_)
        | Evidence(_)
        | PeerMessage::TimerReport(_) = message
        {
            return Tag::default();
        }
        let from = Participant::Replica(from);
        let to = Participant::Replica(to);
        let content = Content::Peer(Box::new(message.clone()));
        let event = Event::Message { from, to, content, received: None };
        recording.add(Entry { at: self.now, epoch, event })
    }

    pub(super) fn record_request(
        &mut self,
        from: ClientId,
        to: ReplicaId,
        message: &ClientMessage,
    ) -> Tag {
        self.record(to, || {
            let ClientMessage::Request(request) = message else { return None };
            let from = Participant::Client(from);
            let to = Participant::Replica(to);
            let content = Content::Request(request.body.clone());
            Some(Event::Message { from, to, content, received: None })
        })
    }

    pub(super) fn record_reply(
        &mut self,
        from: ReplicaId,
        to: ClientId,
        message: &ToClient,
    ) -> Tag {
        self.record(from, || {
            let ToClient::Reply(reply) = message else { return None };
            let from = Participant::Replica(from);
            let to = Participant::Client(to);
            Some(Event::Message {
                from,
                to,
                content: Content::Reply(reply.clone()),
                received: None,
            })
        })
    }

    pub(super) fn record_arrival(&mut self, tag: Tag) {
        if let Some(recording) = &mut self.recording {
            recording.receive(tag, self.now);
        }
    }

    pub(super) fn record_progress(&mut self, id: ReplicaId, notice: &Notice) {
        use Notice::{BeganEpoch, Complains, Decided, Entered, Evidence, Executed, Stable};
        self.record(id, || match notice {
            Decided(..)
            | Executed(..)
            | Stable(..)
            | Complains { .. }
            | Entered(_)
            | Evidence(_)
            | BeganEpoch(..)
            | Notice::TransferBegan(_)
            | Notice::TransferDone(_) => Some(Event::Notice(id, Box::new(notice.clone()))),
            _ => None,
        });
    }

    pub(super) fn record_fault(&mut self, host: Host, fault: &Fault) {
        let id = self.nodes[host].id;
        self.record(id, || match fault {
            // The stops and starts that follow from these are recorded when they happen.
            Fault::Crash(_)
            | Fault::Stop(_)
            | Fault::CrashAt(..)
            | Fault::CrashPrimary(_)
            | Fault::CrashAll
            | Fault::Restart(_)
            | Fault::RestartAll
            | Fault::Repair(_)
            | Fault::When(..) => None,
            Fault::HealNetwork => Some(Event::Heal(None, "the network heals".into())),
            _ => {
                let is_of_one = fault.replicas().len() == 1;
                let lane = (is_of_one || matches!(fault, Fault::PausePrimary(_))).then_some(id);
                Some(Event::Fault(lane, format!("{fault:?}")))
            }
        });
    }

    pub(super) fn record_note(&mut self, about: Participant, note: impl FnOnce() -> String) {
        if let Some(recording) = &mut self.recording {
            recording.notes.insert(about, note());
        }
    }
}
