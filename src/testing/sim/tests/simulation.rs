//! Runs a few simulations. `quorate-sim` runs any number.

#![allow(clippy::disallowed_methods, clippy::disallowed_macros)]

use quorate_byzantine::behaviours;
use quorate_sim as sim;
use quorate_sim::{Control, Invariant, Options, Plan, Report};
use std::sync::atomic::{AtomicUsize, Ordering};

fn run(options: Options) -> Report {
    let report = sim::run(&options);
    if let Some(violation) = &report.violation {
        let traced = sim::run(&Options { trace: true, ..options.clone() });
        panic!("{options:?} breaks {violation}\n{}", traced.last_events().join("\n"));
    }
    report
}

/// Runs all of these, on several cores.
fn run_all(all: Vec<Options>) {
    let next = AtomicUsize::new(0);
    let take = || all.get(next.fetch_add(1, Ordering::Relaxed));
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, |count| count.get()) {
            scope.spawn(|| {
                while let Some(options) = take() {
                    run(options.clone());
                }
            });
        }
    });
}

#[test]
fn random_runs_keep_all_invariants() {
    run_all((1..7).map(|seed| Options { seed, ..Options::default() }).collect());
}

/// M-4
#[test]
fn faults_move_in_directed_schedules() {
    let reports = (1..7).map(|seed| run(Options { seed, directed: true, ..Options::default() }));
    let moved = reports.filter(|report| report.coverage.0.contains_key("run a fault that moved"));
    assert!(moved.count() >= 2);
}

#[test]
fn every_byzantine_behaviour_is_tolerated() {
    let options = |(seed, name)| Options {
        seed,
        replicas: Some(4),
        behaviour: Some(name),
        ..Options::default()
    };
    let names = behaviours().into_iter().map(|kind| kind.name.to_string());
    run_all((1..).zip(names).map(options).collect());
}

#[test]
fn same_seed_gives_same_run() {
    let has_everything = |seed: &u64| {
        let plan = Plan::of(&Options { seed: *seed, ..Options::default() });
        plan.replicas == 4
            && plan.tcp.is_some()
            && plan.has_party
            && plan.limits.inline_bytes < 1_000
    };
    for seed in [42, (1..).find(has_everything).expect("such a plan")] {
        let record = Some(sim::recording::Keep::End);
        let traced = run(Options { seed, trace: true, record, ..Options::default() });
        let again = run(Options { seed, ..Options::default() });
        assert_eq!(traced.digest, again.digest, "seed {seed}");
        assert_eq!(traced.steps, again.steps);
        assert!(!traced.trace.is_empty());
    }
}

/// The invariants that a control run violates, for seeds below `seeds`.
fn violations(control: Control, seeds: u64) -> impl Iterator<Item = Invariant> {
    let control = Some(control);
    (0..seeds).filter_map(move |seed| {
        let report = sim::run(&Options { seed, control, ..Options::default() });
        report.violation.map(|violation| violation.invariant)
    })
}

/// S19, P1, B1: the checker must find violations.
#[test]
fn checker_finds_disagreement_with_more_than_f_equivocators() {
    // The checker may find two certificates for one number before any replica executes a batch.
    let mut caught = violations(Control::Equivocators, 20);
    assert!(caught.any(|invariant| invariant == Invariant::Agreement));
}

/// S4, S13: if no disk keeps synced data, a power failure loses acknowledged writes.
#[test]
fn checker_finds_lost_writes_if_all_disks_lose_synced_data() {
    let invariant = violations(Control::LyingDisks, 5).next().expect("a violation");
    assert!(
        matches!(invariant, Invariant::Agreement | Invariant::Honesty | Invariant::Clients),
        "{invariant:?}"
    );
}

/// A plan without its faults can be run too.
#[test]
fn plan_without_faults_can_be_run() {
    for seed in 1..3 {
        let options = Options { seed, ..Options::default() };
        let mut plan = Plan::of(&options);
        assert_eq!(sim::run_plan(plan.clone(), &options).digest, run(options.clone()).digest);
        plan.faults.clear();
        plan.byzantine_behaviours.clear();
        plan.hostile.clear();
        plan.twins = None;
        plan.operations = 3;
        let report = sim::run_plan(plan, &options);
        assert_eq!(report.violation, None, "seed {seed}");
        assert!(report.coverage.0.keys().all(|what| !what.starts_with("behaviour")));
    }
}

#[test]
fn large_value_crosses_each_fast_link_once() {
    let options =
        Options { seed: 1, replicas: Some(4), link_mbits: Some(1_000), ..Options::default() };
    let counts = run(options).coverage.0;
    for bytes in ["bytes needed", "bytes sent"] {
        assert!((3_000_000..3_500_000).contains(&counts[bytes]), "{bytes}: {}", counts[bytes]);
    }
}
