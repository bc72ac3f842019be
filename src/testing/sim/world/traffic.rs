//! Counts the bytes that correct replicas send each other on connections, and those that were
//! needed.
//!
//! A process needs each batch, part of a state and relayed request once, from anyone. It needs any
//! other message once from each sender, and every status and marker.

use super::network::Packet;
use super::{Host, World};
use quorate_core::types::{Digest, ReplicaId};
use quorate_core::wire;
use quorate_message::PeerMessage;

impl World {
    pub(super) fn count_traffic(&mut self, from: Host, to: ReplicaId, packet: &Packet) {
        let sender = Some(self.nodes[from].id);
        let bytes = packet.frame.len();
        let Some(node) = self.nodes.get_mut(usize::from(to.0)) else { return };
        let mut need =
            |sender, digest, bytes| usize::from(node.was_sent.insert((sender, digest))) * bytes;
        let needed = match &packet.message {
            PeerMessage::Status(_) | PeerMessage::Marker(_) => bytes,
            PeerMessage::Propose(_, Some(batch))
            | PeerMessage::Decided(_, Some(batch))
            | PeerMessage::Batch(batch) => {
                let head = &packet.frame[..bytes - wire::size(batch)];
                need(sender, Digest::of(head), head.len())
                    + need(None, batch.digest(), bytes - head.len())
            }
            PeerMessage::Part(..) | PeerMessage::Relay(_) => {
                need(None, Digest::of(&packet.frame), bytes)
            }
            _ => need(sender, Digest::of(&packet.frame), bytes),
        };
        self.coverage.add("bytes sent", bytes as u64);
        self.coverage.add("bytes needed", needed as u64);
    }
}
