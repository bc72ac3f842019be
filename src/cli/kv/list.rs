//! `quorate list`: lists keys and values.

use super::args::{Age, Hex, ReadFrom, bytes, parse_hex};
use super::writers::Writers;
use crate::Failure;
use crate::globals::Globals;
use crate::output::{
    Output, display_bytes, json_bytes, json_how, json_item, print, print_age, print_json,
};
use clap::Args;
use comfy_table::{Table, presets::NOTHING};
use quorate_client::{Error, KeyValueClient, ReadMode};
use quorate_core::hex::hex;
use quorate_core::wire::Blob;
use quorate_kv::{Item, Range};
use quorate_session::ReadSource;
use quorate_state::KeyRange;
use serde_json::{Value, json};
use std::ffi::OsString;

/// List keys and their values
///
/// Lists keys in order, from a snapshot at one revision. With '--read ordered' or '--read proved',
/// keys may change between the pages of a long list.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate list --config demo/config/client-0.toml
  quorate list --config demo/config/client-0.toml users/ --limit 20 -o json
  quorate list --config demo/config/client-0.toml users/ --from users/mary
  quorate list --config demo/config/client-0.toml --prefix-hex 00")]
pub struct List {
    /// Prefix of the keys [default: all keys]
    #[arg(default_value = "", conflicts_with = "prefix_hex")]
    prefix: OsString,
    /// The prefix in hexadecimal, for binary keys
    #[arg(long, value_name = "HEX", value_parser = parse_hex)]
    prefix_hex: Option<Hex>,
    /// First key to list, for pagination
    #[arg(long, value_name = "KEY", conflicts_with = "from_hex")]
    from: Option<OsString>,
    /// The first key in hexadecimal
    #[arg(long, value_name = "HEX", value_parser = parse_hex)]
    from_hex: Option<Hex>,
    /// Maximum number of keys
    #[arg(long, value_name = "N", default_value_t = 100,
          value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
    /// Print only the keys, one per line
    #[arg(long)]
    keys_only: bool,
    /// Also show which client last changed each key
    #[arg(long, conflicts_with = "keys_only")]
    writer: bool,
    /// Read consistency
    #[arg(long, value_enum, default_value_t = ReadFrom::Quorum)]
    read: ReadFrom,
    #[command(flatten)]
    age: Age,
    /// Read the keys at this revision [default: the latest]
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    revision: u64,
    #[command(flatten)]
    common: Globals,
}

impl List {
    /// The command that lists all keys with a prefix.
    pub fn of_prefix(
        prefix: Vec<u8>,
        read: ReadFrom,
        age: Age,
        revision: u64,
        common: Globals,
    ) -> List {
        let (prefix, prefix_hex, limit) = (OsString::new(), Some(Hex(prefix)), u32::MAX);
        List {
            prefix,
            prefix_hex,
            from: None,
            from_hex: None,
            limit,
            keys_only: false,
            writer: false,
            read,
            age,
            revision,
            common,
        }
    }

    /// The same command, with or without `--writer`.
    pub fn with_writers(self, writer: bool) -> List {
        List { writer, ..self }
    }

    pub fn run(&self) -> Result<(), Failure> {
        let how = self.age.how(self.read)?;
        let read = self.common.run(async |client| self.read_all(client, how).await)?;
        let (items, next) = (read.items, read.next);
        let writers = self.writer.then_some(&read.writers);
        match self.common.output() {
            Output::Json => {
                let next = next.as_deref().map(json_bytes);
                let (next, next_hex) = next.unzip();
                let items: Vec<Value> =
                    items.iter().map(|item| self.item_json(item, writers)).collect();
                print_json(&json!({
                    "items": items,
                    "next": next,
                    "next_hex": next_hex,
                    "revision": (read.revision > 0).then_some(read.revision),
                    "how": read.how.as_ref().map(json_how),
                }))
            }
            Output::Table => {
                read.how.iter().for_each(print_age);
                let line = |item: &Item| {
                    format!("{}\n", String::from_utf8_lossy(&item.key).escape_debug())
                };
                let text = if self.keys_only {
                    items.iter().map(line).collect()
                } else {
                    format!("{}\n", table(&items, writers))
                };
                print(text.as_bytes())?;
                if let Some(next) = next {
                    let next = hex(&next);
                    note!("more keys follow: continue with --from-hex {next}, or raise --limit");
                }
                Ok(())
            }
        }
    }

    fn item_json(&self, item: &Item, writers: Option<&Writers>) -> Value {
        if !self.keys_only {
            let mut json = json_item(item);
            if let Some(writers) = writers {
                writers.add_to(&mut json, Some(item.writer));
            }
            return json;
        }
        let (key, key_hex) = json_bytes(&item.key);
        json!({ "key": key, "key_hex": key_hex })
    }

    fn prefix(&self) -> Vec<u8> {
        self.prefix_hex.as_ref().map_or_else(|| bytes(&self.prefix), |hex| hex.0.clone())
    }

    fn from(&self) -> Option<Blob> {
        let hex = self.from_hex.as_ref().map(|hex| hex.0.clone());
        hex.or_else(|| self.from.as_ref().map(bytes)).map(Blob::from)
    }

    async fn read_all(&self, client: &KeyValueClient, how: ReadMode) -> Result<All, Error> {
        let prefix = self.prefix();
        let limit = usize::try_from(self.limit).unwrap_or(usize::MAX);
        let revision = match (self.revision, how) {
            (0, ReadMode::Quorum) => client.revision().await?,
            (revision, _) => revision,
        };
        let mut all = All { revision, next: self.from(), ..All::default() };
        loop {
            let left = u32::try_from(limit - all.items.len()).unwrap_or(u32::MAX);
            let from = all.next.as_deref();
            let KeyRange { from: first, until } = KeyRange::prefix(&prefix);
            let keys = KeyRange { from: from.map_or(first, Blob::from), until };
            let range = Range { limit: left, revision, ..Range::of(keys) };
            let read = client.range(range, how).await?;
            all.items.extend(read.found.items);
            all.next = read.found.next;
            // The first page is the oldest.
            all.how.get_or_insert(read.how);
            if all.next.is_none() || all.items.len() >= limit {
                if self.writer {
                    all.writers.learn(client, all.items.iter().map(|item| item.writer)).await?;
                }
                return Ok(all);
            }
        }
    }
}

/// All pages read so far.
#[derive(Default)]
struct All {
    /// The revision at which they were read; 0 if each page has its own.
    revision: u64,
    items: Vec<Item>,
    /// The next key, if more follow.
    next: Option<Blob>,
    /// Source and age of the first page.
    how: Option<ReadSource>,
    writers: Writers,
}

fn table(items: &[Item], writers: Option<&Writers>) -> Table {
    let mut table = Table::new();
    let header = ["KEY", "REVISION"].into_iter().chain(writers.map(|_| "WRITER"));
    table.load_style(NOTHING).set_header(header.chain(["VALUE"]).collect::<Vec<_>>());
    for item in items {
        let mut row = vec![display_bytes(&item.key), item.modified.to_string()];
        row.extend(writers.map(|writers| writers.name(Some(item.writer))));
        row.push(display_bytes(&item.value));
        table.add_row(row);
    }
    table
}
