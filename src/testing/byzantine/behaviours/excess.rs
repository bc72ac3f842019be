//! Valid messages that are meant to cost their recipient memory or time.

use super::numbers::false_number;
use super::{Behaviour, ByzantineReplica, Outbound, OutboundReply};
use quorate_core::crypto::SecretKey;
use quorate_core::types::{Digest, Seq, Timestamp, View};
use quorate_core::wire::{self, List, Wire};
use quorate_message::stream::{Page, StreamedEvent};
use quorate_message::{
    Batch, Checkpoint, Commit, NextKey, PeerMessage, Prepare, StatusMessage, TimerReport, ToClient,
    ViewChange,
};

/// Falsifies one size, count or time in its messages.
pub(super) struct Exaggerator;

impl Behaviour for Exaggerator {
    fn on_send(&mut self, Outbound { sender, message, .. }: Outbound) -> Vec<PeerMessage> {
        // A changed signed message would just be rejected. The mutator signs such messages again.
        let is_unsigned = matches!(
            message,
            PeerMessage::Status(_)
                | PeerMessage::Fetch(_)
                | PeerMessage::Part(..)
                | PeerMessage::NoState(_)
                | PeerMessage::Complaint(_)
                | PeerMessage::Marker(_)
                | PeerMessage::Offer(_)
        );
        vec![if is_unsigned { with_false_number(sender, message) } else { message }]
    }

    fn on_reply(&mut self, Outbound { sender, message, .. }: OutboundReply) -> Vec<ToClient> {
        vec![false_reply(sender, message)]
    }
}

fn false_reply(sender: &mut ByzantineReplica, message: ToClient) -> ToClient {
    match with_false_number(sender, message) {
        ToClient::Receipt(epoch, signed) => {
            ToClient::Receipt(epoch, sender.sign(signed.body).into())
        }
        ToClient::Confirmed(epoch, signed) => ToClient::Confirmed(epoch, sender.sign(signed.body)),
        other => other,
    }
}

/// Changes one number in a message.
///
/// It looks for numbers in the encoding, where they have eight bytes. So it also finds those within
/// results, and those of fields that are added later.
fn with_false_number<T: Wire>(sender: &mut ByzantineReplica, message: T) -> T {
    const ATTEMPTS: usize = 8;
    let correct = wire::encode(&message);
    let numbers =
        correct.windows(8).map(|bytes| u64::from_le_bytes(bytes.try_into().expect("8 bytes")));
    let places: Vec<(usize, u64)> =
        numbers.enumerate().filter(|(_, number)| *number < 1 << 56).collect();
    for _ in 0..ATTEMPTS {
        let Some(&(place, number)) = sender.random.pick(&places) else { break };
        let mut bytes = correct.clone();
        let lie = if number > 0 && sender.random.in_thousand(300) {
            // If the number is the length of a key or value, that key or value grows to match.
            let growth = *sender.random.pick(&[300, 10_000]).expect("there are sizes");
            bytes.splice(place + 8..place + 8, vec![0; growth]);
            number + growth as u64
        } else if sender.random.in_thousand(300) {
            // The maximum may overflow and so be refused, whereas these smaller lies are believed.
            *sender.random.pick(&[100 * number + 1_000, 1 << 62]).expect("there are lies")
        } else {
            false_number(&mut sender.random, number)
        };
        bytes[place..place + 8].copy_from_slice(&lie.to_le_bytes());
        // The number may have been the length of a list, or no number at all.
        if let Ok(changed) = wire::decode(&bytes, wire::MAX_BYTES) {
            return changed;
        }
    }
    message
}

/// Sends replicas and clients many valid messages, each for another place in their memory.
pub(super) struct Stuffer;

/// Statuses and replies that are followed by a flood, per thousand.
const FLOODED: u64 = 100;

/// The messages of each kind in a flood.
const FLOOD: u64 = 12;

/// Now and then, a client gets more than it keeps for a replica whose epoch is not confirmed yet.
const LARGE_FLOOD: u64 = 600;

impl Behaviour for Stuffer {
    fn on_send(&mut self, Outbound { sender, message, .. }: Outbound) -> Vec<PeerMessage> {
        let mut messages = Vec::new();
        if let PeerMessage::Status(status) = &message
            && sender.random.in_thousand(FLOODED)
        {
            for _ in 0..FLOOD {
                messages.extend(useless_messages(sender, status));
            }
        }
        messages.push(message);
        messages
    }

    fn on_reply(&mut self, Outbound { sender, message, .. }: OutboundReply) -> Vec<ToClient> {
        if let ToClient::Page(page) = &message {
            return (1..=FLOOD).map(|pages| ToClient::Page(invented_page(page, pages))).collect();
        }
        if !sender.random.in_thousand(FLOODED) || message.result_bytes() > 1_000 {
            return vec![message];
        }
        let count = if sender.random.in_thousand(100) { LARGE_FLOOD } else { FLOOD };
        (0..count).map(|_| false_reply(sender, message.clone())).collect()
    }
}

/// One message of each kind that a replica keeps, about a place in or near the window.
fn useless_messages(sender: &mut ByzantineReplica, status: &StatusMessage) -> Vec<PeerMessage> {
    let parameters = sender.epoch.parameters;
    let random = &mut sender.random;
    let view = View(status.view.0.saturating_add(random.below(2) * random.below(50)));
    let seq = status.stable.plus(random.between(1, 2 * parameters.window));
    let checkpoint = status.stable.plus(parameters.checkpoint_interval * random.between(1, 30));
    let number = random.any();
    let digest = Digest::of(&number.to_le_bytes());

    let by = sender.id;
    let identity = sender.identity.key();
    let replaces = sender.signer.key();
    let key = SecretKey::from_seed(&digest.0).public();
    let ended = vec![(number, Seq(number))].into();
    let later = View(view.0.saturating_add(1));
    vec![
        PeerMessage::Prepare(sender.sign(Prepare { view, seq, digest, by })),
        PeerMessage::Commit(sender.sign(Commit { view, seq, digest, by })),
        PeerMessage::Checkpoint(sender.sign(Checkpoint { seq: checkpoint, digest, by })),
        PeerMessage::ViewChange(sender.sign(ViewChange {
            view: later,
            by,
            stable: None,
            prepared: List::default(),
        })),
        PeerMessage::NextKey(sender.sign(NextKey {
            replica: by,
            identity,
            replaces,
            key,
            disk_was_lost: false,
        })),
        PeerMessage::TimerReport(sender.sign(TimerReport {
            replica: by,
            identity,
            ended,
            future_time: None,
        })),
        PeerMessage::Batch(Batch::new(Timestamp(number), Vec::new())),
    ]
}

/// A page that goes on from the same position with ever more events, which nobody will confirm.
fn invented_page(true_page: &Page, pages: u64) -> Page {
    let event = |index: u64| {
        let revision = true_page.from.through.saturating_add(1 + index);
        (revision, StreamedEvent::Digest(Digest::default(), 200))
    };
    Page {
        events: (0..2 * pages).map(event).collect(),
        through: true_page.from.through,
        ..true_page.clone()
    }
}
