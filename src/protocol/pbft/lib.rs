//! PBFT: agreement on the order of batches within one epoch.
//!
//! An [`Agreement`] is one replica's part in it. It takes verified messages, and returns records,
//! messages and events. It knows batches and states only by their digests, and has no clock, no
//! disk and no network. An **epoch** is one run of the algorithm, with fixed members and keys.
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
//! 2. **Prepare.** Each backup tells all others which batch it has accepted (`try_prepare`). With
//!    the pre-prepare and `2f` matching prepares, a replica holds a **prepared certificate**. No
//!    other batch can get one for this view and number, because a correct replica would have voted
//!    for both. So this phase defeats a primary that tells different backups different things.
//! 3. **Commit.** A replica writes its prepared certificate to disk, and then tells all others that
//!    it has one (`try_commit`). With a quorum of matching commits, the batch is **decided**
//!    (`try_decide`). Now at least `f + 1` correct replicas hold the prepared certificate. So
//!    this phase makes the batch outlive the view.
//!
//! Note that a *commit* is only a vote. What Raft calls committed is *decided* here.
//!
//! The caller executes the decided batches in the order of their numbers.
//!
//! # The view change
//!
//! If the primary fails, the next replica in turn takes over. It must not replace a batch that
//! anybody may have executed, although it cannot know which ones these are.
//!
//! The caller decides when to leave a view, usually after a timeout. That is safe at any moment.
//!
//! 1. A replica that leaves its view sends a **view-change** with all its prepared certificates
//!    ([`start_view_change`]). From then on it casts no vote in the old view, so its list is final.
//! 2. The new primary collects a quorum of view-changes. For each number, it takes the batch whose
//!    certificate has the highest view. It fills gaps with the **null batch**, which does nothing
//!    ([`new_view::choose`]). We call these batches **chosen**. The primary sends them in a
//!    **new-view**, together with the view-changes ([`send_new_view`]).
//! 3. Each backup repeats that computation when it verifies the new-view, so the primary cannot
//!    cheat. Then all replicas vote again on the chosen batches that any of them needs
//!    (`enter_view`), and the normal case continues above them.
//!
//! Why no decided batch is lost: suppose that batch `B` was decided for number 7 in view 0. Then a
//! quorum sent commits for it, say replicas 0, 1 and 2. Any quorum of view-changes, say from 1, 2
//! and 3, includes a correct replica that sent such a commit. That replica committed before it left
//! view 0, so its view-change has the certificate for `B`. No other batch has a certificate for
//! number 7 in view 0, so view 1 chooses `B`, and only `B` can be prepared there. The same step
//! then repeats for each later view: every certificate from view 0 on is for `B`, and each quorum
//! shows one of them. An older certificate for another batch loses, because the highest view wins.
//!
//! # Checkpoints
//!
//! Certificates cannot be kept forever. At regular numbers, each replica signs the digest of its
//! state ([`vote_for_checkpoint`]), once that is **durable**: the replica could compute it again
//! from its disk. A quorum of matching signatures proves that the state is durable at `f + 1`
//! correct replicas. The checkpoint is then **certified**. It becomes **stable** at a replica once
//! the state is durable there too, and that replica then forgets all older certificates
//! ([`make_stable`]). In its view-changes, the checkpoint's certificate stands in for them, and a
//! new view chooses nothing at or below it. A replica that is further behind fetches the state.
//!
//! Replicas accept proposals only within the **window**, a fixed count of numbers above their stable
//! checkpoint. That bounds their memory and the size of a view-change, whatever a faulty primary
//! proposes.
//!
//! # Crashes
//!
//! A replica that forgets a vote could contradict it, and would then be one of the faulty ones. So
//! each vote goes to a write-ahead log before it leaves, and [`restart`] reads that log. As an
//! optimisation, a replica may log a **reservation** in advance, and then send the pre-prepares and
//! prepares in its range immediately. After a crash, it abstains from that range.
//!
//! # What the caller must do
//!
//! **For safety:**
//!
//! 1. Give all members the same [`EpochContext`], and verify each message with that context and
//!    [`Verified::check`]. This checks signatures, certificates, that only a view's primary
//!    proposes, and that a new-view follows from its view-changes.
//! 2. After each call, take all outputs with [`poll`], and append each [`Record`] to the log, in
//!    order. Nothing that follows from a vote may leave the replica, or reach its disk outside the
//!    log, before all earlier records are synced, except for [`Output::SendNow`]. That includes
//!    decisions and their results, because a replica counts its own vote as soon as it has signed it.
//! 3. Have one `Agreement` for each key and epoch, and sign no vote with that key elsewhere. After a
//!    crash, sync the log, and give [`restart`] all its records, except those that [`log_head`] has
//!    replaced. A replica that has lost its log, or [`is_halted`], must never vote with that key
//!    again. [`compare_log_with`] helps to notice such a loss.
//! 4. [`propose`] and [`accept`] only valid batches. Keep each batch that these or [`on_batch`] have
//!    named until [`retain_needed_batches`] omits it, and log it with its records.
//! 5. Execute the decided batches deterministically, in order and without gaps. Take another state
//!    only if it has the digest of a checkpoint certificate.
//! 6. Call [`vote_for_checkpoint`] and [`make_stable`] only for a state that is durable here, at
//!    numbers that all members use for checkpoints.
//! 7. To end the epoch, let a decided batch fix the epoch's last checkpoint, at least a window
//!    ahead of that batch. Pass this last number to each call of [`make_stable`] and
//!    [`begin_voting`]. The number is stored only in the replicated state, so a replica must have
//!    its stable state before it begins to vote. Then nobody votes beyond the end, and the next
//!    epoch is a new `Agreement` that begins there.
//!
//! **For progress,** where a mistake cannot fork the cluster:
//!
//! - Repeat lost messages, and fetch missing batches, decisions and states.
//! - Leave a view that stands still, or whose primary [`must_resign`], with growing timeouts. A
//!   replica that leaves a view alone cannot return, so first agree on that with the others, as
//!   Raft's pre-vote does.
//! - As a new primary, pick view-changes whose batches you can get. A faulty replica may show a
//!   certificate, and withhold its batch.
//!
//! `quorate-replica` is such a caller.
//!
//! # Example
//!
//! Four replicas decide a batch. Then they all crash, and three return without the primary. Their
//! logs and a view change keep the batch.
//!
//! ```
#![doc = include_str!("example.rs")]
//! ```
//!
//! # Why we believe it
//!
//! Three checks complement each other, because each is blind where another one sees.
//!
//! | check | what it examines | how much | what it leaves out |
//! | --- | --- | --- | --- |
//! | the **proof** | the rules, as a specification in Z3 | any number of replicas, views and crashes | the code, and progress |
//! | the **search** | this crate, with its real checks | all schedules of four replicas, one of them faulty, within small scopes and some reductions | more than two numbers or four views, the caller, and progress |
//! | the **simulator** | whole replicas and their clients, with timers, disks and epochs | random schedules of up to 16 replicas | the cases that its runs don't reach |
//!
//! The search is part of this crate's tests. The file `tests/search/mod.rs` says exactly which
//! schedules it covers. The proof and the simulator are described in `docs/spec/proof.md`.
//!
//! # Where to find the steps of the proof
//!
//! The proof in `tests/search/proof`, at the top of the repository, shows that the following
//! actions never decide two batches for one number. Comments cite the rules of `docs/spec` by
//! numbers such as `VC-4`. Read the files in this order.
//!
//! | file | action of the proof | function |
//! | --- | --- | --- |
//! | `normal_case.rs` | `vote` | [`propose`], `try_prepare`; for chosen batches also [`send_new_view`] |
//! | | `certify_votes`, `commit` | `try_commit` |
//! | | `decide` | `try_decide` |
//! | `view_change.rs` | `ask` | [`start_view_change`] |
//! | | `enter` | [`send_new_view`], [`on_new_view`], `enter_view` |
//! | `checkpoints.rs` | `attest` | [`vote_for_checkpoint`] |
//! | | `certify_state` | `try_certify` |
//! | | `stabilize` | [`make_stable`] |
//! | `restart.rs` | `restart` | [`restart`] |
//! | | `delete_vote`, `delete_prepared`, `delete_view_change`, `delete_new_view` | the caller, after [`log_head`] |
//! | `vote_reservation.rs` | `reserve` | `send_vote` |
//! | | `sync_vote` | the caller, for [`Output::Persist`] |
//! | | `release` | [`stop`]; a reservation in a later view; [`log_head`] |
//!
//! `new_view.rs` chooses the batches that a new view must keep, and `messages/checks.rs` has the
//! rules by which a backup checks that choice. Read both with `view_change.rs`.
//!
//! On a first reading, skip `vote_reservation.rs` and `rollback.rs`: PBFT works without them.
//!
//! Each signature passes `vote_guard.rs`, which panics rather than sign two conflicting votes, or
//! one in a view that was left. `rollback.rs` notices a log that has lost data. The other files
//! hold data: `views`, `slot` and `tally` that of one view, `certificates` what outlives it, and
//! `messages` what the replicas send.
//!
//! [`accept`]: Agreement::accept
//! [`begin_voting`]: Agreement::begin_voting
//! [`compare_log_with`]: Agreement::compare_log_with
//! [`is_halted`]: Agreement::is_halted
//! [`must_resign`]: Agreement::must_resign
//! [`poll`]: Agreement::poll
//! [`log_head`]: Agreement::log_head
//! [`make_stable`]: Agreement::make_stable
//! [`on_batch`]: Agreement::on_batch
//! [`on_new_view`]: Agreement::on_new_view
//! [`on_pre_prepare`]: Agreement::on_pre_prepare
//! [`propose`]: Agreement::propose
//! [`restart`]: Agreement::restart
//! [`retain_needed_batches`]: Agreement::retain_needed_batches
//! [`send_new_view`]: Agreement::send_new_view
//! [`start_view_change`]: Agreement::start_view_change
//! [`stop`]: Agreement::stop
//! [`vote_for_checkpoint`]: Agreement::vote_for_checkpoint

#![warn(missing_docs, unreachable_pub)]

mod agreement;
mod certificates;
mod checkpoints;
#[cfg(any(test, feature = "testing"))]
mod invariants;
mod messages;
pub mod new_view;
mod normal_case;
mod output;
mod restart;
mod rollback;
mod slot;
mod tally;
#[cfg(test)]
mod tests;
mod view_change;
mod views;
mod vote_guard;
mod vote_reservation;

pub use agreement::{Agreement, AgreementOptions};
pub use certificates::Certificates;
pub use messages::*;
pub use normal_case::Admission;
pub use output::{Event, Message, Output, Record, ReservableVote};
pub use slot::Slot;
pub use tally::Tally;
pub use views::{EnteredView, Views};
