//! The replicas as sources of records: their open queries, and which ones to avoid (LG-4).

use super::LedgerError;
use crate::health::current_epoch;
use crate::task::Command;
use crate::{Client, Error};
use quorate_core::types::{ClientId, Committee, ReplicaId, Seq};
use quorate_message::{LedgerQuery, LedgerResponse};
use quorate_state::clients;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

/// We limit the number of unanswered queries to each replica. After this time, a query no longer
/// counts against that limit. Replicas drop queries that they cannot answer soon, so the answer may
/// never come.
const OVERDUE: Duration = Duration::from_secs(3);

/// Time after which we stop waiting for a response altogether. Until then, even an overdue response
/// is used.
const QUERY_TIMEOUT: Duration = Duration::from_secs(30);

/// If a replica could not supply the data that we asked for, we wait this long before asking it
/// again.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Time for which a replica is not asked after it sent a forged record. The ban is not permanent,
/// because a replacement replica may later get the same ID.
const FORGERY_PAUSE: Duration = Duration::from_secs(60);

/// We assume that a replica is still sending a large message if a part of that message has arrived
/// within this time.
const SENDING_FOR: Duration = Duration::from_secs(1);

/// Limits how far we extend the timeout of a response that is still arriving. If at most `f`
/// replicas are sending, they might all be faulty and trickling data on purpose. The extension is
/// then at most this multiple of the `(f + 1)`-th longest response time, which faulty replicas
/// alone cannot inflate.
const MAX_SPREAD_FACTOR: u32 = 3;

/// The response of one replica. If the replica did not respond, this holds an empty list of
/// records.
pub(super) struct Answer {
    pub(super) from: ReplicaId,
    pub(super) query: LedgerQuery,
    pub(super) response: LedgerResponse,
}

#[derive(Default)]
struct LedgerReplica {
    /// When each unanswered query was sent.
    open: Vec<Instant>,
    paused_until: Option<Instant>,
    /// How long its last response took.
    response_time: Option<Duration>,
    is_forbidden: bool,
}

pub(super) struct LedgerReplicas {
    pub(super) client: Client,
    open: JoinSet<(ReplicaId, Instant, LedgerQuery, Option<LedgerResponse>)>,
    replicas: BTreeMap<ReplicaId, LedgerReplica>,
}

impl LedgerReplicas {
    pub(super) fn new(client: &Client) -> LedgerReplicas {
        LedgerReplicas { client: client.clone(), open: JoinSet::new(), replicas: BTreeMap::new() }
    }

    pub(super) fn committee(&self) -> Committee {
        current_epoch(&self.client).committee()
    }

    /// The members that are not paused and have fewer than `max_open` unanswered queries.
    pub(super) fn available(&self, max_open: usize) -> Vec<ReplicaId> {
        let now = Some(Instant::now());
        let is_ready =
            |id, source: &LedgerReplica| self.open_at(id) < max_open && source.paused_until <= now;
        self.committee()
            .replicas()
            .filter(|id| self.replicas.get(id).is_none_or(|source| is_ready(*id, source)))
            .collect()
    }

    pub(super) fn open_at(&self, replica: ReplicaId) -> usize {
        let open = self.replicas.get(&replica).into_iter().flat_map(|source| &source.open);
        open.filter(|sent| !self.time_left(replica, **sent, OVERDUE).is_zero()).count()
    }

    /// Returns the time until a query counts as late. An expired timeout starts again while parts
    /// of a large response keep arriving from the replica, but only up to a limit (TR-3).
    pub(super) fn time_left(&self, of: ReplicaId, asked: Instant, timeout: Duration) -> Duration {
        let start = match self.sent_at(of) {
            Some(sent) if asked.elapsed() >= timeout => {
                sent.clamp(asked, asked + self.max_extension())
            }
            _ => asked,
        };
        timeout.saturating_sub(start.elapsed())
    }

    /// When a part of a large message last arrived from a replica.
    fn sent_at(&self, replica: ReplicaId) -> Option<Instant> {
        let peers = self.client.peers.upgrade()?;
        peers.to(replica)?.sent_at().map(Instant::from)
    }

    fn max_extension(&self) -> Duration {
        let epoch = current_epoch(&self.client);
        let committee = epoch.committee();
        let is_sending =
            |id: &ReplicaId| self.sent_at(*id).is_some_and(|at| at.elapsed() < SENDING_FOR);
        let senders = committee.replicas().filter(is_sending).count();
        let response_time = |id| self.replicas.get(&id)?.response_time;
        let response_times = committee.replicas().filter_map(response_time).collect();
        let longest = Duration::from(epoch.max_extension());
        justified_extension(committee, senders, response_times).min(longest)
    }

    pub(super) fn ask(&mut self, to: ReplicaId, query: LedgerQuery) {
        let source = self.replicas.entry(to).or_default();
        let sent = Instant::now();
        source.open.push(sent);
        let commands = self.client.commands.clone();
        self.open.spawn(async move {
            let (reply, response) = oneshot::channel();
            let response = timeout(QUERY_TIMEOUT, async {
                commands.send(Command::Ledger(to, query.clone(), reply)).await.ok()?;
                response.await.ok()
            });
            let response = response.await.ok().flatten();
            (to, sent, query, response)
        });
    }

    /// Waits up to `wait` for the next answer. Fails once a quorum of replicas says that this
    /// client may not read the ledger.
    pub(super) async fn next_answer(
        &mut self,
        wait: Duration,
    ) -> Result<Option<Answer>, LedgerError> {
        if self.client.commands.is_closed() {
            return Err(Error::Closed.into());
        }
        if self.open.is_empty() {
            sleep(wait).await;
        }
        let Ok(Some(joined)) = timeout(wait, self.open.join_next()).await else { return Ok(None) };
        let (from, sent, query, response) = joined.map_err(|_| Error::Closed)?;
        let source = self.replicas.entry(from).or_default();
        source.open.retain(|other| *other != sent);
        if let Some(response) = &response {
            source.response_time = Some(sent.elapsed());
            source.is_forbidden = matches!(response, LedgerResponse::Forbidden);
        }
        let committee = self.committee();
        let denials =
            self.replicas.iter().filter(|(id, source)| source.is_forbidden && committee.has(**id));
        if denials.count() >= committee.quorum() {
            return Err(LedgerError::Forbidden);
        }
        let response = response.unwrap_or_else(|| LedgerResponse::Records(Vec::new().into()));
        Ok(Some(Answer { from, query, response }))
    }

    pub(super) fn pause(&mut self, replica: ReplicaId, pause: Duration) {
        let source = self.replicas.entry(replica).or_default();
        source.paused_until = source.paused_until.max(Some(Instant::now() + pause));
    }

    /// Avoids and disconnects a replica that sent a forged record, and counts its wrong answer.
    pub(super) fn distrust(&mut self, replica: ReplicaId) {
        self.pause(replica, FORGERY_PAUSE);
        *self.client.wrong_answers.lock().entry(replica).or_default() += 1;
        // The report makes the client's background task disconnect the replica. If the task's queue
        // is full, we can drop the report, because the pause above already keeps this download from
        // asking the replica.
        let _ = self.client.commands.try_send(Command::ReportForgery(replica));
    }

    pub(super) fn is_faulty(&self, replica: ReplicaId) -> bool {
        self.client.wrong_answers.lock().contains_key(&replica)
    }

    /// Performs a quorum read, through which the client learns the current members. The read fails
    /// if the cluster is down or the client was revoked.
    pub(super) async fn check_cluster(&self) -> Result<(), LedgerError> {
        self.client.read(clients::query(ClientId(u32::MAX))).await?;
        Ok(())
    }

    /// Sends a request without any effect through consensus, and returns its sequence number. No
    /// write that was acknowledged before this call has a higher sequence number.
    pub(super) async fn present(&self) -> Result<Seq, LedgerError> {
        Ok(self.client.order_read(clients::query(ClientId(u32::MAX))).await?.seq)
    }

    /// Fails if nothing has arrived for the client's timeout.
    pub(super) async fn require_progress(&self, since: Instant) -> Result<(), LedgerError> {
        if since.elapsed() < self.client.timeout {
            return Ok(());
        }
        self.check_cluster().await?;
        Err(LedgerError::Stalled)
    }
}

/// By how much a timeout may be extended while its response is still arriving.
///
/// A faulty replica can trickle a response for ever, so it takes `f + 1` slow replicas to show that
/// our own network connection is slow. We accept two kinds of evidence: `f + 1` replicas are in the
/// middle of a large message right now, or `f + 1` replicas were slow with their last responses.
fn justified_extension(
    committee: Committee,
    senders: usize,
    mut response_times: Vec<Duration>,
) -> Duration {
    if senders >= committee.weak_quorum() {
        return Duration::MAX;
    }
    response_times.sort_unstable_by(|one, other| other.cmp(one));
    let credible = response_times.get(committee.faults()).copied().unwrap_or_default();
    credible * MAX_SPREAD_FACTOR
}

#[cfg(test)]
mod tests {
    use super::*;

    /// TR-3
    #[test]
    fn one_replica_cannot_extend_the_wait_for_its_response() {
        let committee = Committee::new(4).expect("a valid size");
        let extension = |senders, milliseconds: &[u64]| {
            let times = milliseconds.iter().copied().map(Duration::from_millis).collect();
            justified_extension(committee, senders, times)
        };
        assert_eq!(extension(1, &[9_000]), Duration::ZERO);
        assert_eq!(extension(1, &[2, 9_000, 3, 1]), Duration::from_millis(9));
        assert_eq!(extension(1, &[2, 900, 800, 1]), Duration::from_millis(2_400));
        assert_eq!(extension(2, &[]), Duration::MAX);
    }
}
