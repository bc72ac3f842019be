//! The extension points for test clusters.

use quorate_core::crypto::Signer;
use quorate_core::types::Instant;
use quorate_message::ActiveEpoch;
use quorate_net::node_status::NodeStatus;
use quorate_replica::{Input, Outgoing, Replica};
use std::sync::Arc;

/// Sees all messages of a node, and may change them. By default, it changes none.
pub trait Interceptor: Send + Sync {
    /// Passes a message on to `send`, or others in its place.
    fn on_send(&self, message: Outgoing, send: &mut dyn FnMut(Outgoing)) {
        send(message);
    }

    /// Sees each input before the replica, and may replace it.
    fn on_input(&self, _replica: &Replica, _now: Instant, _input: &mut Input) {}

    /// Sends the delayed messages that are due, and returns the delayed inputs that are. The event
    /// loop calls this in every step.
    fn on_tick(&self, _now: Instant, _send: &mut dyn FnMut(Outgoing)) -> Vec<Input> {
        Vec::new()
    }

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

/// Looks at a replica after each of its steps. A node with an inspector also publishes its status
/// after each step.
pub trait Inspector: Send + Sync {
    /// Runs on the event loop, when the messages of a step have left.
    fn on_step(&self, replica: &Replica, status: &NodeStatus);

    /// Answers a request to the admin address with JSON, if the path is one of its own.
    fn page(&self, path: &str) -> Option<String>;
}
