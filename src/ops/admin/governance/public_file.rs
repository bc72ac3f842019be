//! The public files that pass between people: proposals, and requests for new keys.

use quorate_config::regular;
use quorate_core::crypto::{Check, ClusterId, Ed25519, Scheme};
use quorate_core::format::{Format, VersionError};
use quorate_core::hex::{hex, unhex};
use quorate_core::wire::{self, Wire};
use quorate_message::command::MAX_COMMAND_BYTES;
use quorate_message::{AdminRequest, ClientRequest, ReplicaRequest, SignedProposal};
use std::path::{Path, PathBuf};

const MAX_FILE_BYTES: u64 = 64 << 20;

#[derive(Debug, thiserror::Error)]
pub enum PublicFileError {
    #[error("cannot read {0} ({1}): check the path and the permissions")]
    Read(PathBuf, std::io::Error),
    #[error("{0}: {1}")]
    Version(PathBuf, VersionError),
    #[error("{path} is no {kind}, or is damaged: pass a file from {writer}")]
    Malformed { path: PathBuf, kind: &'static str, writer: &'static str },
    #[error(
        "{0} was changed after it was signed, or is for another cluster: ask its author for the original"
    )]
    Forged(PathBuf),
}

/// A value that is sent as a text file: a line that names its kind and version, and its encoding in
/// hexadecimal.
pub trait PublicFile: Wire {
    const FORMAT: Format;
    /// The command that writes such a file.
    const WRITER: &str;

    fn to_text(&self) -> String {
        format!("{}{}\n", Self::FORMAT.header(), hex(&wire::encode(self)))
    }

    /// The signatures that must be valid. None if the value is malformed.
    fn signatures(&self, cluster: &ClusterId) -> Option<Vec<Check>>;

    /// Whether the file's first line names this kind, in any version.
    fn is_kind_of(path: &Path) -> bool {
        regular::read(path, MAX_FILE_BYTES)
            .is_ok_and(|bytes| Self::FORMAT.strip_header(&bytes) != Ok(None))
    }

    /// Loads the file, and verifies its signatures.
    fn load(path: &Path, cluster: &ClusterId) -> Result<Self, PublicFileError> {
        let bytes = regular::read(path, MAX_FILE_BYTES)
            .map_err(|error| PublicFileError::Read(path.into(), error))?;
        let content = Self::FORMAT
            .strip_header(&bytes)
            .map_err(|error| PublicFileError::Version(path.into(), error))?;
        let value: Self = content
            .and_then(|content| unhex(str::from_utf8(content).ok()?.trim()))
            .and_then(|bytes| wire::decode(&bytes, 2 * MAX_COMMAND_BYTES).ok())
            .ok_or_else(|| PublicFileError::Malformed {
                path: path.into(),
                kind: Self::FORMAT.name(),
                writer: Self::WRITER,
            })?;
        let is_valid = value.signatures(cluster).is_some_and(|checks| Ed25519.verify_all(&checks));
        is_valid.then_some(value).ok_or_else(|| PublicFileError::Forged(path.into()))
    }
}

impl PublicFile for SignedProposal {
    const FORMAT: Format = Format::Proposal;
    const WRITER: &str = "--save";

    fn signatures(&self, cluster: &ClusterId) -> Option<Vec<Check>> {
        self.checks(cluster).ok()
    }
}

impl PublicFile for ClientRequest {
    const FORMAT: Format = Format::ClientRequest;
    const WRITER: &str = "'quorate client new'";

    fn signatures(&self, cluster: &ClusterId) -> Option<Vec<Check>> {
        Some(self.checks(cluster))
    }
}

impl PublicFile for ReplicaRequest {
    const FORMAT: Format = Format::MemberRequest;
    const WRITER: &str = "'quorate member new'";

    fn signatures(&self, cluster: &ClusterId) -> Option<Vec<Check>> {
        Some(self.checks(cluster))
    }
}

impl PublicFile for AdminRequest {
    const FORMAT: Format = Format::AdminRequest;
    const WRITER: &str = "'quorate party new-key'";

    fn signatures(&self, _: &ClusterId) -> Option<Vec<Check>> {
        Some(self.checks())
    }
}
