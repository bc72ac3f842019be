//! Selects the operations that `ledger show` prints.

use crate::kv::args::{Hex, bytes, parse_hex, text_or_hex};
use crate::output::now;
use clap::Args;
use quorate_admin::audit::OperationFilter;
use quorate_core::types::{Seq, Timestamp};
use quorate_state::KeyRange;
use std::ffi::OsString;

// An operation must match all options that are given.
#[derive(Args)]
pub struct FilterArgs {
    /// Only what changed this key: puts, deletes, transactions, and revoked or expired leases
    #[arg(long, group = "keys")]
    key: Option<OsString>,
    /// Like --key, in hexadecimal
    #[arg(long, value_name = "HEX", value_parser = parse_hex, group = "keys")]
    key_hex: Option<Hex>,
    /// Only what changed a key with this prefix
    #[arg(long, group = "keys")]
    prefix: Option<OsString>,
    /// Only the requests of this client, the expiries of its leases, and changes to its credentials
    /// and rights
    #[arg(long, value_name = "NAME")]
    client: Option<String>,
    /// Only executed changes of replicas, clients, parameters and administrators, and new epochs
    #[arg(long, conflicts_with = "keys")]
    changes: bool,
    /// Only from this time on, by the cluster's clock: a time in UTC, e.g. 2026-03-01T09:00:00Z, or
    /// an age, e.g. 2h
    #[arg(long, value_name = "TIME", value_parser = parse_time_or_age)]
    since: Option<Timestamp>,
    /// Only before this time, given as for --since
    #[arg(long, value_name = "TIME", value_parser = parse_time_or_age)]
    until: Option<Timestamp>,
    /// Only from this sequence number on, e.g. to resume a stream
    #[arg(long, value_name = "SEQ", default_value_t = 0, hide_default_value = true)]
    from_seq: u64,
}

impl FilterArgs {
    pub fn to_filter(&self) -> OperationFilter {
        let key = text_or_hex(&self.key, &self.key_hex).map(|key| KeyRange::single(&key));
        let keys = key.or_else(|| Some(KeyRange::prefix(bytes(self.prefix.as_ref()?))));
        let FilterArgs { changes, since, until, .. } = *self;
        let client = self.client.clone();
        let from = Seq(self.from_seq);
        OperationFilter { keys, client, changes, since, until, from }
    }
}

pub fn parse_time_or_age(text: &str) -> Result<Timestamp, String> {
    let ago = text.parse().map(|age| now().minus(age));
    ago.or_else(|_| text.parse()).map_err(|error| format!("{error}, or an age, e.g. 2h"))
}
