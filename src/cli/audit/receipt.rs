//! `quorate receipt`: verifies receipts and proofs offline.

use super::evidence::verifier;
use crate::cluster::clients;
use crate::globals::Globals;
use crate::output::Output;
use crate::{Failure, files};
use clap::{Args, Subcommand};
use quorate_core::wire::Blob;
use quorate_session::receipt::{ProvedOperation, SigningKey};
use quorate_session::statement::{self, Statement};
use std::path::{Path, PathBuf};

/// Verify receipts and proofs offline
#[derive(Subcommand)]
#[command(after_help = "Examples:
  quorate receipt verify invoice-7.receipt --cluster demo/config/cluster.toml
  quorate receipt verify invoice-7.proof --cluster demo/config/cluster.toml -o json")]
pub enum Command {
    /// Verify a receipt or a proof
    ///
    /// Needs only the cluster file, and contacts no replica. The output has two parts: what the file
    /// proves, and what it does not. A client's name is proven only if the request was signed with the
    /// key that the cluster file lists for that client.
    Verify(Verify),
}

impl Command {
    pub fn run(&self) -> Result<(), Failure> {
        match self {
            Command::Verify(command) => command.run(),
        }
    }
}

/// Verifies a receipt or the proof of a read with only the cluster file.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate put invoice/7 paid --receipt invoice-7.receipt
  quorate receipt verify invoice-7.receipt --cluster demo/config/cluster.toml
  quorate get invoice/7 --read proved --receipt invoice-7.proof
  quorate receipt verify invoice-7.proof --cluster demo/config/cluster.toml -o json

Exits with 4 if verification fails.")]
pub struct Verify {
    /// File with the receipt or proof
    file: PathBuf,
    /// The cluster file, cluster.toml
    #[arg(long, value_name = "FILE")]
    cluster: PathBuf,
    /// Client configuration used to look up the client's name in the cluster; that name is not proven
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
}

impl Verify {
    pub fn run(&self) -> Result<(), Failure> {
        let verifier = verifier(&self.cluster)?;
        let bytes = files::read(&self.file)?;
        let statement = statement::verify(&verifier, &bytes)
            .map_err(|error| Failure::not_verified(format!("{}: {error}", self.file.display())))?;
        let mut report = statement.report();
        if let (Statement::Executed(receipt), Some(config)) = (&statement, &self.config)
            && let Some(name) = ask_for_name(receipt, config)?
        {
            report = report.with_reported_name(&name);
        }
        self.output.print(&report.to_text(), &report.to_json())
    }
}

/// Asks the cluster for the name of a receipt's client, unless the receipt proves it.
fn ask_for_name(receipt: &ProvedOperation, config: &Path) -> Result<Option<Blob>, Failure> {
    if matches!(receipt.key, SigningKey::Listed(_)) {
        return Ok(None);
    }
    let common = Globals::of(config);
    if common.config()?.cluster.id() != receipt.cluster {
        let message =
            "--config belongs to another cluster: use a client of the cluster in --cluster";
        return Err(Failure::usage(message));
    }
    let found = clients::ask(&common)?.into_iter().find(|(id, _)| *id == receipt.client);
    Ok(found.map(|(_, record)| record.name))
}
