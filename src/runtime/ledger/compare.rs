//! Compares two ledgers, and finds evidence against the replicas that forked them.
//!
//! Only facts that do not depend on the service are compared: the hash chain of the batches, and
//! certificates. So a wrong binary can cause an error, but never a fork. Certificates are verified
//! apart from the re-execution, so an invalid record does not hide those in or after it.

use crate::file::FileError;
use crate::{Cached, LedgerAudit, LedgerRecord, ReplayEvent};
use quorate_core::types::{Digest, ReplicaId, Seq};
use quorate_message::{
    ActiveEpoch, Certificate, CheckpointCertificate, Claim, CommitCertificate, EpochProof,
    Evidence, SavedEvidence, Signed, Verifier,
};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

/// Maximum checkpoints whose certificates are kept. In a valid ledger, a certificate lags far less.
const MAX_CHECKPOINTS: usize = 65_536;

/// How two ledgers relate.
#[derive(Debug, Default)]
pub struct LedgerComparison {
    /// The highest number at which both have the same hash chain.
    pub last_match: Seq,
    /// The batches of each ledger below `last_match` that a gap separates from the next match. They
    /// may be of another history.
    pub not_compared: [Vec<RangeInclusive<Seq>>; 2],
    /// The first place at which they provably differ.
    pub fork: Option<Fork>,
    /// One record against each replica that signed for both histories.
    pub evidence: BTreeMap<ReplicaId, SavedEvidence>,
    /// Why a ledger is invalid. Its earlier batches count, and all certificates that could be read.
    pub errors: Vec<FileError>,
}

/// A difference between two ledgers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fork {
    /// The first differing batch, with its digest in each ledger.
    Batch(Seq, [Digest; 2]),
    /// The batches differ at or before this number. A gap hides the first difference.
    Chain(Seq),
    /// Quorums signed different states for this checkpoint.
    State(Seq, [Digest; 2]),
}

impl Fork {
    pub fn seq(self) -> Seq {
        let (Fork::Batch(seq, _) | Fork::Chain(seq) | Fork::State(seq, _)) = self;
        seq
    }
}

/// A verified certificate, and the epoch for which it was signed.
type InEpoch<T> = (Arc<ActiveEpoch>, T);

/// What each ledger says about each number.
struct Facts<T>(BTreeMap<Seq, [Option<T>; 2]>);

impl<T> Facts<T> {
    /// Returns the facts of both ledgers, if the other one has one, too.
    fn learn(&mut self, side: usize, seq: Seq, fact: T) -> Option<[&T; 2]> {
        let both = self.0.entry(seq).or_default();
        both[side] = Some(fact);
        Some([both[0].as_ref()?, both[1].as_ref()?])
    }

    fn forget_below(&mut self, seq: Seq) {
        while let Some(oldest) = self.0.first_entry().filter(|oldest| *oldest.key() < seq) {
            oldest.remove();
        }
    }
}

/// Consecutive batches of one ledger. A matching hash chain vouches for nothing before a gap.
#[derive(Default)]
struct Run {
    last: Seq,
    matched: Seq,
}

/// One of the two ledgers.
struct Side<'a> {
    audit: &'a mut LedgerAudit,
    /// Follows the epoch proofs even after the re-execution has failed.
    verifier: Verifier<Cached>,
    epoch_proofs: Vec<EpochProof>,
    /// The highest number of a valid certificate.
    position: Seq,
    /// The runs of batches, by the number of the state that each run follows.
    runs: BTreeMap<Seq, Run>,
    has_failed: bool,
    has_ended: bool,
}

impl Side<'_> {
    fn new(audit: &mut LedgerAudit) -> Side<'_> {
        let verifier = audit.replay().verifier();
        Side {
            verifier: Verifier::for_epoch(Arc::clone(verifier.epoch()), verifier.scheme().clone()),
            audit,
            epoch_proofs: Vec::new(),
            position: Seq::GENESIS,
            runs: BTreeMap::from([(Seq::GENESIS, Run::default())]),
            has_failed: false,
            has_ended: false,
        }
    }

    fn begin_epoch(&mut self, proof: &EpochProof) {
        if let Some(next) = self.verifier.chain(vec![proof.clone()]).into_iter().flatten().next() {
            self.verifier = Verifier::for_epoch(next.epoch, self.verifier.scheme().clone());
            self.epoch_proofs.push(proof.clone());
        }
    }

    /// Verifies a record in full. Returns the hash chain that it leads to, if it is a new one.
    fn execute(&mut self, record: LedgerRecord) -> Result<Option<(Seq, Digest)>, FileError> {
        match self.audit.apply(record)? {
            ReplayEvent::Batch(batch) => self.run_at(batch.seq).last = batch.seq,
            ReplayEvent::State { after, seq } if after < seq => {
                self.runs.insert(seq, Run { last: seq, matched: seq });
            }
            _ => return Ok(None),
        }
        let agreed = self.audit.executor()?.agreed();
        Ok(Some((agreed.seq, agreed.chain)))
    }

    fn run_at(&mut self, seq: Seq) -> &mut Run {
        self.runs.range_mut(..=seq).next_back().expect("a run follows the genesis").1
    }

    fn not_compared(&self, last_match: Seq) -> Vec<RangeInclusive<Seq>> {
        let open = self.runs.values().filter(|run| run.matched < run.last && run.last < last_match);
        open.map(|run| run.matched.next()..=run.last).collect()
    }
}

struct Comparer<'a> {
    sides: [Side<'a>; 2],
    chains: Facts<Digest>,
    commits: Facts<InEpoch<CommitCertificate>>,
    checkpoints: Facts<InEpoch<CheckpointCertificate>>,
    result: LedgerComparison,
}

/// Reads two ledgers side by side, up to their current ends. `progress` gets the bytes read of
/// both.
pub fn compare(ledgers: [&mut LedgerAudit; 2], mut progress: impl FnMut(u64)) -> LedgerComparison {
    let mut comparer = Comparer {
        sides: ledgers.map(Side::new),
        chains: Facts(BTreeMap::new()),
        commits: Facts(BTreeMap::new()),
        checkpoints: Facts(BTreeMap::new()),
        result: LedgerComparison::default(),
    };
    while let Some(side) = comparer.lagging_side() {
        comparer.forget_passed(side);
        comparer.advance(side);
        progress(comparer.sides.iter().map(|side| side.audit.bytes_read()).sum());
    }
    let Comparer { sides, result, .. } = comparer;
    LedgerComparison {
        not_compared: sides.map(|side| side.not_compared(result.last_match)),
        ..result
    }
}

impl Comparer<'_> {
    fn lagging_side(&self) -> Option<usize> {
        let open = (0..2).filter(|side| !self.sides[*side].has_ended);
        open.min_by_key(|side| self.sides[*side].position)
    }

    fn forget_passed(&mut self, lagging: usize) {
        let Side { verifier, position, .. } = &self.sides[lagging];
        let passed = Seq(position.0.saturating_sub(verifier.epoch().parameters.window));
        self.chains.forget_below(passed);
        self.commits.forget_below(passed);
        if self.checkpoints.0.len() > MAX_CHECKPOINTS {
            self.checkpoints.0.pop_first();
        }
    }

    /// Compares the next record of one ledger.
    fn advance(&mut self, index: usize) {
        let side = &mut self.sides[index];
        let record = match side.audit.read() {
            Ok(Some(record)) => record,
            end => {
                side.has_ended = true;
                let incomplete = side.audit.executor().err().filter(|_| !side.has_failed);
                return self.result.errors.extend(end.err().or(incomplete));
            }
        };
        match &record {
            LedgerRecord::Decided(certificate, _) => self.add_commit(index, certificate),
            LedgerRecord::Checkpoint(certificate) | LedgerRecord::State(Some(certificate)) => {
                self.add_checkpoint(index, certificate);
            }
            LedgerRecord::Epoch(proof) => {
                self.add_checkpoint(index, &proof.certificate);
                self.sides[index].begin_epoch(proof);
            }
            LedgerRecord::State(None) | LedgerRecord::Part(..) | LedgerRecord::Prepared(..) => {}
        }
        if self.sides[index].has_failed {
            return;
        }
        match self.sides[index].execute(record) {
            Ok(Some((seq, chain))) => self.add_chain(index, seq, chain),
            Ok(None) => {}
            Err(error) => {
                self.sides[index].has_failed = true;
                self.result.errors.push(error);
            }
        }
    }

    fn add_chain(&mut self, index: usize, seq: Seq, chain: Digest) {
        let Some([one, other]) = self.chains.learn(index, seq, chain) else { return };
        if one != other {
            return self.result.add_fork(Fork::Chain(seq));
        }
        self.result.last_match = seq;
        for side in &mut self.sides {
            side.run_at(seq).matched = seq;
        }
    }

    fn add_commit(&mut self, index: usize, certificate: &CommitCertificate) {
        let side = &mut self.sides[index];
        let seq = certificate.seq();
        let Ok(verified) = side.verifier.verify(certificate.clone()) else { return };
        side.position = side.position.max(seq);
        let fact = (Arc::clone(side.verifier.epoch()), verified.into_inner());
        let Some(both) = self.commits.learn(index, seq, fact) else { return };
        let digests = both.map(|(_, certificate)| certificate.digest());
        if digests[0] != digests[1] {
            let is_first = seq == self.result.last_match.next();
            let fork = if is_first { Fork::Batch(seq, digests) } else { Fork::Chain(seq) };
            self.result.add_fork(fork);
            self.result.accuse(both, Evidence::Commit, &side.epoch_proofs);
        }
    }

    fn add_checkpoint(&mut self, index: usize, certificate: &CheckpointCertificate) {
        let side = &mut self.sides[index];
        let seq = certificate.seq();
        let Ok(verified) = side.verifier.verify(certificate.clone()) else { return };
        side.position = side.position.max(seq);
        let fact = (Arc::clone(side.verifier.epoch()), verified.into_inner());
        let Some(both) = self.checkpoints.learn(index, seq, fact) else { return };
        let digests = both.map(|(_, certificate)| certificate.digest());
        if digests[0] != digests[1] {
            self.result.add_fork(Fork::State(seq, digests));
            self.result.accuse(both, Evidence::Checkpoint, &side.epoch_proofs);
        }
    }
}

impl LedgerComparison {
    /// The number through which all batches in either ledger provably belong to both histories.
    pub fn same_through(&self) -> Seq {
        let doubts = self
            .not_compared
            .iter()
            .flatten()
            .map(|batches| *batches.start())
            .chain(self.fork.map(Fork::seq));
        doubts.map(|seq| Seq(seq.0.saturating_sub(1))).fold(self.last_match, Seq::min)
    }

    fn add_fork(&mut self, fork: Fork) {
        self.fork = self.fork.into_iter().chain([fork]).min_by_key(|fork| fork.seq());
    }

    /// Keeps evidence against the replicas that signed both certificates, if their votes conflict
    /// (EV-1).
    fn accuse<C: Claim>(
        &mut self,
        [(epoch, one), (other_epoch, other)]: [&InEpoch<Certificate<C>>; 2],
        pair: fn(Signed<C::Body>, Signed<C::Body>) -> Evidence,
        epoch_proofs: &[EpochProof],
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
            let proofs = epoch_proofs.iter().zip(0..epoch.number().0);
            self.evidence.entry(evidence.accused()).or_insert_with(|| SavedEvidence {
                epoch_proofs: proofs.map(|(proof, _)| proof.clone()).collect(),
                evidence,
            });
        }
    }
}
