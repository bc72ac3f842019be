//! `quorate receipt`: verifies receipts and proofs offline.

use super::offline::{OfflineArgs, unverified};
use crate::globals::Globals;
use crate::{Failure, files};
use clap::{Args, Subcommand};
use quorate_client::verify::ReceiptVerifier;
use std::path::PathBuf;

/// Verify receipts and proofs offline
#[derive(Subcommand)]
#[command(after_help = "Examples:
  quorate receipt verify invoice-7.receipt --cluster cluster.toml
  quorate receipt verify invoice-7.proof --cluster cluster.toml -o json")]
pub enum Command {
    /// Verify a receipt or a proof
    ///
    /// Needs only the cluster file, and contacts no replica. The output has two parts: what the file
    /// proves, and what it does not.
    Verify(Verify),
}

impl Command {
    pub fn run(&self, globals: &Globals) -> Result<(), Failure> {
        match self {
            Command::Verify(command) => command.run(globals),
        }
    }
}

/// Verifies a receipt or the proof of a read with only the cluster file.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate put invoice/7 paid --receipt invoice-7.receipt
  quorate receipt verify invoice-7.receipt --cluster cluster.toml
  quorate get invoice/7 --read proved --receipt invoice-7.proof
  quorate receipt verify invoice-7.proof --cluster cluster.toml -o json

Exits with 4 if verification fails.")]
pub struct Verify {
    /// File with the receipt or proof
    file: PathBuf,
    #[command(flatten)]
    offline: OfflineArgs,
}

impl Verify {
    pub fn run(&self, globals: &Globals) -> Result<(), Failure> {
        let verifier = ReceiptVerifier::from_genesis(self.offline.genesis(globals)?);
        let bytes = files::read(&self.file)?;
        let statement = verifier.verify(&bytes).map_err(|error| unverified(&self.file, &error))?;
        globals.output().show(&statement.report())
    }
}
