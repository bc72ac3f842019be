//! `quorate receipt`: verifies receipts offline.

use super::offline::{ConsentArgs, OfflineArgs, RestoredArgs, unverified};
use crate::globals::Globals;
use crate::kv::args::{Hex, parse_hex, text_or_hex};
use crate::{Failure, files};
use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand};
use quorate_client::verify::ReceiptVerifier;
use quorate_core::name::Name;
use quorate_core::types::Span;
use quorate_core::wire::Blob;
use quorate_receipt::{Question, QuestionKind, QuestionOptions};
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

/// Verify receipts offline
///
/// A receipt is a file, signed by the replicas, that proves an operation and its result to a third
/// party. To get one, pass --receipt to a command such as 'quorate put' or 'quorate history'.
#[derive(Subcommand)]
#[command(after_help = "Examples:
  quorate receipt verify fee.receipt --cluster cluster.toml --cluster-id $ID \\
      --question state --key contracts/fee --max-age 90s")]
pub enum Command {
    /// Check that a receipt answers your question
    ///
    /// Needs only the cluster file and the cluster id, and contacts no replica. Use --question to
    /// say what you want to know, because even a genuine receipt may not prove what its sender
    /// claims. The first line of the output is the answer, and the output also says what remains
    /// unproven.
    ///
    /// Where an option below ends with names in parentheses, it applies to those questions.
    Verify(Verify),
}

impl Command {
    pub fn run(&self, globals: &Globals) -> Result<(), Failure> {
        match self {
            Command::Verify(command) => command.run(globals),
        }
    }
}

#[derive(Args)]
#[command(after_help = "Examples:
  quorate receipt verify fee.receipt --cluster cluster.toml --cluster-id $ID \\
      --question state --key contracts/fee --consent-of acme,bolt,cora --needed 2 --max-age 90s
  quorate receipt verify invoice-7.receipt --config client.toml \\
      --question change --key invoice/7 --value paid --by-party acme

Exits with 4 if the receipt is not genuine, or does not prove what you ask.")]
pub struct Verify {
    /// File with the receipt
    file: PathBuf,
    #[command(flatten)]
    offline: OfflineArgs,
    #[command(flatten)]
    restored: RestoredArgs,
    /// Also print all that the receipt contains
    #[arg(long)]
    details: bool,
    #[command(flatten, next_help_heading = "The question")]
    question: QuestionArgs,
}

#[derive(Args)]
struct QuestionArgs {
    /// What you want to know
    #[arg(long, value_parser = question_parser())]
    question: Option<QuestionKind>,
    /// The key (state, change, history)
    #[arg(long)]
    key: Option<OsString>,
    /// The key in hexadecimal, for binary keys
    #[arg(long, value_name = "HEX", value_parser = parse_hex, conflicts_with = "key")]
    key_hex: Option<Hex>,
    /// Require exactly this value (change; optional for state)
    #[arg(long)]
    value: Option<OsString>,
    /// Read the value from this file, for binary or large values
    #[arg(long, value_name = "FILE", conflicts_with = "value")]
    value_file: Option<PathBuf>,
    /// Require that the key did not exist (state), or that it was deleted (change)
    #[arg(long)]
    absent: bool,
    #[command(flatten)]
    consent: ConsentArgs,
    /// Require that this party made the change, or sent the refused operation
    #[arg(long, value_name = "PARTY")]
    by_party: Option<Name>,
    /// Require that the receipt is at most this old, e.g. 90s (needed for state and history)
    #[arg(long, value_name = "DURATION")]
    max_age: Option<Span>,
    /// Require that the change has this revision (change)
    #[arg(long)]
    revision: Option<u64>,
}

fn question_parser() -> impl TypedValueParser<Value = QuestionKind> {
    let values = QuestionKind::ALL.map(|kind| PossibleValue::new(kind.name()).help(kind.about()));
    PossibleValuesParser::new(values).try_map(|name| name.parse::<QuestionKind>())
}

impl QuestionArgs {
    fn to_question(&self) -> Result<Question, Failure> {
        let kind = self.question.ok_or_else(missing_question)?;
        let value = match &self.value_file {
            Some(path) => Some(files::read(path)?),
            None => self.value.clone().map(OsString::into_vec),
        };
        let options = QuestionOptions {
            key: text_or_hex(&self.key, &self.key_hex).map(Blob::from),
            value: value.map(Blob::from),
            is_absent: self.absent,
            consent: self.consent.consent_of.clone(),
            needed: self.consent.needed,
            party: self.by_party.clone(),
            revision: self.revision,
            max_age: self.max_age.map(Into::into),
        };
        options.into_question(kind).map_err(Failure::usage)
    }
}

fn missing_question() -> Failure {
    let mut message = "say what you want to know, by adding one of these:".to_owned();
    for kind in QuestionKind::ALL {
        message += &format!("\n  --question {:<11}{}", kind.name(), kind.about());
    }
    Failure::usage(message)
}

impl Verify {
    pub fn run(&self, globals: &Globals) -> Result<(), Failure> {
        let question = self.question.to_question()?;
        let genesis = self.offline.genesis(globals)?;
        let successor = self.restored.successor(globals, genesis.cluster())?;
        let mut verifier = ReceiptVerifier::from_genesis(genesis);
        if let Some(path) = successor {
            verifier = verifier.restored_as(path)?;
        }
        let verdict = verifier
            .raw_verify(&files::read(&self.file)?, &question)
            .map_err(|error| unverified(&self.file, &error))?;
        let text = if self.details { format!("{verdict:#}") } else { verdict.to_string() };
        globals.output().print(&text, verdict.report())
    }
}
