//! The search must fail if replicas forget what they have signed. These tests also show how it
//! explains a failure.

use super::POSITIONS;
use super::explore::Search;
use super::scope::{Disks, Order, PLAIN, Scope};
use quorate_core::types::ReplicaId;

const FORGETFUL: Scope = Scope { restarts: 1, disks: Disks::Lying, ..PLAIN };

fn failure_in(scope: Scope, faulty: ReplicaId) -> String {
    let mut search = Search::new(scope);
    assert!(search.run(faulty).is_err(), "the search finds nothing");
    search.explain_failure()
}

#[test]
fn replicas_that_forget_their_votes_fork() {
    let failure = failure_in(Scope { order: Order::LateMessages, ..FORGETFUL }, ReplicaId(0));
    let expected = "\
r0 is faulty.
r1 receives r0's proposal of B at number 1 in view 0.
  It sends r1's prepare for B at number 1 in view 0.
r1 waits.
  It crashes, and restarts with 0 records in its log.
r1 begins to vote.
r1 receives r0's proposal of A at number 1 in view 0.
  It sends r1's prepare for A at number 1 in view 0.
r2 receives r0's proposal of B at number 1 in view 0.
  It sends r2's prepare for B at number 1 in view 0.
r3 receives r0's proposal of A at number 1 in view 0.
  It sends r3's prepare for A at number 1 in view 0.
r1 receives a quorum's prepares for A at number 1 in view 0.
  It sends r1's commit for A at number 1 in view 0.
r2 receives a quorum's prepares for B at number 1 in view 0.
  It sends r2's commit for B at number 1 in view 0.
r3 receives a quorum's prepares for A at number 1 in view 0.
  It sends r3's commit for A at number 1 in view 0.
r3 waits.
  It crashes, and restarts with 0 records in its log.
r3 begins to vote.
r3 receives r0's proposal of B at number 1 in view 0.
  It sends r3's prepare for B at number 1 in view 0.
r3 receives a quorum's prepares for B at number 1 in view 0.
  It sends r3's commit for B at number 1 in view 0.
Failure: a fork: a quorum's commits for A at number 1 in view 0, and a quorum's commits for B at number 1 in view 0
";
    assert!(failure.starts_with(expected), "{failure}");
}

#[test]
fn replicas_that_forget_their_votes_lose_a_decided_batch_in_a_view_change() {
    for faulty in POSITIONS {
        let failure = failure_in(Scope { views: 2, ..FORGETFUL }, faulty);
        assert!(failure.contains("drops a quorum's commits"), "{failure}");
    }
}
