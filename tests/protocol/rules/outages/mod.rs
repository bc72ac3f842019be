//! Restores of random histories, and from the irregular disks that an outage leaves (RS-1 to RS-5).
//!
//! All inputs come from one correct cluster with correct clocks. The examples in `restore` cover
//! forks, forgeries and wrong clocks.
//!
//! | module | contains |
//! | --- | --- |
//! | `history` | the operations and commands |
//! | `run`, `inputs` | the faults of the network, and the files that survive |
//! | `oracle` | which batches a restore must find in those files |
//! | `content` | what the restored cluster must contain |

mod content;
mod history;
mod inputs;
mod oracle;
mod run;

use history::History;
use inputs::Inputs;
use oracle::{Contents, Continuation, SessionRefusal};
use quorate_core::random::Random;
use quorate_core::types::{Seq, Timestamp};
use quorate_kv::KeyValue;
use quorate_ledger::restore::{
    LaterDecision, RestoreError, RestoreInput, RestoreOptions, Restored, Until, restore,
};
use quorate_state::RawService;
use run::Run;
use std::collections::BTreeMap;
use std::sync::Arc;
use world::Cluster;

const MARGIN: u64 = 1_000;
const USUAL_SEEDS: u64 = 7;

const HISTORIES: u64 = 80;
const BATCHES: u64 = 48;
const STOPS: usize = 4;

/// A change of the protocol changes what each seed leads to. So the test goes on with further seeds
/// if the usual ones have missed a situation.
#[test]
fn restore_gives_what_its_inputs_hold_or_refuses() {
    let mut reached = Reached::default();
    let mut seed = 0;
    while seed < USUAL_SEEDS || reached.0.values().any(|count| *count == 0) {
        assert!(seed < 10 * USUAL_SEEDS, "a situation is never reached: {:#?}", reached.0);
        restore_after_outages(seed, &mut reached);
        seed += 1;
    }
    println!("{:#?}", reached.0);
}

#[test]
#[ignore = "slow without optimization"]
fn further_outages_are_restored_or_refused() {
    for seed in USUAL_SEEDS..4 * USUAL_SEEDS {
        restore_after_outages(seed, &mut Reached::default());
    }
}

/// A history without faults is cheap, so these are longer, and there are more of them.
#[test]
fn restored_content_follows_the_specification() {
    let mut reached = Reached::default();
    for seed in 0..HISTORIES {
        println!("seed {seed}");
        let random = &mut Random::new(seed);
        let History { cluster, ledger, states, .. } = History::draw(BATCHES, random);
        for _ in 0..STOPS {
            let end = random.between(BATCHES / 2, BATCHES);
            let stop = random.between(1, end);
            let until = match random.below(6) {
                0 => Until::End,
                1 => Until::Time(history::time_of(stop.min(end - 1))),
                _ => Until::Seq(Seq(stop)),
            };
            let records = ledger[..end as usize].iter().cloned().map(Ok);
            let input = RestoreInput {
                name: "ledger".to_owned(),
                is_disk: false,
                records: Box::new(records),
            };
            let restored = restore_in(&cluster, vec![input], until).expect("a valid ledger");
            let expected = match until {
                Until::End => end,
                Until::Time(_) => stop.min(end - 1),
                Until::Seq(_) => stop,
            };
            assert_eq!((restored.seq, restored.end), (Seq(expected), Seq(end)));
            content::assert_base(
                &restored,
                &states[expected as usize],
                &states[end as usize],
                &mut reached,
            );
            content::assert_founding(&cluster.genesis, &restored.base, random, &mut reached);
        }
    }
    println!("{:#?}", reached.0);
    assert!(reached.0.values().all(|count| *count > 0), "a situation is never reached");
}

fn restore_after_outages(seed: u64, reached: &mut Reached) {
    let random = &mut Random::new(seed);
    let run = Run::draw(random);
    for (moment, outage) in run.outages.iter().enumerate() {
        println!("seed {seed}, outage {moment}");
        for draw in [Inputs::draw, Inputs::draw_spliced] {
            let mut inputs = draw(&run, moment, random);
            inputs.files.sort_by_cached_key(|_| random.any());
            let until = draw_end(&run, outage.acknowledged, random);
            check(&run, &inputs, until, outage.acknowledged, reached);

            // Random ends seldom fall just after an older state, which other inputs must continue.
            if let Some(older) = inputs.contents.states.first()
                && inputs.contents.states.len() > 1
            {
                check(&run, &inputs, Until::Seq(older.plus(3)), outage.acknowledged, reached);
            }
        }
    }
}

fn draw_end(run: &Run, acknowledged: Seq, random: &mut Random) -> Until {
    let seq = Seq((acknowledged.0 + 2).saturating_sub(random.below(10)));
    let time = run.states.get(&seq).map_or(u64::MAX, |state| state.agreed().time.0);
    match random.below(4) {
        0 => Until::Seq(seq),
        1 => Until::Time(Timestamp(time.saturating_sub(random.below(2)))),
        _ => Until::End,
    }
}

fn restore_in(
    cluster: &Cluster,
    inputs: Vec<RestoreInput<RestoreError>>,
    until: Until,
) -> Result<Restored, RestoreError> {
    let service: Arc<dyn RawService> = Arc::new(KeyValue);
    let options = RestoreOptions { until, revision_margin: MARGIN };
    let genesis = Arc::clone(&cluster.genesis);
    restore(genesis, &service, cluster.signatures.clone(), inputs, options, |_| Ok(None))
}

fn restore_from(run: &Run, inputs: &Inputs, until: Until) -> Result<Restored, SessionRefusal> {
    let cluster = run.cluster.with_file(inputs.proofs_in_cluster_file.clone());
    let files = inputs.files.iter().enumerate().map(|(index, file)| RestoreInput {
        name: index.to_string(),
        is_disk: file.is_disk,
        records: Box::new(file.records.iter().cloned().map(Ok)),
    });
    restore_in(&cluster, files.collect(), until).map_err(|error| match error {
        RestoreError::Gap(_) => SessionRefusal::Gap,
        RestoreError::BeforeStart => SessionRefusal::BeforeStart,
        RestoreError::BeyondEnd(end) => SessionRefusal::BeyondEnd(end),
        RestoreError::Replaced { decided } => SessionRefusal::Replaced { decided },
        RestoreError::ViewChange { after, .. } => SessionRefusal::ViewChange { after },
        RestoreError::Incomplete { end, proof } => match proof {
            LaterDecision::Epoch(_) => SessionRefusal::UnreachedEpoch { end },
            LaterDecision::Batch { .. } => SessionRefusal::UnreachedBatch { end },
        },
        other => panic!("genuine inputs are refused: {other}"),
    })
}

fn check(run: &Run, inputs: &Inputs, until: Until, acknowledged: Seq, reached: &mut Reached) {
    let contents = &inputs.contents;
    let history = contents.continuation(run, until);
    let result = restore_from(run, inputs, until);
    let expected = contents.verdict(&history, until);
    assert_eq!(result.as_ref().map(|restored| &restored.seq), expected.as_ref(), "until {until:?}");

    // Any two of four disks have all acknowledged writes, whatever other inputs are added.
    if reached.note("enough disks", inputs.survivors >= 2 && until == Until::End) {
        let chain = history.states.get(&acknowledged).map(|state| state.agreed().chain);
        assert_eq!(chain, Some(run.states[&acknowledged].agreed().chain));
    }
    match result {
        Ok(restored) => {
            assert_report(&restored, &history, contents);
            // These short histories need not reach each kind of content.
            let states = &history.states;
            let unneeded = &mut Reached::default();
            content::assert_base(
                &restored,
                &states[&restored.seq],
                &states[&history.end],
                unneeded,
            );
            reached.note_success(&restored, contents);
        }
        Err(refusal) => {
            reached.note_refusal(&refusal);
            if let SessionRefusal::ViewChange { .. } = refusal {
                check(run, inputs, Until::Seq(history.end), acknowledged, reached);
            }
            if let Some(advised) = refusal.advised_end().map(Until::Seq) {
                assert!(contents.verdict(&contents.continuation(run, advised), advised).is_ok());
                check(run, inputs, advised, acknowledged, reached);
            }
        }
    }
}

/// The operator decides by these facts whether to accept the restore.
fn assert_report(restored: &Restored, history: &Continuation, contents: &Contents) {
    assert_eq!(restored.decided, history.decided);
    assert_eq!(restored.end, history.end);
    assert_eq!(restored.view_change_after, history.view_change_after);
    assert_eq!(restored.left_out, contents.above(history.end));
    let last_epoch_start = contents.epoch_starts.last();
    assert_eq!(restored.unreached_epoch.is_some(), last_epoch_start > Some(&history.decided));
    assert_eq!(restored.has_epoch_ended, last_epoch_start > Some(&restored.seq));
}

/// How often each situation has occurred.
#[derive(Default)]
struct Reached(BTreeMap<&'static str, usize>);

impl Reached {
    fn note(&mut self, situation: &'static str, holds: bool) -> bool {
        *self.0.entry(situation).or_default() += usize::from(holds);
        holds
    }

    fn note_refusal(&mut self, refusal: &SessionRefusal) {
        self.note("stop in a gap", *refusal == SessionRefusal::Gap);
        self.note("stop before the start", *refusal == SessionRefusal::BeforeStart);
        self.note("stop beyond the end", matches!(refusal, SessionRefusal::BeyondEnd(_)));
        self.note("refuted by an epoch", matches!(refusal, SessionRefusal::Replaced { .. }));
        self.note("unreached epoch", matches!(refusal, SessionRefusal::UnreachedEpoch { .. }));
        self.note("unreached batch", matches!(refusal, SessionRefusal::UnreachedBatch { .. }));
        self.note("doubtful view change", matches!(refusal, SessionRefusal::ViewChange { .. }));
    }

    fn note_success(&mut self, restored: &Restored, contents: &Contents) {
        self.note("later change of a client", !restored.later_changes.is_empty());
        self.note("stop below the latest state", restored.seq < contents.latest_state());
        self.note("accepted view change", restored.view_change_after.is_some());
        let is_mixed = restored.left_out.is_some_and(|left| left.decided > 0 && left.prepared > 0);
        self.note("decided and prepared batches left out", is_mixed);
        for seq in (contents.latest_state().0 + 1..=restored.seq.0).map(Seq) {
            let chosen = contents.chosen(seq).expect("it was restored");
            let has_rival =
                contents.batches[&seq].iter().any(|other| other.digest != chosen.digest);
            self.note("decision beats a rival", chosen.is_decided && has_rival);
            self.note("higher view beats a rival", !chosen.is_decided && has_rival);
            self.note("prepared null batch", !chosen.is_decided && chosen.batch.is_none());
            self.note("confirmed by an epoch", !chosen.is_decided && seq <= restored.decided);
        }
    }
}
