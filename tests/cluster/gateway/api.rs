//! The gateway for applications of etcd, while one replica answers falsely.

use super::support::{gateway_of, listen, next_response, revision};
use crate::support::{POLL_INTERVAL, TEST_TIMEOUT, expect_exit, send_http, until, within};
use quorate_gateway::api::etcdserverpb as pb;
use quorate_gateway::api::etcdserverpb::compare::{CompareTarget, TargetUnion};
use quorate_gateway::api::etcdserverpb::kv_client::KvClient;
use quorate_gateway::api::etcdserverpb::lease_client::LeaseClient;
use quorate_gateway::api::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_gateway::api::etcdserverpb::request_op::Request as Operation;
use quorate_gateway::api::etcdserverpb::response_op::Response as Answer;
use quorate_gateway::api::etcdserverpb::watch_client::WatchClient;
use quorate_gateway::api::etcdserverpb::watch_request::RequestUnion;
use quorate_gateway::api::v3lockpb::lock_client::LockClient;
use quorate_gateway::api::v3lockpb::{LockRequest, UnlockRequest};
use quorate_gateway::{Gateway, GatewayOptions, Security};
use quorate_testkit::Cluster;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tonic::Code;
use tonic::codegen::tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::codegen::{Service, http};

async fn start(behaviour: &str) -> (Cluster, Gateway) {
    let cluster =
        Cluster::builder().clients(2).byzantine(2, behaviour).start().await.expect("a cluster");
    let gateway = connect(&cluster, 0).await;
    (cluster, gateway)
}

async fn connect(cluster: &Cluster, client: u32) -> Gateway {
    gateway_of(cluster, client, GatewayOptions::default()).await
}

fn put(key: &str, value: &str) -> pb::PutRequest {
    let key = key.to_owned().into();
    let value = value.to_owned().into();
    pb::PutRequest { key, value, prev_kv: true, ..Default::default() }
}

fn get(key: &str, revision: i64) -> pb::RangeRequest {
    let key = key.to_owned().into();
    let range_end = vec![0].into();
    pb::RangeRequest { key, range_end, revision, ..Default::default() }
}

fn values(response: &pb::RangeResponse) -> Vec<&[u8]> {
    response.kvs.iter().map(|item| &item.value[..]).collect()
}

/// One operation of a transaction.
fn single(request: Operation) -> Vec<pb::RequestOp> {
    vec![pb::RequestOp { request: Some(request) }]
}

/// Replica 2 changes a random part of each answer, so each call is repeated.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn applications_see_no_false_answer() {
    const ROUNDS: i64 = 20;
    let (cluster, gateway) = start("client-deceiver").await;
    let mut kv = KvClient::new(gateway.clone());
    let mut leases = LeaseClient::new(gateway.clone());
    let mut events = watch(&gateway, 0).await;
    let mut expected = Vec::new();
    for round in 0..ROUNDS {
        let before = 1 + 5 * round;
        let value = round.to_string();
        let done = kv.put(put("a", &value)).await.expect("written").into_inner();
        assert_eq!(revision(done.header), before + 1);
        let previous = done.prev_kv.map(|item| item.value);
        assert_eq!(previous, (round > 0).then(|| (round - 1).to_string().into()));
        kv.put(put("b", &value)).await.expect("written");

        let all = kv.range(get("a", 0)).await.expect("read").into_inner();
        assert_eq!((revision(all.header), all.count), (before + 2, 2));
        assert_eq!(values(&all), [value.as_bytes(), value.as_bytes()]);
        let past = kv.range(get("a", before + 1)).await.expect("read").into_inner();
        assert_eq!(values(&past), [value.as_bytes()]);

        let compare = pb::Compare {
            key: "a".into(),
            target: CompareTarget::Mod.into(),
            target_union: Some(TargetUnion::ModRevision(before + 1)),
            ..Default::default()
        };
        let delete = pb::DeleteRangeRequest { key: "b".into(), ..Default::default() };
        let transaction = pb::TxnRequest {
            compare: vec![compare],
            success: single(Operation::RequestDeleteRange(delete)),
            failure: single(Operation::RequestRange(get("a", 0))),
        };
        let done = kv.txn(transaction).await.expect("executed").into_inner();
        let deleted = match &done.responses[..] {
            [pb::ResponseOp { response: Some(Answer::ResponseDeleteRange(answer)) }] => {
                answer.deleted
            }
            other => panic!("unexpected answers: {other:?}"),
        };
        assert_eq!((done.succeeded, deleted), (true, 1));

        let grant = pb::LeaseGrantRequest { id: 7, ttl: 100 };
        let granted = leases.lease_grant(grant).await.expect("granted").into_inner();
        assert_eq!((granted.id, granted.ttl), (7, 100));
        let attached = pb::PutRequest { lease: 7, ..put("c", &value) };
        kv.put(attached).await.expect("written");
        let info = pb::LeaseTimeToLiveRequest { id: 7, keys: true };
        let info = leases.lease_time_to_live(info).await.expect("found").into_inner();
        assert_eq!((info.granted_ttl, &info.keys[..]), (100, &["c".into()][..]));
        let revoke = pb::LeaseRevokeRequest { id: 7 };
        let revoked = leases.lease_revoke(revoke).await.expect("ended").into_inner();
        assert_eq!(revision(revoked.header), before + 5);
        for (distance, key, is_put) in
            [(1, "a", true), (2, "b", true), (3, "b", false), (4, "c", true), (5, "c", false)]
        {
            let value = if is_put { &value } else { "" };
            expected.push(format!("{} {key}={value}", before + distance));
        }
    }
    assert_eq!(received(&mut events, expected.len()).await, expected);
    // Another watch reads the same changes from the history.
    assert_eq!(received(&mut watch(&gateway, 2).await, expected.len()).await, expected);

    let latest = 1 + 5 * ROUNDS;
    let compact = pb::CompactionRequest { revision: latest, physical: false };
    kv.compact(compact).await.expect("deleted");
    for _ in 0..ROUNDS {
        let error = kv.range(get("a", latest - 1)).await.expect_err("deleted");
        let expected = "etcdserver: mvcc: required revision has been compacted";
        assert_eq!((error.code(), error.message()), (Code::OutOfRange, expected));
        assert_eq!(kv.range(get("a", latest)).await.expect("kept").into_inner().count, 1);
    }
    // The gateway still has the changes in memory, and the liar may hide the compaction from its check.
    let cancelled = next_response(&mut watch(&gateway, 2).await).await;
    assert_eq!((cancelled.canceled, cancelled.compact_revision), (true, latest));
    cluster.shutdown().await.expect("a regular end");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compaction_by_another_client_cancels_only_watches_from_before_it() {
    let cluster = Cluster::builder().clients(2).start().await.expect("a cluster");
    let gateway = connect(&cluster, 0).await;
    let mut other = KvClient::new(connect(&cluster, 1).await);
    let mut open = watch(&gateway, 0).await;
    for value in ["1", "2", "3"] {
        other.put(put("a", value)).await.expect("written");
    }
    // From here on, the gateway has all three changes in memory.
    assert_eq!(received(&mut open, 3).await, ["2 a=1", "3 a=2", "4 a=3"]);
    other.compact(pb::CompactionRequest { revision: 3, physical: false }).await.expect("deleted");
    // A replica that lags could still serve the deleted history.
    let executed = |id| cluster.status(id).expect("it runs").executed;
    until("all replicas have compacted", async || (1..4).all(|id| executed(id) == executed(0)))
        .await;

    let cancelled = next_response(&mut watch(&gateway, 2).await).await;
    assert_eq!((cancelled.canceled, cancelled.compact_revision), (true, 3));
    assert_eq!(received(&mut watch(&gateway, 3).await, 2).await, ["3 a=2", "4 a=3"]);
    other.put(put("a", "4")).await.expect("written");
    assert_eq!(received(&mut open, 1).await, ["5 a=4"]);
    cluster.shutdown().await.expect("a regular end");
}

/// The cases in which a comparison with etcd found differences, or avoids known ones.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn differences_from_etcd_are_as_documented() {
    let (cluster, gateway) = start("client-denier").await;
    let action = pb::alarm_request::AlarmAction::Activate.into();
    let alarm = pb::AlarmRequest { action, ..Default::default() };
    let error = MaintenanceClient::new(gateway.clone()).alarm(alarm).await.expect_err("no alarms");
    assert_eq!(error.code(), Code::Unimplemented);
    let lock = LockRequest { name: "lock".into(), lease: 9 };
    let error = LockClient::new(gateway.clone()).lock(lock).await.expect_err("no lease");
    assert_eq!(
        (error.code(), error.message()),
        (Code::Unknown, "etcdserver: requested lease not found")
    );

    let (send, mut responses) = watch_stream(&gateway).await;
    send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
    let report = next_response(&mut responses).await;
    assert_eq!((report.watch_id, revision(report.header)), (-1, 1));
    let create = pb::WatchCreateRequest { start_revision: -1, ..Default::default() };
    send(RequestUnion::CreateRequest(create));
    let refused = next_response(&mut responses).await;
    assert_eq!((refused.watch_id, refused.created, refused.canceled), (-1, true, true));
    assert!(refused.cancel_reason.ends_with("compacted"), "{refused:?}");

    let mut kv = KvClient::new(gateway);
    for (key, value) in [("a", "2"), ("b", "2"), ("c", "2"), ("d", "1")] {
        kv.put(put(key, value)).await.expect("written");
    }
    // Omitted values still decide the order, and the limit applies after sorting.
    let sort_target = pb::range_request::SortTarget::Value.into();
    let sorted = pb::RangeRequest { sort_target, limit: 2, keys_only: true, ..get("a", 0) };
    let mut parts = kv.range_stream(sorted.clone()).await.expect("a stream").into_inner();
    let streamed = parts.message().await.expect("a part").and_then(|part| part.range_response);
    let sorted = kv.range(sorted).await.expect("read").into_inner();
    assert_eq!(streamed.as_ref(), Some(&sorted));
    assert_eq!(sorted.kvs.iter().map(|item| item.key[0]).collect::<Vec<_>>(), b"da");
    for (max_mod_revision, more) in [(3, false), (4, true)] {
        let filtered = pb::RangeRequest { max_mod_revision, limit: 2, ..get("a", 0) };
        let filtered = kv.range(filtered).await.expect("read").into_inner();
        assert_eq!((filtered.kvs.len(), filtered.more, filtered.count), (2, more, 4));
    }

    let txn = |success| pb::TxnRequest { success, ..Default::default() };
    let delete = |end: &'static str| {
        let key = "a".into();
        let range_end = end.into();
        Operation::RequestDeleteRange(pb::DeleteRangeRequest { key, range_end, prev_kv: false })
    };
    let nested = |operation| Operation::RequestTxn(txn(single(operation)));
    let write = || Operation::RequestPut(put("a", ""));
    let invalid = pb::PutRequest { lease: 9, ignore_value: true, ..put("missing", "") };
    let invalid = || Operation::RequestPut(invalid.clone());
    for (operations, expected) in [
        ([nested(write()), nested(delete(""))], "duplicate key"),
        ([write(), delete("\0")], "duplicate key"),
        ([Operation::RequestRange(get("a", 99)), invalid()], "future revision"),
        ([write(), invalid()], "lease not found"),
    ] {
        let error = kv.txn(txn(operations.map(single).concat())).await.expect_err("refused");
        assert!(error.message().contains(expected), "{error}");
    }
    cluster.shutdown().await.expect("a regular end");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn calls_for_operators_name_the_command_that_replaces_them() {
    // These calls send no request of an application, which a malicious replica could attack.
    let cluster = Cluster::builder().start().await.expect("a cluster");
    let mut gateway = connect(&cluster, 0).await;
    for (method, advice) in [
        ("Cluster/MemberAdd", "quorate member"),
        ("Auth/UserAdd", "quorate user"),
        ("Auth/RoleAdd", "quorate client"),
        ("Maintenance/Snapshot", "backup.md"),
        ("Maintenance/Hash", "quorate status"),
        ("Maintenance/HashKV", "quorate status"),
    ] {
        // The gateway's definitions lack these methods, so there is no generated client for them.
        let call = http::Request::post(format!("/etcdserverpb.{method}"))
            .version(http::Version::HTTP_2)
            .header("content-type", "application/grpc")
            .body(tonic::body::Body::empty())
            .expect("a valid request");
        let response = gateway.call(call).await.expect("an answer");
        let refusal = tonic::Status::from_header_map(response.headers()).expect("a status");
        assert_eq!(refusal.code(), Code::Unimplemented, "{method}");
        assert!(refusal.message().contains(advice), "{method}: {refusal}");
    }
    cluster.shutdown().await.expect("a regular end");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metrics_count_watches_and_have_failures_before_the_first_one() {
    let (cluster, gateway) = start("client-denier").await;
    let address = listen(&gateway).await;
    let metrics = || send_http(address, "GET /metrics", "Host: localhost", b"").text();
    let has_watches =
        |count| metrics().contains(&format!("\netcd_debugging_mvcc_watcher_total {count}\n"));

    let page = metrics();
    let failed_puts = r#"grpc_server_handled_total{grpc_code="Unavailable",grpc_method="Put","#;
    let series = page.lines().find(|line| line.starts_with(failed_puts));
    assert!(series.is_some_and(|line| line.ends_with("} 0")), "{page}");

    let events = watch(&gateway, 0).await;
    assert!(has_watches(1));
    drop(events);
    until("the watch has ended", async || has_watches(0)).await;
    cluster.shutdown().await.expect("a regular end");
}

/// Nothing is written, so the replicas never respond to the gateway's watch.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn closed_watch_ends_at_the_replicas() {
    let (cluster, gateway) = start("client-denier").await;
    let watches = || cluster.status(0).expect("it runs").service["watches"];
    let events = watch(&gateway, 0).await;
    until("the replica has the watch", async || watches() > 0).await;
    drop(events);
    until("the replica has no watch", async || watches() == 0).await;
    cluster.shutdown().await.expect("a regular end");
}

/// Starts a cluster with a gateway that has all rights, and one that may use only keys that start
/// with `a`.
async fn start_limited(max_rate: Option<u32>) -> (Cluster, Gateway, Gateway) {
    let (cluster, gateway) = start("client-denier").await;
    let layout = cluster.layout();
    let rate = max_rate.map(|rate| format!("--max-rate {rate}")).unwrap_or_default();
    let line = format!(
        "client rights client-1 --allow rw:a {rate} --admin-key keys/admin-0.key --config \
         config/client-1.toml --timeout 300s"
    );
    tokio::task::block_in_place(|| expect_exit(layout, 0, &line));
    let limited = connect(&cluster, 1).await;
    (cluster, gateway, limited)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn limited_gateway_is_told_the_limits_that_all_rights_would_raise() {
    let (cluster, gateway, limited) = start_limited(None).await;
    let address = listen(&limited).await;
    let long = put(&"a".repeat(4_096), "");
    let large = put("a", &"x".repeat(1_536 << 10));
    let week = pb::LeaseGrantRequest { id: 1, ttl: 7 * 86_400 };

    let mut kv = KvClient::new(limited.clone());
    let error = kv.put(long.clone()).await.expect_err("a long key");
    assert!(error.message().contains("too large: the key has 4096 bytes, but the limit is 1000"));
    let error = kv.put(large.clone()).await.expect_err("a large value");
    assert_eq!(error.message(), "etcdserver: request is too large");
    let error = LeaseClient::new(limited).lease_grant(week).await.expect_err("a long lease");
    assert_eq!(error.message(), "etcdserver: too large lease TTL");
    let metrics = send_http(address, "GET /metrics", "Host: localhost", b"").text();
    for limit in ["key_bytes", "value_bytes", "lease_ttl"] {
        assert!(metrics.contains(&format!("refusals_total{{limit=\"{limit}\"}} 1")), "{metrics}");
    }

    for request in [long, large.clone(), large] {
        KvClient::new(gateway.clone()).put(request).await.expect("all rights");
    }
    let granted = LeaseClient::new(gateway).lease_grant(week).await.expect("all rights");
    assert_eq!(granted.into_inner().ttl, week.ttl);
    cluster.shutdown().await.expect("a regular end");
}

/// Executes a transaction whose reads see some of its own changes, on five keys with values of this
/// size. Returns the response without the padding of the values.
async fn mixed_transaction(padding: usize) -> String {
    let (cluster, gateway) = start("client-deceiver").await;
    let mut kv = KvClient::new(gateway).max_decoding_message_size(usize::MAX);
    for key in ["a", "b", "c", "d", "e"] {
        kv.put(put(key, &format!("{key}{}", "#".repeat(padding)))).await.expect("written");
    }
    let delete = |from: &'static str, until: &'static str| pb::DeleteRangeRequest {
        key: from.into(),
        range_end: until.into(),
        prev_kv: true,
    };
    let txn = |success: &[Operation]| pb::TxnRequest {
        success: success.iter().cloned().flat_map(single).collect(),
        ..Default::default()
    };
    let sort_target = pb::range_request::SortTarget::Mod.into();
    let all = || Operation::RequestRange(get("a", 0));
    let request = txn(&[
        all(),
        Operation::RequestPut(put("b", "new")),
        Operation::RequestRange(pb::RangeRequest { limit: 3, sort_target, ..get("a", 0) }),
        Operation::RequestTxn(txn(&[Operation::RequestDeleteRange(delete("c", "d")), all()])),
        Operation::RequestDeleteRange(delete("c", "e")),
        Operation::RequestPut(put("f", "created")),
        all(),
        Operation::RequestRange(get("a", 3)),
    ]);
    let mut response = kv.txn(request).await.expect("executed").into_inner();
    kv.put(put("g", &format!("g{}", "#".repeat(3 * padding)))).await.expect("written");
    let deleted = kv.delete_range(delete("a", "z")).await.expect("deleted").into_inner();
    cluster.shutdown().await.expect("a regular end");
    let revisions = [response.header.take(), deleted.header].map(revision);
    format!("{revisions:?} {response:?} {} {:?}", deleted.deleted, deleted.prev_kvs)
        .replace('#', "")
}

/// The replicas answer the small one themselves.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn transaction_with_large_results_answers_like_a_small_one() {
    assert_eq!(mixed_transaction(400_000).await, mixed_transaction(0).await);
}

/// Opens a watch stream that stays open for further requests.
async fn watch_stream(
    gateway: &Gateway,
) -> (impl Fn(RequestUnion) + use<>, tonic::Streaming<pb::WatchResponse>) {
    let (sender, requests) = tokio::sync::mpsc::unbounded_channel();
    let opened =
        WatchClient::new(gateway.clone()).watch(UnboundedReceiverStream::new(requests)).await;
    let send = move |request| {
        sender.send(pb::WatchRequest { request_union: Some(request) }).expect("an open stream");
    };
    (send, opened.expect("a stream").into_inner())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_with_too_long_a_key_is_refused_beside_an_open_one() {
    let (cluster, gateway) = start("client-deceiver").await;
    let (send, mut responses) = watch_stream(&gateway).await;
    let mut reasons = Vec::new();
    for bytes in [4_096, 100_000] {
        let key = vec![b'a'; bytes].into();
        let range_end = vec![0].into();
        let request = pb::WatchCreateRequest { key, range_end, ..Default::default() };
        send(RequestUnion::CreateRequest(request));
        reasons.push(next_response(&mut responses).await.cancel_reason);
    }
    let refusal = "etcdserver: request is too large: the key has 100000 bytes, but the limit is 4096: \
                   shorten it; no setting raises this limit";
    assert_eq!(reasons, ["", refusal]);
    cluster.shutdown().await.expect("a regular end");
}

/// A watch that learned of other keys' revisions only with each grant, after 3 seconds, would not
/// finish these rounds in time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn watch_of_limited_gateway_keeps_up_with_other_keys_and_survives_compaction() {
    let (cluster, gateway, limited) = start_limited(None).await;
    let (send, mut responses) = watch_stream(&limited).await;
    send(RequestUnion::CreateRequest(pb::WatchCreateRequest {
        key: "a/1".into(),
        ..Default::default()
    }));
    assert!(!next_response(&mut responses).await.canceled);
    let mut kv = KvClient::new(gateway);
    let mut latest = 0;
    within("the watch follows each revision", async {
        for _ in 0..TEST_TIMEOUT.as_secs() / 3 + 2 {
            latest = revision(kv.put(put("other", "")).await.expect("written").into_inner().header);
            until("the watch reports the revision", async || {
                send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
                let report = tokio::time::timeout(POLL_INTERVAL, next_response(&mut responses));
                report.await.is_ok_and(|report| revision(report.header) == latest)
            })
            .await;
        }
    })
    .await;
    kv.compact(pb::CompactionRequest { revision: latest, physical: false }).await.expect("done");
    kv.put(put("a/1", "x")).await.expect("written");
    assert_eq!(received(&mut responses, 1).await, [format!("{} a/1=x", latest + 1)]);
    cluster.shutdown().await.expect("a regular end");
}

/// The grants use up the burst of the gateway's rate.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn lock_requests_above_the_rate_wait_instead_of_failing() {
    let (cluster, _, limited) = start_limited(Some(5)).await;
    let mut leases = LeaseClient::new(limited.clone());
    for id in 1..=6 {
        leases.lease_grant(pb::LeaseGrantRequest { id, ttl: 1_000 }).await.expect("granted");
    }
    let mut waiters = tokio::task::JoinSet::new();
    for lease in 1..=6 {
        let mut locks = LockClient::new(limited.clone());
        waiters.spawn(async move {
            let lock = locks.lock(LockRequest { name: "a".into(), lease }).await.expect("a lock");
            locks.unlock(UnlockRequest { key: lock.into_inner().key }).await.expect("released");
        });
    }
    within("all locks", waiters.join_all()).await;
    cluster.shutdown().await.expect("a regular end");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lease_number_of_another_client_does_not_end_the_keep_alive_stream() {
    let (cluster, gateway, limited) = start_limited(None).await;
    for (id, owner) in [(1, &limited), (2, &gateway)] {
        let grant = pb::LeaseGrantRequest { id, ttl: 1_000 };
        LeaseClient::new(owner.clone()).lease_grant(grant).await.expect("granted");
    }
    let requests =
        tonic::codegen::tokio_stream::iter([1, 2].map(|id| pb::LeaseKeepAliveRequest { id }));
    let mut renewed =
        LeaseClient::new(gateway).lease_keep_alive(requests).await.expect("a stream").into_inner();
    for ttl in [0, 1_000] {
        assert_eq!(renewed.message().await.expect("no error").expect("a response").ttl, ttl);
    }
    let info = pb::LeaseTimeToLiveRequest { id: 2, keys: false };
    let info = LeaseClient::new(limited).lease_time_to_live(info).await.expect("a response");
    assert_eq!(info.into_inner().ttl, -1);
    cluster.shutdown().await.expect("a regular end");
}

/// Watches all keys from a revision on.
async fn watch(gateway: &Gateway, start_revision: i64) -> tonic::Streaming<pb::WatchResponse> {
    let key = "a".into();
    let range_end = vec![0].into();
    let create = pb::WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
    let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = tonic::codegen::tokio_stream::once(request);
    let mut events =
        WatchClient::new(gateway.clone()).watch(requests).await.expect("a stream").into_inner();
    assert!(events.message().await.expect("an answer").expect("a message").created);
    events
}

/// Returns the next events as text.
async fn received(events: &mut tonic::Streaming<pb::WatchResponse>, count: usize) -> Vec<String> {
    let mut received = Vec::new();
    while received.len() < count {
        for event in next_response(events).await.events {
            let item = event.kv.expect("each event has a key");
            let key = String::from_utf8_lossy(&item.key);
            let value = String::from_utf8_lossy(&item.value);
            received.push(format!("{} {key}={value}", item.mod_revision));
        }
    }
    received
}

/// Reads a response that stays open, with its headers and chunks, until it ends with `end`.
async fn read_stream(address: std::net::SocketAddr, path: &str, body: &str, end: &str) -> String {
    let mut stream = TcpStream::connect(address).await.expect("the gateway listens");
    let length = body.len();
    let request = format!(
        "POST {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n\r\n{body}"
    );
    stream.write_all(request.as_bytes()).await.expect("the gateway reads");
    let mut answer = Vec::new();
    while !String::from_utf8_lossy(&answer).trim_end().ends_with(end) {
        let read = within("an answer", stream.read_buf(&mut answer)).await.expect("an answer");
        assert!(read > 0, "{}", String::from_utf8_lossy(&answer));
    }
    String::from_utf8(answer).expect("text")
}

/// The first gateway ends. Its application continues with the other one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leases_and_watches_survive_the_loss_of_a_gateway() {
    let (cluster, first) = start("client-deceiver").await;
    let second = connect(&cluster, 1).await;
    let grant = pb::LeaseGrantRequest { id: 7, ttl: 1_000 };
    LeaseClient::new(first.clone()).lease_grant(grant).await.expect("granted");
    let mut events = watch(&first, 0).await;
    for value in ["1", "2"] {
        let attached = pb::PutRequest { lease: 7, ..put("a", value) };
        let written = KvClient::new(first.clone()).put(attached).await.expect("written");
        let read = KvClient::new(second.clone()).range(get("a", 0)).await.expect("read");
        let written = written.into_inner();
        let read = read.into_inner();
        assert!(revision(read.header) >= revision(written.header), "the revision went back");
        assert_eq!(values(&read), [value.as_bytes()]);
    }
    assert_eq!(received(&mut events, 1).await, ["2 a=1"]);
    drop((events, first));

    assert_eq!(received(&mut watch(&second, 3).await, 1).await, ["3 a=2"]);
    let requests = tonic::codegen::tokio_stream::once(pb::LeaseKeepAliveRequest { id: 7 });
    let renewed = LeaseClient::new(second.clone()).lease_keep_alive(requests).await;
    assert_eq!(next_response(renewed.expect("a stream").get_mut()).await.ttl, 1_000);
    cluster.shutdown().await.expect("a regular end");
}

/// The second client gives up, twice. Its place in the queue must not stay. The first one asks
/// again for the lock that it holds, and gives up: it still holds it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn abandoned_lock_request_keeps_no_other_client_waiting() {
    let (cluster, gateway) = start("client-deceiver").await;
    let mut leases = LeaseClient::new(gateway.clone());
    for id in 1..=3 {
        leases.lease_grant(pb::LeaseGrantRequest { id, ttl: 1_000 }).await.expect("granted");
    }
    let lock = async |lease| {
        let request = LockRequest { name: "lock".into(), lease };
        LockClient::new(gateway.clone()).lock(request).await.expect("a lock").into_inner().key
    };
    let first = lock(1).await;
    let _ = tokio::time::timeout(Duration::ZERO, lock(1)).await;
    for _ in 0..2 {
        let second = tokio::time::timeout(Duration::from_millis(500), lock(2)).await;
        assert!(second.is_err(), "two holders");
    }
    let request = UnlockRequest { key: first };
    LockClient::new(gateway.clone()).unlock(request).await.expect("released");
    within("the third lock", lock(3)).await;
    cluster.shutdown().await.expect("a regular end");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn json_has_the_form_that_patroni_reads_and_is_closed_to_web_pages() {
    let (cluster, gateway) = start("client-denier").await;
    let address = listen(&gateway).await;

    let post = |path: &str, body: &str| {
        send_http(address, &format!("POST {path}"), "Host: localhost", body.as_bytes())
    };
    let empty = post("/v3/maintenance/status", "{}").text();
    assert!(empty.contains(r#""dbSize":"#) && empty.contains(r#""dbSizeInUse":"#), "{empty}");
    let grant = post("/v3/lease/grant", r#"{"TTL":30,"ID":"9"}"#).text();
    assert!(grant.contains(r#""ID":"9""#) && grant.contains(r#""TTL":"30""#), "{grant}");
    // YQ== is "a", and MQ== is "1".
    let create = r#"{"compare":[{"target":"CREATE","create_revision":"0","key":"YQ=="}],
        "success":[{"request_put":{"key":"YQ==","value":"MQ==","lease":"9"}}]}"#;
    let created = post("/v3/kv/txn", create).text();
    assert!(created.contains(r#""succeeded":true"#), "{created}");
    let again = post("/v3/kv/txn", create).text();
    assert!(!again.contains("succeeded"), "{again}");
    let create = r#"{"create_request":{"key":"YQ==","start_revision":"2","filters":[]}}"#;
    let event = read_stream(address, "/v3/watch", create, "}}").await;
    assert!(event.contains("chunked") && event.contains(r#""created":true"#), "{event}");
    let kept = post("/v3/lease/keepalive", r#"{"ID":"9"}"#).text();
    assert!(kept.contains(r#"{"result":{"#) && kept.contains(r#""TTL":"30""#), "{kept}");
    let lost = post("/v3/lease/keepalive", r#"{"ID":"10"}"#).text();
    assert!(lost.contains(r#""ID":"10""#) && !lost.contains("TTL"), "{lost}");
    let missing = post("/v3/lease/revoke", r#"{"ID":"10"}"#);
    let code = missing.code;
    let missing = missing.text();
    assert!(code == 404 && missing.contains(r#""code":5"#), "{missing}");
    assert!(missing.contains(r#""error":"etcdserver: requested lease not found""#), "{missing}");

    // Browsers send no origin with GET and HEAD.
    for (request, headers, status) in [
        ("HEAD /v3/lease/grant", "Host: localhost", 404),
        ("PUT /v3/lease/grant", "Host: localhost", 405),
        ("POST /v3/lease/grant", "Host: localhost\r\nOrigin: null", 403),
        ("POST /v3beta/lease/grant", "Host: localhost\r\nOrigin: null", 403),
        ("POST /quorate/v1/policies", "Host: localhost\r\nOrigin: http://localhost", 403),
        ("POST /v3beta/lease/grant", "Host: rebound.example", 403),
        ("POST /quorate/v1/policies", "Host: rebound.example", 403),
        ("GET /metrics", "Host: rebound.example", 403),
        ("HEAD /metrics", "Host: 127.0.0.1:2379", 200),
    ] {
        assert_eq!(send_http(address, request, headers, b"").code, status, "{request} {headers}");
    }
    cluster.shutdown().await.expect("a regular end");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn http_request_succeeds_only_if_all_of_it_was_carried_out() {
    let cluster = Cluster::builder().start().await.expect("a cluster");
    let builder = cluster.client_builder(0).expect("a client");
    let (address, client) = crate::operation::health::start_gateway(builder).await;
    let post = |path: &str, content_type: &str, body: &str| {
        let headers = format!("Host: localhost\r\nContent-Type: {content_type}");
        send_http(address, &format!("POST {path}"), &headers, body.as_bytes())
    };
    // YQ== is "a", and Yg== is "b".
    let put = r#"{"key":"YQ=="}"#;
    let two_puts = r#"{"key":"YQ=="} {"key":"Yg=="}"#;
    let json = "application/json";
    for (path, content_type, body, code) in [
        ("/", json, put, 404),
        ("/health", json, put, 404),
        ("/v2/keys/a", json, put, 404),
        ("/v3alpha/kv/put", json, put, 404),
        ("//v3/kv/put", json, put, 404),
        ("/v3/kv/putt", json, put, 404),
        ("/etcdserverpb.KV/Put", json, put, 404),
        ("/etcdserverpb.KV/Put", "application/grpc", put, 505),
        ("/etcdserverpb.KV/Put", "application/grpc-web", put, 415),
        ("/etcdserverpb.KV/Put", "application/grpc+json", put, 415),
        ("/v3/kv/put", json, two_puts, 400),
        ("/quorate/v1/kv/put", json, two_puts, 400),
        ("/v3/lease/keepalive", json, r#"{"ID":1} {"ID":"#, 400),
    ] {
        assert_eq!(post(path, content_type, body).code, code, "{path} {content_type} {body}");
    }
    assert_eq!(client.revision().await.expect("a revision"), 1, "nothing was written");

    // curl sends this content type by default.
    let form = "application/x-www-form-urlencoded";
    for path in ["/v3/kv/put", "/v3beta/kv/put", "/quorate/v1/kv/put"] {
        assert_eq!(post(path, form, put).code, 200, "{path}");
    }
    assert_eq!(client.revision().await.expect("a revision"), 4);

    let renewed = post("/v3/lease/keepalive", json, "{\"ID\":1}\n{\"ID\":2}{\"ID\":3}\n").text();
    assert_eq!(renewed.matches("result").count(), 3, "{renewed}");
    let watches =
        r#"{"create_request":{"key":"Yg=="}} {"create_request":{"key":"Yw==","watch_id":7}}"#;
    read_stream(address, "/v3/watch", watches, r#""watch_id":"7"}}"#).await;
    cluster.shutdown().await.expect("a regular end");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn address_for_other_hosts_requires_certificates() {
    let cluster = Cluster::builder().create().expect("the files");
    let gateway = connect(&cluster, 0).await;
    let listener = TcpListener::bind("0.0.0.0:0").await.expect("a port");
    let refused = gateway.serve(listener, Security::NONE).await.expect_err("exposed");
    assert!(refused.to_string().contains("--tls-client-ca"), "{refused}");
    cluster.shutdown().await.expect("a regular end");
}
