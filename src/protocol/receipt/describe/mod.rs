//! Turns operations, results and messages into the [`Fields`](crate::Fields) of a report.
//!
//! These functions destructure exhaustively, without `..` and without wildcard arms. As a result, a
//! new field or variant of an operation does not compile until the report shows it.

pub(crate) mod commands;
pub(crate) mod evidence;
pub(crate) mod executed;
pub(crate) mod history;
pub(crate) mod operations;
mod policies;
