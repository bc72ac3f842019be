//! Recognises the hard cases of the safety rules. Nothing here fails a run.
//!
//! Most rules hold trivially in most runs. For example, VC-9 only has to choose if the view-changes
//! disagree about a number. The checker would notice a mistake in such a rule, but only in a run
//! that reaches its hard case, so a sweep of seeds must show that enough of its runs did.

use super::ledger::{Vote, VoteKind, votes_in};
use super::{Checker, OnDisk};
use quorate_core::types::{Digest, Epoch, ReplicaId, Seq};
use quorate_core::wire;
use quorate_message::batch::NULL;
use quorate_message::{NewView, PrePrepare, PreparedCertificate, ToClient};
use quorate_replica::{Effects, Outgoing, Record, Replica};
use std::collections::{BTreeMap, BTreeSet};

/// A situation at a correct replica in which a safety rule makes a difference.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Case {
    /// The view-changes of a new-view have certificates for different batches at one number above
    /// its checkpoint (VC-9).
    RivalCertificates,
    /// The highest of those certificates is for the null batch.
    NullBatchWins,
    /// A lower one is for the null batch.
    NullBatchLoses,
    /// The highest one is for a decided batch, so the wrong choice would fork the cluster.
    DecidedBatchWins,
    /// The view-changes with those certificates also differ in their stable checkpoints.
    RivalsWithDifferentCheckpoints,
    /// Those certificates are for the last number of their epoch (EP-16).
    RivalsAtEndOfEpoch,
    /// Only one view-change of a new-view has a certificate for a decided batch (VC-5, VC-9).
    SingleCertificateOfDecision,
    /// A new-view must keep a batch that no replica has executed, but whose result a client has
    /// accepted (TE-3).
    DecisionKnownOnlyToClient,
    /// A new-view begins at a checkpoint that the replica has not executed (VC-11).
    CheckpointAboveState,
    /// A new-view chooses batches above the replica's window (VC-11).
    ChosenAboveWindow,
    /// The replica enters a view that it has not asked for (VC-11).
    ViewNotAskedFor,
    /// Two correct replicas enter one view by different new-views (VC-11).
    TwoNewViews,
    /// A new-view chooses a batch for the last number of its epoch (EP-16).
    ChosenAtEndOfEpoch,
    /// A new-view leaves out or replaces a batch that the replica has committed (RD-3).
    CommitRuledOut,
    /// The replica has also sent a tentative reply that rests on that commit (TE-2).
    TentativeReplyRuledOut,
    /// The replica restarts after it has asked for a view, and before it has entered it (ST-3).
    RestartInViewChange,
    /// The replica restarts with a certificate that its latest new-view has ruled out (RD-4).
    RestartWithRuledOutCertificate,
    /// The replica restarts without a vote that it has sent in its current view (OP-4).
    RestartWithLostVote,
    /// The replica prepares a chosen batch in the range that it had reserved before a restart
    /// (OP-4).
    ChosenBatchInReservedRange,
    /// The replica commits a batch in that range, although it has abstained from preparing it
    /// (OP-4).
    CommitAfterAbstaining,
    /// After a restart, the replica is offered another batch than it had prepared (NC-4, ST-3).
    ConflictingProposalAfterRestart,
}

impl Case {
    /// Names the case in the coverage.
    pub fn name(self) -> String {
        format!("case {self:?}")
    }
}

/// The cases that a run has reached, and what is needed to recognise further ones.
#[derive(Default)]
pub(super) struct Cases {
    reached: BTreeSet<Case>,
    /// The digest of the latest new-view by which a correct replica entered each view.
    new_views: BTreeMap<(Epoch, u64), Digest>,
    /// The highest number for which each replica has replied tentatively, by epoch and view.
    tentative: BTreeMap<(ReplicaId, Epoch, u64), Seq>,
    /// The prepares that each replica had sent in its view before its latest restart.
    earlier_prepares: BTreeMap<ReplicaId, Vec<Vote>>,
}

impl Cases {
    fn reach_if(&mut self, is_reached: bool, case: Case) {
        if is_reached {
            self.reached.insert(case);
        }
    }
}

impl Checker {
    /// Returns the cases that this run has reached.
    pub fn reached_cases(&self) -> impl Iterator<Item = Case> {
        self.cases.reached.iter().copied()
    }

    /// Looks for cases in a step of a correct replica, before the ledger has the step's votes.
    pub(super) fn find_cases_in_step(
        &mut self,
        id: ReplicaId,
        replica: &Replica,
        effects: &Effects,
    ) {
        for record in effects.records() {
            if let Record::NewView(new_view) = record {
                self.find_cases_in_choice(replica.epoch().number(), &new_view.body);
                self.find_cases_on_entering(id, replica, &new_view.body);
            }
        }
        for outgoing in effects.messages() {
            match outgoing {
                Outgoing::Peer(_, epoch, message) => {
                    for vote in votes_in(*epoch, message).iter().filter(|vote| vote.by == id) {
                        self.find_cases_in_vote(vote);
                    }
                }
                Outgoing::Client(_, ToClient::Tentative(reply, epoch)) => {
                    let highest =
                        self.cases.tentative.entry((id, *epoch, reply.view.0)).or_default();
                    *highest = reply.seq.max(*highest);
                }
                _ => {}
            }
        }
    }

    /// Looks for the cases that depend only on a new-view, and not on who enters it.
    fn find_cases_in_choice(&mut self, epoch: Epoch, new_view: &NewView) {
        let digest = Digest::of(&wire::encode(new_view));
        // We judge a view only when its first replica enters it. A replica that enters late would
        // also find the decisions that this very view has made.
        if let Some(earlier) = self.cases.new_views.insert((epoch, new_view.view.0), digest) {
            self.cases.reach_if(earlier != digest, Case::TwoNewViews);
            return;
        }

        let checkpoints = self.checkpoints_in(epoch, new_view);
        let executed = self.decisions.highest_executed.values().copied().max().unwrap_or_default();
        for chosen in new_view.pre_prepares.iter().map(|signed| &signed.body) {
            let (winners, losers): (Vec<_>, Vec<_>) = certificates_for(new_view, chosen.seq)
                .partition(|certificate| certificate.digest() == chosen.digest);
            let is_decided = self.decisions.digests.contains_key(&chosen.seq);
            let is_last = self.replay.end_of(epoch) == Some(chosen.seq.0);
            // The model executes a batch when a replica does, or when a client accepts its result.
            let is_known_only_to_client =
                (executed + 1..=self.replay.executed()).contains(&chosen.seq.0);

            let cases = &mut self.cases;
            cases.reach_if(is_decided && winners.len() == 1, Case::SingleCertificateOfDecision);
            cases.reach_if(is_known_only_to_client, Case::DecisionKnownOnlyToClient);
            cases.reach_if(is_last, Case::ChosenAtEndOfEpoch);
            if !losers.is_empty() {
                cases.reached.insert(Case::RivalCertificates);
                cases.reach_if(chosen.digest == NULL, Case::NullBatchWins);
                cases.reach_if(
                    losers.iter().any(|loser| loser.digest() == NULL),
                    Case::NullBatchLoses,
                );
                cases.reach_if(is_last, Case::RivalsAtEndOfEpoch);
                cases.reach_if(is_decided, Case::DecidedBatchWins);
                cases.reach_if(checkpoints.len() > 1, Case::RivalsWithDifferentCheckpoints);
            }
        }
    }

    /// Compares a new-view with what the replica that enters it knows, and has promised.
    fn find_cases_on_entering(&mut self, id: ReplicaId, replica: &Replica, new_view: &NewView) {
        let epoch = replica.epoch().number();
        let checkpoint = self.checkpoint_of(epoch, new_view);
        let end_of_window = replica.stable().plus(self.window(epoch));
        let is_above_window =
            new_view.pre_prepares.iter().any(|signed| signed.body.seq > end_of_window);
        let has_asked = self.ledger.view_change_authors(epoch, new_view.view.0).contains(&id);
        self.cases.reach_if(replica.executed().0 < checkpoint, Case::CheckpointAboveState);
        self.cases.reach_if(is_above_window, Case::ChosenAboveWindow);
        self.cases.reach_if(!has_asked && new_view.by != id, Case::ViewNotAskedFor);

        for (of_epoch, _, view, seq, digest) in self.ledger.committed_above(id, checkpoint) {
            if of_epoch == epoch && !has_chosen(new_view, Seq(seq), digest) {
                let tentative = self.cases.tentative.get(&(id, epoch, view));
                let has_replied = tentative.is_some_and(|highest| highest.0 >= seq);
                self.cases.reached.insert(Case::CommitRuledOut);
                self.cases.reach_if(has_replied, Case::TentativeReplyRuledOut);
            }
        }
    }

    /// Looks for new votes in the range that their signer had reserved before its latest start.
    fn find_cases_in_vote(&mut self, vote: &Vote) {
        let inherited =
            self.durability.promises.get(&vote.by).and_then(|promises| promises.inherited);
        let is_reserved =
            inherited.is_some_and(|(view, up_to)| vote.view == view && vote.seq <= up_to);
        if !is_reserved || self.ledger.has_signed(vote.by, &vote.content()) {
            return;
        }
        let has_signed = |kind| self.ledger.has_signed(vote.by, &Vote { kind, ..*vote }.content());
        let has_abstained = !has_signed(VoteKind::Propose) && !has_signed(VoteKind::Prepare);
        // OP-4 allows a new prepare in this range only for a chosen batch.
        self.cases.reach_if(vote.kind == VoteKind::Prepare, Case::ChosenBatchInReservedRange);
        self.cases
            .reach_if(vote.kind == VoteKind::Commit && has_abstained, Case::CommitAfterAbstaining);
    }

    /// Looks for cases in the log of a starting replica.
    pub(super) fn find_cases_in_log(&mut self, id: ReplicaId, records: &[Record]) {
        self.cases.earlier_prepares.remove(&id);
        let epoch = self.epoch_of(id);
        if !self.roster.is_accountable(id, epoch) {
            return;
        }
        let log = OnDisk::of_log(records);
        let new_view = records.iter().rev().find_map(|record| match record {
            Record::NewView(new_view) => Some(&new_view.body),
            _ => None,
        });
        let entered = new_view.map_or(0, |new_view| new_view.view.0);
        if log.has_left_view(entered) {
            self.cases.reached.insert(Case::RestartInViewChange);
            return;
        }

        if let Some(new_view) = new_view {
            let checkpoint = self.checkpoint_of(epoch, new_view).max(log.stable());
            let is_ruled_out = |record: &Record| match record {
                Record::Prepared(certificate, _) => {
                    certificate.view() < new_view.view
                        && certificate.seq().0 > checkpoint
                        && !has_chosen(new_view, certificate.seq(), certificate.digest())
                }
                _ => false,
            };
            self.cases
                .reach_if(records.iter().any(is_ruled_out), Case::RestartWithRuledOutCertificate);
        }

        let sent =
            self.durability.promises.get(&id).into_iter().flat_map(|promises| &promises.votes);
        for vote in sent.filter(|vote| vote.view == entered && !log.has_settled(vote)) {
            if matches!(vote.kind, VoteKind::Propose | VoteKind::Prepare) {
                self.cases.reach_if(!log.has_vote(vote), Case::RestartWithLostVote);
            }
            if vote.kind == VoteKind::Prepare {
                self.cases.earlier_prepares.entry(id).or_default().push(*vote);
            }
        }
    }

    /// Compares a proposal that reaches a replica with the prepares from before its restart.
    pub fn find_cases_in_proposal(&mut self, id: ReplicaId, epoch: Epoch, proposal: &PrePrepare) {
        let conflicts = |prepare: &Vote| {
            prepare.epoch == epoch
                && prepare.view == proposal.view.0
                && prepare.seq == proposal.seq.0
                && prepare.digest != proposal.digest
        };
        let has_conflict =
            self.cases.earlier_prepares.get(&id).into_iter().flatten().any(conflicts);
        let is_correct = self.roster.is_accountable(id, epoch);
        self.cases.reach_if(is_correct && has_conflict, Case::ConflictingProposalAfterRestart);
    }

    /// Returns the stable checkpoints that the view-changes of a new-view report.
    fn checkpoints_in(&self, epoch: Epoch, new_view: &NewView) -> BTreeSet<u64> {
        let start = self.start_of(epoch);
        let certificates = new_view.view_changes.iter().map(|signed| signed.body.stable.as_ref());
        certificates.map(|stable| stable.map_or(start, |stable| stable.seq().0)).collect()
    }

    /// Returns the checkpoint above which a new-view chooses.
    fn checkpoint_of(&self, epoch: Epoch, new_view: &NewView) -> u64 {
        self.checkpoints_in(epoch, new_view).pop_last().unwrap_or_default()
    }
}

fn certificates_for(new_view: &NewView, seq: Seq) -> impl Iterator<Item = &PreparedCertificate> {
    let all = new_view.view_changes.iter().flat_map(|signed| signed.body.prepared.iter());
    all.filter(move |certificate| certificate.seq() == seq)
}

fn has_chosen(new_view: &NewView, seq: Seq, digest: Digest) -> bool {
    new_view
        .pre_prepares
        .iter()
        .any(|signed| signed.body.seq == seq && signed.body.digest == digest)
}
