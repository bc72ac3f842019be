//! CPU-time budgets: how much work each replica and client may cause at this node (LI-2).
//!
//! A sender is charged for its messages and for the answers that it asks for. Short work runs on
//! the event loop or in the signature pool; its cost is estimated beforehand, from the bytes and
//! signatures of the message. Long work runs on other threads, one piece at a time for each sender,
//! and its cost is measured.
//!
//! Each budget is a token bucket that refills at a fixed share of one core. Its size, the reserve,
//! covers the most work that a correct sender may cause at once ([`Reserves`]).
//!
//! The budget decides who goes first, and is no cap: nobody should wait while the replica is idle.
//! A sender beyond its budget gets *spare time*, which is not charged.
//!
//! | its work | runs |
//! | --- | --- |
//! | short | when nothing waits for the event loop or the pool, a little each time ([`IDLE_GRANT`]) |
//! | long, and its answers | on one thread of low priority, which all such senders share |
//!
//! If there is no spare time, it goes on as soon as its budget has recovered.
//!
//! Requests that a replica relays have a budget of their own. So clients cannot use up the budget
//! for the replica's votes. That budget is a cap. The pages of a client's watches have their own,
//! too, so that they cannot use up the budget for its lease renewals.
//!
//! Correct senders never send a bad signature. It ends the connections of its sender and costs
//! [`PENALTY`], in which no message of its next connection is handled.

use crate::Platform;
use crate::inbox::MessageSource;
use quorate_core::sync::Mutex;
use quorate_core::types::{Committee, Instant, Principal, RateLimit, Span};
use quorate_message::Parameters;
use quorate_state::work::CLIENT_SHARE;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, watch};

/// A replica may use one fourth of a core. The requests that it relays have the share of a client.
const REPLICA_SHARE: u64 = 4;

/// The short work that one sender beyond its budget may cause, each time the event loop becomes
/// idle.
const IDLE_GRANT: Span = Span::microseconds(500);

/// CPU time charged for a bad signature, after the sender's reserve is used up.
const PENALTY: Span = Span::seconds(2);

/// Estimated cost of a message, in microseconds of CPU time.
const MICROSECONDS_PER_MESSAGE: u64 = 5;

/// Estimated cost of checking a signature, in microseconds of CPU time.
const MICROSECONDS_PER_SIGNATURE: u64 = 30;

/// Bytes handled or sent in a microsecond.
const BYTES_PER_MICROSECOND: u64 = 500;

/// Bytes read in a microsecond, if the message is then dropped.
const DROPPED_BYTES_PER_MICROSECOND: u64 = 2_000;

/// Cost of receiving or sending bytes, without the cost of a message.
pub(crate) fn cost_of_bytes(bytes: usize) -> Span {
    Span(bytes as u64 / BYTES_PER_MICROSECOND)
}

/// Cost of receiving or sending a message, without its signatures.
pub(crate) fn cost_of_message(bytes: usize) -> Span {
    Span(MICROSECONDS_PER_MESSAGE).plus(cost_of_bytes(bytes))
}

/// Cost of reading a message that may then be dropped.
pub(crate) fn cost_of_reading(bytes: usize) -> Span {
    Span(1 + bytes as u64 / DROPPED_BYTES_PER_MICROSECOND)
}

/// Cost of checking signatures.
pub(crate) fn cost_of_signatures(count: usize) -> Span {
    Span(MICROSECONDS_PER_SIGNATURE.saturating_mul(count as u64))
}

/// The most work that a correct sender may cause at once, in CPU time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Reserves {
    replica: Span,
    client: Span,
}

impl Reserves {
    fn of(parameters: &Parameters, committee: Committee) -> Reserves {
        let quorum = committee.quorum() as u64;
        let count = |number: u64| usize::try_from(number).unwrap_or(usize::MAX);
        // A view change: the new-view, and as much again for view-changes and repeated messages.
        let certified = parameters.window.saturating_mul(quorum.saturating_mul(quorum) + 1);
        let bytes = count(parameters.max_new_view_bytes(committee));
        let new_view = cost_of_message(bytes).plus(cost_of_signatures(count(certified)));
        // The normal case: two votes for each number of the window, and several batches.
        let signed = cost_of_message(0).plus(cost_of_signatures(1));
        let votes = signed.times(parameters.window.saturating_mul(2));
        let batches = cost_of_message(count(parameters.batch_bytes)).times(8);
        // A client: its window of signed requests, sent twice; as many bytes of requests as a
        // replica queues for it; and all its stored results.
        let requests = signed.times(parameters.client_window.saturating_mul(2));
        let waiting = cost_of_message(count(parameters.batch_bytes)).times(4);
        let results = cost_of_message(count(parameters.client_kept_bytes)).times(2);
        Reserves {
            replica: new_view.times(2).plus(votes).plus(batches),
            client: requests.plus(waiting).plus(results),
        }
    }
}

/// The budget of one sender.
struct Budget {
    used: RateLimit,
    /// What is left of its last [`IDLE_GRANT`].
    granted: Span,
    /// The end of its penalty, in which it gets no spare time either.
    silenced_until: Instant,
    /// Notified of each bad signature.
    bad_signatures: watch::Sender<()>,
    /// Allows one piece of long work at a time.
    long_work: Arc<Semaphore>,
}

/// The budgets of all senders: at most two for each listed replica or client.
pub(crate) struct Budgets {
    platform: Arc<dyn Platform>,
    reserves: Mutex<Reserves>,
    by_source: Mutex<BTreeMap<MessageSource, Budget>>,
    /// Wakes one sender that waits, when the event loop becomes idle.
    idle: Notify,
    /// Allows one piece of work at a time on the spare thread.
    spare_thread: Arc<Semaphore>,
}

impl Budgets {
    pub(crate) fn new(
        platform: Arc<dyn Platform>,
        parameters: &Parameters,
        committee: Committee,
    ) -> Budgets {
        Budgets {
            platform,
            reserves: Mutex::new(Reserves::of(parameters, committee)),
            by_source: Default::default(),
            idle: Default::default(),
            spare_thread: Arc::new(Semaphore::new(1)),
        }
    }

    /// Adapts the reserves to the members and parameters of a new epoch.
    pub(crate) fn follow(&self, parameters: &Parameters, committee: Committee) {
        *self.reserves.lock() = Reserves::of(parameters, committee);
    }

    fn reserves(&self) -> Reserves {
        *self.reserves.lock()
    }

    /// Charges a sender for short work. Beyond its budget, that uses up its grant of idle time.
    pub(crate) fn charge(&self, source: MessageSource, cost: Span) {
        if self.excess(source).is_zero() || matches!(source, MessageSource::Relayed(_)) {
            self.charge_budget(source, cost);
        } else {
            self.with(source, |budget| budget.granted = budget.granted.minus(cost));
        }
    }

    /// Charges a sender for work that it began within its budget.
    pub(crate) fn charge_budget(&self, source: MessageSource, cost: Span) {
        let now = self.platform.now().instant;
        let cost = cost.times(regain_factor(source));
        self.with(source, |budget| budget.used.charge(now, cost));
    }

    /// Runs some work on this thread, and charges a sender for the CPU time.
    pub(crate) fn measure<T>(&self, source: MessageSource, work: impl FnOnce() -> T) -> T {
        let before = self.platform.cpu_time();
        let done = work();
        self.charge_budget(source, self.platform.cpu_time().minus(before));
        done
    }

    /// Time until a sender is within its budget again.
    pub(crate) fn excess(&self, source: MessageSource) -> Duration {
        let now = self.platform.now().instant;
        let reserve = self.reserve_of(source);
        let excess = self.with(source, |budget| budget.used.excess(now, reserve));
        excess.into()
    }

    /// What is left of a sender's penalty for a bad signature.
    pub(crate) fn penalty(&self, source: MessageSource) -> Span {
        let now = self.platform.now().instant;
        self.with(source, |budget| budget.silenced_until.since(now))
    }

    /// Waits until a sender may cause short work: within its budget, or in idle time.
    pub(crate) async fn wait_for_turn(&self, source: MessageSource) {
        loop {
            let excess = self.excess(source);
            if excess.is_zero() {
                return;
            }
            let penalty = self.penalty(source);
            if penalty > Span::ZERO {
                self.platform.sleep(penalty).await;
                continue;
            }
            if self.with(source, |budget| budget.granted > Span::ZERO) {
                return;
            }
            tokio::select! {
                biased;
                () = self.platform.sleep(excess.into()) => {}
                () = self.idle.notified() => {
                    self.with(source, |budget| budget.granted = IDLE_GRANT);
                }
            }
            self.platform.count_throttled(source.principal());
        }
    }

    /// Waits until a sender may cause long work. Returns a permit if the spare thread becomes free
    /// first, and `None` if the sender is within its budget.
    pub(crate) async fn wait_for_thread(
        &self,
        source: MessageSource,
    ) -> Option<OwnedSemaphorePermit> {
        let excess = self.excess(source);
        if excess.is_zero() {
            return None;
        }
        tokio::select! {
            biased;
            permit = Arc::clone(&self.spare_thread).acquire_owned() => permit.ok(),
            () = self.platform.sleep(excess.into()) => None,
        }
    }

    /// A permit for the spare thread, if nobody uses it or waits for it.
    pub(crate) fn try_spare_thread(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.spare_thread).try_acquire_owned().ok()
    }

    /// Lets the sender that has waited longest continue. Called when the event loop is idle.
    pub(crate) fn grant_idle_time(&self) {
        self.idle.notify_one();
    }

    /// Ends the connections of a sender after a bad signature, and charges the penalty.
    pub(crate) fn punish_bad_signature(&self, principal: Principal) {
        let now = self.platform.now().instant;
        let source = MessageSource::from(principal);
        let reserve = self.reserve_of(source);
        self.with(source, |budget| {
            let left = reserve.minus(budget.used.excess(now, Span::ZERO));
            budget.used.charge(now, left.plus(PENALTY));
            budget.silenced_until = now.plus(budget.used.excess(now, reserve));
            budget.bad_signatures.send_replace(());
        });
    }

    /// Notifies of the sender's next bad signature.
    pub(crate) fn bad_signatures(&self, principal: Principal) -> watch::Receiver<()> {
        self.with(principal.into(), |budget| budget.bad_signatures.subscribe())
    }

    /// Waits until no other long work of this sender runs. The returned permit ends with the new
    /// work.
    pub(crate) async fn long_work_permit(&self, source: MessageSource) -> OwnedSemaphorePermit {
        let long_work = self.with(source, |budget| Arc::clone(&budget.long_work));
        long_work.acquire_owned().await.expect("the semaphore is never closed")
    }

    /// Time in which a sender regains its full reserve.
    fn reserve_of(&self, source: MessageSource) -> Span {
        let reserve = match source {
            MessageSource::Peer(_) => self.reserves().replica,
            MessageSource::Relayed(_) | MessageSource::Client(_) | MessageSource::Streams(_) => {
                self.reserves().client
            }
        };
        reserve.times(regain_factor(source))
    }

    fn with<T>(&self, source: MessageSource, operation: impl FnOnce(&mut Budget) -> T) -> T {
        let budget = || Budget {
            used: RateLimit::default(),
            granted: Span::ZERO,
            silenced_until: Instant::default(),
            bad_signatures: watch::Sender::new(()),
            long_work: Arc::new(Semaphore::new(1)),
        };
        operation(self.by_source.lock().entry(source).or_insert_with(budget))
    }
}

/// Microseconds in which a sender regains one microsecond of CPU time.
fn regain_factor(source: MessageSource) -> u64 {
    match source {
        MessageSource::Peer(_) => REPLICA_SHARE,
        MessageSource::Relayed(_) | MessageSource::Client(_) | MessageSource::Streams(_) => {
            CLIENT_SHARE
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::types::{ClientId, ReplicaId, Timestamp};
    use quorate_replica::Now;
    use std::pin::pin;
    use std::task::{Context, Waker};

    const PEER: MessageSource = MessageSource::Peer(ReplicaId(1));
    const CLIENT: MessageSource = MessageSource::Client(ClientId(0));

    fn signed(bytes: usize, signatures: usize) -> Span {
        cost_of_message(bytes).plus(cost_of_signatures(signatures))
    }

    /// No time passes.
    struct Frozen;

    impl Platform for Frozen {
        fn now(&self) -> Now {
            Now { instant: Instant(0), wall: Timestamp(0) }
        }

        fn cpu_time(&self) -> Span {
            Span::ZERO
        }

        fn sleep(&self, _: Span) -> crate::Sleep {
            Box::pin(std::future::pending())
        }

        fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
            work();
        }
    }

    fn budgets() -> Budgets {
        let committee = Committee::new(4).expect("a valid size");
        Budgets::new(Arc::new(Frozen), &Parameters::default(), committee)
    }

    /// LI-3: a view change with relayed requests, and votes for a whole window.
    #[test]
    fn correct_replica_stays_within_its_budget() {
        let budgets = budgets();
        let certificates = 512 * 3;
        budgets.charge(PEER, signed(512 * 300, certificates));
        budgets.charge(PEER, signed(3 * 512 * 300, 512 + 3 * certificates));
        for _ in 0..2 * 512 {
            budgets.charge(PEER, signed(200, 1));
        }
        for _ in 0..8 {
            budgets.charge(PEER, signed(4 << 20, 1));
        }
        for _ in 0..256 * 64 {
            budgets.charge(PEER, cost_of_reading(200));
        }
        assert!(budgets.excess(PEER).is_zero());
    }

    /// LI-3: a window of requests, or as many bytes as a replica queues for a client.
    #[test]
    fn correct_client_stays_within_its_budget() {
        let budgets = budgets();
        for _ in 0..512 {
            budgets.charge(CLIENT, signed(300, 1));
        }
        for _ in 0..8 {
            budgets.charge(CLIENT, signed(2 << 20, 1));
        }
        budgets.charge(CLIENT, cost_of_message(4 << 20).times(2));
        assert!(budgets.excess(CLIENT).is_zero());
    }

    #[test]
    fn only_the_sender_over_its_budget_waits() {
        let budgets = budgets();
        budgets.charge(PEER, Span::seconds(100));
        assert!(budgets.excess(PEER) > Duration::from_secs(300));
        for other in
            [CLIENT, MessageSource::Relayed(ReplicaId(1)), MessageSource::Peer(ReplicaId(2))]
        {
            assert!(budgets.excess(other).is_zero(), "{other:?}");
        }
    }

    fn is_ready(wait: impl Future) -> bool {
        pin!(wait).poll(&mut Context::from_waker(Waker::noop())).is_ready()
    }

    /// LI-2
    #[test]
    fn sender_far_beyond_its_budget_goes_on_whenever_the_event_loop_is_idle() {
        let budgets = budgets();
        budgets.charge(CLIENT, Span::seconds(100));
        let excess = budgets.excess(CLIENT);
        for _ in 0..3 {
            assert!(!is_ready(budgets.wait_for_turn(CLIENT)));
            budgets.grant_idle_time();
            assert!(is_ready(budgets.wait_for_turn(CLIENT)));
            budgets.charge(CLIENT, cost_of_message(2 << 20));
        }
        assert_eq!(budgets.excess(CLIENT), excess, "idle time is free");
    }

    /// LI-2
    #[test]
    fn senders_beyond_their_budgets_share_one_thread() {
        let budgets = budgets();
        budgets.charge(CLIENT, Span::seconds(100));
        let in_use = budgets.try_spare_thread().expect("it is free");
        assert!(!is_ready(budgets.wait_for_thread(CLIENT)));
        assert!(is_ready(budgets.wait_for_thread(PEER)), "it is within its budget");
        drop(in_use);
        assert!(is_ready(budgets.wait_for_thread(CLIENT)));
    }

    /// LI-4
    #[test]
    fn idle_time_does_not_shorten_a_penalty() {
        let budgets = budgets();
        budgets.punish_bad_signature(Principal::Client(ClientId(0)));
        budgets.grant_idle_time();
        assert!(!is_ready(budgets.wait_for_turn(CLIENT)));
    }

    #[tokio::test]
    async fn bad_signature_ends_all_connections_of_its_sender_and_delays_the_next() {
        let budgets = budgets();
        let client = Principal::Client(ClientId(0));
        let mut connections = [budgets.bad_signatures(client), budgets.bad_signatures(client)];
        let others = budgets.bad_signatures(Principal::Replica(ReplicaId(1)));
        budgets.punish_bad_signature(client);
        for connection in &mut connections {
            connection.changed().await.expect("the budget exists");
        }
        assert!(!others.has_changed().expect("the budget exists"));
        let wait = budgets.excess(CLIENT);
        assert!(wait > Duration::from_secs(1) && wait <= Duration::from_secs(2), "{wait:?}");
        let next = budgets.bad_signatures(client);
        assert!(!next.has_changed().expect("the budget exists"), "the next connection may stay");
    }
}
