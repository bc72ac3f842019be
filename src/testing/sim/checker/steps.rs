//! Checks the effects of each input: votes, records, answers and notices.

use super::answers::Query;
use super::ledger::votes_in;
use super::{Checker, Invariant, Vote};
use quorate_core::types::{Digest, ReplicaId};
use quorate_core::wire;
use quorate_message::{PeerMessage, ToClient};
use quorate_replica::Record;
use quorate_replica::{Effects, Notice, Outgoing, Participation, Replica};
use std::collections::BTreeSet;

impl Checker {
    /// Checks one step of a replica: its votes, records, answers and notices.
    pub fn check_step(&mut self, id: ReplicaId, replica: &Replica, effects: &Effects) {
        let epoch = replica.epoch();
        if self.roster.honest.contains(&id) {
            self.learn_epoch(epoch);
            self.check_votes_written(id, effects.messages(), effects.records(), epoch.number());
            // Uses the reservation from before this step.
            self.check_abdications(id, effects.notices());
            self.find_cases_in_step(id, replica, effects);
        }
        self.record_votes(id, effects.messages());
        if self.roster.honest.contains(&id) {
            let executed = replica.executed().0;
            let began_epoch =
                effects.notices().iter().any(|notice| matches!(notice, Notice::BeganEpoch(..)));
            let has_no_key =
                *replica.participation() == Participation::AwaitingNextEpoch && !began_epoch;
            for outgoing in effects.messages() {
                if let Outgoing::Client(client, message) = outgoing {
                    self.check_answer(id, executed, *client, message);
                    self.check_refusal(id, replica, message);
                    if has_no_key && matches!(message, ToClient::Reply(_)) {
                        let problem = format!("{id:?} sent a result without a voting key");
                        self.fail(Invariant::Clients, problem);
                    }
                    if let ToClient::Tentative(reply, epoch) = message {
                        self.check_tentative_reply(id, executed, reply, *epoch);
                    }
                    if let ToClient::Page(page) = message {
                        self.check_page(id, replica, *client, page);
                    }
                    if let Some(query) = Query::answered(*client, message) {
                        let may_vote = *replica.participation() == Participation::Voting;
                        self.check_may_answer_reads(id, executed, may_vote);
                        self.check_epoch_of_answer(id, epoch.number(), executed);
                        self.check_read_position(id, executed, query);
                    }
                }
            }
            // Notices before a new epoch are about the previous one. The records are about the new
            // one.
            for notice in effects.notices() {
                match notice {
                    Notice::BeganEpoch(..) => self.record_epoch(id, replica),
                    notice => self.check_notice(id, notice),
                }
            }
            self.check_reported_changes(id, effects.notices());
            for record in effects.records() {
                self.check_record(id, record);
                if let Record::Reserved(view, up_to) = record {
                    self.check_reservation(id, replica, *view, *up_to);
                }
            }
        }
    }

    pub(super) fn record_votes<'a>(
        &mut self,
        id: ReplicaId,
        outgoing: impl Iterator<Item = &'a Outgoing>,
    ) {
        for message in outgoing {
            let Outgoing::Peer(_, epoch, message) = message else { continue };
            if let PeerMessage::NextKey(next) = &**message
                && next.body.replica == id
            {
                self.record_next_key(&next.body);
            }
            if let PeerMessage::TimerReport(report) = &**message
                && report.body.replica == id
            {
                // After a restart, other replicas may return a report from before the restart.
                let is_new =
                    self.contents.announcements.insert(Digest::of(&wire::encode(&report.body)));
                if is_new && self.roster.honest.contains(&id) {
                    self.measurements.record_report(id, &report.body);
                }
            }
            self.record_unexposed(id, *epoch, message);
            let present = self.epoch_of(id);
            for vote in votes_in(*epoch, message) {
                if vote.by == id {
                    if self.roster.is_accountable(id, *epoch) {
                        let outcome = self.ledger.check_signing(&vote);
                        self.require(Invariant::Honesty, outcome);
                    }
                    self.ledger.record_signed(&vote);
                    self.highest_voted = self.highest_voted.max(vote.seq);
                    if self.roster.honest.contains(&id) {
                        self.check_epoch_of_vote(&vote, present);
                        self.check_window(&vote);
                    }
                }
            }
            self.record_batch(message);
        }
    }

    pub(super) fn check_window(&mut self, vote: &Vote) {
        let window = self.window(vote.epoch);
        // The known checkpoint is a lower limit of the highest one, and saves a search.
        if vote.seq <= self.known_stable.saturating_add(window) {
            return;
        }
        let is_enough = |signers: &BTreeSet<_>| self.may_be_quorum(vote.epoch, signers);
        let stable =
            self.ledger.highest_stable(vote.epoch, is_enough).max(self.start_of(vote.epoch));
        self.known_stable = stable;
        if vote.seq > stable.saturating_add(window) {
            let problem =
                format!("{vote:?} is above the window; the highest stable checkpoint is s{stable}");
            self.fail(Invariant::Bounds, problem);
        }
    }

    pub(super) fn check_notice(&mut self, id: ReplicaId, notice: &Notice) {
        self.export_notice(id, notice);
        match notice {
            Notice::Decided(seq, digest, view) => {
                self.record_decision_in_view(id, view.0, *seq, *digest);
                self.check_commit_quorum(id, view.0, seq.0, *digest);
            }
            Notice::Skipped(seq, first) => self.replay.skip_from(*seq, *first),
            Notice::Executed(seq, digest) => {
                self.record_decision(id, *seq, *digest);
                self.check_execution(id, *seq, *digest);
            }
            Notice::Stable(seq, digest) => {
                self.check_state(id, *seq, *digest);
                self.check_checkpoint_quorum(id, seq.0, *digest);
            }
            Notice::Entered(view) => {
                self.check_view_change_quorum(id, view.0);
                self.record_entered_view(id, view.0);
            }
            Notice::Evidence(evidence) => self.check_evidence(id, evidence),
            Notice::TransferDone(seq) => {
                self.decisions.executed.insert(id, *seq);
                self.record_executed(id, seq.0);
                // Only a diverged replica may go back, to the certified state (CP-5).
                if self.inspections.diverged.remove(&id)
                    && let Some(seen) = self.inspections.observations.get_mut(&id)
                {
                    seen.executed = seen.executed.min(seq.0);
                }
            }
            Notice::Diverged { seq, .. } if self.is_disputed(*seq) => {
                self.inspections.diverged.insert(id);
            }
            Notice::Diverged { seq, .. } | Notice::WrongValue(seq) => {
                self.fail(Invariant::Agreement, format!("{id:?} has diverged at {seq:?}"));
            }
            Notice::RolledBack if self.roster.exempted.contains_key(&id) => {}
            Notice::RolledBack => {
                self.fail(
                    Invariant::Honesty,
                    format!("{id:?} reports a rolled-back disk, which is intact"),
                );
            }
            Notice::Complains { left, wanted, why } => {
                self.check_complaint(id, left.0, wanted.0, *why);
            }
            Notice::AsksForView { asked, .. } => self.check_complaint_quorum(id, asked.0),
            Notice::MayVote => self.check_first_checkpoint(id),
            Notice::Rejected(..)
            | Notice::Worked(..)
            | Notice::TimeSetBack(_)
            | Notice::Changed(_)
            | Notice::MissedChanges(_)
            | Notice::TransferBegan(_)
            | Notice::TransferOvertaken(_)
            | Notice::BeganEpoch(..)
            | Notice::AwaitsNextEpoch
            | Notice::StartAnswers(..) => {}
        }
    }
}
