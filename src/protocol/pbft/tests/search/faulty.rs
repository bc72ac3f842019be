//! What the faulty replica builds from its own key and from all that the others have signed.
//!
//! It passes each attempt to the real checks, and the search goes on with those that are accepted.
//! The checks must agree with `reference.rs` on each attempt. So a forgery that passes is a failure
//! at once, and we need not wait for the fork that it might cause.

use super::adversary::{Adversary, union};
use super::cases::Case;
use super::fingerprint::{Id, Map};
use super::forgeries;
use super::items::{Item, Kind, Label, signature_of};
use super::scope::{A, B};
use crate::tests::reference::Reference;
use crate::tests::{DOMAIN, committed_of, key, prepared_of, stable_of};
use crate::{Checkable, Checkpoint, Commit, Endorsement, EpochContext, Message, NULL, NewView};
use crate::{PrePrepare, Prepare, Signable, Signed, Verified, ViewChange, VoteKind, new_view};
use quorate_core::crypto::Signature;
use quorate_core::model::Model;
use quorate_core::types::{Digest, ReplicaId, Seq, View};
use std::fmt::Debug;

/// The results of earlier attempts, by the items from which they were built.
#[derive(Default)]
pub(super) struct Built {
    certificates: Map<Vec<Id>, Vec<Id>>,
    view_changes: Map<(View, Vec<Id>), Vec<Id>>,
    new_views: Map<(View, Vec<Id>), Vec<Id>>,
}

impl Adversary {
    pub(super) fn sign<T: Signable>(&self, body: T) -> Signed<T> {
        Signed::sign(body, DOMAIN, &key(self.faulty))
    }

    /// Passes an attempt to the real checks, and returns its id if they accept it.
    fn attempt<T>(&mut self, kind: Kind, value: T, as_item: fn(Verified<T>) -> Item) -> Option<Id>
    where
        T: Checkable<Context = EpochContext> + Reference + Clone + Debug,
    {
        let is_valid = value.is_valid(&self.epoch);
        let verified = Verified::check(value.clone(), &self.epoch, &Model).ok();
        assert!(is_valid || verified.is_none(), "the checks accept a forgery: {value:?}");
        assert!(!is_valid || verified.is_some(), "the checks refuse a valid message: {value:?}");
        self.cases.count_if(Case::Refused(kind), !is_valid);
        Some(self.intern(as_item(verified?)))
    }

    /// The votes of one kind that the faulty replica can cast, beside those of the `others`.
    pub(super) fn own_votes(
        &mut self,
        kind: VoteKind,
        view: View,
        seq: Seq,
        others: &[Id],
    ) -> Vec<Id> {
        // With two numbers, gaps give the null batch its certificates. With one, a faulty primary
        // may propose it.
        let digests = match kind {
            VoteKind::Checkpoint => {
                others.iter().map(|id| self.label(*id).digest).chain([NULL]).collect()
            }
            _ if self.scope.numbers == 1 => vec![A, B, NULL],
            _ => vec![A, B],
        };
        let by = self.faulty;
        let votes = digests.into_iter().filter_map(|digest: Digest| match kind {
            VoteKind::PrePrepare => {
                let vote = self.sign(PrePrepare { view, seq, digest, by });
                self.attempt(Kind::Vote(kind), vote, |vote| {
                    Item::Message(Message::PrePrepare(vote))
                })
            }
            VoteKind::Prepare => {
                let vote = self.sign(Prepare { view, seq, digest, by });
                self.attempt(Kind::Vote(kind), vote, |vote| Item::Message(Message::Prepare(vote)))
            }
            VoteKind::Commit => {
                let vote = self.sign(Commit { view, seq, digest, by });
                self.attempt(Kind::Vote(kind), vote, |vote| Item::Message(Message::Commit(vote)))
            }
            _ => {
                let vote = self.sign(Checkpoint { seq, digest, by });
                self.attempt(Kind::Vote(kind), vote, |vote| {
                    Item::Message(Message::Checkpoint(vote))
                })
            }
        });
        union(&Vec::from_iter(votes), &[])
    }
}

/// # Certificates
impl Adversary {
    /// All certificates that can be built from these votes on one number.
    pub(super) fn certificates(&mut self, votes: Vec<Id>) -> Vec<Id> {
        if let Some(certificates) = self.built.certificates.get(&votes) {
            return certificates.clone();
        }
        let mut claims: Vec<Label> = Vec::new();
        for vote in votes.iter().map(|id| *self.label(*id)) {
            let claim = Label { by: self.faulty, ..vote };
            if !claims.contains(&claim) && !claim.is(VoteKind::PrePrepare) {
                claims.push(claim);
            }
        }
        let mut found = Vec::new();
        for claim in claims {
            for signers in self.signer_lists(claim) {
                for endorsements in self.endorse(&signers, &votes) {
                    found.extend(self.certify(claim, endorsements));
                }
            }
        }
        let found = union(&found, &[]);
        self.built.certificates.insert(votes, found.clone());
        found
    }

    /// The lists of votes that might form a certificate. A prepared certificate begins with the
    /// proposal.
    fn signer_lists(&self, claim: Label) -> Vec<Vec<Label>> {
        let primary = self.epoch.committee.primary(claim.view);
        let vote_of = |(position, by): (usize, &ReplicaId)| {
            let is_proposal = position == 0 && claim.is(VoteKind::Prepare);
            let kind = if is_proposal { Kind::Vote(VoteKind::PrePrepare) } else { claim.kind };
            Label { kind, by: *by, ..claim }
        };
        let is_proper = |signers: &Vec<ReplicaId>| match signers[..] {
            [first, second, third] if claim.is(VoteKind::Prepare) => {
                first == primary && second < third && second != primary && third != primary
            }
            [first, second, third] => first < second && second < third,
            _ => false,
        };
        let mut lists = forgeries::all_lists(&Vec::from_iter(self.epoch.committee.replicas()), 3);
        lists.retain(|signers| !signers.is_empty() && (self.scope.forgeries || is_proper(signers)));
        lists.iter().map(|signers| signers.iter().enumerate().map(vote_of).collect()).collect()
    }

    /// The ways to get signatures for the `wanted` votes. If a correct replica has not cast its
    /// vote, a forger puts its own signature there, or any other signature of that replica.
    fn endorse(&self, wanted: &[Label], votes: &[Id]) -> Vec<Vec<Endorsement>> {
        let mut lists = vec![Vec::new()];
        for vote in wanted {
            let genuine = self.select(votes, &|known| known == vote);
            let mut signatures = self.signatures(&genuine);
            if vote.by == self.faulty {
                signatures.push(self.signature_for(*vote));
            } else if genuine.is_empty() && self.scope.forgeries {
                signatures = self.signatures(&self.select(votes, &|known| known.by == vote.by));
                signatures.push(self.signature_for(*vote));
            }
            let endorsements =
                signatures.into_iter().map(|signature| Endorsement { by: vote.by, signature });
            lists = extend_each(&lists, &Vec::from_iter(endorsements));
        }
        lists
    }

    fn signatures(&self, votes: &[Id]) -> Vec<Signature> {
        votes
            .iter()
            .flat_map(|id| self.items[*id].messages())
            .map(|vote| signature_of(&vote))
            .collect()
    }

    /// Signs a vote with the faulty key, whoever its author is.
    fn signature_for(&self, Label { kind, view, seq, digest, by }: Label) -> Signature {
        match kind {
            Kind::Vote(VoteKind::PrePrepare) => {
                self.sign(PrePrepare { view, seq, digest, by }).signature
            }
            Kind::Vote(VoteKind::Prepare) => self.sign(Prepare { view, seq, digest, by }).signature,
            Kind::Vote(VoteKind::Commit) => self.sign(Commit { view, seq, digest, by }).signature,
            _ => self.sign(Checkpoint { seq, digest, by }).signature,
        }
    }

    fn certify(&mut self, claim: Label, mut signers: Vec<Endorsement>) -> Option<Id> {
        let Label { view, seq, digest, .. } = claim;
        if claim.is(VoteKind::Prepare) {
            let Endorsement { by, signature } = signers.remove(0);
            let proposal = Signed { body: PrePrepare { view, seq, digest, by }, signature };
            self.attempt(Kind::Prepared, prepared_of(proposal, signers), Item::Prepared)
        } else if claim.is(VoteKind::Commit) {
            let decision = self.attempt(
                Kind::Committed,
                committed_of(view, seq, digest, signers),
                Item::Committed,
            )?;
            self.cases.count_if(Case::DecisionInLastView, view == self.scope.last_view());
            Some(decision)
        } else {
            self.attempt(Kind::Stable, stable_of(seq, digest, signers), Item::Stable)
        }
    }
}

/// # View changes
impl Adversary {
    /// The view-changes of the correct replicas, and all that the faulty one can send. A forger
    /// also uses those for earlier views.
    pub(super) fn view_changes(&mut self, view: View, known: &[Id]) -> Vec<Id> {
        let first = if self.scope.forgeries { 1 } else { view.0 };
        let mut all = Vec::new();
        for view in (first..=view.0).map(View) {
            all.extend(
                self.select(known, &|item| item.is(VoteKind::ViewChange) && item.view == view),
            );
            let is_certificate = |item: &Label| matches!(item.kind, Kind::Prepared | Kind::Stable);
            all.extend(self.own_view_changes(view, self.select(known, &is_certificate)));
        }
        all
    }

    /// The faulty replica shows any of these checkpoints or none, and for each number any of these
    /// prepared certificates or none.
    fn own_view_changes(&mut self, view: View, certificates: Vec<Id>) -> Vec<Id> {
        let key = (view, certificates);
        if let Some(view_changes) = self.built.view_changes.get(&key) {
            return view_changes.clone();
        }
        let mut checkpoints = vec![None];
        let mut prepared = Vec::new();
        for id in &key.1 {
            match self.items[*id].clone() {
                Item::Stable(certificate) => checkpoints.push(Some(certificate.into_inner())),
                Item::Prepared(certificate) => prepared.push(certificate.into_inner()),
                _ => unreachable!("these are certificates"),
            }
        }
        let mut lists = vec![Vec::new()];
        for seq in self.scope.numbers() {
            let options =
                Vec::from_iter(prepared.iter().filter(|proof| proof.seq() == seq).cloned());
            lists.extend(extend_each(&lists, &options));
        }

        let mut attempts = Vec::new();
        for stable in checkpoints {
            for list in &lists {
                let prepared = list.clone().into();
                let body = ViewChange { view, by: self.faulty, stable: stable.clone(), prepared };
                if self.scope.forgeries {
                    attempts.extend(self.forged_view_changes(&body));
                }
                attempts.push(self.sign(body));
            }
        }
        let kind = Kind::Vote(VoteKind::ViewChange);
        let as_item = |signed| Item::Message(Message::ViewChange(signed));
        let found =
            Vec::from_iter(attempts.into_iter().filter_map(|one| self.attempt(kind, one, as_item)));
        let found = union(&found, &[]);
        self.built.view_changes.insert(key, found.clone());
        found
    }

    /// The lists of view-changes that a primary can be given, or can pick. Each has three authors,
    /// but a forger also tries two or four, and the same author twice.
    pub(super) fn quorums(&mut self, view: View, known: &[Id]) -> Vec<Vec<Id>> {
        let view_changes = self.view_changes(view, known);
        let mut lists = vec![Vec::new()];
        for author in self.epoch.committee.replicas() {
            let options = self.select(&view_changes, &|item| item.by == author);
            lists.extend(extend_each(&lists, &options));
        }
        if !self.scope.forgeries {
            lists.retain(|list| list.len() == 3);
            return lists;
        }

        // Each forgery has a single flaw, because a second one could only get it refused.
        let count_old = |list: &[Id]| self.select(list, &|item| item.view < view).len();
        lists.retain(|list| list.len() >= 2 && count_old(list) <= usize::from(list.len() == 3));
        for pair in Vec::from_iter(lists.iter().filter(|list| list.len() == 2).cloned()) {
            let [first, second] = pair[..] else { unreachable!("it is a pair") };
            lists.push(vec![first, first, second]);
            lists.push(vec![first, second, second]);
            lists.push(vec![first, second, first]);
        }
        lists
    }

    /// All new-views that the faulty replica can send as the primary of a view.
    pub(super) fn new_views(&mut self, view: View, known: &[Id]) -> Vec<Id> {
        let mut all = Vec::new();
        for quorum in self.quorums(view, known) {
            let key = (view, quorum);
            if !self.built.new_views.contains_key(&key) {
                let found = self.new_views_from(view, &key.1);
                self.built.new_views.insert(key.clone(), found);
            }
            all.extend(&self.built.new_views[&key]);
        }
        all
    }

    fn new_views_from(&mut self, view: View, quorum: &[Id]) -> Vec<Id> {
        let view_changes = quorum.iter().map(|id| match self.items[*id].clone() {
            Item::Message(Message::ViewChange(signed)) => signed.into_inner(),
            _ => unreachable!("these are view-changes"),
        });
        let new_view = self.new_view_with(view, view_changes.collect());
        let mut attempts = Vec::new();
        if self.scope.forgeries && new_view.is_valid(&self.epoch) {
            attempts = self.forged_new_views(&new_view.body);
        }
        attempts.insert(0, new_view);
        let kind = Kind::Vote(VoteKind::NewView);
        let as_item = |signed| Item::Message(Message::NewView(signed));
        attempts.into_iter().filter_map(|attempt| self.attempt(kind, attempt, as_item)).collect()
    }

    /// A new-view with the proposals that the real checks expect, even if those are the wrong ones.
    pub(super) fn new_view_with(
        &self,
        view: View,
        view_changes: Vec<Signed<ViewChange>>,
    ) -> Signed<NewView> {
        let by = self.faulty;
        let plan =
            new_view::choose(self.epoch.start, view_changes.iter().map(|signed| &signed.body));
        let propose = |(seq, digest)| self.sign(PrePrepare { view, seq, digest, by });
        let pre_prepares = plan.chosen.into_iter().map(propose).collect();
        self.sign(NewView { view, by, view_changes: view_changes.into(), pre_prepares })
    }
}

/// Each list, extended by each of the options.
pub(super) fn extend_each<T: Clone>(lists: &[Vec<T>], options: &[T]) -> Vec<Vec<T>> {
    let mut extended = Vec::new();
    for list in lists {
        for option in options {
            extended.push([list, std::slice::from_ref(option)].concat());
        }
    }
    extended
}
