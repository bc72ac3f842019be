//! The protocol versions that this binary supports (EP-15). `docs/reference/compatibility.md` says
//! what a version covers.

use quorate_core::Frozen;

pub use quorate_core::format::SUPPORTED_VERSIONS as SUPPORTED;

/// The highest supported version. New clusters get it.
pub const LATEST: u16 = *SUPPORTED.end();

/// The first protocol version that compresses new-view messages by sending each distinct signature
/// only once (TR-6).
pub(crate) const PACKED_NEW_VIEWS: Frozen<u16> = 4;
