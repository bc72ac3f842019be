//! Combines snapshots, disks and ledgers of one cluster into the base of a new one (RS-2 to RS-4).
//!
//! Each input gets its own [`Replay`], so an error names the input that has it. The latest state
//! that any of them reaches is continued with the pending batches of all disks.

mod clients;
mod files;
mod forks;
mod merge;
mod pending;
mod stop;

pub use clients::LaterChange;
pub use files::InputFile;

use crate::{LedgerRecord, Replay, ReplayError};
use merge::Merge;
use quorate_core::crypto::{PublicKey, Scheme};
use quorate_core::format::VersionError;
use quorate_core::types::{ClientId, Committee, Seq, Timestamp};
use quorate_execution::{Executor, RestoreStateError};
use quorate_message::{ActiveEpoch, Origin, Parameters, VerifiedGenesis};
use quorate_state::{Base, ClientRecord, MAX_RESTORED_REVISION, Protection, RawService, Tree};
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

/// The default for [`RestoreOptions::revision_margin`].
pub const REVISION_MARGIN: u64 = 1_000_000_000;

/// The name of the cluster file among those of the inputs.
const CLUSTER_FILE: &str = "the cluster file";

/// A snapshot, a disk or a ledger.
pub struct RestoreInput<'a, E> {
    /// Its name in errors.
    pub name: String,
    /// A disk may lack its state and any of its batches (RS-1).
    pub is_disk: bool,
    pub records: Box<dyn Iterator<Item = Result<LedgerRecord, E>> + 'a>,
}

/// The last batch to restore.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Until {
    /// The last one before a missing batch, if no later one is known to be decided.
    End,
    Seq(Seq),
    /// The last one with at most this agreed time.
    Time(Timestamp),
}

#[derive(Clone, Copy, Debug)]
pub struct RestoreOptions {
    pub until: Until,
    /// How far the revision rises above the highest one in any input.
    pub revision_margin: u64,
}

/// Why the inputs cannot be restored.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RestoreError {
    #[error("{input}: {error}")]
    Invalid { input: String, error: ReplayError },
    #[error(
        "{one} and {other} contradict each other at number {seq}, and quorums have signed both: the \
         history has a fork; restore from the inputs of the side that you trust"
    )]
    Conflict { one: String, other: String, seq: Seq },
    #[error("{0}")]
    NoEpochState(UnreachedEpoch),
    #[error(
        "the restore would end at number {end}, and leave out decided batches, because {proof}; or \
         pass --until-seq {end} to give up all later writes, even acknowledged ones"
    )]
    Incomplete { end: Seq, proof: LaterDecision },
    #[error(
        "an epoch proof shows that a view change replaced one of the prepared batches after number \
         {decided}: add more disks or a ledger; or pass --until-seq {decided}, which may lose acknowledged writes"
    )]
    Replaced { decided: Seq },
    #[error(
        "the old cluster was itself restored, and no input has a certified state: put its \
         base.state beside the file given as --cluster"
    )]
    NoBase,
    #[error("the old cluster file does not fit its base.state: {0}")]
    Base(RestoreStateError),
    #[error(transparent)]
    Version(VersionError),
    #[error(
        "that time is before the first batch, so nothing would be restored: choose a later one"
    )]
    BeforeStart,
    #[error(
        "that time is ambiguous: number {ahead} is after it, but number {corrected} has an earlier time, because \
         the agreed time was set back after wrong clocks: find the batch with 'quorate ledger show', and pass --until-seq"
    )]
    AmbiguousTime { ahead: Seq, corrected: Seq },
    #[error(
        "a view change follows batch {after}, and no input proves that it kept the prepared batches before \
         it, so going on may create a state that never existed: add more disks or a ledger; or pass \
         --until-seq {after}, which may lose acknowledged writes; or pass --until-seq {end} if you have \
         current disks of so many correct replicas that the others are no quorum"
    )]
    ViewChange { after: Seq, end: Seq },
    #[error(
        "the restore cannot stop there, because the inputs lack batches before the state at number {0}: \
         add an older snapshot or a ledger that covers them"
    )]
    Gap(Seq),
    #[error(
        "no input has the batch after number {0}: choose an earlier one, or add a disk or ledger that \
         reaches further"
    )]
    BeyondEnd(Seq),
    #[error("the revision would exceed {MAX_RESTORED_REVISION}: choose a lower margin")]
    Revision,
}

impl RestoreError {
    fn of_base(error: RestoreStateError) -> RestoreError {
        match error {
            RestoreStateError::Version(error) => RestoreError::Version(error),
            error => RestoreError::Base(error),
        }
    }

    fn conflict(one: &str, other: &str, seq: Seq) -> RestoreError {
        RestoreError::Conflict { one: one.into(), other: other.into(), seq }
    }
}

/// Shows that the old cluster decided more than the inputs can restore. A quorum has signed it, so
/// the supplier of an input cannot make it up.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LaterDecision {
    #[error(
        "{input} proves that batch {seq} was decided, but no input has batch {missing} or an intact \
         state after it: add a snapshot, disk or ledger that has one of them"
    )]
    Batch { input: String, seq: Seq, missing: Seq },
    #[error("{0}")]
    Epoch(UnreachedEpoch),
}

/// A proven epoch whose first state the inputs do not reach.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UnreachedEpoch {
    /// The input that proves it. None if only the cluster file does.
    pub input: Option<String>,
    pub start: Seq,
}

impl fmt::Display for UnreachedEpoch {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let source = self.input.as_deref().unwrap_or(CLUSTER_FILE);
        let start = self.start;
        write!(
            out,
            "{source} proves that an epoch began at number {start}, but no input has that state: \
             add a later snapshot, disk or ledger"
        )?;
        match &self.input {
            Some(input) => write!(
                out,
                "; or save the other disks again with 'quorate snapshot save --from-data DIR --epoch-proofs {input}', \
                 and add these files"
            ),
            None => Ok(()),
        }
    }
}

/// The batches of disks that could not be executed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeftOut {
    pub first: Seq,
    pub last: Seq,
    /// How many of them have a commit certificate.
    pub decided: usize,
    /// How many of them are only prepared.
    pub prepared: usize,
}

/// The result of a restore.
pub struct Restored {
    pub base: Base,
    /// The last restored batch.
    pub seq: Seq,
    /// Its agreed time.
    pub time: Timestamp,
    /// The parameters after it.
    pub parameters: Parameters,
    /// The inputs prove that all batches up to here are decided.
    pub decided: Seq,
    /// The last batch that could be executed. Those above `decided` were chosen like those of a new
    /// view.
    pub end: Seq,
    /// The number of a [`RestoreError::ViewChange`] that [`Until::Seq`] has overridden.
    pub view_change_after: Option<Seq>,
    /// The batches above `end`.
    pub left_out: Option<LeftOut>,
    pub unreached_epoch: Option<UnreachedEpoch>,
    /// Whether an epoch began after `seq`, so that replicas that have left may have signed the
    /// inputs (EP-9).
    pub has_epoch_ended: bool,
    /// The members of the last epoch.
    pub committee: Committee,
    /// The highest revision in any input, and that of the base. None for a service without
    /// revisions.
    pub revisions: Option<(u64, u64)>,
    /// The changes of clients after `seq` that were applied again.
    pub later_changes: Vec<(ClientId, LaterChange)>,
    /// Whether the policies at `end` differ from the restored ones.
    pub has_later_policies: bool,
    /// The identity keys of all replicas that were ever members.
    pub old_replicas: BTreeSet<PublicKey>,
}

/// The state after a batch.
struct Point {
    seq: Seq,
    time: Timestamp,
    parameters: Parameters,
    tree: Tree,
    clients: Vec<ClientRecord>,
    policies: Vec<Protection>,
}

impl Point {
    fn of(executor: &Executor) -> Point {
        Point {
            seq: executor.executed(),
            time: executor.agreed().time,
            parameters: executor.configuration().parameters,
            tree: executor.state().tree().clone(),
            clients: executor.state().clients_since(None).map(|(_, record)| record).collect(),
            policies: executor.state().policies(),
        }
    }
}

/// Verifies and combines the inputs. The result depends neither on their order nor on the machine.
///
/// `load_base` is called if the old cluster was restored, too, and its base may be needed. It
/// checks the digest.
pub fn restore<S: Scheme + Clone, E: From<RestoreError>>(
    genesis: Arc<VerifiedGenesis>,
    service: &Arc<dyn RawService>,
    scheme: S,
    inputs: Vec<RestoreInput<'_, E>>,
    RestoreOptions { until, revision_margin }: RestoreOptions,
    load_base: impl FnOnce(&Origin) -> Result<Option<Base>, E>,
) -> Result<Restored, E> {
    let mut merge = Merge::new(ActiveEpoch::first(Arc::clone(&genesis)), until);
    for input in inputs {
        merge
            .read(input, Replay::new(Arc::clone(&genesis), Arc::clone(service), scheme.clone()))?;
    }
    if let Some(origin) =
        genesis.origin.as_ref().filter(|_| !merge.has_state() || until != Until::End)
    {
        let first =
            load_base(origin)?.map(|base| Executor::on_base(&genesis, Arc::clone(service), base));
        merge.add_state(first.transpose().map_err(RestoreError::of_base)?);
    }
    Ok(merge.finish(service, revision_margin)?)
}
