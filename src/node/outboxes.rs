//! Outgoing messages: an outbox for each peer, and for each connected client.

use bytes::Bytes;
use quorate_core::sync::Mutex;
use quorate_core::types::{ClientId, ReplicaId};
use quorate_core::wire;
use quorate_net::{Outbox, Party, PeerConnections, Room};
use quorate_replica::{Outgoing, To};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::oneshot;

/// The outboxes of one node.
#[derive(Default)]
pub(super) struct Outboxes {
    peers: PeerConnections,
    /// Replicas that get only messages to them alone, because they have left.
    excluded: Mutex<BTreeSet<ReplicaId>>,
    clients: Mutex<BTreeMap<ClientId, ClientOutbox>>,
    bytes_to_replicas: AtomicU64,
    bytes_to_clients: AtomicU64,
}

/// The outbox of one client's connection.
struct ClientOutbox {
    outbox: Arc<Outbox>,
    /// Ends the connection when dropped: a newer one replaces it, or the client was revoked.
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
            Outgoing::Client(client, message) => {
                let outbox =
                    self.clients.lock().get(&client).map(|client| Arc::clone(&client.outbox));
                let Some(outbox) = outbox else { return 0 };
                let frame = Bytes::from(wire::encode(&message));
                let sent = frame.len();
                outbox.push(frame);
                self.bytes_to_clients.fetch_add(sent as u64, Ordering::Relaxed);
                sent
            }
            Outgoing::Reserved(..) => unreachable!("the event loop keeps reservations"),
        }
    }

    /// Sends these replicas only messages to them alone.
    pub(super) fn exclude(&self, replicas: impl Iterator<Item = ReplicaId>) {
        *self.excluded.lock() = replicas.collect();
    }

    /// Whether this client is connected.
    pub(super) fn has_client(&self, client: ClientId) -> bool {
        self.clients.lock().contains_key(&client)
    }

    /// Whether messages to this party pile up, because it reads too slowly.
    pub(super) fn is_busy(&self, party: Party) -> bool {
        match party {
            Party::Replica(id) => self.peers.to(id).is_some_and(|peer| peer.outbox().is_busy()),
            Party::Client(id) => {
                self.clients.lock().get(&id).is_some_and(|client| client.outbox.is_busy())
            }
        }
    }

    /// The connections to the other replicas.
    pub(super) fn peers(&self) -> &PeerConnections {
        &self.peers
    }

    /// Opens the outbox of a client's new connection. It replaces the client's earlier connection,
    /// whose receiver then resolves.
    pub(super) fn open(&self, client: ClientId) -> (Arc<Outbox>, oneshot::Receiver<()>) {
        let outbox = Arc::new(Outbox::new(Room::CLIENT));
        let (connection, replaced) = oneshot::channel();
        let entry = ClientOutbox { outbox: Arc::clone(&outbox), _connection: connection };
        self.clients.lock().insert(client, entry);
        (outbox, replaced)
    }

    /// Ends the connection of a client.
    pub(super) fn disconnect(&self, client: ClientId) {
        self.clients.lock().remove(&client);
    }

    /// Removes the outbox of a closed connection, unless a newer connection replaced it.
    pub(super) fn close(&self, client: ClientId, outbox: &Arc<Outbox>) {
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
