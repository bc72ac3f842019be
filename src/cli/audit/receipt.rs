//! `quorate receipt`: verifies receipts offline.

use super::offline::{OfflineArgs, unverified};
use crate::globals::Globals;
use crate::kv::args::{Hex, bytes, parse_hex, text_or_hex};
use crate::{Failure, files};
use clap::{ArgAction, Args, Subcommand};
use quorate_client::verify::{Expectation, Name, ReceiptVerifier, UnexpectedError, VerifyError};
use quorate_config::ClusterFile;
use quorate_core::crypto::ClusterId;
use quorate_core::types::{Digest, Seq};
use quorate_core::wire::Blob;
use quorate_receipt::{CallOptions, ExpectationOptions};
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

/// Verify receipts offline
#[derive(Subcommand)]
#[command(after_help = "Examples:
  quorate receipt verify invoice-7.receipt --cluster cluster.toml --cluster-id $ID
  quorate receipt verify invoice-7.receipt --config client.toml -o json")]
pub enum Command {
    /// Verify a receipt
    ///
    /// Needs only the cluster file and the cluster id, and contacts no replica. State the key and
    /// the value that you expect: a genuine receipt may prove something else than its sender
    /// claims. The output has two parts: what the file proves, and what it does not.
    Verify(Verify),
}

impl Command {
    pub fn run(&self, globals: &Globals) -> Result<(), Failure> {
        match self {
            Command::Verify(command) => command.run(globals),
        }
    }
}

/// Verifies a receipt with only the cluster file and its id.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate put invoice/7 paid --receipt invoice-7.receipt
  quorate receipt verify invoice-7.receipt --cluster cluster.toml --cluster-id $ID \\
      --expect-key invoice/7 --expect-value paid
  quorate history contracts/fee --receipt fee.receipt
  quorate receipt verify fee.receipt --config client.toml \\
      --expect-key contracts/fee --expect-value 120 --expect-consent acme,bolt
  quorate receipt verify transfer.receipt --config client.toml \\
      --expect-call bank/ --expect-code $CODE --expect-party bolt --expect-input 'transfer cora 70'
  quorate get price --receipt price.receipt
  quorate receipt verify price.receipt --config client.toml \\
      --expect-read --expect-key price --expect-value 99

Exits with 4 if the file is not genuine, or does not prove what you expect. That includes the
receipt of a refusal, unless you pass --expect-refusal.")]
pub struct Verify {
    /// File with the receipt
    file: PathBuf,
    #[command(flatten)]
    offline: OfflineArgs,
    /// The cluster file of a cluster that was restored from this one: refuse what that restore has
    /// undone. Get it from the parties, never from the receipt's sender [default: from the
    /// configuration]
    #[arg(long, value_name = "FILE")]
    restored: Option<PathBuf>,
    #[command(flatten)]
    expected: ExpectationArgs,
}

#[derive(Args)]
struct ExpectationArgs {
    /// Require that the operation wrote or deleted this key, or read its history
    #[arg(long, value_name = "KEY")]
    expect_key: Option<OsString>,
    /// The expected key in hexadecimal, for binary keys
    #[arg(long, value_name = "HEX", value_parser = parse_hex, conflicts_with = "expect_key")]
    expect_key_hex: Option<Hex>,
    /// Require that the key got exactly this value
    #[arg(long, value_name = "VALUE")]
    expect_value: Option<OsString>,
    /// Read the expected value from this file, for binary or large values
    #[arg(long, value_name = "FILE", conflicts_with = "expect_value")]
    expect_value_file: Option<PathBuf>,
    /// Require that the operation deleted the key
    #[arg(long)]
    expect_absent: bool,
    /// Require that at least these parties approved the change, in a change request that was
    /// executed
    #[arg(long, value_name = "PARTIES", value_delimiter = ',', action = ArgAction::Set)]
    expect_consent: Option<Vec<Name>>,
    /// In a key's history, require the change at this revision, which later ones may have undone
    /// [default: the key's present state]
    #[arg(long, value_name = "REVISION")]
    expect_revision: Option<u64>,
    /// Require a read instead of a change: the key had the value, or was absent, at the time that
    /// the verdict shows
    #[arg(long)]
    expect_read: bool,
    /// Require that the operation was refused; with --expect-call, that the program refused that call
    #[arg(long)]
    expect_refusal: bool,
    /// Require that the program with this prefix has accepted a call
    #[arg(long, value_name = "PREFIX")]
    expect_call: Option<OsString>,
    /// Require that the call ran the module with this SHA-256
    #[arg(long, value_name = "SHA256")]
    expect_code: Option<Digest>,
    /// Require that this party made the call
    #[arg(long, value_name = "PARTY")]
    expect_party: Option<Name>,
    /// Require that the call had exactly this input
    #[arg(long, value_name = "INPUT")]
    expect_input: Option<OsString>,
    /// Require that the call had exactly this output, or this reason for its refusal
    #[arg(long, value_name = "OUTPUT")]
    expect_output: Option<OsString>,
}

impl ExpectationArgs {
    fn to_expectation(&self) -> Result<Expectation, Failure> {
        let value = match &self.expect_value_file {
            Some(path) => Some(files::read(path)?),
            None => self.expect_value.clone().map(OsString::into_vec),
        };
        let blob = |argument: &Option<OsString>| argument.as_ref().map(bytes).map(Blob::from);
        let options = ExpectationOptions {
            key: text_or_hex(&self.expect_key, &self.expect_key_hex).map(Blob::from),
            value: value.map(Blob::from),
            consent: self.expect_consent.clone(),
            revision: self.expect_revision,
            is_absent: self.expect_absent,
            is_read: self.expect_read,
            is_refusal: self.expect_refusal,
            call: CallOptions {
                prefix: blob(&self.expect_call),
                code: self.expect_code,
                party: self.expect_party.clone(),
                input: blob(&self.expect_input),
                output: blob(&self.expect_output),
            },
        };
        Expectation::try_from(options).map_err(Failure::usage)
    }
}

/// The last batch that a restore has kept, and the cluster file that says so.
struct RestorePoint {
    seq: Seq,
    path: PathBuf,
}

impl RestorePoint {
    /// None unless the file's cluster was restored from `old`.
    fn of(file: ClusterFile, path: PathBuf, old: ClusterId) -> Option<RestorePoint> {
        let origin = file.origin.filter(|origin| origin.cluster == old)?;
        Some(RestorePoint { seq: origin.seq, path })
    }
}

impl Verify {
    pub fn run(&self, globals: &Globals) -> Result<(), Failure> {
        let expected = self.expected.to_expectation()?;
        let genesis = self.offline.genesis(globals)?;
        let restore = self.restore_point(globals, genesis.cluster())?;
        let verifier = ReceiptVerifier::from_genesis(genesis);
        let bytes = files::read(&self.file)?;
        let mut statement =
            verifier.verify(&bytes, &expected).map_err(|error| self.explain(&error))?;
        if let Some(restore) = restore {
            self.require_kept(statement.seq, &restore)?;
            // No epoch proof ends the old cluster's last epoch, and its keys stay on the old disks.
            statement.epoch_end = statement.epoch_end.or(Some(restore.seq));
        }
        globals.output().show(&statement.report_meeting(&expected))
    }

    /// The old cluster does not sign its restore, so anyone can write a file that claims one. Only
    /// the user's own files count, and never `--cluster`, which may come with the receipt.
    fn restore_point(
        &self,
        globals: &Globals,
        old: ClusterId,
    ) -> Result<Option<RestorePoint>, Failure> {
        if let Some(path) = &self.restored {
            let point = RestorePoint::of(ClusterFile::load(path)?, path.clone(), old);
            return point.map(Some).ok_or_else(|| {
                Failure::local(format!(
                    "the cluster of {} was not restored from cluster {}: pass the file of its \
                     direct successor as --restored",
                    files::printable(path),
                    old.0.short()
                ))
            });
        }
        if globals.config_path().is_err() {
            return Ok(None);
        }
        let config = globals.config()?;
        let origin = config.cluster.origin.as_ref();
        if config.cluster.id() != old && origin.is_some_and(|origin| origin.cluster != old) {
            note!(
                "WARNING: your cluster was restored, but not directly from cluster {}. If it descends \
                 from that one, the operation may have been undone: pass the file of the direct \
                 successor as --restored",
                old.0.short()
            );
        }
        Ok(RestorePoint::of(config.cluster, config.cluster_path, old))
    }

    fn require_kept(&self, seq: Seq, restore: &RestorePoint) -> Result<(), Failure> {
        if seq <= restore.seq {
            return Ok(());
        }
        Err(Failure::not_verified(format!(
            "{}: the operation was UNDONE: it has number {seq}, but {} says that the cluster was \
             restored only up to number {}; ask for a receipt of the restored cluster",
            files::printable(&self.file),
            files::printable(&restore.path),
            restore.seq
        )))
    }

    fn explain(&self, error: &VerifyError) -> Failure {
        let advice = match error {
            VerifyError::Unexpected(UnexpectedError::Refused { .. }) => {
                "; to see the refusal, pass only --expect-refusal"
            }
            VerifyError::Unexpected(UnexpectedError::UnknownEnding) => {
                "; look the operation up with 'quorate ledger show'"
            }
            VerifyError::Unexpected(UnexpectedError::NotRead) => {
                "; ask for the receipt of 'quorate get KEY --receipt FILE'"
            }
            VerifyError::Unexpected(UnexpectedError::OnlyRead) => {
                "; to check what the key held, add --expect-read"
            }
            VerifyError::Unexpected(UnexpectedError::NotHistory) => {
                "; ask for the receipt of 'quorate history KEY --receipt FILE'"
            }
            VerifyError::Unexpected(
                UnexpectedError::OtherPresentState | UnexpectedError::NoLastChange,
            ) => "; to check a change that may have been undone, add --expect-revision",
            VerifyError::Unexpected(UnexpectedError::UnknownConsent) => {
                "; ask for the receipt of its last approval, or let the parties consent to it again"
            }
            VerifyError::Unexpected(UnexpectedError::KeysOfCall) => "; pass --expect-call instead",
            VerifyError::Unexpected(_) => "; to see what it proves, omit the --expect options",
            _ => return unverified(&self.file, error),
        };
        Failure::not_verified(format!("{}: {error}{advice}", files::printable(&self.file)))
    }
}
