//! Request files for new keys, and the confirmation that precedes a signature.

use crate::output::is_confirmed;
use crate::{Failure, files};
use clap::Args;
use quorate_core::types::Digest;
use serde::Serialize;
use std::fmt;
use std::io::IsTerminal;
use std::path::Path;

/// The result of each `new` command.
#[derive(Serialize)]
pub struct NewRequest {
    file: String,
    fingerprint: String,
    /// None for a key in ssh-agent.
    key_directory: Option<String>,
    /// The only cluster that accepts the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster: Option<Digest>,
}

impl NewRequest {
    pub fn new(file: &str, fingerprint: impl ToString, directory: &Path) -> NewRequest {
        let key_directory = Some(directory.join(quorate_config::paths::KEYS).display().to_string());
        NewRequest { key_directory, ..NewRequest::of_agent(file, fingerprint) }
    }

    pub fn of_agent(file: &str, fingerprint: impl ToString) -> NewRequest {
        let file = file.into();
        let fingerprint = fingerprint.to_string();
        NewRequest { file, fingerprint, key_directory: None, cluster: None }
    }
}

impl fmt::Display for NewRequest {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "Wrote {}: public keys, signed by their owner.", self.file)?;
        writeln!(out, "Fingerprint: {}", self.fingerprint)?;
        match &self.key_directory {
            Some(directory) => {
                writeln!(out, "The private keys are in {directory}. Keep them secret.")
            }
            None => writeln!(
                out,
                "The private key stays in ssh-agent: pass its .pub file as --admin-key."
            ),
        }
    }
}

/// Fails before any key is created, if its request file cannot be created. An older request is
/// replaced.
pub fn require_writable(file: &str) -> Result<(), Failure> {
    if Path::new(file).exists() { Ok(()) } else { files::require_new(file.as_ref()) }
}

#[derive(Args, Clone)]
pub struct Fingerprint {
    /// The file's fingerprint, which you should get from its author over a channel that you trust;
    /// if omitted, the command asks you to confirm the fingerprint
    #[arg(long)]
    fingerprint: Option<String>,
}

impl Fingerprint {
    /// Anyone who carried the file could have swapped it, and there may be no other approver.
    pub fn confirm(&self, shown: &str, actual: impl ToString) -> Result<(), Failure> {
        confirm(shown, actual, "fingerprint", self.fingerprint.as_deref())
    }
}

/// Requires that the user has seen what is about to be signed: by passing its digest with
/// `--OPTION`, or by answering on a terminal. Someone else may have chosen what an id or a file
/// stands for.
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
                "nothing was signed, because --{option} does not match the text below. Unless you \
                 have mistyped it, this is not what you have checked, so compare the {option} with \
                 its author:\n{shown}"
            )));
        }
        None => note!("{shown}"),
    }
    if !std::io::stdin().is_terminal() {
        return Err(Failure::usage(format!(
            "nothing was signed, because there is no terminal on which to ask you: check the text \
             above, and repeat the command with its {option} in --{option}"
        )));
    }
    if is_confirmed("Sign this? Compare new keys and fingerprints with their owners first.") {
        Ok(())
    } else {
        Err(Failure::refused("nothing was signed"))
    }
}
