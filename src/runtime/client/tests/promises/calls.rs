//! Reads and writes, which end by themselves.

use super::*;
use crate::tests::scripted::{KEYS, LATEST};
use crate::{Action, ChangeRequest, Compare, Edit, Found, History, Receipted, Written};
use quorate_kv::{ConsentOperation, KvResult};
use tokio::time::Instant;

#[test]
fn reads_return_the_truth_of_some_moment_during_the_call() {
    explore(read, 100, false);
}

#[test]
fn writes_happen_at_most_once_and_their_callers_learn_of_it() {
    explore(write, 80, false);
}

#[test]
#[ignore = "slow without optimization"]
fn further_reads_and_writes_keep_their_promises() {
    explore(read, 100, true);
    explore(write, 80, true);
}

#[test]
fn plain_get_takes_one_round_trip_once_the_writer_is_known() {
    let get_twice = async |scene: &Scene| {
        for _ in 0..2 {
            scene.read("get", scene.client.get("a/1")).await.flatten().expect("the key exists");
        }
    };
    assert_eq!(run(get_twice, 0, Plan::default()), 3);
}

fn result_of<T>(receipted: Result<Receipted<T>, Error>) -> Result<T, Error> {
    receipted?.result
}

async fn read(scene: &Scene) {
    let client = &scene.client;
    let key = scene.one_of(&["a/1", "a/1", "a/2", "a/3", "b/2", "c"]);
    let during = || LATEST..=scene.revision();
    let check = |found| {
        let Some(Found { item, revision }) = found else { return };
        assert!(during().contains(&revision), "revision {revision} is not of this call");
        assert_eq!(item, scene.item_at(key, revision));
    };
    match scene.below(12) {
        0 => {
            let Some(item) = read_latest(scene, client.get(key)).await else { return };
            assert!(during().any(|revision| item == scene.item_at(key, revision)), "{item:?}");
        }
        1 | 2 => check(read_latest(scene, client.get_with_revision(key)).await),
        3 => check(read_ordered(scene, client.get_ordered(key)).await),
        4 => {
            let get = async { result_of(client.get_with_receipt(key).await) };
            check(read_ordered(scene, get).await);
        }
        5 => {
            let revision = scene.below(LATEST + 2);
            let Some(item) = scene.read("get_at", client.get_at(key, revision)).await else {
                return;
            };
            assert_eq!(item, scene.item_at(key, revision.max(1)));
        }
        6 => {
            let Some(revision) = read_latest(scene, client.revision()).await else { return };
            assert!(during().contains(&revision));
        }
        7 | 8 => {
            let name = scene.one_of(&["held", "free"]);
            scene.cluster.write_for_other(KvOperation::put(b"held/1", b"later, but sorted first"));
            let election = client.election(name);
            let Some(Found { item, revision }) = read_latest(scene, election.leader()).await else {
                return;
            };
            assert!(revision > LATEST && during().contains(&revision));
            assert_eq!(
                item,
                scene.cluster.store().queue_at(name.as_bytes(), revision).first().map(named)
            );
        }
        9 => read_history(scene, key).await,
        10 => {
            let number = scene.below(5);
            let Some(request) = scene.read("change_request", client.change_request(number)).await
            else {
                return;
            };
            assert!(request.number == number && request.edits.len() == 1, "{request:?}");
        }
        _ => {
            assert!(client.wrong_answers().await.is_empty());
            let Some(party) = scene.read("party", client.party()).await else { return };
            assert_eq!(party.as_deref(), Some("acme"));
        }
    }
}

/// A read of the latest data names no revision, so no compaction may fail it.
async fn read_latest<T>(
    scene: &Scene,
    method: impl Future<Output = Result<T, Error>>,
) -> Option<T> {
    let result = scene.call("a read of the latest data", method).await?;
    let check = |error: &Error| {
        assert_ne!(*error, COMPACTED);
        scene.check_error_of_read(error);
    };
    result.inspect_err(check).ok()
}

/// Only a read that is really ordered settles an unknown outcome.
async fn read_ordered<T>(
    scene: &Scene,
    method: impl Future<Output = Result<T, Error>>,
) -> Option<T> {
    let found = read_latest(scene, method).await?;
    assert!(scene.cluster.record().has_ordered, "the read was not ordered");
    Some(found)
}

async fn read_history(scene: &Scene, key: &str) {
    let client = &scene.client;
    let until = scene.one_of(&[0, 0, 5, LATEST]);
    let history = async {
        match scene.below(2) {
            _ if until > 0 => client.history_until(key, until).await,
            0 => client.history(key).await,
            _ => result_of(client.history_with_receipt(key).await),
        }
    };
    let Some(history) = scene.read("history", history).await else { return };
    let History { revision, present_revision, changes, gaps, .. } = history;
    assert_eq!(present_revision, scene.item_at(key, revision).map(|item| item.modified));

    let last = if until == 0 { revision } else { until };
    assert!(changes.iter().all(|change| change.revision <= last), "{changes:?}");
    let events = scene.cluster.store().events_after(&KeyRange::single(key), 0);
    for event in events.iter().filter(|event| event.revision <= last) {
        match changes.iter().find(|change| change.revision == event.revision) {
            Some(change) => assert_eq!(change.is_deleted, event.item.is_none()),
            None => assert!(gaps.iter().any(|gap| gap.contains(&event.revision)), "{event:?}"),
        }
    }
}

async fn write(scene: &Scene) {
    let client = &scene.client;
    let key = scene.one_of(&KEYS);
    match scene.below(10) {
        0 => {
            let Some((_, written)) = write_once(scene, client.put(key, "new")).await else {
                return;
            };
            assert!(written.has_matched && has_written(scene, key, &written));
        }
        1 => {
            let Some((before, written)) = write_once(scene, client.delete(key)).await else {
                return;
            };
            assert_eq!(written.deleted, u64::from(scene.item_at(key, before).is_some()));
            assert_eq!(scene.item_at(key, written.revision), None);
        }
        2 | 3 => {
            let expected = scene.one_of(&[None, Some(&b"old"[..]), Some(b"other")]);
            let set = client.compare_and_set(key, expected, "new");
            let Some((before, written)) = write_once(scene, set).await else { return };
            let current = scene.item_at(key, before);
            let holds = current.as_ref().map(|item| &item.value[..]) == expected;
            check_conditional_write(scene, key, holds, current, &written);
        }
        4..=6 => commit(scene, key).await,
        7 => {
            let revision = scene.below(LATEST + 2);
            let began = Instant::now();
            let Some(_) = write_once(scene, client.compact(revision)).await else { return };
            assert!(scene.cluster.store().content().compacted >= revision);
            let (sent, operation) = scene.cluster.record().sent[0].clone();
            assert_eq!(operation, KvOperation::Compact(revision));
            assert!(sent - began >= Duration::from_millis(200), "the watches get no time");
        }
        _ => consent(scene).await,
    }
}

/// Returns the revision before the write, and the method's result, if it succeeds.
async fn write_once<T>(
    scene: &Scene,
    method: impl Future<Output = Result<T, Error>>,
) -> Option<(u64, T)> {
    let result = scene.call("a write", method).await;
    scene.cluster.heal(QUIET).await;
    let record = scene.cluster.record();
    assert!(record.sent.len() <= 1, "the write is repeated");
    let execution = record.executed.first();
    let is_reported = execution.is_some_and(|execution| {
        execution.is_reported && matches!(execution.result, KvResult::Done { .. })
    });
    match result? {
        Ok(written) => {
            assert!(is_reported, "the write has no result, but succeeds");
            Some((execution?.before, written))
        }
        Err(error) => {
            assert!(!is_reported, "the result of a write is lost: {error}");
            assert!(
                record.failures.contains(&error) || record.refusals.contains(&error),
                "{error}"
            );
            assert!(error.may_have_taken_effect() || record.effects.is_empty(), "{error}");
            None
        }
    }
}

fn has_written(scene: &Scene, key: &str, written: &Written) -> bool {
    let item = scene.item_at(key, written.revision);
    item.is_some_and(|item| item.value == "new" && item.modified == written.revision)
}

/// The write sets the key if its condition holds, and otherwise reads it.
fn check_conditional_write(
    scene: &Scene,
    key: &str,
    holds: bool,
    current: Option<Item>,
    written: &Written,
) {
    assert_eq!(written.has_matched, holds);
    assert_eq!(has_written(scene, key, written), holds);
    let mut expected = Vec::from_iter(current.filter(|_| !holds));

    // The result matters more than the names in it.
    if let Some(item) = expected.first_mut()
        && written.items.first().is_some_and(|found| found.party.is_none())
        && !scene.cluster.record().failures.is_empty()
    {
        item.writer = format!("#{}", u8::from(item.writer == "dune"));
        item.party = None;
    }
    assert_eq!(written.items, expected);
}

async fn commit(scene: &Scene, key: &str) {
    type Holds = fn(Option<&Item>, u64) -> bool;
    let number = scene.one_of(&[0, 1, 2, 4, 5]);
    let conditions: [(Compare, Holds); 10] = [
        (Compare::exists(key), |item, _| item.is_some()),
        (Compare::absent(key), |item, _| item.is_none()),
        (Compare::value(key, "old"), |item, _| item.is_some_and(|item| item.value == "old")),
        (Compare::modified(key, number), |item, number| {
            item.map_or(0, |item| item.modified) == number
        }),
        (Compare::created(key, number), |item, number| {
            item.map_or(0, |item| item.created) == number
        }),
        (Compare::version(key, number).different(), |item, number| {
            item.map_or(0, |item| item.version) != number
        }),
        (Compare::modified(key, number).greater(), |item, number| {
            item.map_or(0, |item| item.modified) > number
        }),
        (Compare::created(key, number).less(), |item, number| {
            item.map_or(0, |item| item.created) < number
        }),
        (Compare::lease(key, number), |item, number| {
            item.and_then(|item| item.lease).unwrap_or(0) == number
        }),
        (Compare::unchanged_since(KeyRange::single(key), number), |item, number| {
            item.is_none_or(|item| item.modified <= number)
        }),
    ];
    let (compare, holds) = scene.one_of(&conditions);
    let others = KeyRange::between("a/2", "a/3");
    let txn = scene.client.txn().when(compare).otherwise(Action::get(key));
    let txn = txn
        .then(Action::put(key, "new"))
        .then(Action::delete_all(others.clone()))
        .then(Action::delete("b/2"));
    let commit = async {
        match scene.below(2) {
            0 => txn.commit().await,
            _ => result_of(txn.commit_with_receipt().await),
        }
    };
    let Some((before, written)) = write_once(scene, commit).await else { return };
    let current = scene.item_at(key, before);
    let holds = holds(current.as_ref(), number);
    check_conditional_write(scene, key, holds, current, &written);
    let existed = scene.items_at(&others, before).len() + scene.item_at("b/2", before).iter().len();
    assert_eq!(written.deleted, if holds { existed as u64 } else { 0 });
}

async fn consent(scene: &Scene) {
    let client = &scene.client;
    let number = scene.one_of(&[2, 2, 3, 9]);
    let replaces = scene.one_of(&[0, LATEST]);
    let edit = raw::Edit { replaces: Some(replaces), ..raw::Edit::put("joint/a", "new") };
    let operation = scene.one_of(&[
        ConsentOperation::Propose(vec![edit].into()),
        ConsentOperation::Approve(number),
        ConsentOperation::Withdraw(number),
    ]);
    let decide = async {
        match (&operation, scene.below(2)) {
            (ConsentOperation::Approve(_), 0) => client.approve(number).await,
            (ConsentOperation::Approve(_), _) => {
                result_of(client.approve_with_receipt(number).await)
            }
            (ConsentOperation::Withdraw(_), _) => client.withdraw(number).await,
            _ => client.request_change([Edit::put("joint/a", "new").replacing(replaces)]).await,
        }
    };
    let Some((_, request)) = write_once(scene, decide).await else { return };
    let ChangeRequest { consents, withdrawn, executed_at, edits, .. } = request;
    let parties =
        if matches!(operation, ConsentOperation::Withdraw(_)) { withdrawn } else { consents };
    assert_eq!(scene.cluster.record().executed[0].operation, KvOperation::Consent(operation));
    let is_ours = parties.contains(&"acme".to_owned());
    assert!(is_ours || !scene.plan.writes.is_empty(), "{parties:?}");
    if let Some(revision) = executed_at {
        assert_eq!(scene.item_at(&edits[0].key, revision).map(|item| item.value), edits[0].value);
    }
}
