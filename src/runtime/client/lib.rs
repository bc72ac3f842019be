//! The client of a Quorate cluster. An application needs only this crate and Tokio.
//!
//! The client signs each request, and accepts a result only if enough replicas agree on it. So a
//! faulty replica cannot make it return a wrong value.
//!
//! **Share one client among all your tasks.** It is cheap to clone, and signs concurrent operations
//! together. With hundreds of writers, that is at least three times as fast as a client for each.
//!
//! ```no_run
#![doc = include_str!("examples/greeting.rs")]
//! ```
//!
//! The guide `docs/guides/rust.md` walks through the client, and `examples/job_queue.rs` is a
//! complete application.
//!
//! | to | use |
//! | --- | --- |
//! | connect | [`ClientBuilder`] |
//! | read and write keys | [`KeyValueClient`], [`Items`] |
//! | change several keys atomically | [`Txn`] |
//! | follow changes | [`Watch`] |
//! | learn or prove who changed a key, when, and who agreed | [`KeyValueClient::history`], [`KeyValueClient::history_with_receipt`] |
//! | learn of change requests for your party | [`RequestWatch`] |
//! | consume every executed operation, verified and in order | `Ledger`, with the [feature](#features) `ledger` |
//! | coordinate processes | [`Lease`], [`Lock`], [`Election`] |
//! | prove a write or a value to others | [`Txn::commit_with_receipt`], [`KeyValueClient::get_with_receipt`] |
//! | verify a receipt offline | [`verify`] |
//! | learn which replicas have lied | [`Client::wrong_answers`] |
//! | call another service than the key-value store | [`TypedClient`] |
//!
//! Keys and values are bytes: pass a `&str`, a `String`, a `&[u8]` or a `Vec<u8>`. They come back
//! as [`Bytes`]. Every error prints its problem, its cause and its fix, also if `main` returns it.
//!
//! Any number of requests may be in progress on a client. Dropping a request's future only stops
//! waiting for the result. It does not cancel the request, so the operation may still be executed.
//!
//! Any number of processes may use one configuration at the same time. The only file that a client
//! writes is `cluster.toml`, which it updates when the cluster's membership changes. The client
//! also works if that file is read-only.
//!
//! # Features
//!
//! The feature `ledger` adds `Ledger` and `ClientBuilder::service`. A ledger verifies each batch of
//! operations by executing it again, so the feature also compiles the execution of a replica. You
//! don't need it to work with receipts.
//!
//! # Stability
//!
//! Everything that is documented here follows semantic versioning, and hidden items do not. Results
//! and errors are `non_exhaustive`, so that any release can add a field or a variant.
//!
//! The crate works with any compatible release of Tokio and of its other dependencies, except for
//! the libraries that decide what is valid. It requires exact versions of those: `bincode`,
//! `bincode_derive`, `curve25519-dalek` and `ed25519-zebra`. None of them appears in its API.
//!
//! # Unknown outcomes
//!
//! Before you retry a write that has failed, check [`Error::may_have_taken_effect`]. The usual case
//! is [`Error::Unknown`], which means that the operation may have been executed, or may still be.
//! The client will not report the outcome later.
//!
//! To find out what happened, send an *ordered* read on the same client or one of its clones
//! ([`KeyValueClient::get_ordered`], [`TypedClient::query_ordered`]). If the operation was not
//! executed before that read, it never will be, because the read tells the cluster that the client
//! has finished with it. That holds only once the call has returned its error, so not for a write
//! whose future you have dropped.
//!
//! An ordinary quorum read does not settle the outcome, because the operation might still be
//! executed after the read.
//!
//! A request from another process cannot settle the outcome either. If a process exits with an
//! operation in progress, a faulty replica can have that operation executed much later. Where that
//! matters, write with a [`Txn`] that compares the key's revision, or replace the client's private
//! keys.

#![warn(missing_docs, unreachable_pub)]

mod abuse;
mod builder;
mod callers;
mod client;
mod config;
mod consent;
mod election;
mod error;
mod health;
mod history;
mod items;
mod key_value;
mod known_epochs;
mod lease;
#[cfg(feature = "ledger")]
mod ledger;
#[cfg(feature = "metrics")]
mod metrics;
mod own_id;
mod raw;
mod record;
mod request_watch;
mod results;
mod subscriptions;
mod survey;
mod task;
#[cfg(any(test, feature = "testing"))]
#[allow(missing_docs, reason = "only our own tests use it")]
mod tests;
mod txn;
mod typed;
pub mod verify;
mod watch;
mod writers;

pub use builder::ClientBuilder;
#[doc(no_inline)]
pub use bytes::Bytes;
pub use client::Client;
pub use consent::{ChangeRequest, Edit, RequestStatus};
pub use election::{Election, Leaders};
pub use error::{ConnectError, DisconnectedReplicas, Error, Refusal};
pub use history::{Cause, Change, History};
pub use items::Items;
pub use key_value::KeyValueClient;
pub use lease::{Lease, Lock};
#[cfg(feature = "ledger")]
pub use ledger::{Ledger, LedgerError, LedgerEvent, LedgerOperation};
pub use quorate_config::ConfigError;
pub use quorate_session::ReceiptFailure;
pub use quorate_state::KeyRange;
pub use request_watch::{ChangeRequests, RequestWatch};
pub use results::{Event, Found, Item, Receipted, Written};
#[cfg(any(test, feature = "testing"))]
#[doc(hidden)]
pub use tests::scripted;
pub use txn::{Action, Compare, Txn};
pub use typed::{CallError, TypedClient};
pub use watch::Watch;

/// For Quorate's own command line, gateway and tests. Like all hidden items, it may change in any
/// release.
#[doc(hidden)]
pub mod internal {
    pub use crate::abuse::{Offence, Offences};
    pub use crate::config::ClientConfig;
    pub use crate::health::{await_late_answers, current_epoch, offences, probe, wrong_answers};
    pub use crate::health::{member_connections, missing_quorum, order_probe, request_timeout};
    pub use crate::known_epochs::{KnownEpochs, follow_epochs, learn_current_epoch};
    pub use crate::lease::QueueEntry;
    #[cfg(feature = "ledger")]
    pub use crate::ledger::{Pace, SavedSnapshot, save_snapshot, write_snapshot};
    #[cfg(feature = "metrics")]
    pub use crate::metrics::ReplicaMetrics;
    pub use crate::raw::{
        Executed, RangePage, RangeRead, RawReceipted, ReadMode, Replaced, Requested,
    };
    pub use crate::record::{Field, Record};
    pub use crate::survey::{ClockOffset, NoResponse, Responses, Survey, TraceReader};
    pub use crate::survey::{is_refused, party_bytes};
    pub use crate::writers::Writers;
}
