//! Missing, repeated, excessive and random messages.

use super::{ByzantineReplica, Outbound};
use quorate_core::types::{Digest, Instant, Nonce, ReplicaId, Seq, View};
use quorate_core::wire;
use quorate_message::{Fetch, PeerMessage, Prepare, SlotStatus, StatusMessage};
use quorate_state::tree::Path;

pub(super) fn silent(_: Outbound) -> Vec<PeerMessage> {
    vec![]
}

pub(super) fn selective(Outbound { sender, to, message }: Outbound) -> Vec<PeerMessage> {
    if sender.is_in_first_half(to) { vec![message] } else { vec![] }
}

pub(super) fn repeat(Outbound { sender, message, .. }: Outbound) -> Vec<PeerMessage> {
    let mut messages = vec![message.clone(), message.clone(), message];
    messages.extend(sender.random.pick(&sender.sent).cloned());
    messages
}

pub(super) fn flood(Outbound { sender, message, .. }: Outbound) -> Vec<PeerMessage> {
    if !matches!(message, PeerMessage::Status(_)) {
        return vec![message];
    }
    let mut messages = vec![message];
    for _ in 0..20 {
        let seq = Seq(sender.random.below(50));
        messages.push(PeerMessage::Fetch(any_fetch(sender, seq)));
        messages.push(PeerMessage::StartQuery(Nonce(seq.0)));
    }
    messages
}

fn any_fetch(sender: &mut ByzantineReplica, seq: Seq) -> Fetch {
    match sender.random.below(6) {
        0 => Fetch::Decided(seq),
        1 => Fetch::Stable(seq),
        2 => Fetch::Part(seq, Path::root(), None, u32::MAX),
        3 => Fetch::Batch(Digest::of(&seq.0.to_le_bytes())),
        4 => Fetch::Proposal(View(seq.0 / 8), seq),
        _ => Fetch::NewView(View(seq.0)),
    }
}

pub(super) fn swap(Outbound { sender, message, .. }: Outbound) -> Vec<PeerMessage> {
    if sender.random.in_thousand(100) {
        vec![sender.random.pick(&sender.sent).cloned().unwrap_or(message)]
    } else {
        vec![message]
    }
}

/// Adds random messages, and messages with changed bytes that can still be decoded.
pub(super) fn garble(Outbound { sender, message, .. }: Outbound) -> Vec<PeerMessage> {
    let mut messages = vec![message.clone()];
    if sender.random.in_thousand(300) {
        messages.extend(with_bytes_changed(sender, &message));
    }
    if sender.random.in_thousand(100) {
        messages.push(noise(sender));
    }
    messages
}

fn with_bytes_changed(sender: &mut ByzantineReplica, message: &PeerMessage) -> Option<PeerMessage> {
    let mut bytes = wire::encode(message);
    for _ in 0..sender.random.between(1, 3) {
        let index = usize::try_from(sender.random.below(bytes.len() as u64)).unwrap_or(0);
        let bit = sender.random.below(8);
        if let Some(byte) = bytes.get_mut(index) {
            *byte ^= 1 << bit;
        }
    }
    wire::decode(&bytes, wire::MAX_BYTES).ok()
}

fn any_digest(sender: &mut ByzantineReplica) -> Digest {
    Digest::of(&sender.random.any().to_le_bytes())
}

/// A number that is small, close to an overflow, or random.
fn any_number(sender: &mut ByzantineReplica) -> u64 {
    match sender.random.below(4) {
        0 => sender.random.below(40),
        1 => u64::MAX - sender.random.below(3),
        2 => u64::MAX / 2 - 1 + sender.random.below(3),
        _ => sender.random.any(),
    }
}

fn noise(sender: &mut ByzantineReplica) -> PeerMessage {
    let view = View(any_number(sender));
    let seq = Seq(any_number(sender));
    let digest = any_digest(sender);
    match sender.random.below(8) {
        0 => PeerMessage::Fetch(any_fetch(sender, seq)),
        1 => PeerMessage::NoState(seq),
        2 => PeerMessage::StartQuery(Nonce(seq.0)),
        3 => PeerMessage::Fetch(Fetch::NewView(view)),
        4 => {
            let count = sender.random.below(64);
            let kinds = [
                SlotStatus::Empty,
                SlotStatus::Proposed,
                SlotStatus::Prepared,
                SlotStatus::Decided,
            ];
            let slots = (0..count)
                .map(|_| *sender.random.pick(&kinds).unwrap_or(&SlotStatus::Empty))
                .collect();
            let executed = Seq(any_number(sender));
            let view_changes = (0..count / 8).map(|id| ReplicaId(id as u16)).collect();
            PeerMessage::Status(StatusMessage {
                view,
                active: sender.random.in_thousand(500),
                votes: true,
                stable: seq,
                executed,
                slots,
                view_changes,
                declines: sender.random.in_thousand(500),
                has_much_to_save: sender.random.in_thousand(500),
                sent: Instant(any_number(sender)),
                markers: (0..count / 8)
                    .map(|id| (ReplicaId(id as u16), Instant(any_number(sender))))
                    .collect(),
            })
        }
        5 => PeerMessage::Complaint(view),
        _ => {
            let by = ReplicaId(u16::try_from(sender.random.below(12)).unwrap_or(0));
            PeerMessage::Prepare(sender.sign(Prepare { view, seq, digest, by }))
        }
    }
}
