//! Runs the tests of single replicas again, with a replica that has a past.
//!
//! `QUORATE_SITUATION` selects that past for all tests of a process. Later views and epochs are left
//! to the simulator: these tests name views and numbers in messages that they sign.

use std::process::Command;

#[test]
#[ignore = "slow without optimization"]
fn rules_hold_after_a_restart() {
    run_tests("restarted", &[]);
}

#[test]
#[ignore = "slow without optimization"]
fn rules_hold_beside_the_view_change_of_one_faulty_replica() {
    let counting_view_changes = [
        "view_change::",
        "restart::",
        "memory_for_votes_is_limited",
        "replica_does_not_halt_on_own_new_view",
        "term_matches_the_shortened_ones",
        "restarted_primary_with_reserved_range_resigns",
    ];
    run_tests("lone-view-change", &counting_view_changes);
}

/// The control: the tests run, and their fixture looks at the situation.
#[test]
#[ignore = "slow without optimization"]
#[should_panic = "unknown situation"]
fn unknown_situation_fails_the_tests() {
    run_tests("unknown", &[]);
}

fn run_tests(situation: &str, left_out: &[&str]) {
    let of_whole_clusters = [
        "bad_release::split",
        "liveness::",
        "outages::",
        "safety::",
        "full_queues::",
        "slow_sources::",
    ];
    let output = Command::new(std::env::current_exe().expect("this test has a file"))
        .args(of_whole_clusters.iter().chain(left_out).flat_map(|name| ["--skip", name]))
        .arg("--quiet")
        .env("QUORATE_SITUATION", situation)
        .env("RUST_BACKTRACE", "0")
        .output()
        .expect("this test can run");
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "with QUORATE_SITUATION={situation}:\n{report}");
}
