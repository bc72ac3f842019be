//! `quorate get`: reads the value of a key.

use super::args::{Hex, parse_hex, text_or_hex};
use super::list::ListArgs;
use super::read::{ReadArgs, ReadFrom, SourceJson};
use crate::Failure;
use crate::globals::{Globals, Saved};
use crate::output::{Output, print, print_json, print_value};
use clap::Args;
use quorate_admin::store_output::ItemJson;
use quorate_client::Error;
use quorate_client::internal::ReadMode;
use quorate_kv::{Action, Item, KvOperation, KvOutcome, Range};
use quorate_session::ReadSource;
use quorate_state::KeyRange;
use serde::Serialize;
use std::ffi::OsString;
use std::path::PathBuf;

/// Read the value of a key, or list the keys with a prefix
///
/// Prints the raw bytes of the value. With --prefix, the command lists the keys in order, as they
/// were at a single revision. However, with '--read ordered', a long list is read in several pages,
/// and keys may change between one page and the next.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate get acme/greeting
  quorate get acme/greeting --revision 12 --writer
  quorate get acme/greeting --receipt greeting.receipt
  quorate get acme/users/ --prefix --limit 20 -o json
  quorate get --prefix --keys-only

Exits with 1 if the key does not exist.")]
pub struct Get {
    /// The key; with --prefix, omit it to list all keys
    #[arg(required_unless_present_any = ["key_hex", "prefix"], conflicts_with = "key_hex")]
    key: Option<OsString>,
    /// The key in hexadecimal, for binary keys
    #[arg(long, value_name = "HEX", value_parser = parse_hex)]
    key_hex: Option<Hex>,
    /// List all keys that begin with KEY
    #[arg(long, conflicts_with = "receipt")]
    prefix: bool,
    #[command(flatten)]
    list: ListArgs,
    #[command(flatten)]
    options: ReadArgs,
    /// Save a receipt in this new file, so that third parties can verify what was read; implies
    /// '--read ordered'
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

struct Answer {
    found: Option<Item>,
    how: ReadSource,
    saved: Saved,
}

impl Get {
    pub fn run(&self, globals: &Globals) -> Result<(), Failure> {
        let key = text_or_hex(&self.key, &self.key_hex).unwrap_or_default();
        if self.prefix {
            return self.list.list(globals, key, &self.options);
        }
        let Answer { found, how, saved } = self.read(globals, &key)?;
        let writers = match &found {
            _ if !self.options.writer => None,
            Some(item) => Some(globals.run(async |client| client.writers(&[item.writer]).await)?),
            None => Some(Default::default()),
        };
        if globals.output() == Output::Json {
            let item = match &found {
                Some(item) => ItemJson::new(item, writers.as_deref()),
                None => ItemJson::absent(&key, writers.as_deref()),
            };
            print_json(&GetJson { found: found.is_some(), item, how: (&how).into() })?;
            return saved.and(found.map(drop).ok_or_else(|| missing_key(&key)));
        }
        saved?;
        let item = found.ok_or_else(|| missing_key(&key))?;
        if let Some(writers) = writers {
            let name = writers.name(Some(item.writer));
            let revision = item.modified;
            print(&format!("written by {name} at revision {revision}\n"))?;
        }
        print_value(&item.value)
    }

    /// Reads the value, and saves the receipt if requested.
    fn read(&self, globals: &Globals, key: &[u8]) -> Result<Answer, Failure> {
        let default = if self.receipt.is_some() { ReadFrom::Ordered } else { ReadFrom::Quorum };
        let range = Range { revision: self.options.revision, ..Range::of(KeyRange::single(key)) };
        let first =
            |items: Vec<Item>, how, saved| Answer { found: items.into_iter().next(), how, saved };
        match (self.options.mode(default), &self.receipt) {
            (how, None) => {
                let read = globals.run(async |client| client.range(range, how).await)?;
                Ok(first(read.found.items, read.how, Ok(())))
            }
            (ReadMode::Quorum, Some(_)) => {
                Err(Failure::usage("a quorum read has no receipt: add --read ordered"))
            }
            (_, Some(file)) => {
                let operation = KvOperation::Do(Action::Range(range));
                let ((at, outcome), saved) = globals.execute(operation, Some(file))?;
                let KvOutcome::Range { items, .. } = outcome else {
                    return Err(Error::Unreadable.into());
                };
                Ok(first(items.0, ReadSource::Ordered { seq: at.seq }, saved))
            }
        }
    }
}

fn missing_key(key: &[u8]) -> Failure {
    let key = String::from_utf8_lossy(key);
    Failure::refused(format!("key {key:?} does not exist")).beside_answer()
}
