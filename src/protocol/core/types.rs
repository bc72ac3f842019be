//! Typed numbers of the protocol, digests, and all quorum arithmetic.
//!
//! Constructors are explicit (`Seq(3)`). Arithmetic saturates or is checked, because peers choose
//! some of the numbers.

use crate::Frozen;
use crate::crypto::PublicKey;
use crate::hex::hex;
use crate::operations::Abridged;
use bincode::{Decode, Encode};
use std::fmt;
use std::time::Duration;

macro_rules! newtype {
    ($(#[$doc:meta])* $name:ident($inner:ty), $prefix:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Encode, Decode)]
        pub struct $name(pub $inner);

        impl fmt::Debug for $name {
            fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(out, concat!($prefix, "{}"), self.0)
            }
        }
    };
}

/// A newtype that users see as a plain number.
macro_rules! number {
    ($(#[$doc:meta])* $name:ident($inner:ty), $prefix:literal) => {
        newtype!($(#[$doc])* #[derive(serde::Serialize)] $name($inner), $prefix);

        impl fmt::Display for $name {
            fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(out, "{}", self.0)
            }
        }
    };
}

number!(
    /// A view: a period in which one replica is the primary.
    View(u64), "v"
);
number!(
    /// An epoch: a period with fixed voting keys. The first is 0.
    Epoch(u64), "e"
);
number!(
    /// A sequence number: the position of a batch in the agreed order. The first is 1.
    Seq(u64), "s"
);
number!(
    /// A replica's number in the genesis file, from 0.
    ReplicaId(u16), "r"
);
number!(
    /// A client's number in the genesis file, from 0.
    ClientId(u32), "c"
);
number!(
    /// A process's number for one of its operations. The first is 1.
    RequestNumber(u64), "#"
);
newtype!(
    /// Wall-clock time in microseconds since 1970. Primaries propose it; the replicas agree on it.
    Timestamp(u64), "t"
);
number!(
    /// A reading of the local monotonic clock, in microseconds. Each input of the replica carries
    /// one.
    Instant(u64), "@"
);
newtype!(
    /// A duration in microseconds.
    Span(u64), "+"
);
number!(
    /// A random number that is used once. The replica receives it as an input.
    Nonce(u64), "n"
);
number!(
    /// The random id of one process of a client (CL-2).
    ProcessId(u128), "~"
);

/// A member that may connect: a replica or a client.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Encode, Decode)]
pub enum Principal {
    Replica(ReplicaId),
    Client(ClientId),
}

impl fmt::Display for Principal {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Principal::Replica(id) => write!(out, "replica {id}"),
            Principal::Client(id) => write!(out, "client {id}"),
        }
    }
}

/// One process of a client. Replicas address their responses to it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ClientProcess {
    pub client: ClientId,
    pub process: ProcessId,
}

/// A session of a client (CL-2). A process has one session at a time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
pub struct SessionId {
    pub process: ProcessId,
    /// The first batch that may create the session (CL-14).
    pub valid_from: Seq,
}

impl View {
    /// The first view of a new cluster.
    pub const FIRST: View = View(0);

    /// The next view. Check a peer's view with [`View::is_plausible`] first.
    pub fn next(self) -> View {
        View(self.0.saturating_add(1))
    }

    /// Whether a correct cluster can ever reach this view. The verifier refuses others.
    pub fn is_plausible(self) -> bool {
        self.0 < u64::MAX / 2
    }
}

impl Epoch {
    /// The first epoch of a cluster.
    pub const FIRST: Epoch = Epoch(0);

    pub fn next(self) -> Epoch {
        Epoch(self.0.saturating_add(1))
    }
}

impl Seq {
    /// The state before the first batch.
    pub const GENESIS: Seq = Seq(0);

    pub fn next(self) -> Seq {
        Seq(self.0.saturating_add(1))
    }

    /// The previous sequence number; for genesis, genesis.
    pub fn previous(self) -> Seq {
        Seq(self.0.saturating_sub(1))
    }

    /// The sequence number `count` above this one.
    pub fn plus(self, count: u64) -> Seq {
        Seq(self.0.saturating_add(count))
    }

    /// The distance from `earlier` up to this number; 0 if `earlier` is higher.
    pub fn since(self, earlier: Seq) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

impl RequestNumber {
    /// The request number `count` above this one, unless it overflows.
    pub fn checked_plus(self, count: u64) -> Option<RequestNumber> {
        self.0.checked_add(count).map(RequestNumber)
    }

    /// The next request number, unless it overflows.
    pub fn next(self) -> Option<RequestNumber> {
        self.checked_plus(1)
    }
}

impl Timestamp {
    /// This much earlier, but not before the Unix epoch.
    pub fn minus(self, span: Span) -> Timestamp {
        Timestamp(self.0.saturating_sub(span.0))
    }

    /// The absolute difference of two times.
    pub fn distance(self, other: Timestamp) -> Span {
        Span(self.0.abs_diff(other.0))
    }
}

impl Instant {
    /// The instant `span` later.
    pub fn plus(self, span: Span) -> Instant {
        Instant(self.0.saturating_add(span.0))
    }

    /// The time since `earlier`; zero if `earlier` is in the future.
    pub fn since(self, earlier: Instant) -> Span {
        Span(self.0.saturating_sub(earlier.0))
    }
}

impl Span {
    /// The empty span.
    pub const ZERO: Span = Span(0);

    /// A span of `count` microseconds.
    pub const fn microseconds(count: u64) -> Span {
        Span(count)
    }

    /// A span of `count` milliseconds.
    pub const fn milliseconds(count: u64) -> Span {
        Span(count.saturating_mul(1_000))
    }

    /// A span of `count` seconds.
    pub const fn seconds(count: u64) -> Span {
        Span(count.saturating_mul(1_000_000))
    }

    /// This span multiplied by `factor`.
    pub fn times(self, factor: u64) -> Span {
        Span(self.0.saturating_mul(factor))
    }

    /// The sum of both spans.
    pub fn plus(self, other: Span) -> Span {
        Span(self.0.saturating_add(other.0))
    }

    /// This span minus the other; zero if the other is longer.
    pub fn minus(self, other: Span) -> Span {
        Span(self.0.saturating_sub(other.0))
    }

    /// Half of this span.
    pub fn halved(self) -> Span {
        Span(self.0 / 2)
    }
}

/// Rounds down to whole microseconds, and saturates.
impl From<Duration> for Span {
    fn from(duration: Duration) -> Span {
        Span(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX))
    }
}

impl From<Span> for Duration {
    fn from(span: Span) -> Duration {
        Duration::from_micros(span.0)
    }
}

impl ProcessId {
    /// The first nonce of the process's queries: the lower half of its id.
    pub fn first_nonce(self) -> Nonce {
        let bytes = self.0.to_le_bytes();
        Nonce(u64::from_le_bytes(std::array::from_fn(|at| bytes[at])))
    }
}

impl SessionId {
    /// The session of a process that started before the first batch.
    pub const fn first(process: ProcessId) -> SessionId {
        SessionId { process, valid_from: Seq(1) }
    }

    /// The digest of an operation that this key signed in this session. Replies and receipts name
    /// it (CL-2).
    pub fn digest_of(self, key: &PublicKey, operation: &[u8]) -> Digest {
        self.digest_of_abridged(key, Abridged::of(operation))
    }

    /// Like [`SessionId::digest_of`], without hashing a large operation again.
    pub fn digest_of_abridged(self, key: &PublicKey, operation: Abridged<'_>) -> Digest {
        let process = self.process.0.to_le_bytes();
        let valid_from = self.valid_from.0.to_le_bytes();
        Digest::of_parts(&[&process, &valid_from, &key.0, &operation.length(), operation.content()])
    }
}

impl fmt::Display for SessionId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:032x}-{}", self.process.0, self.valid_from)
    }
}

/// A rate limiter that accounts in time (a leaky bucket).
///
/// Each charge costs a span of time, and passing time pays for it. Charges may run ahead of time
/// by up to a reserve.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct RateLimit {
    /// The instant at which all charges are paid.
    paid_at: Instant,
}

impl RateLimit {
    /// Charges `cost`, even beyond the reserve.
    pub fn charge(&mut self, now: Instant, cost: Span) {
        self.paid_at = self.paid_at.max(now).plus(cost);
    }

    /// Charges `cost` if the reserve allows it. Returns whether it did.
    pub fn try_charge(&mut self, now: Instant, cost: Span, reserve: Span) -> bool {
        let charged = RateLimit { paid_at: self.paid_at.max(now).plus(cost) };
        let is_allowed = charged.excess(now, reserve) == Span::ZERO;
        if is_allowed {
            *self = charged;
        }
        is_allowed
    }

    /// Takes back an earlier charge.
    pub fn refund(&mut self, cost: Span) {
        self.paid_at = Instant(self.paid_at.0.saturating_sub(cost.0));
    }

    /// The time until the charges are within the reserve again.
    pub fn excess(&self, now: Instant, reserve: Span) -> Span {
        self.paid_at.since(now.plus(reserve))
    }
}

/// Estimates a latency by a moving average. Each new sample has a weight of one quarter.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Latency(Span);

impl Latency {
    /// Starts an estimate with its first sample.
    pub fn new(first: Span) -> Latency {
        Latency(first)
    }

    /// Adds a sample.
    pub fn record(&mut self, sample: Span) {
        self.0 = Span((self.average().0 * 3 + sample.0) / 4);
    }

    /// The current estimate.
    pub fn average(self) -> Span {
        self.0
    }
}

/// A SHA-256 digest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Encode, Decode)]
pub struct Digest(pub [u8; 32]);

impl Digest {
    /// The digest of `bytes`.
    pub fn of(bytes: &[u8]) -> Digest {
        use sha2::Digest as _;
        Digest(sha2::Sha256::digest(bytes).into())
    }

    /// The digest of the concatenated parts. Callers must make sure that no other parts have the
    /// same concatenation.
    pub fn of_parts(parts: &[&[u8]]) -> Digest {
        use sha2::Digest as _;
        let mut hasher = sha2::Sha256::new();
        for part in parts {
            hasher.update(part);
        }
        Digest(hasher.finalize().into())
    }

    /// The first eight hexadecimal digits, for display.
    pub fn short(&self) -> String {
        hex(&self.0[..4])
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&hex(&self.0))
    }
}

/// The text is not a SHA-256 in hexadecimal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a SHA-256 has 64 hexadecimal digits, as 'sha256sum' prints them")]
pub struct DigestError;

impl std::str::FromStr for Digest {
    type Err = DigestError;

    fn from_str(text: &str) -> Result<Digest, DigestError> {
        let bytes = crate::hex::unhex(text).ok_or(DigestError)?;
        bytes.try_into().map(Digest).map_err(|_| DigestError)
    }
}

crate::serialize_as_text!(Digest);

impl fmt::Debug for Digest {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}", self.short())
    }
}

/// Minimum replicas in a cluster: four tolerate one faulty replica.
pub const MIN_REPLICAS: Frozen<u16> = 4;

impl ClientId {
    /// No client: an operation of the replicas themselves.
    pub const NONE: ClientId = ClientId(u32::MAX);
}

/// Maximum replicas in a cluster. The number of votes grows with its square.
pub const MAX_REPLICAS: Frozen<u16> = 100;

/// Maximum clients of a cluster, including revoked ones.
pub const MAX_CLIENTS: Frozen<usize> = 100_000;

/// Maximum number of a replica, plus 1.
pub const MAX_REPLICA_IDS: Frozen<u16> = 128;

/// The members of an epoch and all quorum sizes. No other code computes quorums.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Committee {
    /// One bit for each possible replica.
    members: u128,
    /// Position of the primary of view 0 among the members. It differs from epoch to epoch.
    first_primary: u16,
}

impl Committee {
    /// The replicas from 0 on, if that number is allowed.
    pub fn new(replicas: u16) -> Option<Committee> {
        Committee::of((0..replicas).map(ReplicaId))
    }

    /// These replicas, if their number is allowed and none is listed twice.
    pub fn of(replicas: impl IntoIterator<Item = ReplicaId>) -> Option<Committee> {
        let mut members = 0_u128;
        for replica in replicas {
            let bit = 1_u128.checked_shl(u32::from(replica.0))?;
            if members & bit != 0 {
                return None;
            }
            members |= bit;
        }
        let committee = Committee { members, first_primary: 0 };
        let is_allowed = (MIN_REPLICAS..=MAX_REPLICAS).contains(&committee.count());
        is_allowed.then_some(committee)
    }

    /// The same members, with this primary in view 0. None if it is not a member.
    pub fn led_by(self, primary: ReplicaId) -> Option<Committee> {
        let first_primary = self.replicas().position(|member| member == primary)?;
        Some(Committee { first_primary: u16::try_from(first_primary).ok()?, ..self })
    }

    /// The same members as clients know them: their lowest number leads view 0.
    pub fn for_clients(self) -> Committee {
        Committee { first_primary: 0, ..self }
    }

    /// A view as clients know it: the one with the same primary in [`Committee::for_clients`].
    pub fn view_for_clients(self, view: View) -> View {
        View(view.0.saturating_add(u64::from(self.first_primary)))
    }

    fn count(self) -> u16 {
        u16::try_from(self.members.count_ones()).expect("at most 128")
    }

    /// `n`, the number of replicas.
    pub fn size(self) -> usize {
        usize::from(self.count())
    }

    /// `f = (n - 1) / 3`, rounded down: the number of faulty replicas that the cluster tolerates
    /// (M-1).
    pub fn faults(self) -> usize {
        (self.size() - 1) / 3
    }

    /// `Q = (n + f + 1) / 2`, rounded up: any two quorums share a correct replica (M-2).
    pub fn quorum(self) -> usize {
        (self.size() + self.faults() + 1).div_ceil(2)
    }

    /// `W = f + 1`: at least one member is correct (M-2).
    pub fn weak_quorum(self) -> usize {
        self.faults() + 1
    }

    /// The primary of a view: the member that is `v` places after the first primary (VC-14).
    pub fn primary(self, view: View) -> ReplicaId {
        let size = u64::from(self.count());
        let position = (view.0 % size + u64::from(self.first_primary)) % size;
        let position = usize::try_from(position).expect("less than 128");
        self.replicas().nth(position).expect("less than the number of members")
    }

    /// All backups of a view. Each `turn` starts one backup later than the turn before.
    pub fn rotated_backups(self, view: View, turn: u64) -> impl Iterator<Item = ReplicaId> {
        let primary = self.primary(view);
        let backups = self.replicas().filter(move |replica| *replica != primary);
        let first = usize::try_from(turn % (u64::from(self.count()) - 1)).expect("less than 128");
        backups.clone().skip(first).chain(backups.take(first))
    }

    /// Whether the replica is a member.
    pub fn has(self, replica: ReplicaId) -> bool {
        1_u128.checked_shl(u32::from(replica.0)).is_some_and(|bit| self.members & bit != 0)
    }

    /// All replicas in ascending order.
    pub fn replicas(self) -> Members {
        Members(self.members)
    }
}

/// Iterates over the members of a [`Committee`] in ascending order.
#[derive(Clone, Debug)]
pub struct Members(u128);

impl Members {
    fn remove(&mut self, bit: u32) -> Option<ReplicaId> {
        self.0 &= !1_u128.checked_shl(bit)?;
        Some(ReplicaId(u16::try_from(bit).expect("less than 128")))
    }
}

impl Iterator for Members {
    type Item = ReplicaId;

    fn next(&mut self) -> Option<ReplicaId> {
        self.remove(self.0.trailing_zeros())
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let count = usize::try_from(self.0.count_ones()).expect("at most 128");
        (count, Some(count))
    }
}

impl DoubleEndedIterator for Members {
    fn next_back(&mut self) -> Option<ReplicaId> {
        self.remove(127_u32.checked_sub(self.0.leading_zeros())?)
    }
}

impl ExactSizeIterator for Members {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_quorums_share_a_correct_replica() {
        for n in MIN_REPLICAS..=MAX_REPLICAS {
            let committee = Committee::new(n).expect("within the limits");
            let size = committee.size();
            let faults = committee.faults();
            let quorum = committee.quorum();
            assert!(3 * faults < size, "{n}: f is too large");
            assert!(3 * (faults + 1) >= size, "{n}: f could be larger");
            assert!(2 * quorum - size > faults, "{n}: two quorums may share only faulty replicas");
            assert!(quorum <= size - faults, "{n}: the correct replicas are no quorum");
            assert!(2 * (quorum - 1) <= size + faults, "{n}: a smaller quorum would do");
            assert_eq!(committee.weak_quorum(), faults + 1);
            if size == 3 * faults + 1 {
                assert_eq!(quorum, 2 * faults + 1, "{n}: as in the PBFT paper");
            }
        }
    }

    #[test]
    fn rate_limit_allows_reserve_at_once_then_its_rate() {
        let cost = Span(10);
        let reserve = Span(40);
        let mut limit = RateLimit::default();
        let mut allowed = |now| (0..9).filter(|_| limit.try_charge(now, cost, reserve)).count();
        assert_eq!(allowed(Instant(1_000)), 4);
        assert_eq!(allowed(Instant(1_009)), 0);
        assert_eq!(allowed(Instant(1_025)), 2);
        assert_eq!(allowed(Instant(9_000)), 4, "a pause refills no more than the reserve");
        limit.charge(Instant(9_000), Span(100));
        assert_eq!(limit.excess(Instant(9_000), reserve), Span(100));
        assert_eq!(limit.excess(Instant(9_100), reserve), Span::ZERO);
    }

    #[test]
    fn committee_needs_4_to_100_replicas() {
        assert!(Committee::new(3).is_none());
        assert!(Committee::new(MAX_REPLICAS + 1).is_none());
    }

    #[test]
    fn primary_rotates_with_view() {
        let committee = Committee::new(4).expect("four replicas are allowed");
        let primaries: Vec<u16> = (0..6).map(|view| committee.primary(View(view)).0).collect();
        assert_eq!(primaries, [0, 1, 2, 3, 0, 1]);
    }

    #[test]
    fn members_need_no_successive_numbers() {
        let members = [0, 2, 5, 127].map(ReplicaId);
        let committee = Committee::of(members).expect("four replicas are allowed");
        assert!(committee.replicas().eq(members));
        assert!(committee.replicas().rev().eq(members.into_iter().rev()));
        assert_eq!(
            [1, 2, 127, 128].map(|id| committee.has(ReplicaId(id))),
            [false, true, true, false]
        );
        let led = committee.led_by(ReplicaId(5));
        assert_eq!(led.map(|led| led.primary(View(1))), Some(ReplicaId(127)));
        let backups = |turn| committee.rotated_backups(View(1), turn).map(|id| id.0);
        assert!(backups(0).eq([0, 5, 127]));
        assert!(backups(4).eq([5, 127, 0]));
        assert!(Committee::of([0, 1, 2, 2, 3].map(ReplicaId)).is_none());
        assert!(Committee::of([0, 1, 2, 128].map(ReplicaId)).is_none());
    }

    #[test]
    fn clients_know_views_with_the_same_primary() {
        let committee = Committee::new(4)
            .and_then(|committee| committee.led_by(ReplicaId(2)))
            .expect("replica 2 is a member");
        for view in (0..6).map(View) {
            let as_known = committee.view_for_clients(view);
            assert_eq!(committee.for_clients().primary(as_known), committee.primary(view));
        }
    }
}
