//! Restores from the irregular disks that an outage leaves, drawn at random (RS-1 to RS-4).
//!
//! All inputs come from one correct cluster with correct clocks. The examples in `restore` cover
//! forks, forgeries, wrong clocks and the new cluster.

mod inputs;
mod oracle;
mod run;

use inputs::Inputs;
use oracle::{Contents, Continuation, Refusal};
use quorate_core::random::Random;
use quorate_core::types::{Seq, Timestamp};
use quorate_kv::{KeyValue, StoreSummary};
use quorate_ledger::restore::{
    LaterChange, LaterDecision, RestoreError, RestoreInput, RestoreOptions, Restored, Until,
    restore,
};
use quorate_state::{Base, RawService, RawSnapshot};
use run::Run;
use std::collections::BTreeMap;
use std::sync::Arc;

const MARGIN: u64 = 1_000;
const USUAL_SEEDS: u64 = 7;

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

fn restore_from(run: &Run, inputs: &Inputs, until: Until) -> Result<Restored, Refusal> {
    let cluster = run.cluster.with_file(inputs.proofs_in_cluster_file.clone());
    let service: Arc<dyn RawService> = Arc::new(KeyValue);
    let files = inputs.files.iter().enumerate().map(|(index, file)| RestoreInput {
        name: index.to_string(),
        is_disk: file.is_disk,
        records: Box::new(file.records.iter().cloned().map(Ok)),
    });
    let options = RestoreOptions { until, revision_margin: MARGIN };
    restore(cluster.genesis, &service, cluster.signatures, files.collect(), options, |_| Ok(None))
        .map_err(|error| match error {
            RestoreError::Gap(_) => Refusal::Gap,
            RestoreError::BeforeStart => Refusal::BeforeStart,
            RestoreError::BeyondEnd(end) => Refusal::BeyondEnd(end),
            RestoreError::Replaced { decided } => Refusal::Replaced { decided },
            RestoreError::ViewChange { after, .. } => Refusal::ViewChange { after },
            RestoreError::Incomplete { end, proof } => match proof {
                LaterDecision::Epoch(_) => Refusal::UnreachedEpoch { end },
                LaterDecision::Batch { .. } => Refusal::UnreachedBatch { end },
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
            assert_base(&restored, &history);
            reached.note_success(&restored, contents);
        }
        Err(refusal) => {
            reached.note_refusal(&refusal);
            if let Refusal::ViewChange { .. } = refusal {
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

/// RS-3, RS-4
fn assert_base(restored: &Restored, history: &Continuation) {
    let at_stop = &history.states[&restored.seq];
    assert_eq!(restored.time, at_stop.agreed().time);
    assert_eq!(restored.parameters, at_stop.configuration().parameters);

    let at_end = history.states[&history.end].state();
    let revision = StoreSummary::of(&RawSnapshot::new(at_end.tree())).revision + MARGIN;
    let summary = StoreSummary::of(&restored.base.data());
    assert_eq!(summary.revision, revision);
    assert_eq!(summary.history_bytes, 0);

    // No client gains a right in these runs, so each must be as it is at the end.
    let clients = at_end.clients_since(None).map(|(_, record)| record).collect();
    let expected = Base::new(&KeyValue, at_stop.state().tree().clone(), clients, Some(revision));
    assert_eq!(restored.base.digest(), expected.digest());
    assert!(
        Base::from_tree(expected.into_tree()).is_some(),
        "it has entries that no base may have"
    );
}

/// How often each situation has occurred.
#[derive(Default)]
struct Reached(BTreeMap<&'static str, usize>);

impl Reached {
    fn note(&mut self, situation: &'static str, holds: bool) -> bool {
        *self.0.entry(situation).or_default() += usize::from(holds);
        holds
    }

    fn note_refusal(&mut self, refusal: &Refusal) {
        self.note("stop in a gap", *refusal == Refusal::Gap);
        self.note("stop before the start", *refusal == Refusal::BeforeStart);
        self.note("stop beyond the end", matches!(refusal, Refusal::BeyondEnd(_)));
        self.note("refuted by an epoch", matches!(refusal, Refusal::Replaced { .. }));
        self.note("unreached epoch", matches!(refusal, Refusal::UnreachedEpoch { .. }));
        self.note("unreached batch", matches!(refusal, Refusal::UnreachedBatch { .. }));
        self.note("doubtful view change", matches!(refusal, Refusal::ViewChange { .. }));
    }

    fn note_success(&mut self, restored: &Restored, contents: &Contents) {
        let has = |change| restored.later_changes.iter().any(|(_, later)| *later == change);
        self.note("later revocation", has(LaterChange::Revoked));
        self.note("later keys", has(LaterChange::KeysReplaced));
        self.note("later rights", has(LaterChange::RightsLowered));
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
