//! `quorate get`: reads the value of a key.

use super::args::Key;
use super::list::print_items;
use super::read::{ReadArgs, ReadFrom, SourceJson};
use crate::Failure;
use crate::globals::{Globals, Saved};
use crate::output::{Output, print, print_json, print_value};
use clap::Args;
use quorate_admin::items::{ItemJson, Writers};
use quorate_client::{Error, ReadMode, ReadResult};
use quorate_kv::{Action, Item, KvOperation, KvOutcome, Range};
use quorate_session::ReadSource;
use quorate_state::KeyRange;
use serde::Serialize;
use std::path::PathBuf;

/// Read the value of a key
///
/// Prints the raw bytes of the value.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate get acme/greeting
  quorate get acme/greeting --revision 12 --writer
  quorate get acme/greeting --receipt greeting.receipt
  quorate get acme/users/ --prefix -o json

Exits with 1 if the key does not exist.")]
pub struct Get {
    #[command(flatten)]
    key: Key,
    /// Get all keys with this prefix, in the format of 'quorate list'
    #[arg(long, conflicts_with = "receipt")]
    prefix: bool,
    #[command(flatten)]
    options: ReadArgs,
    /// Make an ordered read, and write its receipt to this new file
    #[arg(long, value_name = "FILE")]
    receipt: Option<PathBuf>,
}

#[derive(Serialize)]
struct GetJson {
    found: bool,
    #[serde(flatten)]
    item: ItemJson,
    how: SourceJson,
}

impl Get {
    pub fn run(&self, globals: &Globals) -> Result<(), Failure> {
        let key = self.key.bytes();
        if self.prefix {
            return print_items(globals, &self.options, KeyRange::prefix(&key), u32::MAX);
        }
        let (ReadResult { found, how }, saved) = self.read(globals, &key)?;
        let mut writers = self.options.writer.then(Writers::default);
        if let (Some(writers), Some(item)) = (&mut writers, &found) {
            globals.run(async |client| writers.learn(client, [item.writer]).await)?;
        }
        if globals.output() == Output::Json {
            let item = match &found {
                Some(item) => ItemJson::new(item, writers.as_ref()),
                None => ItemJson::absent(&key, writers.as_ref()),
            };
            print_json(&GetJson { found: found.is_some(), item, how: (&how).into() })?;
            return saved.and(found.map(drop).ok_or_else(|| missing_key(&key)));
        }
        saved?;
        let item = found.ok_or_else(|| missing_key(&key))?;
        if let Some(writers) = writers {
            let name = writers.name(Some(item.writer));
            let revision = item.modified;
            print(format!("written by {name} at revision {revision}\n").as_bytes())?;
        }
        print_value(&item.value)
    }

    /// Reads the value, and saves the receipt if requested.
    fn read(
        &self,
        globals: &Globals,
        key: &[u8],
    ) -> Result<(ReadResult<Option<Item>>, Saved), Failure> {
        let default = if self.receipt.is_some() { ReadFrom::Ordered } else { ReadFrom::Quorum };
        let range = Range { revision: self.options.revision, ..Range::of(KeyRange::single(key)) };
        let first = |items: Vec<Item>, how| ReadResult { found: items.into_iter().next(), how };
        match (self.options.mode(default), &self.receipt) {
            (how, None) => {
                let read = globals.run(async |client| client.range(range, how).await)?;
                Ok((first(read.found.items, read.how), Ok(())))
            }
            (ReadMode::Quorum, Some(_)) => {
                Err(Failure::usage("a quorum read has no receipt: add --read ordered"))
            }
            (ReadMode::Ordered, Some(file)) => {
                let operation = KvOperation::Do(Action::Range(range));
                let ((at, outcome), saved) = globals.execute(operation, Some(file))?;
                let KvOutcome::Range { items, .. } = outcome else {
                    return Err(Error::Unreadable.into());
                };
                Ok((first(items.0, ReadSource::Ordered { seq: at.seq }), saved))
            }
        }
    }
}

fn missing_key(key: &[u8]) -> Failure {
    let key = String::from_utf8_lossy(key);
    Failure::refused(format!("key {key:?} does not exist")).beside_answer()
}
