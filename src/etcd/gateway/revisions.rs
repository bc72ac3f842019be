//! The latest revision of the store, for linearizable reads.
//!
//! A read takes place at the latest revision when it was received, or at a later one. To learn that revision, the
//! gateway asks all replicas (RD-10). One such check serves all reads that waited when it was sent, and no others.
//! If the responses do not tell the revision, the reads wait for an ordered check. Ordered checks count against the
//! gateway's rate, so only one is in flight.

use super::errors;
use super::feed::Feed;
use super::mirror::Mirror;
use quorate_client::{Error, KeyValueClient};
use quorate_kv::{KvOperation, KvOutcome, KvResult};
use quorate_state::KeyRange;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

/// Maximum reads that wait for the same check.
const MAX_WAITING: usize = 4_096;

/// Maximum checks in flight.
const MAX_CHECKS: u32 = 32;

/// Minimum time between the starts of overlapping checks. The reads that arrive meanwhile share one.
const MIN_SPACING: Duration = Duration::from_millis(1);

/// What the replicas have confirmed after a read arrived.
#[derive(Clone, Debug)]
pub(super) struct Check {
    /// All writes that were answered before the read arrived have a revision up to this one.
    pub(super) latest: u64,
    /// No revision from this one on was compacted; none if that is unknown.
    pub(super) first: Option<u64>,
    /// Keys that the gateway may read (RD-11).
    pub(super) readable: Option<KeyRange>,
    /// How long the check took.
    pub(super) round_trip: Duration,
}

type Waiting = oneshot::Sender<Result<Check, Error>>;

/// Asks for the latest revision.
pub(super) struct Revisions(mpsc::Sender<Waiting>);

impl Revisions {
    pub(super) fn new(client: KeyValueClient, mirror: Mirror) -> Revisions {
        let (sender, reads) = mpsc::channel(MAX_WAITING);
        let (to_order, undecided) = mpsc::channel(MAX_WAITING);
        tokio::spawn(send_checks(client.clone(), mirror.clone(), reads, to_order));
        tokio::spawn(check_in_turn(undecided, move || {
            let (client, feed) = (client.clone(), mirror.feed());
            async move { errors::patiently(|| order_check(&client, feed.as_ref())).await }
        }));
        Revisions(sender)
    }

    /// The result of a check that is sent after this call.
    pub(super) async fn check(&self) -> Result<Check, Error> {
        let (sender, answer) = oneshot::channel();
        self.0.send(sender).await.map_err(|_| Error::Closed)?;
        answer.await.unwrap_or(Err(Error::Closed))
    }

    /// The latest revision: all writes that were answered before this call have a revision up to it.
    pub(super) async fn latest(&self) -> Result<u64, Error> {
        self.check().await.map(|check| check.latest)
    }
}

/// Checks overlap, so that a read need not wait for the round trip of an earlier one.
async fn send_checks(
    client: KeyValueClient,
    mirror: Mirror,
    mut reads: mpsc::Receiver<Waiting>,
    to_order: mpsc::Sender<Waiting>,
) {
    let mut checks = JoinSet::new();
    let (mut last_start, mut round_trip) = (Instant::now(), Duration::ZERO);
    while let Some(first) = reads.recv().await {
        while !checks.is_empty() {
            // Spreads the checks over a long round trip, and leaves room for slower ones.
            let due = last_start + MIN_SPACING.max(round_trip * 2 / MAX_CHECKS);
            let has_room = checks.len() < MAX_CHECKS as usize;
            tokio::select! {
                biased;
                Some(ended) = checks.join_next() => round_trip = ended.unwrap_or(round_trip),
                () = async { if Instant::now() < due { sleep_until(due).await } }, if has_room => break,
            }
        }
        let waiting = all_waiting(first, &mut reads);
        let (client, feed, to_order) = (client.clone(), mirror.feed(), to_order.clone());
        last_start = Instant::now();
        checks.spawn(async move {
            let check = query_check(&client, feed.as_ref()).await;
            for read in waiting {
                // An error means that the caller does not wait any more, or that the gateway has stopped.
                match &check {
                    Some(check) => drop(read.send(Ok(check.clone()))),
                    None => drop(to_order.send(read).await),
                }
            }
            last_start.elapsed()
        });
    }
}

/// Sends one check after another, each for the reads that waited when it was sent.
async fn check_in_turn<Sent: Future<Output = Result<Check, Error>>>(
    mut reads: mpsc::Receiver<Waiting>,
    mut send: impl FnMut() -> Sent,
) {
    while let Some(first) = reads.recv().await {
        let waiting = all_waiting(first, &mut reads);
        let check = send().await;
        for read in waiting {
            // An error means that the caller does not wait any more.
            let _ = read.send(check.clone());
        }
    }
}

fn all_waiting(first: Waiting, reads: &mut mpsc::Receiver<Waiting>) -> Vec<Waiting> {
    let others = std::iter::from_fn(|| reads.try_recv().ok());
    [first].into_iter().chain(others).take(MAX_WAITING).collect()
}

/// Asks all replicas for the latest revision, and whether the gateway may still read the keys of the mirror's feed.
/// None if their responses do not tell.
async fn query_check(client: &KeyValueClient, feed: Option<&Arc<Feed>>) -> Option<Check> {
    let (feed, start) = (feed.filter(|feed| !feed.is_forbidden()), Instant::now());
    let query =
        feed.map_or(KvOperation::Revision, |feed| KvOperation::CheckRead(feed.keys().clone()));
    let responses = client.client().read_each(query.to_bytes().into()).await.ok()?;
    let (mut revisions, mut firsts) = (Vec::new(), Vec::new());
    for result in &responses.results {
        if let Ok(KvResult::Done { revision, outcome }) = KvResult::from_bytes(result) {
            revisions.push(revision);
            firsts.extend(first_revision(&outcome));
        }
    }
    Some(confirm(feed, responses.latest(revisions)?, responses.latest(firsts), start))
}

/// The same check as an ordered operation.
async fn order_check(client: &KeyValueClient, feed: Option<&Arc<Feed>>) -> Result<Check, Error> {
    let start = Instant::now();
    if let Some(feed) = feed.filter(|feed| !feed.is_forbidden()) {
        match client.execute(KvOperation::CheckRead(feed.keys().clone())).await {
            Ok((at, outcome)) => {
                return Ok(confirm(Some(feed), at.revision, first_revision(&outcome), start));
            }
            // The reads may be of keys that are still allowed.
            Err(error) if errors::is_final(&error) => feed.forbid(),
            Err(error) => return Err(error),
        }
    }
    let (at, _) = client.execute(KvOperation::Revision).await?;
    Ok(confirm(None, at.revision, None, start))
}

fn first_revision(outcome: &KvOutcome) -> Option<u64> {
    let KvOutcome::Size { first, .. } = outcome else { return None };
    Some(*first)
}

/// Completes a successful check, and requests the changes that the mirror lacks.
fn confirm(feed: Option<&Arc<Feed>>, latest: u64, first: Option<u64>, start: Instant) -> Check {
    if let Some(feed) = feed {
        feed.catch_up_to(latest);
    }
    let readable = feed.map(|feed| feed.keys().clone());
    Check { latest, first, readable, round_trip: start.elapsed() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn reads_that_arrive_during_an_ordered_check_share_the_next_one() {
        let (to_order, undecided) = mpsc::channel(MAX_WAITING);
        let (sent, mut in_flight) = mpsc::channel(MAX_WAITING);
        tokio::spawn(check_in_turn(undecided, move || {
            let (end, ended) = oneshot::channel();
            sent.try_send(end).expect("room");
            async move { Ok(confirm(None, ended.await.expect("a revision"), None, Instant::now())) }
        }));
        let read = || {
            let (sender, check) = oneshot::channel();
            to_order.try_send(sender).expect("room");
            async move { check.await.expect("a response").expect("a check").latest }
        };
        let early = read();
        let first = in_flight.recv().await.expect("a check");
        let late = [read(), read(), read()];
        tokio::task::yield_now().await;
        assert!(in_flight.is_empty());
        first.send(1).expect("it waits");
        in_flight.recv().await.expect("a check").send(2).expect("it waits");
        assert_eq!(early.await, 1);
        for read in late {
            assert_eq!(read.await, 2);
        }
        assert!(in_flight.is_empty());
    }
}
