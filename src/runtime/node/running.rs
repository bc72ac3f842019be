//! A running node, and what its event loop publishes.

use crate::NodeError;
use crate::report::PartyUsage;
use crate::shared_keys::SharedKeys;
use quorate_core::sync::Mutex;
use quorate_driver::Server;
use quorate_net::node_status::{EvidenceRecord, NodeStatus};
use quorate_replica::Input;
use quorate_state::RawService;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::net::TcpSocket;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;

/// After this time, a stopped node assumes that another server has taken its address.
const MAX_INHERITED_TIME: Duration = Duration::from_secs(2);

/// A running node. Dropping it stops the node without waiting for the result; [`Node::stop`]
/// waits.
pub struct Node {
    pub(crate) address: SocketAddr,
    pub(crate) admin: SocketAddr,
    pub(crate) published: Arc<Published>,
    pub(crate) server: Arc<Server>,
    pub(crate) service: Arc<dyn RawService>,
    /// Receives the result of the event loop. None after it was received.
    pub(crate) ended: Option<oneshot::Receiver<Result<(), NodeError>>>,
    pub(crate) tasks: JoinSet<()>,
    /// Resolves when the listen address is free.
    pub(crate) closed: Pin<Box<dyn Future<Output = ()> + Send + Sync>>,
}

quorate_core::debug_as_name!(Node);

impl Node {
    /// Listen address for replicas and clients.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Listen address for operators.
    pub fn admin_address(&self) -> SocketAddr {
        self.admin
    }

    /// The latest status. While the replica handles messages, it is less than a second old.
    pub fn status(&self) -> Arc<NodeStatus> {
        self.published.status()
    }

    /// Waits, without a time limit, until the status meets a condition.
    pub async fn wait_for(
        &self,
        mut condition: impl FnMut(&NodeStatus) -> bool,
    ) -> Arc<NodeStatus> {
        let mut statuses = self.published.status.subscribe();
        let found = statuses.wait_for(|snapshot| condition(&snapshot.status)).await;
        Arc::clone(&found.expect("this node holds the sender").status)
    }

    /// Waits until the node fails, and returns the error. Afterwards, call [`Node::stop`] to free
    /// its resources.
    pub async fn ended(&mut self) -> NodeError {
        let Some(ended) = &mut self.ended else { return NodeError::Bug };
        let error = tokio::select! {
            ended = &mut *ended => match ended {
                Ok(Err(error)) => error,
                Ok(Ok(())) | Err(_) => NodeError::Bug,
            },
            // The tasks run as long as the node. If one ends, the node is better restarted than run
            // without it.
            Some(_) = self.tasks.join_next() => match ended.try_recv() {
                Ok(Err(error)) => error,
                Ok(Ok(())) | Err(_) => return NodeError::of_panic(&*self.service),
            },
        };
        self.ended = None;
        error
    }

    /// Lets another replica take over if this one is the primary, so that [`Node::stop`] does not
    /// pause writes. Waits for at most one view-change timeout. From now on, this replica declines
    /// its turns.
    pub async fn hand_over(&self) {
        self.server.put_input(Input::HandOver);
        let timeout = Duration::from_millis(self.status().view_change_timeout_ms);
        let has_successor = |status: &NodeStatus| status.active && !status.is_primary();
        // Without a quorum, no replica can take over.
        let _ = tokio::time::timeout(timeout, self.wait_for(has_successor)).await;
    }

    /// Stops the node in order. It handles the messages that have arrived, writes its log and
    /// passes the answers to the connections. Then its addresses are free.
    pub async fn stop(mut self) -> Result<(), NodeError> {
        // A query runs on a thread of its own, so the event loop does not notice its panic.
        let has_lost_task = self.tasks.try_join_next().is_some();
        self.server.close();
        let result = match self.ended.take() {
            Some(ended) => ended.await.unwrap_or(Err(NodeError::Bug)),
            None => Ok(()),
        };
        let result = match self.service.panic_report() {
            Some(_) if has_lost_task => Err(NodeError::of_panic(&*self.service)),
            _ => result,
        };
        self.tasks.shutdown().await;
        self.closed.as_mut().await;
        for address in [self.address, self.admin] {
            let _ = tokio::time::timeout(MAX_INHERITED_TIME, wait_until_free(address)).await;
        }
        result
    }
}

/// A child that another thread is starting holds copies of all sockets until its `exec`.
async fn wait_until_free(address: SocketAddr) {
    let bind = || {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket.set_reuseaddr(true)?;
        socket.bind(address)
    };
    while bind().is_err_and(|error| error.kind() == std::io::ErrorKind::AddrInUse) {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.server.close();
    }
}

/// A status with the time of its publication.
#[derive(Clone)]
struct StatusSnapshot {
    status: Arc<NodeStatus>,
    at: Instant,
}

impl StatusSnapshot {
    fn now(status: NodeStatus) -> StatusSnapshot {
        StatusSnapshot { status: Arc::new(status), at: Instant::now() }
    }
}

/// The status and evidence that the event loop publishes for other threads.
pub(crate) struct Published {
    status: watch::Sender<StatusSnapshot>,
    evidence: Mutex<Arc<Vec<EvidenceRecord>>>,
    /// What each party uses of its quota. A client learns only the number of its own party.
    pub(crate) party_usage: Mutex<PartyUsage>,
    /// What the incoming connections add to the next status.
    pub(crate) shared_keys: Mutex<SharedKeys>,
}

impl Published {
    pub(crate) fn new(
        status: NodeStatus,
        evidence: Vec<EvidenceRecord>,
        shared_keys: Mutex<SharedKeys>,
    ) -> Published {
        let status = watch::Sender::new(StatusSnapshot::now(status));
        let evidence = Mutex::new(Arc::new(evidence));
        Published { status, evidence, party_usage: Mutex::default(), shared_keys }
    }

    /// The latest status, with its times moved forward to now.
    pub(crate) fn status(&self) -> Arc<NodeStatus> {
        let StatusSnapshot { status, at } = self.status.borrow().clone();
        let elapsed = u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX);
        Arc::new(status.after(elapsed))
    }

    pub(crate) fn set_status(&self, status: NodeStatus) {
        self.status.send_replace(StatusSnapshot::now(status));
    }

    pub(crate) fn evidence(&self) -> Arc<Vec<EvidenceRecord>> {
        Arc::clone(&self.evidence.lock())
    }

    pub(crate) fn set_evidence(&self, evidence: Vec<EvidenceRecord>) {
        *self.evidence.lock() = Arc::new(evidence);
    }
}
