//! False checkpoints and state transfers.

use super::numbers::false_number;
use super::{Behaviour, Outbound};
use quorate_core::types::{Digest, Seq};
use quorate_core::wire::Blob;
use quorate_message::PeerMessage;
use quorate_state::Tree;
use quorate_state::tree::{Part, Path};
use std::collections::BTreeMap;

pub(super) fn send_wrong_digests(Outbound { sender, to, message }: Outbound) -> Vec<PeerMessage> {
    match message {
        PeerMessage::Checkpoint(mut vote) => {
            vote.body.digest = Digest::of(&to.0.to_le_bytes());
            vec![PeerMessage::Checkpoint(sender.sign(vote.body))]
        }
        other => vec![other],
    }
}

pub(super) fn send_common_wrong_digest(
    Outbound { sender, message, .. }: Outbound,
) -> Vec<PeerMessage> {
    match message {
        PeerMessage::Checkpoint(mut vote) => {
            vote.body.digest = sender.collusion().false_digest(vote.body.digest);
            vec![PeerMessage::Checkpoint(sender.sign(vote.body))]
        }
        other => vec![other],
    }
}

pub(super) fn withhold(Outbound { message, .. }: Outbound) -> Vec<PeerMessage> {
    match message {
        PeerMessage::Checkpoint(_) | PeerMessage::Stable(_) => vec![],
        other => vec![other],
    }
}

/// A part of an unrelated state.
fn poisoned(salt: u64) -> Option<Part> {
    let mut tree = Tree::new();
    tree.put(&salt.to_be_bytes(), Blob::from("poison"), Seq(1));
    tree.part(&Path::root(), 1 << 16)
}

pub(super) fn poison(Outbound { sender, message, .. }: Outbound) -> Vec<PeerMessage> {
    match message {
        PeerMessage::Part(seq, path, _) => {
            let part = poisoned(sender.random.any());
            part.map(|part| PeerMessage::Part(seq, path, part)).into_iter().collect()
        }
        other => vec![other],
    }
}

/// Answers each fetch of a part with its first version, under the requested number.
#[derive(Default)]
pub(super) struct Ager {
    first: BTreeMap<Path, Part>,
}

/// Maximum number of remembered parts.
const MAX_OLD_PARTS: usize = 256;

impl Behaviour for Ager {
    fn on_send(&mut self, Outbound { message, .. }: Outbound) -> Vec<PeerMessage> {
        match message {
            PeerMessage::Part(seq, path, part) => {
                if self.first.len() < MAX_OLD_PARTS {
                    self.first.entry(path.clone()).or_insert_with(|| part.clone());
                }
                let part = self.first.get(&path).cloned().unwrap_or(part);
                vec![PeerMessage::Part(seq, path, part)]
            }
            other => vec![other],
        }
    }
}

pub(super) fn flood(Outbound { message, .. }: Outbound) -> Vec<PeerMessage> {
    match message {
        PeerMessage::Part(seq, path, _) => {
            let parts = (0..30).filter_map(poisoned);
            parts.map(|part| PeerMessage::Part(seq, path.clone(), part)).collect()
        }
        other => vec![other],
    }
}

pub(super) fn deny(Outbound { sender, message, .. }: Outbound) -> Vec<PeerMessage> {
    match message {
        PeerMessage::Part(seq, ..) => vec![PeerMessage::NoState(seq)],
        PeerMessage::Decided(..) | PeerMessage::Batch(_) => vec![],
        PeerMessage::Status(mut status) if sender.random.in_thousand(300) => {
            status.stable.0 = false_number(&mut sender.random, status.stable.0);
            status.executed.0 = false_number(&mut sender.random, status.executed.0);
            vec![PeerMessage::Status(status)]
        }
        PeerMessage::Status(mut status) => {
            status.stable = status.stable.plus(1_000);
            status.executed = status.executed.plus(1_000);
            vec![PeerMessage::Status(status)]
        }
        other => vec![other],
    }
}
