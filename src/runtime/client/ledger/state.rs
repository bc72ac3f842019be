//! Downloads the state of the latest stable checkpoint, from all replicas in parallel (LG-3, LG-4).

use super::sources::{Answer, RETRY_PAUSE, Sources};
use super::{LedgerError, Pace, Replay};
use quorate_core::types::{ReplicaId, Seq};
use quorate_ledger::ReplayError;
use quorate_message::{LEDGER_PART_BYTES, LedgerQuery, LedgerRecord, LedgerResponse};
use quorate_state::tree::{Part, PartError, Path};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// Maximum open queries to one replica. Their responses fit into its outbox for this client.
const MAX_OPEN: usize = 4;

/// Time without data after which another replica is asked for the same.
const PATIENCE: Duration = Duration::from_secs(1);

/// Time without a part after which a state that `W` replicas no longer have counts as lost.
const LOST_AFTER: Duration = Duration::from_secs(3);

/// Maximum wait before a download checks whether it may ask for more.
const TICK: Duration = Duration::from_millis(10);

/// Saves a verified record.
type Save<'a> = &'a mut (dyn FnMut(&LedgerRecord) -> Result<(), LedgerError> + Send);

/// A checkpoint, and the record with which its state begins.
pub(super) struct Checkpoint {
    pub(super) seq: Seq,
    record: LedgerRecord,
}

/// Applies the proofs of later epochs, and finds the highest stable checkpoint of the latest one.
///
/// Unless the replay has a state, the checkpoint is above the number that it has reached.
pub(super) async fn find_checkpoint(
    sources: &mut Sources,
    replay: &mut Replay,
) -> Result<Checkpoint, LedgerError> {
    let began = Instant::now();
    loop {
        let epoch = replay.verifier().epoch().number();
        let found = ask_for_checkpoints(sources, replay).await?;
        let is_enough = found.len() >= sources.committee().weak_quorum();
        let highest = found.into_values().max_by_key(|checkpoint| checkpoint.seq);
        let is_useful = |checkpoint: &Checkpoint| {
            checkpoint.seq > replay.reached() || replay.executor().is_ok()
        };
        if replay.verifier().epoch().number() == epoch {
            if let Some(highest) = highest.filter(|highest| is_enough && is_useful(highest)) {
                return Ok(highest);
            }
            sources.require_progress(began).await?;
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

/// Asks all replicas, until a quorum has answered or another epoch has begun.
async fn ask_for_checkpoints(
    sources: &mut Sources,
    replay: &mut Replay,
) -> Result<BTreeMap<ReplicaId, Checkpoint>, LedgerError> {
    let epoch = replay.verifier().epoch().clone();
    let began = Instant::now();
    let asked = LedgerQuery::State(epoch.number());
    for to in sources.available(MAX_OPEN) {
        sources.ask(to, asked.clone());
    }
    let mut found = BTreeMap::new();
    while found.len() < sources.committee().quorum()
        && replay.verifier().epoch().number() == epoch.number()
        && began.elapsed() < PATIENCE
    {
        let Some(Answer { from, query, response }) = sources.next_answer(TICK).await? else {
            continue;
        };
        let (LedgerResponse::Records(records), true) = (response, query == asked) else { continue };
        for record in records {
            let seq = match &record {
                LedgerRecord::Epoch(_) => match replay.apply(record.clone()) {
                    Ok(_) => continue,
                    Err(error @ ReplayError::Version(..)) => return Err(error.into()),
                    Err(_) => {
                        sources.distrust(from);
                        break;
                    }
                },
                LedgerRecord::State(None) => epoch.start(),
                LedgerRecord::State(Some(stable))
                    if replay.verifier().certificate(stable.clone()).is_ok() =>
                {
                    stable.seq()
                }
                _ => {
                    sources.distrust(from);
                    break;
                }
            };
            found.insert(from, Checkpoint { seq, record });
            break;
        }
    }
    Ok(found)
}

/// Verifies the state of a checkpoint, and saves its records. Returns false if the replicas have
/// deleted it.
pub(super) async fn download(
    sources: &mut Sources,
    replay: &mut Replay,
    checkpoint: Checkpoint,
    save: Save<'_>,
    pace: &Pace,
) -> Result<bool, LedgerError> {
    let Checkpoint { seq, record } = checkpoint;
    save(&record)?;
    replay.apply(record)?;
    // The first query makes a replica keep the state.
    let all = sources.available(usize::MAX);
    for to in &all {
        sources.ask(*to, LedgerQuery::Part(seq, Path::root()));
    }
    let first = all.first().copied();
    let began = Instant::now();
    let asked = BTreeMap::from_iter(first.map(|to| (Path::root(), (to, began))));
    let gone = BTreeSet::new();
    let brief = BTreeMap::new();
    let mut download =
        Download { sources, replay, save, seq, asked, gone, brief, progress_at: began };
    while let Some(tree) = download.replay.download() {
        let bytes = tree.progress().bytes;
        (pace.on_progress)(bytes);
        download.sources.require_progress(download.progress_at).await?;
        let allowed = began.elapsed().as_millis() * u128::from(pace.bytes_per_second) / 1_000;
        let parts = allowed.saturating_sub(bytes.into()) / LEDGER_PART_BYTES as u128;
        download.ask(usize::try_from(parts).unwrap_or(usize::MAX).saturating_add(MAX_OPEN));
        if let Some(answer) = download.sources.next_answer(TICK).await? {
            download.on_answer(answer)?;
        }
        let sources = &download.sources;
        let since = download.progress_at;
        let is_gone = download.gone.len() >= sources.committee().weak_quorum();
        if is_gone
            && sources
                .committee()
                .replicas()
                .all(|id| sources.time_left(id, since, LOST_AFTER).is_zero())
        {
            return Ok(false);
        }
    }
    Ok(true)
}

struct Download<'a> {
    sources: &'a mut Sources,
    replay: &'a mut Replay,
    save: Save<'a>,
    seq: Seq,
    /// Who was last asked for each missing part, and when.
    asked: BTreeMap<Path, (ReplicaId, Instant)>,
    /// The replicas whose last response was that they lack the state.
    gone: BTreeSet<ReplicaId>,
    /// When replicas were paused for a brief part.
    brief: BTreeMap<ReplicaId, Instant>,
    progress_at: Instant,
}

impl Download<'_> {
    /// Asks for missing parts, until this many queries are open or all replicas are busy.
    fn ask(&mut self, max_open: usize) {
        let Some(tree) = self.replay.download() else { return };
        let size = self.sources.committee().size();
        for (path, _) in tree.wanted(2 * MAX_OPEN * size) {
            let asked = self.asked.get(&path);
            if asked.is_some_and(|(to, at)| !self.sources.time_left(*to, *at, PATIENCE).is_zero()) {
                continue;
            }
            // Silent replicas must not use up the rate.
            let has_room = asked.is_some() || self.sources.open_queries() < max_open;
            let to = self
                .sources
                .available(MAX_OPEN)
                .into_iter()
                .find(|to| asked.is_none_or(|(last, _)| last != to));
            if has_room && let Some(to) = to {
                self.asked.insert(path.clone(), (to, Instant::now()));
                self.sources.ask(to, LedgerQuery::Part(self.seq, path));
            }
        }
    }

    fn on_answer(&mut self, Answer { from, query, response }: Answer) -> Result<(), LedgerError> {
        let LedgerQuery::Part(seq, path) = query else { return Ok(()) };
        if seq != self.seq {
            return Ok(());
        }
        self.asked.remove(&path);
        match response {
            LedgerResponse::Records(mut records) => match records.0.pop() {
                // Further records would only be padding, for which this client has paid.
                Some(LedgerRecord::Part(_, part)) if records.is_empty() => {
                    return self.add_part(from, path, part);
                }
                Some(_) => self.sources.distrust(from),
                None => {}
            },
            LedgerResponse::Gone => self.gone.extend([from]),
            LedgerResponse::Forbidden => {}
        }
        self.sources.pause(from, RETRY_PAUSE);
        Ok(())
    }

    fn add_part(&mut self, from: ReplicaId, path: Path, part: Part) -> Result<(), LedgerError> {
        let is_small = part.encoded_bytes() < LEDGER_PART_BYTES / 4;
        let record = LedgerRecord::Part(path.clone(), part);
        match self.replay.apply(record.clone()) {
            Ok(_) => (self.save)(&record)?,
            // Another replica was faster.
            Err(ReplayError::Part(_, PartError::Unrequested)) => return Ok(()),
            Err(ReplayError::Part(..)) => {
                self.sources.distrust(from);
                return Ok(());
            }
            Err(error) => return Err(error.into()),
        }
        self.gone.remove(&from);
        self.progress_at = Instant::now();
        if is_small && self.replay.download().is_some_and(|tree| tree.lacks_below(&path)) {
            self.on_brief_part(from);
        }
        Ok(())
    }

    /// Brief parts would make a download very long. Correct replicas send them if values are large,
    /// so at most `f` replicas pause.
    fn on_brief_part(&mut self, from: ReplicaId) {
        self.brief.retain(|_, at| at.elapsed() < PATIENCE);
        if self.brief.len() < self.sources.committee().faults() {
            self.brief.insert(from, Instant::now());
            self.sources.pause(from, PATIENCE);
        }
    }
}
