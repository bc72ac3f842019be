//! What one search covers, and the phases in which it plays that.

use super::cases::Case;
use crate::tests::epoch;
use crate::{EpochContext, VoteKind};
use quorate_core::types::{Digest, Seq, View};

/// The two batches that a primary may propose for any number.
pub(super) const A: Digest = Digest([0xaa; 32]);
pub(super) const B: Digest = Digest([0xbb; 32]);

/// The bounds of a search. Options multiply its cost, so each scope has only a few of them.
#[derive(Clone, Copy)]
pub(super) struct Scope {
    /// Only the random walks have more than four.
    pub(super) replicas: u16,
    /// How many sequence numbers are proposed.
    pub(super) numbers: u64,
    /// How many views are played, including view 0.
    pub(super) views: u64,
    pub(super) window: u64,
    /// If this is set, the epoch is not the first, and ends after so many numbers. Its replicas
    /// begin by listening, and learn of that end only when they begin to vote.
    pub(super) epoch_length: Option<u64>,

    /// The faulty replica also tries messages that are invalid, and gives a correct primary
    /// view-changes that are too few or too old.
    pub(super) forgeries: bool,
    /// A replica may leave its view at any moment, or stay behind and skip a view.
    pub(super) timing: bool,
    /// Replicas learn decisions. Without this option, we only ask which decisions the commits would
    /// allow.
    pub(super) decisions: bool,
    /// A replica may skip its votes on decided batches, and cast them later.
    pub(super) skipped_votes: bool,
    /// So many of the first numbers have a checkpoint. This needs `decisions`.
    pub(super) checkpoints: u64,
    /// A batch that a new-view has chosen may arrive late, or never.
    pub(super) missing_batches: bool,
    /// How often each correct replica may crash or stop. Only then does it have a log, and
    /// reserve its votes.
    pub(super) restarts: u8,
    /// How many numbers a replica reserves at once, if it may restart.
    pub(super) reservation: u64,
    /// A replica may restart even after it has asked for the last view. That multiplies the logs that
    /// it can have.
    pub(super) restarts_in_last_view: bool,
    /// A replica may compact its log at any moment.
    pub(super) compactions: bool,
    pub(super) disks: Disks,

    pub(super) order: Order,
    /// Votes of these kinds arrive one by one, and the faulty replica casts them for anything. The
    /// other prepares, commits, checkpoint votes and view-changes arrive only as whole quorums or
    /// certificates.
    pub(super) single_votes: &'static [VoteKind],
    /// States and messages that differ only in their proofs are merged, and the network forgets
    /// the messages of past phases.
    pub(super) merges: bool,
    /// In view 0, only A can be prepared for odd numbers, and only B for even ones. The schedules
    /// that this leaves out differ from the others only in which batch stands at which number.
    pub(super) symmetry: bool,

    /// The search fails unless it meets each of these.
    pub(super) must_reach: &'static [Case],
}

/// What a crash can do to a log.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Disks {
    /// The log loses any suffix of the records that were not synced.
    Sound,
    /// The log may also be replaced by any older copy. Before the replica votes again, a peer shows
    /// it all that it has sent.
    RolledBack,
    /// The log may be replaced by any older copy, and nobody notices. That makes all replicas
    /// faulty, so this is a control: the search must find a fork.
    Lying,
}

/// When the network may deliver a message.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Order {
    /// Only in the message's own phase.
    Phases,
    /// In its own phase and in all later ones, any number of times.
    LateMessages,
    /// At any time. There are no phases.
    Any,
}

/// One number in one view, without any option.
pub(super) const PLAIN: Scope = Scope {
    replicas: 4,
    numbers: 1,
    views: 1,
    window: 2,
    epoch_length: None,
    forgeries: false,
    timing: false,
    decisions: false,
    skipped_votes: false,
    checkpoints: 0,
    missing_batches: false,
    restarts: 0,
    reservation: 2,
    restarts_in_last_view: true,
    compactions: false,
    disks: Disks::Sound,
    order: Order::Phases,
    single_votes: &[],
    merges: true,
    symmetry: false,
    must_reach: &[],
};

/// A part of a view in which one kind of input is on offer. Phases compare by their order in time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Phase {
    pub(super) view: View,
    pub(super) activity: Activity,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Activity {
    /// The primary gets view-changes, and builds its new-view.
    Lead,
    /// The backups get a new-view.
    Enter,
    Number(Seq, Stage),
    /// The replicas ask for the next view.
    Leave,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Stage {
    /// The primary proposes a batch.
    Propose,
    /// The backups get a proposal, and send their prepares.
    Prepare,
    /// The replicas get prepares, and send their commits.
    Commit,
    /// The replicas get commits.
    Decide,
    /// The replicas vote for the checkpoint.
    Attest,
    /// The replicas get votes for the checkpoint.
    Stabilize,
}

/// The phases whose inputs are on offer together. The last one is the current phase.
pub(super) type Round = Vec<Phase>;

impl Scope {
    pub(super) fn epoch(&self) -> EpochContext {
        let start = self.start();
        EpochContext {
            start,
            window: self.window,
            checkpoint_interval: Some(1),
            ..epoch(self.replicas)
        }
    }

    pub(super) fn start(&self) -> Seq {
        if self.epoch_length.is_some() { Seq(10) } else { Seq::GENESIS }
    }

    pub(super) fn end(&self) -> Option<Seq> {
        self.epoch_length.map(|length| self.start().plus(length))
    }

    pub(super) fn numbers(&self) -> impl Iterator<Item = Seq> + use<> {
        let start = self.start();
        (1..=self.numbers).map(move |count| start.plus(count))
    }

    pub(super) fn last_view(&self) -> View {
        View(self.views - 1)
    }

    pub(super) fn arrive_singly(&self, kind: VoteKind) -> bool {
        self.single_votes.contains(&kind)
    }

    /// Whether the network forgets messages once their phases are over.
    pub(super) fn forgets(&self) -> bool {
        self.merges && self.order == Order::Phases
    }

    /// The rounds of the search. Without phases, one round repeats until it finds nothing new.
    pub(super) fn rounds(&self) -> Vec<Round> {
        let phases = self.phases();
        let positions = 0..phases.len();
        match self.order {
            Order::Phases => positions.map(|last| vec![phases[last]]).collect(),
            Order::LateMessages => positions.map(|last| phases[..=last].to_vec()).collect(),
            Order::Any => vec![phases],
        }
    }

    fn phases(&self) -> Vec<Phase> {
        let mut stages = vec![Stage::Propose, Stage::Prepare, Stage::Commit];
        if self.decisions {
            stages.push(Stage::Decide);
        }
        let last_checkpoint = self.start().plus(self.checkpoints);

        let mut phases = Vec::new();
        for view in (0..self.views).map(View) {
            let mut add = |activity| phases.push(Phase { view, activity });
            if view != View::FIRST {
                add(Activity::Lead);
                add(Activity::Enter);
            }
            // The members of a later epoch also certify the checkpoint at its start (EP-7).
            for seq in [self.start()].into_iter().chain(self.numbers()) {
                if seq > self.start() {
                    stages.iter().for_each(|stage| add(Activity::Number(seq, *stage)));
                }
                if self.checkpoints > 0 && seq != Seq::GENESIS && seq <= last_checkpoint {
                    add(Activity::Number(seq, Stage::Attest));
                    add(Activity::Number(seq, Stage::Stabilize));
                }
            }
            if view != self.last_view() {
                add(Activity::Leave);
            }
        }
        phases
    }
}
