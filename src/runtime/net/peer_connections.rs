//! The connections of a node to the replicas, which follow changes of the members.

use super::{Capacity, Endpoint, FrameSink, Listed, PeerConnection, Principal};
use quorate_core::crypto::PublicKey;
use quorate_core::sync::RwLock;
use quorate_core::types::ReplicaId;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::task::JoinSet;

/// One connection to each replica of the directory.
#[derive(Default)]
pub struct PeerConnections {
    running: RwLock<BTreeMap<ReplicaId, Running>>,
    was_connected: Arc<AtomicBool>,
}

/// A connection with the task that keeps it connected.
struct Running {
    tls_key: PublicKey,
    connection: Arc<PeerConnection>,
    /// Ends when this is dropped.
    _task: JoinSet<()>,
}

impl PeerConnections {
    /// Connects to the new replicas of the endpoint's directory, and disconnects from those that it
    /// does not list any more. See [`PeerConnection::run`]. A replica with another address stays
    /// connected: that address may be an older one.
    pub fn update_from_directory(&self, endpoint: &Endpoint, recipient: Option<&FrameSink>) {
        let mut listed = endpoint.directory().replicas();
        if let Principal::Replica(own) = endpoint.principal() {
            listed.remove(&own);
        }
        let room = match endpoint.principal() {
            Principal::Replica(_) => Capacity::DISCONNECTED,
            Principal::Client(_) => Capacity::UNSENT_REQUESTS,
        };
        let mut peers = self.running.write();
        let key_of = |id: &ReplicaId| listed.get(id).map(|listed| listed.tls_key);
        peers.retain(|id, running| key_of(id) == Some(running.tls_key));
        for (id, Listed { tls_key, .. }) in listed {
            peers.entry(id).or_insert_with(|| {
                let connection =
                    Arc::new(PeerConnection::new(id, room, Arc::clone(&self.was_connected)));
                let task = Arc::clone(&connection);
                let endpoint = endpoint.clone();
                let recipient = recipient.cloned();
                let mut running = JoinSet::new();
                running.spawn(async move { task.run(&endpoint, recipient).await });
                Running { tls_key, connection, _task: running }
            });
        }
    }

    /// Whether any peer was ever connected, even a removed one. Before that, nothing was sent.
    pub fn were_connected(&self) -> bool {
        self.was_connected.load(Ordering::SeqCst)
    }

    /// Calls a function with each connection.
    pub fn for_each(&self, mut call: impl FnMut(&PeerConnection)) {
        for running in self.running.read().values() {
            call(&running.connection);
        }
    }

    /// All connections, in the order of the replicas.
    pub fn all(&self) -> Vec<Arc<PeerConnection>> {
        self.running.read().values().map(|running| Arc::clone(&running.connection)).collect()
    }

    /// The connection to a replica.
    pub fn to(&self, replica: ReplicaId) -> Option<Arc<PeerConnection>> {
        self.running.read().get(&replica).map(|running| Arc::clone(&running.connection))
    }

    /// Peer connections without tasks, for tests that need no sockets.
    #[cfg(any(test, feature = "testing"))]
    pub fn idle(replicas: impl IntoIterator<Item = ReplicaId>) -> PeerConnections {
        let peers = PeerConnections::default();
        let running = |id| {
            let connection = Arc::new(PeerConnection::new(
                id,
                Capacity::UNSENT_REQUESTS,
                Arc::clone(&peers.was_connected),
            ));
            (id, Running { tls_key: PublicKey([0; 32]), connection, _task: JoinSet::new() })
        };
        let running = replicas.into_iter().map(running).collect();
        PeerConnections { running: RwLock::new(running), ..peers }
    }
}
