//! Recognises situations that are allowed, but are steps towards a fork. A search prefers the rare
//! ones.

use super::Checker;
use super::ledger::VoteContent;
use quorate_core::types::{ReplicaId, Seq};
use quorate_replica::Replica;

/// Maximum commits that are looked at, the latest first.
const MAX_COMMITS: usize = 24;

/// The risks that exist at one moment.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct Risks {
    /// A replica that is faulty or lost data has asked for a view that has not begun.
    has_stale_view_change: bool,
    /// A single replica has committed a batch for an undecided number.
    has_lone_commit: bool,
    /// A replica has committed a batch for a number above the next checkpoint.
    has_commit_above_checkpoint: bool,
    /// A replica has committed a batch, but another one was decided.
    has_overruled_commit: bool,
    /// Another replica is still in the view of such a commit, and has not executed its number.
    has_exposed_replica: bool,
    /// The next checkpoint ends the epoch.
    is_near_end_of_epoch: bool,
    /// Some replicas are in an earlier epoch than others.
    is_between_epochs: bool,
}

impl Checker {
    /// Returns the risks in the latest epoch of these running replicas.
    pub fn risks(&self, replicas: &[(ReplicaId, &Replica)]) -> Risks {
        let all = || replicas.iter().map(|(_, replica)| *replica);
        let Some(latest) = all().map(Replica::epoch).max_by_key(|epoch| epoch.number()) else {
            return Risks::default();
        };
        let epoch = latest.number();
        let is_present = |replica: &Replica| replica.epoch().number() == epoch;
        let active = all().filter(|replica| is_present(replica) && replica.is_active());
        let view = active.map(Replica::view).max().unwrap_or_default();
        let executed = all().map(Replica::executed).max().unwrap_or_default();
        let interval = latest.parameters.checkpoint_interval;
        let checkpoint = executed.next().0.next_multiple_of(interval);

        let commits = || self.ledger.commits(epoch).rev().take(MAX_COMMITS);
        let is_lone = |commit: &VoteContent| {
            !self.decisions.digests.contains_key(&Seq(commit.3))
                && self.ledger.signers(commit).len() == 1
        };
        let is_exposed = |commit @ (_, _, view, seq, _): &VoteContent| {
            replicas.iter().any(|(id, replica)| {
                let is_behind = replica.view().0 == *view && replica.executed().0 < *seq;
                is_present(replica) && is_behind && !self.ledger.has_signed(*id, commit)
            })
        };
        let overruled = || commits().filter(|commit| self.is_overruled(commit));
        let asking = self.ledger.view_change_authors_from(epoch, view.next().0);
        Risks {
            has_stale_view_change: asking.iter().any(|id| self.roster.exempted.contains_key(id)),
            has_lone_commit: commits().any(is_lone),
            has_commit_above_checkpoint: commits().any(|(.., seq, _)| *seq > checkpoint),
            has_overruled_commit: overruled().next().is_some(),
            has_exposed_replica: overruled().any(is_exposed),
            is_near_end_of_epoch: self.replay.end_of(epoch) == Some(checkpoint),
            is_between_epochs: !all().all(is_present),
        }
    }
}
