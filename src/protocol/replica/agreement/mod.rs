//! PBFT: agreement on the order of batches within one epoch. **A mistake here can fork the
//! cluster.**
//!
//! All correct replicas must execute the same batches of requests in the same order, although up to
//! `f` of the `n = 3f + 1` replicas lie. Each batch gets a sequence **number**. One replica, the
//! **primary**, proposes the batch for each number, and the others, the **backups**, vote on it. A
//! **view** is the time in office of one primary, like a term in Raft.
//!
//! # Why quorums work
//!
//! A **quorum** is `2f + 1` replicas: three of four. The correct replicas alone are a quorum, so
//! nobody has to wait for a faulty one. And any two quorums share `f + 1` replicas, of which at
//! least one is correct. Every argument below finds that shared correct replica, and then uses the
//! fact that it does not contradict itself.
//!
//! # The three phases
//!
//! ```text
//!             pre-prepare        prepare           commit
//! primary  0 --+--------------->-------------+-->------------> execute
//! backup   1   +--> accept --+-> prepared ---+--> decided ---> execute
//! backup   2   +--> accept --+-> prepared ---+--> decided ---> execute
//! backup   3   +--> (faulty, and may do anything)
//! ```
//!
//! 1. **Pre-prepare.** The primary signs "in view `v`, number `s` is this batch" ([`propose`]). A
//!    backup accepts one such proposal for each view and number ([`on_pre_prepare`]).
//! 2. **Prepare.** Each backup tells all others which batch it has accepted ([`try_prepare`]). With
//!    the pre-prepare and `2f` matching prepares, a replica holds a **prepared certificate**. No
//!    other batch can get one for this view and number, because a correct replica would have voted
//!    for both. So this phase defeats a primary that tells different backups different things.
//! 3. **Commit.** A replica writes its prepared certificate to disk, and then tells all others that
//!    it has one ([`try_commit`]). With a quorum of matching commits, the batch is **decided**
//!    ([`try_decide`]). Now at least `f + 1` correct replicas hold the prepared certificate. So
//!    this phase makes the batch outlive the view.
//!
//! Note that a *commit* is only a vote. What Raft calls committed is *decided* here.
//!
//! Decided batches are executed in the order of their numbers ([`execute_decided`]).
//!
//! # The view change
//!
//! If the primary fails, the next replica in turn takes over. It must not replace a batch that
//! anybody may have executed, although it cannot know which ones these are.
//!
//! It begins with **complaints**. Like Raft's pre-vote, a complaint is only a wish, and its sender
//! keeps voting. A replica joins `f + 1` complaints, and leaves its view after a quorum of them
//! ([`process_complaints`]). So faulty backups cannot end a view, and no correct replica leaves one
//! alone. Then:
//!
//! 1. A replica that leaves its view sends a **view-change** with all its prepared certificates
//!    ([`start_view_change`]). From then on it casts no vote in the old view, so its list is final.
//! 2. The new primary collects a quorum of view-changes. For each number, it takes the batch whose
//!    certificate has the highest view. It fills gaps with the **null batch**, which does nothing
//!    ([`new_view::choose`]). We call these batches **chosen**. The primary sends them in a
//!    **new-view**, together with the view-changes ([`try_send_new_view`]).
//! 3. Each backup's [`Verifier`] repeats that computation, so the primary cannot cheat. Then all
//!    replicas vote on the chosen batches again ([`enter_view`]), and the normal case continues
//!    above them.
//!
//! Why no decided batch is lost: suppose that batch `B` was decided for number 7 in view 0. Then a
//! quorum sent commits for it, say replicas 0, 1 and 2. Any quorum of view-changes, say from 1, 2
//! and 3, includes a correct one of them. That replica committed before it left view 0, so its
//! view-change has the certificate for `B`. No other batch has a certificate for number 7 in view
//! 0, so view 1 chooses `B`, and only `B` can be prepared there. The same step then repeats for
//! each later view: every certificate from view 0 on is for `B`, and each quorum shows one of them.
//! An older certificate for another batch loses, because the highest view wins.
//!
//! # Checkpoints
//!
//! Certificates cannot be kept forever. At regular numbers, each replica signs the digest of its
//! state ([`vote_for_checkpoint`]), once that is **durable**: the replica could compute it again
//! from its disk. A quorum of matching signatures proves that `f + 1` correct replicas can. The
//! checkpoint is then **certified**. At a replica where it is also durable, it is **stable**, and
//! the replica forgets all older certificates ([`advance_stable`]). In its view-changes, the
//! checkpoint's certificate stands in for them, and a new view chooses nothing at or below it. A
//! replica that is further behind fetches the state.
//!
//! Replicas vote only within the **window**, a fixed count of numbers above their stable
//! checkpoint. That bounds their memory and the size of a view-change, whatever a faulty primary
//! proposes.
//!
//! # Invariants
//!
//! | invariant | enforced by |
//! | --- | --- |
//! | A replica never signs two conflicting votes, not even across restarts (ST-3). | [`vote_guard`] |
//! | It signs no vote in a view that it has asked to leave (VC-4). | [`vote_guard`] |
//! | A vote leaves it only when the vote, or a reservation for it, is on disk (ST-1, OP-3). | [`crate::effects`], [`vote_reservation`] |
//! | It commits only a batch that it holds, with a prepared certificate of this view. | [`try_commit`] |
//! | It executes a batch only with a commit certificate, and after all lower numbers. | [`execute_decided`] |
//! | A new view keeps every batch that may have been decided (VC-9). | [`new_view::choose`] |
//! | It deletes certificates only up to a stable checkpoint whose state it has saved (CP-2). | [`advance_stable`] |
//!
//! None of these depends on *when* a replica leaves a view, or on *which* waiting requests a
//! primary proposes. The `watchdog` and the `mempool` decide only that. The guard's `sign` is
//! private to this directory. Besides, only `epoch` handles the voting key, and passes it to the
//! guard.
//!
//! The code asserts these invariants where that is cheap. The file `invariants` checks the whole
//! structure, and runs only in the simulator.
//!
//! | file | contents |
//! | --- | --- |
//! | `normal_case` | proposals, prepares, commits, execution (NC) |
//! | `view_change` | sending view-changes, sending and entering new-views (VC) |
//! | `checkpoints` | checkpoints, the window, garbage collection, divergence (CP) |
//! | `saved_states` | which states are written to disk, and which the log reproduces (CP-6 to CP-8) |
//! | `vote_guard` | the votes that this replica has signed |
//! | `vote_reservation` | votes that are sent before they are on disk (OP-3 to OP-5) |
//! | `shared_checks` | which replicas check clients' signatures (OP-1, OP-2) |
//! | `views`, `slot`, `tally` | the current view, its slots, and the votes in each |
//! | `entries` | prepared and decided certificates, and their batches |
//!
//! [`propose`]: crate::Replica::propose
//! [`on_pre_prepare`]: crate::Replica::on_pre_prepare
//! [`try_prepare`]: crate::Replica::try_prepare
//! [`try_commit`]: crate::Replica::try_commit
//! [`try_decide`]: crate::Replica::try_decide
//! [`execute_decided`]: crate::Replica::execute_decided
//! [`process_complaints`]: crate::Replica::process_complaints
//! [`start_view_change`]: crate::Replica::start_view_change
//! [`try_send_new_view`]: crate::Replica::try_send_new_view
//! [`enter_view`]: crate::Replica::enter_view
//! [`vote_for_checkpoint`]: crate::Replica::vote_for_checkpoint
//! [`advance_stable`]: crate::Replica::advance_stable
//! [`new_view::choose`]: quorate_message::new_view::choose
//! [`Verifier`]: quorate_message::Verifier

pub(crate) mod checkpoints;
pub(crate) mod entries;
#[cfg(feature = "testing")]
mod invariants;
mod normal_case;
pub(crate) mod saved_states;
pub(crate) mod shared_checks;
pub(crate) mod slot;
pub(crate) mod tally;
mod view_change;
pub(crate) mod views;
pub(crate) mod vote_guard;
pub(crate) mod vote_reservation;
