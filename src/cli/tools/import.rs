//! `quorate import`: copies the keys and leases of an etcd cluster.

use crate::globals::Globals;
use crate::kv::args::bytes;
use crate::output::{Output, json_bytes, print, print_json};
use crate::signals::Stops;
use crate::{Exit, Failure};
use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use quorate_client::{Blob, KeyValueClient};
use quorate_core::crypto::ClusterId;
use quorate_core::types::ClientId;
use quorate_import::{
    Comparison, Difference, Import, ImportError, Plan, Problem, Progress, Source, SourceError,
    Stage, Summary, TlsFiles,
};
use serde_json::{Value, json};
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

/// Copy the keys and leases of an etcd cluster
///
/// Checks all of etcd's data against the limits before it writes anything. Then raises the revision above
/// etcd's, copies the keys and leases, and compares both stores. It never writes to etcd. An interrupted
/// import continues when it is repeated. The client needs all rights.
///
/// Leases keep their IDs and TTLs. The revisions and versions of keys change, so stop the holders of locks first.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate import --from-etcd http://127.0.0.1:2379 --dry-run
  quorate import --from-etcd http://127.0.0.1:2379 --follow
  quorate import --from-etcd https://10.0.0.7:2379 --cacert ca.crt --cert client.crt --key client.key

Exits with 1 if etcd's data exceeds a limit or would replace other data, with 3 if etcd is unreachable,
with 4 if the stores differ in the end, etcd is replaced, or another client writes the imported keys,
and with 8 if a signal interrupts it.")]
pub struct Command {
    /// Client URL of an etcd member
    #[arg(long, value_name = "URL")]
    from_etcd: String,
    /// Import only the keys with this prefix, and their leases [default: all keys and leases]
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: OsString,
    /// Check and compare, but write nothing
    #[arg(long, conflicts_with = "follow")]
    dry_run: bool,
    /// Keep copying etcd's changes until SIGINT (Ctrl-C) or SIGTERM; then catch up and compare
    #[arg(long)]
    follow: bool,
    /// Replace keys and leases that differ from etcd's, and delete keys with the prefix that etcd does not have
    #[arg(long)]
    overwrite: bool,
    /// How far above etcd's revision the store continues
    #[arg(long, value_name = "N", default_value_t = 1_000_000_000)]
    revision_margin: u64,
    #[command(flatten)]
    common: Globals,
    #[command(flatten, next_help_heading = "Access to etcd")]
    credentials: Credentials,
}

/// The options have the names of etcdctl's.
#[derive(Args)]
struct Credentials {
    /// CA certificate that signed etcd's certificate, in PEM format
    #[arg(long, value_name = "FILE", env = "ETCDCTL_CACERT")]
    cacert: Option<PathBuf>,
    /// TLS client certificate
    #[arg(long, value_name = "FILE", env = "ETCDCTL_CERT", requires_all = ["key", "cacert"])]
    cert: Option<PathBuf>,
    /// Private key of the TLS client certificate
    #[arg(long, value_name = "FILE", env = "ETCDCTL_KEY", requires = "cert")]
    key: Option<PathBuf>,
    /// etcd user
    #[arg(long, value_name = "NAME[:PASSWORD]", env = "ETCDCTL_USER", hide_env_values = true)]
    user: Option<String>,
    /// Password of the etcd user; other users of this host can see arguments, so prefer the variable
    #[arg(long, env = "ETCDCTL_PASSWORD", hide_env_values = true, requires = "user")]
    password: Option<String>,
}

impl Credentials {
    fn source(&self, url: &str) -> Result<Source, Failure> {
        let user = match (&self.user, &self.password) {
            (None, _) => None,
            (Some(name), Some(password)) => Some((name.clone(), password.clone())),
            (Some(both), None) => {
                let missing = || Failure::usage("--user needs a password: set ETCDCTL_PASSWORD");
                let (name, password) = both.split_once(':').ok_or_else(missing)?;
                Some((name.to_owned(), password.to_owned()))
            }
        };
        let identity = self.cert.clone().zip(self.key.clone());
        let tls = self.cacert.clone().map(|authority| TlsFiles { authority, identity });
        Ok(Source { url: url.to_owned(), tls, user })
    }
}

impl Command {
    pub fn run(&self) -> Result<(), Failure> {
        let (source, config) = (self.credentials.source(&self.from_etcd)?, self.common.config()?);
        let (id, cluster) = (config.id, config.directory.cluster());
        let (plan, result) =
            self.common.run(async |client| self.import(source, client, id, cluster).await)?;
        match (self.common.output(), &result) {
            (Output::Json, _) => print_json(&json_of(&plan, result.as_ref()))?,
            (Output::Table, Some((comparison, summary))) => {
                print(describe_result(comparison, summary).as_bytes())?;
            }
            (Output::Table, None) => {}
        }
        let verdict = match result {
            Some((comparison, summary)) => judge(&comparison, &summary),
            None => self.require_possible(&plan),
        };
        verdict.map_err(Failure::beside_answer)
    }

    /// Returns the plan, and the result unless nothing may be written.
    async fn import(
        &self,
        source: Source,
        client: &KeyValueClient,
        id: ClientId,
        cluster: ClusterId,
    ) -> Result<(Plan, Option<(Comparison, Summary)>), Failure> {
        let (stops, bar, prefix) = (&mut Stops::new()?, Bar::new(), bytes(&self.prefix));
        let connect = Import::connect(source, &prefix, client.clone(), cluster, &bar);
        let mut import = unless_stopped(stops, connect).await?;
        let plan = unless_stopped(stops, import.plan(id)).await?;
        if self.common.output() == Output::Table {
            bar.0.suspend(|| print(describe_plan(&plan).as_bytes()))?;
        }
        if self.dry_run || self.require_possible(&plan).is_err() {
            return Ok((plan, None));
        }
        unless_stopped(stops, import.copy(&plan, self.revision_margin)).await?;
        let revision = plan.comparison.revision;
        let comparison = if self.follow {
            bar.0.suspend(|| {
                note!("Following etcd. To finish, stop etcd's clients and then press Ctrl-C.");
            });
            import.follow(revision, stops.next()).await?;
            unless_stopped(stops, import.catch_up()).await?
        } else {
            unless_stopped(stops, import.compare(revision)).await?
        };
        let result = unless_stopped(stops, import.finish(comparison, self.revision_margin)).await?;
        Ok((plan, Some(result)))
    }

    /// Requires that etcd's data fits, and replaces nothing without permission.
    fn require_possible(&self, plan: &Plan) -> Result<(), Failure> {
        if !plan.problems.is_empty() {
            return Err(Failure::refused(
                "etcd's data does not fit into the store, so nothing was written: correct the listed \
                 problems, or import a part with --prefix",
            ));
        }
        let Comparison { changed, extra, .. } = plan.comparison;
        let leases = plan.changed_leases.len() as u64;
        if changed + extra + leases > 0 && !self.overwrite {
            let mut replaced = counted(changed, "key");
            if leases > 0 {
                replaced += &format!(" and {}", counted(leases, "lease"));
            }
            return Err(Failure::refused(format!(
                "the store has data that etcd does not have, so nothing was written: import beside it \
                 with --prefix. Only if it is all left from an earlier import, and no other client's, add \
                 --overwrite to replace {replaced} and delete {extra}"
            )));
        }
        Ok(())
    }
}

async fn unless_stopped<T>(
    stops: &mut Stops,
    work: impl Future<Output = Result<T, ImportError>>,
) -> Result<T, Failure> {
    tokio::select! {
        result = work => Ok(result?),
        () = stops.next() => {
            Err(Failure::new(Exit::Temporary, "the import was interrupted: repeat it to continue"))
        }
    }
}

fn judge(comparison: &Comparison, summary: &Summary) -> Result<(), Failure> {
    if !comparison.is_equal() {
        return Err(Failure::not_verified(
            "the stores differ, because a client still writes to etcd or a lease expired in the store: \
             stop etcd's clients, and repeat the import with --overwrite",
        ));
    }
    if summary.etcd_revision > comparison.revision {
        note!(
            "quorate: warning: etcd has reached revision {}, and no change after revision {} was \
             imported: if a client still writes these keys, stop it and repeat the import with --overwrite",
            summary.etcd_revision,
            comparison.revision
        );
    }
    if summary.leases > 0 {
        note!(
            "Only clients with all rights ('--allow rw:') can renew the imported leases. If the gateway's \
             client has fewer, the leases expire with their keys."
        );
    }
    Ok(())
}

fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

fn describe_plan(plan: &Plan) -> String {
    let Comparison { revision, keys, missing, changed, extra, .. } = plan.comparison;
    let mut text = format!(
        "etcd has {} and {} at revision {revision}, which take {} bytes of data_bytes.\n\
         Keys to add: {missing}, to replace: {changed}, to delete: {extra}.\n",
        counted(keys, "key"),
        counted(plan.leases.len() as u64, "lease"),
        plan.bytes,
    );
    text += &describe_examples(&plan.comparison, &[Difference::Changed, Difference::Extra]);
    text.extend(plan.changed_leases.iter().map(|id| format!("  different TTL: lease {id:x}\n")));
    text.extend(plan.problems.iter().map(|problem| format!("Problem: {problem}\n")));
    if plan.unlisted_problems > 0 {
        text += &format!("Not listed: {}.\n", counted(plan.unlisted_problems, "more problem"));
    }
    text
}

fn describe_result(comparison: &Comparison, summary: &Summary) -> String {
    let Comparison { revision, keys, missing, changed, extra, .. } = *comparison;
    let done = format!(
        "Wrote {} and deleted {}, with {}. The store is at revision {}.\n",
        counted(summary.written, "key"),
        summary.deleted,
        counted(summary.leases, "lease"),
        summary.revision
    );
    let compared =
        format!("{done}Compared {} with etcd at revision {revision}", counted(keys, "key"));
    if comparison.is_equal() {
        return format!("{compared}: the stores are equal.\n");
    }
    let all = [Difference::Missing, Difference::Changed, Difference::Extra];
    let examples = describe_examples(comparison, &all);
    format!("{compared}: {missing} missing, {changed} different, {extra} extra.\n{examples}")
}

fn describe_examples(comparison: &Comparison, shown: &[Difference]) -> String {
    let examples = comparison.examples.iter().filter(|(difference, _)| shown.contains(difference));
    let line = |(difference, key): &(Difference, Blob)| {
        let difference = match difference {
            Difference::Missing => "only in etcd",
            Difference::Changed => "different",
            Difference::Extra => "not in etcd",
        };
        format!("  {difference}: \"{}\"\n", key.escape_ascii())
    };
    examples.map(line).collect()
}

fn json_of(plan: &Plan, result: Option<&(Comparison, Summary)>) -> Value {
    let of_comparison = |it: &Comparison| {
        json!({
            "etcd_revision": it.revision,
            "keys": it.keys,
            "missing": it.missing,
            "different": it.changed,
            "extra": it.extra,
            "is_equal": it.is_equal(),
        })
    };
    let of_problem = |problem: &Problem| {
        let (key, key_hex) = problem.key().map(json_bytes).unzip();
        json!({ "message": problem.to_string(), "key": key, "key_hex": key_hex })
    };
    json!({
        "before": of_comparison(&plan.comparison),
        "bytes": plan.bytes,
        "leases": result.map_or(plan.leases.len() as u64, |(_, summary)| summary.leases),
        "different_leases": plan.changed_leases.len(),
        "problems": plan.problems.iter().map(of_problem).collect::<Vec<_>>(),
        "unlisted_problems": plan.unlisted_problems,
        "written": result.map_or(0, |(_, summary)| summary.written),
        "deleted": result.map_or(0, |(_, summary)| summary.deleted),
        "after": result.map(|(comparison, _)| of_comparison(comparison)),
        "revision": result.map(|(_, summary)| summary.revision),
        "latest_etcd_revision": result.map(|(_, summary)| summary.etcd_revision),
    })
}

/// A progress bar, shown only on a terminal.
struct Bar(ProgressBar);

impl Bar {
    fn new() -> Bar {
        Bar(ProgressBar::no_length())
    }
}

impl Progress for Bar {
    fn begin(&self, stage: Stage, keys: Option<u64>) {
        let template = match keys {
            Some(_) => "{msg:9} {wide_bar} {human_pos}/{human_len} keys, {eta} left",
            None => "{msg:9} {spinner} {human_pos} changes copied",
        };
        self.0.set_style(ProgressStyle::with_template(template).expect("a valid template"));
        self.0.set_length(keys.unwrap_or(0));
        self.0.reset();
        self.0.set_message(match stage {
            Stage::Checking => "checking",
            Stage::Copying => "copying",
            Stage::Following => "following",
            Stage::Comparing => "comparing",
        });
        self.0.enable_steady_tick(Duration::from_millis(200));
    }

    fn advance(&self, count: u64) {
        self.0.inc(count);
    }
}

impl Drop for Bar {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}

impl From<ImportError> for Failure {
    fn from(error: ImportError) -> Failure {
        match error {
            ImportError::Url(_)
            | ImportError::Source(SourceError::IsTarget)
            | ImportError::NoAuthority
            | ImportError::PlainPassword
            | ImportError::UnusedCertificates => Failure::usage(error),
            ImportError::Certificate { .. } => Failure::local(error),
            ImportError::Unreachable { .. } => Failure::no_quorum(error),
            ImportError::Refused(_)
            | ImportError::Compacted
            | ImportError::Rights
            | ImportError::Limit(_) => Failure::refused(error),
            ImportError::Source(_)
            | ImportError::OtherWriter(_)
            | ImportError::AttachedLate { .. }
            | ImportError::HistoryLost
            | ImportError::Expired => Failure::not_verified(error),
            ImportError::Cluster(error) => {
                let failure = Failure::from(error);
                let message = format!("{}; a repeated import continues", failure.message);
                Failure { message, ..failure }
            }
        }
    }
}
