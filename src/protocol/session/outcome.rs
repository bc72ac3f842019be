//! Outcomes of requests and reads, as a session reports them.

use quorate_core::types::{ReplicaId, RequestNumber, Seq};
use quorate_core::wire::Blob;
use quorate_kv::KvResult;
use quorate_receipt::Receipt;
use quorate_state::SessionRefusal;

/// Identifies a bundle or a read. Its outcomes are reported with it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Ticket {
    /// A caller's operations. These tickets are counted from 1.
    Submitted(u64),
    /// A quorum read, with its own number.
    Read(RequestNumber),
}

/// The recipient of a message.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Recipient {
    /// One replica.
    One(ReplicaId),
    /// All replicas.
    All,
}

/// The outcome of a ticket.
///
/// Each ticket gets one outcome. Only [`TicketOutcome::Unknown`] may be followed by another, if the
/// replies arrive later.
#[derive(Clone, PartialEq, Debug)]
pub enum TicketOutcome {
    /// All operations were executed, in order.
    Done(Vec<Done>),
    /// All operations were executed, in order, and receipts were requested.
    Receipted {
        /// The results of the operations.
        done: Vec<Done>,
        /// A receipt for each operation, or the reason why there are none. The operations stay
        /// executed either way.
        receipts: Result<Vec<Receipt>, ReceiptFailure>,
    },
    /// The operations may have been executed, or may still be. Do not treat this as a failure.
    Unknown {
        /// Why the replicas last refused the request; `None` if only the deadline passed.
        declined: Option<SessionRefusal>,
    },
    /// The window was full until the deadline, or too few replicas responded to start a session.
    /// Nothing was signed, so the operations will never be executed.
    NotSent,
    /// The answer to a read.
    Read(ReadResponse),
    /// The different answers of a quorum.
    Each(ReplicaResponses),
    /// The read failed.
    ReadFailure(ReadFailure),
}

/// The result of an executed operation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Done {
    /// The sequence number of the batch that executed it.
    pub seq: Seq,
    /// The result, in the service's encoding.
    pub result: Blob,
}

/// Why executed operations have no receipts.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReceiptFailure {
    /// Fewer than `Q` replicas signed before the deadline.
    #[error(
        "the operation was executed, but there is no receipt: only {signed} of {needed} replicas \
         signed in time; check that the other replicas are running and reachable"
    )]
    TimedOut {
        /// Replicas that signed for every operation.
        signed: usize,
        /// Replicas needed.
        needed: usize,
    },
    /// The outcome became known only after the deadline.
    #[error(
        "the operation was executed, but there is no receipt: the outcome came after the timeout; \
         allow a longer timeout"
    )]
    TooLate,
    /// The replicas had to delete results of the bundle to make room for the rest of it.
    #[error(
        "the operations were executed, but there are no receipts: the results need more room than \
         the cluster stores for a session; submit smaller bundles"
    )]
    NoRoom,
    /// The replicas deleted the results before they had signed them.
    #[error("the operations were executed, but there are no receipts: {}", SessionRefusal::Expired)]
    Expired,
}

quorate_core::debug_as_display!(ReceiptFailure);

/// The answer to a read.
#[derive(Clone, PartialEq, Debug)]
pub struct ReadResponse {
    /// The result, in the service's encoding.
    pub result: Blob,
    /// How it was read, and how recent it is.
    pub how: ReadSource,
}

/// The answers of a quorum or more to the question "what is the latest revision?" (RD-10).
///
/// Under load, the replicas never give the same answer. So the client looks for a number that is
///
/// - **high enough**: it includes every write that was acknowledged before the question, and
/// - **real**: a correct replica has reached it, so that the client can wait for it.
///
/// A quorum has voted to commit each acknowledged write, and its correct members answer only after
/// executing it. With four replicas these are at least two, so at least two of four answers include
/// the write, or one of three. The second highest of four answers is therefore high enough, and so
/// is the highest of three. A number is real if two replicas report it or a higher one.
///
/// | answers | high enough | real | result |
/// | --- | --- | --- | --- |
/// | 9, 8, 7, 7 | 8 | 8 | 8 |
/// | 8, 8, 7 | 8 | 8 | 8 |
/// | 99, 8, 8, 7 | 8 | 8 | 8 |
/// | 99, 8, 7 | 99 | 8 | None. The 99 may be a lie, or the only answer with the latest write. |
/// | 8, 8, a refusal | unknown | 8 | None. The refusal may be the only up-to-date answer. |
/// | 9, 8, 8, a refusal | 9 | 8 | None. |
///
/// Without a result, the client waits briefly for the fourth answer, or for a watch to reach the
/// number. Then its caller orders the question.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplicaResponses {
    /// The results, in the service's encoding.
    pub results: Vec<Blob>,
    /// Minimum number of these replicas that are correct and had executed every write that was
    /// acknowledged before the read began.
    pub(super) min_up_to_date: usize,
    /// Number of replicas of which at least one is correct.
    pub(super) weak_quorum: usize,
    /// The highest revision that a watch has accepted.
    pub(super) watch_revision: u64,
}

impl ReplicaResponses {
    /// The responses of four correct replicas that are all up to date.
    #[cfg(feature = "testing")]
    pub fn unanimous(result: Blob) -> ReplicaResponses {
        let results = vec![result; 4];
        ReplicaResponses { results, min_up_to_date: 2, weak_quorum: 2, watch_revision: 0 }
    }

    /// The responses of three of four replicas.
    #[cfg(feature = "testing")]
    pub fn of_three(results: [Blob; 3]) -> ReplicaResponses {
        ReplicaResponses {
            results: results.into(),
            min_up_to_date: 1,
            weak_quorum: 2,
            watch_revision: 0,
        }
    }

    /// The latest value of a number that only grows, from the number in each answer. At least one
    /// correct replica has reached it, and it includes every write that was acknowledged before the
    /// read began. None if the answers do not tell.
    pub fn latest(&self, numbers: Vec<u64>) -> Option<u64> {
        self.latest_if_reached(numbers, None)
    }

    /// The latest revision of the store, if the results name it (RD-10).
    pub fn latest_revision(&self) -> Option<u64> {
        self.latest_if_reached(self.revisions(), Some(self.watch_revision))
    }

    /// The revisions in the results that are no refusals.
    pub fn revisions(&self) -> Vec<u64> {
        let revision = |result: &Blob| match KvResult::from_bytes(result) {
            Ok(KvResult::Done { revision, .. }) => Some(revision),
            _ => None,
        };
        self.results.iter().filter_map(revision).collect()
    }

    /// Returns the lowest number that is high enough, if it is also real.
    ///
    /// `known_real` is a value that a correct replica is known to have reached.
    fn latest_if_reached(&self, mut numbers: Vec<u64>, known_real: Option<u64>) -> Option<u64> {
        numbers.sort_unstable_by(|one, other| other.cmp(one));

        // A refusal has no number, and may have come from one of the replicas that we count on.
        // Access control depends on this, too: after a right was removed, all up-to-date replicas
        // refuse, so a result proves that the right still existed.
        let refusals = self.results.len().checked_sub(numbers.len())?;
        if refusals >= self.min_up_to_date {
            return None;
        }
        let up_to_date = self.min_up_to_date - refusals;

        // At least `up_to_date` numbers cover every acknowledged write. We do not know which, but
        // then the `up_to_date` highest ones do, too. We take the lowest of these.
        let high_enough = *numbers.get(up_to_date - 1)?;

        let reporters = numbers.iter().filter(|number| **number >= high_enough).count();
        let is_real =
            reporters >= self.weak_quorum || known_real.is_some_and(|real| real >= high_enough);
        is_real.then_some(high_enough)
    }

    /// The highest value that a correct replica has reached.
    pub fn reached(&self, mut numbers: Vec<u64>) -> Option<u64> {
        numbers.sort_unstable_by(|one, other| other.cmp(one));
        numbers.get(self.weak_quorum - 1).copied()
    }
}

/// How a result was read, and how recent it is.
#[derive(Clone, PartialEq, Debug)]
pub enum ReadSource {
    /// Enough replicas gave the same answer: `Q` for the latest data, which is linearizable, or `W`
    /// for the data of a given revision.
    Quorum {
        /// The sequence number at which the data last changed.
        changed: Seq,
    },
    /// The read was ordered like a write. Linearizable.
    Ordered {
        /// The sequence number of the batch that executed the read.
        seq: Seq,
    },
}

/// Why a read failed. Replicas that disagree are no reason: such a read is ordered instead.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ReadFailure {
    /// Too few replicas answered before the deadline.
    #[error("too few replicas answered in time; check that the replicas are running and reachable")]
    TimedOut,
    /// The read had to be ordered, and the replicas refused the request.
    #[error("the replicas refused the read: {0}")]
    Declined(SessionRefusal),
}

/// Why a session does not accept a request now.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SubmitError {
    /// The bundle has no operations.
    #[error("the bundle is empty; submit at least one operation")]
    Empty,
    /// The bundle has too many operations.
    #[error("the bundle has {operations} operations, but the limit is {limit}; split it")]
    TooManyOperations {
        /// Operations in the bundle.
        operations: u64,
        /// Operations allowed.
        limit: u64,
    },
    /// The bundle has too many bytes.
    #[error(
        "the request has {bytes} bytes, but the limit is {limit}: submit less at once, or raise the \
         limit with 'quorate config set bundle_bytes'"
    )]
    TooManyBytes {
        /// Bytes in the bundle.
        bytes: u64,
        /// Bytes allowed.
        limit: u64,
    },
    /// Too many watches are open.
    #[error("{0} watches are open, which is the limit: close some, or use another client")]
    TooManyWatches(usize),
    /// Too many operations are waiting to be sent.
    #[error(
        "{operations} operations with {bytes} bytes are queued, which is the limit; wait for outcomes"
    )]
    QueueFull {
        /// Operations in the queue.
        operations: u64,
        /// Their bytes.
        bytes: u64,
    },
    /// Too many reads are in progress.
    #[error("{0} reads are in progress, which is the limit; wait for their outcomes")]
    TooManyReads(usize),
    /// The caller has not taken earlier outcomes.
    #[error("{0} outcomes were not taken; take them before submitting more")]
    OutcomesNotTaken(usize),
}
