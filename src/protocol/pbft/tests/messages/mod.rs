//! Tests of the checks that need no state, and of the choice that a new view makes.
//!
//! Most files have, for each rule, a message that just keeps it and one that breaks it.
//! `hostile` generates the cases that nobody has thought of, and `parts` tests how messages are
//! built and taken apart.

mod certificates;
mod evidence;
mod hostile;
mod new_view;
mod parts;
mod start_answer;
mod views;
mod votes;

use super::{DOMAIN, committed_of, epoch, key, prepared_of, stable_of};
use crate::{
    Checkable, Checkpoint, CheckpointCertificate, Commit, Endorsement, EpochContext, MessageError,
    NewView, PrePrepare, Prepare, PreparedCertificate, Signable, Signed, SignedVote, Verified,
    ViewChange, Vote, VoteKind,
};
use quorate_core::crypto::Signer;
use quorate_core::model::Model;
use quorate_core::types::{Digest, ReplicaId, Seq, View};

type Verdict = Result<(), MessageError>;

/// The lowest view or sequence number that the checks refuse as too high.
const LIMIT: u64 = u64::MAX / 2;

fn digest(text: &str) -> Digest {
    Digest::of(text.as_bytes())
}

/// Signs a vote with the key of its author.
fn signed<T: Vote>(body: T) -> Signed<T> {
    super::sign(body).into_inner()
}

/// Signs a vote with the key of any replica.
fn signed_by<T: Vote>(signer: u16, body: T) -> Signed<T> {
    Signed::sign(body, DOMAIN, &key(ReplicaId(signer)))
}

fn prepare(by: u16, view: u64, seq: u64, digest: Digest) -> Signed<Prepare> {
    signed(Prepare { view: View(view), seq: Seq(seq), digest, by: ReplicaId(by) })
}

fn commit(by: u16, view: u64, seq: u64, digest: Digest) -> Signed<Commit> {
    signed(Commit { view: View(view), seq: Seq(seq), digest, by: ReplicaId(by) })
}

fn checkpoint(by: u16, seq: u64, digest: Digest) -> Signed<Checkpoint> {
    signed(Checkpoint { seq: Seq(seq), digest, by: ReplicaId(by) })
}

fn view_change(
    by: u16,
    view: u64,
    stable: Option<CheckpointCertificate>,
    prepared: Vec<PreparedCertificate>,
) -> Signed<ViewChange> {
    signed(ViewChange { view: View(view), by: ReplicaId(by), stable, prepared: prepared.into() })
}

/// What the members of a certificate vote for: a prepare, commit or checkpoint without its author.
/// A checkpoint ignores the view.
#[derive(Clone, Copy, Debug)]
struct Ballot {
    kind: VoteKind,
    view: View,
    seq: Seq,
    digest: Digest,
}

impl Ballot {
    fn statement(self, by: ReplicaId) -> Vec<u8> {
        let Ballot { kind, view, seq, digest } = self;
        match kind {
            VoteKind::Prepare => Prepare { view, seq, digest, by }.statement(DOMAIN),
            VoteKind::Commit => Commit { view, seq, digest, by }.statement(DOMAIN),
            VoteKind::Checkpoint => Checkpoint { seq, digest, by }.statement(DOMAIN),
            _ => unreachable!("no certificate consists of such votes"),
        }
    }

    fn endorsement(self, by: ReplicaId) -> Endorsement {
        Endorsement { by, signature: key(by).sign(&self.statement(by)) }
    }

    fn endorsements(self, signers: &[u16]) -> Vec<Endorsement> {
        signers.iter().map(|by| self.endorsement(ReplicaId(*by))).collect()
    }
}

/// The replicas from 0 on, in an epoch with a window of 8 and a checkpoint at every fourth number.
struct Cluster {
    epoch: EpochContext,
}

/// The cluster sizes of most tests.
fn clusters() -> [Cluster; 2] {
    [Cluster::of(4), Cluster::of(7)]
}

impl Cluster {
    fn of(replicas: u16) -> Cluster {
        let epoch = EpochContext { window: 8, checkpoint_interval: Some(4), ..epoch(replicas) };
        Cluster { epoch }
    }

    fn verify<T>(&self, value: T) -> Result<Verified<T>, MessageError>
    where
        T: Checkable<Context = EpochContext, Error = MessageError>,
    {
        Verified::check(value, &self.epoch, &Model)
    }

    fn check(
        &self,
        value: impl Checkable<Context = EpochContext, Error = MessageError>,
    ) -> Verdict {
        self.verify(value).map(drop)
    }

    fn size(&self) -> u16 {
        self.epoch.committee.size() as u16
    }

    fn quorum(&self) -> u16 {
        self.epoch.committee.quorum() as u16
    }

    fn primary(&self, view: u64) -> u16 {
        self.epoch.committee.primary(View(view)).0
    }

    /// A replica that has a key, but is not a member.
    fn stranger(&self) -> u16 {
        self.size()
    }

    /// The first `Q` replicas.
    fn lowest(&self) -> Vec<u16> {
        (0..self.quorum()).collect()
    }

    /// The first `Q - 1` backups of a view.
    fn lowest_backups(&self, view: u64) -> Vec<u16> {
        let backups = (0..self.size()).filter(|id| *id != self.primary(view));
        backups.take(usize::from(self.quorum() - 1)).collect()
    }

    fn pre_prepare(&self, view: u64, seq: u64, digest: Digest) -> Signed<PrePrepare> {
        let by = ReplicaId(self.primary(view));
        signed(PrePrepare { view: View(view), seq: Seq(seq), digest, by })
    }

    /// A certificate of the lowest backups.
    fn any_prepared(&self, view: u64, seq: u64, digest: Digest) -> PreparedCertificate {
        let ballot = Ballot { kind: VoteKind::Prepare, view: View(view), seq: Seq(seq), digest };
        let members = ballot.endorsements(&self.lowest_backups(view));
        prepared_of(self.pre_prepare(view, seq, digest), members)
    }

    /// A certificate of the lowest replicas.
    fn any_stable(&self, seq: u64, digest: Digest) -> CheckpointCertificate {
        let ballot = Ballot { kind: VoteKind::Checkpoint, view: View(0), seq: Seq(seq), digest };
        stable_of(Seq(seq), digest, ballot.endorsements(&self.lowest()))
    }

    /// A new-view of the view's primary, with a pre-prepare for each number and digest.
    fn new_view(
        &self,
        view: u64,
        view_changes: Vec<Signed<ViewChange>>,
        proposals: &[(u64, Digest)],
    ) -> Signed<NewView> {
        let proposals = proposals.iter().map(|(seq, digest)| self.pre_prepare(view, *seq, *digest));
        signed(NewView {
            view: View(view),
            by: ReplicaId(self.primary(view)),
            view_changes: view_changes.into(),
            pre_prepares: proposals.collect(),
        })
    }

    /// A valid vote of each kind. All are for view 2 and number 12, if their kind has these fields.
    fn vote_of_each_kind(&self) -> [SignedVote; 6] {
        let a = digest("a");
        let stable = self.any_stable(8, digest("state"));
        let prepared = self.any_prepared(1, 9, a);
        let change_of = |by| view_change(by, 2, Some(stable.clone()), vec![prepared.clone()]);
        let changes = (0..self.quorum()).map(change_of).collect();
        [
            self.pre_prepare(2, 12, a).into(),
            prepare(3, 2, 12, a).into(),
            commit(3, 2, 12, a).into(),
            checkpoint(3, 12, a).into(),
            change_of(3).into(),
            self.new_view(2, changes, &[(9, a)]).into(),
        ]
    }
}
