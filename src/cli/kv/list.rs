//! `quorate get --prefix`: lists keys and values.

use super::args::{Hex, parse_hex, text_or_hex};
use super::read::{ReadArgs, ReadFrom, SourceJson};
use crate::Failure;
use crate::globals::Globals;
use crate::output::{Output, print, print_json};
use clap::Args;
use comfy_table::{Table, presets::NOTHING};
use quorate_admin::store_output::{ItemJson, KeyJson, Listing, Writers};
use quorate_client::{Error, KeyRange};
use quorate_core::quote;
use quorate_kv::{Item, Range};
use serde::Serialize;
use std::ffi::OsString;
use std::sync::Arc;

#[derive(Args)]
pub struct ListArgs {
    /// With --prefix: the first key to list, for pagination
    #[arg(long, value_name = "KEY", requires = "prefix", conflicts_with = "from_hex")]
    from: Option<OsString>,
    /// With --prefix: the first key in hexadecimal
    #[arg(long, value_name = "HEX", requires = "prefix", value_parser = parse_hex)]
    from_hex: Option<Hex>,
    /// With --prefix: the maximum number of keys [default: all]
    #[arg(long, value_name = "N", requires = "prefix",
          value_parser = clap::value_parser!(u32).range(1..))]
    limit: Option<u32>,
    /// With --prefix: print only the keys, one per line
    #[arg(long, requires = "prefix", conflicts_with = "writer")]
    keys_only: bool,
}

#[derive(Serialize)]
struct ListJson<T> {
    items: Vec<T>,
    next: Option<String>,
    next_hex: Option<String>,
    revision: Option<u64>,
    how: SourceJson,
}

impl ListArgs {
    pub fn list(
        &self,
        globals: &Globals,
        prefix: Vec<u8>,
        options: &ReadArgs,
    ) -> Result<(), Failure> {
        let from = text_or_hex(&self.from, &self.from_hex).unwrap_or_default();
        let keys =
            KeyRange { until: KeyRange::prefix(&prefix).until, from: from.max(prefix).into() };
        let (listing, writers) = read(globals, options, keys, self.limit.unwrap_or(u32::MAX))?;
        if self.keys_only {
            let line =
                |item: &Item| format!("{}\n", String::from_utf8_lossy(&item.key).escape_debug());
            let text = || listing.items.iter().map(line).collect();
            return print_listing(globals.output(), &listing, text, |item| KeyJson::new(&item.key));
        }
        let text = || format!("{}\n", table(&listing.items, writers.as_deref()));
        print_listing(globals.output(), &listing, text, |item| {
            ItemJson::new(item, writers.as_deref())
        })
    }
}

fn read(
    globals: &Globals,
    options: &ReadArgs,
    keys: KeyRange,
    limit: u32,
) -> Result<(Listing, Option<Arc<Writers>>), Failure> {
    let mode = options.mode(ReadFrom::Quorum);
    let range = Range { limit, revision: options.revision, ..Range::of(keys) };
    globals.run(async |client| {
        let listing = Listing::read(client, range, mode).await?;
        let writers = if options.writer { Some(listing.writers(client).await?) } else { None };
        Ok::<_, Error>((listing, writers))
    })
}

fn print_listing<T: Serialize>(
    output: Output,
    listing: &Listing,
    text: impl FnOnce() -> String,
    json: impl Fn(&Item) -> T,
) -> Result<(), Failure> {
    let KeyJson { key: next, key_hex: next_hex } =
        listing.next.as_deref().map(KeyJson::new).unwrap_or_default();
    if output == Output::Json {
        let items = listing.items.iter().map(json).collect();
        let how = (&listing.source).into();
        return print_json(&ListJson { items, next, next_hex, revision: listing.revision, how });
    }
    print(&text())?;
    if let Some(hex) = next_hex {
        // Any client may have chosen the key, so only a plain one is offered for pasting.
        let is_plain = |key: &String| {
            key.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/._-".contains(&byte))
        };
        let option = match next.filter(is_plain) {
            Some(key) => format!("--from={key}"),
            None => format!("--from-hex {hex}"),
        };
        note!("more keys follow: continue with {option}, or raise --limit");
    }
    Ok(())
}

fn table(items: &[Item], writers: Option<&Writers>) -> Table {
    let mut table = Table::new();
    let header = ["KEY", "REVISION"].into_iter().chain(writers.map(|_| "WRITER"));
    table.load_style(NOTHING).set_header(header.chain(["VALUE"]).collect::<Vec<_>>());
    for item in items {
        let mut row = vec![quote::bare_text(&item.key), item.modified.to_string()];
        row.extend(writers.map(|writers| writers.name(Some(item.writer))));
        row.push(quote::bare_text(&item.value));
        table.add_row(row);
    }
    table
}
