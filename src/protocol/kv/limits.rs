//! The limits of the store. A client with all rights has higher ones, most of which are parameters
//! of the cluster.

use crate::LeaseId;
use bincode::{Decode, Encode};
use quorate_core::Frozen;
use quorate_core::types::Span;

/// Maximum bytes of a key.
pub const MAX_KEY_BYTES: Frozen<usize> = 4 << 10;

/// Maximum bytes of a key that a client without all rights writes. Long keys can make the tree deep
/// for everyone.
pub const LIMITED_KEY_BYTES: Frozen<usize> = 1_000;

/// Maximum bytes of a value that a client without all rights writes.
pub const LIMITED_VALUE_BYTES: Frozen<usize> = 1 << 20;

/// Maximum leases of a client without all rights.
pub const LIMITED_LEASES: Frozen<u64> = 10_000;

/// The longest time to live for a client without all rights. After such a client is revoked, its
/// leases can live on for this long.
pub const LIMITED_TTL: Frozen<Span> = Span::seconds(24 * 3_600);

/// The longest time to live, as in etcd.
pub const MAX_TTL: Frozen<Span> = Span::seconds(9_000_000_000);

/// Bytes of a result that are reserved for everything but one value.
pub const RESULT_OVERHEAD_BYTES: Frozen<u64> = 64 << 10;

/// Maximum bytes of a value that a client with all rights writes. It must fit into a result.
pub fn max_value_bytes(result_bytes: u64) -> usize {
    let fitting = result_bytes.saturating_sub(RESULT_OVERHEAD_BYTES);
    usize::try_from(fitting).unwrap_or(usize::MAX).max(LIMITED_VALUE_BYTES)
}

/// A limit that an operation exceeds. `max` is that of its client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, thiserror::Error)]
pub enum LimitError {
    /// The bytes of a key.
    #[error("the key has {bytes} bytes, but the limit is {max}: {}", key_advice(*max))]
    Key {
        /// The length of the key.
        bytes: u64,
        /// The limit.
        max: u64,
    },
    /// The bytes of a value.
    #[error(
        "the value has {bytes} bytes, but the limit is {max}: split it. A client with all rights \
         has a higher limit, which 'quorate config set result_bytes' raises"
    )]
    Value {
        /// The length of the value.
        bytes: u64,
        /// The limit.
        max: u64,
    },
    /// The bytes of all items that an operation returns.
    #[error(
        "the result would exceed {max} bytes: read the keys in pages, or raise the limit with \
         'quorate config set result_bytes'"
    )]
    Result {
        /// The limit.
        max: u64,
    },
    /// The leases of all clients.
    #[error(
        "the cluster has room for {max} leases, and a client without all rights gets no more than \
         are free: revoke some, or raise the limit with 'quorate config set leases'"
    )]
    Leases {
        /// The limit.
        max: u64,
    },
    /// The leases of a client without all rights.
    #[error(
        "a client without all rights may have {max} leases: revoke some, or give it all rights \
         with 'quorate client rights'"
    )]
    ClientLeases {
        /// The limit.
        max: u64,
    },
    /// The work of a lease's expiry.
    #[error(
        "the keys of the lease {lease} could take more than {max} to expire: use several leases. A \
         client with all rights has a higher limit, which 'quorate config set operation_work' raises \
         up to 6 s"
    )]
    LeaseWeight {
        /// The lease.
        lease: LeaseId,
        /// The limit, as the time of the nominal core.
        max: Span,
    },
    /// The time to live of a lease.
    #[error(
        "the TTL of the lease exceeds {max}: renew a shorter lease, or give the client all rights \
         with 'quorate client rights'"
    )]
    LeaseTtl {
        /// The limit.
        max: Span,
    },
}

fn key_advice(max: u64) -> &'static str {
    if max < MAX_KEY_BYTES as u64 {
        "shorten it, or give the client all rights with 'quorate client rights'"
    } else {
        "shorten it; no setting raises this limit"
    }
}

impl LimitError {
    /// The name of the limit, for logs and metrics.
    pub fn name(&self) -> &'static str {
        match self {
            LimitError::Key { .. } => "key_bytes",
            LimitError::Value { .. } => "value_bytes",
            LimitError::Result { .. } => "result_bytes",
            LimitError::Leases { .. } => "leases",
            LimitError::ClientLeases { .. } => "client_leases",
            LimitError::LeaseWeight { .. } => "lease_weight",
            LimitError::LeaseTtl { .. } => "lease_ttl",
        }
    }

    pub(crate) fn require_key(key: &[u8], max: usize) -> Result<(), LimitError> {
        let bytes = key.len() as u64;
        let max = max as u64;
        if bytes <= max { Ok(()) } else { Err(LimitError::Key { bytes, max }) }
    }

    pub(crate) fn require_value(value: &[u8], max: usize) -> Result<(), LimitError> {
        let bytes = value.len() as u64;
        let max = max as u64;
        if bytes <= max { Ok(()) } else { Err(LimitError::Value { bytes, max }) }
    }
}
