//! Delays and partitions. A slow machine only makes these times longer.

use super::TestResult;
use quorate_client::KeyValueClient;
use quorate_testkit::{Cluster, Site};
use std::time::{Duration, Instant};

#[tokio::test]
async fn links_are_as_slow_as_the_test_says() -> TestResult {
    let cluster = Cluster::builder().controlled_network().start().await?;
    let client = cluster.key_value().await?;
    client.put("connected", "").await?;
    let links = cluster.network().around(Site::Client(0));

    links.delay(Duration::from_millis(100));
    let began = Instant::now();
    client.get("connected").await?;
    assert!(began.elapsed() >= Duration::from_millis(200));

    links.heal();
    links.limit(100_000);
    let began = Instant::now();
    client.put("large", [7; 30_000]).await?;
    assert!(began.elapsed() >= Duration::from_millis(300));
    Ok(cluster.shutdown().await?)
}

#[tokio::test]
async fn partition_separates_only_those_that_it_names() -> TestResult {
    let cluster = Cluster::builder().controlled_network().start().await?;
    let client = cluster.key_value().await?;
    let stranded = cluster.client_builder(1)?.timeout(Duration::from_millis(300));
    let stranded = KeyValueClient::new(stranded.connect().await?);

    cluster.network().between([Site::Client(1), Site::Replica(3)], [0, 1, 2]).partition();
    let written = client.put("price", "42").await?;
    assert!(stranded.get("price").await.is_err());
    cluster.catch_up().await?;
    assert!(cluster.status(3).expect("it runs").executed < written.seq);

    cluster.network().all().heal();
    cluster.catch_up().await?;
    assert!(cluster.status(3).expect("it runs").executed >= written.seq);
    Ok(cluster.shutdown().await?)
}
