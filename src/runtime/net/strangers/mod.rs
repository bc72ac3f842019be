//! Limits the CPU time for connections whose peer has not shown yet who it is (LI-9).
//!
//! A stranger can make a listener sign handshakes, check chains of certificates, read single bytes
//! or parse HTTP, and then connect again. We put no price on each of these. We measure the CPU time
//! of the connection's task, and charge the only thing that we know about the peer: its address.
//!
//! | an address that has lately used | draws on | which regains |
//! | --- | --- | --- |
//! | little | the pool of quiet addresses | an eighth of a core |
//! | more than its share | the pool of busy addresses | another eighth |
//!
//! So a flood from a few addresses does not delay the others, and one from any number of them takes
//! a bounded share. In each pool, the addresses take turns. None is banned, because honest peers
//! may have an attacker's address, for example behind a load balancer.

mod queue;

use crate::admission::rate_limit_time;
use crate::listener::Listener;
use crate::refusal::Counters;
use queue::Queue;
use quorate_core::sync::Mutex;
use quorate_core::types::{self, RateLimit, Span};
use rustix::time::{ClockId, clock_gettime};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::{Duration, Instant};

/// A quiet address uses at most a two-hundredth of a core: about ten handshakes a second.
const ADDRESS_SHARE: u64 = 200;

/// Each pool regains an eighth of a core, like the budget of a client.
const POOL_SHARE: u64 = 8;

/// Each budget holds what it regains in this time.
const BURST: Span = Span::seconds(4);

/// Estimated CPU time to accept and close a connection, which happens outside its task.
const ARRIVAL_COST: Span = Span::microseconds(30);

/// A listener accepts 4,000 strangers a second. Further ones wait in the kernel, or are dropped
/// there: we cannot learn their addresses without paying for them.
const ARRIVAL_INTERVAL: Span = Span::microseconds(250);
const ARRIVAL_BURST: Span = Span::milliseconds(500);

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
        let mut used = self.0.lock();
        used.charge(now, cost.times(SHARE));
        // Otherwise the debt of a flood would outlast it by hours.
        let forgiven = used.excess(now, BURST.times(2));
        used.refund(forgiven);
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
    /// Lets one connection at a time wait for a pool, so that more gain nothing.
    queue: Queue,
}

#[derive(Default)]
struct SharedBudget {
    budget: Budget<POOL_SHARE>,
    /// Held by the address that is next. The others get it in the order in which they came.
    turn: tokio::sync::Mutex<()>,
}

struct Common {
    start: Instant,
    arrivals: Mutex<RateLimit>,
    quiet: SharedBudget,
    busy: SharedBudget,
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
                 they authenticate: if this goes on and they are not your own clients, block it"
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
    /// `on_throttled` is called whenever a busy address is held up. The log tells of that anyway.
    pub fn new(on_throttled: impl Fn(IpAddr) + Send + Sync + 'static) -> Strangers {
        let common = Common {
            start: Instant::now(),
            arrivals: Mutex::default(),
            quiet: SharedBudget::default(),
            busy: SharedBudget::default(),
            on_throttled: Box::new(on_throttled),
            warnings: Counters::default(),
        };
        Strangers { addresses: BTreeMap::new(), common: Arc::new(common) }
    }

    /// Accepts the next connection, at a limited rate. Cancel-safe.
    pub(crate) async fn accept<L: Listener>(
        &mut self,
        listener: &L,
    ) -> io::Result<(L::Stream, SocketAddr, Stranger)> {
        let pause = self.common.arrivals.lock().excess(self.common.now(), ARRIVAL_BURST);
        if pause > Span::ZERO {
            tokio::time::sleep(pause.into()).await;
        }
        let (stream, from) = listener.next().await?;
        self.common.arrivals.lock().charge(self.common.now(), ARRIVAL_INTERVAL);
        let stranger = self.arrive(from.ip());
        // The pools do not pay for this, or arrivals alone could use them up.
        stranger.0.address.budget.charge(self.common.now(), ARRIVAL_COST);
        if pause > Span::ZERO && stranger.is_busy() {
            self.common.report(stranger.0.address.network);
        }
        Ok((stream, from, stranger))
    }

    /// Begins to account for a new connection from this address.
    pub fn arrive(&mut self, from: IpAddr) -> Stranger {
        let network = network_of(from);
        // We clear a full table. If we forgot only one address, two addresses could keep each other
        // out of the table.
        if self.addresses.len() >= MAX_ADDRESSES {
            self.addresses.clear();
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

/// What each pool has paid for a connection.
#[derive(Default)]
struct Paid {
    quiet: Span,
    busy: Span,
}

impl Stranger {
    /// Notes that the peer has shown that it may use the server. Its costs are refunded, so that
    /// any number of honest peers can connect from one address.
    pub fn trust(&self) {
        self.trust_and_refund(Span(u64::MAX));
    }

    /// Like [`Stranger::trust`], for a peer that may still be hostile.
    pub(crate) fn trust_and_refund(&self, at_most: Span) {
        let Visit { address, common, paid, is_trusted, .. } = &*self.0;
        if is_trusted.swap(true, Ordering::Relaxed) {
            return;
        }
        let paid = paid.lock();
        let quiet = paid.quiet.min(at_most);
        let busy = paid.busy.min(at_most.minus(quiet));
        address.budget.refund(ARRIVAL_COST.plus(quiet).plus(busy));
        common.quiet.budget.refund(quiet);
        common.busy.budget.refund(busy);
        common.arrivals.lock().refund(ARRIVAL_INTERVAL);
    }

    /// Whether the peer's address has lately used more than its share. Its connections wait, and so
    /// fill a listener. They must be evicted first, or they would push out those of others.
    pub(crate) fn is_busy(&self) -> bool {
        self.0.address.budget.wait(self.0.common.now()).is_some()
    }

    /// Whether other connections of the peer's address wait for their turn. A full listener must
    /// then drop the new one. If it evicted the oldest, which is being served, none would finish.
    pub(crate) fn has_backlog(&self) -> bool {
        self.0.address.queue.is_taken()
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
        // We charge the address first, so that the pool of quiet addresses does not pay for one
        // long step.
        address.budget.charge(now, cost);
        if self.is_busy() {
            common.busy.budget.charge(now, cost);
            paid.busy = paid.busy.plus(cost);
        } else {
            common.quiet.budget.charge(now, cost);
            paid.quiet = paid.quiet.plus(cost);
        }
    }

    async fn in_turn<T>(&self, step: impl Future<Output = T>) -> T {
        let Visit { address, common, arrived, .. } = &*self.0;
        let pool = || if self.is_busy() { &common.busy } else { &common.quiet };
        if pool().budget.wait(common.now()).is_none() {
            return step.await;
        }
        if self.is_busy() {
            common.report(address.network);
        }

        // The oldest connection goes first. If thousands of honest ones took turns, all of them
        // would miss their deadlines, and none would earn its refund.
        let _first_of_address = address.queue.wait(*arrived).await;
        let pool = pool();
        let _turn = pool.turn.lock().await;
        if let Some(wait) = pool.budget.wait(common.now()) {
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
    use tokio::net::{TcpListener, TcpStream};

    const ATTACKER: [u8; 4] = [192, 0, 2, 1];
    const OTHER: [u8; 4] = [192, 0, 2, 2];

    fn is_served_immediately(stranger: &Stranger) -> bool {
        let served = pin!(stranger.throttle(async {}));
        served.poll(&mut Context::from_waker(Waker::noop())).is_ready()
    }

    /// Makes the address busy, and uses up the budget of that pool.
    fn flood(stranger: &Stranger) {
        stranger.charge(Span::seconds(1_000));
    }

    #[tokio::test]
    async fn many_quiet_addresses_share_one_budget_and_are_not_named() {
        let mut strangers = Strangers::new(|address| panic!("{address} is named"));
        for host in 0..=u8::MAX {
            strangers.arrive([198, 51, 100, host].into()).charge(Span::milliseconds(10));
        }
        assert!(!is_served_immediately(&strangers.arrive(OTHER.into())));
    }

    #[tokio::test]
    async fn flood_delays_only_the_strangers_of_its_own_address() {
        let mut strangers = Strangers::default();
        let trusted = strangers.arrive(ATTACKER.into());
        trusted.trust();
        flood(&strangers.arrive(ATTACKER.into()));

        assert!(!is_served_immediately(&strangers.arrive(ATTACKER.into())));
        assert!(is_served_immediately(&strangers.arrive(OTHER.into())));
        assert!(is_served_immediately(&trusted));
    }

    #[tokio::test]
    async fn listener_pauses_after_a_burst_of_arrivals() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let _waiting = TcpStream::connect(listener.local_addr().expect("it has one")).await;
        let mut strangers = Strangers::default();
        let common = Arc::clone(&strangers.common);
        let pause = ARRIVAL_INTERVAL.times(400);
        common.arrivals.lock().charge(common.now(), ARRIVAL_BURST.plus(pause));
        strangers.accept(&listener).await.expect("a connection");
        assert!(common.start.elapsed() >= pause.into());
    }

    #[tokio::test]
    async fn peer_that_authenticates_has_cost_its_address_nothing() {
        let mut strangers = Strangers::default();
        let honest = strangers.arrive(OTHER.into());
        flood(&honest);
        honest.trust();
        assert!(is_served_immediately(&strangers.arrive(OTHER.into())));
    }
}
