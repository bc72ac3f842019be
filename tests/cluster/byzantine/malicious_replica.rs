//! The test that the README shows.

use quorate_testkit::Cluster;

#[tokio::test]
async fn write_survives_a_malicious_primary() -> Result<(), Box<dyn std::error::Error>> {
    // Replica 0 is the first primary. It proposes different batches to different replicas.
    let cluster = Cluster::builder().byzantine(0, "equivocating").start().await?;
    let client = cluster.key_value().await?;

    client.put("price", "42").await?;

    let item = client.get("price").await?.expect("it was written");
    assert_eq!(item.value, "42");
    // This fails if the write never met the attack, or if the correct replicas have diverged.
    Ok(cluster.shutdown().await?)
}
