//! One agreement, to which a test plays all other replicas.

use super::{batch, deliver, epoch, options, sign};
use crate::{Agreement, AgreementOptions, EpochContext, Event, Message, Output, Record};
use crate::{
    Checkpoint, CheckpointCertificate, Commit, CommitCertificate, Evidence, MessageError, NewView,
    PrePrepare, Prepare, PreparedCertificate, Signed, Verified, ViewChange, new_view,
};
use quorate_core::types::{Committee, Digest, ReplicaId, Seq, View};

pub(super) struct Solo {
    pub(super) agreement: Agreement,
    pub(super) committee: Committee,
    pub(super) epoch: EpochContext,
    options: AgreementOptions,
    pub(super) log: Vec<Record>,
}

/// What has followed from a message.
#[derive(Default)]
pub(super) struct Outcome {
    pub(super) reject: Option<MessageError>,
    pub(super) prepares: Vec<Prepare>,
    pub(super) commits: Vec<Commit>,
    pub(super) checkpoints: Vec<Checkpoint>,
    pub(super) view_changes: Vec<ViewChange>,
    pub(super) new_views: Vec<Verified<Signed<NewView>>>,
    /// How many of the votes have left without waiting for a sync.
    pub(super) sent_now: usize,
    /// The view and end of each reservation that the caller is to confirm.
    pub(super) reservations: Vec<(u64, u64)>,
    pub(super) decided: Vec<u64>,
    pub(super) certified: Vec<u64>,
    pub(super) evidence: Vec<Evidence>,
    /// All other events.
    pub(super) events: Vec<Event>,
}

impl Outcome {
    pub(super) fn votes(&self) -> usize {
        self.prepares.len() + self.commits.len()
    }

    fn add_message(&mut self, message: Message) {
        match message {
            Message::PrePrepare(_) => {}
            Message::Prepare(vote) => self.prepares.push(vote.body),
            Message::Commit(vote) => self.commits.push(vote.body),
            Message::Checkpoint(vote) => self.checkpoints.push(vote.body),
            Message::ViewChange(signed) => self.view_changes.push(signed.into_inner().body),
            Message::NewView(signed) => self.new_views.push(signed),
        }
    }
}

impl Solo {
    pub(super) fn new(id: u16) -> Solo {
        Solo::of(4, id)
    }

    pub(super) fn of(replicas: u16, id: u16) -> Solo {
        Solo::with(epoch(replicas), options(ReplicaId(id)))
    }

    pub(super) fn with(epoch: EpochContext, options: AgreementOptions) -> Solo {
        let mut agreement = Agreement::new(&epoch, options.clone());
        agreement.begin_voting(None);
        Solo { agreement, committee: epoch.committee, epoch, options, log: Vec::new() }
    }

    pub(super) fn view(&self) -> u64 {
        self.agreement.view().0
    }

    /// Restarts from the log, and only listens.
    pub(super) fn reopen(&mut self) -> Outcome {
        self.agreement = Agreement::restart(&self.epoch, self.options.clone(), self.log.clone());
        self.drain()
    }

    pub(super) fn begin_voting(&mut self) -> Outcome {
        self.agreement.begin_voting(None);
        self.drain()
    }

    pub(super) fn restart(&mut self) -> Outcome {
        self.reopen();
        self.begin_voting()
    }

    pub(super) fn propose(&mut self, view: u64, seq: u64, digest: Digest) -> Outcome {
        self.receive(Message::PrePrepare(self.proposal(View(view), Seq(seq), digest)))
    }

    pub(super) fn prepare_from(&mut self, by: u16, view: u64, seq: u64, digest: Digest) -> Outcome {
        let body = Prepare { view: View(view), seq: Seq(seq), digest, by: ReplicaId(by) };
        self.receive(Message::Prepare(sign(body)))
    }

    pub(super) fn commit_from(&mut self, by: u16, view: u64, seq: u64, digest: Digest) -> Outcome {
        let body = Commit { view: View(view), seq: Seq(seq), digest, by: ReplicaId(by) };
        self.receive(Message::Commit(sign(body)))
    }

    pub(super) fn checkpoint_from(&mut self, by: u16, seq: u64, digest: Digest) -> Outcome {
        let body = Checkpoint { seq: Seq(seq), digest, by: ReplicaId(by) };
        self.receive(Message::Checkpoint(sign(body)))
    }

    pub(super) fn vote_for_checkpoint(&mut self, seq: u64) -> Outcome {
        self.agreement.vote_for_checkpoint(Seq(seq), batch(seq));
        self.drain()
    }

    /// Lets this backup of view 0 decide a batch.
    pub(super) fn decide(&mut self, seq: u64, digest: Digest) {
        self.propose(0, seq, digest);
        for by in self.committee.replicas() {
            self.prepare_from(by.0, 0, seq, digest);
            self.commit_from(by.0, 0, seq, digest);
        }
        assert!(self.agreement.certificates().is_decided(Seq(seq)));
    }

    /// Lets this replica enter a view as its primary. The others report these certificates.
    pub(super) fn lead(&mut self, view: u64, prepared: &[PreparedCertificate]) -> Outcome {
        self.leave_for(view);
        let all = Vec::from_iter(self.committee.replicas());
        for by in &all {
            self.view_change_from(by.0, view, prepared);
        }
        assert!(self.agreement.send_new_view(&all));
        self.drain()
    }

    pub(super) fn view_change_from(
        &mut self,
        by: u16,
        view: u64,
        prepared: &[PreparedCertificate],
    ) -> Outcome {
        self.receive(Message::ViewChange(view_change(ReplicaId(by), View(view), prepared)))
    }

    pub(super) fn leave_for(&mut self, view: u64) -> Outcome {
        self.agreement.start_view_change(View(view));
        self.drain()
    }

    /// Receives a new-view, whose view-changes all have these certificates.
    pub(super) fn enter(&mut self, view: u64, prepared: &[PreparedCertificate]) -> Outcome {
        self.enter_above(None, view, prepared)
    }

    /// Receives a new-view, whose view-changes all have this checkpoint and these certificates.
    pub(super) fn enter_above(
        &mut self,
        checkpoint: Option<u64>,
        view: u64,
        prepared: &[PreparedCertificate],
    ) -> Outcome {
        let view = View(view);
        let stable = checkpoint.map(|seq| self.certified(seq).into_inner());
        let others = self.committee.replicas().filter(|id| *id != self.agreement.id);
        let report = |by| ViewChange {
            stable: stable.clone(),
            ..view_change(by, view, prepared).into_inner().body
        };
        let view_changes = Vec::from_iter(
            others.take(self.committee.quorum()).map(|by| sign(report(by)).into_inner()),
        );
        let plan =
            new_view::choose(self.epoch.start, view_changes.iter().map(|signed| &signed.body));
        let chosen = plan.chosen.into_iter().map(|(seq, digest)| self.proposal(view, seq, digest));
        self.receive(Message::NewView(sign(NewView {
            view,
            by: self.committee.primary(view),
            view_changes: view_changes.into(),
            pre_prepares: chosen.map(Verified::into_inner).collect(),
        })))
    }

    pub(super) fn make_stable(&mut self, seq: u64, end: Option<Seq>) -> Outcome {
        self.agreement.make_stable(self.certified(seq), end);
        self.drain()
    }

    /// A checkpoint certificate with the votes of the lowest replicas.
    pub(super) fn certified(&self, seq: u64) -> Verified<CheckpointCertificate> {
        let digest = batch(seq);
        let seq = Seq(seq);
        let votes = Vec::from_iter(
            self.committee.replicas().map(|by| sign(Checkpoint { seq, digest, by })),
        );
        CheckpointCertificate::new(self.committee, seq, digest, votes.iter())
            .expect("all have voted")
    }

    /// A commit certificate of view 0.
    pub(super) fn committed(&self, seq: u64, digest: Digest) -> Verified<CommitCertificate> {
        let view = View::FIRST;
        let seq = Seq(seq);
        let votes = Vec::from_iter(
            self.committee.replicas().map(|by| sign(Commit { view, seq, digest, by })),
        );
        CommitCertificate::new(self.committee, view, seq, digest, votes.iter())
            .expect("all have voted")
    }

    /// A certificate of view 0, with the prepares of replicas 1 and 2.
    pub(super) fn prepared(&self, seq: u64, digest: Digest) -> PreparedCertificate {
        let view = View::FIRST;
        let seq = Seq(seq);
        let votes = [1, 2].map(|by| sign(Prepare { view, seq, digest, by: ReplicaId(by) }));
        let proposal = self.proposal(view, seq, digest);
        PreparedCertificate::new(self.committee, &proposal, votes.iter())
            .expect("a quorum")
            .into_inner()
    }

    pub(super) fn proposal(
        &self,
        view: View,
        seq: Seq,
        digest: Digest,
    ) -> Verified<Signed<PrePrepare>> {
        sign(PrePrepare { view, seq, digest, by: self.committee.primary(view) })
    }

    pub(super) fn receive(&mut self, message: Message) -> Outcome {
        let reject = deliver(&mut self.agreement, message).err();
        Outcome { reject, ..self.drain() }
    }

    pub(super) fn drain(&mut self) -> Outcome {
        let mut outcome = Outcome::default();
        while let Some(output) = self.agreement.poll() {
            match output {
                Output::Persist(record) => self.log.push(record),
                Output::SendAfterSync(message) => outcome.add_message(message),
                Output::SendNow(vote) => {
                    outcome.sent_now += 1;
                    outcome.add_message(vote.into());
                }
                Output::ConfirmAfterSync(view, up_to) => {
                    outcome.reservations.push((view.0, up_to.0))
                }
                Output::Event(Event::Decided(seq, _)) => outcome.decided.push(seq.0),
                Output::Event(Event::Certified(proof)) => outcome.certified.push(proof.seq().0),
                Output::Event(Event::Equivocation(evidence)) => {
                    outcome.evidence.push(evidence.into_inner())
                }
                Output::Event(event) => outcome.events.push(event),
            }
        }
        outcome
    }
}

fn view_change(
    by: ReplicaId,
    view: View,
    prepared: &[PreparedCertificate],
) -> Verified<Signed<ViewChange>> {
    sign(ViewChange { view, by, stable: None, prepared: prepared.to_vec().into() })
}
