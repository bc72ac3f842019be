//! Reads from the gateway's mirror (RD-11), while one replica answers falsely.

use super::support::{gateway_of, limit_client_1, listen, revision};
use crate::support::{connect, send_http, until_some, within};
use quorate_gateway::api::etcdserverpb as pb;
use quorate_gateway::api::etcdserverpb::kv_client::KvClient;
use quorate_gateway::api::etcdserverpb::lease_client::LeaseClient;
use quorate_gateway::{Gateway, GatewayOptions};
use quorate_kv::KvOperation;
use quorate_testkit::Cluster;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::atomic::{AtomicI64, Ordering};
use std::task::Poll;
use std::time::Duration;
use tonic::{Code, Status};

const LARGE: usize = 64 << 20;

struct Served {
    gateway: Gateway,
    address: SocketAddr,
}

impl Served {
    async fn new(cluster: &Cluster, client: u32, mirror_bytes: usize) -> Served {
        Served::with(cluster, client, GatewayOptions { mirror_bytes, ..GatewayOptions::default() })
            .await
    }

    async fn with(cluster: &Cluster, client: u32, options: GatewayOptions) -> Served {
        let gateway = gateway_of(cluster, client, options).await;
        let address = listen(&gateway).await;
        Served { gateway, address }
    }

    fn kv(&self) -> KvClient<Gateway> {
        KvClient::new(self.gateway.clone()).max_decoding_message_size(LARGE)
    }

    fn metric(&self, name: &str) -> usize {
        let text = send_http(self.address, "GET /metrics", "Host: localhost", b"").text();
        let name = format!("quorate_gateway_mirror_{name} ");
        let value = text.lines().find_map(|line| line.strip_prefix(&name)?.parse().ok());
        value.unwrap_or_else(|| panic!("no {name} in {text}"))
    }

    async fn put(&self, key: &str, value: &str) -> i64 {
        let key = key.to_owned().into();
        let value = value.to_owned().into();
        let written = self.kv().put(pb::PutRequest { key, value, ..Default::default() }).await;
        revision(written.expect("written").into_inner().header)
    }

    async fn read(&self, request: &pb::RangeRequest) -> Result<pb::RangeResponse, Status> {
        self.kv().range(request.clone()).await.map(tonic::Response::into_inner)
    }

    /// Repeats a read until the mirror answers it.
    async fn read_from_mirror(&self, request: &pb::RangeRequest) -> pb::RangeResponse {
        let before = self.metric("hits_total");
        until_some("the mirror answers", async || {
            let response = self.read(request).await.expect("read");
            (self.metric("hits_total") > before).then_some(response)
        })
        .await
    }
}

async fn start() -> Cluster {
    let cluster = Cluster::builder().clients(2).byzantine(2, "client-deceiver");
    cluster.start().await.expect("a cluster")
}

fn get(key: &str) -> pb::RangeRequest {
    pb::RangeRequest { key: key.to_owned().into(), ..Default::default() }
}

fn list() -> pb::RangeRequest {
    pb::RangeRequest { range_end: "z".into(), ..get("a") }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn reads_through_two_gateways_see_each_write_and_never_go_back() {
    let cluster = start().await;
    let one = Served::new(&cluster, 0, LARGE).await;
    let other = Served::new(&cluster, 1, LARGE).await;
    for gateway in [&one, &other] {
        assert_eq!(gateway.read_from_mirror(&get("a")).await.count, 0);
    }
    // The highest revision in any response so far. Each revision writes the key.
    let seen = AtomicI64::new(0);
    let read = async |gateway: &Served| {
        let before = seen.load(Ordering::SeqCst);
        let response = gateway.read(&get("a")).await.expect("read");
        let modified = response.kvs.first().map_or(1, |item| item.mod_revision);
        assert_eq!(response.header.expect("a header").revision, modified);
        assert!(modified >= before, "revision {modified} after {before}");
        seen.fetch_max(modified, Ordering::SeqCst);
    };
    let write = async |writer: &Served, reader: &Served| {
        for _ in 0..40 {
            seen.fetch_max(writer.put("a", "").await, Ordering::SeqCst);
            read(reader).await;
        }
    };
    let keep_reading = async |gateway: &Served| {
        while seen.load(Ordering::SeqCst) < 81 {
            read(gateway).await;
        }
    };
    let all = async {
        tokio::join!(
            write(&one, &other),
            write(&other, &one),
            keep_reading(&one),
            keep_reading(&other)
        )
    };
    within("all reads and writes", all).await;
    assert_eq!(one.read_from_mirror(&get("a")).await.kvs[0].version, 80);
    cluster.shutdown().await.expect("a regular end");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn mirror_follows_large_values_leases_and_compactions() {
    let cluster = start().await;
    let cold = Served::new(&cluster, 0, 0).await;
    let warm = Served::new(&cluster, 1, LARGE).await;
    warm.read_from_mirror(&list()).await;
    let mut leases = LeaseClient::new(cold.gateway.clone());
    leases.lease_grant(pb::LeaseGrantRequest { id: 7, ttl: 1_000 }).await.expect("granted");
    let attached = pb::PutRequest { key: "d".into(), lease: 7, ..Default::default() };
    cold.kv().put(attached).await.expect("written");
    // The event of the second write has no room for the previous value.
    for (key, value) in [("a", "1"), ("a", "2"), ("b", "3")] {
        cold.put(key, &value.repeat(600_000)).await;
        assert!(warm.read_from_mirror(&list()).await == cold.read(&list()).await.expect("read"));
    }
    leases.lease_revoke(pb::LeaseRevokeRequest { id: 7 }).await.expect("revoked");
    let expected = cold.read(&list()).await.expect("read");
    assert!(warm.read_from_mirror(&list()).await == expected && expected.count == 2);

    // Only a stream of one part comes from the mirror.
    for (limit, parts, new_hits) in [(0, vec![(1, 0), (1, 2)], 0), (1, vec![(1, 2)], 1)] {
        let hits = warm.metric("hits_total");
        let request = pb::RangeRequest { limit, ..list() };
        let mut stream = warm.kv().range_stream(request).await.expect("a stream").into_inner();
        let mut pages = Vec::new();
        while let Some(page) = stream.message().await.expect("no error") {
            pages.extend(page.range_response);
        }
        let counts: Vec<_> = pages.iter().map(|page| (page.kvs.len(), page.count)).collect();
        assert_eq!((counts, warm.metric("hits_total")), (parts, hits + new_hits));
    }

    let revision = expected.header.expect("a header").revision;
    let latest = cold.put("0 is not in the list", "").await;
    let page = pb::RangeRequest { revision, limit: 1, keys_only: true, ..list() };
    assert_eq!(warm.read_from_mirror(&page).await, cold.read(&page).await.expect("read"));
    let compaction = pb::CompactionRequest { revision: latest, physical: false };
    cold.kv().compact(compaction).await.expect("compacted");
    assert_eq!(warm.read(&page).await.expect_err("compacted").code(), Code::OutOfRange);
    assert_eq!((cold.metric("hits_total"), cold.metric("bytes")), (0, 0));
    cluster.shutdown().await.expect("a regular end");
}

/// Nothing is written after the rights change, so only the revision check can tell the gateway.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn long_list_ends_although_compactions_overtake_it() {
    const KEYS: usize = 40;
    let cluster = start().await;
    let cold = Served::new(&cluster, 0, 0).await;
    let warm = Served::new(&cluster, 1, LARGE).await;
    for number in 0..KEYS {
        cold.put(&format!("a{number}"), &"v".repeat(600_000)).await;
    }
    let client = connect(cluster.client_builder(0).expect("a client")).await;
    let compact = async {
        loop {
            let revision = cold.put("a0", "changed").await.cast_unsigned();
            // A mirror that misses a change starts again. Its read-ahead takes only the first page.
            warm.read_from_mirror(&get("0")).await;
            client.execute(KvOperation::Compact(revision)).await.expect("compacted");
        }
    };
    let request = list();
    // On a slow machine, compactions also overtake the pages that fill the mirror, and one read may
    // give up. The next one continues with what the mirror has.
    let read = async {
        loop {
            match warm.read(&request).await {
                Err(status) if status.code() == tonic::Code::OutOfRange => {}
                response => return response,
            }
        }
    };
    let response = tokio::select! {
        response = within("the list", read) => response.expect("read"),
        () = compact => unreachable!("it loops"),
    };
    assert_eq!(response.kvs.len(), KEYS);
    assert_eq!(response.kvs[0].mod_revision, response.header.expect("a header").revision);
    cluster.shutdown().await.expect("a regular end");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn mirror_serves_no_keys_whose_rights_were_removed() {
    let cluster = start().await;
    let gateway = Served::new(&cluster, 1, LARGE).await;
    for key in ["a", "b"] {
        gateway.put(key, "secret").await;
        gateway.read_from_mirror(&get(key)).await;
    }
    limit_client_1(&cluster, "rw:a");
    for request in [get("b"), list()] {
        let refused = gateway.read(&request).await.expect_err("forbidden");
        assert_eq!(refused.code(), Code::PermissionDenied);
    }
    assert_eq!(gateway.read_from_mirror(&get("a")).await.count, 1);
    assert_eq!(
        gateway.read(&get("b")).await.expect_err("forbidden").code(),
        Code::PermissionDenied
    );
    cluster.shutdown().await.expect("a regular end");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn data_above_the_limit_is_read_partly_from_the_mirror() {
    const LIMIT: usize = 100_000;
    let cluster = start().await;
    let gateway = Served::new(&cluster, 0, LIMIT).await;
    let keys: Vec<String> = (10..40).map(|number| format!("a{number}")).collect();
    for key in &keys {
        gateway.put(key, &key.repeat(3_000)).await;
    }
    gateway.read_from_mirror(&get(&keys[0])).await;
    let hits = gateway.metric("hits_total");
    let misses = gateway.metric("misses_total");
    for key in &keys {
        assert!(gateway.read(&get(key)).await.expect("read").kvs[0].value == key.repeat(3_000));
    }
    assert_eq!(gateway.read(&list()).await.expect("read").kvs.len(), keys.len());
    assert!(gateway.metric("hits_total") > hits);
    assert!(gateway.metric("misses_total") >= misses + 20);
    assert!((LIMIT / 2..=LIMIT).contains(&gateway.metric("bytes")));
    cluster.shutdown().await.expect("a regular end");
}

/// Three callers write and read one key. Between a write and its read, the gateway also gives
/// responses with older revisions to other callers, which must not make it forget the write.
async fn read_own_writes_beside_other_callers(served: &Served, request: &pb::RangeRequest) {
    let caller = async || {
        for _ in 0..20 {
            // This call is sent before the write, but is not polled again until after it.
            let mut overtaken = pin!(served.put("a", ""));
            let early = poll_fn(|context| Poll::Ready(overtaken.as_mut().poll(context))).await;
            // The next write separates the two, which might otherwise share a batch.
            served.put("a", "").await;
            let written = served.put("a", "").await;
            if early.is_pending() {
                overtaken.await;
            }
            let found = served.read(request).await.expect("read").kvs[0].mod_revision;
            assert!(found >= written, "revision {found} after a write at {written}");
        }
    };
    within("all callers", async { tokio::join!(caller(), caller(), caller()) }).await;
}

/// Without replicas, only a read that needs no check is answered.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn serializable_reads_see_own_writes_and_need_no_replica_within_their_maximum_age() {
    let cluster = start().await;
    let mut gateways = Vec::new();
    for serializable_age in [Some(Duration::from_secs(3_600)), Some(Duration::from_millis(1)), None]
    {
        let options = GatewayOptions { serializable_age, ..GatewayOptions::default() };
        gateways.push(Served::with(&cluster, 0, options).await);
    }
    let patient = &gateways[0];
    let request = pb::RangeRequest { serializable: true, ..get("a") };
    patient.read_from_mirror(&request).await;
    read_own_writes_beside_other_callers(patient, &request).await;
    for gateway in &gateways {
        gateway.read_from_mirror(&request).await;
    }
    cluster.shutdown().await.expect("a regular end");
    let is_answered = async |gateway: &Served, request| {
        let response =
            tokio::time::timeout(Duration::from_millis(200), gateway.read(request)).await;
        response.is_ok_and(|response| response.is_ok())
    };
    let linearizable = get("a");
    assert!(!is_answered(patient, &linearizable).await);
    assert!(
        !is_answered(&gateways[1], &request).await && !is_answered(&gateways[2], &request).await
    );
    assert_eq!(patient.read(&request).await.expect("read").kvs[0].version, 180);
}
