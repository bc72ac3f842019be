//! Answering clients: requests, reads and watches. **A mistake here gives clients a wrong answer.**
//!
//! A client believes no single replica. It counts matching answers, and the number that it needs
//! depends on what it asks.
//!
//! | question | answers needed | why they suffice |
//! | --- | --- | --- |
//! | the result of an ordered request | `f + 1` | One is correct, and executed the agreed order. |
//! | the same, one message delay earlier | a quorum of [`tentative`] replies | They stand for a quorum of commits. |
//! | a read of the latest data | a quorum | One is correct and has waited for the latest write. |
//! | the latest revision | a quorum, which may differ | The same; see `ReplicaResponses` in the client. |
//! | a read at a given revision | `f + 1` | One is correct, and that data never changes. |
//! | the next event of a watch | `f + 1` | One is correct, and events never change. |
//!
//! # Reads
//!
//! Ordering a read would make it linearizable, at the price of three phases and a disk sync.
//! Instead, the client sends it to all replicas, and each answers from its own state
//! ([`on_query`]). But a correct replica may be behind. Suppose that replicas 0, 1 and 2 send
//! commits for a put. A commit is only a vote, and a replica executes the put when it has received
//! three. Replicas 0 and 1 do so, and the client gets its two replies. Now a read goes out. Replica
//! 3 has missed the put, replica 2 has not executed it yet, and replica 1 lies. Three answers would
//! match, and all be stale.
//!
//! The **read barrier** prevents that: a replica answers a read only after it has executed every
//! batch for which it had sent a commit when the read arrived. So replica 2 waits. In general, the
//! quorum that sent commits for a write and the quorum that answers a read share a correct replica,
//! whose answer includes the write. If concurrent writes keep the answers from matching, the client
//! orders the read.
//!
//! # Watches
//!
//! A watch is a **stream** of pages of events from each replica. For each stream, the replica
//! stores only a position and a credit (how many more bytes the client will accept), and makes each
//! page from the history in the state ([`send_pages`]). So a slow client costs no memory, and a
//! client that reconnects continues where it was. A stream needs no read barrier: it may be late,
//! but it never skips an event.
//!
//! # Invariants
//!
//! | invariant | enforced by |
//! | --- | --- |
//! | A read is answered from a state with every write that may have completed before it arrived (RD-3). | [`reads`] |
//! | A replica that cannot trust its state answers no read, and sends no page (RD-5). | [`may_answer_reads`] |
//! | A tentative result follows only from decided batches and own commits of one view (TE-1). | [`tentative`] |
//! | A replica reports that a timer has expired only after it has measured the whole duration (TM-2). | [`agreed_timers`] |
//!
//! `Reads`, `Tentative` and `AgreedTimers` each own their state. They read the replica's core, and
//! cannot change it.
//!
//! | file | contents |
//! | --- | --- |
//! | `clients` | results, sessions and receipts (CL) |
//! | `tentative` | results before their batch is decided (TE) |
//! | `reads` | reads, and when they may be answered (RD) |
//! | `streams` | the pages and credit of watches (RD-8, RD-12) |
//! | `watches` | the streams and reads that wait for a change, by their keys |
//! | `agreed_timers` | measuring and reporting the timers of the service (TM) |
//! | `ledger` | states and executed batches for snapshots and ledgers (LG) |
//!
//! [`on_query`]: reads::Reads::on_query
//! [`send_pages`]: reads::Reads::send_pages
//! [`may_answer_reads`]: crate::core::Core::may_answer_reads

pub(crate) mod agreed_timers;
pub(crate) mod clients;
pub(crate) mod ledger;
pub(crate) mod reads;
mod streams;
pub(crate) mod tentative;
mod watches;
