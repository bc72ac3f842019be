//! Limits the CPU time for connections whose peer has not shown yet who it is (LI-9).
//!
//! A stranger can make a listener sign handshakes, check chains of certificates, read single bytes
//! or parse HTTP, and then connect again. We put no price on each of these. We measure the CPU time
//! of the connection's task, and charge the only thing that we know about the peer: its address.
//!
//! - Each address has a small budget of its own, so a flood from elsewhere does not delay it.
//! - Beyond that, all addresses share one budget, in which they take turns.
//!
//! Nobody is refused for this, because honest peers may have an attacker's address, for example
//! behind a load balancer.

mod queue;

use crate::admission::rate_limit_time;
use crate::refusal::Counters;
use queue::Queue;
use quorate_core::sync::Mutex;
use quorate_core::types::{self, RateLimit, Span};
use rustix::time::{ClockId, clock_gettime};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::net::{IpAddr, Ipv6Addr};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::{Duration, Instant};

/// An address regains a two-hundredth of a core: about twenty handshakes a second.
const ADDRESS_SHARE: u64 = 200;

/// The common budget regains an eighth of a core, like that of a client.
const COMMON_SHARE: u64 = 8;

/// Each budget holds what it regains in this time.
const BURST: Span = Span::seconds(4);

/// Maximum number of remembered addresses.
const MAX_ADDRESSES: usize = 4_096;

/// The CPU time that the current thread has used.
pub fn thread_cpu_time() -> Span {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default().into()
}

/// The unit that limits count: an IPv4 address, or a /64 network of IPv6, which one customer has.
pub(crate) fn network_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V4(address) => IpAddr::V4(address),
        IpAddr::V6(address) => {
            let network = u128::from(address) & !u128::from(u64::MAX);
            IpAddr::V6(Ipv6Addr::from(network))
        }
    }
}

/// A token bucket of CPU time, which regains `1 / SHARE` of a core.
#[derive(Default)]
struct Budget<const SHARE: u64>(Mutex<RateLimit>);

impl<const SHARE: u64> Budget<SHARE> {
    fn charge(&self, now: types::Instant, cost: Span) {
        self.0.lock().charge(now, cost.times(SHARE));
    }

    fn refund(&self, cost: Span) {
        self.0.lock().refund(cost.times(SHARE));
    }

    /// The time until it has recovered, if it is used up.
    fn wait(&self, now: types::Instant) -> Option<Span> {
        Some(self.0.lock().excess(now, BURST)).filter(|excess| *excess > Span::ZERO)
    }
}

/// The budgets of one listener.
pub struct Strangers {
    addresses: BTreeMap<IpAddr, Arc<Address>>,
    common: Arc<Common>,
}

struct Address {
    network: IpAddr,
    budget: Budget<ADDRESS_SHARE>,
    /// Lets one connection at a time wait for the common budget, so that more gain nothing.
    queue: Queue,
}

struct Common {
    start: Instant,
    budget: Budget<COMMON_SHARE>,
    /// Held by the address that is next. The others get it in the order in which they came.
    turn: tokio::sync::Mutex<()>,
    on_throttled: Box<dyn Fn(IpAddr) + Send + Sync>,
    warnings: Counters,
}

impl Common {
    fn now(&self) -> types::Instant {
        rate_limit_time(self.start, Instant::now())
    }

    fn report(&self, address: IpAddr) {
        (self.on_throttled)(address);
        if let Some(suppressed) = self.warnings.count("throttled") {
            tracing::warn!(
                %address,
                suppressed,
                "throttling an address, because its connections take too much CPU time before \
                 they authenticate: block it, or let its applications reuse their connections"
            );
        }
    }
}

impl Default for Strangers {
    fn default() -> Strangers {
        Strangers::new(|_| ())
    }
}

impl Strangers {
    /// `on_throttled` is called whenever a connection has to wait. The log tells of that anyway.
    pub fn new(on_throttled: impl Fn(IpAddr) + Send + Sync + 'static) -> Strangers {
        let common = Common {
            start: Instant::now(),
            budget: Budget::default(),
            turn: tokio::sync::Mutex::default(),
            on_throttled: Box::new(on_throttled),
            warnings: Counters::default(),
        };
        Strangers { addresses: BTreeMap::new(), common: Arc::new(common) }
    }

    /// Notes a new connection.
    pub(crate) fn arrive(&mut self, from: IpAddr) -> Stranger {
        let network = network_of(from);
        // Whoever has this many addresses gains little if we forget one of them.
        if self.addresses.len() >= MAX_ADDRESSES && !self.addresses.contains_key(&network) {
            self.addresses.pop_first();
        }
        let address = self.addresses.entry(network).or_insert_with(|| {
            Arc::new(Address { network, budget: Budget::default(), queue: Queue::default() })
        });
        Stranger(Arc::new(Visit {
            address: Arc::clone(address),
            common: Arc::clone(&self.common),
            arrived: Instant::now(),
            paid: Mutex::default(),
            is_trusted: AtomicBool::new(false),
        }))
    }
}

/// The peer of one connection, which pays through its address until it is trusted.
#[derive(Clone)]
pub struct Stranger(Arc<Visit>);

struct Visit {
    address: Arc<Address>,
    common: Arc<Common>,
    arrived: Instant,
    paid: Mutex<Paid>,
    is_trusted: AtomicBool,
}

/// What each budget has paid for a connection.
#[derive(Default)]
struct Paid {
    by_address: Span,
    by_common: Span,
}

impl Stranger {
    /// Notes that the peer has shown that it may use the server. Its costs are refunded, so that
    /// any number of honest peers can connect from one address.
    pub fn trust(&self) {
        let Visit { address, common, paid, is_trusted, .. } = &*self.0;
        if !is_trusted.swap(true, Ordering::Relaxed) {
            let paid = paid.lock();
            address.budget.refund(paid.by_address);
            common.budget.refund(paid.by_common);
        }
    }

    /// Whether [`Stranger::trust`] was called.
    pub fn is_trusted(&self) -> bool {
        self.0.is_trusted.load(Ordering::Relaxed)
    }

    /// Runs work for this peer. Until the peer is trusted, each step waits for a budget, and is
    /// charged to it.
    pub async fn throttle<F: Future>(&self, work: F) -> F::Output {
        let mut work = pin!(work);
        while !self.is_trusted() {
            let step = poll_fn(|context| {
                let before = thread_cpu_time();
                let polled = work.as_mut().poll(context);
                if !self.is_trusted() {
                    self.charge(thread_cpu_time().minus(before));
                }
                Poll::Ready(polled)
            });
            if let Poll::Ready(output) = self.in_turn(step).await {
                return output;
            }
            woken().await;
        }
        work.await
    }

    /// Charges the peer's address for CPU time.
    pub fn charge(&self, cost: Span) {
        let Visit { address, common, paid, .. } = &*self.0;
        let now = common.now();
        let mut paid = paid.lock();
        if address.budget.wait(now).is_none() {
            address.budget.charge(now, cost);
            paid.by_address = paid.by_address.plus(cost);
        } else {
            common.budget.charge(now, cost);
            paid.by_common = paid.by_common.plus(cost);
        }
    }

    async fn in_turn<T>(&self, step: impl Future<Output = T>) -> T {
        let Visit { address, common, arrived, .. } = &*self.0;
        let now = common.now();
        if address.budget.wait(now).is_none() || common.budget.wait(now).is_none() {
            return step.await;
        }
        common.report(address.network);

        // The oldest connection goes first. If thousands of honest ones took turns, all of them
        // would miss their deadlines, and none would earn its refund.
        let _first_of_address = address.queue.wait(*arrived).await;
        let _turn = common.turn.lock().await;
        if let Some(wait) = common.budget.wait(common.now()) {
            tokio::time::sleep(wait.into()).await;
        }
        step.await
    }
}

/// Waits until this task is woken, by whatever has its waker already.
async fn woken() {
    let mut has_waited = false;
    poll_fn(
        |_| if std::mem::replace(&mut has_waited, true) { Poll::Ready(()) } else { Poll::Pending },
    )
    .await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::task::{Context, Waker};

    const ATTACKER: [u8; 4] = [192, 0, 2, 1];
    const OTHER: [u8; 4] = [192, 0, 2, 2];

    fn is_served_immediately(stranger: &Stranger) -> bool {
        let served = pin!(stranger.throttle(async {}));
        served.poll(&mut Context::from_waker(Waker::noop())).is_ready()
    }

    fn use_up_both_budgets(stranger: &Stranger) {
        stranger.charge(Span::seconds(1_000));
        stranger.charge(Span::seconds(1_000));
    }

    #[tokio::test]
    async fn flood_delays_only_the_strangers_of_its_own_address() {
        let mut strangers = Strangers::default();
        let trusted = strangers.arrive(ATTACKER.into());
        trusted.trust();
        use_up_both_budgets(&strangers.arrive(ATTACKER.into()));

        assert!(!is_served_immediately(&strangers.arrive(ATTACKER.into())));
        assert!(is_served_immediately(&strangers.arrive(OTHER.into())));
        assert!(is_served_immediately(&trusted));
    }

    #[tokio::test]
    async fn peer_that_authenticates_has_cost_its_address_nothing() {
        let mut strangers = Strangers::default();
        let honest = strangers.arrive(OTHER.into());
        use_up_both_budgets(&honest);
        honest.trust();
        assert!(is_served_immediately(&strangers.arrive(OTHER.into())));
    }
}
