//! The epoch of one case, and the ordinary and special values that its messages can contain.

use crate::tests::messages::LIMIT;
use crate::tests::{DOMAIN, key};
use crate::{Checkpoint, Commit, EpochContext, NULL, NewView, PrePrepare, Prepare};
use crate::{Signable, ViewChange};
use quorate_core::crypto::{Signature, Signer};
use quorate_core::random::Random;
use quorate_core::types::{Committee, Digest, ReplicaId, Seq, View};

/// There are only a few digests, so that the parts of different messages often fit together.
const DIGESTS: [Digest; 4] = [NULL, Digest([1; 32]), Digest([2; 32]), Digest([0xff; 32])];

/// The distance between the checkpoints of valid messages.
const INTERVAL: u64 = 2;

/// The values at which a view or a sequence number becomes impossible, or overflows.
const EXTREMES: [u64; 6] = [0, 1, LIMIT - 1, LIMIT, LIMIT + 1, u64::MAX];

/// An epoch in the middle of a view change, and the random numbers of a forger in it.
pub(super) struct Scene {
    random: Random,
    pub(super) epoch: EpochContext,
    /// The view that the view-changes ask for.
    pub(super) view: View,
    /// The signatures of the parts built so far, which the forger can copy to other parts.
    seen: Vec<Signature>,
}

impl Scene {
    pub(super) fn new(seed: u64) -> Scene {
        let epoch = crate::tests::epoch(4);
        let mut scene = Scene { random: Random::new(seed), epoch, view: View(1), seen: Vec::new() };

        let size = scene.pick(&[4, 4, 4, 5, 6, 7]);
        let ids = scene.pick(&[[0, 1, 2, 3, 4, 5, 6], [1, 127, 4, 64, 5, 9, 63]]).map(ReplicaId);
        let members = &ids[..size];
        let first_primary = scene.pick(members);
        let committee = Committee::of(members.iter().copied()).expect("at least four");
        scene.epoch.committee = committee.led_by(first_primary).expect("a member");
        scene.epoch.voting_keys = members.iter().map(|id| (*id, key(*id).0)).collect();

        scene.epoch.start = Seq(scene.pick(&[0, 0, 0, 5, 8, LIMIT - 9]));
        scene.epoch.window = scene.pick(&[2, 4]);
        scene.epoch.checkpoint_interval = scene.pick(&[Some(INTERVAL), Some(INTERVAL), None]);
        if scene.one_in(4) {
            scene.epoch.proven_end = Some((scene.checkpoint(), scene.digest()));
        }
        scene.view = View(scene.pick(&[1, 2, 3, 3, 9, LIMIT - 1]));
        scene
    }

    pub(super) fn below(&mut self, end: usize) -> usize {
        self.random.below(end as u64) as usize
    }

    pub(super) fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    pub(super) fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    pub(super) fn digest(&mut self) -> Digest {
        self.pick(&DIGESTS)
    }

    /// One of the last three views before the one that the view-changes ask for.
    pub(super) fn earlier_view(&mut self) -> View {
        View(self.view.0.saturating_sub(self.random.between(1, 3)))
    }

    /// A number in the first window of the epoch.
    pub(super) fn number(&mut self) -> Seq {
        self.epoch.start.plus(self.random.between(1, self.epoch.window))
    }

    /// One of the first two checkpoints of the epoch.
    pub(super) fn checkpoint(&mut self) -> Seq {
        self.epoch.start.plus(INTERVAL * self.random.between(1, 2))
    }

    /// Some of the members in ascending order, without the `excluded` one.
    pub(super) fn members(&mut self, count: usize, excluded: Option<ReplicaId>) -> Vec<ReplicaId> {
        let mut members: Vec<ReplicaId> = self.epoch.committee.replicas().collect();
        members.retain(|member| Some(*member) != excluded);
        while members.len() > count {
            members.remove(self.below(members.len()));
        }
        members
    }

    pub(super) fn member(&mut self) -> ReplicaId {
        self.members(1, None)[0]
    }

    /// A member, or a replica that is not one, including some whose ids are too high for a member.
    pub(super) fn special_replica(&mut self) -> ReplicaId {
        if self.one_in(2) {
            self.member()
        } else {
            ReplicaId(self.pick(&[0, 7, 127, 128, u16::MAX]))
        }
    }

    /// An extreme view, or one next to a view that matters. The view one round after `old` has the
    /// same primary.
    pub(super) fn special_view(&mut self, old: View) -> View {
        let next_round = old.0.saturating_add(self.epoch.committee.size() as u64);
        View(self.extreme_or_near(&[old.0, self.view.0, next_round]))
    }

    /// An extreme number, or one next to a checkpoint, or to the end of a window or of the epoch.
    pub(super) fn special_number(&mut self, old: Seq) -> Seq {
        let start = self.epoch.start.0;
        let checkpoint = self.checkpoint().0;
        let window = self.epoch.window;
        let end = self.epoch.proven_end.map_or(old, |(end, _)| end).0;
        Seq(self.extreme_or_near(&[
            old.0,
            start,
            start + window,
            checkpoint,
            checkpoint + window,
            end,
        ]))
    }

    fn extreme_or_near(&mut self, landmarks: &[u64]) -> u64 {
        if self.one_in(4) {
            return self.pick(&EXTREMES);
        }
        self.pick(landmarks).saturating_add_signed(self.pick(&[-1, 0, 1]))
    }

    /// The valid signature of a replica.
    pub(super) fn sign(&mut self, by: ReplicaId, statement: &[u8]) -> Signature {
        let signature = key(by).sign(statement);
        self.seen.push(signature);
        signature
    }

    /// A signature that is meant to pass for that of `by` under the statement, which consists of a
    /// tag, a domain and a body (ID-2).
    pub(super) fn false_signature(&mut self, by: ReplicaId, mut statement: Vec<u8>) -> Signature {
        let tags = [
            PrePrepare::TAG,
            Prepare::TAG,
            Commit::TAG,
            Checkpoint::TAG,
            ViewChange::TAG,
            NewView::TAG,
        ];
        let domain_at = Commit::TAG.len();
        let mut signer = by;
        match self.below(6) {
            0 => signer = self.special_replica(),
            1 => statement[..domain_at].copy_from_slice(&self.pick(&tags)),
            2 => statement[domain_at] = !DOMAIN.0.0[0],
            // These two sort before and after each valid signature.
            3 => return Signature([self.pick(&[0, 0xff]); 64]),
            _ => {
                let index = self.below(self.seen.len());
                return self.seen[index];
            }
        }
        key(signer).sign(&statement)
    }
}
