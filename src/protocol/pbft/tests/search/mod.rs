//! Searches all schedules of a cluster of four replicas, within small bounds.
//!
//! Random schedules rarely make two view changes in a row end halfway, and that is what it takes to
//! put the choice of a new view to the test. But an `Agreement` has no clock and no I/O, so we need
//! not rely on luck. Three real agreements face an **adversary** that plays the network and the
//! fourth replica, in each of the four positions. The adversary signs what it likes with that
//! replica's key, and recombines whatever the others have signed. Each message passes the real
//! checks.
//!
//! A [`Scope`] gives the bounds of one search: how many sequence numbers and views it has, and
//! options such as forgeries or restarts. `scopes.rs` and `long.rs` list the scopes.
//!
//! # What it checks
//!
//! - **Agreement.** No two batches, and no two states, are certified for one number, and each valid
//!   new-view keeps all decided batches (`adversary.rs`).
//! - **Promises.** A correct replica never contradicts itself, chooses what VC-9 says, reports its
//!   commits, and never panics. While it may still restart, it must also log its votes in time
//!   (`promises.rs`).
//! - **The checks of messages.** They accept exactly what a naive second implementation accepts
//!   (`faulty.rs`, `../reference.rs`).
//! - **Its own reach.** A scope fails if it has not met the cases that it is meant for.
//!
//! A failure is played again on fresh replicas, and printed as a schedule in words (`replay.rs`).
//! `controls.rs` shows such a schedule.
//!
//! # How it works
//!
//! The interleavings of three replicas are far too many to list. But a replica affects the others
//! only through what it sends, and the adversary can deliver a message whenever it likes. So the
//! search branches only on the adversary's **knowledge**: the set of messages that were sent. With
//! each knowledge, it keeps three lists of the states in which the replicas may then be.
//!
//! In each **round**, the adversary derives from its knowledge the inputs that it can offer. Each
//! replica takes any sequence of them, and we group its states by the messages that it has sent.
//! Every combination of three such groups is a knowledge for the next round (`explore.rs`).
//!
//! For example, r0 is the faulty primary, and offers its proposals of the batches A and B. Each
//! backup prepares A, or B, or nothing, so one knowledge becomes 27. A backup that crashes and
//! restarts in that round sends nothing more, so it only makes its own list of states longer.
//!
//! If two ways lead to the same knowledge, we unite their lists. That may combine three states that
//! cannot occur together, so it could invent a failure, which the replay would expose. It cannot
//! hide one.
//!
//! The rounds usually follow the **phases** of a view: the new-view first, then the proposal,
//! prepares and commits of each number in turn, and finally the view-changes (`scope.rs`).
//!
//! # What it leaves out
//!
//! - No scope has more than four replicas, two numbers, four views, or two batches besides the null
//!   batch, and none has all options. Those with four views have no option at all.
//! - A replica restarts at most once, or twice in a scope with one view. With three views, it does
//!   not restart once it has asked for the last one.
//! - A sync, a compaction and a clean stop take no time. A replica can crash instead of syncing,
//!   but it takes no input while a message waits for its sync.
//! - The faulty replica signs nothing for a view beyond the scope, and it proposes the null batch
//!   only if the scope has one number. Its forgeries have one flaw each, from the lists in
//!   `faulty.rs` and `forgeries.rs`. The tests in `../messages` try many more.
//! - The search does not check progress, and it ends with the epoch.
//!
//! Most scopes also make these reductions, each of which could hide a bug:
//!
//! | reduction | option of [`Scope`] |
//! | --- | --- |
//! | A message arrives only in its own phase, so number 2 comes after number 1. | `order` |
//! | Votes arrive only as whole quorums or certificates, and view-changes only at the primary that waits for them. | `single_votes` |
//! | Two states are one if they differ only in who has signed a certificate, or in the view-changes inside a new-view. | `merges` |
//! | After a phase, the adversary keeps only the certificates that its votes have formed. A vote that leaves later counts as lost, and votes for a checkpoint count only within one view. | `merges` |
//! | All replicas ask for the next view at the end of each view. | `timing` |
//! | In view 0, each number can be prepared with only one of the two batches. | `symmetry` |
//!
//! Each reduction is lifted in some scope. In scopes of one and two views, `reductions.rs` also
//! requires that the search finds the same things possible with the reductions as without them.
//!
//! Some bugs need a longer history than any scope has, or options that no scope combines.
//! `walks.rs` looks for those by giving random inputs to one replica, which is not exhaustive.

#![expect(clippy::disallowed_macros, reason = "each search prints what it has reached")]

mod adversary;
mod cases;
mod controls;
mod explore;
mod faulty;
pub(crate) mod fingerprint;
mod forgeries;
mod items;
mod long;
mod panics;
mod promises;
mod reductions;
mod replay;
mod replica;
mod scope;
mod scopes;
mod walks;

use explore::Search;
use quorate_core::types::ReplicaId;
use scope::Scope;

const POSITIONS: [ReplicaId; 4] = [ReplicaId(0), ReplicaId(1), ReplicaId(2), ReplicaId(3)];

/// Searches a scope with the faulty replica in each position, and prints what it has met.
fn search(scope: Scope) {
    let mut search = Search::new(scope);
    for faulty in POSITIONS {
        search.run_or_explain(faulty);
        let knowledges: usize = search.layers.iter().map(|layer| layer.len()).sum();
        let states = search.replicas.len();
        println!(
            "{faulty:?} is faulty: {knowledges} knowledges, {states} states of replicas so far"
        );
    }
    search.adversary.cases.require(scope.must_reach);
}
