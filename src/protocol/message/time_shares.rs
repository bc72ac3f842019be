//! Shares the time of a download equally among its sources (TR-5).
//!
//! A timeout limits one answer, but a download may need a thousand in a row, and a faulty source
//! can send each of them just in time. It can also answer at once, with next to nothing, so it does
//! not help to prefer quick sources. Therefore we do not judge answers at all. As in fair queuing,
//! we count how long we have waited for each source, and ask the one that has had the least time.
//!
//! For example, a faulty source takes 480 ms for a part, and two correct ones take 2 ms. They are
//! then asked 240 times each before it gets another turn. It can waste its own share, and no more.

use quorate_core::types::{Committee, ReplicaId, Span};
use std::collections::BTreeMap;

/// A download prefers the source for which it has waited least in total. So that several sources
/// can work in parallel, it also asks those whose total exceeds the lowest one by at most
/// `timeout / TOLERANCE_DIVISOR`.
const TOLERANCE_DIVISOR: u64 = 4;

/// How long a replica or client has waited for each source.
#[derive(Debug)]
pub struct TimeShares {
    timeout: Span,
    spent: BTreeMap<ReplicaId, Span>,
    /// The `f + 1`-th highest time in `spent`. At least one correct source has used this much, so
    /// faulty sources cannot inflate the value.
    usual: Span,
}

impl TimeShares {
    /// Starts with no time charged to any source. `timeout` is the time after which an answer
    /// counts as late.
    pub fn new(timeout: Span) -> TimeShares {
        TimeShares { timeout, spent: BTreeMap::new(), usual: Span::ZERO }
    }

    /// Charges a period of waiting, in equal parts, to the sources that we were waiting for.
    pub fn charge(&mut self, awaited: &[ReplicaId], time: Span, members: Committee) {
        // We ask the source with the lowest total waiting time first. A source that we have not
        // asked for an hour would therefore get every turn for the next hour. To prevent that, we
        // first raise its total to that of a typical source (`usual`), minus one timeout.
        let least = self.usual.minus(self.timeout);
        for source in awaited {
            let spent = self.spent.entry(*source).or_default();
            *spent = least.max(*spent).plus(Span(time.0 / awaited.len() as u64));
        }

        self.spent.retain(|source, _| members.has(*source));
        let mut times = Vec::from_iter(self.spent.values().copied());
        times.sort_unstable();
        self.usual = times.into_iter().nth_back(members.faults()).unwrap_or_default();
    }

    /// Returns the candidates that may be asked now, starting with the one for which we have waited
    /// least.
    pub fn in_turn(&self, mut candidates: Vec<ReplicaId>) -> Vec<ReplicaId> {
        candidates.sort_by_key(|source| self.spent(*source));
        let least = candidates.first().map_or(Span::ZERO, |first| self.spent(*first));
        let most = least.plus(Span(self.timeout.0 / TOLERANCE_DIVISOR));
        candidates.retain(|source| self.spent(*source) <= most);
        candidates
    }

    /// Whether we have waited for this source more than one timeout longer, in total, than for a
    /// typical source (`usual`). The caller should then not wait for it.
    ///
    /// Preferring the source with the lowest total is not enough, because a source that is the only
    /// candidate is always asked. A faulty source can make itself the only candidate by claiming to
    /// have a batch just before the others do.
    pub fn is_used_up(&self, source: ReplicaId) -> bool {
        self.spent(source) > self.usual.plus(self.timeout)
    }

    fn spent(&self, source: ReplicaId) -> Span {
        self.spent.get(&source).copied().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Span = Span(500);

    /// Requests one answer after another until `total` has passed. Each source always takes the
    /// same time to answer. Returns how much of the total time the last source has used.
    fn time_of_last(shares: &mut TimeShares, answer_times: &[u64], total: u64) -> u64 {
        let members = Committee::new(4).expect("a valid size");
        let mut times = vec![0; answer_times.len()];
        while times.iter().sum::<u64>() < total {
            let source = shares.in_turn(members.replicas().take(times.len()).collect())[0];
            let taken = answer_times[usize::from(source.0)];
            shares.charge(&[source], Span(taken), members);
            times[usize::from(source.0)] += taken;
        }
        times[times.len() - 1]
    }

    /// Each source gets an equal share of the time, however fast it answers (TR-5).
    #[test]
    fn neither_a_slow_nor_a_quick_source_gets_more_than_its_share() {
        for answer_times in [[2, 2, 480], [400, 400, 1]] {
            let time = time_of_last(&mut TimeShares::new(TIMEOUT), &answer_times, 30_000);
            assert!(time.abs_diff(10_000) <= TIMEOUT.0, "{time} with {answer_times:?}");
        }
    }

    /// A source that was not asked for a long time does not get all that time later (TR-5).
    #[test]
    fn source_cannot_save_its_share_for_later() {
        let mut shares = TimeShares::new(TIMEOUT);
        time_of_last(&mut shares, &[100, 100], 100_000);
        assert!(time_of_last(&mut shares, &[100, 100, 100], 3_000) <= 1_000 + TIMEOUT.0);
    }
}
