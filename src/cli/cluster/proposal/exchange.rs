//! What passes between people: public files, and the digests that they compare.

use crate::{Failure, files};
use quorate_core::hex::{hex, unhex};
use quorate_core::wire::{self, Wire};
use quorate_message::command::MAX_COMMAND_BYTES;
use quorate_message::{AdminRequest, ClientRequest, SignedProposal};
use std::io::IsTerminal;
use std::path::Path;

/// A value that is sent as a text file: a line that names its kind, and its encoding in hexadecimal.
pub trait PublicFile: Wire {
    const KIND: &str;
    /// The command that writes such a file.
    const WRITER: &str;

    fn to_text(&self) -> String {
        format!("quorate {}\n{}\n", Self::KIND, hex(&wire::encode(self)))
    }

    /// Loads the file. The caller verifies its signatures.
    fn load(path: &Path) -> Result<Self, Failure> {
        let text = String::from_utf8(files::read(path)?).unwrap_or_default();
        let bytes = text
            .strip_prefix(&format!("quorate {}", Self::KIND))
            .and_then(|rest| unhex(rest.trim()));
        bytes.and_then(|bytes| wire::decode(&bytes, 2 * MAX_COMMAND_BYTES).ok()).ok_or_else(|| {
            let (path, kind, writer) = (path.display(), Self::KIND, Self::WRITER);
            Failure::not_verified(format!(
                "{path} is no {kind}, or is damaged: pass a file from {writer}"
            ))
        })
    }
}

impl PublicFile for SignedProposal {
    const KIND: &str = "proposal";
    const WRITER: &str = "--save";
}

impl PublicFile for ClientRequest {
    const KIND: &str = "client request";
    const WRITER: &str = "'quorate client new'";
}

impl PublicFile for AdminRequest {
    const KIND: &str = "admin request";
    const WRITER: &str = "'quorate member key --name'";
}

/// The failure for a file with an invalid signature.
pub fn forged(path: &Path) -> Failure {
    Failure::not_verified(format!(
        "{} was changed after it was signed, or is for another cluster: ask its author for the original",
        path.display()
    ))
}

/// Requires that the user has seen what is about to be signed: by passing its digest with `--OPTION`, or by
/// answering on a terminal. Someone else may have chosen what an id or a file stands for.
pub fn confirm(
    shown: &str,
    digest: impl ToString,
    option: &str,
    given: Option<&str>,
) -> Result<(), Failure> {
    match given {
        Some(given) if given == digest.to_string() => return Ok(()),
        Some(_) => {
            return Err(Failure::not_verified(format!(
                "nothing was signed: --{option} differs, so this is not what you have read:\n{shown}"
            )));
        }
        None => note!("{shown}"),
    }
    if !std::io::stdin().is_terminal() {
        return Err(Failure::usage(format!(
            "nothing was signed: read the text above, and confirm it with --{option} and its {option}"
        )));
    }
    note!("Sign this? Compare new keys and fingerprints with their owners first. Type 'yes':");
    let mut answer = String::new();
    match std::io::stdin().read_line(&mut answer) {
        Ok(_) if answer.trim() == "yes" => Ok(()),
        _ => Err(Failure::refused("nothing was signed")),
    }
}
