//! Decides when a client disconnects a replica that abuses its connection (LI-7).
//!
//! Quorums keep a faulty replica from deceiving a client, but not from wasting its CPU time. So a
//! replica is disconnected for a while if it sends what no correct one does: see [`Offence`].
//!
//! A flood is the hard case, because correct replicas also send a busy client any number of
//! responses. But whatever a client accepts must come from `f + 1` replicas, so correct replicas
//! send similar amounts. Each replica therefore has a budget that grows with the traffic of the
//! `(f + 1)`-th busiest replica. The `f` faulty replicas cannot raise that figure above the traffic
//! of a correct replica.

use quorate_core::crypto::PublicKey;
use quorate_core::types::{Committee, Instant, ReplicaId, Span};
use std::collections::BTreeMap;
use std::fmt;

/// The replicas' traffic is compared at this interval.
const INTERVAL: Span = Span::milliseconds(250);

/// A replica is allowed to cost the client this many times as much CPU time as the `(f + 1)`-th
/// busiest replica does. At most `f` replicas are faulty, so they cannot inflate that baseline.
const MAX_FACTOR: u64 = 2;

/// In addition to what `MAX_FACTOR` allows, each replica may use one sixteenth of a core, which is
/// about 6,000 messages or 30 MB per second.
const OWN_SHARE: u64 = 16;

/// The most unused budget that a replica can save up, in CPU time. The reserve lets a correct
/// replica deliver its backlog after a pause without being taken for a flooder.
const RESERVE: Span = Span::milliseconds(500);

/// Estimated CPU time for a message, without its bytes.
const MESSAGE_COST: Span = Span::microseconds(10);

/// Bytes that are received and examined in a microsecond.
const BYTES_PER_MICROSECOND: u64 = 500;

/// How long the client disconnects a replica after its first offence. This suspension is short, in
/// case a correct replica was mistaken for a faulty one. Each further suspension lasts twice as
/// long.
const MIN_SUSPENSION: Span = Span::seconds(1);
const MAX_SUSPENSION: Span = Span::seconds(64);

/// Time without an offence after which the next suspension is short again.
const FORGIVEN_AFTER: Span = Span::seconds(600);

/// Why a client has disconnected a replica.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Offence {
    /// A frame above the limit that follows from the cluster's parameters.
    Oversized,
    /// A frame that is not a valid message, or would take too much memory to decode.
    Malformed,
    /// A bad signature, or a proof or record of the ledger that does not match its signatures.
    BadSignature,
    /// Much more traffic than the other replicas send.
    Flood,
    /// Too many TLS records with little or no data (LI-8).
    TlsFlood,
}

impl Offence {
    /// All offences.
    pub const ALL: [Offence; 5] = [
        Offence::Oversized,
        Offence::Malformed,
        Offence::BadSignature,
        Offence::Flood,
        Offence::TlsFlood,
    ];

    /// The value of the label `cause` in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Offence::Oversized => "oversized",
            Offence::Malformed => "malformed",
            Offence::BadSignature => "bad_signature",
            Offence::Flood => "flood",
            Offence::TlsFlood => "tls_flood",
        }
    }
}

impl fmt::Display for Offence {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Offence::Oversized => "it sent a message above the size limit, so it is faulty",
            Offence::Malformed => "it sent an invalid message, so it is faulty",
            Offence::BadSignature => "it sent a bad signature or a false proof, so it is faulty",
            Offence::Flood => "it sent far more than the other replicas, so it is probably faulty",
            Offence::TlsFlood => {
                "it sent a flood of TLS records with little or no data, so it is faulty"
            }
        })
    }
}

/// How often a client has disconnected each replica, by cause.
pub type Offences = BTreeMap<(ReplicaId, Offence), u64>;

/// The estimated CPU time for a message that has this many bytes, and took this many reads from its
/// socket.
pub(super) fn cost_of(bytes: u64, reads: usize) -> Span {
    MESSAGE_COST.plus(Span(bytes / BYTES_PER_MICROSECOND)).plus(Span(reads as u64))
}

struct Allowance {
    /// The CPU time that the replica may still use.
    balance: Span,
    /// The CPU time that the replica has cost since the last comparison.
    spent: Span,
}

impl Default for Allowance {
    fn default() -> Allowance {
        Allowance { balance: RESERVE, spent: Span::ZERO }
    }
}

#[derive(Clone, Copy)]
struct Suspension {
    until: Instant,
    length: Span,
}

/// Tracks how much CPU time each replica has cost the client, and which replicas are suspended
/// (temporarily disconnected).
#[derive(Default)]
pub(super) struct AbuseDetector {
    allowances: BTreeMap<ReplicaId, Allowance>,
    compared_at: Instant,
    /// The latest suspension of each replica, by TLS key. We don't use the replica's ID, because a
    /// replacement may get the same ID, and must not inherit the suspension.
    suspensions: BTreeMap<PublicKey, Suspension>,
}

impl AbuseDetector {
    pub(super) fn charge(&mut self, replica: ReplicaId, cost: Span) {
        let allowance = self.allowances.entry(replica).or_default();
        allowance.spent = allowance.spent.plus(cost);
    }

    /// Once per `INTERVAL`, credits each replica with its budget and deducts what it has cost.
    /// Returns the replicas that have exceeded their budget.
    pub(super) fn find_floods(&mut self, now: Instant, committee: Committee) -> Vec<ReplicaId> {
        let elapsed = now.since(self.compared_at);
        if elapsed < INTERVAL {
            return Vec::new();
        }
        self.compared_at = now;
        self.allowances.retain(|replica, _| committee.has(*replica));
        let mut costs: Vec<Span> =
            self.allowances.values().map(|allowance| allowance.spent).collect();
        costs.sort_unstable_by(|one, other| other.cmp(one));
        let usual = costs.get(committee.faults()).copied().unwrap_or(Span::ZERO);
        let income = usual.times(MAX_FACTOR).plus(Span(elapsed.0 / OWN_SHARE));

        let mut flooding = Vec::new();
        for (replica, allowance) in &mut self.allowances {
            let available = allowance.balance.plus(income);
            let spent = std::mem::take(&mut allowance.spent);
            if spent > available {
                flooding.push(*replica);
            }
            allowance.balance = available.minus(spent).min(RESERVE);
        }
        flooding
    }

    /// Suspends the replica with this TLS key, and returns for how long. None if it is suspended
    /// already.
    pub(super) fn suspend(&mut self, now: Instant, replica: PublicKey) -> Option<Span> {
        if self.is_suspended(now, replica) {
            return None;
        }
        self.suspensions.retain(|_, last| now.since(last.until) < FORGIVEN_AFTER);
        let length = match self.suspensions.get(&replica) {
            Some(last) => last.length.times(2).min(MAX_SUSPENSION),
            None => MIN_SUSPENSION,
        };
        self.suspensions.insert(replica, Suspension { until: now.plus(length), length });
        Some(length)
    }

    pub(super) fn is_suspended(&self, now: Instant, replica: PublicKey) -> bool {
        self.suspensions.get(&replica).is_some_and(|last| now < last.until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEGABYTE: u64 = 1_000_000;

    /// Simulates phases, each given as its length in seconds and the megabytes per second that each
    /// replica sends. Returns the first replica that is found to flood.
    fn first_flood(phases: &[(u64, &[u64])]) -> Option<u16> {
        let mut detector = AbuseDetector::default();
        let mut now = Instant(0);
        for (seconds, rates) in phases {
            let committee = Committee::new(rates.len() as u16).expect("a valid size");
            for _ in 0..4 * seconds {
                now = now.plus(INTERVAL);
                for (replica, rate) in committee.replicas().zip(*rates) {
                    detector.charge(replica, cost_of(rate * MEGABYTE / 4, 1));
                }
                if let Some(replica) = detector.find_floods(now, committee).first() {
                    return Some(replica.0);
                }
            }
        }
        None
    }

    #[test]
    fn no_amount_of_traffic_is_a_flood_if_a_correct_replica_sends_it_too() {
        assert_eq!(first_flood(&[(60, &[900, 900, 900, 900])]), None);
        assert_eq!(first_flood(&[(60, &[900, 0, 500, 0])]), None, "two replicas are asked");
    }

    /// Each replica decides alone whether to send tentative replies, which double its traffic (TE-5).
    #[test]
    fn tentative_replies_of_a_single_replica_are_no_flood() {
        assert_eq!(first_flood(&[(60, &[1_800, 900, 900, 0])]), None);
    }

    #[test]
    fn backlog_of_a_paused_replica_is_no_flood() {
        assert_eq!(first_flood(&[(10, &[20, 20, 20, 0]), (1, &[0, 0, 0, 200])]), None);
    }

    #[test]
    fn faulty_replicas_can_neither_save_up_for_a_flood_nor_cover_each_other() {
        assert_eq!(first_flood(&[(600, &[50, 50, 50, 0]), (1, &[50, 50, 50, 500])]), Some(3));
        assert_eq!(first_flood(&[(5, &[1, 1, 1, 1, 1, 200, 200])]), Some(5));
    }

    #[test]
    fn suspensions_grow_until_the_replica_has_behaved_for_a_while() {
        let mut detector = AbuseDetector::default();
        let replica = PublicKey([1; 32]);
        let mut now = Instant(0);
        for seconds in [1, 2, 4, 8, 16, 32, 64, 64] {
            assert_eq!(detector.suspend(now, replica), Some(Span::seconds(seconds)));
            assert_eq!(
                detector.suspend(now, replica),
                None,
                "its waiting frames do not count again"
            );
            assert!(!detector.is_suspended(now, PublicKey([2; 32])));
            now = now.plus(Span::seconds(seconds));
        }
        assert_eq!(detector.suspend(now.plus(FORGIVEN_AFTER), replica), Some(MIN_SUSPENSION));
    }
}
