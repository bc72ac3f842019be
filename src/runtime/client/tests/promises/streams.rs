//! Lists and watches, which must lose nothing if their caller stops waiting.

use super::*;
use crate::tests::scripted::LATEST;
use crate::{Event, Refusal, Watch};
use futures_core::Stream;
use quorate_kv::{Block, ConsentOperation};
use std::collections::BTreeSet;
use std::future::poll_fn;
use std::pin::Pin;

#[test]
fn list_returns_each_key_of_one_revision_once() {
    explore(list, 40, false);
}

#[test]
fn watch_returns_each_change_once_and_in_order() {
    explore(watch_keys, 80, false);
}

#[test]
fn each_waiting_change_request_is_reported_once() {
    explore(list_requests, 8, false);
    explore(watch_requests, 20, false);
}

#[test]
#[ignore = "slow without optimization"]
fn further_lists_and_watches_keep_their_promises() {
    explore(list, 40, true);
    explore(watch_keys, 80, true);
    explore(list_requests, 8, true);
    explore(watch_requests, 20, true);
}

fn any_keys(scene: &Scene) -> KeyRange {
    scene.one_of(&[
        KeyRange::all(),
        KeyRange::prefix("a/"),
        KeyRange::between("a/2", "c"),
        KeyRange::single("a/1"),
    ])
}

async fn next_of<S: Stream + Unpin>(stream: &mut S) -> Option<S::Item> {
    poll_fn(|context| Pin::new(&mut *stream).poll_next(context)).await
}

async fn list(scene: &Scene) {
    let keys = any_keys(scene);
    let at = scene.one_of(&[None, None, None, Some(0), Some(5), Some(LATEST)]);
    let opened = match at {
        None => scene.call("items", scene.client.items(keys.clone())).await,
        Some(revision) => {
            scene.call("items_at", scene.client.items_at(keys.clone(), revision)).await
        }
    };
    let mut items = match opened {
        Some(Ok(items)) => items,
        Some(Err(error)) => {
            assert!(at.is_some() || error != COMPACTED, "a list of the latest keys can't begin");
            return scene.check_error_of_read(&error);
        }
        None => return,
    };
    let revision = items.revision();
    assert!(at.map_or((LATEST..=scene.revision()).contains(&revision), |at| at == revision));

    let is_stream = scene.below(3) == 0;
    let mut listed = Vec::new();
    loop {
        let next = async {
            if is_stream { next_of(&mut items).await.transpose() } else { items.next().await }
        };
        match scene.call("next", next).await {
            Some(Ok(Some(item))) => listed.push(item),
            Some(Ok(None)) => break,
            Some(Err(error)) => {
                scene.check_error_of_read(&error);
                if is_stream {
                    return assert!(next_of(&mut items).await.is_none(), "the stream goes on");
                }
                if error == COMPACTED {
                    return;
                }
            }
            None => {}
        }
        assert_eq!(items.revision(), revision);
        assert!(scene.items_at(&keys, revision).starts_with(&listed), "{listed:?}");
    }
    assert_eq!(listed, scene.items_at(&keys, revision));
}

fn named_event(event: &raw::Event) -> Event {
    Event {
        key: event.key.to_vec().into(),
        item: event.item.as_ref().map(named),
        revision: event.revision,
        writer: event.writer.map(name_of),
        party: event.writer.map(name_of),
    }
}

async fn start_watch(scene: &Scene, keys: &KeyRange) -> Option<Watch> {
    let watch = if scene.below(2) == 0 {
        let watch = scene.read("watch", scene.client.watch(keys.clone())).await?;
        assert!((LATEST..=scene.revision()).contains(&watch.revision()));
        watch
    } else {
        let after = scene.one_of(&[1, 3, 3, 5, LATEST, LATEST + 1]);
        let watch = scene.client.watch_after(keys.clone(), after);
        assert_eq!(watch.revision(), after);
        watch
    };
    Some(if scene.below(4) == 0 { watch.following_revisions() } else { watch })
}

/// Changes several keys in one revision, which small pages then split.
fn change_keys(scene: &Scene) {
    let keys = ["a/1", "a/2", "a/3", "b/1", "z"].into_iter().filter(|_| scene.below(3) > 0);
    let change = |key| {
        if scene.below(4) == 0 {
            raw::Action::delete(key)
        } else {
            raw::Action::put(key, "changed")
        }
    };
    let block = Block { then: keys.map(change).collect(), ..Block::default() };
    scene.cluster.write_for_other(KvOperation::Txn(vec![block].into()));
}

async fn watch_keys(scene: &Scene) {
    let keys = any_keys(scene);
    let Some(mut watch) = start_watch(scene, &keys).await else { return };
    let after = watch.revision();
    let truth =
        || Vec::from_iter(scene.cluster.store().events_after(&keys, after).iter().map(named_event));
    let is_stream = scene.below(3) == 0;
    let mut returned = Vec::new();
    let mut rounds = 0..2;
    loop {
        let next = async {
            if is_stream {
                next_of(&mut watch).await.expect("it has not failed")
            } else {
                watch.next().await
            }
        };
        match scene.wait("next", next).await {
            End::Returned(Ok(event)) => returned.push(event),
            End::Returned(Err(error)) => {
                scene.check_final_error(&error);
                assert!(!matches!(error.refusal(), Some(Refusal::RateLimited(_))), "{error}");
                return assert!(!is_stream || next_of(&mut watch).await.is_none());
            }
            End::HungUp => {}
            End::Waiting => {
                assert_eq!(returned, truth(), "the watch withholds events");
                if rounds.next().is_none() {
                    return;
                }
                (0..=scene.below(2)).for_each(|_| change_keys(scene));
            }
        }

        // An application resumes after the watch's revision, so every event up to that revision
        // must have been returned.
        let truth = truth();
        assert!(truth.starts_with(&returned), "{returned:?}");
        let end =
            truth.get(returned.len()).map_or(scene.revision().max(after), |next| next.revision - 1);
        let first = returned.last().map_or(after, |last| last.revision - 1);
        assert!((first..=end).contains(&watch.revision()), "it is at {}", watch.revision());
    }
}

async fn list_requests(scene: &Scene) {
    let Some(mut requests) = scene.read("change_requests", scene.client.change_requests()).await
    else {
        return;
    };
    let mut numbers = Vec::new();
    loop {
        match scene.read("next", requests.next()).await {
            Some(Some(request)) => {
                assert_eq!(request.edits.len(), 1);
                numbers.push(request.number);
            }
            Some(None) => return assert_eq!(numbers, [1, 2, 3]),
            None => {}
        }
    }
}

async fn watch_requests(scene: &Scene) {
    let waiting = || {
        let requests = scene.cluster.store().content().requests.into_iter();
        let awaits_us = |request: &raw::ChangeRequest| {
            request.awaited().iter().any(|party| party.as_str() == "acme")
        };
        BTreeSet::from_iter(requests.filter(awaits_us).map(|request| request.number))
    };
    let propose = |key: &str| {
        let edits = vec![raw::Edit::put(key, "proposed")].into();
        scene.cluster.write_for_other(KvOperation::Consent(ConsentOperation::Propose(edits)));
    };
    ["trio/a", "trio/b", "trio/c"].into_iter().for_each(propose);
    let Some(watch) = scene.read("watch", scene.client.watch_change_requests()).await else {
        return;
    };
    let mut reported = BTreeSet::from_iter(scene.one_of(&[None, None, Some(2)]));
    let mut watch = watch.skipping(reported.clone());

    // A colleague approves a request between two calls, and that consent lapses later.
    let approved = 4 + scene.below(3);
    let approves_at = scene.below(3);
    let lapses_at = approves_at + 1 + scene.below(4);
    let mut may_repeat = false;
    let mut was_quiet = false;
    for call in 0.. {
        if call == approves_at {
            scene.cluster.store().approve_for_colleague(approved);
            assert!(!waiting().contains(&approved));
            was_quiet = false;
        } else if call == lapses_at {
            scene.cluster.store().revoke_colleague();
            assert!(waiting().contains(&approved));

            // Unless the watch had time to poll, it cannot know that the request had stopped
            // waiting in between.
            may_repeat = true;
            reported.retain(|number| *number != approved || !was_quiet);
        }

        // The watch polls, so it is never quiet for long.
        let waited_before = waiting();
        let has_news = !waited_before.is_subset(&reported);
        let patience = if has_news { 10 * TIMEOUT } else { QUIET };
        let next = tokio::time::timeout(patience, watch.next());
        match scene.wait("next", next).await {
            End::Returned(Ok(Ok(request))) => {
                assert!(waited_before.contains(&request.number), "{request:?} does not wait");
                assert!(request.awaited[0] == "acme" && request.edits.len() == 1, "{request:?}");
                let is_repeated = !reported.insert(request.number);
                let has_lapsed = request.number == approved && std::mem::take(&mut may_repeat);
                assert!(!is_repeated || has_lapsed, "{request:?} is reported twice");
            }
            End::Returned(Ok(Err(error))) => scene.check_final_error(&error),
            End::HungUp => {}
            End::Returned(Err(_)) | End::Waiting => {
                assert!(waiting().is_subset(&reported), "only {reported:?} are reported");
                was_quiet = scene.is_calm();
                if call > lapses_at {
                    return;
                }
                propose("trio/later");
            }
        }
    }
}
