//! A cluster that agrees on the order of announcements.

use super::member::Member;
use crate::replica_set::{max_faulty, quorum};
use crate::voting_keys::{Conditions, NextKey};
use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// Epochs that may pass after the last fault until all correct members vote.
const EPOCHS_TO_RECOVER: usize = 2;

/// The maximum number of faults of each kind.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Faults {
    pub byzantine: u8,
    pub lost_disks: u8,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Cluster {
    /// Most steps change one member, so states share the others.
    pub members: Vec<Arc<Member>>,
    pub faults_left: Faults,
    /// The last step replaced a key that a correct member has.
    pub replayed_key: bool,
    /// The last step reported a lost disk of a member that has its key.
    pub replayed_loss: bool,
}

/// All members are alike, so clusters that differ only in their order are one state.
impl Hash for Cluster {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let mut members: Vec<_> = self.members.iter().collect();
        members.sort_unstable();
        (members, self.faults_left, self.replayed_key, self.replayed_loss).hash(hasher);
    }
}

impl Cluster {
    pub fn newest_epoch(&self) -> u8 {
        self.members[0].newest_epoch()
    }

    pub fn member_mut(&mut self, member: usize) -> &mut Member {
        Arc::make_mut(&mut self.members[member])
    }

    pub fn count(&self, test: impl Fn(&Member) -> bool) -> usize {
        self.members.iter().filter(|member| test(member)).count()
    }

    pub fn count_correct(&self, test: impl Fn(&Member) -> bool) -> usize {
        self.count(|member| !member.byzantine && test(member))
    }

    pub fn max_faulty(&self) -> usize {
        max_faulty(self.members.len())
    }

    pub fn quorum(&self) -> usize {
        quorum(self.members.len())
    }

    /// M-3: at most `f` members of each epoch become faulty before they leave it.
    pub fn is_within_bound(&self) -> bool {
        let count = |epoch: u8| self.count(|member| member.faulty_in & 1 << epoch != 0);
        (0..=self.newest_epoch()).all(|epoch| count(epoch) <= self.max_faulty())
    }

    /// At most `f` members are faulty in each epoch from the newest open one on.
    pub fn must_progress(&self) -> bool {
        let newest = self.newest_epoch();
        let has_entered =
            |epoch: u8| self.count(|member| member.byzantine || member.entered >= Some(epoch));
        let open =
            (0..=newest).rev().find(|&epoch| has_entered(epoch) >= self.quorum()).unwrap_or(0);
        (open..=newest)
            .all(|epoch| self.count(|member| member.is_out_of_order(epoch)) <= self.max_faulty())
    }

    /// Whether an announcement has an effect now.
    pub fn accepts(&self, member: usize, item: &NextKey, conditions: Conditions) -> bool {
        let own = &self.members[member];
        let replaces_next_key = item.replaces == own.next_key();
        let is_due = if item.disk_was_lost {
            own.reported_loss || self.count(|other| other.reported_loss) < self.max_faulty()
        } else {
            own.announced.is_none()
        };
        let meets_others = item.epoch == own.newest_epoch() && is_due;
        match conditions {
            Conditions::All => replaces_next_key && meets_others,
            Conditions::OnlyReplaces => replaces_next_key,
            Conditions::WithoutReplaces => meets_others,
        }
    }

    pub fn execute(&mut self, member: usize, item: &NextKey) {
        let own = self.member_mut(member);
        let had_key = !own.byzantine && own.has_next_key();
        own.announced = Some(item.key);
        let is_new_loss = item.disk_was_lost && !own.reported_loss;
        own.reported_loss |= item.disk_was_lost;
        let has_key = own.has_next_key();
        self.replayed_key = had_key && !has_key;
        self.replayed_loss = had_key && is_new_loss;
    }

    /// EP-5: an epoch ends only if a replica reports a lost disk.
    pub fn is_ending(&self) -> bool {
        self.members.iter().any(|member| member.reported_loss)
    }

    pub fn end_epoch(&mut self) {
        for member in self.members.iter_mut() {
            Arc::make_mut(member).begin_epoch();
        }
    }

    pub fn report_losses(&mut self) {
        for member in 0..self.members.len() {
            if self.members[member].must_report_loss() {
                let own = self.member_mut(member);
                own.sign(own.newest_epoch(), own.next_key(), true);
            }
        }
    }

    /// Lets all correct members enter the newest epoch, and executes their useful announcements.
    pub fn recover(&mut self, conditions: Conditions) {
        let newest = self.newest_epoch();
        self.report_losses();
        for member in 0..self.members.len() {
            let own = &self.members[member];
            if own.byzantine {
                continue;
            }
            if own.entered < Some(newest) && own.has_key_of(newest) {
                self.member_mut(member).enter(newest);
            }
            for item in self.members[member].signed.clone().iter().rev() {
                let is_useful = self.members[member].secrets.next == item.key;
                if is_useful && self.accepts(member, item, conditions) {
                    self.execute(member, item);
                }
            }
        }
    }

    /// Whether all correct members vote again, without further faults or byzantine members.
    pub fn can_recover(&self, conditions: Conditions) -> bool {
        let mut cluster = self.clone();
        for _ in 0..=EPOCHS_TO_RECOVER {
            cluster.recover(conditions);
            let newest = cluster.newest_epoch();
            let voting = cluster.count_correct(|member| member.votes_in(newest));
            if voting == cluster.count_correct(|_| true) {
                return true;
            }
            if voting < cluster.quorum() || !cluster.is_ending() {
                return false;
            }
            cluster.end_epoch();
        }
        false
    }
}
