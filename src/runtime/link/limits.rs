//! Limits of connections.

use std::time::Duration;

/// Limits of one node's connections.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConnectionLimits {
    /// Maximum time from the TCP connection to the end of the handshake.
    pub handshake_timeout: Duration,
    /// Maximum concurrent handshakes.
    ///
    /// A further one evicts the oldest of the address with the most handshakes. Addresses without a
    /// known replica are evicted first.
    pub max_handshakes: usize,
    /// Maximum concurrent handshakes per address. A further one evicts the oldest of that address.
    pub max_handshakes_per_address: usize,
    /// Maximum connections of all clients. Replicas are not counted.
    pub max_client_connections: usize,
    /// Maximum connections per client. Each process needs one.
    pub max_connections_per_client: usize,
    /// Maximum new connections per second of one replica; bursts of four seconds' worth are
    /// allowed.
    pub max_replica_connections_per_second: u32,
    /// Maximum new connections per second of one client; bursts of four seconds' worth are allowed.
    pub max_client_connections_per_second: u32,
    /// Idle timeout of incoming connections of replicas, which send their status several times a
    /// second.
    pub replica_idle_timeout: Duration,
    /// Idle time after which TCP checks whether a client is still connected.
    pub client_keepalive: Duration,
    /// Maximum time to receive a frame or to write frames, plus one second per
    /// [`MIN_BYTES_PER_SECOND`] bytes.
    pub message_timeout: Duration,
}

/// Minimum transfer rate of a connection, in bytes per second.
pub const MIN_BYTES_PER_SECOND: usize = 32 << 10;

/// Minimum time between two reports that a large frame is arriving (TR-3).
pub const SENDING_INTERVAL: Duration = Duration::from_millis(50);

impl Default for ConnectionLimits {
    fn default() -> ConnectionLimits {
        ConnectionLimits {
            handshake_timeout: Duration::from_secs(5),
            max_handshakes: 256,
            max_handshakes_per_address: 64,
            max_client_connections: 1024,
            max_connections_per_client: 128,
            max_replica_connections_per_second: 10,
            max_client_connections_per_second: 128,
            replica_idle_timeout: Duration::from_secs(10),
            client_keepalive: Duration::from_secs(30),
            message_timeout: Duration::from_secs(10),
        }
    }
}

impl ConnectionLimits {
    /// Maximum time to transfer this many bytes.
    pub fn transfer_timeout(&self, bytes: usize) -> Duration {
        self.message_timeout + Duration::from_secs((bytes / MIN_BYTES_PER_SECOND) as u64)
    }
}
