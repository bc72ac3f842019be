//! The faults that a test can cause, and whether the verdict counts an attack.

use super::TestResult;
use quorate_client::{KeyRange, KeyValueClient, TypedClient};
use quorate_service::{Caller, Context, Data, Service, Snapshot};
use quorate_testkit::unstable::{
    Behaviour, ByzantineReplica, ClientRequest, Outbound, OutboundReply, PeerMessage, Span,
    ToClient, encode_result,
};
use quorate_testkit::{Cluster, ClusterBuilder, ClusterError, Finding};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

/// However slow the machine is, only a test's own fault replaces a primary.
fn parties() -> ClusterBuilder {
    Cluster::builder().parties(["acme", "bolt", "cora", "dune"]).set("view_change_timeout", "20s")
}

/// Stopping the replica first saves the wait for a late deviation.
async fn is_idle(mut cluster: Cluster, id: u16) -> Result<bool, ClusterError> {
    cluster.stop(id).await?;
    match cluster.shutdown().await {
        Err(ClusterError::Verdict(findings)) => Ok(matches!(findings[..], [Finding::Idle { .. }])),
        verdict => verdict.map(|()| false),
    }
}

#[tokio::test]
async fn set_up_neither_uses_an_attack_up_nor_counts_as_meeting_it() -> TestResult {
    let builder = Cluster::builder().parties(["acme", "bolt", "cora", "dune"]);
    let cluster = builder.byzantine(0, "equivocating").start().await?;
    cluster.require_consent("signers/", 2, ["acme", "bolt"]).await?;
    cluster.allow("rw:shared/", ["acme"]).await?;
    assert_eq!(cluster.status(0).expect("it runs").evidence, []);
    assert!(is_idle(cluster, 0).await?);
    Ok(())
}

#[tokio::test]
async fn attack_after_the_last_request_of_the_application_does_not_count() -> TestResult {
    let mut cluster = parties().start().await?;
    let client = cluster.key_value().await?;
    client.put("price", "42").await?;
    cluster.catch_up().await?;
    cluster.corrupt(2, "client-liar").await?;
    // A health check is no application, although it meets the lie.
    while client.wrong_answers().await.is_empty() {
        quorate_client::internal::order_probe(client.client()).await?;
    }
    assert!(is_idle(cluster, 2).await?);
    Ok(())
}

/// Drops the messages to other replicas while the test says so, and counts them.
struct Mute {
    is_on: Arc<AtomicBool>,
    dropped: Arc<AtomicU64>,
}

impl Behaviour for Mute {
    fn on_send(&mut self, Outbound { message, .. }: Outbound) -> Vec<PeerMessage> {
        if !self.is_on.load(Relaxed) {
            return vec![message];
        }
        self.dropped.fetch_add(1, Relaxed);
        vec![]
    }
}

#[tokio::test]
async fn attack_on_other_replicas_counts_only_if_the_application_goes_on() -> TestResult {
    let mut cluster = parties().start().await?;
    let is_on = Arc::new(AtomicBool::new(false));
    let dropped = Arc::new(AtomicU64::new(0));
    let shared = (Arc::clone(&is_on), Arc::clone(&dropped));
    cluster
        .corrupt_with(2, move || {
            Box::new(Mute { is_on: Arc::clone(&shared.0), dropped: Arc::clone(&shared.1) })
        })
        .await?;
    let client = cluster.key_value().await?;
    let written = client.put("price", "42").await?;
    // The replica's answer to a read follows all its messages about the write.
    cluster.wait_for(2, |status| status.executed >= written.seq).await?;
    cluster.kill(3).await?;
    client.revision().await?;

    is_on.store(true, Relaxed);
    cluster.wait_for(2, |_| dropped.load(Relaxed) > 3).await?;
    is_on.store(false, Relaxed);
    // A health check neither makes the attack count, nor hides it.
    quorate_client::internal::order_probe(client.client()).await?;
    assert_eq!(cluster.deviations(2), 0);

    client.put("price", "43").await?;
    assert!(cluster.deviations(2) > 3);
    Ok(cluster.shutdown().await?)
}

#[tokio::test]
async fn replica_lies_only_while_it_is_corrupt() -> TestResult {
    let mut cluster = parties().start().await?;
    cluster.corrupt(2, "client-liar").await?;
    let client = cluster.key_value().await?;
    while client.wrong_answers().await.is_empty() {
        client.put("price", "42").await?;
    }
    assert_eq!(Vec::from_iter(client.wrong_answers().await.into_keys()), ["cora"]);

    // Without replica 3, each write needs an honest answer of the former liar.
    cluster.make_honest(2).await?;
    cluster.kill(3).await?;
    let client = cluster.key_value().await?;
    client.put("price", "43").await?;
    assert!(client.get("price").await?.is_some_and(|item| item.value == "43"));
    assert!(client.wrong_answers().await.is_empty());
    Ok(cluster.shutdown().await?)
}

#[tokio::test]
async fn each_attack_of_a_replica_must_be_met() -> TestResult {
    let mut cluster = parties().byzantine(2, "checkpoint-liar").start().await?;
    cluster.corrupt(2, "client-liar").await?;
    let client = cluster.key_value().await?;
    while cluster.deviations(2) == 0 {
        client.put("price", "42").await?;
    }
    assert!(is_idle(cluster, 2).await?);
    Ok(())
}

#[tokio::test]
async fn paused_replica_executes_nothing_until_it_resumes() -> TestResult {
    let cluster = parties().start().await?;
    let client = cluster.key_value().await?;
    cluster.pause(3).await?;
    let written = client.put("price", "42").await?;
    cluster.catch_up().await?;
    assert!(cluster.status(3).expect("it runs").executed < written.seq);
    cluster.resume(3)?;
    cluster.wait_for(3, |status| status.executed >= written.seq).await?;

    // The verdict must not hang on a replica that is still paused.
    cluster.pause(2).await?;
    Ok(cluster.shutdown().await?)
}

#[tokio::test]
#[ignore = "slow: CI runs it in a release build"]
async fn writes_survive_killing_all_replicas_and_wiping_one() -> TestResult {
    let mut cluster = Cluster::builder().start().await?;
    cluster.key_value().await?.put("price", "42").await?;
    cluster.pause(1).await?;
    for id in 0..4 {
        cluster.kill(id).await?;
    }
    for id in 0..4 {
        cluster.start(id).await?;
    }
    let client = cluster.key_value().await?;
    assert!(client.get("price").await?.is_some());

    cluster.wipe(3).await?;
    cluster.wait_ready(3).await?;
    let status = cluster.status(3).expect("it runs");
    assert!(status.epoch > 0, "a replica that has lost its disk votes with a new key");
    Ok(cluster.shutdown().await?)
}

#[tokio::test]
async fn front_runner_that_overtakes_nobody_is_idle() -> TestResult {
    let cluster = parties().byzantine(0, "front-runner").start().await?;
    cluster.party("bolt").await?.put("bolt/first", "").await?;
    cluster.party("acme").await?.put("acme/second", "").await?;
    assert!(is_idle(cluster, 0).await?);
    Ok(())
}

/// Keeps the requests of bolt until one of another party has arrived.
#[derive(Default)]
struct Swap {
    early: Vec<ClientRequest>,
    has_swapped: bool,
}

impl Behaviour for Swap {
    fn on_request(
        &mut self,
        replica: &mut ByzantineReplica,
        request: ClientRequest,
    ) -> Vec<ClientRequest> {
        if request.party.as_deref() == Some("bolt") && !self.has_swapped {
            self.early.push(request);
            return vec![];
        }
        self.has_swapped = true;
        for early in self.early.drain(..) {
            replica.handle_later(Span::milliseconds(200), early);
        }
        vec![request]
    }
}

#[tokio::test]
async fn own_behaviour_reorders_requests() -> TestResult {
    let mut cluster = parties().start().await?;
    cluster.allow("rw:names/", ["bolt", "cora"]).await?;
    cluster.corrupt_with(0, || Box::new(Swap::default())).await?;
    let claim = async |party| {
        let client: KeyValueClient = cluster.party(party).await.expect("a party");
        client.compare_and_set("names/shop", None, party).await.expect("a quorum")
    };
    let (early, late) = tokio::join!(claim("bolt"), async {
        cluster.wait_for(0, |_| cluster.deviations(0) > 0).await.expect("it holds the request");
        claim("cora").await
    });
    assert!(late.has_matched && !early.has_matched);
    assert_eq!(early.items[0].party.as_deref(), Some("cora"));
    Ok(cluster.shutdown().await?)
}

struct Balance;

impl Service for Balance {
    const NAME: &str = "balance";
    const VERSION: &str = "1";

    type Operation = ();
    type Output = ();
    type Error = ();
    type Query = ();
    type Response = u64;

    fn apply(&self, _: &Context, (): (), _: &mut Data) -> Result<(), ()> {
        Ok(())
    }

    fn query(&self, _: &Caller, (): (), _: &Snapshot) -> u64 {
        100
    }
}

const DELAY: Duration = Duration::from_millis(50);

struct InflateLate;

impl Behaviour for InflateLate {
    fn on_reply(&mut self, Outbound { sender, mut message, .. }: OutboundReply) -> Vec<ToClient> {
        let ToClient::ReadAnswer { result, .. } = &mut message else { return vec![message] };
        *result = encode_result(&999_u64).expect("a number");
        sender.reply_later(DELAY.into(), message);
        vec![]
    }
}

/// All four replicas lie, or the client would show nothing of what they have sent.
#[tokio::test]
async fn own_behaviour_forges_and_delays_a_typed_response() -> TestResult {
    let mut cluster = Cluster::builder().service(|| Balance).allow_idle().start().await?;
    for id in 0..4 {
        cluster.corrupt_with(id, || Box::new(InflateLate)).await?;
    }
    let client = TypedClient::<Balance>::new(cluster.client().await?);
    // On a slow machine, the client may give up on its read, and order the query instead.
    loop {
        let asked = Instant::now();
        if client.query(&()).await? == 999 {
            assert!(asked.elapsed() >= DELAY);
            return Ok(cluster.shutdown().await?);
        }
    }
}

#[tokio::test]
async fn liar_that_is_paused_throughout_is_idle() -> TestResult {
    let mut cluster = parties().start().await?;
    cluster.corrupt(2, "client-liar").await?;
    cluster.pause(2).await?;
    let client = cluster.key_value().await?;
    client.put("price", "42").await?;
    let verdict = cluster.shutdown().await.expect_err("it has said nothing");
    assert!(verdict.to_string().contains("never deviated"), "{verdict}");
    Ok(())
}

/// Withholds the answers to reads, and the changes of watched keys.
struct Withhold;

impl Behaviour for Withhold {
    fn on_reply(&mut self, Outbound { message, .. }: OutboundReply) -> Vec<ToClient> {
        let is_withheld = matches!(message, ToClient::ReadAnswer { .. } | ToClient::Page(_));
        if is_withheld { vec![] } else { vec![message] }
    }
}

#[tokio::test]
async fn attack_on_a_watch_counts_but_one_on_a_check_does_not() -> TestResult {
    let mut cluster = parties().start().await?;
    cluster.corrupt_with(2, || Box::new(Withhold)).await?;
    let client = cluster.key_value().await?;
    client.put("price", "42").await?;
    quorate_client::internal::order_probe(client.client()).await?;
    client.put("price", "43").await?;
    cluster.catch_up().await?;
    assert_eq!(cluster.deviations(2), 0);

    let mut watch = client.watch_after(KeyRange::all(), 1);
    while cluster.deviations(2) == 0 {
        watch.next().await?;
        client.put("price", "44").await?;
    }
    Ok(cluster.shutdown().await?)
}

/// Sends true events, but never says that their revision is complete.
struct Reticent;

impl Behaviour for Reticent {
    fn on_reply(&mut self, Outbound { mut message, .. }: OutboundReply) -> Vec<ToClient> {
        if let ToClient::Page(page) = &mut message {
            page.through = page.from.through;
        }
        vec![message]
    }
}

/// One honest replica and a reticent one are enough to confirm an event. The test needs three
/// reticent ones only so that a second honest one cannot answer first.
#[tokio::test]
async fn resumed_watch_repeats_the_events_of_an_incomplete_revision() -> TestResult {
    let mut cluster = parties().allow_idle().start().await?;
    let client = cluster.key_value().await?;
    let before = client.put("price", "42").await?.revision;
    for id in 1..4 {
        cluster.corrupt_with(id, || Box::new(Reticent)).await?;
    }
    let written = client.put("price", "43").await?;
    let mut watch = client.watch_after(KeyRange::all(), before);
    assert_eq!(watch.next().await?.revision, written.revision);
    assert_eq!(watch.revision(), before);

    let mut resumed = client.watch_after(KeyRange::all(), watch.revision());
    assert_eq!(resumed.next().await?.revision, written.revision);
    Ok(cluster.shutdown().await?)
}

/// The write is over so soon that no periodic message falls into it, so only its votes can count.
#[tokio::test]
#[ignore = "slow: CI runs it in a release build"]
async fn single_write_meets_a_silent_replica() -> TestResult {
    for _ in 0..3 {
        let cluster = parties().byzantine(2, "silent").start().await?;
        cluster.key_value().await?.put("price", "42").await?;
        cluster.shutdown().await?;
    }
    Ok(())
}
