//! A TCP relay that carries the connections from one replica or client to one replica, and applies
//! the faults that the test has set for their link.

use super::Condition;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};

const PACKET_BYTES: usize = 16 << 10;

/// Maximum packets in flight in one direction. Many packets wait out their delay at the same time,
/// so a delay hardly limits the throughput.
const PACKETS_IN_FLIGHT: usize = 256;

/// On a rate-limited link, a packet holds at most the bytes that the rate allows in this time, so
/// that data flows evenly instead of in bursts.
const PACKET_TIME: Duration = Duration::from_millis(50);

/// The pause after a failed `accept`, e.g. for lack of file descriptors.
const ACCEPT_RETRY: Duration = Duration::from_millis(50);

pub(super) struct Relay {
    pub(super) address: SocketAddr,
    route: watch::Sender<Route>,
}

#[derive(Clone, Copy)]
struct Route {
    target: SocketAddr,
    condition: Condition,
    /// Open connections close when this counter changes. If they watched `is_disconnected` instead,
    /// they could miss a disconnection that is healed right away.
    resets: u64,
}

struct Packet {
    bytes: Vec<u8>,
    arrives_at: Instant,
}

impl Relay {
    pub(super) fn open(target: &str, runtime: &Handle) -> io::Result<Arc<Relay>> {
        let _context = runtime.enter();
        let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
        listener.set_nonblocking(true)?;
        let address = listener.local_addr()?;
        let target = target.parse().map_err(io::Error::other)?;
        let route = Route { target, condition: Condition::default(), resets: 0 };
        let relay = Arc::new(Relay { address, route: watch::Sender::new(route) });
        runtime.spawn(Arc::clone(&relay).serve(TcpListener::from_std(listener)?));
        Ok(relay)
    }

    pub(super) fn condition(&self) -> Condition {
        self.route.borrow().condition
    }

    pub(super) fn change(&self, change: impl Fn(&mut Condition)) {
        self.route.send_modify(|route| {
            change(&mut route.condition);
            route.resets += u64::from(route.condition.is_disconnected);
        });
    }

    pub(super) fn redirect(&self, target: SocketAddr) {
        self.route.send_modify(|route| {
            route.target = target;
            route.resets += 1;
        });
    }

    async fn serve(self: Arc<Relay>, listener: TcpListener) {
        loop {
            let Ok((caller, _)) = listener.accept().await else {
                sleep(ACCEPT_RETRY).await;
                continue;
            };
            let Route { target, condition, resets } = *self.route.borrow();
            if condition.is_disconnected {
                continue;
            }
            let relay = Arc::clone(&self);
            tokio::spawn(async move {
                tokio::select! {
                    biased;
                    () = relay.wait_for(|route| route.resets != resets) => {}
                    _ = relay.carry(caller, target) => {}
                }
            });
        }
    }

    /// Carries one connection, until one end has closed it and its last bytes have arrived.
    async fn carry(&self, mut caller: TcpStream, target: SocketAddr) -> io::Result<()> {
        caller.set_nodelay(true)?;
        let (from_caller, to_caller) = caller.split();
        let (sent, outbound) = mpsc::channel(PACKETS_IN_FLIGHT);
        let sending = self.send(from_caller, sent);
        tokio::pin!(sending);
        // During a partition, callers time out and connect again. We drop a connection as soon as
        // its caller closes it, so that abandoned attempts don't pile up until the link heals.
        tokio::select! {
            biased;
            () = self.wait_until_passable() => {}
            () = &mut sending => return Ok(()),
        }

        let mut replica = TcpStream::connect(target).await?;
        replica.set_nodelay(true)?;
        let (from_replica, to_replica) = replica.split();
        let (answered, inbound) = mpsc::channel(PACKETS_IN_FLIGHT);
        let answering = self.send(from_replica, answered);
        tokio::select! {
            _ = async { tokio::join!(sending, self.deliver(outbound, to_replica)) } => {}
            _ = async { tokio::join!(answering, self.deliver(inbound, to_caller)) } => {}
        }
        Ok(())
    }

    /// Puts the bytes of one end on the link, at the link's rate.
    async fn send(&self, mut from: ReadHalf<'_>, packets: mpsc::Sender<Packet>) {
        let mut buffer = vec![0; PACKET_BYTES];
        while let Ok(count @ 1..) = from.read(&mut buffer).await {
            let mut rest = &buffer[..count];
            while !rest.is_empty() {
                let Condition { delay, bytes_per_second, .. } = self.condition();
                let mut size = rest.len();
                if let Some(rate) = bytes_per_second.map(|rate| rate.get() as f64) {
                    size = size.min((rate * PACKET_TIME.as_secs_f64()).ceil() as usize);
                    sleep(Duration::from_secs_f64(size as f64 / rate)).await;
                }
                let bytes = rest[..size].to_vec();
                rest = &rest[size..];
                // Sending cannot fail, because the receiver lives as long as this sender.
                let _ = packets.send(Packet { bytes, arrives_at: Instant::now() + delay }).await;
            }
        }
    }

    async fn deliver(&self, mut packets: mpsc::Receiver<Packet>, mut to: WriteHalf<'_>) {
        while let Some(Packet { bytes, arrives_at }) = packets.recv().await {
            // We skip the timer if the packet is already due, because even an expired timer may
            // wait for the next millisecond tick.
            if arrives_at > Instant::now() {
                sleep_until(arrives_at).await;
            }
            self.wait_until_passable().await;
            // We ignore write errors. If the receiving end is gone, the task for the opposite
            // direction will notice that and close the connection.
            let _ = to.write_all(&bytes).await;
        }
        // Returning closes the connection, which the other end must not notice during a partition.
        // So we wait until the link is healed.
        self.wait_until_passable().await;
    }

    async fn wait_until_passable(&self) {
        self.wait_for(|route| !route.condition.is_partitioned).await;
    }

    async fn wait_for(&self, condition: impl FnMut(&Route) -> bool) {
        self.route.subscribe().wait_for(condition).await.expect("this relay holds the sender");
    }
}
