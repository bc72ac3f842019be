//! One agreement, to which a test plays all other replicas.

use super::{batch, deliver, epoch, options, sign};
use crate::{Agreement, EpochContext, Event, Message, Output, Record};
use crate::{
    Checkpoint, CheckpointCertificate, Commit, Evidence, MessageError, NewView, PrePrepare,
    Prepare, PreparedCertificate, Signed, Verified, ViewChange, new_view,
};
use quorate_core::types::{Committee, Digest, ReplicaId, Seq, View};

pub(super) struct Solo {
    pub(super) agreement: Agreement,
    pub(super) committee: Committee,
    epoch: EpochContext,
    log: Vec<Record>,
}

/// What has followed from a message.
#[derive(Default)]
pub(super) struct Outcome {
    pub(super) reject: Option<MessageError>,
    pub(super) prepares: Vec<Prepare>,
    pub(super) commits: Vec<Commit>,
    pub(super) view_changes: Vec<ViewChange>,
    pub(super) decided: Vec<u64>,
    pub(super) evidence: Vec<Evidence>,
}

impl Outcome {
    pub(super) fn votes(&self) -> usize {
        self.prepares.len() + self.commits.len()
    }
}

impl Solo {
    pub(super) fn new(id: u16) -> Solo {
        Solo::of(4, id)
    }

    pub(super) fn of(replicas: u16, id: u16) -> Solo {
        let epoch = epoch(replicas);
        let mut agreement = Agreement::new(&epoch, options(ReplicaId(id)));
        agreement.begin_voting(None);
        Solo { agreement, committee: epoch.committee, epoch, log: Vec::new() }
    }

    pub(super) fn view(&self) -> u64 {
        self.agreement.view().0
    }

    pub(super) fn restart(&mut self) -> Outcome {
        self.agreement =
            Agreement::restart(&self.epoch, options(self.agreement.id), self.log.clone());
        self.agreement.begin_voting(None);
        self.drain()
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
        let view = View(view);
        let others = self.committee.replicas().filter(|id| *id != self.agreement.id);
        let authors = others.take(self.committee.quorum());
        let view_changes =
            Vec::from_iter(authors.map(|by| view_change(by, view, prepared).into_inner()));
        let plan = new_view::choose(Seq::GENESIS, view_changes.iter().map(|signed| &signed.body));
        let chosen = plan.chosen.into_iter().map(|(seq, digest)| self.proposal(view, seq, digest));
        self.receive(Message::NewView(sign(NewView {
            view,
            by: self.committee.primary(view),
            view_changes: view_changes.into(),
            pre_prepares: chosen.map(Verified::into_inner).collect(),
        })))
    }

    pub(super) fn make_stable(&mut self, seq: u64, end: Option<Seq>) -> Outcome {
        let digest = batch(seq);
        let seq = Seq(seq);
        let votes = Vec::from_iter(
            self.committee.replicas().map(|by| sign(Checkpoint { seq, digest, by })),
        );
        let certificate = CheckpointCertificate::new(self.committee, seq, digest, votes.iter());
        self.agreement.make_stable(certificate.expect("all have voted"), end);
        self.drain()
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

    fn proposal(&self, view: View, seq: Seq, digest: Digest) -> Verified<Signed<PrePrepare>> {
        sign(PrePrepare { view, seq, digest, by: self.committee.primary(view) })
    }

    fn receive(&mut self, message: Message) -> Outcome {
        let reject = deliver(&mut self.agreement, message).err();
        Outcome { reject, ..self.drain() }
    }

    pub(super) fn drain(&mut self) -> Outcome {
        let mut outcome = Outcome::default();
        while let Some(output) = self.agreement.poll() {
            match output {
                Output::Persist(record) => self.log.push(record),
                Output::SendAfterSync(Message::Prepare(vote)) => outcome.prepares.push(vote.body),
                Output::SendAfterSync(Message::Commit(vote)) => outcome.commits.push(vote.body),
                Output::SendAfterSync(Message::ViewChange(signed)) => {
                    outcome.view_changes.push(signed.into_inner().body)
                }
                Output::Event(Event::Decided(seq, _)) => outcome.decided.push(seq.0),
                Output::Event(Event::Equivocation(evidence)) => {
                    outcome.evidence.push(evidence.into_inner())
                }
                _ => {}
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
