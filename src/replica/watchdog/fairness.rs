//! Fairness: tells an honest primary with a backlog from one that leaves a client out (VC-1).
//!
//! A backup records which requester each executed batch served.

use crate::mempool::Requester;
use quorate_core::types::Seq;
use std::collections::{BTreeMap, BTreeSet};

/// The requests that were served, by the number of the batch that served them.
#[derive(Default)]
pub(super) struct Fairness {
    served: BTreeMap<Seq, Vec<(Requester, u64)>>,
    /// Batches that had room for further requests.
    with_room: BTreeSet<Seq>,
    /// The latest batch, and its part of the maximum size in percent.
    latest: Option<(Seq, u64)>,
    /// The number of served requests.
    requests: usize,
}

/// Maximum requests that are remembered. A faulty primary could keep one waiting to let them grow, and
/// each check reads them all.
const MAX_REQUESTS: usize = 50_000;

/// Batches with room after which a requester that none of them served accuses the primary. Otherwise, the
/// primary could serve a new requester each time, and leave out another one for long.
const MAX_BATCHES_WITHOUT: usize = 4;

/// The service that a requester got after some batch.
#[derive(Default)]
struct Share {
    requests: u64,
    /// The distinct first numbers of these requests. Requests of a faulty client can repeat one.
    numbers: BTreeSet<u64>,
}

impl Fairness {
    /// Records that a batch served a request for the first time.
    pub(super) fn record(&mut self, seq: Seq, requester: Requester, number: u64) {
        self.served.entry(seq).or_default().push((requester, number));
        self.requests += 1;
        while self.requests > MAX_REQUESTS
            && let Some((oldest, _)) = self.served.first_key_value()
        {
            self.remove_through(*oldest);
        }
    }

    /// Whether the latest batch used at least half of its maximum size.
    pub(super) fn is_latest_large(&self) -> bool {
        self.latest.is_some_and(|(_, fill)| fill >= 50)
    }

    /// Records how much of its maximum size a batch uses, in percent, rounded down.
    ///
    /// A batch had room if the next one would have fitted, too. A correct primary then left nobody out:
    /// the next one begins with the request that did not fit.
    pub(super) fn record_fill(&mut self, seq: Seq, fill: u64) {
        const MAX_TOGETHER: u64 = 97;
        let before = self.latest.replace((seq, fill));
        if let Some((last, before)) = before
            && last.next() == seq
            && before + fill <= MAX_TOGETHER
        {
            self.with_room.insert(last);
        }
    }

    /// Deletes the records of batches up to this number.
    fn remove_through(&mut self, seq: Seq) {
        let later = self.served.split_off(&seq.next());
        let removed = std::mem::replace(&mut self.served, later);
        self.requests -= removed.values().map(Vec::len).sum::<usize>();
        self.with_room = self.with_room.split_off(&seq.next());
    }

    /// Deletes the records up to the lowest excused number of all waiting requests.
    pub(super) fn prune(&mut self, min_excused: Option<Seq>) {
        match min_excused {
            Some(seq) => self.remove_through(seq),
            None => self.clear(),
        }
    }

    /// Deletes all records.
    pub(super) fn clear(&mut self) {
        (self.served, self.requests) = (BTreeMap::new(), 0);
        self.with_room.clear();
    }

    /// Whether the primary served others repeatedly and left out one of these requesters.
    ///
    /// Each requester comes with the last batch that the primary may have proposed before it knew
    /// the waiting request. After that batch, the others may get one fair round, and one more for
    /// each request of this requester that was served. So a requester with a backlog cannot accuse
    /// a fair primary. One whose request is left out can, because its window ends and it runs out
    /// of numbers.
    pub(super) fn is_any_starved(&self, waiting: impl Iterator<Item = (Requester, Seq)>) -> bool {
        let mut waiting: Vec<(Seq, Requester)> =
            waiting.map(|(requester, excused_through)| (excused_through, requester)).collect();
        waiting.sort_unstable();
        let mut served = self.served.iter().rev().peekable();
        let mut shares: BTreeMap<Requester, Share> = BTreeMap::new();
        let (mut total, mut with_room) = (0, 0);
        // From the highest batch down, so that each record is visited once.
        waiting.into_iter().rev().any(|(excused_through, requester)| {
            while let Some((seq, requests)) = served.next_if(|(seq, _)| **seq > excused_through) {
                with_room += usize::from(self.with_room.contains(seq));
                for (other, number) in requests {
                    let share = shares.entry(*other).or_default();
                    share.requests += 1;
                    share.numbers.insert(*number);
                    total += 1;
                }
            }
            let own = shares.get(&requester);
            let others = (shares.len() - usize::from(own.is_some())) as u64;
            let (requests, rounds) =
                own.map_or((0, 0), |own| (own.requests, own.numbers.len() as u64));
            total - requests > others.saturating_mul(rounds + 1)
                || own.is_none() && with_room >= MAX_BATCHES_WITHOUT
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::types::ClientId;

    const ANNA: Requester = Requester::Client(ClientId(0));
    const BERT: Requester = Requester::Client(ClientId(1));
    const CARL: Requester = Requester::Client(ClientId(2));

    /// Records one served request for each batch, from batch 1 on.
    fn served(requests: &[(Requester, u64)]) -> Fairness {
        let mut fairness = Fairness::default();
        for (seq, (requester, number)) in (1..).map(Seq).zip(requests) {
            fairness.record(seq, *requester, *number);
        }
        fairness
    }

    fn is_starved(fairness: &Fairness, requester: Requester, excused_through: u64) -> bool {
        fairness.is_any_starved([(requester, Seq(excused_through))].into_iter())
    }

    /// Covers P10.
    #[test]
    fn primary_is_unfair_after_more_than_one_round_of_other_clients() {
        let fair = served(&[(BERT, 1), (CARL, 1)]);
        assert!(!is_starved(&fair, ANNA, 0));
        let unfair = served(&[(BERT, 1), (CARL, 1), (BERT, 2)]);
        assert!(is_starved(&unfair, ANNA, 0));
        assert!(!is_starved(&unfair, ANNA, 1), "batch 1 may have been proposed before");
    }

    #[test]
    fn primary_is_unfair_if_it_serves_a_new_client_each_time() {
        let clients = (1..=5).map(|client| (Requester::Client(ClientId(client)), 1));
        let mut fairness = served(&clients.collect::<Vec<_>>());
        for (seq, fill) in [(1, 90), (2, 20), (3, 1), (4, 1), (5, 1)] {
            fairness.record_fill(Seq(seq), fill);
        }
        assert!(!is_starved(&fairness, ANNA, 0), "batch 1 had no room for batch 2");
        fairness.record_fill(Seq(6), 1);
        assert!(is_starved(&fairness, ANNA, 0));
        assert!(!is_starved(&fairness, ANNA, 2), "batch 2 may have been proposed before");
        assert!(!is_starved(&fairness, Requester::Client(ClientId(5)), 0), "it was served");
    }

    #[test]
    fn client_with_backlog_is_not_starved_while_served_in_turn() {
        let alternating: Vec<(Requester, u64)> =
            (1..=20).flat_map(|number| [(BERT, number), (ANNA, number)]).collect();
        assert!(!is_starved(&served(&alternating), ANNA, 0));
        assert!(!is_starved(&served(&alternating), BERT, 0));
        assert!(is_starved(&served(&alternating), CARL, 0));
    }

    #[test]
    fn repeated_request_counts_as_one_round() {
        let fairness = served(&[(ANNA, 1), (BERT, 1), (ANNA, 1), (BERT, 2), (ANNA, 1), (BERT, 3)]);
        assert!(is_starved(&fairness, ANNA, 0));
    }

    #[test]
    fn batches_before_a_request_was_known_do_not_count() {
        let fairness = served(&[(BERT, 1), (BERT, 2), (BERT, 3), (CARL, 1)]);
        let waiting = [(ANNA, Seq(2)), (CARL, Seq(3)), (BERT, Seq(0))];
        assert!(!fairness.is_any_starved(waiting.into_iter()));
        let waiting = [(ANNA, Seq(1)), (CARL, Seq(3)), (BERT, Seq(0))];
        assert!(fairness.is_any_starved(waiting.into_iter()));
    }

    #[test]
    fn the_oldest_records_are_dropped() {
        let mut fairness = Fairness::default();
        for seq in 1..=10 {
            (0..MAX_REQUESTS as u64 / 5).for_each(|n| fairness.record(Seq(seq), BERT, n));
        }
        assert_eq!(fairness.served.keys().next(), Some(&Seq(6)));
        fairness.remove_through(Seq(9));
        assert_eq!(fairness.requests, MAX_REQUESTS / 5);
    }

    #[test]
    fn removed_records_accuse_no_primary() {
        let mut fairness = served(&[(BERT, 1), (BERT, 2), (BERT, 3)]);
        fairness.remove_through(Seq(2));
        assert!(!is_starved(&fairness, ANNA, 0));
    }
}
