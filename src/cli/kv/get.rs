//! `quorate get`: reads the value of a key.

use super::args::{Age, Key, ReadFrom};
use super::list::List;
use super::writers::Writers;
use crate::globals::{Globals, Saved};
use crate::output::{Output, json_bytes, json_how, print, print_age, print_json, print_value};
use crate::{Failure, files};
use clap::Args;
use quorate_client::{Error, ReadMode, ReadResult};
use quorate_kv::{Action, Item, KvOperation, KvOutcome, Range};
use quorate_session::ReadSource;
use quorate_state::KeyRange;
use serde_json::json;
use std::path::PathBuf;

/// Read the value of a key
///
/// Prints the raw bytes of the value. A proved read also prints the value's age to standard error.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate get --config demo/config/client-0.toml greeting
  quorate get --config demo/config/client-0.toml greeting --read proved -o json
  quorate get --config demo/config/client-0.toml greeting --read proved --max-age 1m
  quorate get --config demo/config/client-0.toml greeting --revision 12
  quorate get --config demo/config/client-0.toml greeting --writer
  quorate get --config demo/config/client-0.toml users/ --prefix --revision 12 -o json
  quorate get --config demo/config/client-0.toml picture > picture.png
  quorate get --config demo/config/client-0.toml greeting --receipt greeting.receipt
  quorate get --config demo/config/client-0.toml --key-hex 00ff -o json

Exits with 1 if the key does not exist.")]
pub struct Get {
    #[command(flatten)]
    key: Key,
    /// Get all keys with this prefix, in the format of 'quorate list'
    #[arg(long, conflicts_with = "receipt")]
    prefix: bool,
    /// Read consistency [default: quorum; ordered with --receipt]
    #[arg(long, value_enum)]
    read: Option<ReadFrom>,
    #[command(flatten)]
    age: Age,
    /// Read the value at this revision [default: the latest]
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    revision: u64,
    /// Also show which client last changed the key, in a line before it
    #[arg(long)]
    writer: bool,
    /// Write the receipt of an ordered read, or the proof of a proved read, to this new file
    #[arg(long, value_name = "FILE")]
    receipt: Option<PathBuf>,
    #[command(flatten)]
    common: Globals,
}

impl Get {
    pub fn run(self) -> Result<(), Failure> {
        let key = self.key.bytes();
        if self.prefix {
            let read = self.read.unwrap_or(ReadFrom::Quorum);
            let list = List::of_prefix(key, read, self.age, self.revision, self.common);
            return list.with_writers(self.writer).run();
        }
        let (got, saved) = self.read(&key)?;
        let (mut writers, writer) = (Writers::default(), got.found.as_ref().map(|it| it.writer));
        if self.writer && writer.is_some() {
            self.common.run(async |client| writers.learn(client, writer).await)?;
        }
        let (key_text, key_hex) = json_bytes(&key);
        if self.common.output() == Output::Json {
            let value = got.found.as_ref().map(|found| json_bytes(&found.value));
            let (value, value_hex) = value.unzip();
            let mut json = json!({
                "key": key_text,
                "key_hex": key_hex,
                "found": got.found.is_some(),
                "value": value,
                "value_hex": value_hex,
                "modified": got.found.as_ref().map(|found| found.modified),
                "version": got.found.as_ref().map(|found| found.version),
                "how": json_how(&got.how),
            });
            if self.writer {
                writers.add_to(&mut json, writer);
            }
            print_json(&json)?;
        }
        saved?;
        if self.common.output() == Output::Table {
            print_age(&got.how);
        }
        let Some(found) = got.found else {
            let key = String::from_utf8_lossy(&key);
            let message = match &got.how {
                ReadSource::Proved(proved) => format!(
                    "key {key:?} did not exist at checkpoint {}; use --read quorum for the latest \
                     value",
                    proved.seq()
                ),
                ReadSource::Quorum { .. } | ReadSource::Ordered { .. } => {
                    format!("key {key:?} does not exist")
                }
            };
            return Err(Failure::refused(message).beside_answer());
        };
        match self.common.output() {
            Output::Json => Ok(()),
            Output::Table => {
                if self.writer {
                    let (name, revision) = (writers.name(writer), found.modified);
                    print(format!("written by {name} at revision {revision}\n").as_bytes())?;
                }
                print_value(&found.value)
            }
        }
    }

    /// Reads the value, and saves the receipt or proof if requested.
    fn read(&self, key: &[u8]) -> Result<(ReadResult<Option<Item>>, Saved), Failure> {
        let default = if self.receipt.is_some() { ReadFrom::Ordered } else { ReadFrom::Quorum };
        let from = self.read.unwrap_or(default);
        let range = Range { revision: self.revision, ..Range::of(KeyRange::single(key)) };
        let first = |items: Vec<Item>, how| ReadResult { found: items.into_iter().next(), how };
        match (self.age.how(from)?, &self.receipt) {
            (how, None) => {
                let read = self.common.run(async |client| client.range(range, how).await)?;
                Ok((first(read.found.items, read.how), Ok(())))
            }
            (ReadMode::Quorum, Some(_)) => Err(Failure::usage(
                "a quorum read has no receipt: add --read ordered or --read proved",
            )),
            (ReadMode::Proved(freshness), Some(file)) => {
                files::require_new(file)?;
                let (read, proof) = self
                    .common
                    .run(async |client| client.range_with_proof(range, freshness).await)?;
                let saved = files::write_new(file, &proof.to_bytes());
                Ok((first(read.found.items, read.how), saved.map_err(Failure::beside_answer)))
            }
            (ReadMode::Ordered, Some(file)) => {
                let operation = KvOperation::Do(Action::Range(range));
                let ((at, outcome), saved) = self.common.execute(operation, Some(file))?;
                let KvOutcome::Range { items, .. } = outcome else {
                    return Err(Error::Unreadable.into());
                };
                Ok((first(items.0, ReadSource::Ordered { seq: at.seq }), saved))
            }
        }
    }
}
