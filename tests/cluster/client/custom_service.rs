//! Example of an application: a service of its own with its own client, here locks with leases.
//!
//! The service depends only on the order of operations and the agreed time. It reads no clock, so
//! all replicas grant and expire leases in the same way. Each grant has a larger token than the
//! one before. A resource that is guarded by a lock must refuse older tokens: their holder may
//! not know yet that its lease has expired.

use crate::support::{quorate, until};
use quorate_client::TypedClient;
use quorate_message::Parameters;
use quorate_service::{Caller, Context, Data, KeyRange, Service, ServiceError, Snapshot, Touched};
use quorate_testkit::{Cluster, ClusterBuilder};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::task::block_in_place;

type TestResult = Result<(), Box<dyn std::error::Error>>;

const HOUR: Duration = Duration::from_secs(3_600);

#[derive(Debug, Serialize, Deserialize)]
enum Operation {
    /// Acquires the lock, or extends the lease, for this time.
    Acquire(String, Duration),
    /// Releases the lock that was granted with this token.
    Release(String, u64),
}

/// A granted lock. It stays stored after it expires, so that the next token is larger.
#[derive(Clone, Copy, Default, PartialEq, Debug, Serialize, Deserialize)]
struct Lease {
    holder: u32,
    token: u64,
    until: Duration,
}

#[derive(PartialEq, Debug, Serialize, Deserialize)]
enum LeaseError {
    Held(Lease),
    NotYours,
}

struct Leases;

impl Service for Leases {
    const NAME: &str = "leases";
    const VERSION: &str = "1";

    type Operation = Operation;
    type Output = Lease;
    type Error = LeaseError;
    type Query = String;
    type Response = Option<Lease>;

    fn apply(
        &self,
        context: &Context,
        operation: Operation,
        data: &mut Data,
    ) -> Result<Lease, LeaseError> {
        let (Operation::Acquire(name, _) | Operation::Release(name, _)) = &operation;
        let latest: Lease = data.get(name).unwrap_or_default();
        let is_holder = latest.holder == context.caller.client;
        let lease = match operation {
            Operation::Acquire(..) if latest.until > context.time && !is_holder => {
                return Err(LeaseError::Held(latest));
            }
            Operation::Acquire(_, duration) => {
                let until = context.time.saturating_add(duration);
                Lease { holder: context.caller.client, token: latest.token + 1, until }
            }
            Operation::Release(_, token) if is_holder && latest.token == token => {
                Lease { until: context.time, ..latest }
            }
            Operation::Release(..) => return Err(LeaseError::NotYours),
        };
        data.put(name, &lease);
        Ok(lease)
    }

    /// The latest lease of a lock, even if it has expired.
    fn query(&self, _: &Caller, name: String, data: &Snapshot) -> Option<Lease> {
        data.get(name)
    }

    fn query_keys(&self, _: &Caller, name: &String) -> Option<KeyRange> {
        Some(KeyRange::single(name.as_bytes()))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn application_runs_its_own_service_and_client() -> TestResult {
    let parameters = Parameters { checkpoint_interval: 8, window: 32, ..Parameters::recommended() };
    let mut cluster = Cluster::builder().parameters(parameters).service(|| Leases).start().await?;
    let anna = TypedClient::<Leases>::new(cluster.client().await?);
    let bert = TypedClient::<Leases>::new(cluster.client().await?);
    let acquire = |duration| Operation::Acquire("leader".into(), duration);

    let first = anna.execute(&acquire(HOUR)).await?.expect("the lock is free");
    let release = Operation::Release("leader".into(), first.token);
    assert_eq!(bert.execute(&acquire(HOUR)).await?, Err(LeaseError::Held(first)));
    assert_eq!(bert.execute(&release).await?, Err(LeaseError::NotYours));
    let overlong = Operation::Acquire("a".repeat(10_000), HOUR);
    assert_eq!(bert.execute(&overlong).await, Err(ServiceError::KeyTooLong.into()));

    assert_eq!(bert.query_ordered(&"leader".into()).await?, Some(first));

    // Without the primary, the lock still exists.
    cluster.stop(0).await?;
    assert_eq!(bert.query(&"leader".into()).await?, Some(first));
    anna.execute(&release).await?.expect("Anna holds the lock");
    let second = bert.execute(&acquire(Duration::from_millis(1))).await?.expect("it was released");
    assert!(second.token > first.token);
    cluster.start(0).await?;

    // The lease expires by the agreed time, which advances with each operation.
    loop {
        match anna.execute(&acquire(HOUR)).await? {
            Ok(third) => break assert!(third.token > second.token),
            Err(error) => assert_eq!(error, LeaseError::Held(second)),
        }
    }
    Ok(cluster.shutdown().await?)
}

/// Cargo ignores the profiles of a dependency, so only the guide can pass ours on.
#[test]
fn guide_builds_the_replica_with_overflow_checks() {
    let guide = include_str!("../../../docs/examples/service.md");
    let manifest =
        guide.split("```").find_map(|block| block.strip_prefix("toml append Cargo.toml"));
    let manifest: toml::Table = manifest.expect("a manifest").parse().expect("valid TOML");
    assert_eq!(manifest["profile"]["release"]["overflow-checks"].as_bool(), Some(true));
}

/// Keeps one note for each party, which no other party can read.
struct Notes;

fn own_key(caller: &Caller) -> String {
    format!("notes/{}", caller.party.as_deref().unwrap_or_default())
}

impl Service for Notes {
    const NAME: &str = "notes";
    const VERSION: &str = "2.1";

    type Operation = String;
    type Output = usize;
    type Error = ();
    type Query = ();
    type Response = Option<String>;

    fn apply(&self, context: &Context, note: String, data: &mut Data) -> Result<usize, ()> {
        data.put(own_key(&context.caller), &note);
        if note.is_empty() { Err(()) } else { Ok(note.len()) }
    }

    fn query(&self, caller: &Caller, (): (), data: &Snapshot) -> Option<String> {
        assert!(caller.party.is_some(), "a planted bug");
        data.get(own_key(caller))
    }

    fn operation_keys(&self, caller: &Caller, _: &String) -> Vec<Touched> {
        vec![Touched::written(KeyRange::single(own_key(caller)))]
    }

    fn query_keys(&self, caller: &Caller, (): &()) -> Option<KeyRange> {
        Some(KeyRange::single(own_key(caller)))
    }
}

fn notes() -> ClusterBuilder {
    Cluster::builder().parties(["acme", "bolt", "cora", "dune"]).service(|| Notes)
}

#[tokio::test(flavor = "multi_thread")]
async fn each_method_knows_the_party_and_a_receipt_proves_a_call() -> TestResult {
    let cluster = notes().start().await?;
    cluster.allow("w:notes/acme", ["acme", "bolt"]).await?;
    let acme = TypedClient::<Notes>::new(cluster.party_client("acme").await?);
    let bolt = TypedClient::<Notes>::new(cluster.party_client("bolt").await?);
    let noted = acme.execute_with_receipt(&"paid".into()).await?;
    assert_eq!(noted.result, Ok(4));
    assert!(bolt.execute(&"mine".into()).await.is_err(), "bolt's own key needs another right");
    assert_eq!(acme.query(&()).await?.as_deref(), Some("paid"));
    assert_eq!(acme.query_ordered(&()).await?.as_deref(), Some("paid"));
    assert_eq!(bolt.query(&()).await?, None);

    let verifier = cluster.verifier()?;
    let mut receipt = noted.receipt?;
    let proved = verifier.verify_call::<Notes>(&receipt)?;
    assert_eq!((proved.operation.as_str(), proved.result), ("paid", Ok(4)));
    assert_eq!(proved.party.as_deref(), Some("acme"));
    let refused = acme.execute_with_receipt(&String::new()).await?.receipt?;
    assert_eq!(verifier.verify_call::<Notes>(&refused)?.result, Err(()));

    let value = receipt.windows(4).position(|bytes| bytes == b"paid").expect("the operation");
    receipt[value] = b's';
    assert!(verifier.verify_call::<Notes>(&receipt).is_err());
    Ok(cluster.shutdown().await?)
}

#[tokio::test(flavor = "multi_thread")]
async fn panic_in_a_query_is_blamed_on_the_service() -> TestResult {
    let mut cluster = notes().start().await?;
    let without_party = TypedClient::<Notes>::new(cluster.client().await?);
    let node = cluster.nodes_mut().get_mut(&0).expect("it runs");
    let error = tokio::select! {
        answer = without_party.query(&()) => panic!("{answer:?}"),
        error = node.ended() => error.to_string(),
    };
    assert!(
        error.contains("(a planted bug) on a request of client 0 (no party): the query ()"),
        "{error}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn other_service_is_refused_on_our_data_and_shown_on_its_own() -> TestResult {
    let mut cluster = notes().create()?;
    for id in 0..3 {
        cluster.start(id).await?;
    }
    cluster.start_node(3, cluster.node_builder(3)?.service(Leases)).await?;
    until("the status shows the other service", async || {
        let mut command = quorate();
        command.args(["status", "--config"]).arg(&cluster.layout().clients[0]);
        let output = block_in_place(|| command.output()).expect("the binary starts");
        let status = String::from_utf8_lossy(&output.stdout);
        let row =
            |name| status.lines().find(|line| line.trim_start().starts_with(name)).unwrap_or("");
        row("3 (dune)").contains("other service")
            && row("0 (acme)").contains("participating")
            && row("0 (acme)").contains("2.1 (Quorate ")
            && status.contains("runs the service \"leases\"")
    })
    .await;

    cluster.stop(0).await?;
    let refused = cluster.start_node(0, cluster.node_builder(0)?.service(Leases)).await;
    let refusal = refused.expect_err("the data of another service").to_string();
    assert!(
        refusal.contains("runs the service leases") && refusal.contains("belongs to notes"),
        "{refusal}"
    );
    Ok(cluster.start(0).await?)
}
