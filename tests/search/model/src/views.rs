//! One sequence number of one epoch, with view changes.
//!
//! The model `epochs` lets each member commit once in an epoch. This model justifies that: members
//! change views, lose their disks, and turn byzantine after others have recovered.

use crate::epochs::ONE_DECISION;
use crate::replica_set::ReplicaSet;
use stateright::{Model, Property};
use std::hash::{Hash, Hasher};

const MEMBERS: usize = 4;
const QUORUM: usize = 3;
const VIEWS: usize = 2;
const VALUES: usize = 2;

#[derive(Clone, Debug)]
pub struct Views {
    pub lost_disks: u8,
    /// EP-5 left out: after a lost disk, a member that had not voted yet votes in the same epoch.
    pub return_in_same_epoch: bool,
}

/// The view and the value of a prepared certificate.
type Prepared = Option<(u8, u8)>;

#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug, Default)]
pub struct Member {
    byzantine: bool,
    /// It lost its disk, and does not vote in this epoch.
    lost: bool,
    /// It votes in no lower view.
    view: u8,
    /// The value that it accepted in this view.
    accepted: Option<u8>,
    prepared: Prepared,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Slot {
    members: [Member; MEMBERS],
    /// Signers of a prepare, by view and value.
    prepares: [[ReplicaSet; VALUES]; VIEWS],
    /// Signers of a commit, by view and value.
    commits: [[ReplicaSet; VALUES]; VIEWS],
    /// The certificate in each member's view-change, by view.
    view_changes: [[Option<Prepared>; MEMBERS]; VIEWS],
    lost_disks: u8,
}

/// All members are alike, so slots that differ only in their order are one state.
impl Hash for Slot {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let signed = |sets: &[[ReplicaSet; VALUES]; VIEWS], member: usize| {
            sets.iter().flatten().fold(0u8, |bits, set| bits << 1 | set.has(member) as u8)
        };
        let mut records: [_; MEMBERS] = std::array::from_fn(|member| {
            let view_changes = self.view_changes.map(|view| view[member]);
            (
                self.members[member],
                signed(&self.prepares, member),
                signed(&self.commits, member),
                view_changes,
            )
        });
        records.sort_unstable();
        (records, self.lost_disks).hash(hasher);
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    Prepare { member: usize, view: usize, value: usize },
    Commit { member: usize },
    ChangeView { member: usize, view: usize },
    TurnByzantine { member: usize },
    LoseDisk { member: usize },
}

impl Slot {
    fn byzantine(&self) -> ReplicaSet {
        ReplicaSet::filter(|member| member < MEMBERS && self.members[member].byzantine)
    }

    fn is_prepared(&self, view: usize, value: usize) -> bool {
        self.prepares[view][value].or(self.byzantine()).len() >= QUORUM
    }

    fn is_decided(&self, value: usize) -> bool {
        (0..VIEWS).any(|view| self.commits[view][value].or(self.byzantine()).len() >= QUORUM)
    }

    /// Whether a valid new-view can propose `value` in `view`.
    fn can_propose(&self, view: usize, value: usize) -> bool {
        let quorums = (0..1u8 << MEMBERS).map(ReplicaSet).filter(|members| members.len() == QUORUM);
        view == 0 || quorums.into_iter().any(|members| self.permits(members, view, value))
    }

    /// Whether view-changes of `members` permit `value`.
    ///
    /// It must have the highest prepared certificate, or there is none.
    fn permits(&self, members: ReplicaSet, view: usize, value: usize) -> bool {
        let byzantine = self.byzantine();
        let mut highest: Prepared = None;
        for member in (0..MEMBERS).filter(|&member| members.has(member) && !byzantine.has(member)) {
            let Some(prepared) = self.view_changes[view][member] else { return false };
            highest = highest.max(prepared);
        }
        // Byzantine members show any certificate that exists.
        if members.and(byzantine).len() > 0 {
            let shown = (0..view).rev().find(|&earlier| self.is_prepared(earlier, value));
            highest = highest.max(shown.map(|earlier| (earlier as u8, value as u8)));
        }
        highest.is_none_or(|(_, prepared)| prepared as usize == value)
    }

    fn add_steps_of(&self, member: usize, steps: &mut Vec<Step>) {
        let it = &self.members[member];
        let current = it.view as usize;
        for view in current..VIEWS {
            let may_accept = it.accepted.is_none() || view > current;
            let values = (0..VALUES).filter(|&value| may_accept && self.can_propose(view, value));
            steps.extend(values.map(|value| Step::Prepare { member, view, value }));
            if view > current {
                steps.push(Step::ChangeView { member, view });
            }
        }
        let is_prepared =
            it.accepted.is_some_and(|value| self.is_prepared(current, value as usize));
        if is_prepared && it.prepared.map(|(view, _)| view) != Some(it.view) {
            steps.push(Step::Commit { member });
        }
    }
}

impl Model for Views {
    type State = Slot;
    type Action = Step;

    fn init_states(&self) -> Vec<Slot> {
        vec![Slot::default()]
    }

    fn actions(&self, slot: &Slot, steps: &mut Vec<Step>) {
        for member in 0..MEMBERS {
            let it = &slot.members[member];
            if it.byzantine || it.lost {
                continue;
            }
            slot.add_steps_of(member, steps);
            if slot.byzantine().len() == 0 {
                steps.push(Step::TurnByzantine { member });
            }
            if slot.lost_disks < self.lost_disks {
                steps.push(Step::LoseDisk { member });
            }
        }
    }

    fn next_state(&self, slot: &Slot, step: Step) -> Option<Slot> {
        let mut slot = *slot;
        match step {
            Step::Prepare { member, view, value } => {
                let it = &mut slot.members[member];
                (it.view, it.accepted) = (view as u8, Some(value as u8));
                slot.prepares[view][value] = slot.prepares[view][value].with(member);
            }
            Step::Commit { member } => {
                let it = &mut slot.members[member];
                let (view, value) = (it.view, it.accepted?);
                it.prepared = Some((view, value));
                let commits = &mut slot.commits[view as usize][value as usize];
                *commits = commits.with(member);
            }
            Step::ChangeView { member, view } => {
                let it = &mut slot.members[member];
                (it.view, it.accepted) = (view as u8, None);
                slot.view_changes[view][member] = Some(it.prepared);
            }
            Step::TurnByzantine { member } => slot.members[member].byzantine = true,
            Step::LoseDisk { member } => {
                slot.lost_disks += 1;
                let has_voted = slot.prepares.iter().flatten().any(|signers| signers.has(member));
                let lost = !self.return_in_same_epoch || has_voted;
                slot.members[member] = Member { lost, ..Member::default() };
            }
        }
        Some(slot)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(ONE_DECISION, |_, slot| {
                !(slot.is_decided(0) && slot.is_decided(1))
            }),
            Property::<Self>::sometimes("the last view decides", |_, slot| {
                slot.commits[VIEWS - 1].iter().any(|signers| signers.len() >= QUORUM)
            }),
        ]
    }
}

/// Describes a step as a line of a schedule.
pub fn describe(step: &Step) -> String {
    match *step {
        Step::Prepare { member, view, value } => {
            format!("replica {member} prepares value {value} in view {view}")
        }
        Step::Commit { member } => format!("replica {member} commits"),
        Step::ChangeView { member, view } => {
            format!("replica {member} sends a view-change for view {view}")
        }
        Step::TurnByzantine { member } => format!("replica {member} TURNS BYZANTINE"),
        Step::LoseDisk { member } => format!("replica {member} LOSES ITS DISK"),
    }
}
