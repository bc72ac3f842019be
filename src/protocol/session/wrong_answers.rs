//! Finds answers that contradict the agreed history.
//!
//! The reference is an answer that the session has accepted, so a correct replica gave it. Only
//! answers that do not depend on how far a replica has executed are compared. Refusals do depend on
//! that.

use quorate_core::types::{Digest, ReplicaId, RequestNumber, Seq};
use quorate_core::wire::{self, Blob, Malformed};
use quorate_kv::{Action, KvOperation, KvOutcome, KvResult};
use quorate_message::{Reply, ReplyOutcome};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Maximum executed operations that are remembered for late replies.
const MAX_ACCEPTED: usize = 1_024;

/// The number of wrong answers of each replica that gave any. Answers are not signed, so this is
/// the client's observation, not evidence.
pub type WrongAnswers = BTreeMap<ReplicaId, u64>;

/// The accepted result of an operation.
struct Accepted {
    operation: Digest,
    seq: Seq,
    result: Digest,
    /// The replicas that were counted. Each counts once for an operation.
    counted: BTreeSet<ReplicaId>,
}

/// The results of the latest executed operations.
#[derive(Default)]
pub(super) struct AcceptedResults(BTreeMap<RequestNumber, Accepted>);

impl AcceptedResults {
    /// Remembers an accepted reply, the digest of its result, and the replicas that have
    /// contradicted it.
    pub(super) fn add(&mut self, reply: &Reply, result: Digest, counted: BTreeSet<ReplicaId>) {
        if self.0.len() >= MAX_ACCEPTED {
            self.0.pop_first();
        }
        let accepted = Accepted { operation: reply.operation, seq: reply.seq, result, counted };
        self.0.insert(reply.number, accepted);
    }

    pub(super) fn has(&self, number: RequestNumber) -> bool {
        self.0.contains_key(&number)
    }

    /// Returns whether a late reply is this replica's first one that contradicts an accepted
    /// result.
    pub(super) fn note_late_reply(&mut self, from: ReplicaId, reply: &Reply) -> bool {
        let ReplyOutcome::Executed(result) = &reply.outcome else { return false };
        self.0.get_mut(&reply.number).is_some_and(|accepted| {
            accepted.operation == reply.operation
                && !accepted.counted.contains(&from)
                && (accepted.seq != reply.seq || accepted.result != Digest::of(result))
                && accepted.counted.insert(from)
        })
    }
}

/// Maximum quorum reads that are remembered for late answers. Each holds its result.
const MAX_ACCEPTED_READS: usize = 4;

struct AcceptedRead {
    number: RequestNumber,
    operation: Blob,
    result: Blob,
    answered: BTreeSet<ReplicaId>,
}

/// The results of the latest quorum reads.
#[derive(Default)]
pub(super) struct AcceptedReads(VecDeque<AcceptedRead>);

impl AcceptedReads {
    pub(super) fn add(
        &mut self,
        number: RequestNumber,
        operation: Blob,
        result: Blob,
        answered: BTreeSet<ReplicaId>,
    ) {
        if self.0.len() >= MAX_ACCEPTED_READS {
            self.0.pop_front();
        }
        self.0.push_back(AcceptedRead { number, operation, result, answered });
    }

    /// Whether the last read lacks the answer of this replica.
    pub(super) fn awaits(&self, replica: ReplicaId) -> bool {
        self.0.back().is_some_and(|read| !read.answered.contains(&replica))
    }

    /// Whether this read is remembered, and lacks the answer of this replica.
    pub(super) fn lacks_answer(&self, replica: ReplicaId, number: RequestNumber) -> bool {
        self.0.iter().any(|read| read.number == number && !read.answered.contains(&replica))
    }

    /// Returns whether a late answer is this replica's first one, and contradicts the accepted
    /// result.
    pub(super) fn note_late_answer(
        &mut self,
        from: ReplicaId,
        number: RequestNumber,
        result: &Blob,
    ) -> bool {
        self.0.iter_mut().find(|read| read.number == number).is_some_and(|read| {
            read.answered.insert(from) && contradicts_latest(&read.operation, &read.result, result)
        })
    }
}

/// Whether an answer to a quorum read of keys is wrong however far its replica has executed: it is
/// no result, or has another value for the same revision of a key.
pub(super) fn contradicts_latest(operation: &Blob, accepted: &Blob, other: &Blob) -> bool {
    let is_range = || {
        matches!(wire::decode(operation, wire::MAX_BYTES), Ok(KvOperation::Do(Action::Range(_))))
    };
    if accepted == other || !is_range() {
        return false;
    }
    let Ok(KvResult::Done { outcome: KvOutcome::Range { items, .. }, .. }) =
        KvResult::from_bytes(accepted)
    else {
        return false;
    };
    match wire::decode_untrusted(other) {
        Ok(KvResult::Done { outcome: KvOutcome::Range { items: others, .. }, .. }) => {
            items.iter().zip(&*others).any(|(item, other)| {
                item.key == other.key
                    && item.modified == other.modified
                    && item.value != other.value
            })
        }
        Ok(KvResult::Refused(_)) => false,
        Ok(KvResult::Done { .. }) | Err(_) => true,
    }
}

/// Whether an answer to a read at a revision contradicts the accepted one (RD-9).
pub(super) fn contradicts_revision(accepted: &Blob, other: &Blob) -> bool {
    if accepted == other {
        return false;
    }
    let Ok(KvResult::Done { outcome: expected, .. }) = KvResult::from_bytes(accepted) else {
        return false;
    };
    match wire::decode_untrusted(other) {
        Ok(KvResult::Done { outcome, .. }) => outcome != expected,
        Ok(KvResult::Refused(_)) => false,
        // A true result of many empty ranges could exceed the limit on memory, too.
        Err(Malformed::TooMuchMemory) => false,
        Err(_) => true,
    }
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for AcceptedResults {
        fn check_invariants(&self, inspection: &mut Inspection) {
            let AcceptedResults(results) = self;
            inspection.at_most("accepted results", results.len(), MAX_ACCEPTED);
            results.check_invariants(inspection);
        }
    }

    impl Invariants for Accepted {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Accepted {
                counted: counted;
                fixed: operation, seq, result;
            });
            inspection.one_per_replica("late replies", counted.len());
        }
    }

    impl Invariants for AcceptedReads {
        fn check_invariants(&self, inspection: &mut Inspection) {
            let AcceptedReads(reads) = self;
            inspection.at_most("accepted reads", reads.len(), MAX_ACCEPTED_READS);
            for read in reads {
                read.check_invariants(inspection);
            }
        }
    }

    impl Invariants for AcceptedRead {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => AcceptedRead {
                counted: answered;
                single: operation, result;
                fixed: number;
            });
            inspection.one_per_replica("late answers", answered.len());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::types::{ClientId, View};
    use quorate_kv::KvRefusal;
    use quorate_state::SessionRefusal;

    fn reply(number: u64, result: &str) -> Reply {
        Reply {
            client: ClientId(0),
            number: RequestNumber(number),
            view: View(0),
            seq: Seq(5),
            operation: Digest::of(b"put"),
            outcome: ReplyOutcome::Executed(Blob::from(result)),
        }
    }

    #[test]
    fn late_reply_counts_once_and_only_if_it_contradicts() {
        let mut accepted = AcceptedResults::default();
        accepted.add(&reply(1, "true"), Digest::of(b"true"), BTreeSet::new());
        let mut counts = |from, reply| accepted.note_late_reply(ReplicaId(from), &reply);
        assert!(!counts(0, Reply { view: View(9), ..reply(1, "true") }));
        assert!(!counts(0, Reply { operation: Digest::of(b"other"), ..reply(1, "false") }));
        let outcome = ReplyOutcome::Refused(SessionRefusal::Expired);
        assert!(!counts(0, Reply { outcome, ..reply(1, "") }));
        assert!(counts(1, Reply { seq: Seq(6), ..reply(1, "true") }));
        assert!(counts(2, reply(1, "false")));
        assert!(!counts(2, reply(1, "false")));
    }

    #[test]
    fn accepted_results_are_bounded() {
        let mut accepted = AcceptedResults::default();
        for number in 0..2 * MAX_ACCEPTED as u64 {
            accepted.add(&reply(number, ""), Digest::default(), BTreeSet::new());
        }
        assert_eq!(accepted.0.len(), MAX_ACCEPTED);
    }

    #[test]
    fn quorum_read_is_contradicted_only_at_the_same_revision_of_a_key() {
        let found = |modified, value: &str| {
            let key = "key".into();
            let value = value.into();
            let lease = quorate_kv::LeaseId::NONE;
            let writer = quorate_core::types::ClientId(0);
            let item =
                quorate_kv::Item { key, value, created: 1, modified, version: 1, lease, writer };
            let outcome = KvOutcome::Range { items: vec![item].into(), count: 1, next: None };
            Blob::from(KvResult::Done { revision: modified, outcome }.to_bytes())
        };
        let get = Blob::from(KvOperation::Do(Action::get(b"key")).to_bytes());
        let mut reads = AcceptedReads::default();
        reads.add(RequestNumber(1), get, found(5, "true"), BTreeSet::new());
        let mut counts =
            |from, result| reads.note_late_answer(ReplicaId(from), RequestNumber(1), &result);
        assert!(!counts(0, found(4, "behind")));
        assert!(!counts(1, found(6, "ahead")));
        assert!(counts(2, found(5, "false")));
        assert!(!counts(2, found(5, "false")));
        assert!(counts(3, Blob::from("no result")));
        assert!(!contradicts_latest(
            &"another service".into(),
            &found(5, "true"),
            &"no result".into()
        ));
    }

    #[test]
    fn refusal_of_a_revision_contradicts_nothing() {
        let bytes = |result: KvResult| Blob::from(result.to_bytes());
        let data = bytes(KvResult::Done { revision: 3, outcome: KvOutcome::Revision });
        let compacted = bytes(KvResult::Refused(KvRefusal::Compacted));
        assert!(!contradicts_revision(&data, &compacted));
        assert!(!contradicts_revision(&compacted, &data));
        assert!(contradicts_revision(&data, &Blob::from("a lie")));
    }
}
