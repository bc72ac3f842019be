//! Runs a few simulations. `quorate-sim` runs any number.

#![allow(clippy::disallowed_methods, clippy::disallowed_macros)]

use quorate_byzantine::behaviours;
use quorate_core::types::{Instant, ReplicaId, Span};
use quorate_sim as sim;
use quorate_sim::checker::Case;
use quorate_sim::plan::{Action, Age, Fault, Kind, Link, Move, ReplicaSet};
use quorate_sim::search::Search;
use quorate_sim::world::Wait;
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

/// VC-2, VC-8, VC-20, TM-2: each run checks the bounds. One must also have shortened the terms,
/// which the attack does not achieve with every seed.
#[test]
fn hostile_parties_stay_within_their_bounds() {
    for replicas in [Some(4), Some(7)] {
        let behaviour = Some("holding-primary".to_owned());
        let options = Options { hostile_party: true, replicas, behaviour, ..Options::default() };
        let mut reports = (1..7).map(|seed| run(Options { seed, ..options.clone() }));
        let shortened = "run a hostile term after shortened ones";
        assert!(reports.any(|report| report.coverage.0.contains_key(shortened)));
    }
}

/// Runs a schedule of the search for stalls in which the first primary plays these moves throughout.
fn play(moves: &[(Action, ReplicaSet)], change: fn(&mut Plan)) -> Report {
    let options = Options { seed: 1, hostile_party: true, directed: true, ..Options::default() };
    let mut plan = Plan::of(&options);
    let throughout = |(action, peers)| Move { action, peers, phases: 1..plan.phases.len() };
    plan.moves = moves.iter().cloned().map(throughout).collect();
    plan.players = [ReplicaId(0)].into();
    change(&mut plan);
    sim::run_plan(plan, &options)
}

/// The control of the search for stalls: with three times the timeout, a deadline exceeds the bound.
#[test]
fn wait_beyond_the_published_bound_fails_a_schedule() {
    let censorship = [(Action::Ignore([Kind::Request].into()), ReplicaSet::All)];

    let usual = play(&censorship, |_| {});
    let patient = play(&censorship, |plan| plan.settings.view_change_timeout = Span::seconds(3));

    assert_eq!(usual.violation, None);
    assert!(usual.waits[&Wait::Outcome] >= Span::seconds(4));
    let stall = patient.violation.expect("a stall");
    assert!(stall.description.contains("a light client has waited"), "{stall}");
}

/// Each run enforces the worst case. One of them must also have had an outage.
#[test]
fn hostile_parties_stay_within_the_worst_case_whatever_they_are_given() {
    let options = Options { hostile_party: true, worst_case: true, ..Options::default() };
    for directed in [false, true] {
        let options = |seed| Options { seed, directed, replicas: Some(4), ..options.clone() };
        let mut reports = (1..7).map(options).map(run);
        let outage = "run an outage beside a hostile party";
        assert!(reports.any(|report| report.coverage.0.contains_key(outage)));
    }
}

/// The control of those runs: they come close enough to the worst case to refute a figure of 24 s.
#[test]
fn schedule_takes_most_of_the_worst_case() {
    let options = Options { hostile_party: true, worst_case: true, ..Options::default() };
    let changes = vec![544_693, 233_527, 961_347, 326_226];
    let report = run(Options { seed: 983_248, changes, directed: true, ..options });
    assert!(report.waits[&Wait::Outcome] > Span::seconds(24));
}

/// TR-3: the moves can hold up a replica that is behind, but not for the extension of a slow link.
#[test]
fn moves_hold_a_fetch_only_briefly() {
    let victim = ReplicaSet::Only(ReplicaId(3));
    let moves = [
        (Action::FillWindow { value_bytes: 1 }, ReplicaSet::All),
        (Action::Drop(Kind::ALL.into()), victim),
        (Action::Repeat([Kind::Proposal].into(), Age::First), victim),
    ];

    let report = play(&moves, |_| {});

    assert_eq!(report.violation, None);
    let transfer = report.waits[&Wait::State];
    assert!((Span::milliseconds(600)..Span::seconds(2)).contains(&transfer), "{transfer}");
}

#[test]
fn schedules_of_a_search_for_stalls_are_replayed_by_their_names() {
    let mut search = Search::new(0, &Options { hostile_party: true, ..Options::default() });
    for _ in 0..50 {
        let schedule = search.propose();
        let report = run(schedule.clone());
        if !schedule.changes.is_empty() {
            return assert_eq!(run(schedule).digest, report.digest);
        }
        search.learn(&schedule, &report);
    }
    panic!("the search never changes a schedule");
}

/// Runs with sixteen replicas take a minute, and are left to the random seeds and the long suites.
fn ten_replicas() -> Options {
    Options { seed: 1, replicas: Some(10), large_cluster: true, ..Options::default() }
}

/// TR-6, TR-7: all changes to a correct primary must succeed. Beside hoarders, some may fail, but the
/// clients must still be served in time.
#[test]
fn large_clusters_change_their_primaries_on_slow_links() {
    for behaviour in [None, Some("hoarder".to_owned())] {
        let report = run(Options { behaviour, ..ten_replicas() });
        assert!(report.coverage.0.contains_key("run a view change just before a checkpoint"));
    }
}

/// The control: without packed new-views, the same run stalls, unless it follows the guide's advice.
#[test]
fn large_cluster_of_version_3_needs_frequent_checkpoints() {
    let options = ten_replicas();
    let mut plan = Plan::of(&options);
    plan.parameters.protocol_version = 3;
    let stall = sim::run_plan(plan.clone(), &options).violation.expect("a stall");
    assert!(stall.to_string().contains("the change to"), "{stall}");

    plan.parameters.checkpoint_interval = 16;
    assert_eq!(sim::run_plan(plan, &options).violation, None);
}

/// NC-9: few plans reach the cap, so a change of the scheduler can put it out of reach unnoticed.
#[test]
fn distant_replicas_reach_the_cap_of_a_batch() {
    let is_distant = |options: &Options| {
        let plan = Plan::of(options);
        !plan.hostile.is_empty() && plan.tcp.is_some_and(|tcp| tcp.replicas == [Link::DISTANT])
    };
    let distant = (0..).map(|seed| Options { seed, ..Options::default() }).filter(is_distant);

    let mut reports = distant.take(10).map(run);

    assert!(reports.any(|report| report.coverage.0.contains_key("event Skipped")));
}

/// CP-9: a run reaches its checkup only if all windows have moved past the split.
#[test]
fn split_clusters_continue_with_one_release() {
    let options =
        |seed| Options { seed, replicas: Some(4), bad_release: true, ..Options::default() };
    let has_survived = |report: &Report| {
        ["run a split", "run a checkup"].iter().all(|event| report.coverage.0.contains_key(*event))
    };

    let survivors = (1..20).map(options).map(run).filter(has_survived);

    assert_eq!(survivors.take(2).count(), 2);
}

/// VC-9: only a sweep of 300 seeds requires this coverage, and few people run one before a commit.
#[test]
fn views_that_end_halfway_leave_rival_certificates() {
    for replicas in [Some(4), Some(7)] {
        let options = |seed| Options { seed, replicas, halfway: true, ..Options::default() };
        let mut reports = (1..10).map(options).map(run);
        let rivals = Case::RivalCertificates.name();
        assert!(reports.any(|report| report.coverage.0.contains_key(&rivals)));
    }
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

/// Runs correct replicas with these faults, on the slowest supported links
/// and on fast ones.
///
/// The run must end within `limit` seconds after these megabytes could have crossed one link.
/// Replicas may send a `tolerance` more than was needed. Returns the most views that were entered
/// in a run.
fn run_on_slow_links(faults: &[(u64, Fault)], megabytes: u64, limit: u64, tolerance: f64) -> u64 {
    let run = |(mbits, round_trip): (u64, u64)| {
        let options =
            Options { seed: 1, replicas: Some(4), link_mbits: Some(mbits), ..Options::default() };
        let mut plan = Plan::of(&options);
        let link = Link { mbits, latency: Span::microseconds(250 * round_trip) };
        let tcp = plan.tcp.as_mut().expect("the run has connections");
        tcp.replicas = vec![link];
        tcp.clients = link;
        plan.faults =
            faults.iter().map(|(at, fault)| (Instant(at * 1_000), fault.clone())).collect();
        plan.heals_at = plan.faults.last().expect("a fault").0.plus(Span(1));
        plan.operations = 4;
        // Only failures count as view changes here.
        plan.settings.term = Span::seconds(600);
        if mbits == 5 {
            // Three copies of 1 MB take 5 s there, so `status` would advise this.
            plan.settings.view_change_timeout = Span::seconds(2);
        }
        plan.parameters.checkpoint_interval = 8;
        let crossing = Span::milliseconds(8_000 * megabytes / mbits);
        let allowed = Span(plan.heals_at.0).plus(crossing).plus(Span::seconds(limit));
        let report = sim::run_plan(plan, &options);
        let count = |what: &str| report.coverage.0.get(what).copied().unwrap_or(0);
        let sent = count("bytes sent") as f64;
        let needed = count("bytes needed") as f64;
        let run = format!(
            "{mbits} Mbit/s, {round_trip} ms: {:?}, {sent} of {needed} bytes, {:?}",
            report.simulated, report.coverage
        );
        assert_eq!(report.violation, None, "{run}");
        assert!(report.simulated <= allowed && sent <= needed * (1.0 + tolerance), "{run}");
        count("event Entered") / 3
    };
    [(5, 2), (5, 300), (10, 40), (1_000, 2), (1_000, 300)].into_iter().map(run).max().unwrap_or(0)
}

/// TR-2, TR-3, NC-1
#[test]
fn large_value_crosses_each_link_once_and_causes_no_view_change() {
    assert_eq!(run_on_slow_links(&[(5_000, Fault::LargePut(1_000_000))], 4, 8, 0.02), 0);
}

/// VC-8: each transfer takes several deadlines, so the default timeout must grow first. Four at once
/// are an overload.
#[test]
fn largest_requests_cross_the_slowest_links_with_the_default_settings() {
    for (replicas, seconds) in [(Some(4), 140), (Some(7), 300)] {
        let options = Options { seed: 3, replicas, link_mbits: Some(5), ..Options::default() };
        let mut plan = Plan::of(&options);
        let largest = Fault::LargePut(plan.parameters.bundle_bytes as usize - 200);
        plan.faults = vec![(Instant(1_000_000), largest); 4];
        let report = sim::run_plan(plan, &options);
        assert_eq!(report.violation, None);
        assert!(report.simulated <= Span::seconds(seconds), "{replicas:?}: {}", report.simulated);
    }
}

/// NC-3, NC-11: the limit includes the 6 s in which the last lease ends, and a watch learns of it.
#[test]
fn overload_only_makes_requests_wait() {
    assert_eq!(run_on_slow_links(&vec![(5_000, Fault::LargePut(100_000)); 40], 12, 13, 0.02), 0);
}

/// SY-1, SY-2: after three puts, the replica fetches batches; after five, on the slowest link, a
/// state.
#[test]
fn replica_catches_up_at_the_rate_of_its_link() {
    for puts in [3, 5] {
        let mut faults = vec![(4_000, Fault::Stop(ReplicaId(3)))];
        faults.extend((1..=puts).map(|put| (12_000 * put, Fault::LargePut(1_000_000))));
        faults.push((12_000 * (puts + 1), Fault::Restart(ReplicaId(3))));
        assert_eq!(run_on_slow_links(&faults, puts, 14, 0.3), 0);
    }
}

/// VC-10, TR-3: the primary fails while it sends full batches.
#[test]
fn one_view_change_replaces_a_failed_primary() {
    for fails_at in [7_000, 9_000, 12_000] {
        let mut faults = vec![(5_000, Fault::LargePut(1_000_000)); 3];
        faults.extend([
            (fails_at, Fault::Crash(ReplicaId(0))),
            (50_000, Fault::Restart(ReplicaId(0))),
        ]);
        assert!(run_on_slow_links(&faults, 3, 12, 0.3) <= 1);
    }
}
