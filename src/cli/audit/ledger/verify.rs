//! `quorate ledger verify`: checks a ledger offline.

use super::filter::parse_time_or_age;
use super::requirements::RequirementArgs;
use crate::Failure;
use crate::audit::offline::{ConsentArgs, OfflineArgs, decode_state, verify_all};
use crate::globals::Globals;
use crate::kv::args::bytes;
use crate::output::now;
use clap::Args;
use quorate_admin::audit::{CertifiedState, ListQuestion, Verdict, Verification};
use quorate_client::internal::write_snapshot;
use quorate_core::types::Timestamp;
use quorate_ledger::LedgerAudit;
use quorate_receipt::{Encoding, required_consent};
use quorate_state::RawService;
use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Arc;

/// Verify a ledger offline
///
/// Checks the signatures of replicas and clients, the order of the batches, and each change of the
/// replicas and their keys. The command then executes all batches again, and compares the result
/// with each checkpoint that a quorum has signed. It needs only the cluster file and the cluster
/// id, and contacts no replica. Several ledgers of one cluster are verified as one history, in which
/// each fills the others' gaps.
///
/// With --prefix, it prints all keys that the prefix has now. Add --consent-of to check that nobody
/// has ever changed them alone, which needs every batch from the first. To check only a later period,
/// say where it begins, with --since, --since-snapshot or --require-from.
///
/// Otherwise, a ledger with gaps, or whose end was cut off, is still valid. Read how far it reaches,
/// or state what you expect with --require-from and --max-age.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate ledger verify audit --cluster cluster.toml --cluster-id $ID \\
      --prefix signers/ --consent-of acme,bolt,cora --needed 2 --max-age 10m
  quorate ledger verify audit --config client.toml --require-from 1
  quorate ledger verify old new --config client.toml --max-age 10m \\
      --since-snapshot 2030.snapshot --save 2031.snapshot

Exits with 4 if verification fails, or if the ledger does not prove what you ask. Exits with 1 if
it shows no key with the prefix.")]
pub struct Verify {
    /// The directories of one or more ledgers
    #[arg(required = true, value_name = "DIRECTORY")]
    directories: Vec<PathBuf>,
    /// Print the current keys with this prefix, and their values
    #[arg(long, requires = "max_age")]
    prefix: Option<OsString>,
    #[command(flatten)]
    consent: ConsentArgs,
    /// Require the consent only for the keys that existed at this time, and for later changes: a
    /// time in UTC, e.g. 2030-01-01T00:00:00Z, or an age, e.g. 365d
    #[arg(long, value_name = "TIME", value_parser = parse_time_or_age)]
    #[arg(requires = "consent_of", conflicts_with_all = ["since_snapshot", "require_from"])]
    since: Option<Timestamp>,
    /// Begin at the state in this snapshot, which your own last audit has saved, and require all
    /// later batches. Never take this file from the sender of the ledger
    #[arg(long, value_name = "FILE", conflicts_with = "require_from")]
    since_snapshot: Option<PathBuf>,
    /// If the ledger passes, save its last certified state as a snapshot, for the next audit.
    /// This needs --max-age, because old keys could have signed a false state
    #[arg(long, value_name = "FILE", requires = "max_age")]
    save: Option<PathBuf>,
    #[command(flatten)]
    requirements: RequirementArgs,
    /// Also print the ledger's numbers, and which of its batches are certified
    #[arg(long)]
    details: bool,
    #[command(flatten)]
    offline: OfflineArgs,
}

impl Verify {
    pub fn run(
        &self,
        globals: &Globals,
        service: Arc<dyn RawService>,
        encoding: Encoding,
    ) -> Result<(), Failure> {
        let began = now();
        let consent = required_consent(self.consent.consent_of.clone(), self.consent.needed)
            .map_err(Failure::usage)?;
        if self.prefix.is_none() && !consent.is_none() {
            return Err(Failure::usage("say which keys need that consent, by adding --prefix"));
        }
        if self.prefix.is_some() && encoding != Encoding::Store {
            return Err(Failure::usage("--prefix needs the key-value store: use 'ledger show'"));
        }
        let genesis = self.offline.genesis(globals)?;
        let cluster = genesis.cluster();
        let mut requirements = self.requirements.to_requirements(globals, cluster)?;
        let snapshot = self.since_snapshot.as_deref();
        let (mut audit, start) =
            LedgerAudit::history(&self.directories, snapshot, genesis, Arc::clone(&service))?;
        requirements.from = start.map(|start| start.next()).or(requirements.from);
        let expects_gaps = requirements.from.is_some() || self.since.is_some();

        let list = self.prefix.as_ref().map(|prefix| ListQuestion {
            prefix: bytes(prefix).into(),
            consent,
            since: self.since,
        });
        let mut verification = Verification::new(requirements, list);
        let mut state = self.save.as_ref().map(|_| CertifiedState::default());
        let Verdict { report, keys } = decode_state(|| {
            verify_all(&mut audit, |event, audit| {
                state.as_mut().map_or(Ok(()), |state| state.add(event, audit))?;
                verification.add(event, audit)
            })?;
            Ok(verification.finish(&audit, &*service, began..=now())?)
        })?;
        if let Some((path, state)) = self.save.as_ref().zip(state) {
            let (seq, records) = state.to_snapshot(&audit)?;
            write_snapshot(path, cluster, records)?;
            note!("quorate: saved the state after batch {seq} in {}", path.display());
        }

        let keys: String = keys.iter().map(|line| format!("  {line}\n")).collect();
        let text = if self.details { format!("{report:#}") } else { report.to_string() };
        let (verdict, rest) = text.split_once('\n').unwrap_or_default();
        globals.output().print(&format!("{verdict}\n{keys}{rest}"), &report)?;
        if let Some(gap) = audit.coverage().gaps().next_back().filter(|_| !expects_gaps) {
            note!("quorate: warning: the ledger is complete only after batch {}", gap.last);
        }
        Ok(())
    }
}
