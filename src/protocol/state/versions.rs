//! How later protocol versions add operations and parameters, without changing what earlier
//! releases do (EP-21).
//!
//! During an upgrade, old and new releases execute the same batches. An old release cannot decode a
//! new operation, while a new one would check its rights, count its work and execute it. So that
//! they cannot differ, a new operation begins with a *mark* that names its version. Every release
//! reads the mark, and refuses the operation in the same way until the cluster has switched. The
//! service does not even see it.

use crate::Denial;
use quorate_core::Frozen;

/// The version that adds the history of keys (HI-1 to HI-5). Each rule of execution that differs
/// from version 3 names this constant.
pub const KEY_HISTORY: Frozen<u16> = 4;

const MARK: Frozen<&[u8; 16]> = b"quorate1 version";

/// The number of parameters that later versions can add.
pub const ADDED_PARAMETERS: Frozen<usize> = 16;

/// The values of the parameters that later versions add. Each is 0 until it is set, which means "as
/// before its version".
///
/// Their places are part of every encoding from the start. So a new parameter changes no cluster's
/// id, and an old release can still decode a proposal that sets it, and refuse that like a new one.
pub type AddedParameters = [u64; ADDED_PARAMETERS];

/// Marks an operation that exists from this protocol version on.
pub fn mark(version: u16, operation: &[u8]) -> Vec<u8> {
    [MARK, &version.to_le_bytes()[..], operation].concat()
}

/// The version and the rest of a marked operation.
pub fn split_mark(operation: &[u8]) -> Option<(u16, &[u8])> {
    let (version, rest) = operation.strip_prefix(MARK)?.split_first_chunk()?;
    Some((u16::from_le_bytes(*version), rest))
}

/// Refuses an operation of a later version than the cluster's.
pub(crate) fn require_version(operation: &[u8], current: u16) -> Result<(), Denial> {
    match split_mark(operation) {
        Some((needed, _)) if needed > current => Err(Denial::NeedsVersion { needed, current }),
        _ => Ok(()),
    }
}
