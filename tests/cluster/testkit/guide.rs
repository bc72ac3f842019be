//! The code of `docs/guides/testing.md`, and of the testkit's README.

use quorate_testkit::Cluster;

type TestResult = Result<(), Box<dyn std::error::Error>>;

#[tokio::test]
async fn liar_is_outvoted_and_named() -> TestResult {
    let cluster = Cluster::builder().byzantine(2, "client-liar").start().await?;
    let client = cluster.key_value().await?;
    client.put("price", "42").await?;

    // Three answers are enough for the client, so it may miss the lie. Then we read again.
    while client.wrong_answers().await.is_empty() {
        let item = client.get("price").await?.found.expect("it was written");
        assert_eq!(item.value, "42".into());
    }
    assert_eq!(Vec::from_iter(client.wrong_answers().await.into_keys()), [2]);
    Ok(cluster.shutdown().await?)
}

#[tokio::test]
async fn checkpoint_becomes_stable_beside_a_liar() -> TestResult {
    let builder = Cluster::builder().byzantine(2, "checkpoint-liar");
    let cluster = builder.set("checkpoint_interval", 8).start().await?;
    let client = cluster.key_value().await?;

    for price in 0..8 {
        client.put("price", price.to_string()).await?;
    }
    cluster.wait_for(1, |status| status.stable >= 8).await?;
    Ok(cluster.shutdown().await?)
}

use quorate_testkit::unstable::{Behaviour, Outbound, PeerMessage, ReplicaId};

struct Ignore {
    victim: ReplicaId,
}

impl Behaviour for Ignore {
    fn on_send(&mut self, Outbound { to, message, .. }: Outbound) -> Vec<PeerMessage> {
        let is_proposal = matches!(message, PeerMessage::Propose(..));
        if is_proposal && to == self.victim { vec![] } else { vec![message] }
    }
}

#[tokio::test]
async fn ignored_replica_learns_from_the_others() -> TestResult {
    let victim = ReplicaId(3);
    // Replica 0 is the first primary.
    let builder = Cluster::builder().behaviour(0, move || Box::new(Ignore { victim }));
    let cluster = builder.start().await?;

    let written = cluster.key_value().await?.put("price", "42").await?;

    cluster.wait_for(3, |status| status.executed >= written.seq.0).await?;
    Ok(cluster.shutdown().await?)
}

use quorate_testkit::unstable::{Commit, Digest};

struct CommitTwice;

impl Behaviour for CommitTwice {
    fn on_send(&mut self, Outbound { sender, message, .. }: Outbound) -> Vec<PeerMessage> {
        let PeerMessage::Commit(commit) = &message else { return vec![message] };
        let other = Commit { digest: Digest::of(b"another batch"), ..commit.body };
        vec![PeerMessage::Commit(sender.sign(other)), message]
    }
}

#[tokio::test]
async fn conflicting_commits_prove_their_signer_faulty() -> TestResult {
    let mut cluster = Cluster::builder().behaviour(2, || Box::new(CommitTwice)).start().await?;
    let client = cluster.key_value().await?;

    // A replica does not look at votes that arrive after it has a quorum.
    let evidence = || cluster.status(1).expect("it runs").evidence.clone();
    while evidence().is_empty() {
        client.put("price", "42").await?;
    }
    assert_eq!(evidence()[0].replica, 2);

    cluster.stop(2).await?;
    client.put("price", "43").await?;
    Ok(cluster.shutdown().await?)
}

use quorate_testkit::unstable::{ByzantineReplica, ClientId, Instant, OutboundReply};
use quorate_testkit::unstable::{ReplyOutcome, Span, ToClient};
use std::collections::VecDeque;

#[derive(Default)]
struct SlowLiar {
    delayed: VecDeque<(Instant, ReplicaId, PeerMessage)>,
}

impl Behaviour for SlowLiar {
    fn on_reply(&mut self, Outbound { to, mut message, .. }: OutboundReply) -> Vec<ToClient> {
        // The first call of `key_value` connects client 0, the second one client 1, and so on.
        if let (ClientId(0), ToClient::Reply(reply)) = (to, &mut message) {
            reply.outcome = ReplyOutcome::Executed("nonsense".into());
        }
        vec![message]
    }

    fn on_send(&mut self, Outbound { sender, to, message }: Outbound) -> Vec<PeerMessage> {
        self.delayed.push_back((sender.now.plus(Span::milliseconds(20)), to, message));
        vec![]
    }

    fn next(&self) -> Option<Instant> {
        self.delayed.front().map(|(due, ..)| *due)
    }

    fn on_time(&mut self, _: &mut ByzantineReplica, now: Instant) -> Vec<(ReplicaId, PeerMessage)> {
        let count = self.delayed.partition_point(|(due, ..)| *due <= now);
        self.delayed.drain(..count).map(|(_, to, message)| (to, message)).collect()
    }
}

#[tokio::test]
async fn write_survives_a_slow_and_lying_primary() -> TestResult {
    let cluster = Cluster::builder().behaviour(0, || Box::new(SlowLiar::default())).start().await?;
    cluster.key_value().await?.put("price", "42").await?;
    Ok(cluster.shutdown().await?)
}

use quorate_client::{Error, KeyValueClient};
use std::time::Duration;

#[tokio::test]
async fn outcome_of_a_write_in_a_partition_is_unknown() -> TestResult {
    let cluster = Cluster::builder().controlled_network().start().await?;
    let impatient = cluster.client_builder(0)?.timeout(Duration::from_secs(1));
    let client = KeyValueClient::new(impatient.connect().await?);
    // A client that has not connected yet knows that it has sent nothing.
    while client.put("price", "41").await.is_err() {}

    // Neither half is a quorum.
    cluster.network().between([0, 1], [2, 3]).partition();
    assert!(matches!(client.put("price", "42").await, Err(Error::Unknown { .. })));

    cluster.network().all().heal();
    cluster.key_value().await?.put("price", "43").await?;
    Ok(cluster.shutdown().await?)
}

use quorate_client::Edit;

#[tokio::test]
async fn fee_changes_only_by_consent() -> TestResult {
    let cluster = Cluster::builder().parties(["acme", "bolt", "cora", "dune"]).start().await?;
    cluster.require_consent("contracts/", 2, ["acme", "bolt"]).await?;
    let acme = cluster.party("acme").await?;
    let bolt = cluster.party("bolt").await?;

    assert!(acme.put("contracts/fee", "0").await.is_err());

    let proposed = acme.request_change(vec![Edit::put("contracts/fee", "120")]).await?;
    let approved = bolt.approve(proposed.request.number).await?;
    assert!(approved.executed_at().is_some());
    Ok(cluster.shutdown().await?)
}
