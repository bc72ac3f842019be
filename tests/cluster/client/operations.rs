//! Clients of a running cluster: operations, reads, and errors.

use crate::support::{Cluster, builder, frequent_checkpoints, until, within};
use quorate_client::{Action, Cause, Compare, Error, KeyRange};
use quorate_message::Parameters;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_writes_compares_lists_and_deletes() {
    let cluster = Cluster::start(Parameters::recommended()).await;
    let client = cluster.client(0).await;
    let first = client.put(b"a", b"1").await.expect("written");
    let second = client.put(b"a", b"2").await.expect("written");
    assert!(second.seq > first.seq);
    assert_eq!(second.revision, first.revision + 1);

    let swapped = client.compare_and_set(b"a", Some(b"2"), b"3").await.expect("compared");
    assert!(swapped.has_matched, "{swapped:?}");
    let mut refused = client.compare_and_set(b"a", None, b"4").await.expect("compared");
    assert!(!refused.has_matched, "{refused:?}");
    assert_eq!(value(refused.items.pop()), Some(b"3".to_vec()));

    let created = client.put(b"b", b"x").await.expect("written").revision;
    let mut before = client.items_at(KeyRange::all(), created - 1).await.expect("listed");
    let only = before.next().await.expect("listed").expect("the first key");
    assert_eq!(only.text(), Ok("3"));
    assert_eq!(only.writer, "client-0");
    assert_eq!(only.party.as_deref(), Some("admin-0"));
    assert_eq!(before.next().await, Ok(None));

    for (compare, holds) in [
        (Compare::created("b", created), true),
        (Compare::version("a", 3).different(), false),
        (Compare::version("a", 2).greater(), true),
        (Compare::value("a", "4").less(), true),
        (Compare::unchanged_since(KeyRange::all(), created), true),
        (Compare::unchanged_since(KeyRange::all(), created - 1), false),
    ] {
        let compared = client.txn().when(compare.clone()).commit().await.expect("compared");
        assert_eq!(compared.has_matched, holds, "{compare:?}");
    }

    assert_eq!(client.delete(b"b").await.expect("deleted").deleted, 1);
    assert_eq!(client.delete(b"b").await.expect("deleted").deleted, 0, "it did not exist any more");
    assert_eq!(value(client.get(b"b").await.expect("read")), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn strings_and_bytes_name_the_same_keys() {
    let cluster = Cluster::start(Parameters::recommended()).await;
    let client = cluster.client(0).await;
    // This compiles only if the futures are `Send`.
    let task = tokio::spawn(async move {
        client.put("a/price", 42.to_string()).await?;
        let unchanged = Compare::value(b"a/price", "42");
        client.txn().when(unchanged).then(Action::put("a/price", vec![43])).commit().await?;
        let first = client.items(KeyRange::prefix("a/")).await?.next().await?;
        assert_eq!(client.get("a/price").await?, first);
        Ok::<_, Error>(value(first))
    });
    assert_eq!(task.await.expect("no panic"), Ok(Some(vec![43])));
}

/// There are more callers than the session takes, so some wait in each queue of the client.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn each_caller_of_an_overloaded_client_gets_its_answer() {
    const CALLERS: u64 = 12_000;
    let mut cluster = Cluster::start(Parameters::recommended()).await;
    let call_all = async |client: quorate_client::KeyValueClient| {
        let mut callers = tokio::task::JoinSet::new();
        for number in 0..CALLERS {
            let client = client.clone();
            let key = number.to_be_bytes();
            callers.spawn(async move {
                if number % 4 == 0 {
                    client.get(&key).await.map(drop)
                } else {
                    client.put(&key, b"").await.map(drop)
                }
            });
        }
        within("all answers", callers.join_all()).await
    };
    let client = cluster.client(0).await;
    let before = client.revision().await.expect("a revision");
    assert!(call_all(client.clone()).await.iter().all(Result::is_ok));
    let after = client.revision().await.expect("a revision");
    assert_eq!(after - before, CALLERS / 4 * 3, "each write is executed once");

    let impatient = cluster.client_with_short_timeout(0).await;
    cluster.stop_replica(2).await;
    cluster.stop_replica(3).await;
    for answer in call_all(impatient).await {
        let error = answer.expect_err("there is no quorum");
        assert!(error.is_outage(), "{error}");
    }
}

/// A caller drops the futures of its writes. They are executed or not, and other callers are still
/// served.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropped_writes_disturb_no_other_caller() {
    const DROPPED: u32 = 400;
    let cluster = Cluster::start(Parameters::recommended()).await;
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
    assert_eq!(value(client.get(b"key").await.expect("read")), Some(b"after".to_vec()));
    let mut listed = client.items(KeyRange::all()).await.expect("listed");
    while let Some(item) = listed.next().await.expect("listed") {
        assert!(item.key == "key" || item.value == "abandoned", "{item:?}");
    }
}

/// K9
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_without_quorum_times_out_and_names_missing_replicas() {
    let mut cluster = Cluster::start(Parameters::recommended()).await;
    let client = cluster.client_with_short_timeout(0).await;
    // On a slow machine, the first writes may time out.
    while client.put(b"key", b"before").await.is_err() {}
    cluster.stop_replica(2).await;
    cluster.stop_replica(3).await;
    until("the error names the missing replicas", async || {
        match client.put(b"key", b"after").await {
            // Nothing is sent once the session is idle.
            Err(Error::Unknown { missing, .. } | Error::NotSent { missing }) => {
                missing.ids() == [2, 3]
            }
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
    let cluster = Cluster::create_files(Parameters::recommended());
    let client = cluster.client_with_short_timeout(0).await;
    let error = client.put(b"key", b"value").await.expect_err("no replica runs");
    // This is how `main` prints an error that it returns.
    let printed = format!("{:?}", Box::<dyn std::error::Error>::from(error.clone()));
    assert!(
        printed.contains("had no effect: not connected")
            && printed.contains("run 'quorate status'")
    );
    let Error::NotSent { missing } = error else { panic!("{error}") };
    assert_eq!(missing.ids(), [0, 1, 2, 3]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn history_without_a_quorum_fails_like_a_read() {
    let cluster = Cluster::create_files(Parameters::recommended());
    let client = cluster.client_with_short_timeout(0).await;
    let failed = tokio::join!(client.history("key"), client.history_with_receipt("key"));
    assert!(
        matches!(failed, (Err(Error::NoQuorum { .. }), Err(Error::NoQuorum { .. }))),
        "{failed:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn false_history_is_outvoted() {
    let builder = builder(Parameters::recommended()).byzantine(2, "client-deceiver");
    let cluster = Cluster::start_with(builder).await;
    let written = cluster.client(0).await.put("key", "1").await.expect("a quorum");
    let reader = cluster.client(1).await;
    // Only some of its lies are about the lines, so the reader must meet many.
    until("the reader has noticed ten lies", async || {
        let page = reader.history("key").await.expect("a quorum");
        let found = page.changes.iter().map(|change| (change.revision, change.cause));
        assert_eq!(Vec::from_iter(found), [(written.revision, Cause::Alone)]);
        reader.wrong_answers().await.get("replica-2").is_some_and(|lies| *lies >= 10)
    })
    .await;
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
            let client = client.clone();
            let key = format!("key-{index}");
            tasks.spawn(async move {
                if ordered {
                    let got = client.get_ordered(&key).await.expect("read");
                    let value = got.item.expect("the key exists").value;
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

fn value(found: Option<quorate_client::Item>) -> Option<Vec<u8>> {
    found.map(|found| found.value.to_vec())
}
