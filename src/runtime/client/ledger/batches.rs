//! Fetches the next ledger records for a `Replay`, which verifies and re-executes them. The
//! replicas take turns at being asked (LG-4, LG-5).

use super::sources::{Answer, LedgerReplicas};
use super::{LedgerError, Replay};
use quorate_core::types::ReplicaId;
use quorate_core::wire;
use quorate_ledger::{ReplayError, ReplayEvent};
use quorate_message::{DropReason, LedgerQuery, LedgerRecord, LedgerResponse, TimeShares};
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// If the replica that we asked sends no data for this long, we also ask the next replica.
const PATIENCE: Duration = Duration::from_millis(500);

/// We keep a total of how long each replica has made us wait, and prefer the replica with the
/// lowest total. One query adds at most this much to the total. The cap is needed because our
/// caller might stop polling for any length of time, and that delay is not the replica's fault.
const MAX_CHARGE: Duration = Duration::from_secs(15);

/// Pause after a small response, which suggests that we have caught up. New batches accumulate
/// meanwhile, so that the replicas answer fewer queries.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// After a response of at least this size, more records are probably waiting, so we ask again
/// without a pause.
const LARGE_BYTES: usize = 128 << 10;

/// While no new records arrive, we check at this interval that the cluster is still reachable.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct Batches {
    shares: TimeShares,
    /// The unverified rest of the last response, and its sender.
    received: Option<(ReplicaId, VecDeque<LedgerRecord>)>,
    ask_at: Option<Instant>,
    turn: Option<Turn>,
    wait: Option<Wait>,
}

impl Default for Batches {
    fn default() -> Batches {
        let shares = TimeShares::new(PATIENCE.into());
        Batches { shares, received: None, ask_at: None, turn: None, wait: None }
    }
}

/// One replica's turn to supply records. It lasts from our query until the answer or the timeout.
struct Turn {
    to: ReplicaId,
    query: LedgerQuery,
    began: Instant,
}

/// The state of our wait for the next ledger record.
struct Wait {
    since: Instant,
    checked_at: Instant,
    /// The replicas that say they have deleted the record.
    gone: BTreeSet<ReplicaId>,
    /// The time that we have spent asking the remaining replicas, counted from when `gone` reached
    /// `f + 1` replicas. Outages of the cluster do not count.
    searched: Duration,
}

impl Batches {
    /// Whether all received records have been processed, so that fetching the next record means
    /// waiting for the replicas.
    pub(super) fn is_drained(&self) -> bool {
        self.received.as_ref().is_none_or(|(_, records)| records.is_empty())
    }

    /// Fetches and applies the next record. Returns `None` if the replicas no longer have it. This
    /// method is cancel-safe.
    ///
    /// The caller sets `is_decided` if it knows that the record exists, and the wait then fails
    /// after the client's timeout. Otherwise the wait has no limit, because the cluster might
    /// simply be idle.
    pub(super) async fn next(
        &mut self,
        sources: &mut LedgerReplicas,
        replay: &mut Replay,
        is_decided: bool,
    ) -> Result<Option<(LedgerRecord, ReplayEvent)>, LedgerError> {
        loop {
            if let Some(applied) = self.apply_received(sources, replay)? {
                self.wait = None;
                return Ok(Some(applied));
            }
            let now = Instant::now();
            let mut wait = self.wait.take().unwrap_or(Wait {
                since: now,
                checked_at: now,
                gone: BTreeSet::new(),
                searched: Duration::ZERO,
            });
            if wait.is_gap(sources) {
                return Ok(None);
            }
            let is_searching = wait.is_searching(sources);
            if is_decided && !is_searching {
                sources.require_progress(wait.since).await?;
            }
            let is_check_due = wait.checked_at.elapsed() >= CHECK_INTERVAL;
            wait.checked_at = if is_check_due { now } else { wait.checked_at };
            self.wait = Some(wait);
            self.fetch(sources, replay).await?;
            let spent = now.elapsed().min(PATIENCE + POLL_INTERVAL);
            if (is_check_due || is_searching) && self.is_drained() {
                sources.check_cluster().await?;
                if is_searching && let Some(wait) = &mut self.wait {
                    wait.searched += spent;
                }
            }
        }
    }

    /// Asks a replica for the next records, and then waits for an answer from any replica.
    ///
    /// We don't ask again while a query for the replay's current position is pending. Otherwise
    /// each late answer to an old query would trigger a duplicate query, and the duplicates would
    /// never die out.
    async fn fetch(
        &mut self,
        sources: &mut LedgerReplicas,
        replay: &Replay,
    ) -> Result<(), LedgerError> {
        let epoch = replay.verifier().epoch().number();
        let asked =
            LedgerQuery::Batches { epoch, after: replay.reached(), certified: replay.certified() };
        if self.turn.as_ref().is_none_or(|turn| turn.query != asked) {
            // A late answer from another replica has advanced the replay, so the pending query is
            // out of date.
            if let Some(turn) = self.turn.take() {
                self.charge(&turn, Duration::ZERO, sources);
            }
            if let Some(at) = self.ask_at {
                sleep_until(at).await;
            }
            self.turn = self.shares.in_turn(sources.available(1)).first().map(|&to| {
                sources.ask(to, asked.clone());
                Turn { to, query: asked.clone(), began: Instant::now() }
            });
        }
        let time_left = |sources: &LedgerReplicas| {
            self.turn.as_ref().map(|turn| sources.time_left(turn.to, turn.began, PATIENCE))
        };
        let answer = sources.next_answer(time_left(sources).unwrap_or(PATIENCE)).await?;
        if answer.is_none() && time_left(sources) > Some(Duration::ZERO) {
            return Ok(());
        }
        self.end_turn(sources, answer.as_ref());
        let Some(Answer { from, query, response }) = answer else { return Ok(()) };
        match (response, query, &mut self.wait) {
            (LedgerResponse::Records(records), LedgerQuery::Batches { .. }, _) => {
                self.received = Some((from, records.0.into()));
            }
            (LedgerResponse::Gone, query, Some(wait)) if query == asked => {
                wait.gone.insert(from);
            }
            _ => {}
        }
        Ok(())
    }

    /// Stops waiting for the replica that we asked last, if `answer` is its answer to that query,
    /// or if no answer came in time.
    fn end_turn(&mut self, sources: &LedgerReplicas, answer: Option<&Answer>) {
        let is_over = |turn: &mut Turn| {
            answer.is_none_or(|answer| answer.from == turn.to && answer.query == turn.query)
        };
        let Some(turn) = self.turn.take_if(is_over) else { return };
        let is_small = answer.is_some_and(|answer| wire::size(&answer.response) < LARGE_BYTES);
        let pause = if is_small { POLL_INTERVAL } else { Duration::ZERO };
        self.ask_at = is_small.then(|| Instant::now() + pause);
        self.charge(&turn, pause, sources);
    }

    fn charge(&mut self, turn: &Turn, pause: Duration, sources: &LedgerReplicas) {
        let cost = turn.began.elapsed().min(MAX_CHARGE) + pause;
        self.shares.charge(&[turn.to], cost.into(), sources.committee());
    }

    fn apply_received(
        &mut self,
        sources: &mut LedgerReplicas,
        replay: &mut Replay,
    ) -> Result<Option<(LedgerRecord, ReplayEvent)>, LedgerError> {
        let Some((from, records)) = &mut self.received else { return Ok(None) };
        while let Some(record) = records.pop_front() {
            if !is_next(&record, replay) {
                continue;
            }
            match replay.apply(record.clone()) {
                Ok(event) => return Ok(Some((record, event))),
                Err(ReplayError::Order { .. } | ReplayError::NoEpochProof(_)) => records.clear(),
                Err(
                    ReplayError::Certificate(..)
                    | ReplayError::EpochProof(..)
                    | ReplayError::Batch(_, DropReason::WrongDigest),
                ) => {
                    sources.distrust(*from);
                    records.clear();
                }
                // The record is invalid even though a quorum has signed it. Other replicas would
                // send the same record, so we give up instead of asking them.
                Err(error) => return Err(error.into()),
            }
        }
        Ok(None)
    }
}

impl Wait {
    /// Whether `f + 1` replicas, and so at least one correct replica, have deleted the record. We
    /// then search for it among the others.
    fn is_searching(&self, sources: &LedgerReplicas) -> bool {
        self.gone.len() >= sources.committee().weak_quorum()
    }

    /// Whether to give up on the record, because the search has timed out, or because every replica
    /// has either deleted the record or is known to be faulty.
    fn is_gap(&self, sources: &LedgerReplicas) -> bool {
        let is_useless = |id| self.gone.contains(&id) || sources.is_faulty(id);
        self.is_searching(sources)
            && (self.searched >= sources.client.timeout
                || sources.committee().replicas().all(is_useless))
    }
}

/// Whether a record directly continues the replay. A faulty replica could send a valid record from
/// further ahead, and accepting that record would leave a needless gap in the ledger.
fn is_next(record: &LedgerRecord, replay: &Replay) -> bool {
    let reached = replay.reached();
    match record {
        LedgerRecord::Decided(certificate, _) => certificate.seq() == reached.next(),
        LedgerRecord::Checkpoint(stable) => {
            replay.certified() < stable.seq() && stable.seq() <= reached
        }
        LedgerRecord::Epoch(proof) => {
            proof.certificate.seq() == reached && replay.verifier().epoch().start() < reached
        }
        LedgerRecord::State(_) | LedgerRecord::Part(..) | LedgerRecord::Prepared(..) => false,
    }
}
