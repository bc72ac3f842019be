//! What the streams of watches carry (RD-8, RD-12, RD-13).

use crate::support::{connect, within};
use quorate_client::{Action, KeyRange, KeyValueClient};
use quorate_gateway::api::etcdserverpb as pb;
use quorate_gateway::api::etcdserverpb::watch_client::WatchClient;
use quorate_gateway::api::etcdserverpb::watch_request::RequestUnion;
use quorate_gateway::{Gateway, GatewayOptions};
use quorate_message::ToClient;
use quorate_testkit::Cluster;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

const VALUE_BYTES: usize = 400_000;

/// A client, and the bytes of all pages that it has received.
async fn counting_client(cluster: &Cluster) -> (KeyValueClient, impl Fn() -> usize + use<>) {
    let total = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&total);
    let builder = cluster.client_builder(1).expect("a client").observer(move |_, message| {
        if matches!(message, ToClient::Page(_)) {
            counted.fetch_add(message.result_bytes(), Ordering::Relaxed);
        }
    });
    (connect(builder).await, move || total.load(Ordering::Relaxed))
}

async fn writer(cluster: &Cluster) -> KeyValueClient {
    connect(cluster.client_builder(0).expect("a client")).await
}

/// The deletion has eight previous values: three times the credit.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revision_above_the_credit_arrives_and_large_events_are_not_sent_by_all() {
    let cluster = Cluster::builder().clients(2).start().await.expect("a cluster");
    let writer = writer(&cluster).await;
    let (reader, received) = counting_client(&cluster).await;
    let mut written = 0;
    for key in 0..8 {
        written = writer.put(&[key], &[key; VALUE_BYTES]).await.expect("written").revision;
    }
    let delete = Action::delete_all(KeyRange::all());
    writer.txn().then(delete).commit().await.expect("deleted");
    let mut watch = reader.raw_watch(KeyRange::all(), written);
    let (events, through) = within("the deletion", watch.next_revisions()).await.expect("events");
    assert_eq!((events.len(), through), (8, written + 1));
    for (key, event) in (0..).zip(events) {
        assert!(event.previous.expect("a value").value[..] == [key; VALUE_BYTES]);
    }
    // Two of the four replicas are carriers. On a slow machine, a third one may repeat some events.
    assert!(received() < 7 * 8 * VALUE_BYTES / 2, "{} bytes", received());
    cluster.shutdown().await.expect("a regular end");
}

async fn watch(gateway: &Gateway, key: &str, prev_kv: bool) -> tonic::Streaming<pb::WatchResponse> {
    watch_until(gateway, key, "", prev_kv).await
}

async fn watch_until(
    gateway: &Gateway,
    key: &str,
    end: &str,
    prev_kv: bool,
) -> tonic::Streaming<pb::WatchResponse> {
    let key = key.to_owned().into();
    let range_end = end.to_owned().into();
    let create = pb::WatchCreateRequest { key, range_end, prev_kv, ..Default::default() };
    let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = tonic::codegen::tokio_stream::once(request);
    let mut responses =
        WatchClient::new(gateway.clone()).watch(requests).await.expect("a stream").into_inner();
    assert!(responses.message().await.expect("no error").expect("a response").created);
    responses
}

/// The length of the previous value in the next event.
async fn next_previous(responses: &mut tonic::Streaming<pb::WatchResponse>) -> Option<usize> {
    within("an event", responses.message())
        .await
        .expect("no error")
        .expect("an open stream")
        .events
        .remove(0)
        .prev_kv
        .map(|item| item.value.len())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gateway_fetches_previous_values_only_for_watches_that_want_them() {
    let cluster = Cluster::builder().clients(2).start().await.expect("a cluster");
    let writer = writer(&cluster).await;
    let (client, received) = counting_client(&cluster).await;
    let gateway = Gateway::new(client, cluster.layout().id, GatewayOptions::default());
    for (key, bytes) in [("plain", VALUE_BYTES), ("unwatched", VALUE_BYTES), ("wanted", 1_000)] {
        writer.put(key.as_bytes(), &vec![0; bytes]).await.expect("written");
    }
    let mut plain = watch(&gateway, "plain", false).await;
    let mut wanted = watch(&gateway, "wanted", true).await;
    for key in ["plain", "unwatched", "wanted"] {
        writer.delete(key.as_bytes()).await.expect("deleted");
    }
    assert_eq!(next_previous(&mut plain).await, None);
    assert_eq!(next_previous(&mut wanted).await, Some(1_000));
    assert!(received() < VALUE_BYTES, "{} bytes", received());
    cluster.shutdown().await.expect("a regular end");
}

/// Each of the short watches needs other previous values, and the deletion takes longer than the
/// time between two.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn short_watches_do_not_keep_a_large_revision_from_arriving() {
    let cluster = Cluster::builder().clients(2).start().await.expect("a cluster");
    let writer = writer(&cluster).await;
    let (client, received) = counting_client(&cluster).await;
    let gateway = Gateway::new(client, cluster.layout().id, GatewayOptions::default());
    for key in 0..20 {
        writer.put(&[b'a', key], &[key; VALUE_BYTES]).await.expect("written");
    }
    let _large = watch_until(&gateway, "a", "b", true).await;
    let mut other = watch(&gateway, "other", false).await;
    let churn = async {
        for key in 0.. {
            let _short = watch(&gateway, &format!("short {}", key % 60), true).await;
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let writes = async {
        let delete = Action::delete_all(KeyRange::prefix(b"a"));
        writer.txn().then(delete).commit().await.expect("deleted");
        writer.put(b"other", b"1").await.expect("written");
        next_previous(&mut other).await
    };
    tokio::select! {
        () = churn => {}
        previous = writes => assert_eq!(previous, None),
    }
    assert!(received() < 8 * 20 * VALUE_BYTES, "{} bytes", received());
    cluster.shutdown().await.expect("a regular end");
}
