//! What the gateway decides, as state machines without sockets, clocks, locks or tasks.
//!
//! An application believes its gateway completely. What can go wrong there is mostly a matter of
//! order: a page that arrives after a compaction, or a caller that gives up just as it gets a lock.
//! A test can produce any such order only if the decisions do not depend on a runtime.
//!
//! ```text
//!            Call ─▶ ┌─────────┐ ─▶ Question
//! methods            │ Machine │                tasks ── cluster
//!          Answer ◀─ └─────────┘ ◀─ Reply, time
//! ```
//!
//! The [`Machine`] consists of **actors**: one for each call in progress, for each feed, and so on.
//! An actor has at most one open question and one timer. A new one replaces the earlier one, and
//! both end with the actor. So a late reply can never reach a later stage, or a successor.
//!
//! | module | decides |
//! | --- | --- |
//! | `checks` | when to ask for the latest revision, and which reads may use the result |
//! | `feeds` | which changes to follow and keep, and whom they concern |
//! | `mirror` | which data to keep a copy of, and when that may answer. **Begin here.** |
//! | `reads` | where a read gets its keys |
//! | `lists` | how many pages are read from the cluster at once |
//! | `subscriptions` | how a watch in the cluster outlasts failures, and gets large previous values |
//! | `watches` | what a stream of watches is sent, and when |
//! | `locks` | who leads a lock or an election, and when a key leaves its queue |
//! | `health` | whether there is a quorum or a stall, and how calls end in an outage |
//! | `retry` | when a request is repeated that was above the client's rate |
//! | `access` | who may call. It needs no cluster, and has machines of its own |
//!
//! Plain writes and leases have no state in the gateway, so they pass the machine by. The `tests`
//! drive all machines with random inputs, and compare them with the documentation.

pub(crate) mod access;
mod checks;
mod context;
mod feeds;
pub(crate) mod health;
mod highest_revision;
mod interface;
mod lists;
mod locks;
mod machine;
mod mirror;
mod reads;
pub(crate) mod retry;
mod subscriptions;
#[cfg(test)]
mod tests;
mod transitions;
mod turns;
mod watches;

pub(crate) use feeds::Change;
pub(crate) use highest_revision::Answered;
pub(crate) use interface::{
    Answer, Call, CallId, Limits, Output, Page, Question, Reply, Ticket, Topic,
};
pub(crate) use machine::Machine;
pub(crate) use reads::{RangeAnswer, ReadKind, select};

use quorate_core::types::Span;

/// Pause after a failure.
const PAUSE: Span = Span::milliseconds(200);
