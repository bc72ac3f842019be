//! How to draw each part of a message, and how a faulty replica might change it.

use super::scene::Scene;
use crate::tests::messages::Ballot;
use crate::tests::{DOMAIN, committed_of, prepared_of, reference, stable_of};
use crate::{
    Checkpoint, CheckpointCertificate, Commit, CommitCertificate, Endorsement, Evidence, NewView,
    PrePrepare, Prepare, PreparedCertificate, Signed, SignedVote, StartAnswer, ViewChange, Vote,
    VoteKind,
};
use quorate_core::types::{Nonce, ReplicaId, Seq, View};

/// A message, or a part of one.
pub(super) trait Forge: Clone {
    /// Draws a value that is usually valid in the scene. The main exception is a value that lies
    /// beyond the proven end of the epoch.
    fn draw(scene: &mut Scene) -> Self;

    /// Changes one thing at any depth. The result may well be valid again.
    fn change(&mut self, scene: &mut Scene);
}

impl Forge for ReplicaId {
    fn draw(scene: &mut Scene) -> Self {
        scene.member()
    }

    fn change(&mut self, scene: &mut Scene) {
        *self = scene.special_replica();
    }
}

impl<T: Forge> Forge for Option<T> {
    fn draw(scene: &mut Scene) -> Self {
        scene.one_in(2).then(|| T::draw(scene))
    }

    fn change(&mut self, scene: &mut Scene) {
        match self {
            Some(_) if scene.one_in(5) => *self = None,
            Some(part) => part.change(scene),
            None => *self = Some(T::draw(scene)),
        }
    }
}

/// Changes one entry of a list, or drops, repeats, reorders or adds entries.
fn change_list<T: Forge>(list: &mut Vec<T>, scene: &mut Scene) {
    if list.is_empty() {
        list.push(T::draw(scene));
        return;
    }
    let one = scene.below(list.len());
    let other = scene.below(list.len());
    match scene.below(16) {
        0 => list.clear(),
        1 => drop(list.remove(one)),
        2 => list.swap(one, other),
        3 => list[other] = list[one].clone(),
        4 => list[one] = T::draw(scene),
        5 => list.insert(one, T::draw(scene)),
        6 => list.push(T::draw(scene)),
        7 => list.insert(one, list[one].clone()),
        8 => {
            list.insert(one, list[one].clone());
            list[one + scene.below(2)].change(scene);
        }
        _ => list[one].change(scene),
    }
}

fn sign<T: Vote>(body: T, scene: &mut Scene) -> Signed<T> {
    let signature = scene.sign(body.by(), &body.statement(DOMAIN));
    Signed { body, signature }
}

impl<T: Vote + Forge> Forge for Signed<T> {
    fn draw(scene: &mut Scene) -> Self {
        sign(T::draw(scene), scene)
    }

    fn change(&mut self, scene: &mut Scene) {
        let by = self.body.by();
        match scene.below(8) {
            0 => self.signature = scene.false_signature(by, self.body.statement(DOMAIN)),
            1 => self.body.change(scene),
            _ => {
                self.body.change(scene);
                self.signature = scene.sign(self.body.by(), &self.body.statement(DOMAIN));
            }
        }
    }
}

/// Implements `Forge` for a vote with a view, a number, a digest and an author, which the given
/// expression chooses.
macro_rules! forge_vote {
    ($kind:ident, |$scene:ident, $primary:ident| $by:expr) => {
        impl Forge for $kind {
            fn draw($scene: &mut Scene) -> Self {
                let view = if $scene.one_in(2) { $scene.view } else { $scene.earlier_view() };
                let $primary = $scene.epoch.committee.primary(view);
                $kind { view, seq: $scene.number(), digest: $scene.digest(), by: $by }
            }

            fn change(&mut self, scene: &mut Scene) {
                match scene.below(4) {
                    0 => self.view = scene.special_view(self.view),
                    1 => self.seq = scene.special_number(self.seq),
                    2 => self.digest = scene.digest(),
                    _ => self.by = scene.special_replica(),
                }
            }
        }
    };
}

forge_vote!(PrePrepare, |scene, primary| primary);
forge_vote!(Prepare, |scene, primary| scene.members(1, Some(primary))[0]);
forge_vote!(Commit, |scene, _primary| scene.member());

impl Forge for Checkpoint {
    fn draw(scene: &mut Scene) -> Self {
        Checkpoint { seq: scene.checkpoint(), digest: scene.digest(), by: scene.member() }
    }

    fn change(&mut self, scene: &mut Scene) {
        match scene.below(4) {
            0 => self.digest = scene.digest(),
            1 => self.by = scene.special_replica(),
            _ => self.seq = scene.special_number(self.seq),
        }
    }
}

/// What all kinds of certificates have in common, in a form that we can change.
struct Votes {
    ballot: Ballot,
    members: Vec<Endorsement>,
}

impl Votes {
    /// The votes of as many members as a certificate needs.
    fn cast(ballot: Ballot, scene: &mut Scene) -> Votes {
        let committee = scene.epoch.committee;
        let signers = match ballot.kind {
            VoteKind::Prepare => {
                scene.members(committee.quorum() - 1, Some(committee.primary(ballot.view)))
            }
            _ => scene.members(committee.quorum(), None),
        };
        Votes::signed_by(ballot, &signers, scene)
    }

    fn signed_by(ballot: Ballot, signers: &[ReplicaId], scene: &mut Scene) -> Votes {
        let endorse = |&by| Endorsement { by, signature: scene.sign(by, &ballot.statement(by)) };
        Votes { ballot, members: signers.iter().map(endorse).collect() }
    }

    fn change(&mut self, scene: &mut Scene) {
        let other = self.other_ballot(scene);
        let place = scene.below(self.members.len());
        match (scene.below(10), self.members.get_mut(place)) {
            (0, Some(member)) => *member = other.endorsement(member.by),
            (1, Some(member)) => member.by = scene.special_replica(),
            (2 | 3, Some(member)) => {
                member.signature =
                    scene.false_signature(member.by, self.ballot.statement(member.by));
            }
            (4, _) => self.ballot = other,
            (5 | 6, _) => {
                let mut signers: Vec<ReplicaId> =
                    self.members.iter().map(|member| member.by).collect();
                change_list(&mut signers, scene);
                *self = Votes::signed_by(self.ballot, &signers, scene);
            }
            // A whole quorum may sign nonsense, too.
            _ => *self = Votes::cast(other, scene),
        }
    }

    fn other_ballot(&self, scene: &mut Scene) -> Ballot {
        let mut ballot = self.ballot;
        match scene.below(7) {
            0 => {
                ballot.kind =
                    scene.pick(&[VoteKind::Prepare, VoteKind::Commit, VoteKind::Checkpoint])
            }
            1 => ballot.digest = scene.digest(),
            2 | 3 => ballot.view = scene.special_view(ballot.view),
            _ => ballot.seq = scene.special_number(ballot.seq),
        }
        ballot
    }

    /// A prepared certificate with these votes, and a valid pre-prepare for their ballot.
    fn into_prepared(self, scene: &mut Scene) -> PreparedCertificate {
        let Ballot { view, seq, digest, .. } = self.ballot;
        let by = scene.epoch.committee.primary(view);
        prepared_of(sign(PrePrepare { view, seq, digest, by }, scene), self.members)
    }

    fn into_committed(self) -> CommitCertificate {
        committed_of(self.ballot.view, self.ballot.seq, self.ballot.digest, self.members)
    }

    fn into_stable(self) -> CheckpointCertificate {
        stable_of(self.ballot.seq, self.ballot.digest, self.members)
    }
}

/// The votes of a certificate for this number, in an earlier view.
fn votes_for(kind: VoteKind, seq: Seq, scene: &mut Scene) -> Votes {
    Votes::cast(Ballot { kind, view: scene.earlier_view(), seq, digest: scene.digest() }, scene)
}

impl Forge for PreparedCertificate {
    fn draw(scene: &mut Scene) -> Self {
        votes_for(VoteKind::Prepare, scene.number(), scene).into_prepared(scene)
    }

    fn change(&mut self, scene: &mut Scene) {
        let mut proposal = self.proposal().clone();
        let members = self.prepares().to_vec();
        if scene.one_in(4) {
            proposal.change(scene);
            *self = prepared_of(proposal, members);
            return;
        }
        let PrePrepare { view, seq, digest, .. } = proposal.body;
        let mut votes =
            Votes { ballot: Ballot { kind: VoteKind::Prepare, view, seq, digest }, members };
        votes.change(scene);
        *self = votes.into_prepared(scene);
    }
}

impl Forge for CommitCertificate {
    fn draw(scene: &mut Scene) -> Self {
        votes_for(VoteKind::Commit, scene.number(), scene).into_committed()
    }

    fn change(&mut self, scene: &mut Scene) {
        let kind = VoteKind::Commit;
        let ballot = Ballot { kind, view: self.view(), seq: self.seq(), digest: self.digest() };
        let mut votes = Votes { ballot, members: self.endorsements().to_vec() };
        votes.change(scene);
        *self = votes.into_committed();
    }
}

impl Forge for CheckpointCertificate {
    fn draw(scene: &mut Scene) -> Self {
        votes_for(VoteKind::Checkpoint, scene.checkpoint(), scene).into_stable()
    }

    fn change(&mut self, scene: &mut Scene) {
        let kind = VoteKind::Checkpoint;
        let ballot = Ballot { kind, view: View::FIRST, seq: self.seq(), digest: self.digest() };
        let mut votes = Votes { ballot, members: self.endorsements().to_vec() };
        votes.change(scene);
        *self = votes.into_stable();
    }
}

impl Forge for ViewChange {
    fn draw(scene: &mut Scene) -> Self {
        let stable = Option::<CheckpointCertificate>::draw(scene);
        let checkpoint = stable.as_ref().map_or(scene.epoch.start, CheckpointCertificate::seq);
        let mut prepared = Vec::new();
        for offset in 1..=scene.epoch.window {
            if scene.one_in(2) {
                let votes = votes_for(VoteKind::Prepare, checkpoint.plus(offset), scene);
                prepared.push(votes.into_prepared(scene));
            }
        }
        ViewChange { view: scene.view, by: scene.member(), stable, prepared: prepared.into() }
    }

    fn change(&mut self, scene: &mut Scene) {
        match scene.below(8) {
            0 => self.view = scene.special_view(self.view),
            1 => self.by = scene.special_replica(),
            2 | 3 => self.stable.change(scene),
            _ => change_list(&mut self.prepared.0, scene),
        }
    }
}

impl Forge for NewView {
    fn draw(scene: &mut Scene) -> Self {
        let mut view_changes = Vec::new();
        let mut report = ViewChange::draw(scene);
        for by in scene.members(scene.epoch.committee.quorum(), None) {
            view_changes.push(sign(ViewChange { by, ..report.clone() }, scene));
            // Replicas often report the same certificates, which then repeat their signatures.
            if scene.one_in(2) {
                report = ViewChange::draw(scene);
            }
        }
        let mut new_view = NewView {
            view: scene.view,
            by: scene.epoch.committee.primary(scene.view),
            view_changes: view_changes.into(),
            pre_prepares: Vec::new().into(),
        };
        propose_again(&mut new_view, scene);
        new_view
    }

    fn change(&mut self, scene: &mut Scene) {
        match scene.below(15) {
            0..=2 => return change_list(&mut self.pre_prepares.0, scene),
            3 => self.by = scene.special_replica(),
            4 => {
                self.view = scene.special_view(self.view);
                self.by = scene.epoch.committee.primary(self.view);
                if scene.one_in(2) {
                    for change in &mut self.view_changes.0 {
                        *change =
                            sign(ViewChange { view: self.view, ..change.body.clone() }, scene);
                    }
                }
            }
            5..=7 => plant_twin(&mut self.view_changes.0, scene),
            _ => change_list(&mut self.view_changes.0, scene),
        }
        // With the old pre-prepares, the message would mostly be rejected because of them, and a
        // missing check of the changed part would go unnoticed.
        if !scene.one_in(5) {
            propose_again(self, scene);
        }
    }
}

/// Lets one replica report the certificates of another, with a change in one of them. The changed
/// certificate then shares statements or signatures with its valid twin, before or after it.
fn plant_twin(view_changes: &mut [Signed<ViewChange>], scene: &mut Scene) {
    if view_changes.len() < 2 {
        return;
    }
    let original = scene.below(view_changes.len());
    let copy = (original + 1) % view_changes.len();
    let mut twin =
        ViewChange { by: view_changes[copy].body.by, ..view_changes[original].body.clone() };
    let place = scene.below(twin.prepared.len() + 1);
    match twin.prepared.0.get_mut(place) {
        Some(certificate) => certificate.change(scene),
        None => twin.stable.change(scene),
    }
    view_changes[copy] = sign(twin, scene);
}

/// Replaces the pre-prepares by those that follow from the view-changes, unless a forged number has
/// made them too many to list.
fn propose_again(new_view: &mut NewView, scene: &mut Scene) {
    let start = scene.epoch.start;
    let changes: Vec<&ViewChange> =
        new_view.view_changes.iter().map(|change| &change.body).collect();
    let stable = changes.iter().map(|change| change.stable_seq(start)).max().unwrap_or(start);
    let mut certificates = changes.iter().flat_map(|change| &change.prepared);
    if certificates.any(|certificate| certificate.seq().since(stable) > 32) {
        return;
    }
    let NewView { view, by, .. } = *new_view;
    let chosen = reference::choose(start, &changes).chosen.into_iter();
    new_view.pre_prepares =
        chosen.map(|(seq, digest)| sign(PrePrepare { view, seq, digest, by }, scene)).collect();
}

impl Forge for SignedVote {
    fn draw(scene: &mut Scene) -> Self {
        match scene.below(6) {
            0 => SignedVote::PrePrepare(Forge::draw(scene)),
            1 => SignedVote::Prepare(Forge::draw(scene)),
            2 => SignedVote::Commit(Forge::draw(scene)),
            3 => SignedVote::Checkpoint(Forge::draw(scene)),
            4 => SignedVote::ViewChange(Forge::draw(scene)),
            _ => SignedVote::NewView(Forge::draw(scene)),
        }
    }

    fn change(&mut self, scene: &mut Scene) {
        match self {
            SignedVote::PrePrepare(vote) => vote.change(scene),
            SignedVote::Prepare(vote) => vote.change(scene),
            SignedVote::Commit(vote) => vote.change(scene),
            SignedVote::Checkpoint(vote) => vote.change(scene),
            SignedVote::ViewChange(vote) => vote.change(scene),
            SignedVote::NewView(vote) => vote.change(scene),
        }
    }
}

impl Forge for Evidence {
    /// A vote and a changed copy of it, which conflict unless the change has missed the content.
    fn draw(scene: &mut Scene) -> Self {
        let mut vote = SignedVote::draw(scene);
        if scene.one_in(3) {
            vote.change(scene);
        }
        let mut evidence = match vote {
            SignedVote::PrePrepare(vote) => Evidence::PrePrepare(vote.clone(), vote),
            SignedVote::Prepare(vote) => Evidence::Prepare(vote.clone(), vote),
            SignedVote::Commit(vote) => Evidence::Commit(vote.clone(), vote),
            SignedVote::Checkpoint(vote) => Evidence::Checkpoint(vote.clone(), vote),
            SignedVote::ViewChange(vote) => Evidence::ViewChange(vote.clone().into(), vote.into()),
            SignedVote::NewView(vote) => Evidence::NewView(vote.clone().into(), vote.into()),
        };
        evidence.change(scene);
        evidence
    }

    fn change(&mut self, scene: &mut Scene) {
        let which = scene.below(2);
        match self {
            Evidence::PrePrepare(one, other) => [one, other][which].change(scene),
            Evidence::Prepare(one, other) => [one, other][which].change(scene),
            Evidence::Commit(one, other) => [one, other][which].change(scene),
            Evidence::Checkpoint(one, other) => [one, other][which].change(scene),
            Evidence::ViewChange(one, other) => [one, other][which].change(scene),
            Evidence::NewView(one, other) => [one, other][which].change(scene),
        }
    }
}

impl Forge for StartAnswer {
    fn draw(scene: &mut Scene) -> Self {
        let count = scene.pick(&[0, 1, 1, 2, 6]);
        StartAnswer {
            nonce: Nonce(scene.pick(&[0, u64::MAX])),
            view: scene.view,
            highest: Forge::draw(scene),
            stable: Forge::draw(scene),
            held: (0..count).map(|_| SignedVote::draw(scene)).collect(),
        }
    }

    fn change(&mut self, scene: &mut Scene) {
        match scene.below(5) {
            0 => self.view = scene.special_view(self.view),
            1 => self.highest.change(scene),
            2 => self.stable.change(scene),
            _ => change_list(&mut self.held.0, scene),
        }
    }
}
