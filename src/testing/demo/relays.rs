//! A TCP relay for each pair of replicas, so that one can be cut off from the others while it runs.
//!
//! Clients connect to the replicas directly.

use crate::DemoError;
use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Maximum open connections of one relay. A replica needs one.
const MAX_CONNECTIONS: usize = 16;

#[derive(Default)]
pub(crate) struct Relays {
    isolated: watch::Sender<BTreeSet<u16>>,
}

impl Relays {
    /// Opens a relay between two replicas that leads to `target`, and returns its address.
    pub(crate) async fn open(&self, ends: [u16; 2], target: String) -> Result<String, DemoError> {
        let listener = TcpListener::bind("127.0.0.1:0").await.map_err(DemoError::Listen)?;
        let address = listener.local_addr().map_err(DemoError::Listen)?;
        tokio::spawn(serve(listener, ends, target, self.isolated.subscribe()));
        Ok(address.to_string())
    }

    /// Closes and refuses all connections between a replica and the others, or allows them again.
    pub(crate) fn set_isolated(&self, id: u16, is_isolated: bool) {
        self.isolated.send_if_modified(|isolated| {
            if is_isolated { isolated.insert(id) } else { isolated.remove(&id) }
        });
    }
}

async fn serve(
    listener: TcpListener,
    ends: [u16; 2],
    target: String,
    isolated: watch::Receiver<BTreeSet<u16>>,
) {
    let mut connections = JoinSet::new();
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(crate::POLL_INTERVAL).await;
            continue;
        };
        while connections.try_join_next().is_some() {}
        if connections.len() >= MAX_CONNECTIONS {
            continue;
        }
        let target = target.clone();
        let mut isolated = isolated.clone();
        connections.spawn(async move {
            tokio::select! {
                biased;
                _ = isolated.wait_for(|isolated| ends.iter().any(|id| isolated.contains(id))) => {}
                _ = forward(stream, &target) => {}
            }
        });
    }
}

/// Forwards all connections to a server that listens only on loopback.
pub(crate) async fn expose(listener: TcpListener, server: SocketAddr) {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                tokio::spawn(async move { forward(stream, &server.to_string()).await });
            }
            Err(_) => tokio::time::sleep(crate::POLL_INTERVAL).await,
        }
    }
}

/// Forwards bytes until either side closes.
async fn forward(mut near: TcpStream, target: &str) -> io::Result<u64> {
    let mut far = TcpStream::connect(target).await?;
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    let (mut from_near, mut to_near) = near.split();
    let (mut from_far, mut to_far) = far.split();
    tokio::select! {
        copied = tokio::io::copy(&mut from_near, &mut to_far) => copied,
        copied = tokio::io::copy(&mut from_far, &mut to_near) => copied,
    }
}
