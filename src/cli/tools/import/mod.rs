//! `quorate import`: copies the keys and leases of an etcd cluster.

mod progress;
mod report;

use crate::globals::Globals;
use crate::output::{Output, print};
use crate::signals::Stops;
use crate::{Exit, Failure};
use clap::Args;
use indicatif::ProgressBar;
use progress::Bar;
use quorate_gateway::import::{
    EtcdSource, Import, ImportError, ImportOptions, ImportSummary, SourceError, StoreComparison,
    TlsFiles, unless_stopped,
};
use report::{Report, describe_plan, describe_result};
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

/// Copy the keys and leases of an etcd cluster
///
/// Before writing anything, the command checks that all of etcd's data fits within Quorate's
/// limits. It then raises Quorate's revision above etcd's, copies the keys and leases, and compares
/// the two stores. It never writes to etcd. Your client needs all rights (rw:).
///
/// To resume an interrupted import, run the command again. Never do so after applications have
/// moved to Quorate, because the import would undo their changes.
///
/// Leases keep their IDs and TTLs, but keys get new revisions and versions. Because locks depend on
/// revisions, stop all applications that hold or wait for locks first.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate import --from-etcd http://127.0.0.1:2379 --dry-run
  quorate import --from-etcd http://127.0.0.1:2379 --follow
  quorate import --from-etcd https://10.0.0.7:2379 --etcd-cacert ca.crt --etcd-user root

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
    /// Replace keys and leases that differ from etcd's, and delete keys with the prefix that etcd
    /// does not have
    #[arg(long)]
    overwrite: bool,
    /// Raise Quorate's revision this far above etcd's, so that applications never see revisions go
    /// backwards
    #[arg(long, value_name = "N", default_value_t = 1_000_000_000)]
    revision_margin: u64,
    #[command(flatten, next_help_heading = "Access to etcd")]
    credentials: Credentials,
}

// The environment variables are etcdctl's.
#[derive(Args)]
struct Credentials {
    /// CA certificate that signed etcd's certificate, in PEM format
    #[arg(long = "etcd-cacert", value_name = "FILE", env = "ETCDCTL_CACERT")]
    cacert: Option<PathBuf>,
    /// TLS client certificate
    #[arg(long = "etcd-cert", value_name = "FILE", env = "ETCDCTL_CERT", requires_all = ["key", "cacert"])]
    cert: Option<PathBuf>,
    /// Private key of the TLS client certificate
    #[arg(long = "etcd-key", value_name = "FILE", env = "ETCDCTL_KEY", requires = "cert")]
    key: Option<PathBuf>,
    /// etcd user
    #[arg(
        long = "etcd-user",
        value_name = "NAME[:PASSWORD]",
        env = "ETCDCTL_USER",
        hide_env_values = true
    )]
    user: Option<String>,
    /// Password of the etcd user; prefer the environment variable, because other users of this host
    /// can see command-line arguments
    #[arg(
        long = "etcd-password",
        env = "ETCDCTL_PASSWORD",
        hide_env_values = true,
        requires = "user"
    )]
    password: Option<String>,
}

impl Credentials {
    fn source(&self, url: &str) -> Result<EtcdSource, Failure> {
        let user = match (&self.user, &self.password) {
            (None, _) => None,
            (Some(name), Some(password)) => Some((name.clone(), password.clone())),
            (Some(both), None) => {
                let missing =
                    || Failure::usage("--etcd-user needs a password: set ETCDCTL_PASSWORD");
                let (name, password) = both.split_once(':').ok_or_else(missing)?;
                Some((name.to_owned(), password.to_owned()))
            }
        };
        let identity = self.cert.clone().zip(self.key.clone());
        let tls = self.cacert.clone().map(|authority| TlsFiles { authority, identity });
        Ok(EtcdSource { url: url.to_owned(), tls, user })
    }
}

impl Command {
    pub fn run(&self, globals: &Globals) -> Result<(), Failure> {
        let source = self.credentials.source(&self.from_etcd)?;
        let config = globals.config()?;
        let cluster = config.directory.cluster();
        let output = globals.output();
        let Command { overwrite, follow, revision_margin, .. } = *self;
        let options = ImportOptions { overwrite, follow, revision_margin };
        globals.run(async |client| {
            let mut stops = Stops::new()?;
            let bar = Bar(ProgressBar::no_length());
            let connect =
                Import::connect(source, self.prefix.as_bytes(), client.clone(), cluster, &bar);
            let mut import = unless_stopped(stops.next(), connect).await?;
            let plan = unless_stopped(stops.next(), import.plan(client.client().id())).await?;
            let verdict = plan.check(options);
            if self.dry_run || verdict.is_err() {
                bar.0.suspend(|| output.print(&describe_plan(&plan), &Report::new(&plan, None)))?;
                return verdict.map_err(|error| Failure::from(error).beside_answer());
            }
            if output == Output::Table {
                bar.0.suspend(|| print(&describe_plan(&plan)))?;
            }
            let (after, summary) =
                import.execute(&plan, options, async || stops.next().await).await?;
            drop(bar);
            let report = Report::new(&plan, Some((&after, &summary)));
            output.print(&describe_result(&after, &summary), &report)?;
            judge(&after, &summary).map_err(Failure::beside_answer)
        })
    }
}

fn judge(comparison: &StoreComparison, summary: &ImportSummary) -> Result<(), Failure> {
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

impl From<ImportError> for Failure {
    fn from(error: ImportError) -> Failure {
        match error {
            ImportError::Url(_)
            | ImportError::Source(SourceError::IsTarget)
            | ImportError::NoAuthority
            | ImportError::PlainPassword
            | ImportError::UnusedCertificates => Failure::usage(error),
            ImportError::Interrupted => Failure::new(Exit::Temporary, error),
            ImportError::Certificate { .. } => Failure::local(error),
            ImportError::Unreachable { .. } => Failure::no_quorum(error),
            ImportError::Refused(_)
            | ImportError::Compacted
            | ImportError::Rights
            | ImportError::DoesNotFit
            | ImportError::WouldOverwrite { .. }
            | ImportError::Limit(_) => Failure::refused(error),
            ImportError::Source(_)
            | ImportError::OutsidePrefix(_)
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
