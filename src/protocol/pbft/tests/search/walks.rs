//! Random walks of one replica, with longer histories than the search can afford. They mix all its
//! inputs in any order, in clusters of up to seven replicas, and check only its promises.
//!
//! The promises of `promises.rs` bind a replica whatever the others do. So we need no cluster here:
//! the walk holds the keys of all other members, and can show the replica any valid message at any
//! moment. That makes rare situations cheap, such as a new-view whose checkpoint is far ahead.

use super::cases::Case::{self, *};
use super::cases::Cases;
use super::fingerprint::{Id, Table};
use super::items::Item;
use super::panics::{catch, latest_panic};
use super::replica::{Ending, Input, Replica, Setting};
use super::scope::{A, B, Disks, Order, PLAIN, Scope};
use crate::tests::{reference, sign};
use crate::{Checkpoint, CheckpointCertificate, Commit, CommitCertificate, EpochContext, Message};
use crate::{NULL, NewView, PrePrepare, Prepare, PreparedCertificate, Signed, Verified};
use crate::{ViewChange, VoteKind};
use quorate_core::random::Random;
use quorate_core::types::{Digest, ReplicaId, Seq, View};
use std::ops::Range;

const STEPS: usize = 60;

const MUST_REACH: [Case; 9] = [
    EntersUnasked,
    ChosenAboveWindow,
    EarlyVote,
    OldMessage,
    Equivocation,
    UnloggedVote,
    RestartDuringViewChange,
    RollbackNoticed,
    RivalCertificates,
];

#[test]
fn replica_keeps_its_promises_on_random_walks() {
    walk(0..2_000);
}

pub(super) fn walk(seeds: Range<u64>) {
    let mut cases = Cases::default();
    for seed in seeds {
        let mut walk = Walk::new(seed);
        if catch(|| walk.run(&mut cases)).is_none() {
            panic!("The walk with seed {seed} fails. {}", walk.explain_failure());
        }
    }
    cases.require(&MUST_REACH);
}

/// The kinds of things that can happen next.
#[derive(Clone, Copy, PartialEq)]
enum Happening {
    Proposal,
    Prepares,
    Commits,
    Decision,
    Batch,
    Timeout,
    NewView,
    ViewChange,
    CheckpointVotes,
    StableCheckpoint,
    SkippedVotes,
    Confirmation,
    Compaction,
    Crash,
    Stop,
}

struct Walk {
    random: Random,
    scope: Scope,
    epoch: EpochContext,
    id: ReplicaId,
    /// Each entry is equally likely to happen next.
    happenings: Vec<Happening>,
    items: Table<Item>,
    replica: Replica,
    steps: Vec<(Input, Ending)>,
}

impl Walk {
    fn new(seed: u64) -> Walk {
        let mut random = Random::new(seed);
        let scope = Scope {
            replicas: one_of(&mut random, &[4, 4, 4, 5, 6, 7]),
            views: u64::MAX,
            window: random.between(2, 5),
            epoch_length: random.in_thousand(200).then(|| random.between(2, 6)),
            missing_batches: random.in_thousand(500),
            restarts: u8::MAX,
            reservation: one_of(&mut random, &[0, 2, 4, 8]),
            disks: one_of(
                &mut random,
                &[Disks::Sound, Disks::Sound, Disks::Sound, Disks::RolledBack],
            ),
            order: Order::Any,
            single_votes: &[VoteKind::ViewChange],
            merges: false,
            ..PLAIN
        };
        let id = ReplicaId(random.below(3) as u16);
        Walk {
            happenings: draw_happenings(&mut random),
            random,
            scope,
            epoch: scope.epoch(),
            id,
            items: Table::new(true),
            replica: Replica::new(id, &scope),
            steps: Vec::new(),
        }
    }

    fn run(&mut self, cases: &mut Cases) {
        while self.steps.len() < STEPS {
            // A replica that only listens breaks no promise, so it should not do that for long.
            if !self.replica.is_voting && self.random.in_thousand(600) {
                self.take(Input::BeginVoting, false, cases);
            }
            if self.random.in_thousand(100) {
                self.happenings = draw_happenings(&mut self.random);
            }
            let happening = one_of(&mut self.random, &self.happenings);
            let may_crash = self.happenings.contains(&Happening::Crash);
            for input in self.inputs_for(happening, cases) {
                let crashes =
                    happening == Happening::Crash || (may_crash && self.random.in_thousand(20));
                self.take(input, crashes, cases);
            }
            self.try_restart(cases);
        }
    }

    /// Checks that the present state would survive a restart, and then goes on as if none had
    /// happened. So even a walk without restarts tests the log.
    fn try_restart(&mut self, cases: &mut Cases) {
        let before = self.replica.clone();
        match self.random.below(3) {
            0 => self.take(Input::StopAndRestart, false, cases),
            1 => self.take(Input::Compact, false, cases),
            _ => self.take(Input::Wait, true, cases),
        }
        self.steps.pop();
        self.replica = before;
    }

    fn take(&mut self, input: Input, crashes: bool, cases: &mut Cases) {
        self.steps.push((input.clone(), Ending::Normal));
        let setting =
            &mut Setting { scope: &self.scope, epoch: &self.epoch, items: &self.items, cases };
        let mut ending = Ending::Normal;
        if crashes && self.replica.may_take(&input, setting) {
            let points = Vec::from_iter(self.replica.crash_points(&input, setting));
            ending = self.random.pick(&points).map_or(ending, |kept| Ending::Crash(*kept));
            self.steps.last_mut().expect("we have just added it").1 = ending;
        }
        if let Some((next, _)) = self.replica.step(&input, ending, setting) {
            self.replica = next;
        }
    }

    /// Removes the steps that the failure does not need, and lists the others.
    fn explain_failure(&self) -> String {
        let mut steps = self.steps.clone();
        for position in (0..steps.len()).rev() {
            let mut shorter = steps.clone();
            shorter.remove(position);
            if catch(|| self.replay(&shorter, &mut Vec::new())).is_none() {
                steps = shorter;
            }
        }
        let Scope { replicas, window, reservation, .. } = self.scope;
        let mut transcript = vec![format!(
            "There are {replicas} replicas, with a window of {window} and a reservation of {reservation}."
        )];
        catch(|| self.replay(&steps, &mut transcript));
        format!("{}\nFailure: {}", transcript.join("\n"), latest_panic())
    }

    fn replay(&self, steps: &[(Input, Ending)], transcript: &mut Vec<String>) {
        let Walk { scope, epoch, items, .. } = self;
        let setting = &mut Setting { scope, epoch, items, cases: &mut Cases::default() };
        let mut replica = Replica::new(self.id, scope);
        for (input, ending) in steps {
            // Without an earlier step, this crash may be one that the disk does not allow.
            if let Ending::Crash(kept) = ending
                && !(replica.may_take(input, setting)
                    && replica.crash_points(input, setting).contains(kept))
            {
                return;
            }
            transcript.push(format!("{:?} {}.", self.id, input.in_words(items)));
            transcript.extend(ending.in_words());
            if let Some((next, sent)) = replica.step(input, *ending, setting) {
                transcript.extend(
                    sent.into_iter().map(|sent| format!("  It sends {}.", Item::Message(sent))),
                );
                replica = next;
            }
        }
    }
}

/// Gives each kind of happening a rate of its own, or leaves it out. A stretch that has only a few
/// kinds gets much further with their combinations than one that has them all.
fn draw_happenings(random: &mut Random) -> Vec<Happening> {
    use Happening::*;
    let mut happenings = vec![Proposal; 4];
    for happening in [Prepares, Batch, Timeout, NewView, Confirmation, Crash] {
        happenings.extend(vec![happening; one_of(random, &[0, 1, 1, 2, 4])]);
    }
    for happening in [
        Commits,
        Decision,
        ViewChange,
        CheckpointVotes,
        StableCheckpoint,
        SkippedVotes,
        Compaction,
        Stop,
    ] {
        happenings.extend(vec![happening; one_of(random, &[0, 0, 1, 2])]);
    }
    happenings
}

/// # The inputs
impl Walk {
    fn inputs_for(&mut self, happening: Happening, cases: &mut Cases) -> Vec<Input> {
        let view = self.draw_view();
        let seq = self.draw_number();
        let accepted = self.replica.agreement.views().slot(seq).and_then(|slot| slot.digest());
        let digest = accepted.filter(|_| self.random.in_thousand(800)).unwrap_or(self.draw_batch());
        let primary = self.epoch.committee.primary(view);
        match happening {
            Happening::Proposal if primary == self.id => vec![Input::Propose(view, seq, digest)],
            Happening::Proposal => {
                vec![self.receive(Message::PrePrepare(sign(PrePrepare {
                    view,
                    seq,
                    digest,
                    by: primary,
                })))]
            }
            Happening::Prepares => {
                let backups = self.draw_voters().into_iter().filter(|by| *by != primary);
                let votes =
                    backups.map(|by| Message::Prepare(sign(Prepare { view, seq, digest, by })));
                votes.map(|vote| self.receive(vote)).collect()
            }
            Happening::Commits => {
                let commit = |by| Message::Commit(sign(Commit { view, seq, digest, by }));
                self.draw_voters().into_iter().map(|by| self.receive(commit(by))).collect()
            }
            Happening::Decision => {
                let votes =
                    Vec::from_iter(self.others().map(|by| sign(Commit { view, seq, digest, by })));
                let proof = CommitCertificate::new(self.epoch.committee, view, seq, digest, &votes);
                vec![Input::LearnDecision(
                    self.items.intern(Item::Committed(proof.expect("a quorum"))),
                )]
            }
            Happening::Batch => vec![Input::FetchBatch(one_of(&mut self.random, &[A, B]))],
            Happening::Timeout => vec![Input::AskForView(self.draw_later_view())],
            Happening::NewView => self.draw_new_view(cases),
            Happening::ViewChange => {
                let by = self.draw_voters()[0];
                let view_change = self.draw_view_change(view.max(View(1)), by);
                vec![self.receive(Message::ViewChange(view_change))]
            }
            Happening::CheckpointVotes => {
                let seq = self.draw_checkpoint();
                let digest = self.replica.state_at(seq).unwrap_or(digest);
                let vote = |by| Message::Checkpoint(sign(Checkpoint { seq, digest, by }));
                let votes = self.draw_voters().into_iter().map(|by| self.receive(vote(by)));
                [Input::Attest(seq)].into_iter().chain(votes).collect()
            }
            Happening::StableCheckpoint => {
                let seq = self.draw_checkpoint();
                vec![Input::Stabilize(self.items.intern(Item::Stable(self.stable(seq))))]
            }
            Happening::SkippedVotes if self.random.in_thousand(500) => vec![Input::SkipVotes],
            Happening::SkippedVotes => vec![Input::HearOfSlowPeer],
            Happening::Confirmation => vec![Input::ConfirmReservation],
            Happening::Compaction => vec![Input::Compact],
            Happening::Crash => vec![Input::Wait],
            Happening::Stop => vec![Input::StopAndRestart],
        }
    }

    fn receive(&mut self, message: Message) -> Input {
        Input::Receive(self.intern(message))
    }

    fn intern(&mut self, message: Message) -> Id {
        self.items.intern(Item::Message(message))
    }

    fn others(&self) -> impl Iterator<Item = ReplicaId> + use<> {
        let id = self.id;
        self.epoch.committee.replicas().filter(move |other| *other != id)
    }

    /// All other members, or only one of them.
    fn draw_voters(&mut self) -> Vec<ReplicaId> {
        let others = Vec::from_iter(self.others());
        if self.random.in_thousand(600) { others } else { vec![one_of(&mut self.random, &others)] }
    }

    /// Usually the replica's own view, and sometimes one of its neighbours.
    fn draw_view(&mut self) -> View {
        let own = self.replica.agreement.view();
        let neighbours = [View(own.0.saturating_sub(1)), own.next()];
        if self.random.in_thousand(900) { own } else { one_of(&mut self.random, &neighbours) }
    }

    fn draw_later_view(&mut self) -> View {
        View(self.replica.agreement.view().0 + one_of(&mut self.random, &[1, 1, 1, 2]))
    }

    /// Usually one of the first numbers of the window, and sometimes one at its edges.
    fn draw_number(&mut self) -> Seq {
        let window = self.epoch.window;
        let distance = one_of(&mut self.random, &[1, 1, 1, 2, 2, 2, 3, 3, 0, window, window + 1]);
        self.replica.agreement.stable().plus(distance).max(Seq(1))
    }

    fn draw_checkpoint(&mut self) -> Seq {
        let seq = self.draw_number();
        self.scope.end().map_or(seq, |end| seq.min(end))
    }

    fn draw_batch(&mut self) -> Digest {
        one_of(&mut self.random, &[A, A, B, B, NULL])
    }

    /// Lets the replica lead the view that it awaits, or shows it the new-view of another primary.
    fn draw_new_view(&mut self, cases: &mut Cases) -> Vec<Input> {
        let views = self.replica.agreement.views();
        let own = views.own_view_change().cloned();
        let is_next = views.is_active() && self.random.in_thousand(850);
        let view = if is_next { self.draw_later_view() } else { self.draw_view().max(View(1)) };
        let by = self.epoch.committee.primary(view);
        let authors = self.others().take(self.epoch.committee.quorum());
        let view_changes =
            Vec::from_iter(authors.map(|author| self.draw_view_change(view, author)));
        if by == self.id {
            let all = view_changes.into_iter().chain(own);
            let ids = all.map(|signed| self.intern(Message::ViewChange(signed))).collect();
            return vec![Input::AskForView(view), Input::Lead(ids)];
        }

        let bodies = Vec::from_iter(view_changes.iter().map(|signed| &signed.body));
        let propose = |(seq, digest)| sign(PrePrepare { view, seq, digest, by }).into_inner();
        let pre_prepares =
            reference::choose(self.epoch.start, &bodies).chosen.into_iter().map(propose).collect();
        let view_changes = view_changes.into_iter().map(Verified::into_inner).collect();
        let new_view = NewView { view, by, view_changes, pre_prepares };
        cases.count_choices(&new_view);
        vec![self.receive(Message::NewView(sign(new_view)))]
    }

    fn draw_view_change(&mut self, view: View, by: ReplicaId) -> Verified<Signed<ViewChange>> {
        let has_checkpoints = self.happenings.contains(&Happening::StableCheckpoint);
        let checkpoint =
            (has_checkpoints && self.random.in_thousand(500)).then(|| self.draw_checkpoint());
        let first = checkpoint.unwrap_or(self.epoch.start).next();

        let mut prepared = Vec::new();
        let rate = one_of(&mut self.random, &[0, 0, 0, 300, 600]);
        for seq in (0..self.epoch.window.min(3)).map(|distance| first.plus(distance)) {
            let earlier = View(self.random.below(view.0));
            let digest = self.draw_batch();
            if self.random.in_thousand(rate) && self.scope.end().is_none_or(|end| seq <= end) {
                prepared.extend(self.prepared(earlier, seq, digest));
            }
        }
        let stable = checkpoint.map(|seq| self.stable(seq).into_inner());
        sign(ViewChange { view, by, stable, prepared: prepared.into() })
    }

    /// A prepared certificate, unless that would take the signature of the replica under test.
    fn prepared(&self, view: View, seq: Seq, digest: Digest) -> Option<PreparedCertificate> {
        let primary = self.others().find(|id| *id == self.epoch.committee.primary(view))?;
        let proposal = sign(PrePrepare { view, seq, digest, by: primary });
        let votes = Vec::from_iter(self.others().map(|by| sign(Prepare { view, seq, digest, by })));
        PreparedCertificate::new(self.epoch.committee, &proposal, &votes).map(Verified::into_inner)
    }

    fn stable(&self, seq: Seq) -> Verified<CheckpointCertificate> {
        let digest = crate::tests::batch(seq.0);
        let votes = Vec::from_iter(self.others().map(|by| sign(Checkpoint { seq, digest, by })));
        CheckpointCertificate::new(self.epoch.committee, seq, digest, &votes).expect("a quorum")
    }
}

fn one_of<T: Copy>(random: &mut Random, options: &[T]) -> T {
    *random.pick(options).expect("there is an option")
}
