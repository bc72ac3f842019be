//! `quorate lock`: runs a command while holding a lock.

use super::args::bytes;
use super::child_processes::{Descendants, is_in_foreground, release_ended};
use crate::Failure;
use crate::globals::Globals;
use crate::signals::Stops;
use clap::Args;
use quorate_admin::leases::wait_for_lock;
use quorate_client::Lock as LockGuard;
use quorate_core::types::Span;
use rustix::process::{Pid, Signal, kill_process};
use std::ffi::OsString;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use tokio::process::Command as Process;
use tokio::signal::unix::{SignalKind, signal};

/// Signals whose meaning the command of a lock defines, e.g. to reopen its logs.
const FORWARDED: [Signal; 3] = [Signal::USR1, Signal::USR2, Signal::ALARM];

/// Run a command while holding a lock
///
/// Waits for the lock, then runs the command. If the lock is lost, the command and all its child
/// processes are killed. The command gets a fencing token in the environment variable
/// QUORATE_TOKEN, and each new holder of the lock gets a higher token.
///
/// SIGUSR1, SIGUSR2 and SIGALRM are forwarded to the command. On any other fatal signal, the
/// command is sent SIGTERM, and the lock is held until the command exits. If this process crashes
/// or is killed with SIGKILL, the command continues without the lock.
///
/// '-o json' affects only the errors of 'quorate lock', not the output of the command.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate lock acme/backup -- ./backup.sh
  quorate lock acme/leader --value host-1 --ttl 15s -- ./serve

Exits with the command's exit code, or with 3 if the lock was lost or the cluster is unreachable.")]
pub struct Lock {
    /// Name of the lock
    name: OsString,
    /// Value to publish while this process holds the lock
    #[arg(long, default_value = "")]
    value: OsString,
    /// Lease TTL: if this process or its host fails, the lock is released after this time
    #[arg(long, value_name = "DURATION", default_value = "15s")]
    ttl: Span,
    /// The command and its arguments
    #[arg(required = true, last = true)]
    command: Vec<OsString>,
}

impl Lock {
    pub fn run(&self, globals: &Globals) -> Result<(), Failure> {
        // If we cannot follow the command's processes, we fail before waiting for the lock.
        follow_descendants()?;
        let status = globals.run(async |client| {
            let mut stops = Stops::all_fatal()?;
            let name = bytes(&self.name);
            let value = bytes(&self.value);
            let Some(lock) = wait_for_lock(client, &name, &value, self.ttl, stops.next()).await?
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

    /// Runs the command until it has ended, or the lock is lost. Then ends all processes that it
    /// has started.
    async fn run_command(
        &self,
        lock: &LockGuard,
        stops: &mut Stops,
    ) -> Result<ExitStatus, Failure> {
        let mut children = signal(SignalKind::child()).map_err(Failure::local)?;
        let descendants = follow_descendants()?;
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
                kind = stops.next_kind() => forward(kind, id, &descendants),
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

fn follow_descendants() -> Result<Descendants, Failure> {
    Descendants::follow().map_err(|error| {
        Failure::local(format!(
            "the command did not run, because its processes could not be killed if the lock were lost \
             ({error}): use Linux with /proc, or take the lock in your program"
        ))
    })
}

/// Passes a signal that this process received on to the command.
fn forward(kind: SignalKind, command: Option<u32>, descendants: &Descendants) {
    if let Some(signal) = FORWARDED.iter().find(|signal| signal.as_raw() == kind.as_raw_value()) {
        let command = command.and_then(|id| Pid::from_raw(id.cast_signed()));
        // An error means that the command belongs to another user.
        let _ = command.map(|command| kill_process(command, *signal));
        return;
    }
    if [SignalKind::interrupt(), SignalKind::quit()].contains(&kind) && is_in_foreground() {
        // The terminal has sent this signal to the command, too.
        return;
    }
    descendants.signal(Signal::TERM);
    // A stopped process receives SIGTERM only once it continues.
    descendants.signal(Signal::CONT);
}
