//! Connects a process to the simulated network: feeds its connections, and empties its outboxes.

use super::hostile::is_deaf;
use super::network::Packet;
use super::process::Thread;
use super::{Host, World};
use bytes::Bytes;
use quorate_core::types::{Instant, Principal, Span};
use quorate_core::wire;
use quorate_driver::{Platform, ReceiveError, Server};
use quorate_link::Outbox;
use quorate_replica::Remote;
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

/// Unread bytes from which the lossy network drops frames. Connections have a window instead.
const MAX_UNREAD_BYTES: usize = 256 << 10;

/// The replica's end of an incoming connection.
#[derive(Default)]
pub(super) struct Socket {
    unread: VecDeque<Bytes>,
    pub(super) unread_bytes: usize,
    is_closed: bool,
    /// The way back to a client.
    outbox: Option<Arc<Outbox>>,
}

/// A bad signature silences its sender at least this long (LI-4).
const MIN_PENALTY: Span = Span::seconds(1);

/// Until when a server must not admit each sender.
pub(super) struct Penalties {
    clock: Arc<dyn Platform>,
    until: RefCell<BTreeMap<Principal, Instant>>,
}

impl Penalties {
    pub(super) fn new(clock: Arc<dyn Platform>) -> Penalties {
        Penalties { clock, until: RefCell::default() }
    }

    fn is_silenced(&self, sender: Principal) -> bool {
        self.until.borrow().get(&sender).is_some_and(|until| self.clock.now().instant < *until)
    }
}

/// The world wakes the task when it changes the socket.
async fn read(socket: &RefCell<Socket>) -> Result<Bytes, ReceiveError> {
    poll_fn(|_| {
        let mut socket = socket.borrow_mut();
        match socket.unread.pop_front() {
            Some(frame) => {
                socket.unread_bytes -= frame.len();
                Poll::Ready(Ok(frame))
            }
            None if socket.is_closed => Poll::Ready(Err(ReceiveError::Shutdown)),
            None => Poll::Pending,
        }
    })
    .await
}

async fn serve(
    server: Arc<Server>,
    from: Remote,
    socket: Rc<RefCell<Socket>>,
    penalties: Rc<Penalties>,
) {
    let receive_all = async |principal| -> Result<Infallible, ReceiveError> {
        loop {
            let frame = read(&socket).await?;
            server.admit(principal).await;
            assert!(!penalties.is_silenced(principal), "{principal} pays no penalty (LI-4)");
            server.receive(from, frame).await?;
        }
    };
    let connection = |principal| server.supervise(principal, receive_all(principal));
    match from {
        Remote::Replica(id) => _ = connection(Principal::Replica(id)).await,
        Remote::Client(process) => {
            let mut open = server.outboxes().open(process);
            socket.borrow_mut().outbox = Some(Arc::clone(&open.outbox));
            tokio::select! {
                biased;
                _ = &mut open.ended => {}
                _ = connection(Principal::Client(process.client)) => {}
            }
        }
    }
}

impl World {
    /// Passes a frame to the sender's connection. The first frame opens one.
    pub(super) fn receive_frame(&mut self, from: Remote, to: Host, frame: Bytes) {
        let Some(process) = &mut self.nodes[to].running else { return };
        if process.sockets.get(&from).is_none_or(|socket| socket.borrow().is_closed) {
            let socket = Rc::default();
            process.sockets.insert(from, Rc::clone(&socket));
            process.executor.spawn(
                Thread::Connection(from),
                serve(process.server.clone(), from, socket, process.penalties.clone()),
            );
        }
        let mut socket = process.sockets[&from].borrow_mut();
        if self.plan.tcp.is_some() || socket.unread_bytes < MAX_UNREAD_BYTES {
            if let Remote::Client(client) = from {
                process.arrivals.note(client, frame.clone());
            }
            self.messages += 1;
            socket.unread_bytes += frame.len();
            socket.unread.push_back(frame);
        }
        drop(socket);
        process.executor.wake(Thread::Connection(from));
        self.run_process(to);
        // Queues grow most while no step ends.
        if self.messages.is_multiple_of(64) {
            self.check_queues(to);
        }
    }

    pub(super) fn expect_penalty(&self, host: Host, sender: Principal) {
        if let Some(process) = &self.nodes[host].running {
            process
                .penalties
                .until
                .borrow_mut()
                .insert(sender, self.now_of(host).instant.plus(MIN_PENALTY));
        }
    }

    /// Ends an incoming connection after its unread frames.
    pub(super) fn close_socket(&mut self, from: Remote, to: Host) {
        let Some(process) = &self.nodes[to].running else { return };
        let Some(socket) = process.sockets.get(&from) else { return };
        socket.borrow_mut().is_closed = true;
        process.executor.wake(Thread::Connection(from));
        self.wake_at(to, self.now);
    }

    /// Gives a process an outbox for each replica that it knows.
    pub(super) fn connect_peers(&mut self, host: Host) {
        let mut known = self.nodes[host].contacts.clone();
        known.extend(self.replicas().filter(|_| !self.plan.may_change_members()));
        // Actors admit replicas that no host runs.
        known.retain(|id| usize::from(id.0) < self.nodes.len());
        known.remove(&self.nodes[host].id);
        let Some(process) = &mut self.nodes[host].running else { return };
        process.peers.retain(|id, _| known.contains(id));
        for id in known {
            process.peers.entry(id).or_insert_with(|| Arc::new(Outbox::new(self.plan.peer_outbox)));
        }
        process.server.outboxes().set_peers(process.peers.clone());
    }

    /// Sends the waiting frames that the network has room for, but at most `max`.
    pub(super) fn flush_outboxes(&mut self, host: Host, max: usize) {
        let Some(process) = self.nodes[host].running.as_ref().filter(|_| !self.is_paused(host))
        else {
            return;
        };
        let mut frames = Vec::new();
        let mut take = |to, outbox: &Outbox| {
            while outbox.depth().0 > 0 && self.can_write(host, to) {
                frames.extend(outbox.try_take().into_iter().map(|piece| (to, piece)));
                if self.plan.tcp.is_some() {
                    break;
                }
            }
        };
        for (to, outbox) in &process.peers {
            take(Remote::Replica(*to), outbox);
        }
        for (to, socket) in process.sockets.iter().filter(|(to, _)| !is_deaf(**to)) {
            if let Some(outbox) = &socket.borrow().outbox {
                take(*to, outbox);
            }
        }
        // All recipients of a message share its frame, which is decoded only once.
        let mut packets = BTreeMap::new();
        for (to, piece) in frames.into_iter().take(max) {
            let path = (Remote::Replica(self.nodes[host].id), to);
            match (&self.plan.tcp, piece.is_last()) {
                (None, false) => {}
                (None, true) => self.send_frame(host, to, piece.frame, &mut packets),
                (Some(_), false) => self.write_piece(path, piece.range.len()),
                (Some(_), true) => {
                    self.set_written_ahead(path, piece.range.start);
                    self.send_frame(host, to, piece.frame, &mut packets);
                    self.set_written_ahead(path, 0);
                }
            }
        }
    }

    fn send_frame(
        &mut self,
        from: Host,
        to: Remote,
        frame: Bytes,
        packets: &mut BTreeMap<*const u8, Rc<Packet>>,
    ) {
        match to {
            Remote::Replica(to) => {
                let packet =
                    packets.entry(frame.as_ptr()).or_insert_with(|| self.open_frame(from, frame));
                self.send_to_peer(from, to, packet);
            }
            Remote::Client(to) => {
                let message = wire::decode(&frame, wire::MAX_BYTES).expect("a valid message");
                self.send_to_client(from, to, message);
            }
        }
    }

    /// Shows the checker the contents of all queues of a process.
    pub(super) fn check_queues(&mut self, host: Host) {
        let id = self.nodes[host].id;
        let limits = &self.plan.limits;
        let Some(process) = &self.nodes[host].running else { return };
        self.checker.inspect_component(id, &*process.server);
        self.checker.check_inbox(id, &process.server.inbox_sizes(), limits);
        self.checker.check_waiting_answers(id, &process.server.waiting_answers(), limits);
        for sizes in process.peers.values().flat_map(|outbox| outbox.sizes()) {
            self.checker.check_queue(id, "outbox of a peer", &sizes, self.plan.peer_outbox);
        }
        let of_clients = process.sockets.iter().filter_map(|(to, socket)| match to {
            Remote::Client(to) if process.server.outboxes().is_connected(*to) => {
                Some((*to, socket.borrow().outbox.as_ref()?.sizes()))
            }
            _ => None,
        });
        self.checker.check_client_outboxes(id, &Vec::from_iter(of_clients), limits);
    }
}
