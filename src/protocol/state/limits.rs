//! The limits of clients' requests, and the reasons to refuse an operation.

use super::versions::AddedParameters;
use super::{Denial, RawService};
use bincode::{Decode, Encode};
use quorate_core::Frozen;
use quorate_core::types::Span;

/// Room for a value of 1.5 MiB, which is etcd's largest request.
pub(super) const DEFAULT_RESULT_BYTES: Frozen<u64> = (1_536 + 64) << 10;

/// The limits for clients' requests. They are part of the state, because they affect execution.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct RequestLimits {
    /// Maximum sessions of a client (CL-15).
    pub sessions: u64,
    /// Maximum bytes of results stored for a session (CL-8).
    pub kept_bytes: u64,
    /// Maximum bytes of a result. An operation is executed only if a result of this size can be
    /// stored.
    pub result_bytes: u64,
    /// Maximum bytes of a query.
    pub operation_bytes: u64,
    /// Maximum bytes of the service's data.
    pub data_bytes: u64,
    /// The percentage of `data_bytes` that makes up the quota of each party (CM-12).
    pub party_percent: u64,
    /// Bytes of earlier versions of the data, above which the oldest are deleted.
    pub history_bytes: u64,
    /// The cap of work for a client with all rights, as the time of the nominal core (WK-1).
    pub operation_work: Span,
    /// Maximum leases of all clients.
    pub leases: u64,
    /// The protocol version, which decides what operations exist.
    pub protocol_version: u16,
    /// The parameters that later versions have added.
    pub added_parameters: AddedParameters,
}

/// The bytes in the quota of each party (CM-12).
pub fn party_bytes(data_bytes: u64, party_percent: u64) -> u64 {
    let bytes = u128::from(data_bytes) * u128::from(party_percent) / 100;
    bytes.try_into().unwrap_or(u64::MAX)
}

impl RequestLimits {
    /// Replaces a result above the limit by a refusal.
    pub(super) fn bounded(&self, result: Vec<u8>, service: &dyn RawService) -> Vec<u8> {
        let bytes = result.len() as u64;
        let limit = self.result_bytes;
        if bytes <= limit {
            return result;
        }
        let mut refusal = service.refusal(Denial::ResultTooLarge { bytes, limit });
        refusal.truncate(usize::try_from(limit).unwrap_or(usize::MAX));
        refusal
    }
}

impl Default for RequestLimits {
    fn default() -> RequestLimits {
        RequestLimits {
            sessions: 1_024,
            kept_bytes: 5 << 20,
            result_bytes: DEFAULT_RESULT_BYTES,
            operation_bytes: (2 << 20) + (64 << 10),
            data_bytes: 2 << 30,
            party_percent: 25,
            history_bytes: 512 << 20,
            operation_work: Span::seconds(2),
            leases: 200_000,
            protocol_version: *quorate_core::format::SUPPORTED_VERSIONS.end(),
            added_parameters: AddedParameters::default(),
        }
    }
}

/// Why an operation was not executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode, thiserror::Error)]
pub enum SessionRefusal {
    /// The client is not listed, or not with the key that has signed the request.
    #[error(
        "the cluster does not list this signing key for this client: its keys were replaced or \
         revoked, or its file names another client's key; see 'quorate client list'"
    )]
    Unlisted,
    /// The results stored for the session leave no room for another one.
    #[error(
        "{bytes} bytes of results are stored, and another result could exceed the limit of \
         {limit}: acknowledge replies before sending more"
    )]
    TooMuchKept {
        /// The stored bytes.
        bytes: u64,
        /// The maximum.
        limit: u64,
    },
    /// The session or the number has expired (CL-14, CL-15). The operation may have been executed
    /// before.
    #[error(
        "the session expired, because other processes of this client needed its place: use fewer \
         processes per client, or raise client_sessions or client_kept_bytes"
    )]
    Expired,
}
