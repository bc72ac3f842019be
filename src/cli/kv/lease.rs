//! `quorate lease`: grants, renews and revokes leases.

use crate::Failure;
use crate::globals::{Globals, RETRY};
use crate::output::Output;
use clap::Subcommand;
use quorate_admin::leases::should_retry_renewal;
use quorate_admin::store_output::KeyJson;
use quorate_client::KeyValueClient;
use quorate_core::quote;
use quorate_core::types::Span;
use quorate_core::wire::Blob;
use quorate_kv::{LeaseId, LeaseOperation};
use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

/// Grant, renew and revoke leases
///
/// Attach a key to a lease with 'quorate put --lease'. The key is deleted when the lease expires or
/// is revoked.
#[derive(Subcommand)]
#[command(after_help = "Examples:
  quorate lease grant 30s
  quorate lease keep-alive 5f0c22a1
  quorate lease revoke 5f0c22a1")]
pub enum Command {
    /// Grant a lease and print its ID; it expires unless renewed within its TTL
    #[command(after_help = "Examples:
  quorate lease grant 30s
  quorate lease grant 5m -o json")]
    Grant {
        /// Time to live, e.g. 30s
        #[arg(value_name = "DURATION")]
        ttl: Span,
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
        /// Lease ID, in hexadecimal
        lease: LeaseId,
    },
    /// Revoke a lease and delete its keys
    #[command(after_help = "Examples:
  quorate lease revoke 5f0c22a1")]
    Revoke {
        /// Lease ID, in hexadecimal
        lease: LeaseId,
    },
    /// Show a lease's remaining TTL and attached keys
    #[command(after_help = "Examples:
  quorate lease show 5f0c22a1
  quorate lease show 5f0c22a1 -o json | jq .remaining_ms")]
    Show {
        /// Lease ID, in hexadecimal
        lease: LeaseId,
    },
    /// List the IDs of this client's leases, or of all leases if the client has full access
    #[command(after_help = "Examples:
  quorate lease list
  quorate lease list -o json")]
    List,
}

#[derive(Serialize)]
struct LeasesJson {
    leases: Vec<LeaseId>,
}

#[derive(Serialize)]
struct LeaseJson {
    lease: LeaseId,
    ttl_ms: u64,
    remaining_ms: u64,
    keys: Vec<KeyJson>,
}

impl Command {
    pub fn run(&self, globals: &Globals) -> Result<(), Failure> {
        let output = globals.output();
        let (lease, operation) = match *self {
            Command::Grant { ttl } => {
                let lease = LeaseId(getrandom::u64().map_err(Failure::local)?.max(1));
                (lease, LeaseOperation::Grant(lease, ttl))
            }
            Command::KeepAlive { once: false, lease } => {
                return globals.run(async |client| self.keep_alive(client, output, lease).await);
            }
            Command::KeepAlive { once: true, lease } => (lease, LeaseOperation::KeepAlive(lease)),
            Command::Revoke { lease } => (lease, LeaseOperation::Revoke(lease)),
            Command::Show { lease } => (lease, LeaseOperation::Info(lease)),
            Command::List => {
                let leases = globals.run(async |client| client.leases().await)?;
                let text: String = leases.iter().map(|lease| format!("{lease}\n")).collect();
                return output.print(&text, &LeasesJson { leases });
            }
        };
        self.print(output, lease, globals.run(async |client| client.lease(operation).await)?)
    }

    /// Renews a lease three times in its time to live, until a renewal fails permanently. No
    /// renewal waits for the answer to the previous one (TM-5).
    async fn keep_alive(
        &self,
        client: &KeyValueClient,
        output: Output,
        lease: LeaseId,
    ) -> Result<(), Failure> {
        let mut unanswered = JoinSet::new();
        // Unknown until an answer tells the time to live, and again after a failure.
        let mut interval: Option<Span> = None;
        let mut last_sent: Option<Instant> = None;
        loop {
            let due =
                last_sent.map_or_else(Instant::now, |sent| sent + interval.unwrap_or(RETRY).into());
            tokio::select! {
                () = sleep_until(due), if interval.is_some() || unanswered.is_empty() => {
                    let client = client.clone();
                    unanswered.spawn(async move { client.lease(LeaseOperation::KeepAlive(lease)).await });
                    last_sent = Some(Instant::now());
                }
                Some(answer) = unanswered.join_next() => {
                    interval = self.on_renewal(output, lease, answer.map_err(Failure::local)?)?;
                }
            }
        }
    }

    /// Prints the answer to a renewal. If it has succeeded, returns the time between renewals.
    fn on_renewal(
        &self,
        output: Output,
        lease: LeaseId,
        answer: Result<(Span, Span, Vec<Blob>), quorate_client::Error>,
    ) -> Result<Option<Span>, Failure> {
        match answer {
            Ok(response @ (ttl, ..)) => {
                self.print(output, lease, response)?;
                Ok(Some(Span(ttl.0 / 3)))
            }
            Err(error) if should_retry_renewal(&error) => {
                note!("quorate: cannot renew the lease, trying again: {error}");
                Ok(None)
            }
            Err(error) => Err(error.into()),
        }
    }

    fn print(
        &self,
        output: Output,
        lease: LeaseId,
        (ttl, remaining, keys): (Span, Span, Vec<Blob>),
    ) -> Result<(), Failure> {
        let ttl_ms = ttl.as_millis();
        let remaining_ms = remaining.as_millis();
        let text = match self {
            Command::Show { .. } => {
                let keys: String = keys.iter().map(|key| quote::bare_text(key) + "\n").collect();
                format!("expires in {} unless renewed\n{keys}", Span::milliseconds(remaining_ms))
            }
            _ => format!("{lease}\n"),
        };
        let keys = keys.iter().map(|key| KeyJson::new(key)).collect();
        output.print(&text, &LeaseJson { lease, ttl_ms, remaining_ms, keys })
    }
}
