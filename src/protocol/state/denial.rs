//! Why the replica refused an operation on behalf of the service.

use super::tree::KeyRange;
use bincode::{Decode, Encode};
use quorate_core::types::Span;

/// Why an operation has no result from the service.
///
/// A denial is stored as the operation's result, so its encoding is part of the checkpoint digest.
/// Its message is not, and may differ between releases.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode, thiserror::Error)]
#[non_exhaustive]
pub enum Denial {
    /// The client does not exist, or was revoked.
    #[error("the cluster does not list this client: ask the operator to add its key")]
    Unlisted,
    /// The client lacks the right to these keys (CM-4).
    #[error(
        "permission denied: the client has no right to {} {}; see 'quorate client list'",
        if *is_write { "write" } else { "read" },
        describe_keys(keys)
    )]
    Forbidden {
        /// The first keys of the operation that the client's rights do not cover.
        keys: KeyRange,
        /// Whether the operation writes the keys.
        is_write: bool,
    },
    /// The client exceeded its maximum rate, or its share of the replicas' work (WK-2).
    #[error("rate limit exceeded; retry in {} ms", retry_after.0.div_ceil(1_000))]
    RateLimited {
        /// How long the client must wait, in agreed time.
        retry_after: Span,
    },
    /// The query is too large.
    #[error("the query has {bytes} bytes, but the limit is {limit}: split it")]
    QueryTooLarge {
        /// The size of the query.
        bytes: u64,
        /// The maximum.
        limit: u64,
    },
    /// The result is too large. Unlike with all other denials, the operation took effect.
    #[error(
        "the operation was executed, but its result has {bytes} bytes and the limit is {limit}: \
         ask for less, or raise 'result_bytes'"
    )]
    ResultTooLarge {
        /// The size of the result.
        bytes: u64,
        /// The maximum.
        limit: u64,
    },
    /// The operation or query reached the cap of work (WK-1).
    #[error(
        "the request reads or changes too much for its cap of {cap} of work: split it. Writes of a \
         client with all rights have a higher cap, which 'quorate config set operation_work' raises"
    )]
    TooMuchWork {
        /// The cap, as the time of the nominal core.
        cap: Span,
    },
    /// The operation belongs to a later protocol version than the cluster's (EP-21).
    #[error(
        "the operation needs protocol version {needed}, but the cluster uses version {current}: its \
         administrators must switch first, with 'quorate config set protocol_version={needed}'"
    )]
    NeedsVersion {
        /// The version that has added the operation.
        needed: u16,
        /// The version of the cluster.
        current: u16,
    },
}

fn describe_keys(keys: &KeyRange) -> String {
    let from = keys.from.escape_ascii();
    match &keys.until {
        _ if keys.is_single() => format!("the key \"{from}\""),
        Some(_) if *keys == KeyRange::prefix(&keys.from) => format!("all keys under \"{from}\""),
        Some(until) => format!("all keys from \"{from}\" up to \"{}\"", until.escape_ascii()),
        None => format!("all keys from \"{from}\" on"),
    }
}
