//! Clients of a running cluster: operations, reads, errors and sessions.

use crate::support::{Cluster, connect, frequent_checkpoints, until, within};
use quorate_client::{CasResult, Error, ReadMode};
use quorate_message::Parameters;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_writes_compares_lists_and_deletes() {
    let cluster = Cluster::start(Parameters::default()).await;
    let client = cluster.client(0).await;
    let first = client.put(b"a", b"1").await.expect("written");
    let second = client.put(b"a", b"2").await.expect("written");
    assert!(second.seq > first.seq);
    assert_eq!(second.revision, first.revision + 1);

    let swapped = client.compare_and_set(b"a", Some(b"2"), b"3").await.expect("compared");
    assert!(matches!(swapped, CasResult::Set(_)), "{swapped:?}");
    match client.compare_and_set(b"a", None, b"4").await.expect("compared") {
        CasResult::Mismatch { found, .. } => assert_eq!(value(found), Some(b"3".to_vec())),
        CasResult::Set(written) => panic!("{written:?}"),
    }

    client.put(b"b", b"x").await.expect("written");
    let listed = client.list(b"", None, 1, ReadMode::Quorum).await.expect("listed").found;
    assert_eq!(listed.items.len(), 1);
    let rest = client.list(b"", listed.next.as_deref(), 10, ReadMode::Ordered).await;
    let rest = rest.expect("listed").found;
    assert_eq!(rest.items.iter().map(|item| &*item.key).collect::<Vec<_>>(), [b"b"]);
    assert_eq!(rest.next, None);

    assert!(client.delete(b"b").await.expect("deleted").1);
    assert!(!client.delete(b"b").await.expect("deleted").1, "it did not exist any more");
    assert_eq!(value(client.get(b"b").await.expect("read").found), None);
}

/// A caller drops the futures of its writes. They are executed or not, and other callers are still
/// served.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropped_writes_disturb_no_other_caller() {
    const DROPPED: u32 = 400;
    let cluster = Cluster::start(Parameters::default()).await;
    let client = cluster.client(0).await;
    client.put(b"key", b"before").await.expect("written");
    for number in 0..DROPPED {
        let key = number.to_be_bytes();
        // The request is submitted before the future is dropped.
        tokio::select! {
            biased;
            written = client.put(&key, b"abandoned") => drop(written.expect("written")),
            () = std::future::ready(()) => {}
        }
    }
    client.put(b"key", b"after").await.expect("written");
    assert_eq!(value(client.get(b"key").await.expect("read").found), Some(b"after".to_vec()));
    let listed = client.list(b"", None, 1_000, ReadMode::Ordered).await.expect("listed").found;
    let mut abandoned = listed.items.iter().filter(|item| *item.key != *b"key");
    assert!(abandoned.all(|item| *item.value == *b"abandoned"));
}

/// K9
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_without_quorum_has_unknown_outcome_and_names_missing_replicas() {
    let mut cluster = Cluster::start(Parameters::default()).await;
    let client = cluster.client_with_short_timeout(0).await;
    // On a slow machine, the first writes may time out.
    while client.put(b"key", b"before").await.is_err() {}
    cluster.stop_replica(2).await;
    cluster.stop_replica(3).await;
    until("the error names the missing replicas", async || {
        match client.put(b"key", b"after").await {
            Err(Error::Unknown { missing, .. }) => missing.ids() == [2, 3],
            // The timeout came before the request was sent.
            Err(Error::NotSent { .. }) => false,
            other => panic!("no quorum, but no error: {other:?}"),
        }
    })
    .await;
    assert!(matches!(client.get(b"key").await, Err(Error::NoQuorum { .. })));

    cluster.start_replica(2).await;
    let client = cluster.client(1).await;
    client.put(b"other", b"1").await.expect("a quorum runs again");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_without_any_replica_is_reported_as_not_sent() {
    let cluster = Cluster::create_files(Parameters::default());
    let client = cluster.client_with_short_timeout(0).await;
    let Err(Error::NotSent { missing }) = client.put(b"key", b"value").await else {
        panic!("no replica runs");
    };
    assert_eq!(missing.ids(), [0, 1, 2, 3]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarted_client_continues_with_and_without_session_file() {
    let cluster = Cluster::start(Parameters::default()).await;
    for round in 0..4u8 {
        if round == 2 {
            let file = cluster.client_config(0).session;
            std::fs::remove_file(file).expect("the file exists");
        }
        let client = cluster.client(0).await;
        client.put(b"key", &[round]).await.expect("written");
        assert_eq!(value(client.get(b"key").await.expect("read").found), Some(vec![round]));
        client.close().await;
    }
}

/// K2, K3: the restored session file makes the client use numbers again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_with_old_session_file_takes_effect_after_its_submission() {
    let cluster = Cluster::start(frequent_checkpoints()).await;
    let file = cluster.client_config(0).session;
    let run = async |value: &[u8]| {
        let client = connect(cluster.client_builder(0)).await;
        let written = client.put(b"key", value).await.expect("written");
        client.close().await;
        written.seq
    };
    run(b"first").await;
    let copy = std::fs::read(&file).expect("the file exists");
    run(b"old").await;
    let other = cluster.client(1).await;
    let new = other.put(b"key", b"new").await.expect("written").seq;
    std::fs::write(&file, copy).expect("a writable disk");
    assert!(run(b"old").await > new);
    assert_eq!(value(other.get(b"key").await.expect("read").found), Some(b"old".to_vec()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn second_client_with_same_identity_is_refused() {
    let cluster = Cluster::start(Parameters::default()).await;
    let client = cluster.client(0).await;
    let builder = cluster.client_builder(0).session_lock_timeout(std::time::Duration::ZERO);
    let second = builder.connect().await;
    assert!(second.err().is_some_and(|error| error.to_string().contains("in use")));
    client.put(b"key", b"value").await.expect("the first is not disturbed");
}

/// Operations that are submitted at the same time share one signed request.
#[tokio::test(flavor = "multi_thread")]
async fn bundled_operations_get_their_own_results() {
    const OPERATIONS: usize = 300;
    let cluster = Cluster::start(frequent_checkpoints()).await;
    let client = cluster.client(0).await;
    let submit_all = |ordered: bool| {
        let client = client.clone();
        let mut tasks = tokio::task::JoinSet::new();
        for index in 0..OPERATIONS {
            let (client, key) = (client.clone(), format!("key-{index}"));
            tasks.spawn(async move {
                if ordered {
                    let got = client.get_as(key.as_bytes(), ReadMode::Ordered).await.expect("read");
                    let value = got.found.expect("the key exists").value;
                    assert_eq!(&*value, format!("value of {key}").as_bytes());
                } else {
                    let value = format!("value of {key}");
                    client.put(key.as_bytes(), value.as_bytes()).await.expect("written");
                }
            });
        }
        tasks
    };
    for ordered in [false, true] {
        let all = submit_all(ordered).join_all();
        within("all operations end", all).await;
    }
}

fn value(found: Option<quorate_kv::Item>) -> Option<Vec<u8>> {
    found.map(|found| found.value.to_vec())
}
