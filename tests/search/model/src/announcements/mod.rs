//! The announcement of voting keys over several epochs, with lost disks and replays.
//!
//! Members agree on the order in which announcements are executed: `epochs` checks agreement. The
//! adversary chooses this order, and the end of each epoch.

mod cluster;
mod member;

pub use cluster::Faults;

use crate::voting_keys::{Conditions, NextKey};
use cluster::Cluster;
use member::Member;
use stateright::{Model, Property};
use std::sync::Arc;

pub const NO_ERASED_KEY: &str = "no epoch lists an erased key of a correct member";
pub const NO_REPLAYED_KEY: &str = "no replay replaces a key that a correct member has";
pub const NO_REPLAYED_LOSS: &str = "no replay reports a lost disk of a member that has its key";
pub const PROGRESS: &str = "all correct members vote again after two more epochs";

#[derive(Clone, Debug)]
pub struct Announcements {
    pub members: usize,
    pub epochs: usize,
    pub faults: Faults,
    pub conditions: Conditions,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    Execute { member: usize, item: NextKey },
    EndEpoch,
    Enter { member: usize, epoch: u8 },
    TurnByzantine { member: usize },
    LoseDisk { member: usize },
}

impl Model for Announcements {
    type State = Cluster;
    type Action = Step;

    fn init_states(&self) -> Vec<Cluster> {
        vec![Cluster {
            members: (0..self.members).map(|_| Arc::new(Member::new())).collect(),
            faults_left: self.faults,
            replayed_key: false,
            replayed_loss: false,
        }]
    }

    fn actions(&self, cluster: &Cluster, steps: &mut Vec<Step>) {
        let newest = cluster.newest_epoch();
        for (member, own) in cluster.members.iter().enumerate() {
            let byzantine_items = own.byzantine.then(|| own.byzantine_items());
            let items = own.signed.iter().chain(byzantine_items.iter().flatten());
            let accepted = items.filter(|item| cluster.accepts(member, item, self.conditions));
            steps.extend(accepted.map(|&item| Step::Execute { member, item }));
            if own.byzantine {
                continue;
            }
            let later = own.entered.map_or(0, |entered| entered + 1)..=newest;
            steps.extend(
                later
                    .filter(|&epoch| own.has_key_of(epoch))
                    .map(|epoch| Step::Enter { member, epoch }),
            );
            let Faults { byzantine, lost_disks } = cluster.faults_left;
            steps.extend((byzantine > 0).then_some(Step::TurnByzantine { member }));
            steps.extend((lost_disks > 0).then_some(Step::LoseDisk { member }));
        }
        let voting = cluster.count(|member| member.votes_in(newest));
        let may_end = cluster.is_ending() && voting >= cluster.quorum();
        if may_end && (newest as usize) + 1 < self.epochs {
            steps.push(Step::EndEpoch);
        }
    }

    fn next_state(&self, cluster: &Cluster, step: Step) -> Option<Cluster> {
        let mut cluster = Cluster { replayed_key: false, replayed_loss: false, ..cluster.clone() };
        match step {
            Step::Execute { member, item } => cluster.execute(member, &item),
            Step::EndEpoch => cluster.end_epoch(),
            Step::Enter { member, epoch } => cluster.member_mut(member).enter(epoch),
            Step::TurnByzantine { member } => {
                cluster.faults_left.byzantine -= 1;
                let own = cluster.member_mut(member);
                own.count_fault();
                own.byzantine = true;
            }
            Step::LoseDisk { member } => {
                cluster.faults_left.lost_disks -= 1;
                let own = cluster.member_mut(member);
                own.count_fault();
                own.entered = None;
                own.secrets.lose_disk();
            }
        }
        cluster.report_losses();
        cluster.is_within_bound().then_some(cluster)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(NO_ERASED_KEY, |_, cluster| {
                let lacks_key = |member: &Member| {
                    let entered = member.entered.unwrap_or(u8::MAX);
                    (entered..=member.newest_epoch()).any(|epoch| !member.has_key_of(epoch))
                };
                cluster.count_correct(lacks_key) == 0
            }),
            Property::<Self>::always(NO_REPLAYED_KEY, |_, cluster| !cluster.replayed_key),
            Property::<Self>::always(NO_REPLAYED_LOSS, |_, cluster| !cluster.replayed_loss),
            Property::<Self>::always(PROGRESS, |model, cluster| {
                !cluster.must_progress() || cluster.can_recover(model.conditions)
            }),
            Property::<Self>::sometimes(
                "all correct members vote in the last epoch after all faults",
                |model, cluster| {
                    let last = model.epochs as u8 - 1;
                    let Faults { byzantine, lost_disks } = cluster.faults_left;
                    cluster.newest_epoch() == last
                        && byzantine + lost_disks == 0
                        && cluster.count_correct(|member| !member.votes_in(last)) == 0
                },
            ),
        ]
    }
}

/// Describes a step as a line of a schedule.
pub fn describe(step: &Step) -> String {
    match *step {
        Step::Execute { member, item: NextKey { epoch, replaces, key, disk_was_lost } } => {
            let lost = if disk_was_lost { " after a lost disk" } else { "" };
            let change = format!("signed for epoch {epoch}: {key} replaces {replaces}");
            format!("NextKey of replica {member}{lost} is executed, {change}")
        }
        Step::EndEpoch => "the epoch ends".into(),
        Step::Enter { member, epoch } => format!("replica {member} enters epoch {epoch}"),
        Step::TurnByzantine { member } => format!("replica {member} TURNS BYZANTINE"),
        Step::LoseDisk { member } => format!("replica {member} LOSES ITS DISK"),
    }
}
