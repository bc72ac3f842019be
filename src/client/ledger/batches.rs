//! Fetches the records that continue a replay, from the replicas in turn (LG-4, LG-5).

use super::sources::{Answer, Sources};
use super::{LedgerError, Replay};
use quorate_core::types::ReplicaId;
use quorate_core::wire;
use quorate_ledger::{Event, ReplayError};
use quorate_message::{LedgerQuery, LedgerRecord, LedgerResponse, Reject};
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// Time after which the next replica is asked, too.
const PATIENCE: Duration = Duration::from_millis(300);

/// Pause after a small response. So one query fetches many new batches, and costs the replicas little.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Bytes of a response after which more is probably waiting.
const LARGE_BYTES: usize = 128 << 10;

/// Interval at which a follower without news checks that the cluster is still there.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Batches {
    /// The unverified rest of the last response, and its sender.
    received: Option<(ReplicaId, VecDeque<LedgerRecord>)>,
    ask_at: Option<Instant>,
    wait: Option<Wait>,
}

/// The wait for one record.
struct Wait {
    since: Instant,
    checked_at: Instant,
    /// The replicas that no longer have it, and when the `W`-th one said so.
    gone: BTreeSet<ReplicaId>,
    gone_since: Option<Instant>,
}

impl Batches {
    /// Whether the next call will wait for the replicas.
    pub(super) fn is_drained(&self) -> bool {
        self.received.as_ref().is_none_or(|(_, records)| records.is_empty())
    }

    /// Applies the next record. None if the replicas no longer have it. Cancel-safe.
    ///
    /// If the record is known to exist, the wait has the client's timeout.
    pub(super) async fn next(
        &mut self,
        sources: &mut Sources,
        replay: &mut Replay,
        is_decided: bool,
    ) -> Result<Option<(LedgerRecord, Event)>, LedgerError> {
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
                gone_since: None,
            });
            if wait.is_gap(sources) {
                return Ok(None);
            }
            if is_decided && wait.gone_since.is_none() {
                sources.require_progress(wait.since).await?;
            }
            let is_check_due = wait.checked_at.elapsed() >= CHECK_INTERVAL;
            wait.checked_at = if is_check_due { now } else { wait.checked_at };
            self.wait = Some(wait);
            self.fetch(sources, replay).await?;
            if is_check_due && self.is_drained() {
                sources.check_cluster().await?;
            }
        }
    }

    /// Asks the next replica, and takes the first answer of any.
    async fn fetch(&mut self, sources: &mut Sources, replay: &Replay) -> Result<(), LedgerError> {
        if let Some(at) = self.ask_at {
            sleep_until(at).await;
        }
        let epoch = replay.verifier().epoch().number();
        let asked =
            LedgerQuery::Batches { epoch, after: replay.reached(), certified: replay.certified() };
        if let Some(to) = sources.available(1).first() {
            sources.ask(*to, asked.clone());
        }
        let Some(Answer { from, query, response }) = sources.next_answer(PATIENCE).await? else {
            return Ok(());
        };
        self.ask_at = (wire::size(&response) < LARGE_BYTES).then(|| Instant::now() + POLL_INTERVAL);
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

    fn apply_received(
        &mut self,
        sources: &mut Sources,
        replay: &mut Replay,
    ) -> Result<Option<(LedgerRecord, Event)>, LedgerError> {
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
                    | ReplayError::Batch(_, Reject::WrongDigest),
                ) => {
                    sources.distrust(*from);
                    records.clear();
                }
                // A quorum has signed the record, so no other replica has a better one.
                Err(error) => return Err(error.into()),
            }
        }
        Ok(None)
    }
}

impl Wait {
    /// Whether a correct replica lacks the record, and the others cannot be expected to send it.
    fn is_gap(&mut self, sources: &Sources) -> bool {
        let committee = sources.committee();
        if self.gone.len() < committee.weak_quorum() {
            return false;
        }
        self.gone_since.get_or_insert_with(Instant::now).elapsed() >= sources.client.timeout
            || committee.replicas().all(|id| self.gone.contains(&id) || sources.is_faulty(id))
    }
}

/// Whether a record continues the replay. A valid one that skips batches must not cause a gap.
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
