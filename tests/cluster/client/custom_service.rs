//! Example of an application: a service of its own with its own client, here locks with leases.
//!
//! The service depends only on the order of operations and the agreed time. It reads no clock, so
//! all replicas grant and expire leases in the same way. Each grant has a larger token than the
//! one before. A resource that is guarded by a lock must refuse older tokens: their holder may
//! not know yet that its lease has expired.

use quorate_client::TypedClient;
use quorate_message::Parameters;
use quorate_service::{Context, Data, KeyRange, Service, ServiceError, Snapshot};
use quorate_testkit::Cluster;
use serde::{Deserialize, Serialize};
use std::time::Duration;

const HOUR: Duration = Duration::from_secs(3_600);

#[derive(Serialize, Deserialize)]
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
        let is_holder = latest.holder == context.client;
        let lease = match operation {
            Operation::Acquire(..) if latest.until > context.time && !is_holder => {
                return Err(LeaseError::Held(latest));
            }
            Operation::Acquire(_, duration) => {
                let until = context.time.saturating_add(duration);
                Lease { holder: context.client, token: latest.token + 1, until }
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
    fn query(&self, _: u32, name: String, data: &Snapshot) -> Option<Lease> {
        data.get(name)
    }

    fn query_keys(&self, name: &String) -> Option<KeyRange> {
        Some(KeyRange::single(name.as_bytes()))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn application_runs_its_own_service_and_client() -> Result<(), Box<dyn std::error::Error>> {
    let parameters = Parameters { checkpoint_interval: 8, window: 32, ..Parameters::default() };
    let mut cluster = Cluster::builder().parameters(parameters).service(Leases).start().await?;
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
    let manifest = guide.split("```").find_map(|block| block.strip_prefix("toml"));
    let manifest: toml::Table = manifest.expect("a manifest").parse().expect("valid TOML");
    assert_eq!(manifest["profile"]["release"]["overflow-checks"].as_bool(), Some(true));
}
