//! Parties and policies.

use super::TestResult;
use quorate_testkit::{Cluster, ClusterError, Policy};

#[tokio::test]
async fn parties_are_bound_by_rights_and_policies() -> TestResult {
    let cluster = Cluster::builder().parties(["dune", "acme", "bolt", "cora"]).start().await?;
    let acme = cluster.party("acme").await?;
    let bolt = cluster.party("bolt").await?;
    assert!(matches!(cluster.party("echo").await, Err(ClusterError::UnknownParty(_))));
    acme.put("acme/price", "42").await?;
    assert!(bolt.put("acme/price", "0").await.is_err());

    cluster.set_policy("names/", Policy::Owned).await?;
    bolt.put("names/shop", "bolt").await?;
    assert!(acme.put("names/shop", "acme").await.is_err());
    assert!(cluster.set_policy("acme/", Policy::Owned).await.is_err(), "it is not empty");
    Ok(cluster.shutdown().await?)
}
