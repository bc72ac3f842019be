//! Watches, leases and locks on a real cluster.

use crate::support::{
    Cluster, ReplicaProcesses, TEST_TIMEOUT, frequent_checkpoints, replica_processes, status_of,
    until, within,
};
use futures_core::Stream;
use quorate_client::{Error, Item, KeyValueClient, Watch};
use quorate_config::ports;
use quorate_config::{InitOptions, Ports};
use quorate_kv::KvRefusal;
use quorate_message::Parameters;
use quorate_state::KeyRange;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// One client writes in bursts, and replica 0, the first primary, stops in between.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn watch_returns_each_change_once_and_in_order() {
    let mut cluster = Cluster::start(frequent_checkpoints()).await;
    let writer = cluster.client(0).await;
    let reader = cluster.client(1).await;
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
        let event = within("a past change", next_of_stream(&mut again))
            .await
            .expect("no end")
            .expect("a change");
        assert_eq!(event.item.expect("a value").value[..], number.to_be_bytes());
        assert_eq!(event.writer.as_deref(), Some("client-0"));
    }
    reader.compact(first + 50).await.expect("compacted");
    let mut too_early = reader.watch_after(KeyRange::all(), first);
    let refused = next_of_stream(&mut too_early).await;
    assert_eq!(refused, Some(Err(Error::Refused(KvRefusal::Compacted))));
    assert_eq!(next_of_stream(&mut too_early).await, None, "the stream ends with its error");
}

/// Each value fills more than half of an answer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_range_is_read_at_one_revision() {
    let cluster = Cluster::start(frequent_checkpoints()).await;
    let client = cluster.client(0).await;
    let keys = [&b"a/1"[..], b"a/2", b"a/3"];
    let old = vec![b'x'; 600_000];
    for key in keys {
        client.put(key, &old).await.expect("written");
    }
    let mut items = client.items(KeyRange::prefix(b"a/")).await.expect("the first page");
    let mut found = vec![items.next().await.expect("read")];
    client.put(b"a/2", b"new").await.expect("written");
    client.delete(b"a/3").await.expect("deleted");
    for _ in 0..3 {
        found.push(next_of_stream(&mut items).await.transpose().expect("read"));
    }
    let expected = keys.map(|key| Some((key.into(), old.len()))).into_iter().chain([None]);
    let found = found.into_iter().map(|item| item.map(|item| (item.key, item.value.len())));
    assert!(found.eq(expected));
    let next = client.watch_after(KeyRange::all(), items.revision()).next().await;
    assert_eq!(next.expect("a change").key[..], *b"a/2");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn keys_of_lease_live_as_long_as_their_client() {
    let cluster = Cluster::start(frequent_checkpoints()).await;
    let owner = cluster.client(0).await;
    let other = cluster.client(1).await;
    // A slow machine may renew too late. Then the test tries a longer lease.
    let mut ttl = Duration::from_secs(2);
    let lease = loop {
        let lease = owner.grant(ttl).await.expect("granted");
        let written = lease.put(b"hosts/7", b"up").await;
        let is_renewed = tokio::time::timeout(2 * ttl, lease.lost()).await.is_err();
        let found = other.get(b"hosts/7").await.expect("read");
        if is_renewed && lease.is_held() {
            assert!(found.is_some(), "a held lease has lost its key: {written:?}");
            break lease;
        }
        ttl *= 2;
        assert!(ttl < TEST_TIMEOUT / 2, "no lease is renewed");
    };
    drop(lease);
    until("the key is deleted", async || other.get(b"hosts/7").await.expect("read").is_none())
        .await;
}

/// The client cannot know when the cluster has granted the lease, only that it was after the
/// request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lease_time_counts_from_the_request() {
    let mut cluster = Cluster::create_files(frequent_checkpoints());
    let client = cluster.client(0).await;
    let ttl = Duration::from_secs(2);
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
    let holder = cluster.client(0).await;
    let waiter = cluster.client(1).await;
    let lock = holder.lock(b"a", b"", TEST_TIMEOUT).await.expect("the lock");
    let mut queue = holder.watch_after(KeyRange::prefix(b"a/"), lock.token());
    let release = async {
        let entry = queue.next().await.expect("the key of the waiter");
        holder.delete(&entry.key).await.expect("deleted");
        lock.unlock().await.expect("released");
    };
    let both = async { tokio::join!(waiter.lock(b"a", b"", TEST_TIMEOUT), release) };
    let token = within("the waiter gives up", both).await.0.map(|lock| lock.token());
    assert!(matches!(token, Err(Error::Refused(KvRefusal::NoLease { .. }))), "{token:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holder_with_deleted_key_has_lost_the_lock() {
    let cluster = Cluster::start(frequent_checkpoints()).await;
    let client = cluster.client(0).await;
    let lock = client.lock(b"a", b"", TEST_TIMEOUT).await.expect("the lock");
    let mut lost = std::pin::pin!(lock.lost());
    tokio::select! {
        () = &mut lost => panic!("the holder may change its value"),
        written = lock.lease().put(lock.key(), b"new") => drop(written.expect("written")),
    }
    client.delete(lock.key()).await.expect("deleted");
    within("the holder notices the loss", lost).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holder_that_overwrites_its_key_without_the_lease_keeps_the_lock_until_it_unlocks() {
    let cluster = Cluster::start(frequent_checkpoints()).await;
    let client = cluster.client(0).await;
    let lock = client.lock(b"a", b"", TEST_TIMEOUT).await.expect("the lock");
    client.put(lock.key(), b"host-1").await.expect("written");

    let mut next = std::pin::pin!(client.lock(b"a", b"", TEST_TIMEOUT));
    let early = tokio::time::timeout(Duration::from_millis(500), &mut next).await;
    assert!(early.is_err(), "two holders");
    let leader = client.election("a").leader().await.expect("read").item.expect("a leader");
    assert_eq!(leader.created, lock.token());
    lock.unlock().await.expect("released");
    within("the next client gets the lock", next).await.expect("the lock");
}

/// Each holder must have a higher token, and no other holder beside it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn lock_has_one_holder_at_a_time() {
    let cluster = Cluster::start(frequent_checkpoints()).await;
    let holders = Arc::new(AtomicU64::new(0));
    let last = Arc::new(AtomicU64::new(0));
    let work = |client: KeyValueClient| {
        let holders = Arc::clone(&holders);
        let last = Arc::clone(&last);
        tokio::spawn(async move {
            for _ in 0..5 {
                let lock = client.lock(b"leader", b"x", TEST_TIMEOUT).await.expect("the lock");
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

/// The replica that forges events and other results.
const DECEIVER: u16 = 2;

/// `QUORATE_SOAK=SECONDS` runs a soak test: 1,000 watches, 100 locks with two contenders each, and
/// the primary is killed every ten seconds. The memory of the replicas must not grow after the
/// first quarter.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn lying_replica_forges_no_change_and_no_lock() {
    let soak = std::env::var("QUORATE_SOAK").ok().map(|text| text.parse().expect("seconds"));
    let (readers, watches_each, locks) = if soak.is_some() { (10, 100, 100) } else { (3, 10, 2) };
    let ttl = if soak.is_some() { Duration::from_secs(30) } else { TEST_TIMEOUT };
    // The history reaches its limit early, and still covers a view change.
    let parameters = Parameters { history_bytes: 8 << 20, ..Parameters::recommended() };
    let ports = Ports::Given(ports::free(4));
    let options = InitOptions { ports, clients: 13, parameters, ..InitOptions::default() };
    let cluster = Cluster::create_files_with(options);
    let mut processes = replica_processes(&cluster);
    processes.make_byzantine(DECEIVER, "client-deceiver");
    processes.start_all();

    // Replicas limit the CPU time of each client. Watches must not use up that of the locks.
    let mut watches = JoinSet::new();
    let mut contenders = JoinSet::new();
    for id in 3..3 + readers {
        let reader = cluster.client(id).await;
        for key in (0..10).cycle().take(watches_each) {
            let keys = KeyRange::prefix(format!("{key}/").as_bytes());
            watches.spawn(check_numbers(reader.watch(keys).await.expect("a revision"), key));
        }
    }
    let is_over = Arc::new(AtomicBool::new(false));
    let lockers = [cluster.client(1).await, cluster.client(2).await];
    for lock in 0..locks {
        contenders.spawn(contend(lockers.clone(), format!("lock-{lock}"), ttl, is_over.clone()));
    }
    let writer = tokio::spawn(write_numbers(cluster.client(0).await, is_over.clone()));
    if let Some(seconds) = soak {
        kill_primaries(&mut processes, Duration::from_secs(seconds)).await;
    }
    is_over.store(true, Ordering::SeqCst);
    let written = within("all writes", writer).await.expect("no panic");
    for next in within("all changes", watches.join_all()).await {
        assert!((written..written + 10).contains(&next), "a watch ended before {next}");
    }
    let turns: u64 = within("all locks", contenders.join_all()).await.iter().sum();
    println!("{written} writes, {turns} locks taken");
    processes.require_alive(DECEIVER).expect("the replica runs");
}

/// Waits for the next item through the `Stream` trait, not through the type's own `next`.
async fn next_of_stream<S: Stream + Unpin>(stream: &mut S) -> Option<S::Item> {
    poll_fn(|context| Pin::new(&mut *stream).poll_next(context)).await
}

/// Writes rising numbers to ten keys in turn, and finally deletes the keys. Returns the number of
/// writes.
async fn write_numbers(client: KeyValueClient, is_over: Arc<AtomicBool>) -> u64 {
    let mut written = 0u64;
    while written < 50 || !is_over.load(Ordering::SeqCst) {
        let key = format!("{}/x", written % 10);
        client.put(key.as_bytes(), written.to_string().as_bytes()).await.expect("written");
        written += 1;
    }
    for key in 0..10 {
        client.delete(format!("{key}/x").as_bytes()).await.expect("deleted");
    }
    written
}

/// Expects every tenth number until the key is deleted. Returns the first number that did not come.
async fn check_numbers(mut changes: Watch, mut next: u64) -> u64 {
    while let Some(item) = changes.next().await.expect("a change").item {
        assert_eq!(item.value[..], *next.to_string().as_bytes());
        next += 10;
    }
    next
}

/// Lets two clients take one lock in turns. Returns the number of turns.
async fn contend(
    clients: [KeyValueClient; 2],
    name: String,
    ttl: Duration,
    is_over: Arc<AtomicBool>,
) -> u64 {
    let is_held = AtomicBool::new(false);
    let token = AtomicU64::new(0);
    let take_turns = async |client: KeyValueClient| {
        let mut turns = 0;
        while turns < 2 || !is_over.load(Ordering::SeqCst) {
            let lock = client.lock(name.as_bytes(), b"", ttl).await.expect("the lock");
            assert!(!is_held.swap(true, Ordering::SeqCst), "{name} has two holders");
            assert!(token.swap(lock.token(), Ordering::SeqCst) < lock.token(), "token of {name}");
            tokio::time::sleep(Duration::from_millis(500)).await;
            is_held.store(false, Ordering::SeqCst);
            lock.unlock().await.expect("released");
            turns += 1;
        }
        turns
    };
    let [first, second] = clients;
    let (first, second) = tokio::join!(take_turns(first), take_turns(second));
    first + second
}

/// Kills the primary every ten seconds, and checks the memory of the largest replica.
async fn kill_primaries(processes: &mut ReplicaProcesses, time: Duration) {
    let begin = Instant::now();
    let mut memory = Vec::new();
    let mut rounds = tokio::time::interval(Duration::from_secs(10));
    rounds.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    rounds.tick().await;
    while begin.elapsed() < time {
        rounds.tick().await;
        processes.require_all_alive();
        let sizes = processes.ids().filter_map(|id| processes.process(id)).map(resident_memory);
        memory.push(sizes.max().expect("four replicas"));
        let mut primary = status_of(processes, DECEIVER).await.primary;
        if primary == DECEIVER {
            // Restarts would hide a leak. So this process stays, and its successor is killed.
            processes.pause(DECEIVER);
            until("another primary", async || {
                let status = status_of(processes, 3).await;
                primary = status.primary;
                status.active && primary != DECEIVER
            })
            .await;
            processes.resume(DECEIVER);
        }
        processes.kill(primary);
        tokio::time::sleep(Duration::from_secs(3)).await;
        processes.start(primary).expect("the replica starts");
    }
    println!("{} kills; KiB of the largest replica before each: {memory:?}", memory.len());
    let early = memory[memory.len() / 4];
    let late = memory[memory.len() - 1];
    assert!(late < early * 3 / 2, "memory grew from {early} to {late} KiB");
}

/// The memory of a process, in KiB.
fn resident_memory(process: u32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{process}/status")).expect("Linux");
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("it runs");
    line.trim().trim_end_matches(" kB").parse().expect("a number")
}

#[tokio::test]
async fn closing_a_client_releases_its_locks_whether_they_are_held_or_dropped() {
    const HOUR: Duration = Duration::from_secs(3_600);
    let cluster = Cluster::start(frequent_checkpoints()).await;
    let client = cluster.client(0).await;
    let held = client.lock("held", "", HOUR).await.expect("the lock");
    drop(client.lock("dropped", "", HOUR).await.expect("the lock"));
    // A leader campaigns again as soon as it has lost its lock.
    let leader = client.clone();
    let mut leading = client.lock("led", "", HOUR).await;
    tokio::spawn(async move {
        while let Ok(lock) = leading {
            lock.lost().await;
            leading = leader.lock("led", "", HOUR).await;
        }
    });
    client.close().await;
    assert!(!held.lease().is_held(), "another task must not go on using the lock");

    let next = cluster.client(1).await;
    for name in ["held", "dropped", "led"] {
        within("the next client gets the lock", next.lock(name, "", HOUR)).await.expect("the lock");
    }
}

/// A watch from the revision of a read must neither miss a change, nor repeat one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_continues_exactly_where_a_read_has_ended() {
    let cluster = Cluster::start(frequent_checkpoints()).await;
    let writer = cluster.client(0).await;
    let reader = cluster.client(1).await;
    let count = async {
        for number in 1_u64.. {
            writer.put("count", number.to_string()).await.expect("written");
            writer.put("other", "").await.expect("written");
        }
    };
    let number = |item: Option<Item>| item.map_or(0, |item| item.version);
    let check = async {
        for round in 0..12 {
            let keys = KeyRange::single("count");
            let (item, revision) = match round % 3 {
                0 => reader
                    .get_with_revision("count")
                    .await
                    .map(|found| (found.item, found.revision)),
                1 => reader.get_ordered("count").await.map(|found| (found.item, found.revision)),
                _ => {
                    let mut items = reader.items(keys.clone()).await.expect("listed");
                    items.next().await.map(|item| (item, items.revision()))
                }
            }
            .expect("read");
            let next = reader.watch_after(keys, revision).next().await.expect("a change");
            assert_eq!(number(next.item), number(item) + 1);
        }
    };
    tokio::select! {
        () = count => unreachable!("it counts for ever"),
        () = within("the reads", check) => {}
    }
}
