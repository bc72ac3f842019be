//! The code of `docs/guides/testing.md`, and of the testkit's README.

use quorate_testkit::Cluster;

type TestResult = Result<(), Box<dyn std::error::Error>>;

#[tokio::test]
async fn liar_is_outvoted_and_named() -> TestResult {
    let mut cluster = Cluster::builder().parties(["acme", "bolt", "cora", "dune"]).start().await?;
    let client = cluster.party("acme").await?;
    cluster.corrupt(cluster.replica_of("cora")?, "client-liar").await?;

    // Three answers are enough for the client, so it may miss the lie. Then we write again.
    while client.wrong_answers().await.is_empty() {
        client.put("acme/price", "42").await?;
    }
    assert_eq!(Vec::from_iter(client.wrong_answers().await.into_keys()), ["cora"]);
    assert!(client.get("acme/price").await?.is_some_and(|item| item.value == "42"));
    Ok(cluster.shutdown().await?)
}

#[tokio::test]
#[ignore = "slow: it starts a cluster for each behaviour"]
async fn shop_survives_every_behaviour() -> TestResult {
    for behaviour in quorate_testkit::behaviours() {
        println!("{behaviour}");
        let mut cluster = Cluster::builder().start().await?;
        let client = cluster.key_value().await?;
        cluster.corrupt(1, behaviour).await?;

        client.put("price", "42").await?;
        assert!(client.get("price").await?.is_some_and(|item| item.value == "42"));
        cluster.shutdown().await?;
    }
    Ok(())
}

use quorate_client::{Action, Compare, Error, Item, KeyValueClient, Written};
use std::time::Duration;

async fn price_paid(
    order: impl AsyncFn(&KeyValueClient, &Item) -> Result<Written, Error>,
) -> Result<Option<String>, Box<dyn std::error::Error>> {
    let builder = Cluster::builder().parties(["acme", "bolt", "cora", "dune"]);
    // On a busy machine, the others might otherwise replace the primary for being slow.
    let mut cluster = builder.set("view_change_timeout", "20s").start().await?;
    let hostile = cluster.replica_of("dune")?;
    cluster.corrupt(hostile, "front-runner").await?;
    let acme = cluster.party("acme").await?;
    let dune = cluster.party("dune").await?;

    // `deviations` counts the attacks that have worked. We repeat until dune has overtaken acme.
    loop {
        dune.put("dune/price", "10").await?;
        let seen = acme.get("dune/price").await?.expect("a price");
        let raise = async {
            tokio::time::sleep(Duration::from_millis(200)).await;
            dune.put("dune/price", "99").await
        };
        let (ordered, raised) = tokio::try_join!(order(&acme, &seen), raise)?;
        if cluster.deviations(hostile) > 0 && raised.seq < ordered.seq {
            let price = acme.get_at("dune/price", ordered.revision).await?.expect("a price");
            cluster.shutdown().await?;
            return Ok(ordered.has_matched.then_some(price.text()?.to_owned()));
        }
    }
}

#[tokio::test]
async fn plain_order_is_overcharged() -> TestResult {
    let paid = price_paid(async |acme, _| acme.put("acme/order", "1 crate").await).await?;
    assert_eq!(paid.as_deref(), Some("99"));
    Ok(())
}

async fn order_at(acme: &KeyValueClient, price: &Item) -> Result<Written, Error> {
    let is_unchanged = Compare::modified(&price.key, price.modified);
    acme.txn().when(is_unchanged).then(Action::put("acme/order", "1 crate")).commit().await
}

#[tokio::test]
async fn conditional_order_is_never_overcharged() -> TestResult {
    assert_eq!(price_paid(order_at).await?, None);
    Ok(())
}

#[tokio::test]
async fn price_survives_one_fault_after_another() -> TestResult {
    let mut cluster = Cluster::builder().start().await?;
    let client = cluster.key_value().await?;

    for behaviour in ["equivocating", "staller", "client-liar"] {
        cluster.corrupt(2, behaviour).await?;
        client.put("price", "41").await?;
    }
    cluster.make_honest(2).await?;

    cluster.pause(1).await?;
    client.put("price", "42").await?;
    cluster.resume(1)?;

    cluster.kill(3).await?;
    assert!(client.get("price").await?.is_some_and(|item| item.value == "42"));
    cluster.start(3).await?;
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

    cluster.wait_for(3, |status| status.executed >= written.seq).await?;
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

use quorate_testkit::unstable::{ByzantineReplica, ClientId, ClientRequest, OutboundReply};
use quorate_testkit::unstable::{ReplyOutcome, Span, ToClient};

/// The first call of `key_value` connects client 0, the second one client 1, and so on.
const VICTIM: ClientId = ClientId(0);

struct SlowLiar;

impl Behaviour for SlowLiar {
    fn on_request(
        &mut self,
        replica: &mut ByzantineReplica,
        request: ClientRequest,
    ) -> Vec<ClientRequest> {
        if request.body().client != VICTIM {
            return vec![request];
        }
        replica.handle_later(Span::milliseconds(200), request);
        vec![]
    }

    fn on_reply(&mut self, Outbound { to, mut message, .. }: OutboundReply) -> Vec<ToClient> {
        if let (VICTIM, ToClient::Reply(reply)) = (to, &mut message) {
            reply.outcome = ReplyOutcome::Executed("nonsense".into());
        }
        vec![message]
    }
}

#[tokio::test]
async fn write_survives_a_slow_and_lying_primary() -> TestResult {
    let cluster = Cluster::builder().behaviour(0, || Box::new(SlowLiar)).start().await?;
    cluster.key_value().await?.put("price", "42").await?;
    Ok(cluster.shutdown().await?)
}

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

    let proposed = acme.request_change([Edit::put("contracts/fee", "120")]).await?;
    let approved = bolt.approve(proposed.number).await?;
    assert!(approved.executed_at.is_some());
    Ok(cluster.shutdown().await?)
}
