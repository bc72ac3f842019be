//! `quorate watch`, `quorate lease` and `quorate lock`.

use super::args::bytes;
use super::descendants::{Descendants, is_in_foreground, release_ended};
use super::writers::Writers;
use crate::Failure;
use crate::globals::{Globals, RETRY};
use crate::output::{Output, Reader, display_bytes, json_bytes, print_to_reader};
use crate::signals::Stops;
use clap::{Args, Subcommand};
use quorate_client::{Error, KeyValueClient, Lock as LockGuard};
use quorate_core::types::Span;
use quorate_core::wire::Blob;
use quorate_kv::{Event, Item, KvRefusal, LeaseOperation};
use quorate_state::{Denial, KeyRange};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use std::ffi::OsString;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;
use tokio::process::Command as Process;
use tokio::signal::unix::{SignalKind, signal};

/// Timeout for revoking the lease of an abandoned lock attempt.
const MAX_REVOCATION: Duration = Duration::from_secs(3);

/// Signals whose meaning the command of a lock defines, e.g. to reopen its logs.
const FORWARDED: [Signal; 3] = [Signal::USR1, Signal::USR2, Signal::ALARM];

/// Watch keys for changes
///
/// Runs until it is stopped, and prints every event exactly once. Each line has the revision, 'put' or
/// 'del', the key and the value.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate watch settings/
  quorate watch settings/ --writer
  quorate watch settings/ --from 1200 -o json

Exits with 1 if the requested revision has been compacted.")]
pub struct Watch {
    /// Prefix of the keys [default: all keys]
    #[arg(default_value = "")]
    prefix: OsString,
    /// Accepted for compatibility with etcdctl: the argument is always a prefix
    #[arg(long = "prefix")]
    _is_prefix: bool,
    /// Revision to start watching from [default: the next one]
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(u64).range(1..))]
    from: Option<u64>,
    /// Also show which client made each change, after the revision; '(expired)' if a lease expired
    #[arg(long)]
    writer: bool,
    #[command(flatten)]
    common: Globals,
}

/// Grant, renew and revoke leases
///
/// Attach a key to a lease with 'quorate put --lease'. The key is deleted when the lease expires or is
/// revoked.
#[derive(Subcommand)]
#[command(after_help = "Examples:
  quorate lease grant 30s
  quorate lease keep-alive 5f0c22a1
  quorate lease revoke 5f0c22a1")]
pub enum Lease {
    /// Grant a lease and print its ID; it expires unless renewed within its TTL
    #[command(after_help = "Examples:
  quorate lease grant 30s
  quorate lease grant 5m -o json")]
    Grant {
        /// Time to live, e.g. 30s
        #[arg(value_parser = humantime::parse_duration)]
        ttl: Duration,
        #[command(flatten)]
        common: Globals,
    },
    /// Keep a lease alive until this command is stopped
    ///
    /// Prints a line for each renewal, and retries during a cluster outage or when rate limited.
    #[command(after_help = "Examples:
  quorate lease keep-alive 5f0c22a1
  quorate lease keep-alive 5f0c22a1 --once -o json

Exits with 1 if the lease has expired or belongs to another client, and with 3 if this client is revoked
while the command runs.")]
    KeepAlive {
        /// Renew the lease once, and exit
        #[arg(long)]
        once: bool,
        #[command(flatten)]
        lease: OneLease,
    },
    /// Revoke a lease and delete its keys
    #[command(after_help = "Examples:
  quorate lease revoke 5f0c22a1")]
    Revoke(OneLease),
    /// Show a lease's remaining TTL and attached keys
    #[command(after_help = "Examples:
  quorate lease show 5f0c22a1
  quorate lease show 5f0c22a1 -o json | jq .remaining_ms")]
    Show(OneLease),
    /// List the IDs of this client's leases, or of all leases if the client has full access
    #[command(after_help = "Examples:
  quorate lease list
  quorate lease list -o json")]
    List {
        #[command(flatten)]
        common: Globals,
    },
}

#[derive(Args)]
pub struct OneLease {
    /// Lease ID, in hexadecimal
    #[arg(value_parser = parse_lease)]
    lease: u64,
    #[command(flatten)]
    common: Globals,
}

pub fn parse_lease(text: &str) -> Result<u64, String> {
    u64::from_str_radix(text, 16)
        .map_err(|_| "expected a hexadecimal lease ID, e.g. 5f0c22a1".into())
}

/// Run a command while holding a lock
///
/// Waits for the lock, then runs the command. If the lock is lost, the command and all its child
/// processes are killed. The environment variable QUORATE_TOKEN holds the fencing token, which is higher
/// for each later holder.
///
/// SIGUSR1, SIGUSR2 and SIGALRM are forwarded to the command. Other fatal signals stop it with SIGTERM, and the
/// lock is held until it exits. If this process crashes or is killed with SIGKILL, the command continues without
/// the lock.
///
/// '-o json' affects only the errors of 'quorate lock', not the output of the command.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate lock backup -- ./backup.sh
  quorate lock leader --value host-1 --ttl 15s -- ./serve

Exits with the command's exit code, or with 3 if the lock was lost or the cluster is unreachable.")]
pub struct Lock {
    /// Name of the lock
    name: OsString,
    /// Value to publish while this process holds the lock
    #[arg(long, default_value = "")]
    value: OsString,
    /// Lease TTL: how long after this process or its host fails the lock is released
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = humantime::parse_duration)]
    ttl: Duration,
    #[command(flatten)]
    common: Globals,
    /// The command and its arguments
    #[arg(required = true, last = true)]
    command: Vec<OsString>,
}

impl Watch {
    pub fn run(&self) -> Result<(), Failure> {
        self.common.run(async |client| self.print_changes(client).await)
    }

    async fn print_changes(&self, client: &KeyValueClient) -> Result<(), Failure> {
        let keys = KeyRange::prefix(&bytes(&self.prefix));
        let mut changes = match self.from {
            Some(from) => client.watch_after(keys, from - 1),
            None => client.watch(keys).await?,
        };
        let mut writers = Writers::default();
        loop {
            let (events, _) = changes.next_revisions().await?;
            if self.writer {
                learn_writers(client, &mut writers, &events).await?;
            }
            let writers = self.writer.then_some(&writers);
            for (index, event) in events.iter().enumerate() {
                let next = events.get(index + 1);
                let is_last = next.is_none_or(|next| next.revision > event.revision);
                let line = match self.common.output() {
                    Output::Table => text(event, writers),
                    Output::Json => {
                        let mut json = in_json(event, &previous(client, event).await?, is_last);
                        if let Some(writers) = writers {
                            writers.add_to(&mut json, event.writer);
                        }
                        crate::output::json_in_ascii(&json)
                    }
                };
                if print_to_reader(format!("{line}\n").as_bytes())? == Reader::Closed {
                    return Ok(());
                }
            }
        }
    }
}

/// Learns the names of the events' writers. Like the watch itself, it waits during an outage.
async fn learn_writers(
    client: &KeyValueClient,
    writers: &mut Writers,
    events: &[Event],
) -> Result<(), Error> {
    loop {
        match writers.learn(client, events.iter().filter_map(|event| event.writer)).await {
            Err(error) if error.is_outage() => tokio::time::sleep(Duration::from(RETRY)).await,
            learned => return learned,
        }
    }
}

fn text(event: &Event, writers: Option<&Writers>) -> String {
    let by = writers.map(|writers| format!(" {}", writers.name(event.writer))).unwrap_or_default();
    let (revision, key) = (event.revision, display_bytes(&event.key));
    match &event.item {
        Some(item) => format!("{revision}{by} put {key} {}", display_bytes(&item.value)),
        None => format!("{revision}{by} del {key}"),
    }
}

/// The value of a key before a change.
enum Previous {
    /// None if the key did not exist.
    Known(Option<Item>),
    /// The event leaves the value out, and its revision was compacted.
    Lost,
}

/// Reads the previous value if the event leaves it out, because both values are large.
async fn previous(client: &KeyValueClient, event: &Event) -> Result<Previous, Error> {
    if event.previous.as_ref().is_none_or(|item| item.version > 0) {
        return Ok(Previous::Known(event.previous.clone()));
    }
    loop {
        match client.get_at(&event.key, event.revision - 1).await {
            Err(Error::Service(KvRefusal::Compacted | KvRefusal::TooMuch)) => {
                return Ok(Previous::Lost);
            }
            Err(error) if error.is_outage() => tokio::time::sleep(Duration::from(RETRY)).await,
            found => return found.map(Previous::Known),
        }
    }
}

/// `is_last`: no other change has this revision.
fn in_json(event: &Event, previous: &Previous, is_last: bool) -> Value {
    let (key, key_hex) = json_bytes(&event.key);
    let value = event.item.as_ref().map(|item| json_bytes(&item.value));
    let (value, value_hex) = value.unzip();
    let previous_hex = match previous {
        Previous::Known(item) => item.as_ref().map(|item| json_bytes(&item.value).1),
        Previous::Lost => None,
    };
    json!({
        "revision": event.revision,
        "is_last": is_last,
        "key": key,
        "key_hex": key_hex,
        "value": value,
        "value_hex": value_hex,
        "previous_hex": previous_hex,
        "is_previous_lost": matches!(previous, Previous::Lost),
    })
}

impl Lease {
    pub fn run(&self) -> Result<(), Failure> {
        let (common, operation) = match self {
            Lease::List { common } => {
                let all = common.run(async |client| client.leases().await)?;
                let all: Vec<String> = all.iter().map(|lease| format!("{lease:x}")).collect();
                let text: String = all.iter().map(|id| format!("{id}\n")).collect();
                return common.output().print(&text, &json!({ "leases": all }));
            }
            Lease::Grant { ttl, common } => {
                let id = getrandom::u64().map_err(Failure::local)?.max(1);
                let ttl = Span::from(*ttl);
                (common, LeaseOperation::Grant(id, ttl))
            }
            Lease::KeepAlive { once: false, lease } => {
                return lease.common.run(async |client| self.keep_alive(client, lease).await);
            }
            Lease::KeepAlive { once: true, lease } => {
                (&lease.common, LeaseOperation::KeepAlive(lease.lease))
            }
            Lease::Revoke(OneLease { lease, common }) => (common, LeaseOperation::Revoke(*lease)),
            Lease::Show(OneLease { lease, common }) => (common, LeaseOperation::Info(*lease)),
        };
        let answer = common.run(async |client| client.lease(operation).await)?;
        let (LeaseOperation::Grant(id, _)
        | LeaseOperation::KeepAlive(id)
        | LeaseOperation::Revoke(id)
        | LeaseOperation::Info(id)) = operation
        else {
            return Ok(());
        };
        self.print(common, id, answer)
    }

    /// Renews a lease three times in its time to live, until a renewal fails permanently.
    async fn keep_alive(
        &self,
        client: &KeyValueClient,
        OneLease { lease, common }: &OneLease,
    ) -> Result<(), Failure> {
        loop {
            let sent = tokio::time::Instant::now();
            let interval = match client.lease(LeaseOperation::KeepAlive(*lease)).await {
                Ok(answer @ (ttl, ..)) => {
                    self.print(common, *lease, answer)?;
                    Duration::from_micros(ttl.0 / 3)
                }
                Err(error) if should_retry_renewal(&error) => {
                    note!("quorate: cannot renew the lease, trying again: {error}");
                    Duration::from(RETRY)
                }
                Err(error) => return Err(error.into()),
            };
            tokio::time::sleep_until(sent + interval).await;
        }
    }

    fn print(
        &self,
        common: &Globals,
        id: u64,
        (ttl, remaining, keys): (Span, Span, Vec<Blob>),
    ) -> Result<(), Failure> {
        let keys: Vec<String> = keys.iter().map(|key| display_bytes(key)).collect();
        let text = match self {
            Lease::Show(_) => {
                let keys: String = keys.iter().map(|key| format!("{key}\n")).collect();
                format!("expires in {remaining} unless renewed\n{keys}")
            }
            _ => format!("{id:x}\n"),
        };
        let json = json!({
            "lease": format!("{id:x}"),
            "ttl_ms": ttl.0 / 1_000,
            "remaining_ms": remaining.0 / 1_000,
            "keys": keys,
        });
        common.output().print(&text, &json)
    }
}

/// Whether a renewal failed because of an outage or the client's maximum rate (WK-2).
///
/// The caller ignores the pause that a refusal names: a renewal is accepted a minute earlier (WK-2).
fn should_retry_renewal(error: &Error) -> bool {
    error.is_outage()
        || matches!(error, Error::Service(KvRefusal::Denied(Denial::RateLimited { .. })))
}

impl Lock {
    pub fn run(&self) -> Result<(), Failure> {
        let status = self.common.run(async |client| {
            let mut stops = Stops::all_fatal()?;
            let (name, value) = (bytes(&self.name), bytes(&self.value));
            let Some(lock) = wait_for_lock(client, &name, &value, self.ttl, &mut stops).await?
            else {
                let message =
                    "stopped by a signal while waiting for the lock: the command did not run";
                return Err(Failure::no_quorum(message));
            };
            let ended = self.run_command(&lock, &mut stops).await;
            if lock.lease().is_held() {
                // If this fails, the lease expires.
                let _ = lock.unlock().await;
            }
            ended
        })?;
        match status.code() {
            Some(0) => Ok(()),
            code => {
                let code = code.or_else(|| status.signal().map(|signal| 128 + signal)).unwrap_or(1);
                std::process::exit(code)
            }
        }
    }

    /// Runs the command until it has ended, or the lock is lost. Then ends all processes that it has started.
    async fn run_command(
        &self,
        lock: &LockGuard,
        stops: &mut Stops,
    ) -> Result<ExitStatus, Failure> {
        let mut children = signal(SignalKind::child()).map_err(Failure::local)?;
        let descendants = Descendants::follow();
        let mut process = Process::new(&self.command[0]);
        process.args(&self.command[1..]).env("QUORATE_TOKEN", lock.token().to_string());
        let mut process = process.kill_on_drop(true).spawn().map_err(|error| {
            let command = self.command[0].to_string_lossy();
            Failure::local(format!("cannot start {command}: {error}"))
        })?;
        let id = process.id();
        let mut lost = std::pin::pin!(lock.lost());
        let status = loop {
            tokio::select! {
                status = process.wait() => break status.map_err(Failure::local)?,
                _ = children.recv() => drop(release_ended(id)),
                kind = stops.next_kind() => {
                    if let Some(signal) = FORWARDED.iter().find(|it| it.as_raw() == kind.as_raw_value()) {
                        let command = id.and_then(|id| Pid::from_raw(id.cast_signed()));
                        // An error means that the command belongs to another user.
                        let _ = command.map(|command| kill_process(command, *signal));
                        continue;
                    }
                    let of_terminal = [SignalKind::interrupt(), SignalKind::quit()];
                    if of_terminal.contains(&kind) && is_in_foreground() {
                        // The command has received it, too.
                        continue;
                    }
                    descendants.signal(Signal::TERM);
                    // A process that was stopped receives it only then.
                    descendants.signal(Signal::CONT);
                }
                () = &mut lost => {
                    let message = if descendants.kill(id) {
                        "the lock was lost, so the command was killed: another client may hold the lock"
                    } else {
                        "the lock was lost, but the command is still running because it belongs to another \
                         user: kill it, because another client may hold the lock"
                    };
                    return Err(Failure::no_quorum(message));
                }
            }
        };
        if !descendants.kill(None) {
            note!(
                "quorate: child processes owned by another user are still running without the lock: kill them"
            );
        }
        Ok(status)
    }
}

/// Waits until this process has the lock. None if a signal comes before.
pub async fn wait_for_lock(
    client: &KeyValueClient,
    name: &[u8],
    value: &[u8],
    ttl: Duration,
    stops: &mut Stops,
) -> Result<Option<LockGuard>, Error> {
    let mut has_waited = false;
    loop {
        let lease = tokio::select! {
            lease = client.grant(ttl) => lease,
            () = stops.next() => return Ok(None),
        };
        let lease = match lease {
            Err(error) if has_waited && error.is_outage() => continue,
            lease => lease?,
        };
        has_waited = true;
        let id = lease.id();
        tokio::select! {
            lock = LockGuard::acquire(lease, name, value) => match lock {
                // The lease expired during an outage.
                Err(Error::Service(KvRefusal::NoLease { .. })) => {}
                lock => return lock.map(Some),
            },
            () = stops.next() => {
                // Others need not wait for this process. If it fails, the lease expires.
                let revoked = client.lease(LeaseOperation::Revoke(id));
                let _ = tokio::time::timeout(MAX_REVOCATION, revoked).await;
                return Ok(None);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewal_is_retried_after_rate_refusal_but_not_after_other_refusals() {
        let refused = |denial| Error::Service(KvRefusal::Denied(denial));
        let too_fast = refused(Denial::RateLimited { retry_after: Span::seconds(61) });
        assert!(should_retry_renewal(&too_fast));
        assert!(!should_retry_renewal(&refused(Denial::Unlisted)));
        assert!(!should_retry_renewal(&Error::Service(KvRefusal::NoLease { lease: 7 })));
    }
}
