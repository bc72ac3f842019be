//! `quorate ledger verify`: checks a ledger offline.

use super::requirements::RequirementArgs;
use crate::Failure;
use crate::audit::offline::{ConsentArgs, OfflineArgs, decode_state, verify_all};
use crate::globals::Globals;
use crate::kv::args::bytes;
use crate::output::now;
use clap::Args;
use quorate_admin::audit::{ListAudit, signed};
use quorate_core::types::Seq;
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
/// id, and contacts no replica.
///
/// With --prefix, it prints all keys that the prefix has now. Add --consent-of to check that nobody
/// has ever changed them alone, which needs a ledger without gaps.
///
/// Otherwise, a ledger with gaps, or whose end was cut off, is still valid. Read how far it reaches,
/// or state what you expect with --require-from and --max-age.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate ledger verify audit --cluster cluster.toml --cluster-id $ID \\
      --prefix signers/ --consent-of acme,bolt,cora --needed 2 --max-age 10m
  quorate ledger verify audit --config client.toml --require-from 1

Exits with 4 if verification fails, or if the ledger does not prove what you ask. Exits with 1 if
it shows no key with the prefix.")]
pub struct Verify {
    /// The directory of the ledger
    directory: PathBuf,
    /// Print the current keys with this prefix, and their values
    #[arg(long, requires = "max_age")]
    prefix: Option<OsString>,
    #[command(flatten)]
    consent: ConsentArgs,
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
        let consent = required_consent(self.consent.consent_of.clone(), self.consent.needed)
            .map_err(Failure::usage)?;
        if self.prefix.is_none() && !consent.is_none() {
            return Err(Failure::usage("say which keys need that consent, by adding --prefix"));
        }
        if self.prefix.is_some() && encoding != Encoding::Store {
            return Err(Failure::usage("--prefix needs the key-value store: use 'ledger show'"));
        }
        let genesis = self.offline.genesis(globals)?;
        let mut requirements = self.requirements.to_requirements(globals, genesis.cluster())?;
        if !consent.is_none() {
            // A missing batch may have a change that one party made alone. The ledger must still
            // reach the batch that the user has named.
            requirements.through = requirements.from.replace(Seq(1));
        }

        let mut list =
            self.prefix.as_ref().map(|prefix| ListAudit::new(bytes(prefix).into(), consent));
        let mut audit = LedgerAudit::ledger(&self.directory, genesis, Arc::clone(&service))?;
        let totals = decode_state(|| Ok(verify_all(&mut audit, list.as_mut())?))?;
        let mut report = totals.report(&audit, &*service, &requirements)?;
        requirements.check(&audit, now())?;
        requirements.require_kept(audit.coverage().reached())?;

        let mut keys = String::new();
        if let Some(list) = list {
            let list = decode_state(|| Ok(list.finish(&audit, report.clone())?))?;
            keys = list.lines().iter().map(|line| format!("  {line}\n")).collect();
            report = list.report;
        }
        let report = signed(report, &audit, &requirements);
        let text = if self.details { format!("{report:#}") } else { report.to_string() };
        let (verdict, rest) = text.split_once('\n').unwrap_or_default();
        globals.output().print(&format!("{verdict}\n{keys}{rest}"), &report)?;
        if let Some(gap) = audit.coverage().gaps().next_back() {
            note!("quorate: warning: the ledger is complete only after batch {}", gap.last);
        }
        Ok(())
    }
}
