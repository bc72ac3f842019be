//! Runs the actors against execution alone, and compares each result with the model.
//!
//! A simulated cluster spends its time on agreement, so few of its runs get as far as an executed
//! change request. Without a cluster, a run can be long enough.

use super::Actors;
use crate::checker::Replay;
use crate::plan::Plan;
use crate::{Coverage, Options};
use quorate_core::crypto::{ClusterId, Signature};
use quorate_core::random::Random;
use quorate_core::types::{Span, Timestamp};
use quorate_execution::Executor;
use quorate_kv::{Action, KeyValue, KvOperation, Range};
use quorate_message::{Batch, BatchItem, NextKey, ReplyOutcome, Signed};
use quorate_state::KeyRange;
use std::sync::Arc;

const RUNS: u64 = 300;
const BATCHES: usize = 300;

/// Each of these events must happen in at least one of twenty runs.
const EVENTS: [&str; 12] = [
    "call or upload refused",
    "refusal PolicyNoModule",
    "change request executed",
    "change request stale",
    "change request withdrawn",
    "keys amended",
    "refused by a policy",
    "version switched",
    "history refused before the switch",
    "history line from before the switch",
    "history line that outlived its compaction",
    "history line gap",
];

#[test]
#[ignore = "slow without optimization"]
fn execution_matches_the_model_whatever_the_actors_attempt() {
    let plans = (0..).map(|seed| (seed, Plan::of(&Options { seed, ..Options::default() })));
    let with_actors = plans.filter(|(_, plan)| plan.authority.is_some()).take(RUNS as usize);
    let runs = Vec::from_iter(with_actors.map(|(seed, plan)| run(seed, &plan)));
    let counts = EVENTS
        .map(|event| (event, runs.iter().filter(|run| run.0.contains_key(event)).count() as u64));
    assert!(counts.iter().all(|(_, count)| 20 * count >= RUNS), "an event is too rare: {counts:?}");
}

/// Draws a batch in which each request builds on those before it: a new client signs, a new change
/// request is approved. Requests that were drawn from the state before their batch could not know of these.
fn draw_related_requests(
    actors: &mut Actors,
    model: &Replay,
    cluster: ClusterId,
    time: Timestamp,
) -> Batch {
    let mut foresight = model.clone();
    let mut items = Vec::new();
    for _ in 0..6 {
        let item = BatchItem::Request(actors.draw_request(&foresight, cluster));
        let alone = Batch::new(time, vec![item.clone()]);
        foresight.execute(alone.digest(), Some(&alone));
        items.push(item);
    }
    Batch::new(time, items)
}

/// All members announce their next keys, so that the epoch can end.
fn announce_keys(actors: &mut Actors, model: &Replay, time: Timestamp) -> Batch {
    let announcements = model.overview().next.into_iter().map(|next| {
        let body = NextKey {
            replica: next.member.id,
            identity: next.member.identity,
            replaces: next.member.key,
            key: actors.keyring.create().key(),
            disk_was_lost: false,
        };
        // Execution checks no signatures.
        BatchItem::NextKey(Signed { body, signature: Signature([0; 64]) })
    });
    Batch::new(time, announcements.collect())
}

fn run(seed: u64, plan: &Plan) -> Coverage {
    let mut random = Random::new(seed);
    let mut actors = Actors::new(plan, random.fork());
    let genesis = crate::world::genesis(plan, &mut actors);
    let mut model = Replay::new(&genesis);
    let mut executor = Executor::genesis(&genesis, Arc::new(KeyValue));
    let mut time = Timestamp(0);
    for _ in 0..BATCHES {
        // Sometimes, proposals and old keys expire.
        time.0 += Span::seconds(if random.in_thousand(10) { 200_000 } else { 1 }).0;
        let batch = if random.in_thousand(100) {
            draw_related_requests(&mut actors, &model, genesis.cluster(), time)
        } else if random.in_thousand(15) {
            announce_keys(&mut actors, &model, time)
        } else {
            let requests =
                (0..random.between(1, 3)).map(|_| actors.draw_request(&model, genesis.cluster()));
            Batch::new(time, requests.map(BatchItem::Request).collect())
        };
        let answered_before = model.answer_count();
        model.execute(batch.digest(), Some(&batch));
        let outcome = executor.execute(batch.digest(), Some(&batch));

        let mut answered = 0;
        for reply in &outcome.answers {
            let ReplyOutcome::Executed(result) = &reply.outcome else { continue };
            let client = reply.to.client;
            let expected = model.answer(client, reply.operation, reply.number.0);
            assert_eq!(
                Some(result),
                expected.map(|answer| &answer.result),
                "seed {seed}: {batch:?}"
            );
            answered += 1;

            // A result does not show all that its operation has changed.
            if answered == 1 {
                let list =
                    KvOperation::Do(Action::Range(Range::of(KeyRange::prefix(super::SHARED_KEYS))))
                        .to_bytes();
                let (expected, _) = model.read(client, &list, model.executed());
                assert_eq!(
                    executor.state().query(client, &list).result,
                    expected.to_vec(),
                    "seed {seed}: {batch:?}"
                );
            }
        }
        assert_eq!(answered_before + answered, model.answer_count(), "seed {seed}: {batch:?}");

        // Nothing outside the tree may matter.
        if let Some(tree) = outcome.checkpoint.filter(|_| random.in_thousand(200)) {
            executor = executor.replace(tree).expect("it is a checkpoint");
        }
    }
    model.events
}
