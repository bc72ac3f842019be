//! `quorate receipt`: verifies receipts and proofs offline.

use super::offline::OfflineArgs;
use crate::globals::Globals;
use crate::{Failure, files};
use clap::{Args, Subcommand};
use quorate_client::Blob;
use quorate_client::verify::{ProvedOperation, ReceiptVerifier, SigningKey, Statement};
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
    /// proves, and what it does not. A client's name is proven only if the request was signed with the
    /// key that the cluster file lists for that client.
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
    /// If the receipt does not prove the client's name, ask the running cluster for it; needs --config
    #[arg(long)]
    lookup_name: bool,
}

impl Verify {
    pub fn run(&self, globals: &Globals) -> Result<(), Failure> {
        let verifier = ReceiptVerifier::from_genesis(self.offline.genesis(globals)?);
        let bytes = files::read(&self.file)?;
        let statement = verifier
            .verify(&bytes)
            .map_err(|error| Failure::not_verified(format!("{}: {error}", self.file.display())))?;
        let mut report = statement.report();
        if self.lookup_name
            && let Statement::Executed(receipt) = &statement
            && let Some(name) = ask_for_name(receipt, globals)?
        {
            report = report.with_reported_name(&name);
        }
        globals.output().show(&report)
    }
}

/// Asks the cluster for the name of a receipt's client, unless the receipt proves it.
fn ask_for_name(receipt: &ProvedOperation, globals: &Globals) -> Result<Option<Blob>, Failure> {
    if matches!(receipt.key, SigningKey::Listed(_)) {
        return Ok(None);
    }
    if globals.config()?.cluster.id() != receipt.cluster {
        let message =
            "--config belongs to another cluster: use a client of the cluster in --cluster";
        return Err(Failure::usage(message));
    }
    let clients = globals.with_client(async |client| Ok(client.clients().await?))?;
    let found = clients.into_iter().find(|(id, _)| *id == receipt.client);
    Ok(found.map(|(_, record)| record.name))
}
