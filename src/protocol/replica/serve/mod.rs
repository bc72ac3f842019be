//! Answering clients. **A mistake here gives clients a wrong answer.**
//!
//! # Invariants
//!
//! - A read is answered only from a state that contains every write that may have completed
//!   before the read arrived (RD).
//! - A replica reports the end of a timer only after it has measured the whole duration (TM-2).
//!
//! | file | contents |
//! | --- | --- |
//! | `clients` | requests and receipts (CL) |
//! | `reads` | reads, and when they may be answered (RD) |
//! | `streams` | the pages and credit of watches (RD-8, RD-12) |
//! | `watches` | the streams and reads that wait for a change, by their keys |
//! | `agreed_timers` | measuring and reporting the timers of the service (TM) |
//! | `ledger` | states and executed batches for snapshots and ledgers (LG) |
//! | `deferred` | responses that another thread prepares |

pub(crate) mod agreed_timers;
pub(crate) mod clients;
pub(crate) mod deferred;
pub(crate) mod ledger;
pub(crate) mod reads;
mod streams;
mod watches;
