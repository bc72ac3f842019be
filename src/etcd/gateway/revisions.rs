//! The latest revision of the store, for linearizable reads.
//!
//! A read must include every write that was acknowledged before it arrived. To learn the revision
//! that includes them, the gateway asks all replicas (RD-10). That is a **revision check**.
//!
//! One check serves all reads that waited when it was sent, and no others. A read must never join a
//! check that is in flight: the replicas may have answered that one before a write which the read's
//! caller has already seen. Only a `serializable` read, which may be stale, can use an earlier
//! check.
//!
//! If the responses do not tell the revision, the reads wait for an ordered check. Ordered checks
//! count against the gateway's rate, so only one is in flight.

use super::errors;
use super::feed::Feed;
use super::mirror::Mirror;
use quorate_client::internal::request_timeout;
use quorate_client::{Error, KeyValueClient, ReadFailure};
use quorate_core::sync::Mutex;
use quorate_core::types::{self, Span};
use quorate_kv::KvOperation;
use quorate_session::mirror::{RecentCheck, RevisionCheck};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

/// Maximum reads that wait for the same check.
const MAX_WAITING: usize = 4_096;

/// Maximum checks in flight.
const MAX_CHECKS: u32 = 32;

/// Minimum time between the starts of overlapping checks. The reads that arrive meanwhile share
/// one.
const MIN_SPACING: Duration = Duration::from_millis(1);

/// A successful check.
#[derive(Clone, Debug)]
pub(super) struct Check {
    pub(super) confirmed: RevisionCheck,
    /// How long the check took.
    pub(super) round_trip: Duration,
}

type Waiting = oneshot::Sender<Result<Check, Error>>;

/// Asks for the latest revision.
#[derive(Clone)]
pub(super) struct Revisions {
    reads: mpsc::Sender<Waiting>,
    /// The last check and its round trip. None if all reads need a new check.
    recent: Option<Arc<Mutex<(RecentCheck, Duration)>>>,
    began: Instant,
    timeout: Duration,
}

impl Revisions {
    /// `max_age` is that of [`Revisions::recent_check`].
    pub(super) fn new(
        client: KeyValueClient,
        mirror: Mirror,
        max_age: Option<Duration>,
    ) -> Revisions {
        let timeout = request_timeout(client.client());
        let (sender, reads) = mpsc::channel(MAX_WAITING);
        let (to_order, undecided) = mpsc::channel(MAX_WAITING);
        tokio::spawn(send_checks(client.clone(), mirror.clone(), reads, to_order));
        tokio::spawn(check_in_turn(undecided, move || {
            let client = client.clone();
            let feed = mirror.feed();
            async move { errors::patiently(|| order_check(&client, feed.as_ref())).await }
        }));
        let recent =
            |age| Arc::new(Mutex::new((RecentCheck::new(Span::from(age)), Duration::ZERO)));
        Revisions { reads: sender, recent: max_age.map(recent), began: Instant::now(), timeout }
    }

    fn now(&self) -> types::Instant {
        types::Instant(Span::from(self.began.elapsed()).0)
    }

    /// The result of a check that is sent after this call.
    pub(super) async fn check(&self) -> Result<Check, Error> {
        let (sender, answer) = oneshot::channel();

        // A recent check's age counts from here, because the replicas may have answered
        // immediately.
        let sent = self.now();
        let checked = async {
            self.reads.send(sender).await.map_err(|_| Error::Closed)?;
            answer.await.unwrap_or(Err(Error::Closed))
        };
        // An ordered check waits for the previous one, and each has the full timeout.
        let late = |_| Error::ReadFailure(ReadFailure::TimedOut);
        let check = timeout(self.timeout, checked).await.map_err(late)??;
        if let Some(recent) = &self.recent {
            let (recent, round_trip) = &mut *recent.lock();
            recent.record(sent, &check.confirmed);
            *round_trip = check.round_trip;
        }
        Ok(check)
    }

    /// An earlier check for a `serializable` read, which must include the revision `answered`
    /// (RD-11). Renews the check in the background before it is too old.
    pub(super) fn recent_check(&self, answered: u64) -> Option<Check> {
        let (recent, round_trip) = &mut *self.recent.as_ref()?.lock();
        let confirmed = recent.for_read(self.now(), answered)?;
        if recent.start_renewal(self.now()) {
            let revisions = self.clone();
            tokio::spawn(async move { revisions.check().await });
        }
        Some(Check { confirmed, round_trip: *round_trip })
    }

    /// The latest revision: all writes that were answered before this call have a revision up to
    /// it.
    pub(super) async fn latest(&self) -> Result<u64, Error> {
        self.check().await.map(|check| check.confirmed.latest)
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
    let mut last_start = Instant::now();
    let mut round_trip = Duration::ZERO;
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

        // The group is closed before the check is sent. Later reads wait for the next one.
        let waiting = all_waiting(first, &mut reads);
        let client = client.clone();
        let feed = mirror.feed();
        let to_order = to_order.clone();
        last_start = Instant::now();
        checks.spawn(async move {
            let check = query_check(&client, feed.as_ref()).await;
            for read in waiting {
                // An error means that the caller does not wait any more, or that the gateway has
                // stopped.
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

/// Asks all replicas for the latest revision, and whether the gateway may still read the keys of
/// the mirror's feed. None if their responses do not tell.
async fn query_check(client: &KeyValueClient, feed: Option<&Arc<Feed>>) -> Option<Check> {
    let keys = feed.filter(|feed| !feed.is_forbidden()).map(|feed| feed.keys().clone());
    let query = RevisionCheck::query(keys.as_ref());
    let start = Instant::now();
    let responses = client.client().check_revision(query.to_bytes().into()).await.ok()?;
    let confirmed = RevisionCheck::of_responses(keys, &responses)?;
    Some(Check { confirmed, round_trip: start.elapsed() })
}

/// The same check as an ordered operation.
async fn order_check(client: &KeyValueClient, feed: Option<&Arc<Feed>>) -> Result<Check, Error> {
    let start = Instant::now();
    let check = |keys, revision, outcome| Check {
        confirmed: RevisionCheck::of_result(keys, revision, &outcome),
        round_trip: start.elapsed(),
    };
    if let Some(feed) = feed.filter(|feed| !feed.is_forbidden()) {
        match client.execute(RevisionCheck::query(Some(feed.keys()))).await {
            Ok((at, outcome)) => return Ok(check(Some(feed.keys().clone()), at.revision, outcome)),
            // The reads may be of keys that are still allowed.
            Err(error) if errors::is_final(&error) => feed.forbid(),
            Err(error) => return Err(error),
        }
    }
    let (at, outcome) = client.execute(KvOperation::Revision).await?;
    Ok(check(None, at.revision, outcome))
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
            async move {
                let latest = ended.await.expect("a revision");
                let confirmed = RevisionCheck { latest, first: None, readable: None };
                Ok(Check { confirmed, round_trip: Duration::ZERO })
            }
        }));
        let read = || {
            let (sender, check) = oneshot::channel();
            to_order.try_send(sender).expect("room");
            async move { check.await.expect("a response").expect("a check").confirmed.latest }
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
