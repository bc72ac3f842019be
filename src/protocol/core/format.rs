//! Tells the protocol version of a file before anything else in it is decoded (EP-15).
//!
//! A file of another version does not decode, or its signatures do not match. Without this check, a
//! genuine file would be reported as damaged or forged.
//!
//! Most files begin with a header line that names their kind and their version, such as
//! `quorate receipt 3`. TOML files and ledgers have the version in a field, and report it with the
//! same error.

use crate::wire::{self, Malformed, Wire};
use std::ops::RangeInclusive;

/// The protocol version that has last changed the formats of files. Headers name it, also in a
/// cluster of a later version, so that earlier releases can still read them (EP-22).
pub const VERSION: u16 = 3;

/// The protocol versions that this binary supports (EP-15).
pub const SUPPORTED_VERSIONS: RangeInclusive<u16> = VERSION..=4;

/// No header line is longer.
pub const MAX_HEADER_BYTES: usize = 64;

/// A kind of file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Format {
    Cluster,
    Party,
    /// A snapshot, or a segment of a ledger.
    Ledger,
    Base,
    Receipt,
    Evidence,
    Proposal,
    ClientRequest,
    MemberRequest,
    AdminRequest,
}

/// A file has a protocol version that this binary does not read. The file may be valid.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "this {} has protocol version {found}, but this binary cannot read it: another release wrote \
     it. Use that release",
    format.name()
)]
pub struct VersionError {
    pub format: Format,
    pub found: u16,
}

/// Why a file of the expected kind cannot be decoded.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DecodeError {
    Version(VersionError),
    Malformed(Malformed),
}

impl Format {
    /// Its name in a header line, and in messages.
    pub fn name(self) -> &'static str {
        match self {
            Format::Cluster => "cluster file",
            Format::Party => "party file",
            Format::Ledger => "snapshot or ledger",
            Format::Base => "base",
            Format::Receipt => "receipt",
            Format::Evidence => "evidence",
            Format::Proposal => "proposal",
            Format::ClientRequest => "client request",
            Format::MemberRequest => "member request",
            Format::AdminRequest => "admin request",
        }
    }

    /// The first line of a new file.
    pub fn header(self) -> String {
        format!("quorate {} {VERSION}\n", self.name())
    }

    /// Returns the bytes after the header line, or `None` if the file does not begin with a header
    /// of this kind.
    pub fn strip_header(self, file: &[u8]) -> Result<Option<&[u8]>, VersionError> {
        let Some((version, content)) = self.split_header(file) else { return Ok(None) };
        self.require_version(version)?;
        Ok(Some(content))
    }

    /// Decodes the one value after the header line. `None` if the file does not begin with a header
    /// of this kind.
    pub fn decode<T: Wire>(self, file: &[u8]) -> Option<Result<T, DecodeError>> {
        Some(match self.strip_header(file).transpose()? {
            Ok(content) => wire::decode(content, wire::MAX_BYTES).map_err(DecodeError::Malformed),
            Err(error) => Err(DecodeError::Version(error)),
        })
    }

    /// Refuses a version that a file of this kind has declared, unless this binary reads it.
    pub fn require_version(self, found: u16) -> Result<(), VersionError> {
        if found == VERSION { Ok(()) } else { Err(VersionError { format: self, found }) }
    }

    fn split_header(self, file: &[u8]) -> Option<(u16, &[u8])> {
        let rest = file.strip_prefix(b"quorate ")?.strip_prefix(self.name().as_bytes())?;
        let rest = rest.strip_prefix(b" ")?;
        let end = rest.iter().take(MAX_HEADER_BYTES).position(|byte| *byte == b'\n')?;
        let mut digits = str::from_utf8(&rest[..end]).ok()?;
        if self.is_text() {
            // Mail programs change the ends of lines.
            digits = digits.trim_end();
        }
        // Each version has one spelling, so a binary file has only one encoding.
        let version = digits.parse().ok().filter(|version: &u16| version.to_string() == digits)?;
        Some((version, &rest[end + 1..]))
    }

    /// Whether the header line is followed by hexadecimal text.
    fn is_text(self) -> bool {
        use Format::{AdminRequest, ClientRequest, MemberRequest, Proposal};
        matches!(self, Proposal | ClientRequest | MemberRequest | AdminRequest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused_version(format: Format, file: &[u8]) -> Option<u16> {
        format.strip_header(file).err().map(|error| error.found)
    }

    #[test]
    fn content_follows_the_header() {
        let file = Format::Receipt.header() + "\ncontent";
        assert_eq!(Format::Receipt.strip_header(file.as_bytes()), Ok(Some(&b"\ncontent"[..])));
        assert_eq!(Format::Evidence.strip_header(file.as_bytes()), Ok(None));
    }

    #[test]
    fn other_versions_are_named_whatever_follows() {
        assert_eq!(refused_version(Format::Base, b"quorate base 1\n"), Some(1));
        assert_eq!(refused_version(Format::Receipt, b"quorate receipt 300\n?"), Some(300));
    }

    #[test]
    fn damaged_header_names_no_version() {
        for rest in ["", " ", " 2", "!2\n", " 02\n", " +2\n", " 2\r\n", " 65538\n"] {
            let file = format!("quorate receipt{rest}");
            assert_eq!(Format::Receipt.strip_header(file.as_bytes()), Ok(None), "{file:?}");
        }
    }

    #[test]
    fn text_file_may_have_other_line_ends() {
        let content = Format::Proposal.strip_header(b"quorate proposal 3\r\n00\r\n");
        assert_eq!(content, Ok(Some(&b"00\r\n"[..])));
    }
}
