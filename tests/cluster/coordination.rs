//! Watches, leases and locks on a real cluster.

use crate::support::{Cluster, TEST_TIMEOUT, frequent_checkpoints, until, within};
use quorate::client::{Client, Error, KeyValueClient};
use quorate::service::KeyRange;
use quorate::service::kv::KvRefusal;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// One client writes in bursts, and replica 0, the first primary, stops in between.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_returns_each_change_once_and_in_order() {
    let mut cluster = Cluster::start(frequent_checkpoints()).await;
    let (writer, reader) = (cluster.client(0).await, cluster.client(1).await);
    let mut changes = reader.watch(KeyRange::prefix(b"a/")).await.expect("a revision");
    let first = changes.revision();
    let writes = async {
        for number in 0..120u32 {
            let key = format!("a/{}", number % 5);
            writer.put(key.as_bytes(), &number.to_be_bytes()).await.expect("written");
            writer.put(b"other", b"x").await.expect("written");
            if number == 60 {
                cluster.stop_replica(0).await;
            }
        }
        writer.delete(b"a/0").await.expect("deleted");
    };
    let reads = async {
        let mut values = Vec::new();
        while let Some(item) = changes.next().await.expect("a change").item {
            values.push(u32::from_be_bytes(item.value[..].try_into().expect("four bytes")));
        }
        values
    };
    let ((), values) = within("all changes", async { tokio::join!(writes, reads) }).await;
    assert_eq!(values, (0..120).collect::<Vec<_>>());

    let mut again = reader.watch_after(KeyRange::prefix(b"a/"), first);
    for number in 0..120u32 {
        let event = within("a past change", again.next()).await.expect("a change");
        assert_eq!(event.item.expect("a value").value[..], number.to_be_bytes());
        assert_eq!(event.previous.is_some(), number >= 5);
    }
    reader.compact(first + 50).await.expect("compacted");
    let too_early = reader.watch_after(KeyRange::all(), first).next().await;
    assert!(matches!(too_early, Err(Error::Service(KvRefusal::Compacted))), "{too_early:?}");
}

/// Each value fills more than half of an answer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_range_is_read_at_one_revision() {
    let cluster = Cluster::start(frequent_checkpoints()).await;
    let client = cluster.client(0).await;
    let (keys, old) = ([&b"a/1"[..], b"a/2", b"a/3"], vec![b'x'; 600_000]);
    for key in keys {
        client.put(key, &old).await.expect("written");
    }
    let mut items = client.items(KeyRange::prefix(b"a/"));
    let mut found = vec![items.next().await.expect("read")];
    client.put(b"a/2", b"new").await.expect("written");
    client.delete(b"a/3").await.expect("deleted");
    for _ in 0..3 {
        found.push(items.next().await.expect("read"));
    }
    let expected = keys.map(|key| Some((key.into(), old.len()))).into_iter().chain([None]);
    let found = found.into_iter().map(|item| item.map(|item| (item.key, item.value.len())));
    assert!(found.eq(expected));
    let next = client.watch_after(KeyRange::all(), items.revision()).next().await;
    assert_eq!(next.expect("a change").key[..], *b"a/2");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_of_lease_live_as_long_as_their_client() {
    let cluster = Cluster::start(frequent_checkpoints()).await;
    let (owner, other) = (cluster.client(0).await, cluster.client(1).await);
    // A slow machine may renew too late. Then the test tries a longer lease.
    let mut ttl = Duration::from_secs(2);
    let lease = loop {
        let lease = owner.grant(ttl).await.expect("granted");
        let written = lease.put(b"hosts/7", b"up").await;
        let is_renewed = tokio::time::timeout(2 * ttl, lease.lost()).await.is_err();
        let found = other.get(b"hosts/7").await.expect("read").found;
        if is_renewed && lease.is_held() {
            assert!(found.is_some(), "a held lease has lost its key: {written:?}");
            break lease;
        }
        ttl *= 2;
        assert!(ttl < TEST_TIMEOUT / 2, "no lease is renewed");
    };
    drop(lease);
    until("the key is deleted", async || {
        other.get(b"hosts/7").await.expect("read").found.is_none()
    })
    .await;
}

/// The client cannot know when the cluster has granted the lease, only that it was after the request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lease_time_counts_from_the_request() {
    let mut cluster = Cluster::create_files(frequent_checkpoints());
    let (client, ttl) = (cluster.client(0).await, Duration::from_secs(2));
    let mut grant = std::pin::pin!(client.grant(ttl));
    // The first wait makes the request, so the second one lies entirely after it.
    for time in [Duration::ZERO, ttl] {
        assert!(tokio::time::timeout(time, &mut grant).await.is_err(), "no replica runs");
    }
    for id in 0..4 {
        cluster.start_replica(id).await;
    }
    assert!(!grant.await.expect("granted").is_held());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiter_with_deleted_key_does_not_get_the_lock() {
    let cluster = Cluster::start(frequent_checkpoints()).await;
    let (holder, waiter) = (cluster.client(0).await, cluster.client(1).await);
    let lock = holder.lock(b"a", b"", TEST_TIMEOUT).await.expect("the lock");
    let mut queue = holder.watch_after(KeyRange::prefix(b"a/"), lock.token());
    let release = async {
        let entry = queue.next().await.expect("the key of the waiter");
        holder.delete(&entry.key).await.expect("deleted");
        lock.unlock().await.expect("released");
    };
    let both = async { tokio::join!(waiter.lock(b"a", b"", TEST_TIMEOUT), release) };
    let token = within("the waiter gives up", both).await.0.map(|lock| lock.token());
    assert!(matches!(token, Err(Error::Service(KvRefusal::NoLease { .. }))), "{token:?}");
}

/// Each holder must have a higher token, and no other holder beside it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lock_has_one_holder_at_a_time() {
    let cluster = Cluster::start(frequent_checkpoints()).await;
    let (holders, last) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
    let work = |client: KeyValueClient| {
        let (holders, last) = (Arc::clone(&holders), Arc::clone(&last));
        tokio::spawn(async move {
            for _ in 0..5 {
                let lock = client.lock(b"leader", b"x", TEST_TIMEOUT).await;
                let lock = lock.expect("the lock");
                assert_eq!(holders.fetch_add(1, Ordering::SeqCst), 0, "two holders");
                assert!(last.swap(lock.token(), Ordering::SeqCst) < lock.token());
                tokio::time::sleep(Duration::from_millis(5)).await;
                holders.fetch_sub(1, Ordering::SeqCst);
                lock.unlock().await.expect("released");
            }
        })
    };
    let clients = [cluster.client(0).await, cluster.client(1).await];
    let tasks = clients.iter().chain(&clients).map(|client| work(client.clone()));
    for task in tasks.collect::<Vec<_>>() {
        within("a holder", task).await.expect("no panic");
    }
}

/// Replica 2 answers clients falsely.
///
/// `QUORATE_SOAK=SECONDS` runs a soak test: 1,000 watches, 100 tasks that take a lock in turns, and every ten
/// seconds the primary stops for two seconds. The memory must not grow after the first quarter.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lying_replica_forges_no_change_and_no_lock() {
    let soak = std::env::var("QUORATE_SOAK").ok().map(|text| text.parse().expect("seconds"));
    let (seconds, watches_per_key, tasks) = soak.map_or((3, 3, 3), |seconds| (seconds, 100, 100));
    let builder = quorate::cluster::Cluster::builder().clients(12);
    let mut cluster = builder.byzantine(2, "client-liar").start().await.expect("a cluster");
    let client = async |id| {
        let access = cluster.access(id).expect("a client");
        KeyValueClient::new(Client::connect(access).await.expect("a configuration"))
    };
    let writer = client(0).await;
    let locker = client(1).await;
    // Replicas limit the processor time of each client. Watches must not use up that of the locks.
    let mut readers = Vec::new();
    for id in 2..2 + watches_per_key.min(10) {
        readers.push(client(id).await);
    }
    let mut watches = Vec::new();
    for index in 0..10 * watches_per_key {
        let key = index % 10;
        let keys = KeyRange::prefix(format!("{key}/").as_bytes());
        let mut changes = readers[index / 10 % 10].watch(keys).await.expect("a revision");
        watches.push(tokio::spawn(async move {
            let mut next = key as u64;
            while let Some(item) = changes.next().await.expect("a change").item {
                assert_eq!(item.value[..], *next.to_string().as_bytes(), "watch {index}");
                next += 10;
            }
            next
        }));
    }
    let begin = Instant::now();
    let end = begin + Duration::from_secs(seconds);
    let holders = Arc::new(AtomicU64::new(0));
    let locks: Vec<_> = (0..tasks)
        .map(|_| {
            let (client, holders) = (locker.clone(), Arc::clone(&holders));
            tokio::spawn(async move {
                while Instant::now() < end {
                    let lock =
                        client.lock(b"lock", b"", Duration::from_secs(10)).await.expect("a lock");
                    assert_eq!(holders.fetch_add(1, Ordering::SeqCst), 0, "two holders");
                    tokio::task::yield_now().await;
                    holders.fetch_sub(1, Ordering::SeqCst);
                    lock.unlock().await.expect("released");
                }
            })
        })
        .collect();
    let mut written = 0u64;
    let (mut stopped, mut next_stop, mut early_memory) =
        (None, begin + Duration::from_secs(10), None);
    // The last change of each key is its deletion.
    while written < 10 || Instant::now() < end {
        if soak.is_some() && Instant::now() >= next_stop {
            next_stop += match stopped.take() {
                Some(id) => {
                    cluster.start(id).await.expect("started");
                    Duration::from_secs(8)
                }
                None => {
                    let primary =
                        cluster.status(3).or(cluster.status(0)).expect("a status").primary;
                    // Replica 2 is the one that is faulty already.
                    let id = if primary == 2 { 3 } else { primary };
                    cluster.stop(id).await.expect("stopped");
                    stopped = Some(id);
                    Duration::from_secs(2)
                }
            };
            if early_memory.is_none() && Instant::now() > begin + (end - begin) / 4 {
                early_memory = Some(resident_memory());
            }
        }
        let key = format!("{}/x", written % 10);
        writer.put(key.as_bytes(), written.to_string().as_bytes()).await.expect("written");
        written += 1;
    }
    for key in 0..10 {
        writer.delete(format!("{key}/x").as_bytes()).await.expect("deleted");
    }
    for (index, watch) in watches.into_iter().enumerate() {
        let next = within("all changes", watch).await.expect("no panic");
        assert!((written..written + 10).contains(&next), "watch {index} ended before {next}");
    }
    for lock in locks {
        within("a lock", lock).await.expect("no panic");
    }
    if soak.is_some() {
        let (early, late) = (early_memory.expect("at least 20 seconds"), resident_memory());
        println!("{written} writes; memory: {early} KiB, later {late} KiB");
        assert!(late < early * 3 / 2, "memory grew from {early} to {late} KiB");
    }
    cluster.shutdown().await.expect("a regular end");
}

/// The memory of this process, in KiB.
fn resident_memory() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").expect("Linux");
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("a size");
    line.trim().trim_end_matches(" kB").parse().expect("a number")
}
