//! Compares two ledgers, and finds evidence against the replicas that forked them.
//!
//! Only facts that do not depend on the service are compared: the hash chain of the batches, and
//! certificates. So a wrong binary can cause an error, but never a fork.

use crate::file::{FileError, Problem};
use crate::{Audit, Event, LedgerRecord, ReplayError};
use quorate_core::types::{Digest, ReplicaId, Seq};
use quorate_message::certificate::Claim;
use quorate_message::{
    ActiveEpoch, Certificate, CheckpointCertificate, CommitCertificate, Evidence, SavedEvidence,
    Signed,
};
use std::collections::BTreeMap;
use std::sync::Arc;

/// How two ledgers relate.
#[derive(Debug, Default)]
pub struct Comparison {
    /// The highest number through which both provably have the same history, even across gaps.
    pub same_through: Seq,
    /// The first place at which they provably differ.
    pub fork: Option<Fork>,
    /// One record against each replica that signed for both histories.
    pub evidence: BTreeMap<ReplicaId, SavedEvidence>,
    /// Why a ledger was not read to its end. Its earlier records count.
    pub errors: Vec<FileError>,
}

/// A difference between two ledgers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fork {
    /// The first differing batch, with its digest in each ledger.
    Batch(Seq, [Digest; 2]),
    /// The batches differ at or before this number. A gap hides the first difference.
    History(Seq),
    /// Quorums signed different states for this checkpoint.
    State(Seq, [Digest; 2]),
}

impl Fork {
    pub fn seq(self) -> Seq {
        let (Fork::Batch(seq, _) | Fork::History(seq) | Fork::State(seq, _)) = self;
        seq
    }
}

/// What one ledger says about one number.
#[derive(Default)]
struct Facts {
    chain: Option<Digest>,
    commit: Option<(Arc<ActiveEpoch>, CommitCertificate)>,
    checkpoint: Option<(Arc<ActiveEpoch>, CheckpointCertificate)>,
}

/// Reads two ledgers side by side, up to their current ends. `progress` gets the bytes read of both.
pub fn compare(mut ledgers: [&mut Audit; 2], mut progress: impl FnMut(u64)) -> Comparison {
    let mut comparison = Comparison::default();
    let mut facts: BTreeMap<Seq, [Facts; 2]> = BTreeMap::new();
    let mut has_ended = [false; 2];
    let open = |has_ended: [bool; 2]| (0..2).filter(move |side| !has_ended[*side]);
    while let Some(side) = open(has_ended).min_by_key(|side| ledgers[*side].replay().reached()) {
        let audit = &mut *ledgers[side];
        // Neither ledger says more about numbers that both have passed.
        let window = audit.replay().verifier().epoch().parameters.window;
        let passed = Seq(audit.replay().reached().0.saturating_sub(window));
        while let Some(oldest) = facts.first_entry().filter(|oldest| *oldest.key() < passed) {
            oldest.remove();
        }
        let mut learn = |audit: &Audit, seq, new: Facts| {
            let both = facts.entry(seq).or_default();
            let known = &mut both[side];
            known.chain = known.chain.or(new.chain);
            known.commit = known.commit.take().or(new.commit);
            known.checkpoint = known.checkpoint.take().or(new.checkpoint);
            comparison.judge(seq, both, audit);
        };
        let advanced = advance(audit, &mut learn);
        has_ended[side] = !matches!(advanced, Ok(true));
        comparison.errors.extend(advanced.err());
        progress(ledgers.iter_mut().map(|audit| audit.bytes_read()).sum());
    }
    comparison
}

/// Verifies the next record, and reports its facts. Returns false at the end.
fn advance(
    audit: &mut Audit,
    learn: &mut impl FnMut(&Audit, Seq, Facts),
) -> Result<bool, FileError> {
    let Some(record) = audit.read()? else { return audit.executor().map(|_| false) };
    let epoch = Arc::clone(audit.replay().verifier().epoch());
    let (commit, checkpoint) = match &record {
        LedgerRecord::Decided(certificate, _) => (Some(certificate.clone()), None),
        LedgerRecord::Checkpoint(certificate) => (None, Some(certificate.clone())),
        LedgerRecord::State(certificate) => (None, certificate.clone()),
        LedgerRecord::Epoch(proof) => (None, Some(proof.certificate.clone())),
        LedgerRecord::Part(..) | LedgerRecord::Prepared(..) => (None, None),
    };
    let event = audit.apply(record);
    // A quorum that signed a wrong state has signed it all the same.
    let is_signed = matches!(
        event,
        Ok(_) | Err(FileError { problem: Problem::Replay(ReplayError::Diverged(_)), .. })
    );
    if let Some(certificate) = checkpoint.filter(|_| is_signed) {
        let seq = certificate.seq();
        let checkpoint = Some((Arc::clone(&epoch), certificate));
        learn(audit, seq, Facts { checkpoint, ..Facts::default() });
    }
    if let Event::Batch(_) | Event::State { .. } = event? {
        let agreed = audit.executor()?.agreed();
        let commit = commit.map(|certificate| (epoch, certificate));
        learn(audit, agreed.seq, Facts { chain: Some(agreed.chain), commit, checkpoint: None });
    }
    Ok(true)
}

impl Comparison {
    /// Compares the facts about one number. `audit` has the proofs of the epochs that both name.
    fn judge(&mut self, seq: Seq, [first, second]: &[Facts; 2], audit: &Audit) {
        let commits = first.commit.as_ref().zip(second.commit.as_ref());
        let checkpoints = first.checkpoint.as_ref().zip(second.checkpoint.as_ref());
        let batches = commits.map(|(one, other)| [one.1.digest(), other.1.digest()]);
        let states = checkpoints.map(|(one, other)| [one.1.digest(), other.1.digest()]);
        let chains = first.chain.zip(second.chain).map(<[Digest; 2]>::from);
        let differ = |digests: &[Digest; 2]| digests[0] != digests[1];
        let fork = match (chains.filter(differ), batches, states.filter(differ)) {
            (Some(_), Some(batches), _) if seq == self.same_through.next() => {
                Some(Fork::Batch(seq, batches))
            }
            (Some(_), ..) => Some(Fork::History(seq)),
            (None, _, states) => states.map(|states| Fork::State(seq, states)),
        };
        if chains.or(states).is_some_and(|digests| !differ(&digests)) {
            self.same_through = self.same_through.max(seq);
        }
        self.fork = self.fork.into_iter().chain(fork).min_by_key(|fork| fork.seq());
        if let Some((one, other)) = checkpoints {
            self.accuse(one, other, Evidence::Checkpoint, audit);
        }
        if let Some((one, other)) = commits {
            self.accuse(one, other, Evidence::Commit, audit);
        }
    }

    /// Keeps evidence against the replicas that signed both certificates, if their votes conflict (EV-1).
    fn accuse<C: Claim>(
        &mut self,
        (epoch, one): &(Arc<ActiveEpoch>, Certificate<C>),
        (other_epoch, other): &(Arc<ActiveEpoch>, Certificate<C>),
        pair: fn(Signed<C::Body>, Signed<C::Body>) -> Evidence,
        audit: &Audit,
    ) {
        // Votes of different epochs never conflict, even if the epochs have the same number.
        if epoch.id() != other_epoch.id() {
            return;
        }
        let vote = |certificate: &Certificate<C>, by| {
            let member = certificate.endorsements().iter().find(|member| member.by == by)?;
            Some(Signed { body: certificate.body_of(member), signature: member.signature })
        };
        let pairs = one.voters().filter_map(|by| Some(pair(vote(one, by)?, vote(other, by)?)));
        for evidence in pairs.filter(Evidence::is_conflict) {
            let proofs = audit.replay().epoch_proofs().iter().zip(0..epoch.number().0);
            self.evidence.entry(evidence.accused()).or_insert_with(|| SavedEvidence {
                epoch_proofs: proofs.map(|(proof, _)| proof.clone()).collect(),
                evidence,
            });
        }
    }
}
