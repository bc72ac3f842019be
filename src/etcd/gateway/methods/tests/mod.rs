//! Tests what callers are told when the cluster refuses a request, or fails to answer it.
//!
//! A real gateway runs on [`quorate_client::scripted`], which has the faults and the data. Each method
//! gets generated requests, and each request that the gateway then sends to the cluster meets each
//! fault in turn. Further runs combine several faults with the writes of another client.
//!
//! A run is compared with runs of the same call without faults, whose answers the comparison with
//! etcd covers. So the rules in `judge` hardly depend on the method.
//!
//! | module | contains |
//! | --- | --- |
//! | `requests` | the methods, and the requests for each |
//! | `faults` | the error that a caller may get for each way to fail |
//! | `run` | one call, from a new gateway until all faults have healed |
//! | `caller` | the call itself, with gRPC or with JSON |
//! | `judge` | the promises |
//!
//! To search further, run the ignored test with a higher `QUORATE_ROUNDS`.

mod caller;
mod faults;
mod judge;
mod requests;
mod run;

use super::receipts::PREFIX;
use crate::server::json::{all_methods, path_of};
use judge::Judge;
use quorate_client::scripted::{Fault, Plan, one_in, one_of};
use quorate_core::random::Random;
use requests::{Call, METHODS};

/// Faults meet only the first requests of a call that polls the cluster.
const MAX_POSITIONS: usize = 6;

/// Runs of each call with several faults, and with writes of another client.
const COMBINATIONS: usize = 2;

/// The number of calls of a method in a round. It depends on how many forms its requests have.
fn calls_of(path: &str) -> usize {
    match requests::name_of(path) {
        "Txn" => 72,
        "Put" | "DeleteRange" => 24,
        "MemberList" | "Defragment" | "AuthStatus" | "Authenticate" => 1,
        "Watch" if path.starts_with("/grpc.health") => 1,
        "Check" | "Status" | "Alarm" | "LeaseLeases" | "verify" | "policies" | "list" | "wait" => 4,
        _ => 12,
    }
}

/// Checks every other method, so that two tests share the work.
fn check(half: usize, round: usize) {
    for path in METHODS.into_iter().skip(half).step_by(2) {
        let calls = calls_of(path);
        for number in round * calls..(round + 1) * calls {
            check_call(path, number);
        }
    }
}

/// A call meets only a share of the faults, and the next call meets the next share.
fn check_call(path: &'static str, number: usize) {
    let random = &mut Random::new(number as u64);
    let call = Call::any(path, random);
    let mut judge = Judge::new(&call);
    let requests = judge.check(&Plan::default()).requests.min(MAX_POSITIONS);

    let shares = calls_of(path).clamp(4, 12);
    for request in 0..requests {
        for fault in Fault::all().into_iter().skip((number + request) % shares).step_by(shares) {
            judge.check(&Plan { faults: vec![(request, fault)], ..Plan::default() });
        }
    }
    for _ in 0..COMBINATIONS {
        judge.check(&Plan::any(requests, random));
    }
}

#[test]
fn methods_keep_their_promises_after_failures() {
    check(0, 0);
}

#[test]
fn other_methods_keep_their_promises_after_failures() {
    check(1, 0);
}

#[test]
#[ignore = "slow without optimization"]
fn further_calls_keep_their_promises() {
    let rounds = std::env::var("QUORATE_ROUNDS").map_or(2, |text| text.parse().expect("a number"));
    for round in 1..=rounds {
        check(0, round);
        check(1, round);
    }
}

#[test]
fn no_public_method_is_left_out() {
    let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/reference/http.md");
    let page = std::fs::read_to_string(page).expect("the book is beside the code");
    let first_cells = page.lines().filter_map(|line| line.strip_prefix("| `")?.split("` |").next());
    let own = first_cells.flat_map(|cell| cell.split("`, `")).map(|name| format!("{PREFIX}{name}"));
    for path in all_methods().map(|method| path_of(&method)).chain(own) {
        assert!(METHODS.contains(&path.as_str()), "add {path} to METHODS");
    }
}
