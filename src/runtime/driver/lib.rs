//! The server around a replica, without sockets, files, clocks or threads of its own.
//!
//! A replica only computes: it takes an input, and returns records to write and messages to send.
//! This crate feeds it and carries those out. The node runs this code on real sockets and files.
//! The simulator runs the same code on simulated ones, and decides from its seed which part runs
//! next.
//!
//! ```text
//! frames ─▶ Server::receive ─▶ inbox ─▶ EventLoop ─▶ Replica
//!             (budgets) │        ▲         │ Step: append, sync, release
//!              requests ▼        │         ├─▶ Disk: log, states, keys
//!                  Server::run_checks ◀────┤ batches
//! frames ◀─ outboxes ◀─┬───────────────────┤
//!                      └─ Server::run_answers
//! ```
//!
//! # Nothing leaves before it is on disk
//!
//! A replica that sends a vote and then forgets it in a crash may contradict itself. So the event
//! loop works in **steps**, one at a time ([`Step`]):
//!
//! 1. It passes all waiting events to the replica, and merges their effects
//!    ([`EventLoop::advance`]).
//! 2. It appends their records to the log, and sends the few messages that depend on none.
//! 3. It syncs the log. Only that yields a [`Durable`](quorate_replica::Durable), without which the
//!    other outputs cannot be taken out of the effects.
//! 4. It releases those outputs: votes, replies, and states to save.
//!
//! Events that arrive during a sync form the next step. So under load, many votes share one sync.
//! If the disk is full, the step waits, and to its peers the replica is down.
//!
//! # No sender can take all the time
//!
//! Any peer or client may be hostile. Each has a bounded queue of its own, which the event loop
//! serves in turn, and a budget of CPU time, which is charged before its signatures are checked.
//! Expensive work, such as checking clients' signatures, making a proof or hashing a checkpoint,
//! runs on other threads.
//!
//! | module | purpose |
//! | --- | --- |
//! | `step` | the order of appends, syncs and outputs (ST-1), on which safety depends |
//! | `signature_cache` | saves a view change from checking signatures again; safety depends on it, too |
//! | `event_loop` | turns events into inputs, and their effects into steps |
//! | `server` | what the event loop shares with connections and workers |
//! | `receive` | decodes and checks the frames of a connection |
//! | `event`, `inbox`, `turns` | waiting events, in a bounded queue for each source |
//! | `budget` | limits the CPU time that each sender may cause |
//! | `pool` | checks clients' signatures on several threads |
//! | `answers` | the worker for answers that would block the event loop |
//! | `outboxes` | encodes and queues outgoing messages |
//! | `limits` | the bounds of all queues |
//! | `platform` | what the caller provides, besides a [`Disk`] |
//!
//! The event loop is a state machine, so its caller can look at the replica, or crash it, between
//! any two stages. Connections and workers are futures that need no particular runtime.

mod answers;
mod budget;
mod event;
mod event_loop;
mod inbox;
mod limits;
mod outboxes;
mod platform;
mod pool;
mod receive;
mod server;
mod signature_cache;
mod step;
mod turns;

pub use event_loop::{EventLoop, Host, LoopProgress, StopError, require_version};
pub use inbox::{Depth, MessageSource};
pub use limits::QueueLimits;
pub use outboxes::{OpenOutbox, Outboxes};
pub use platform::{Platform, Sleep};
pub use quorate_storage::Disk;
pub use receive::ReceiveError;
pub use server::Server;
pub use signature_cache::SignatureCache;
pub use step::{Outlet, Stage, Step};
