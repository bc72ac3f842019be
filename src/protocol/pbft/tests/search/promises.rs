//! What a correct replica may say and must remember. These checks run at each of its steps.
//!
//! Agreement follows from these rules, so a broken rule is a bug even where the scope is too small
//! to turn it into a fork. Each failed assertion completes the sentence "the replica ...".

use super::items::{Item, Kind, Label, unverified};
use super::replica::{Replica, Setting};
use crate::tests::reference::{self, Reference};
use crate::{Agreement, Record, Verified};
use crate::{Commit, Message, NULL, NewView, PrePrepare, Prepare, ViewChange, VoteKind};
use quorate_core::invariants::{Inspection, Scale};
use quorate_core::model::Model;
use quorate_core::types::{Digest, Seq, View};
use std::rc::Rc;

/// The messages that a replica has sent. They bind it, whatever it remembers itself.
#[derive(Clone, Default, Hash)]
pub(super) struct Promises {
    /// In the order of their views, numbers and kinds.
    pub(super) sent: Vec<Rc<Message>>,
}

impl Promises {
    pub(super) fn has_attested(&self, seq: Seq) -> bool {
        self.labels().any(|vote| vote.is(VoteKind::Checkpoint) && vote.seq == seq)
    }

    /// Any further message in a view that was left is a fault, so it no longer matters what the
    /// replica has said there. Only its latest commits stay binding.
    pub(super) fn forget_left_views(&mut self) {
        let latest_view = self.labels().map(|label| label.view).max();
        let latest_commits = self.latest_commits();
        self.sent.retain(|message| match &**message {
            Message::Commit(vote) => latest_commits.contains(&vote.body),
            Message::Checkpoint(_) => true,
            other => Some(Label::of(other).view) == latest_view,
        });
    }

    fn labels(&self) -> impl Iterator<Item = Label> {
        self.sent.iter().map(|message| Label::of(message))
    }

    /// The commit of the highest view for each number.
    fn latest_commits(&self) -> Vec<Commit> {
        let mut latest: Vec<Commit> = Vec::new();
        for message in &self.sent {
            if let Message::Commit(vote) = &**message {
                latest.retain(|earlier| earlier.seq != vote.body.seq);
                latest.push(vote.body);
            }
        }
        latest
    }

    /// Adds a message, which must not contradict an earlier one (ST-3).
    fn add(&mut self, message: &Message) {
        let place = |message: &Message| {
            let Label { view, seq, kind, .. } = Label::of(message);
            (view, seq, kind)
        };
        match self.sent.binary_search_by_key(&place(message), |earlier| place(earlier)) {
            Err(index) => self.sent.insert(index, Rc::new(message.clone())),
            Ok(index) => {
                let earlier = &*self.sent[index];
                assert!(
                    unverified(earlier) == unverified(message),
                    "it sends {}, after {}",
                    Item::Message(message.clone()),
                    Item::Message(earlier.clone())
                );
            }
        }
    }
}

impl Replica {
    /// Checks a message that is about to leave, and notes it as a promise.
    pub(super) fn check_message(&mut self, message: &Message, is_synced: bool, setting: &Setting) {
        let label = Label::of(message);
        let require = |holds: bool, objection: &str| {
            assert!(holds, "it sends {}, {objection}", Item::Message(message.clone()));
        };
        require(self.is_voting, "although it must not vote");
        require(label.by == self.agreement.id, "which is not its own");
        if let Message::NewView(signed) = message {
            require(follows_from_view_changes(&signed.body, setting), "against VC-9");
        }
        let verdict = Verified::check(unverified(message), setting.epoch, &Model);
        require(verdict.is_ok(), "which its peers refuse");

        if !label.is(VoteKind::Checkpoint) {
            let has_left = self.promises.labels().any(|earlier| earlier.view > label.view);
            require(!has_left, "after it has left that view (VC-4)");
        }
        match message {
            Message::PrePrepare(_) | Message::Prepare(_) | Message::Commit(_) => {
                require(self.is_in_window(label.seq, setting), "outside its window (NC-4)");
                require(self.holds(label.digest), "without holding the batch (NC-8)");
                require(self.new_view_allows(label, setting), "against its new-view (VC-11)");
            }
            Message::ViewChange(signed) => {
                let is_complete = self.shows_all_commits(&signed.body, setting);
                require(is_complete, "which hides a batch that it has committed (VC-5)");
            }
            Message::NewView(signed) => {
                signed
                    .proposals()
                    .for_each(|chosen| self.promises.add(&Message::PrePrepare(chosen)));
            }
            Message::Checkpoint(_) => {}
        }
        if label.is(VoteKind::Commit) {
            require(self.has_certificate_for(label), "without a prepared certificate (NC-8)");
        }
        if self.restarts_left > 0 {
            let is_durable =
                if is_synced { self.has_logged(label) } else { self.has_reserved(label) };
            require(is_durable, "of which its disk knows nothing (ST-1, OP-3)");
        }
        self.promises.add(message);
    }

    fn is_in_window(&self, seq: Seq, setting: &Setting) -> bool {
        let stable = self.agreement.stable();
        let is_in_epoch = setting.scope.end().is_none_or(|end| seq <= end);
        stable < seq && seq.0 <= stable.0 + setting.epoch.window && is_in_epoch
    }

    fn holds(&self, batch: Digest) -> bool {
        batch == NULL || self.batches.contains(&batch)
    }

    /// Whether the replica has entered the view of a vote, and the vote keeps that view's choices.
    fn new_view_allows(&self, vote: Label, setting: &Setting) -> bool {
        let Some(new_view) = self.agreement.views().entered() else { return vote.view.0 == 0 };
        let view_changes = Vec::from_iter(new_view.body.view_changes.iter().map(|one| &one.body));
        let plan = reference::choose(setting.epoch.start, &view_changes);
        let is_rival = |(seq, batch): &(Seq, Digest)| *seq == vote.seq && *batch != vote.digest;
        new_view.body.view == vote.view
            && vote.seq > plan.stable
            && !plan.chosen.iter().any(is_rival)
    }

    fn has_certificate_for(&self, commit: Label) -> bool {
        let certificate = self.agreement.certificates().prepared(commit.seq);
        certificate
            .is_some_and(|proof| proof.view() == commit.view && proof.digest() == commit.digest)
    }

    fn shows_all_commits(&self, view_change: &ViewChange, setting: &Setting) -> bool {
        let checkpoint =
            view_change.stable.as_ref().map_or(setting.epoch.start, |proof| proof.seq());
        self.promises.latest_commits().iter().all(|commit| {
            let mut shown = view_change.prepared.iter().filter(|proof| proof.seq() == commit.seq);
            commit.seq <= checkpoint || shown.any(|proof| proof.view() >= commit.view)
        })
    }

    /// Whether the synced part of the log has the record that stands for a message.
    fn has_logged(&self, message: Label) -> bool {
        self.log[..self.synced].iter().any(|record| {
            let logged = match record.clone() {
                Record::PrePrepare(proposal) => Message::PrePrepare(proposal),
                Record::Chosen(proposal) => Message::PrePrepare(proposal),
                Record::Prepare(vote) => Message::Prepare(vote),
                Record::Checkpoint(vote) => Message::Checkpoint(vote),
                Record::ViewChange(signed) => Message::ViewChange(signed),
                Record::NewView(signed) => Message::NewView(signed),
                Record::Prepared(certificate) => {
                    let Label { view, seq, digest, .. } = Item::Prepared(certificate).label();
                    return message.is(VoteKind::Commit)
                        && message == Label { view, seq, digest, ..message };
                }
                Record::Stable(_) | Record::Reserved(..) => return false,
            };
            Label::of(&logged) == message
        })
    }

    /// Whether a reservation on disk covers a vote. Our syncs take no time, but real ones do, so
    /// the agreement must also have been told that the reservation is on disk.
    fn has_reserved(&self, vote: Label) -> bool {
        let covers = |(view, up_to): (View, Seq)| view == vote.view && vote.seq <= up_to;
        self.last_synced_reservation().is_some_and(covers) && self.confirmed.is_some_and(covers)
    }

    pub(super) fn last_synced_reservation(&self) -> Option<(View, Seq)> {
        self.log[..self.synced].iter().rev().find_map(|record| match record {
            Record::Reserved(view, up_to) => Some((*view, *up_to)),
            _ => None,
        })
    }

    pub(super) fn has_unlogged_vote(&self) -> bool {
        let is_open = |vote: &Label| vote.seq > self.agreement.stable();
        self.promises.labels().filter(is_open).any(|vote| !self.has_logged(vote))
    }

    /// A start verifies its log again, and a view-change passes these certificates on.
    pub(super) fn check_record(&self, record: &Record, setting: &Setting) {
        let is_valid = match record {
            Record::Prepared(certificate) => certificate.is_valid(setting.epoch),
            Record::Stable(certificate) => certificate.is_valid(setting.epoch),
            _ => true,
        };
        assert!(is_valid, "it logs an invalid certificate: {record:?}");
    }

    /// Checks the state between two steps.
    pub(super) fn check_state(&self, setting: &Setting) {
        // These limits assume that a window has room for at least two checkpoints.
        let window = setting.epoch.window.max(2) as usize;
        let scale = Scale {
            replicas: setting.epoch.committee.size(),
            clients: 0,
            epochs: 1,
            window,
            checkpoints: window + 1,
            client_window: 0,
            bundle_bytes: 0,
        };
        if let Err(problem) = Inspection::of(&self.agreement, scale) {
            panic!("it {problem}");
        }

        let certificates = self.agreement.certificates();
        let mut decided_through = self.agreement.stable();
        while certificates.decided(decided_through.next()).is_some() {
            decided_through = decided_through.next();
        }
        assert_eq!(certificates.decided_through(), decided_through, "it miscounts its decisions");

        for certificate in certificates.all_prepared() {
            assert!(self.holds(certificate.digest()), "it has deleted a prepared batch (VC-5)");
        }
        self.require_to_remember_promises();

        // A restarted replica answers no read until it has executed this far (RD-4).
        let barrier = self.agreement.highest_open_prepared().map(|certificate| certificate.seq());
        let barrier = barrier.unwrap_or(self.agreement.stable());
        for commit in self.promises.latest_commits() {
            let is_covered = commit.seq <= barrier || self.is_dropped_by_new_view(&commit, setting);
            assert!(is_covered, "it would answer reads before {commit:?} is settled");
        }
    }

    /// Checks that the replica knows what binds it. A replica that has forgotten a promise, usually
    /// in a restart, would otherwise fail only if the adversary still had time to exploit that.
    fn require_to_remember_promises(&self) {
        let agreement = &self.agreement;
        for promise in self.promises.labels() {
            assert!(promise.view <= agreement.view(), "it has returned to a view that it had left");

            // Up to the last number of a new-view, a replica accepts only the chosen batch anyway.
            let Label { view, seq, by, .. } = promise;
            let is_open = seq > agreement.stable() && agreement.views().is_free(seq);
            let digest = Digest::of(b"a rival");
            let would_contradict = match promise.kind {
                Kind::Vote(VoteKind::PrePrepare) => {
                    agreement.vote_guard.allows(&PrePrepare { view, seq, digest, by })
                }
                Kind::Vote(VoteKind::Prepare) => {
                    agreement.vote_guard.allows(&Prepare { view, seq, digest, by })
                }
                _ => false,
            };
            assert!(!(is_open && would_contradict), "it would vote again on number {seq} (OP-4)");
        }
        for Commit { view, seq, .. } in self.promises.latest_commits() {
            let certificate = agreement.certificates().prepared(seq);
            let is_kept =
                seq <= agreement.stable() || certificate.is_some_and(|proof| proof.view() >= view);
            assert!(is_kept, "it has lost the certificate for its commit at number {seq} (VC-5)");
        }
    }

    fn is_dropped_by_new_view(&self, commit: &Commit, setting: &Setting) -> bool {
        self.agreement.views().entered().is_some_and(|new_view| {
            let view_changes =
                Vec::from_iter(new_view.body.view_changes.iter().map(|one| &one.body));
            let plan = reference::choose(setting.epoch.start, &view_changes);
            let last = plan.chosen.last().map_or(plan.stable, |(seq, _)| *seq);
            commit.view < new_view.body.view && commit.seq > last
        })
    }
}

/// Whether a new-view proposes exactly the batches that VC-9 chooses.
fn follows_from_view_changes(new_view: &NewView, setting: &Setting) -> bool {
    let view_changes = Vec::from_iter(new_view.view_changes.iter().map(|signed| &signed.body));
    let expected = reference::choose(setting.epoch.start, &view_changes).chosen;
    new_view.pre_prepares.iter().map(|chosen| (chosen.body.seq, chosen.body.digest)).eq(expected)
}

/// A compaction must not change anything that binds the replica after a restart.
pub(super) fn require_same_commitments(whole: &Agreement, compacted: &Agreement) {
    macro_rules! require_same {
        ($what:literal, |$agreement:ident| $value:expr) => {
            let [before, after] = [whole, compacted].map(|$agreement| $value);
            assert!(before == after, "it loses {} in a compaction", $what);
        };
    }
    require_same!("a record that it needs to vote", |restarted| restarted.is_halted());
    require_same!("its view", |restarted| restarted.view());
    require_same!("its new-view", |restarted| restarted.views().entered());
    require_same!("its view-change", |restarted| restarted.views().own_view_change());
    require_same!("its checkpoint", |restarted| restarted.stable_certificate());
    require_same!("a vote", |restarted| Vec::from_iter(restarted.own_checkpoint_votes()));
    require_same!("a certificate", |restarted| Vec::from_iter(
        restarted.certificates().all_prepared()
    ));
    require_same!("a proposal", |restarted| Vec::from_iter(restarted.views().accepted(Seq(0))));
    require_same!("its reservation", |restarted| abstentions(restarted));
}

/// A replica never finds out which votes a crash has erased, so no later restart may lift the ban
/// on those numbers (OP-4).
pub(super) fn require_to_keep_abstaining(before: &Agreement, after: &Agreement) {
    if before.view() == after.view() {
        let is_kept = |seq: &Seq| after.vote_guard.must_abstain(after.view(), *seq);
        assert!(abstentions(before).iter().all(is_kept), "it no longer abstains after a restart");
    }
}

/// The numbers in the window for which a replica may have sent a vote that it cannot remember.
fn abstentions(agreement: &Agreement) -> Vec<Seq> {
    let window = (agreement.stable().0 + 1..=agreement.window_end().0).map(Seq);
    window.filter(|seq| agreement.vote_guard.must_abstain(agreement.view(), *seq)).collect()
}
