//! The bounds of a server's queues, and the sizes from which work moves to other threads (LI-1).

use quorate_core::types::Span;
use quorate_link::Capacity;

/// Nodes use the constants below. The simulator also draws small limits, so that its loads reach them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct QueueLimits {
    /// Events after which a step takes no further round from the inbox.
    pub step_events: usize,
    /// Bytes of results after which a step takes no further input. The outboxes are bounded; the
    /// effects that a step collects are not.
    pub step_result_bytes: usize,
    /// Waiting messages of one source.
    pub inbox: Capacity,
    /// Waiting bytes of all clients together; one larger message is allowed.
    pub inbox_client_bytes: usize,
    /// The outbox of a client's process.
    pub process_outbox: Capacity,
    /// Bytes in all outboxes of a client. Above it, the connection with the fullest one is closed.
    pub client_outbox_bytes: usize,
    /// Waiting answers for one replica, or for all processes of one client. Further ones are
    /// dropped; the recipient asks again, or asks another replica.
    pub waiting_answers: usize,
    /// Maximum bytes of a message that its connection decodes itself. Decoding a larger message is
    /// long work (LI-2), and so is checking more signed bytes than this.
    pub inline_bytes: usize,
    /// Maximum signatures of a message that is checked together with others. Checking a message
    /// with more signatures is long work.
    pub inline_signatures: usize,
    /// The work on clients' signatures that the event loop does itself, instead of waking a thread
    /// of the pool.
    pub inline_checks: Span,
    /// Signatures that a thread of the pool checks at once. A larger job would hardly make each
    /// signature cheaper.
    pub job_signatures: usize,
    /// Whether a peer's connection checks that peer's signatures, instead of the event loop. If the
    /// connection runs on a thread of its own, that thread is awake anyway. Otherwise it is cheaper
    /// to check a step's votes together.
    pub connections_check_votes: bool,
}

impl QueueLimits {
    pub const DEFAULT: QueueLimits = QueueLimits {
        step_events: 512,
        step_result_bytes: 8 << 20,
        inbox: Capacity { frames: 1_024, bytes: 16 << 20 },
        inbox_client_bytes: 64 << 20,
        process_outbox: Capacity::CLIENT,
        client_outbox_bytes: 64 << 20,
        waiting_answers: 1_024,
        inline_bytes: 64 << 10,
        inline_signatures: 32,
        inline_checks: Span::microseconds(60),
        job_signatures: 64,
        connections_check_votes: true,
    };

    /// Without a spare core, a thread of the pool mostly displaces the event loop, and its small
    /// jobs cost more for each signature. So the pool only gets work that would hold up the votes.
    pub const FEW_CORES: QueueLimits = QueueLimits {
        inline_checks: Span::milliseconds(2),
        connections_check_votes: false,
        ..QueueLimits::DEFAULT
    };
}
