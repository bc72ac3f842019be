//! Outgoing messages: an outbox for each peer, and for each connected process of a client.

use bytes::Bytes;
use quorate_core::sync::Mutex;
use quorate_core::types::{ClientId, ClientProcess, ProcessId, ReplicaId};
use quorate_core::wire;
use quorate_net::{Outbox, PeerConnections, Room};
use quorate_replica::{Outgoing, Remote, To};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::oneshot;

/// Maximum bytes in all outboxes of a client. Above it, the connection with the fullest one is closed.
const MAX_BYTES_PER_CLIENT: usize = 64 << 20;

/// Bytes that an outbox may hold without a check of [`MAX_BYTES_PER_CLIENT`], which visits all of them.
const UNCHECKED_BYTES: usize = 256 << 10;

/// The outboxes of one node.
#[derive(Default)]
pub(super) struct Outboxes {
    peers: PeerConnections,
    /// Replicas that get only messages to them alone, because they have left.
    excluded: Mutex<BTreeSet<ReplicaId>>,
    clients: Mutex<BTreeMap<ClientProcess, ClientOutbox>>,
    bytes_to_replicas: AtomicU64,
    bytes_to_clients: AtomicU64,
}

/// The outbox of one client's connection.
struct ClientOutbox {
    outbox: Arc<Outbox>,
    /// Ends the connection when dropped: a newer one replaces it, it reads too slowly, or the client was
    /// revoked.
    _connection: oneshot::Sender<()>,
}

impl Outboxes {
    /// Encodes and sends a message. Returns the number of sent bytes.
    pub(super) fn send(&self, message: Outgoing) -> usize {
        match message {
            Outgoing::Peer(to, epoch, message) => {
                let frame = Bytes::from(message.to_frame(epoch));
                let mut sent = 0;
                let excluded = self.excluded.lock();
                self.peers.for_each(|peer| {
                    let is_for_all = to == To::Everyone && !excluded.contains(&peer.to());
                    if is_for_all || to == To::Peer(peer.to()) {
                        sent += frame.len();
                        peer.outbox().push(frame.clone());
                    }
                });
                self.bytes_to_replicas.fetch_add(sent as u64, Ordering::Relaxed);
                sent
            }
            Outgoing::Client(to, message) => {
                let outbox = self.clients.lock().get(&to).map(|client| Arc::clone(&client.outbox));
                let Some(outbox) = outbox else { return 0 };
                let frame = Bytes::from(wire::encode(&message));
                let sent = frame.len();
                outbox.push(frame);
                if outbox.depth().1 > UNCHECKED_BYTES {
                    self.limit_bytes(to.client);
                }
                self.bytes_to_clients.fetch_add(sent as u64, Ordering::Relaxed);
                sent
            }
            Outgoing::Reserved(..) => unreachable!("the event loop keeps reservations"),
        }
    }

    /// Closes the connection of a client's slowest process if the client's outboxes are too full.
    fn limit_bytes(&self, client: ClientId) {
        let mut clients = self.clients.lock();
        let [first, last] =
            [0, u128::MAX].map(|id| ClientProcess { client, process: ProcessId(id) });
        let sizes = clients.range(first..=last).map(|(to, it)| (it.outbox.depth().1, *to));
        if sizes.clone().map(|(bytes, _)| bytes).sum::<usize>() > MAX_BYTES_PER_CLIENT
            && let Some((_, fullest)) = sizes.max()
        {
            clients.remove(&fullest);
        }
    }

    /// Sends these replicas only messages to them alone.
    pub(super) fn exclude(&self, replicas: impl Iterator<Item = ReplicaId>) {
        *self.excluded.lock() = replicas.collect();
    }

    pub(super) fn is_connected(&self, process: ClientProcess) -> bool {
        self.clients.lock().contains_key(&process)
    }

    /// Whether messages to this recipient pile up, because it reads too slowly.
    pub(super) fn is_busy(&self, to: Remote) -> bool {
        match to {
            Remote::Replica(id) => self.peers.to(id).is_some_and(|peer| peer.outbox().is_busy()),
            Remote::Client(id) => {
                self.clients.lock().get(&id).is_some_and(|client| client.outbox.is_busy())
            }
        }
    }

    /// The connections to the other replicas.
    pub(super) fn peers(&self) -> &PeerConnections {
        &self.peers
    }

    /// Opens the outbox of a process's new connection. It replaces the process's earlier connection,
    /// whose receiver then resolves.
    pub(super) fn open(&self, client: ClientProcess) -> (Arc<Outbox>, oneshot::Receiver<()>) {
        let outbox = Arc::new(Outbox::new(Room::CLIENT));
        let (connection, replaced) = oneshot::channel();
        let entry = ClientOutbox { outbox: Arc::clone(&outbox), _connection: connection };
        self.clients.lock().insert(client, entry);
        (outbox, replaced)
    }

    /// Ends all connections of a client.
    pub(super) fn disconnect(&self, client: ClientId) {
        self.clients.lock().retain(|process, _| process.client != client);
    }

    /// Removes the outbox of a closed connection, unless a newer connection replaced it.
    pub(super) fn close(&self, client: ClientProcess, outbox: &Arc<Outbox>) {
        let mut clients = self.clients.lock();
        if clients.get(&client).is_some_and(|current| Arc::ptr_eq(&current.outbox, outbox)) {
            clients.remove(&client);
        }
    }

    /// Bytes of frames sent to replicas and to clients since the start.
    pub(super) fn sent_bytes(&self) -> [(&'static str, u64); 2] {
        [
            ("replicas", self.bytes_to_replicas.load(Ordering::Relaxed)),
            ("clients", self.bytes_to_clients.load(Ordering::Relaxed)),
        ]
    }

    pub(super) fn connected_clients(&self) -> usize {
        self.clients.lock().len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::types::{Digest, Epoch, RequestNumber, Seq};
    use quorate_message::ToClient;

    fn process(id: u128) -> ClientProcess {
        ClientProcess { client: ClientId(0), process: ProcessId(id) }
    }

    /// K6
    #[test]
    fn processes_that_read_nothing_are_bounded_and_do_not_block_their_siblings() {
        let outboxes = Outboxes::default();
        let _connections: Vec<_> = (0..=20).map(|id| outboxes.open(process(id))).collect();
        let (number, epoch, operation) = (RequestNumber(1), Epoch::FIRST, Digest::default());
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
