//! Saves a snapshot of a running cluster (LG-6).

use super::batches::Batches;
use super::sources::LedgerReplicas;
use super::{LedgerError, MAX_ATTEMPTS, Pace, Replay, new_replay, state};
use crate::Client;
use crate::health::current_epoch;
use quorate_core::crypto::ClusterId;
use quorate_core::types::{Epoch, Seq, Timestamp};
use quorate_ledger::LedgerRecord;
use quorate_ledger::format::{Header, LedgerFileKind, RecordReader, Writer};
use quorate_os::durable::{Access, PartialFile};
use std::fs::File;
use std::io::{self, BufWriter};
use std::path::Path;

/// A summary of a saved snapshot: how much of the cluster's history it covers, and its size.
#[derive(Clone, Copy, Debug, serde::Serialize)]
pub struct SavedSnapshot {
    /// The sequence number of the checkpoint whose state the snapshot contains, or 0 if the
    /// snapshot begins at the cluster's genesis.
    pub checkpoint: Seq,
    /// The sequence number of the snapshot's last batch.
    pub seq: Seq,
    /// The time that the replicas agreed on for the last batch.
    pub time: Timestamp,
    /// The latest epoch for which the snapshot contains a proof.
    pub epoch: Epoch,
    /// The size of the file.
    pub bytes: u64,
}

/// Saves a verified snapshot with all writes that were acknowledged before the call. After an
/// error, or if the future is dropped, an existing file is unchanged.
pub async fn save_snapshot(
    client: &Client,
    path: &Path,
    pace: &Pace,
) -> Result<SavedSnapshot, LedgerError> {
    let header =
        Header { kind: LedgerFileKind::Snapshot, cluster: current_epoch(client).cluster() };
    let mut sources = LedgerReplicas::new(client);
    let present = sources.present().await?;
    for _ in 0..MAX_ATTEMPTS {
        let mut file = SnapshotFile::create(path, header)?;
        let mut replay = new_replay(client);
        if let Some(checkpoint) = fetch(&mut sources, &mut replay, present, &mut file, pace).await?
        {
            let seq = replay.reached();
            let time = replay.executor()?.agreed().time;
            let epoch = replay.verifier().epoch().number();
            return Ok(SavedSnapshot { checkpoint, seq, time, epoch, bytes: file.finish()? });
        }
    }
    Err(LedgerError::StateDeleted)
}

/// Writes the state of the latest stable checkpoint to `file`, followed by the batches up to the
/// sequence number `present`. Returns the checkpoint's sequence number, or `None` if the replicas
/// deleted the state or one of the batches during the download.
async fn fetch(
    sources: &mut LedgerReplicas,
    replay: &mut Replay,
    present: Seq,
    file: &mut SnapshotFile<'_>,
    pace: &Pace,
) -> Result<Option<Seq>, LedgerError> {
    let checkpoint = state::find_checkpoint(sources, replay).await?;
    let seq = checkpoint.seq;
    for proof in replay.epoch_proofs() {
        file.write(&LedgerRecord::Epoch(proof.clone()))?;
    }
    let save = &mut |record: &LedgerRecord| file.write(record);
    if seq > Seq::GENESIS && !state::download(sources, replay, checkpoint, save, pace).await? {
        return Ok(None);
    }
    let mut batches = Batches::default();
    while replay.reached() < present {
        let Some((record, _)) = batches.next(sources, replay, true).await? else { return Ok(None) };
        file.write(&record)?;
        (pace.on_progress)(file.writer.bytes());
    }
    Ok(Some(seq))
}

/// Writes a snapshot whose records were verified before. After an error, an existing file is
/// unchanged.
pub fn write_snapshot(
    path: &Path,
    cluster: ClusterId,
    mut records: impl Iterator<Item = LedgerRecord>,
) -> Result<(), LedgerError> {
    let mut file = SnapshotFile::create(path, Header { kind: LedgerFileKind::Snapshot, cluster })?;
    records.try_for_each(|record| file.write(&record))?;
    file.finish().map(drop)
}

struct SnapshotFile<'a> {
    path: &'a Path,
    writer: Writer<BufWriter<PartialFile>>,
}

impl SnapshotFile<'_> {
    /// Creates a file that only its owner can read, because a snapshot contains all the cluster's
    /// data.
    fn create(path: &Path, header: Header) -> Result<SnapshotFile<'_>, LedgerError> {
        let file =
            require_replaceable(path).and_then(|()| PartialFile::replacing(path, Access::Private));
        let writer = file.and_then(|file| Writer::new(BufWriter::new(file), header));
        Ok(SnapshotFile { path, writer: writer.map_err(LedgerError::at(path))? })
    }

    fn write(&mut self, record: &LedgerRecord) -> Result<(), LedgerError> {
        self.writer.write(record).map_err(LedgerError::at(self.path))
    }

    /// Returns the size of the file.
    fn finish(self) -> Result<u64, LedgerError> {
        let finish =
            || -> io::Result<_> { self.writer.finish()?.into_inner()?.commit()?.metadata() };
        Ok(finish().map_err(LedgerError::at(self.path))?.len())
    }
}

/// Fails if `path` is a non-empty file other than a snapshot. Otherwise a mistyped name could
/// overwrite a private key or part of a ledger.
fn require_replaceable(path: &Path) -> io::Result<()> {
    if path.metadata().is_ok_and(|found| found.is_file() && found.len() > 0)
        && !RecordReader::new(File::open(path)?)
            .is_ok_and(|old| old.header().kind == LedgerFileKind::Snapshot)
    {
        let problem = "it exists and is not a snapshot; choose another name";
        return Err(io::Error::new(io::ErrorKind::AlreadyExists, problem));
    }
    Ok(())
}
