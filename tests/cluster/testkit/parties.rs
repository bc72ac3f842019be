//! Parties, policies and programs.

use super::TestResult;
use quorate_program::samples::counter;
use quorate_testkit::{Cluster, ClusterError, Policy};

#[tokio::test]
async fn parties_are_bound_by_rights_policies_and_programs() -> TestResult {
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

    let module = cluster.directory().join("counter.wasm");
    std::fs::write(&module, counter(1))?;
    cluster.install_program("p/", module).await?;
    bolt.call("p/", "pa").await?;
    assert_eq!(acme.get("p/a").await?.found.map(|item| item.value), Some("bolt".into()));
    Ok(cluster.shutdown().await?)
}
