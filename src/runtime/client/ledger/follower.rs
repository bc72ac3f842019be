//! Follows the ledger into a directory, and returns what each batch did.

use super::LedgerOperation;
use super::batches::Batches;
use super::sources::LedgerReplicas;
use super::{LedgerError, Pace, Replay, new_replay, state};
use crate::health::current_epoch;
use crate::results::system_time;
use crate::writers::Writers;
use crate::{Client, Error};
use quorate_config::base_file;
use quorate_core::types::Seq;
use quorate_kv::KeyValue;
use quorate_ledger::directory::{Appender, Resume};
use quorate_ledger::{FileError, LedgerRecord, ReplayError, ReplayEvent, state_records};
use quorate_message::ExecutedOperation;
use quorate_state::RawService;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

/// The total order of a cluster as a stream: every executed operation, once and in order.
///
/// The client needs the right to read all keys. The ledger verifies each batch of operations and
/// executes it again, so no replica can forge, omit or reorder an operation. To do that, it holds
/// the cluster's whole state in memory.
///
/// This type needs the feature `ledger` of this crate.
///
/// The stream saves the batches in a directory, which `quorate ledger verify` and `show` can read.
/// After a restart it reads that directory first. Store the number of the last batch that you have
/// processed, and pass it to [`Ledger::after`].
///
/// If the cluster was restored from a snapshot, its ledger begins with a gap, unless the restore's
/// `base.state` file is in the same directory as the client's cluster file.
///
/// ```no_run
/// use quorate_client::{Client, Ledger, LedgerError, LedgerEvent};
///
/// async fn consume(client: &Client, processed: u64) -> Result<(), LedgerError> {
///     let mut ledger = Ledger::open(client, "ledger")?.after(processed);
///     while let Some(event) = ledger.next().await? {
///         match event {
///             LedgerEvent::Batch { seq, operations, .. } => println!("{seq}: {operations:?}"),
///             LedgerEvent::Gap { after, seq } => println!("missed {after} to {seq}"),
///             _ => {}
///         }
///     }
///     Ok(())
/// }
/// ```
///
/// Verification and file access block the calling thread, so give a busy stream a thread of its
/// own.
pub struct Ledger {
    sources: LedgerReplicas,
    replay: Replay,
    /// Holds the directory while its saved records are being read. After that, `appender` takes
    /// over.
    resume: Option<Resume>,
    appender: Option<Appender>,
    batches: Batches,
    /// The number of epoch proofs in the directory.
    saved_epochs: usize,
    after: Seq,
    allows_gaps: bool,
    lacks_base: bool,
    end: Option<Seq>,
    pace: Pace,
    writers: Arc<Writers>,
    is_store: bool,
}

quorate_core::debug_as_name!(Ledger);

/// An item of a [`Ledger`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum LedgerEvent {
    /// The next batch was executed.
    #[non_exhaustive]
    Batch {
        /// Its sequence number.
        seq: u64,
        /// The time that the replicas agreed on for this batch.
        time: SystemTime,
        /// The operations that it executed; possibly none.
        operations: Vec<LedgerOperation>,
    },
    /// The replicas had already deleted some batches, so the ledger skipped them and continues from
    /// a state that a quorum of replicas has signed.
    ///
    /// A gap is reported as this event, and not as an error, in these cases:
    ///
    /// - You have enabled [`Ledger::allow_gaps`].
    /// - The gap is at the start of a new ledger or is already recorded in the directory, and you
    ///   are not resuming with [`Ledger::after`].
    Gap {
        /// The last batch before the gap, or 0 if the stream begins with the gap.
        after: u64,
        /// The last missing batch.
        seq: u64,
    },
}

impl Ledger {
    /// Opens or creates the directory of a ledger, and locks it.
    pub fn open(client: &Client, directory: impl AsRef<Path>) -> Result<Ledger, LedgerError> {
        Ok(Ledger {
            sources: LedgerReplicas::new(client),
            replay: new_replay(client),
            resume: Some(Resume::open(directory.as_ref(), current_epoch(client).cluster())?),
            appender: None,
            batches: Batches::default(),
            saved_epochs: 0,
            after: Seq::GENESIS,
            allows_gaps: false,
            lacks_base: current_epoch(client).genesis().origin.is_some(),
            end: None,
            pace: Pace::default(),
            writers: Arc::default(),
            is_store: client
                .service
                .as_ref()
                .is_none_or(|service| service.name() == KeyValue.name()),
        })
    }

    /// Leaves out the events up to this sequence number.
    #[must_use]
    pub fn after(self, after: u64) -> Ledger {
        Ledger { after: Seq(after), ..self }
    }

    /// Sets whether the ledger skips batches that the replicas have already deleted. By default,
    /// such a gap in the middle of the ledger makes it fail with [`LedgerError::Gap`].
    #[must_use]
    pub fn allow_gaps(self, allows_gaps: bool) -> Ledger {
        Ledger { allows_gaps, ..self }
    }

    /// Sets the rate limit and the progress callback for downloads of the cluster's state.
    #[doc(hidden)]
    #[must_use]
    pub fn pace(self, pace: Pace) -> Ledger {
        Ledger { pace, ..self }
    }

    /// Makes the stream end once it has returned all writes that were acknowledged before this
    /// call. Returns the sequence number at which the stream will end.
    pub async fn stop_at_present(&mut self) -> Result<u64, LedgerError> {
        let present = self.sources.present().await?;
        Ok(self.end.insert(present).0)
    }

    /// The sequence number of the last verified batch.
    pub fn reached(&self) -> u64 {
        self.replay.reached().0
    }

    /// Whether the stream has read all that the directory had, and now fetches from the replicas.
    pub fn is_online(&self) -> bool {
        self.resume.is_none()
    }

    /// Whether the cluster was restored from a snapshot, and this ledger has not loaded the
    /// restore's initial state from `base.state`.
    pub fn lacks_base(&self) -> bool {
        self.lacks_base
    }

    /// Waits for the next event. Returns `None` once the stream has reached the end that
    /// [`Ledger::stop_at_present`] has set.
    ///
    /// It is cancel-safe, and may be called again after an [outage](LedgerError::is_outage). After
    /// any other error, open the ledger again.
    pub async fn next(&mut self) -> Result<Option<LedgerEvent>, LedgerError> {
        loop {
            tokio::task::consume_budget().await;
            let event = match self.read_directory()? {
                Some(event) => event,
                None if self.end.is_some_and(|end| self.replay.reached() >= end) => {
                    return self.sync().map(|()| None);
                }
                None => self.fetch().await?,
            };
            self.saved_epochs = self.replay.epoch_proofs().len();
            match event {
                ReplayEvent::Batch(batch) if batch.seq > self.after => {
                    let seq = batch.seq.0;
                    let time = system_time(batch.time);
                    let operations = batch.executed.operations;
                    let operations = operations.into_iter().map(|step| self.name(step)).collect();
                    return Ok(Some(LedgerEvent::Batch { seq, time, operations }));
                }
                ReplayEvent::State { seq: Seq::GENESIS, .. } => self.lacks_base = false,
                ReplayEvent::State { after, seq } if seq > self.after.max(after) => {
                    let after = self.after.max(after);
                    if self.after > Seq::GENESIS && !self.allows_gaps {
                        return Err(LedgerError::Gap { after: after.0 });
                    }
                    return Ok(Some(LedgerEvent::Gap { after: after.0, seq: seq.0 }));
                }
                _ => {}
            }
        }
    }

    /// The names come from the verified state, which also knows the clients that were revoked.
    fn name(&mut self, executed: ExecutedOperation) -> LedgerOperation {
        let mut operation = LedgerOperation::new(executed, &self.writers, self.is_store);
        if operation.may_need_new_names()
            && let Ok(executor) = self.replay.executor()
        {
            Arc::make_mut(&mut self.writers).extend(executor.state().clients_since(None));
            operation.writers = Arc::clone(&self.writers);
        }
        operation
    }

    /// Syncs all batches so far to disk. The ledger does that by itself at each checkpoint.
    pub fn sync(&mut self) -> Result<(), LedgerError> {
        // Syncing would make a partly downloaded state visible in the directory, which would then
        // not be a valid ledger. So we skip it until the state is complete.
        let appender = self.appender.as_mut().filter(|_| self.replay.executor().is_ok());
        Ok(appender.map_or(Ok(()), Appender::sync)?)
    }

    /// Verifies the next record that the directory already has.
    fn read_directory(&mut self) -> Result<Option<ReplayEvent>, FileError> {
        let Some(reader) = self.resume.as_mut().map(Resume::reader) else { return Ok(None) };
        let Some(record) = reader.read()? else {
            self.appender = self.resume.take().map(Resume::into_appender).transpose()?;
            return Ok(None);
        };
        let invalid =
            |error: ReplayError| FileError { path: reader.path().into(), problem: error.into() };
        self.replay.apply(record).map(Some).map_err(invalid)
    }

    /// Verifies and saves the next record, or a whole state.
    async fn fetch(&mut self) -> Result<ReplayEvent, LedgerError> {
        let Ledger { sources, replay, batches, pace, .. } = self;
        let appender = self.appender.as_mut().ok_or(Error::Closed)?;
        if self.lacks_base && save_base(&sources.client, replay, appender)? {
            return Ok(ReplayEvent::State { after: Seq::GENESIS, seq: Seq::GENESIS });
        }
        if replay.executor().is_ok() {
            if batches.is_drained() {
                appender.flush()?;
            }
            if let Some((record, event)) = batches.next(sources, replay, self.end.is_some()).await?
            {
                appender.append(&record)?;
                if matches!(record, LedgerRecord::Checkpoint(_) | LedgerRecord::Epoch(_)) {
                    appender.sync()?;
                }
                return Ok(event);
            }
        }
        let after = replay.reached();
        if after > Seq::GENESIS && !self.allows_gaps {
            return Err(LedgerError::Gap { after: after.0 });
        }
        replay.discard_state();
        let checkpoint = state::find_checkpoint(sources, replay).await?;
        appender.begin_state()?;
        for proof in &replay.epoch_proofs()[self.saved_epochs..] {
            appender.append(&LedgerRecord::Epoch(proof.clone()))?;
        }
        let save = &mut |record: &LedgerRecord| Ok(appender.append(record)?);
        if !state::download(sources, replay, checkpoint, save, pace).await? {
            return Err(LedgerError::StateDeleted);
        }
        appender.sync()?;
        Ok(ReplayEvent::State { after, seq: replay.reached() })
    }
}

/// If the cluster was restored from a snapshot, this loads the restored state from the file
/// `base.state`, and saves it as the beginning of a new ledger (RS-6). Returns false if the ledger
/// has already begun, or if the client lacks that file.
fn save_base(
    client: &Client,
    replay: &mut Replay,
    appender: &mut Appender,
) -> Result<bool, LedgerError> {
    let Some((origin, path)) = replay.wanted_base().zip(client.cluster_path.as_ref()) else {
        return Ok(false);
    };
    let Some(base) = base_file::load(path, origin, |_, _| ())? else { return Ok(false) };
    let tree = base.into_tree();
    appender.begin_state()?;
    for record in std::iter::once(LedgerRecord::State(None)).chain(state_records(&tree)) {
        appender.append(&record)?;
        replay.apply(record)?;
    }
    appender.sync()?;
    Ok(true)
}
