//! What `shutdown` finds.

use super::TestResult;
use quorate_client::TypedClient;
use quorate_service::{Caller, Context, Data, Service, Snapshot};
use quorate_testkit::internal::{WitnessAt, find_divergence};
use quorate_testkit::{Cluster, ClusterError, Finding};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::task::spawn_blocking;

/// A service that misbehaves in one replica, once. All its instances share one flag.
#[derive(Clone, Default)]
struct Flawed {
    has_failed: Arc<AtomicBool>,
}

#[derive(Debug, Serialize, Deserialize)]
enum Operation {
    Diverge,
    Overwrite,
    Panic,
}

impl Service for Flawed {
    const NAME: &str = "flawed";
    const VERSION: &str = "1";

    type Operation = Operation;
    type Output = ();
    type Error = ();
    type Query = ();
    type Response = ();

    fn apply(&self, _: &Context, operation: Operation, data: &mut Data) -> Result<(), ()> {
        let fails = || !self.has_failed.swap(true, Ordering::Relaxed);
        data.put("equal", &1);
        match operation {
            Operation::Diverge => data.put("updated", &fails()),
            Operation::Overwrite => data.put("updated", &false),
            Operation::Panic => assert!(!fails(), "the test's service panics on purpose"),
        }
        Ok(())
    }

    fn query(&self, _: &Caller, (): (), _: &Snapshot) {}
}

fn flawed() -> quorate_testkit::ClusterBuilder {
    let service = Flawed::default();
    // The one failure must not hit a tentative execution, which is thrown away.
    Cluster::builder().service(move || service.clone()).set("tentative_threshold", "1h")
}

async fn execute(cluster: &Cluster, operation: Operation) -> TestResult {
    let client = TypedClient::<Flawed>::new(cluster.client().await?);
    assert_eq!(client.execute(&operation).await?, Ok(()));
    Ok(())
}

async fn only_finding(cluster: Cluster) -> Finding {
    match cluster.shutdown().await {
        Err(ClusterError::Verdict(mut findings)) if findings.len() == 1 => findings.remove(0),
        verdict => panic!("{verdict:?}"),
    }
}

#[tokio::test]
async fn divergence_in_the_only_write_is_named() -> TestResult {
    let cluster = flawed().start().await?;
    execute(&cluster, Operation::Diverge).await?;
    let verdict = format!("{:?}", cluster.shutdown().await);
    assert!(verdict.contains("differ in the key \"updated\""), "{verdict}");
    assert!(verdict.contains("allow_divergence"), "{verdict}");
    Ok(())
}

/// That is how `quorate dev` asks. Its own service cannot be made to diverge.
#[tokio::test]
async fn divergence_is_named_over_the_admin_addresses() -> TestResult {
    let cluster = flawed().start().await?;
    execute(&cluster, Operation::Diverge).await?;
    cluster.catch_up().await?;
    let nodes = cluster.nodes().iter();
    let remote = nodes.map(|(id, node)| (*id, WitnessAt::Address(node.admin_address()))).collect();
    let (found, remote) = spawn_blocking(move || (find_divergence(&remote), remote)).await?;
    assert_eq!(found, Ok(Some(only_finding(cluster).await)));
    assert_eq!(find_divergence(&remote), Err(0), "silence is no agreement");
    Ok(())
}

#[tokio::test]
async fn divergence_is_found_after_it_was_overwritten_and_the_replicas_stopped() -> TestResult {
    let mut cluster = flawed().start().await?;
    execute(&cluster, Operation::Diverge).await?;
    cluster.catch_up().await?;
    execute(&cluster, Operation::Overwrite).await?;
    cluster.catch_up().await?;
    for id in 0..4 {
        cluster.stop(id).await?;
    }
    assert!(matches!(only_finding(cluster).await, Finding::Diverged { .. }));
    Ok(())
}

#[tokio::test]
#[ignore = "slow: CI runs it in a release build"]
async fn divergence_is_found_long_after_a_state_transfer_has_repaired_it() -> TestResult {
    let cluster = flawed().set("checkpoint_interval", 8).start().await?;
    execute(&cluster, Operation::Diverge).await?;
    let client = cluster.client().await?;
    let client = TypedClient::<Flawed>::new(client);
    for _ in 0..200 {
        client.query_ordered(&()).await?;
        cluster.catch_up().await?;
    }
    assert!(matches!(only_finding(cluster).await, Finding::Diverged { other: None, .. }));
    Ok(())
}

#[tokio::test]
async fn crash_that_clients_do_not_notice_is_found() -> TestResult {
    let cluster = flawed().allow_divergence().start().await?;
    execute(&cluster, Operation::Panic).await?;
    let Finding::Crashed { cause, .. } = only_finding(cluster).await else { panic!("no crash") };
    let report = "the service flawed 1 panicked (the test's service panics on purpose) on a request \
                  of client 0 (admin-0): the operation Panic. This is a bug in the service";
    assert!(cause.starts_with(report), "{cause}");
    Ok(())
}

#[tokio::test]
async fn attack_that_never_happened_is_found_with_its_trigger() -> TestResult {
    let mut cluster = Cluster::builder().byzantine(2, "checkpoint-liar").start().await?;
    cluster.key_value().await?.put("price", "42").await?;
    // The verdict would wait for a running replica.
    cluster.stop(2).await?;
    let message = only_finding(cluster).await.to_string();
    assert!(message.starts_with("Replica 2 (checkpoint-liar) never deviated"), "{message}");
    assert!(message.contains("checkpoint_interval"), "{message}");
    Ok(())
}

#[tokio::test]
async fn test_can_opt_out_of_both_checks() -> TestResult {
    let builder = flawed().byzantine(2, "checkpoint-liar").allow_idle().allow_divergence();
    let mut cluster = builder.start().await?;
    cluster.stop(2).await?;
    execute(&cluster, Operation::Diverge).await?;
    Ok(cluster.shutdown().await?)
}

#[tokio::test]
async fn status_shows_each_write_once_it_is_executed() -> TestResult {
    let cluster = Cluster::builder().start().await?;
    let client = cluster.key_value().await?;
    for _ in 0..5 {
        let written = client.put("price", "42").await?;
        cluster.catch_up().await?;
        for id in 0..4 {
            assert!(cluster.status(id).expect("it runs").executed >= written.seq);
        }
    }
    Ok(cluster.shutdown().await?)
}

#[tokio::test]
async fn mistakes_in_the_options_are_explained() {
    for (builder, expected) in [
        (Cluster::builder().set("windwo", 8), "cannot set windwo: it is neither"),
        (Cluster::builder().set("window", "wide"), "cannot set window"),
        (Cluster::builder().set("term", "0s"), "greater than 0"),
        (Cluster::builder().byzantine(4, "silent"), "replica 4 does not exist"),
        (Cluster::builder().byzantine(1, "silent").byzantine(1, "hasty"), "two behaviours"),
        (Cluster::builder().replicas(0), "at least 4"),
        (Cluster::builder().parties(["acme", "bolt"]), "the parties are invalid"),
    ] {
        let error = builder.start().await.expect_err(expected).to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test]
async fn killing_a_replica_does_not_hide_its_crash() -> TestResult {
    let mut cluster = flawed().allow_divergence().start().await?;
    let client = TypedClient::<Flawed>::new(cluster.client().await?);
    client.execute(&Operation::Panic).await?.expect("three replicas have executed it");
    let has_crashed = |id| std::net::TcpStream::connect(cluster.nodes()[&id].address()).is_err();
    crate::support::until("a replica has crashed", async || (0..4).any(has_crashed)).await;
    for id in 0..4 {
        cluster.kill(id).await?;
    }
    assert!(matches!(only_finding(cluster).await, Finding::Crashed { .. }));
    Ok(())
}

#[tokio::test]
async fn replicas_that_are_honest_again_are_compared() -> TestResult {
    let mut cluster = flawed().allow_idle().start().await?;
    for id in 0..4 {
        cluster.corrupt(id, "client-denier").await?;
        cluster.make_honest(id).await?;
    }
    execute(&cluster, Operation::Diverge).await?;
    assert!(matches!(only_finding(cluster).await, Finding::Diverged { .. }));
    Ok(())
}
