//! The extension point between the replica and the network.

use quorate_core::crypto::Signer;
use quorate_core::types::Instant;
use quorate_message::{ActiveEpoch, VerifiedPeerMessage};
use quorate_replica::Outgoing;
use std::sync::Arc;

/// Sees all messages of a node, and may change them. By default, it changes none.
pub trait Interceptor: Send + Sync {
    /// Passes a message on to `send`, or others in its place.
    fn on_send(&self, message: Outgoing, send: &mut dyn FnMut(Outgoing)) {
        send(message);
    }

    /// Receives each message of a peer before the replica.
    fn on_receive(&self, _message: &mut VerifiedPeerMessage) {}

    /// Sends delayed messages that are due. The event loop calls this in every step.
    fn on_tick(&self, _now: Instant, _send: &mut dyn FnMut(Outgoing)) {}

    /// Learns the epoch and the signer of votes: at the start, and when another epoch begins. There
    /// is no signer while the replica waits for an epoch that lists its key.
    fn on_epoch(&self, _epoch: &Arc<ActiveEpoch>, _signer: Option<Arc<dyn Signer>>) {}

    /// The time of the next delayed message.
    fn next_deadline(&self) -> Option<Instant> {
        None
    }
}

/// Changes no messages.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Unchanged;

impl Interceptor for Unchanged {}
