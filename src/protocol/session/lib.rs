//! The client side of the protocol: sends requests, and decides which answers to accept.
//!
//! Programs use `quorate-client`: connections to all replicas and a task that
//! drives a session. [`Session`] is the protocol itself, as pure as the
//! replica: the caller passes in the time and the messages, and takes out what to send. It
//! uses no socket, clock, thread or randomness.
//!
//! # Accepting answers
//!
//! Up to `f` of the `3f + 1` replicas may lie, so one answer means nothing. A **weak quorum**, `W`,
//! is `f + 1` replicas: two of four, of which one is correct. A **quorum**, `Q`, is `2f + 1`: three
//! of four, which share a correct replica with every other quorum. So `W` answers prove that
//! something is true. To learn that it is also the latest takes `Q` answers, and replicas that
//! answer only after executing all that they have voted to commit.
//!
//! - *Operations* (RP-1): `W` replicas report the same operation digest, result and sequence
//!   number. One of them is correct. The reported view may differ.
//! - *Quorum reads* (RD-2): `Q` replicas report the same result, last changed at the same
//!   sequence number.
//! - *Reads at a revision* (RD-9): `W` replicas report the same result, which never changes.
//! - *The latest revision* (RD-10): `Q` replicas answer, perhaps differently. See
//!   [`ReplicaResponses`].
//! - *Watches* (RD-8): the streams of `W` replicas have the same next event, or none up to a
//!   revision.
//!
//! Each replica counts once. For an operation its latest reply counts, by sequence number: a
//! correct replica may see the operation refused for lack of room, and executed later. For a
//! quorum read its first answer counts.
//!
//! # Several callers
//!
//! Operations wait in one queue (`queue.rs`) until they are signed. Those of
//! [`Session::submit_shared`] are combined into bundles there, and `pacing.rs` decides how long a
//! bundle waits for further callers. Each caller has a ticket, and gets its own outcome.
//!
//! # Retries and unknown outcomes
//!
//! A request goes to the primary first (NC-1), then to all replicas. It is repeated only where it
//! was lost. At the caller's deadline its outcome becomes [`TicketOutcome::Unknown`], never a
//! failure: it may still be executed. The session keeps asking at its slowest interval. It reports
//! a later outcome under the same ticket, until the caller [abandons](Session::abandon) the ticket.
//!
//! An open number blocks the acknowledgement of all higher ones, so the window fills up in the
//! end. Abandoning the ticket lets the session acknowledge past it. Once
//! [`Session::acknowledged`] has passed the number and a later request was executed, the
//! abandoned operation was executed before that request or never will be. To find out which,
//! submit a read with [`Session::submit_settling`], which waits until it can acknowledge that number.
//!
//! # Refused operations
//!
//! - *No room* (the stored results are full): the session signs the operation
//!   again under the same number, with a newer acknowledgement. A new number could execute it
//!   twice, because the old signed request still exists. A bundle refused half-way is executed
//!   in several pieces, in order, perhaps with other operations in between.
//! - *Session expired* (CL-13): all sent operations have an unknown outcome, and are never signed
//!   again. The others continue in a new session.
//! - *Client not listed*: the outcome is unknown, because the operation may have been executed
//!   before the client was removed. The wait ends at once. So it does when `Q` replicas send
//!   the same [refusal](quorate_message::ToClient::Refused); fewer may be behind or faulty.
//!
//! # Receipts
//!
//! A [receipt](quorate_receipt::Receipt) proves that an operation was executed (CL-11). After
//! [`Session::submit_with_receipts`] the session asks all replicas to sign the outcome, until
//! it has `Q` signatures for each operation. Replicas can sign only results that they still
//! store, so the session does not acknowledge the bundle before that. It gives the receipts up
//! if the caller abandons the bundle, at the deadline, or if the bundle's own results leave no
//! room for the rest of it. The operations stay executed. `quorate-receipt` verifies them.
//!
//! # Epochs
//!
//! Receipts name the epoch in which the replicas signed them. The session knows the keys of epoch 0
//! from the genesis, and follows the proofs of later epochs (EP-9). Saved receipts contain these
//! epoch proofs.
//!
//! # Sessions
//!
//! A client repeats its requests, and any replica can replay them. Yet each operation must be
//! executed at most once. So each process numbers its operations, and the replicated state has a
//! **session** for it, with the results of the executed numbers. A repeated number gets the stored
//! result. Each request also *acknowledges* the numbers whose results the process has, and the
//! replicas then delete those. A process may be at most `client_window` numbers ahead of its
//! acknowledgement (CL-4).
//!
//! Processes exit without notice, so the state evicts the least recently used sessions. A replay of
//! an evicted session's request must not create it again, or it would be executed a second time.
//! Remembering all evicted sessions would defeat the eviction. Instead, each session is named after
//! a recent sequence number, `valid_from`, and the state keeps one number for each client: its
//! **floor**, the highest `valid_from` that it has evicted. If a session valid from 500 is evicted,
//! no session valid from 500 or earlier can be created any more (CL-14).
//!
//! So before its first request, after an expiry and after an idle time, a process asks the replicas
//! for a `valid_from` (CL-16). With [`Session::stay_ready`], it does so in advance. Its numbers
//! continue across sessions, and it stores nothing on disk.

mod answers;
mod arrivals;
mod confirmation;
mod delivery;
mod epochs;
pub mod lease;
pub mod mirror;
mod new_session;
pub mod outcome;
mod output;
mod pacing;
mod queue;
mod reads;
mod receipt_collection;
mod requests;
mod session;
mod settings;
mod tally;
mod views;
mod watches;
mod wrong_answers;

#[cfg(test)]
mod tests;

pub use outcome::{
    Done, ReadFailure, ReadResponse, ReadSource, ReceiptFailure, Recipient, ReplicaResponses,
    SubmitError, Ticket, TicketOutcome,
};
pub use output::MAX_OUTGOING;
pub use queue::{MAX_WAITING_BYTES, MAX_WAITING_OPERATIONS};
pub use reads::{MAX_READS, Query};
pub use session::{MAX_OUTCOMES, Session, Setup};
pub use settings::ClientSettings;
pub use watches::{MAX_WATCHES, WatchId, WatchProgress};
pub use wrong_answers::WrongAnswers;
