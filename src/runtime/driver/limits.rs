//! The bounds of a server's queues, and the sizes from which work moves to other threads (LI-1).

use quorate_link::Room;

/// Nodes use the defaults. The simulator also draws small limits, so that its loads reach them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct QueueLimits {
    /// Events after which a step takes no further round from the inbox.
    pub step_events: usize,
    /// Bytes of results after which a step takes no further input. The outboxes are bounded; the
    /// effects that a step collects are not.
    pub step_result_bytes: usize,
    /// Waiting messages of one source.
    pub inbox: Room,
    /// Waiting bytes of all clients together; one larger message is allowed.
    pub inbox_client_bytes: usize,
    /// The outbox of a client's process.
    pub process_outbox: Room,
    /// Bytes in all outboxes of a client. Above it, the connection with the fullest one is closed.
    pub client_outbox_bytes: usize,
    /// Waiting answers for one replica, or for all processes of one client. Further ones are
    /// dropped; the recipient asks again, or asks another replica.
    pub waiting_answers: usize,
    /// Bytes of a message that its connection decodes. Other threads decode larger ones.
    pub inline_bytes: usize,
    /// Signatures of a message that the event loop checks. More would make its steps too long.
    pub inline_signatures: usize,
    /// Signatures in batches that the event loop checks. For so few, waking the worker would take
    /// as long.
    pub inline_batch_signatures: usize,
}

impl QueueLimits {
    pub const DEFAULT: QueueLimits = QueueLimits {
        step_events: 512,
        step_result_bytes: 8 << 20,
        inbox: Room { frames: 1_024, bytes: 16 << 20 },
        inbox_client_bytes: 64 << 20,
        process_outbox: Room::CLIENT,
        client_outbox_bytes: 64 << 20,
        waiting_answers: 1_024,
        inline_bytes: 64 << 10,
        inline_signatures: 32,
        inline_batch_signatures: 16,
    };
}
