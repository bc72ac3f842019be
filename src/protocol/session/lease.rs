//! The client's rules for leases and locks, without clocks or tasks: for the driver and the
//! simulator.

use quorate_core::types::{Instant, Span};
use quorate_core::wire::Blob;
use quorate_kv::{
    Action, Block, Compare, Field, Filter, Item, KvOperation, LeaseId, Put, Range, Sort,
};
use quorate_state::KeyRange;

/// Renewals in each time to live.
const RENEWALS: u64 = 3;

/// Attempts to renew in each time to live, after one has failed.
const RETRIES: u64 = 20;

/// Tracks the earliest end of a lease (TM-5) and its next renewal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeaseTime {
    /// Zero until the grant is confirmed.
    ttl: Span,
    has_ended: bool,
    held_until: Instant,
    next_renewal: Instant,
}

/// The answer to a grant or a renewal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Renewal {
    /// The lease has this time to live.
    Confirmed(Span),
    /// The lease does not exist any more.
    Ended,
    /// The renewal failed for another reason, e.g. an outage.
    Unknown,
}

impl LeaseTime {
    /// Begins to track a lease whose grant is sent now.
    pub fn new(now: Instant) -> LeaseTime {
        LeaseTime { ttl: Span(0), has_ended: false, held_until: now, next_renewal: now }
    }

    /// The earliest time at which the cluster may end the lease.
    pub fn held_until(&self) -> Instant {
        self.held_until
    }

    pub fn is_held(&self, now: Instant) -> bool {
        now < self.held_until
    }

    pub fn next_renewal(&self) -> Instant {
        self.next_renewal
    }

    /// Records that a renewal is sent now. Returns false if the client must not renew: the lease
    /// may have ended, and another client may have taken the lease's number.
    ///
    /// The next renewal does not wait for the answer. A slow primary could otherwise add up its
    /// delays of both.
    pub fn begin_renewal(&mut self, now: Instant) -> bool {
        if self.is_held(now) {
            self.next_renewal = now.plus(Span(self.ttl.0 / RENEWALS));
        }
        self.is_held(now)
    }

    /// Records the answer to the grant or renewal that was `sent` then. Answers may come in any
    /// order.
    pub fn on_answer(&mut self, now: Instant, sent: Instant, renewal: Renewal) {
        match renewal {
            _ if self.has_ended => {}
            // Another time to live means another lease with the same number.
            Renewal::Confirmed(ttl) if self.ttl == Span(0) || self.ttl == ttl => {
                self.ttl = ttl;
                self.held_until = self.held_until.max(sent.plus(ttl));
                self.next_renewal = self.next_renewal.max(sent.plus(Span(ttl.0 / RENEWALS)));
            }
            Renewal::Confirmed(_) | Renewal::Ended => {
                self.has_ended = true;
                self.held_until = self.held_until.min(sent);
                self.next_renewal = now;
            }
            Renewal::Unknown => {
                self.next_renewal = self.next_renewal.min(now.plus(Span(self.ttl.0 / RETRIES)));
            }
        }
    }
}

/// The key that represents a lease in the queue of a lock.
pub fn key_in_queue(name: &[u8], lease: LeaseId) -> Vec<u8> {
    [name, format!("/{:x}", lease.0).as_bytes()].concat()
}

/// Creates or rewrites the key of a lease in a queue. So each call has its own revision.
pub fn enter_queue(name: &[u8], lease: LeaseId, value: &[u8]) -> KvOperation {
    let key = key_in_queue(name, lease);
    let put = Put {
        key: key[..].into(),
        value: Some(value.into()),
        lease: Some(lease),
        returns_previous: false,
    };
    let again = Put { lease: None, ..put.clone() };
    let create = Block {
        compares: vec![Compare::absent(&key)].into(),
        then: vec![Action::Put(put)].into(),
        otherwise: vec![Action::Put(again)].into(),
    };
    KvOperation::Txn(vec![create].into())
}

/// All keys under a name, the oldest first.
///
/// Each of them counts as an entry, whatever its name and its lease. etcd does the same, and other
/// recipes name their keys differently, so a lock that skipped some keys could get two holders.
pub fn queue(name: &[u8]) -> Range {
    let sort = Some(Sort { by: Field::Created, is_descending: false });
    Range { sort, ..Range::of(KeyRange::prefix([name, b"/"].concat())) }
}

/// The last few keys under a name that were created up to a revision, the newest first.
pub fn newest_in_queue(name: &[u8], created: u64) -> Range {
    let sort = Some(Sort { by: Field::Created, is_descending: true });
    let filter = Some(Filter { modified: (0, u64::MAX), created: (0, created) });
    Range { sort, filter, limit: 4, ..queue(name) }
}

/// The place of a key in a queue.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum QueuePosition {
    /// The key leads.
    First {
        /// The revision at which the key was created: the fencing token.
        created: u64,
        /// The revision at which the queue was read.
        revision: u64,
    },
    /// Another key is before this one.
    Behind {
        /// The key right before this one.
        key: Blob,
        /// The revision at which that key was created.
        created: u64,
        /// The revision at which the queue was read.
        revision: u64,
    },
    /// The key does not exist any more.
    Nowhere,
}

impl QueuePosition {
    /// Finds a key among the items that [`queue`] returned at a revision.
    pub fn of(key: &[u8], items: &[Item], revision: u64) -> QueuePosition {
        let Some(index) = items.iter().position(|item| *item.key == *key) else {
            return QueuePosition::Nowhere;
        };
        match items[..index].last() {
            None => QueuePosition::First { created: items[index].created, revision },
            Some(before) => {
                QueuePosition::Behind { key: before.key.clone(), created: before.created, revision }
            }
        }
    }

    /// Finds a key among the items that [`newest_in_queue`] returned. None if only the whole queue
    /// can tell.
    pub fn among_newest(
        key: &[u8],
        mut items: Vec<Item>,
        has_older: bool,
        revision: u64,
    ) -> Option<QueuePosition> {
        items.sort_by(|one, other| (one.created, &one.key).cmp(&(other.created, &other.key)));
        match QueuePosition::of(key, &items, revision) {
            QueuePosition::First { .. } if has_older => None,
            QueuePosition::Nowhere => None,
            place => Some(place),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Span = Span(600);

    #[test]
    fn lease_time_counts_from_the_request_and_not_from_the_answer() {
        let mut time = granted_at_100();
        assert_eq!((time.held_until(), time.next_renewal()), (Instant(700), Instant(300)));
        assert!(time.begin_renewal(Instant(300)));
        time.on_answer(Instant(650), Instant(300), Renewal::Confirmed(TTL));
        assert!(time.is_held(Instant(899)) && !time.is_held(Instant(900)));
    }

    #[test]
    fn unanswered_renewal_is_repeated_until_the_lease_may_have_ended() {
        let mut time = granted_at_100();
        assert!(time.begin_renewal(Instant(300)));
        time.on_answer(Instant(400), Instant(300), Renewal::Unknown);
        assert_eq!((time.held_until(), time.next_renewal()), (Instant(700), Instant(430)));
        assert!(time.begin_renewal(Instant(699)));
        assert!(!time.begin_renewal(Instant(700)));
    }

    #[test]
    fn renewals_overlap_and_an_older_answer_undoes_no_newer_one() {
        for (newer, held_until) in [(Renewal::Confirmed(TTL), 1_100), (Renewal::Ended, 500)] {
            let mut time = granted_at_100();
            assert!(time.begin_renewal(Instant(300)));
            assert_eq!(time.next_renewal(), Instant(500));
            assert!(time.begin_renewal(Instant(500)));
            time.on_answer(Instant(510), Instant(500), newer);
            time.on_answer(Instant(520), Instant(300), Renewal::Confirmed(TTL));
            assert_eq!(time.held_until(), Instant(held_until));
        }
    }

    #[test]
    fn ended_or_replaced_lease_is_neither_held_nor_renewed() {
        for answer in [Renewal::Ended, Renewal::Confirmed(TTL.times(2))] {
            let mut time = granted_at_100();
            assert!(time.begin_renewal(Instant(300)));
            time.on_answer(Instant(300), Instant(300), answer);
            assert!(!time.is_held(Instant(300)));
            assert!(!time.begin_renewal(time.next_renewal()));
        }
    }

    #[test]
    fn part_of_a_queue_shows_a_predecessor_but_no_leader() {
        let item = |lease| {
            let key = key_in_queue(b"q", lease).into();
            let value = Blob::default();
            let writer = quorate_core::types::ClientId(0);
            Item { key, value, created: lease.0, modified: lease.0, version: 1, lease, writer }
        };
        let place = |lease, has_older| {
            QueuePosition::among_newest(
                &item(lease).key,
                vec![item(LeaseId(3)), item(LeaseId(2))],
                has_older,
                9,
            )
        };
        assert_eq!(
            place(LeaseId(3), true),
            Some(QueuePosition::Behind { key: item(LeaseId(2)).key, created: 2, revision: 9 })
        );
        assert_eq!(
            place(LeaseId(2), false),
            Some(QueuePosition::First { created: 2, revision: 9 })
        );
        assert_eq!((place(LeaseId(2), true), place(LeaseId(4), false)), (None, None));
    }

    fn granted_at_100() -> LeaseTime {
        let mut time = LeaseTime::new(Instant(100));
        time.on_answer(Instant(250), Instant(100), Renewal::Confirmed(TTL));
        time
    }
}
