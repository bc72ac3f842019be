//! `quorate watch`: prints the changes of keys.

use super::args::bytes;
use crate::Failure;
use crate::globals::Globals;
use crate::output::{Output, Reader, json_in_ascii, print_to_reader};
use clap::Args;
use quorate_admin::store_output::{EventJson, PreviousValue, Writers};
use quorate_client::{KeyRange, KeyValueClient};
use quorate_core::hex::hex;
use quorate_core::quote;
use quorate_kv::Event;
use serde::Serialize;
use std::ffi::OsString;

/// Watch keys for changes
///
/// Runs until it is stopped, and prints every event exactly once. Each line has the revision, 'put'
/// or 'del', the key and the value.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate watch acme/settings/
  quorate watch acme/settings/ --writer
  quorate watch acme/settings/ --from-revision 1200 -o json

Exits with 1 if the requested revision has been compacted.")]
pub struct Watch {
    /// Prefix of the keys [default: all keys]
    #[arg(default_value = "", hide_default_value = true)]
    prefix: OsString,
    /// Accepted for compatibility with etcdctl: the argument is always a prefix
    #[arg(long = "prefix")]
    _is_prefix: bool,
    /// Revision to start watching from [default: the next one]
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(u64).range(1..))]
    from_revision: Option<u64>,
    /// Add a column after the revision with the client that made the change, or '(expired)' if the
    /// key was deleted because its lease expired
    #[arg(long)]
    writer: bool,
}

#[derive(Serialize)]
struct WatchJson {
    #[serde(flatten)]
    event: EventJson,
    /// No later event has this revision.
    is_last: bool,
    previous_hex: Option<String>,
    is_previous_lost: bool,
}

impl Watch {
    pub fn run(&self, globals: &Globals) -> Result<(), Failure> {
        globals.run(async |client| self.print_changes(client, globals.output()).await)
    }

    async fn print_changes(&self, client: &KeyValueClient, output: Output) -> Result<(), Failure> {
        let keys = KeyRange::prefix(bytes(&self.prefix));
        let mut changes = match self.from_revision {
            Some(from) => client.raw_watch(keys, from - 1),
            None => client.raw_watch(keys, client.revision().await?),
        };
        loop {
            let (events, _) = changes.next_revisions().await?;
            let writers = if self.writer { Some(client.writers_of(&events).await?) } else { None };
            for (index, event) in events.iter().enumerate() {
                let line = match output {
                    Output::Table => text(event, writers.as_deref()),
                    Output::Json => {
                        json(client, event, events.get(index + 1), writers.as_deref()).await?
                    }
                };
                if print_to_reader(&format!("{line}\n"))? == Reader::Closed {
                    return Ok(());
                }
            }
        }
    }
}

fn text(event: &Event, writers: Option<&Writers>) -> String {
    let by = writers.map(|writers| format!(" {}", writers.name(event.writer))).unwrap_or_default();
    let revision = event.revision;
    let key = quote::bare_text(&event.key);
    match &event.item {
        Some(item) => format!("{revision}{by} put {key} {}", quote::bare_text(&item.value)),
        None => format!("{revision}{by} del {key}"),
    }
}

async fn json(
    client: &KeyValueClient,
    event: &Event,
    next: Option<&Event>,
    writers: Option<&Writers>,
) -> Result<String, Failure> {
    let is_last = next.is_none_or(|next| next.revision > event.revision);
    let (previous_hex, is_previous_lost) = match PreviousValue::of(client, event).await? {
        PreviousValue::Known(value) => (value.as_deref().map(hex), false),
        PreviousValue::Lost => (None, true),
    };
    let event = EventJson::new(event, writers);
    Ok(json_in_ascii(&WatchJson { event, is_last, previous_hex, is_previous_lost }))
}
