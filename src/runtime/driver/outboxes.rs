//! Outgoing messages: an outbox for each peer, and for each connected process of a client.

use crate::QueueLimits;
use bytes::Bytes;
use quorate_core::sync::Mutex;
use quorate_core::types::{ClientId, ClientProcess, Epoch, ProcessId, ReplicaId};
use quorate_core::wire;
use quorate_link::{Capacity, Outbox};
use quorate_message::{ActiveEpoch, PeerMessage};
use quorate_replica::{Outgoing, Remote, To};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::oneshot;

/// An outbox may hold this fraction of its client's limit before we check that limit. The check
/// visits all outboxes of the client.
const UNCHECKED_DIVISOR: usize = 256;

/// The outboxes of one server.
pub struct Outboxes {
    process_room: Capacity,
    max_client_bytes: usize,
    /// The current epoch, whose version decides how messages are encoded (TR-6).
    epoch: Mutex<Option<Arc<ActiveEpoch>>>,
    peers: Mutex<BTreeMap<ReplicaId, Arc<Outbox>>>,
    /// Replicas that have left. They get the messages that are addressed to them, but no
    /// broadcasts.
    excluded: Mutex<BTreeSet<ReplicaId>>,
    clients: Mutex<BTreeMap<ClientProcess, ClientOutbox>>,
    bytes_to_replicas: AtomicU64,
    bytes_to_clients: AtomicU64,
}

/// The outbox of one client's connection.
struct ClientOutbox {
    outbox: Arc<Outbox>,
    /// Ends the connection when dropped: a newer one replaces it, it reads too slowly, or the
    /// client was revoked.
    _connection: oneshot::Sender<()>,
}

/// The outbox of a process, until its connection ends.
pub struct OpenOutbox<'a> {
    pub outbox: Arc<Outbox>,
    /// Resolves when the server ends the connection.
    pub ended: oneshot::Receiver<()>,
    process: ClientProcess,
    outboxes: &'a Outboxes,
}

impl Drop for OpenOutbox<'_> {
    fn drop(&mut self) {
        self.outboxes.close(self.process, &self.outbox);
    }
}

impl Outboxes {
    pub(crate) fn new(limits: &QueueLimits) -> Outboxes {
        Outboxes {
            process_room: limits.process_outbox,
            max_client_bytes: limits.client_outbox_bytes,
            epoch: Mutex::default(),
            peers: Mutex::default(),
            excluded: Mutex::default(),
            clients: Mutex::default(),
            bytes_to_replicas: AtomicU64::new(0),
            bytes_to_clients: AtomicU64::new(0),
        }
    }

    /// Encodes and sends a message. Returns the number of sent bytes.
    pub fn send(&self, message: Outgoing) -> usize {
        match message {
            Outgoing::Peer(to, epoch, message) => {
                let frame = Bytes::from(self.encode(&message, epoch));
                let mut sent = 0;
                let excluded = self.excluded.lock();
                for (peer, outbox) in self.peers.lock().iter() {
                    let is_for_all = to == To::Everyone && !excluded.contains(peer);
                    if is_for_all || to == To::Peer(*peer) {
                        sent += frame.len();
                        outbox.push(frame.clone(), message.priority());
                    }
                }
                self.bytes_to_replicas.fetch_add(sent as u64, Ordering::Relaxed);
                sent
            }
            Outgoing::Client(to, message) => {
                let outbox = self.clients.lock().get(&to).map(|client| Arc::clone(&client.outbox));
                let Some(outbox) = outbox else { return 0 };
                let frame = Bytes::from(wire::encode(&message));
                let sent = frame.len();
                outbox.push(frame, message.priority(sent));
                if outbox.depth().1 > self.max_client_bytes / UNCHECKED_DIVISOR {
                    self.limit_bytes(to.client);
                }
                self.bytes_to_clients.fetch_add(sent as u64, Ordering::Relaxed);
                sent
            }
            Outgoing::Reserved(..) => unreachable!("the event loop keeps reservations"),
        }
    }

    pub(crate) fn follow(&self, epoch: &Arc<ActiveEpoch>) {
        *self.epoch.lock() = Some(Arc::clone(epoch));
    }

    fn encode(&self, message: &PeerMessage, epoch: Epoch) -> Vec<u8> {
        let current = self.epoch.lock().clone();
        match current {
            Some(current) if current.number() == epoch => message.to_packed_frame(&current),
            // The message is not of the current epoch, so its recipients may still use an earlier
            // protocol version.
            _ => message.to_frame(epoch),
        }
    }

    /// Closes the connection of a client's slowest process if the client's outboxes are too full.
    fn limit_bytes(&self, client: ClientId) {
        let mut clients = self.clients.lock();
        let [first, last] =
            [0, u128::MAX].map(|id| ClientProcess { client, process: ProcessId(id) });
        let sizes = clients.range(first..=last).map(|(to, client)| (client.outbox.depth().1, *to));
        if sizes.clone().map(|(bytes, _)| bytes).sum::<usize>() > self.max_client_bytes
            && let Some((_, fullest)) = sizes.max()
        {
            clients.remove(&fullest);
        }
    }

    /// Leaves these replicas out of broadcasts. They still get messages that are addressed to them.
    pub(crate) fn exclude(&self, replicas: impl Iterator<Item = ReplicaId>) {
        *self.excluded.lock() = replicas.collect();
    }

    pub fn is_connected(&self, process: ClientProcess) -> bool {
        self.clients.lock().contains_key(&process)
    }

    /// Whether messages to this recipient pile up, because it reads too slowly.
    pub(crate) fn is_busy(&self, to: Remote) -> bool {
        match to {
            Remote::Replica(id) => self.peers.lock().get(&id).is_some_and(|peer| peer.is_busy()),
            Remote::Client(id) => {
                self.clients.lock().get(&id).is_some_and(|client| client.outbox.is_busy())
            }
        }
    }

    /// Sets the outboxes of the connections to the other replicas.
    pub fn set_peers(&self, peers: BTreeMap<ReplicaId, Arc<Outbox>>) {
        *self.peers.lock() = peers;
    }

    /// Opens the outbox of a process's new connection, and ends its earlier connection.
    pub fn open(&self, process: ClientProcess) -> OpenOutbox<'_> {
        let outbox = Arc::new(Outbox::new(self.process_room));
        let (connection, ended) = oneshot::channel();
        let entry = ClientOutbox { outbox: Arc::clone(&outbox), _connection: connection };
        self.clients.lock().insert(process, entry);
        OpenOutbox { outbox, ended, process, outboxes: self }
    }

    /// Ends all connections of a client.
    pub fn disconnect(&self, client: ClientId) {
        self.clients.lock().retain(|process, _| process.client != client);
    }

    /// Removes the outbox of a closed connection, unless a newer connection replaced it.
    fn close(&self, client: ClientProcess, outbox: &Arc<Outbox>) {
        let mut clients = self.clients.lock();
        if clients.get(&client).is_some_and(|current| Arc::ptr_eq(&current.outbox, outbox)) {
            clients.remove(&client);
        }
    }

    /// Bytes of frames sent to replicas and to clients since the start.
    pub fn sent_bytes(&self) -> [(&'static str, u64); 2] {
        [
            ("replicas", self.bytes_to_replicas.load(Ordering::Relaxed)),
            ("clients", self.bytes_to_clients.load(Ordering::Relaxed)),
        ]
    }

    pub fn connected_clients(&self) -> usize {
        self.clients.lock().len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::types::{Digest, RequestNumber, Seq};
    use quorate_message::ToClient;

    fn process(id: u128) -> ClientProcess {
        ClientProcess { client: ClientId(0), process: ProcessId(id) }
    }

    /// K6
    #[test]
    fn processes_that_read_nothing_are_bounded_and_do_not_block_their_siblings() {
        let outboxes = Outboxes::new(&QueueLimits::DEFAULT);
        let _connections: Vec<_> = (0..=20).map(|id| outboxes.open(process(id))).collect();
        let number = RequestNumber(1);
        let epoch = Epoch::FIRST;
        let operation = Digest::default();
        let result = vec![0; 4 << 20].into();
        let large = ToClient::ReadAnswer { number, epoch, operation, result, changed: Seq(0) };
        for id in 1..=20 {
            outboxes.send(Outgoing::Client(process(id), large.clone()));
        }
        let stuck = (1..=20).filter(|id| outboxes.is_busy(Remote::Client(process(*id))));
        assert_eq!(stuck.count(), 15, "the others are disconnected");
        assert!(outboxes.is_connected(process(0)) && !outboxes.is_busy(Remote::Client(process(0))));
    }
}
