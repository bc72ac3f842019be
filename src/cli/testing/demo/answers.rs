//! Records how each replica answers the latest request. Late answers to earlier requests are
//! ignored.

use quorate_core::types::{ReplicaId, RequestNumber};
use quorate_message::ToClient;
use quorate_testkit::internal::describe_reply;
use std::collections::BTreeMap;

/// Requests and reads have separate numbers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Request,
    Read,
}

/// The latest answer of each replica.
#[derive(Default)]
pub(super) struct LatestAnswers {
    answers: BTreeMap<ReplicaId, String>,
    /// The highest number that each replica has answered.
    highest: BTreeMap<Kind, BTreeMap<ReplicaId, RequestNumber>>,
    /// Answers up to these numbers belong to earlier requests.
    finished: BTreeMap<Kind, RequestNumber>,
}

impl LatestAnswers {
    pub(super) fn record(&mut self, from: ReplicaId, message: &ToClient) {
        let (kind, number) = match message {
            ToClient::Reply(reply) => (Kind::Request, reply.number),
            ToClient::Refused(_, number, _) => (Kind::Request, *number),
            ToClient::ReadAnswer { number, .. }
            | ToClient::Proved { number, .. }
            | ToClient::NotReady(number) => (Kind::Read, *number),
            ToClient::Session { .. }
            | ToClient::Receipt(..)
            | ToClient::EpochProofs(_)
            | ToClient::Ledger(..)
            | ToClient::Confirmed(..) => return,
        };
        let highest = self.highest.entry(kind).or_default().entry(from).or_insert(number);
        *highest = number.max(*highest);
        if self.finished.get(&kind).is_none_or(|finished| number > *finished) {
            self.answers.insert(from, describe_reply(message));
        }
    }

    /// Discards all answers to the requests so far, also those that are still to come.
    ///
    /// Up to `faults` replicas may report false numbers.
    pub(super) fn reset(&mut self, faults: usize) {
        self.answers.clear();
        for (kind, highest) in &self.highest {
            let mut numbers: Vec<RequestNumber> = highest.values().copied().collect();
            numbers.sort_unstable();
            // A correct replica has answered this number, so the request exists.
            if let Some(number) = numbers.into_iter().rev().nth(faults) {
                self.finished.insert(*kind, number);
            }
        }
    }

    /// The answers since the last reset.
    pub(super) fn get(&self) -> BTreeMap<ReplicaId, String> {
        self.answers.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::types::{ClientId, Digest, Seq, View};
    use quorate_message::{Reply, ReplyOutcome};

    fn reply(number: u64, seq: u64) -> ToClient {
        ToClient::Reply(Reply {
            client: ClientId(0),
            number: RequestNumber(number),
            view: View(0),
            seq: Seq(seq),
            operation: Digest([0; 32]),
            outcome: ReplyOutcome::Executed("".into()),
        })
    }

    #[test]
    fn late_answer_to_earlier_request_is_ignored() {
        let mut answers = LatestAnswers::default();
        for id in [0, 1, 3] {
            answers.record(ReplicaId(id), &reply(7, 70));
        }
        // One replica with a false number has no effect.
        answers.record(ReplicaId(3), &reply(u64::MAX, 70));
        answers.reset(1);
        answers.record(ReplicaId(2), &reply(7, 70));
        assert!(answers.get().is_empty());
        answers.record(ReplicaId(0), &reply(8, 71));
        answers.record(ReplicaId(2), &reply(8, 71));
        answers.record(ReplicaId(1), &reply(7, 70));
        let replicas: Vec<ReplicaId> = answers.get().into_keys().collect();
        assert_eq!(replicas, [ReplicaId(0), ReplicaId(2)]);
    }
}
