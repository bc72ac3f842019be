//! The parameters of a cluster. Each is declared once, in this file. The cluster file with its
//! comments, the parser for `NAME=VALUE`, proposals and receipts all take the list from
//! [`Parameter::all`].

mod by_name;
mod limits;

pub use by_name::{Assignment, Parameter, ParameterChange, ParameterError, ParameterValue};
pub use limits::PART_BYTES;

use super::version;
use bincode::{Decode, Encode};
use by_name::Field;
use quorate_core::types::Span;
use quorate_state::versions::AddedParameters;

macro_rules! parameters {
    ($(#[doc = $about:literal] $name:ident: $kind:ident($type:ty) = $default:expr,)*) => {
        /// Protocol parameters that must be equal on all replicas.
        ///
        /// Settings that may differ between replicas are in `ReplicaSettings`.
        #[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
        pub struct Parameters {
            $(#[doc = $about] pub $name: $type,)*
            /// The parameters that later protocol versions add.
            pub added: AddedParameters,
        }

        impl Default for Parameters {
            fn default() -> Parameters {
                Parameters { $($name: $default,)* added: AddedParameters::default() }
            }
        }

        impl Parameter {
            const ORIGINAL: &[Parameter] = &[$(Parameter {
                name: stringify!($name),
                about: $about.trim_ascii(),
                since: 0,
                field: |parameters| Field::$kind(&mut parameters.$name),
            },)*];
        }
    };
}

impl Parameters {
    /// The parameters that a new cluster gets.
    ///
    /// [`Parameters::default`] is what a cluster file means if it omits a parameter. Those values
    /// can never change, because the cluster's id covers them, so better values go here.
    pub fn recommended() -> Parameters {
        Parameters {
            // A process completes at most this many operations in a round trip, which limits a
            // distant gateway. Each may get two replies, and a process's outbox holds 4,096.
            client_window: 2_048,
            // The results of a whole window must fit beside two of the largest (CL-8).
            client_kept_bytes: 6 << 20,
            ..Parameters::default()
        }
    }
}

impl Parameter {
    /// The parameters that later protocol versions have added. Each is stored in its own reserved
    /// slot of `AddedParameters`, so that all releases encode the parameters alike (EP-21).
    const ADDED: &[Parameter] = &[];

    /// The parameters of all versions that this process supports.
    pub fn all() -> impl Iterator<Item = Parameter> {
        Parameter::of_version(version::LATEST)
    }

    pub fn of_version(version: u16) -> impl Iterator<Item = Parameter> {
        let all = Parameter::ORIGINAL.iter().chain(Parameter::ADDED).copied();
        all.filter(move |parameter| parameter.since <= version)
    }
}

// The parameters are encoded in this order, and every cluster's id is a hash of that encoding. The
// list must therefore never change: add any new parameter to `Parameter::ADDED` instead.
parameters! {
    /// Version of messages, rules and the state. A binary may support several.
    protocol_version: Version(u16) = version::LATEST,
    /// Number of batches between two checkpoints (`K`).
    checkpoint_interval: Count(u64) = 128,
    /// Maximum batches in progress above the stable checkpoint (`L`); two checkpoint intervals to 4096.
    window: Count(u64) = 512,
    /// Maximum items in a batch.
    batch_items: Count(u64) = 512,
    /// Maximum bytes of a batch.
    batch_bytes: Size(u64) = 4 << 20,
    /// Maximum operations in a request. A client signs them together.
    bundle_operations: Count(u64) = 256,
    /// Maximum bytes of all operations in a request.
    bundle_bytes: Size(u64) = 2 << 20,
    /// Maximum unacknowledged operations of a client's session (CL-4).
    client_window: Count(u64) = 512,
    /// Maximum bytes of results stored for a session until it acknowledges them (CL-8).
    client_kept_bytes: Size(u64) = 5 << 20,
    /// Maximum sessions of a client, one per process. The least recently used one is evicted (CL-15).
    client_sessions: Count(u64) = 1_024,
    /// Maximum bytes of one result. A client with all rights may write values of 64 KiB less.
    result_bytes: Size(u64) = (1_536 + 64) << 10,
    /// Maximum bytes of all keys and values.
    data_bytes: Size(u64) = 2 << 30,
    /// Percentage of `data_bytes` for all clients of a party together; one with all rights and no quota is exempt (CM-12).
    party_percent: Count(u64) = 25,
    /// Bytes of earlier values, above which the oldest are deleted.
    history_bytes: Size(u64) = 512 << 20,
    /// Maximum leases of all clients.
    leases: Count(u64) = 200_000,
    /// Cap on the work of one operation of a client with all rights (WK-1); 100 ms to 10 s.
    operation_work: Duration(Span) = Span::seconds(2),
    /// Maximum difference between the clocks of the primary and a backup (NC-6).
    time_tolerance: Duration(Span) = Span::seconds(10),
    /// Minimum time between two recoveries of the same replica from a lost disk (EP-6).
    recovery_spacing: Duration(Span) = Span::seconds(600),
}

/// The parameters that a cluster adopts in order to renew its voting keys.
///
/// Replicas get new voting keys with each epoch, but only a change can end an epoch. So this makes
/// the smallest change that there is: it adds a millisecond to `recovery_spacing`, or takes that
/// millisecond away again.
pub fn for_key_renewal(current: Parameters) -> Parameters {
    let step = Span::milliseconds(1).0;
    let spacing = current.recovery_spacing.0;
    let is_odd = (spacing / step) % 2 == 1;
    let moved = if is_odd { spacing - step } else { spacing.saturating_add(step) };
    Parameters { recovery_spacing: Span(moved), ..current }
}
