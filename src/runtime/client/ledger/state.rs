//! Downloads the state of the latest stable checkpoint, from all replicas in parallel (LG-3, LG-4).

use super::sources::{Answer, LedgerReplicas, RETRY_PAUSE};
use super::{LedgerError, Pace, Replay};
use quorate_core::types::{ReplicaId, Seq};
use quorate_ledger::ReplayError;
use quorate_message::{LEDGER_PART_BYTES, LedgerQuery, LedgerRecord, LedgerResponse, TimeShares};
use quorate_state::tree::{Cuts, Part, PartError, Path};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// Maximum unanswered queries to one replica. The limit is low enough for all the responses to fit
/// into the replica's send queue for this client.
const MAX_OPEN: usize = 4;

/// If no data arrives for this long, another replica is asked for the same thing.
const PATIENCE: Duration = Duration::from_secs(1);

/// We give up on a state if `f + 1` replicas say that they have deleted it, and no part of it has
/// arrived for this long.
const LOST_AFTER: Duration = Duration::from_secs(3);

/// The download waits at most this long for an answer before it checks whether it can send more
/// queries.
const TICK: Duration = Duration::from_millis(10);

/// Saves a verified record.
type Save<'a> = &'a mut (dyn FnMut(&LedgerRecord) -> Result<(), LedgerError> + Send);

/// A checkpoint, and the record with which its state begins.
pub(super) struct Checkpoint {
    pub(super) seq: Seq,
    record: LedgerRecord,
}

/// Follows the replicas' epoch proofs to the latest epoch (membership period), and finds that
/// epoch's highest stable checkpoint.
///
/// If the replay has no state, it will skip ahead to the returned checkpoint. In that case, we only
/// accept a checkpoint beyond the sequence number that the replay has reached.
pub(super) async fn find_checkpoint(
    sources: &mut LedgerReplicas,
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
    sources: &mut LedgerReplicas,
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
        let (LedgerResponse::Records(records), LedgerQuery::State(after)) = (response, query)
        else {
            continue;
        };

        // The response begins with the proofs of all epochs after the epoch named in the query. If
        // the query is old, we might have learned some of those epochs from another replica since
        // then, so we skip their proofs.
        let Some(known) = epoch.number().0.checked_sub(after.0) else { continue };
        for record in records.into_iter().skip(known as usize) {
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
                    if replay.verifier().verify(stable.clone()).is_ok() =>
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
    sources: &mut LedgerReplicas,
    replay: &mut Replay,
    checkpoint: Checkpoint,
    save: Save<'_>,
    pace: &Pace,
) -> Result<bool, LedgerError> {
    let Checkpoint { seq, record } = checkpoint;
    save(&record)?;
    replay.apply(record)?;
    let began = Instant::now();
    let mut download = Download {
        sources,
        replay,
        save,
        seq,
        cuts: Cuts::default(),
        shares: TimeShares::new(PATIENCE.into()),
        open: Vec::new(),
        gone: BTreeSet::new(),
        progress_at: began,
    };

    // A replica retains a state for a client once that client has asked for a part of it. So we ask
    // all replicas at the start, before they delete this state.
    for to in download.sources.available(usize::MAX) {
        download.send(to, Path::root());
    }
    while let Some(tree) = download.replay.download() {
        let bytes = tree.progress().bytes;
        (pace.on_progress)(bytes);
        download.sources.require_progress(download.progress_at).await?;
        let allowed = began.elapsed().as_millis() * u128::from(pace.bytes_per_second) / 1_000;
        let parts = allowed.saturating_sub(bytes.into()) / LEDGER_PART_BYTES as u128;
        download.ask(usize::try_from(parts).unwrap_or(usize::MAX).saturating_add(MAX_OPEN));
        download.take_next_answer().await?;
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
    sources: &'a mut LedgerReplicas,
    replay: &'a mut Replay,
    save: Save<'a>,
    seq: Seq,
    cuts: Cuts,
    shares: TimeShares,
    open: Vec<OpenQuery>,
    /// The replicas whose last response was that they lack the state.
    gone: BTreeSet<ReplicaId>,
    progress_at: Instant,
}

/// A query that is still waiting for its answer, and has not timed out.
struct OpenQuery {
    to: ReplicaId,
    path: Path,
    sent: Instant,
}

impl Download<'_> {
    /// Asks for missing parts of the state, until `max_open` queries await an answer or all
    /// replicas are busy.
    fn ask(&mut self, max_open: usize) {
        self.open.retain(|query| !self.sources.time_left(query.to, query.sent, PATIENCE).is_zero());
        let Some(tree) = self.replay.download() else { return };

        // A replica that is late with an answer gets no new queries until it answers, or until
        // `LedgerReplicas` writes the query off as overdue.
        let mut candidates = self.sources.available(usize::MAX);
        candidates.retain(|id| self.sources.open_at(*id) <= self.open_at(*id));
        let in_turn = self.shares.in_turn(candidates);

        let limit = 2 * MAX_OPEN * self.sources.committee().size();
        for (path, replicas) in self.cuts.wanted(tree, &in_turn, limit) {
            if self.open.len() < max_open
                && self.open.iter().all(|query| query.path != path)
                && let Some(to) = replicas.into_iter().min_by_key(|id| self.open_at(*id))
                && self.open_at(to) < MAX_OPEN
            {
                self.send(to, path);
            }
        }
    }

    fn open_at(&self, replica: ReplicaId) -> usize {
        self.open.iter().filter(|query| query.to == replica).count()
    }

    fn send(&mut self, to: ReplicaId, path: Path) {
        self.sources.ask(to, LedgerQuery::Part(self.seq, path.clone()));
        self.open.push(OpenQuery { to, path, sent: Instant::now() });
    }

    /// Waits briefly for an answer, and handles it. We keep a total of how long each replica has
    /// made us wait, and add this wait for every replica that owes us an answer. Replicas with a
    /// low total are asked first, so a slow replica is asked less often (TR-5).
    async fn take_next_answer(&mut self) -> Result<(), LedgerError> {
        let began = Instant::now();
        let members = self.sources.committee();
        let awaited = Vec::from_iter(members.replicas().filter(|id| self.open_at(*id) > 0));
        if let Some(answer) = self.sources.next_answer(TICK).await? {
            self.on_answer(answer)?;
        }
        self.shares.charge(&awaited, began.elapsed().into(), members);
        Ok(())
    }

    fn on_answer(&mut self, Answer { from, query, response }: Answer) -> Result<(), LedgerError> {
        let LedgerQuery::Part(seq, path) = query else { return Ok(()) };
        if seq != self.seq {
            return Ok(());
        }
        self.open.retain(|query| query.to != from || query.path != path);
        match response {
            LedgerResponse::Records(mut records) => match records.0.pop() {
                // A correct replica sends exactly one record. Any more would only waste this
                // client's bandwidth and CPU time, so we treat them as misbehaviour.
                Some(LedgerRecord::Part(_, part)) if records.is_empty() => {
                    return self.on_part(from, &path, &part);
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

    fn on_part(&mut self, from: ReplicaId, path: &Path, part: &Part) -> Result<(), LedgerError> {
        match self.add_part(path, part) {
            Ok(()) => {
                self.gone.remove(&from);
                if let Some(tree) = self.replay.download() {
                    self.cuts.on_part(tree, self.sources.committee(), from, path, part);
                }
            }
            // We no longer need this part, because another replica sent it first.
            Err(LedgerError::Invalid(ReplayError::Part(_, PartError::Unrequested))) => {}
            Err(LedgerError::Invalid(ReplayError::Part(..))) => self.sources.distrust(from),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Verifies and saves those pieces of a received part that we don't have yet.
    fn add_part(&mut self, path: &Path, part: &Part) -> Result<(), LedgerError> {
        let Some(tree) = self.replay.download() else { return Ok(()) };
        let missing = tree
            .missing_in(path, part, LEDGER_PART_BYTES)
            .map_err(|why| ReplayError::Part(self.seq, why))?;
        for (path, part) in missing {
            let record = LedgerRecord::Part(path, part);
            self.replay.apply(record.clone())?;
            (self.save)(&record)?;

            // Once a quorum of replicas has deleted the state, the replicas that still send parts
            // might all be faulty. They could prolong the download by sending one node of the
            // Merkle tree at a time, so their parts no longer restart its timeout.
            if self.gone.len() < self.sources.committee().quorum() {
                self.progress_at = Instant::now();
            }
        }
        Ok(())
    }
}
