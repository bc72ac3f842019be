//! Selects the operations that `ledger show` prints.

use crate::Failure;
use crate::kv::args::{Hex, bytes, parse_hex};
use crate::output::now_us;
use clap::Args;
use quorate_core::types::{Seq, Span, Timestamp};
use quorate_core::wire::Blob;
use quorate_ledger::ExecutedOperation;
use quorate_state::{Cause, KeyRange, State};
use std::ffi::OsString;
use std::time::SystemTime;

// An operation must match all options that are given.
#[derive(Args)]
pub struct Filter {
    /// Only what changed this key: puts, deletes, transactions, and revoked or expired leases
    #[arg(long, group = "keys")]
    key: Option<OsString>,
    /// Like --key, in hexadecimal
    #[arg(long, value_name = "HEX", value_parser = parse_hex, group = "keys")]
    key_hex: Option<Hex>,
    /// Only what changed a key with this prefix
    #[arg(long, group = "keys")]
    prefix: Option<OsString>,
    /// Only the requests of this client, the expiries of its leases, and changes of its keys and rights
    #[arg(long, value_name = "NAME")]
    client: Option<String>,
    /// Only executed changes of replicas, clients, parameters and administrators, and new epochs
    #[arg(long, conflicts_with = "keys")]
    changes: bool,
    /// Only from this agreed time on: in UTC, e.g. 2026-03-01T09:00:00Z, or an age, e.g. 2h
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    since: Option<Timestamp>,
    /// Only before this agreed time
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    until: Option<Timestamp>,
    /// Only from this sequence number on, e.g. to resume a stream
    #[arg(long, value_name = "SEQ", default_value_t = 0, hide_default_value = true)]
    from_seq: u64,
}

impl Filter {
    /// The keys of which one must have changed.
    pub fn keys(&self) -> Option<KeyRange> {
        let key = self.key.as_ref().map(bytes).or_else(|| Some(self.key_hex.clone()?.0));
        let prefix = || Some(KeyRange::prefix(&bytes(self.prefix.as_ref()?)));
        key.map(|key| KeyRange::single(&key)).or_else(prefix)
    }

    /// Whether an operation matches the options other than the keys. It has changed the clients `subjects`.
    pub fn matches(&self, operation: &ExecutedOperation, subjects: &[Blob]) -> bool {
        let (Cause::Request { name, .. } | Cause::Expiry { owner_name: name, .. }) =
            &operation.cause;
        let mut names = subjects.iter().chain([name]);
        self.client.as_ref().is_none_or(|client| names.any(|name| client.as_bytes() == &**name))
            && (!self.changes || operation.change.is_some())
            && self.includes(operation.seq, Some(operation.time))
    }

    /// Whether the start of an epoch matches. Within a gap, its time is unknown.
    pub fn matches_epoch(&self, start: Seq, time: Option<Timestamp>) -> bool {
        self.client.is_none() && self.keys().is_none() && self.includes(start, time)
    }

    fn includes(&self, seq: Seq, time: Option<Timestamp>) -> bool {
        self.since.zip(time).is_none_or(|(since, time)| time >= since)
            && self.until.zip(time).is_none_or(|(until, time)| time < until)
            && seq.0 >= self.from_seq
    }

    /// A mistyped name must not look like a client that did nothing.
    pub fn require_known_client(&self, state: &State) -> Result<(), Failure> {
        let Some(name) = &self.client else { return Ok(()) };
        if state.clients_since(None).any(|(_, record)| *record.name == *name.as_bytes()) {
            return Ok(());
        }
        Err(Failure::refused(format!(
            "no client was named {name:?} by the end of the ledger: see 'quorate client list'"
        )))
    }
}

fn parse_time(text: &str) -> Result<Timestamp, String> {
    if let Ok(age) = humantime::parse_duration(text) {
        return Ok(Timestamp(now_us().saturating_sub(Span::from(age).0)));
    }
    let time = humantime::parse_rfc3339_weak(text);
    let time = time.or_else(|_| humantime::parse_rfc3339_weak(&format!("{text}T00:00:00Z")));
    let time = time.ok().and_then(|time| time.duration_since(SystemTime::UNIX_EPOCH).ok());
    time.map(|time| Timestamp(Span::from(time).0)).ok_or_else(|| {
        "expected a time in UTC, e.g. 2026-03-01 or 2026-03-01T09:00:00Z, or an age, e.g. 2h".into()
    })
}
