//! Faults K6 and X5: limits on the number and the rate of connections.

use super::support::*;
use crate::admission::Admission;
use crate::{ConnectionLimits, ConnectionRefusal, FrameError};
use quorate_core::types::{ClientId, ReplicaId};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Fault X5.
#[tokio::test]
async fn newest_connection_of_replica_replaces_older_one() {
    let mut cluster = TestCluster::default();
    let (listening, mut acceptor) = cluster.listen().await;
    let endpoint = cluster.endpoint(replica(1));
    let (_first, mut older) = connect(&endpoint, &mut acceptor).await;
    let (_second, newer) = connect(&endpoint, &mut acceptor).await;
    let next = tokio::time::timeout(TEST_TIMEOUT, older.reader.next())
        .await
        .expect("the older connection ends");
    assert!(matches!(next, Err(FrameError::Replaced)), "{next:?}");
    drop(older);
    assert_eq!(listening.accepted_connections(), 1);
    drop(newer);
    assert_eq!(listening.accepted_connections(), 0);
}

#[tokio::test]
async fn connections_are_limited_per_client_and_in_total() {
    let limits = ConnectionLimits {
        max_connections_per_client: 2,
        max_client_connections: 3,
        ..TestCluster::default().limits
    };
    let mut cluster = TestCluster { limits, ..TestCluster::default() };
    let (listening, mut acceptor) = cluster.listen().await;
    let first_client = cluster.endpoint(client(0));
    let second_client = cluster.endpoint(client(1));
    let first = connect(&first_client, &mut acceptor).await;
    let _second = connect(&first_client, &mut acceptor).await;
    let error = first_client.dial(ReplicaId(0)).await.expect_err("a third").to_string();
    assert!(error.contains("this client already has 2 connections"), "{error}");
    let _third = connect(&second_client, &mut acceptor).await;
    let error = second_client.dial(ReplicaId(0)).await.expect_err("a fourth").to_string();
    assert!(error.contains("clients already have 3 connections"), "{error}");
    // The limit of clients does not apply to replicas.
    let _replica = connect(&cluster.endpoint(replica(1)), &mut acceptor).await;
    drop(first);
    let _fourth = connect(&second_client, &mut acceptor).await;
    let refusals = listening.refusals();
    assert_eq!(
        (refusals["too_many_connections"], refusals["too_many_connections_of_client"]),
        (1, 1)
    );
}

#[tokio::test]
async fn client_with_most_connections_cannot_keep_out_others() {
    let limits = ConnectionLimits { max_client_connections: 3, ..TestCluster::default().limits };
    let mut cluster = TestCluster { limits, ..TestCluster::default() };
    let (listening, mut acceptor) = cluster.listen().await;
    let greedy = cluster.endpoint(client(0));
    let (_dialed, mut oldest) = connect(&greedy, &mut acceptor).await;
    let _others = [connect(&greedy, &mut acceptor).await, connect(&greedy, &mut acceptor).await];
    let (_, mut other) = connect(&cluster.endpoint(client(1)), &mut acceptor).await;
    assert!(matches!(oldest.reader.next().await, Err(FrameError::Replaced)));
    drop(oldest);
    assert_eq!(listening.accepted_connections(), 3);
    listening.disconnect(ClientId(1));
    assert!(matches!(other.reader.next().await, Err(FrameError::Replaced)));
}

#[test]
fn new_connections_are_limited_in_rate() {
    let limits = ConnectionLimits {
        max_replica_connections_per_second: 2,
        max_client_connections_per_second: 5,
        ..ConnectionLimits::default()
    };
    let admission = Arc::new(Admission::new(limits));
    let start = Instant::now();
    let after = |milliseconds| start + Duration::from_millis(milliseconds);
    let admit = |principal, now| admission.admit(principal, now).map(drop);
    for (principal, burst) in [(replica(1), 8), (client(0), 20)] {
        for _ in 0..burst {
            admit(principal, start).expect("a burst of four seconds' worth is allowed");
        }
        assert_eq!(admit(principal, start), Err(ConnectionRefusal::TooManyReconnects));
    }
    admit(replica(2), start).expect("each member has its own rate");
    admit(replica(1), after(500)).expect("first_client is allowed after half a second");
    assert!(admit(replica(1), after(999)).is_err());
    admit(replica(1), after(1_000)).expect("another first_client is allowed after the next half");
}
