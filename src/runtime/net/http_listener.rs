//! Accepts the connections of every HTTP server: a node's admin address, the gateway and the
//! console.
//!
//! A connection is anonymous until its server [trusts](Stranger::trust) it.
//!
//! - The address of an anonymous connection pays for its CPU time: see [`crate::strangers`].
//! - An anonymous connection is closed at a deadline, however slowly it sends or reads (X1, X6).
//! - At either limit, a new connection closes the oldest anonymous one, so idle ones keep nobody out.
//!   Those of addresses that flood the listener go first.
//! - A trusted connection is never closed here, because it may carry a watch. If all connections
//!   are trusted, new ones wait.
//!
//! The servers speak HTTP themselves, so that a client does not compile an HTTP server.

use crate::listener::Listener;
use crate::refusal::Counters;
use crate::strangers::{Stranger, Strangers};
use std::collections::VecDeque;
use std::pin::pin;
use std::time::Duration;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};

/// Maximum bytes of the head of an HTTP/1 request.
pub const MAX_HEAD_BYTES: usize = 64 << 10;

/// Pauses after a failed `accept`, whose usual cause is the limit of open files.
const MIN_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
pub struct HttpLimits {
    /// Maximum connections that are served. One more socket is open while it waits for its place.
    pub connections: usize,
    /// Maximum anonymous connections among those.
    pub anonymous: usize,
    /// Maximum duration of an anonymous connection.
    pub deadline: Duration,
}

impl HttpLimits {
    /// The default limits. Operators and their tools need far less than these allow.
    pub const DEFAULT: HttpLimits =
        HttpLimits { connections: 64, anonymous: usize::MAX, deadline: Duration::from_secs(10) };
}

/// Serves each connection in its own task. Dropping the future closes all connections.
pub async fn serve<L: Listener, F: Future + Send + 'static>(
    listener: L,
    limits: HttpLimits,
    mut strangers: Strangers,
    serve_connection: impl Fn(L::Stream, Stranger) -> F,
) {
    let mut tasks = JoinSet::new();
    // The anonymous connections, the oldest first.
    let mut anonymous: VecDeque<(AbortHandle, Stranger)> = VecDeque::new();
    let waits = Counters::default();
    loop {
        let (stream, stranger) = accept(&listener, &mut strangers).await;
        while tasks.try_join_next().is_some() {}
        anonymous.retain(|(task, stranger)| !task.is_finished() && !stranger.is_trusted());
        let is_full = tasks.len() >= limits.connections;
        let needs_place = is_full || anonymous.len() >= limits.anonymous;
        if needs_place && stranger.has_backlog() {
            continue;
        }
        if needs_place {
            let oldest_busy = anonymous.iter().position(|(_, other)| other.is_busy());
            if let Some((evicted, _)) = anonymous.remove(oldest_busy.unwrap_or(0)) {
                evicted.abort();
            } else if let Some(suppressed) = waits.count("connections") {
                tracing::warn!(
                    suppressed,
                    "a new connection waits, because {} are open: close unused ones, or raise the \
                     limit of open files",
                    limits.connections
                );
            }
        }
        if is_full {
            // An aborted task keeps its socket until it has ended.
            tasks.join_next().await;
        }
        let connection = serve_connection(stream, stranger.clone());
        let task = tasks.spawn(enforce_deadline(connection, limits.deadline, stranger.clone()));
        anonymous.push_back((task, stranger));
    }
}

async fn accept<L: Listener>(listener: &L, strangers: &mut Strangers) -> (L::Stream, Stranger) {
    let mut backoff = MIN_BACKOFF;
    loop {
        match strangers.accept(listener).await {
            Ok((stream, _, stranger)) => {
                L::disable_delay(&stream);
                return (stream, stranger);
            }
            Err(error) => tracing::warn!(%error, "cannot accept an HTTP connection"),
        }
        sleep(backoff).await;
        backoff = MAX_BACKOFF.min(2 * backoff);
    }
}

async fn enforce_deadline(connection: impl Future, deadline: Duration, stranger: Stranger) {
    let mut connection = pin!(stranger.throttle(connection));
    if timeout(deadline, &mut connection).await.is_err() && stranger.is_trusted() {
        connection.await;
    }
}

/// The node's admin listener has the tests with only anonymous connections.
#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::types::Span;
    use std::net::SocketAddr;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};

    const PASSWORD: u8 = 1;
    /// Makes the address of its sender busy.
    const EXPENSIVE: u8 = 2;
    const PATIENT: HttpLimits = HttpLimits { deadline: Duration::MAX, ..HttpLimits::DEFAULT };

    async fn start_echo(limits: HttpLimits) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("it has one");
        let echo = |mut stream: TcpStream, stranger: Stranger| async move {
            while let Ok(byte) = stream.read_u8().await {
                if byte == PASSWORD {
                    stranger.trust();
                }
                if byte == EXPENSIVE {
                    stranger.charge(Span::milliseconds(100));
                }
                let _ = stream.write_u8(byte).await;
            }
        };
        tokio::spawn(serve(listener, limits, Strangers::default(), echo));
        address
    }

    async fn echoes(stream: &mut TcpStream, byte: u8) -> bool {
        stream.write_u8(byte).await.is_ok() && stream.read_u8().await.is_ok()
    }

    async fn connect(address: SocketAddr, byte: u8) -> TcpStream {
        let mut stream = TcpStream::connect(address).await.expect("the server listens");
        assert!(echoes(&mut stream, byte).await);
        stream
    }

    #[tokio::test]
    async fn trusted_connection_outlives_the_deadline() {
        let address = start_echo(HttpLimits { deadline: Duration::from_secs(1), ..PATIENT }).await;
        let mut trusted = connect(address, PASSWORD).await;
        assert!(connect(address, 0).await.read_u8().await.is_err());
        assert!(echoes(&mut trusted, 0).await);
    }

    #[tokio::test]
    async fn anonymous_connections_have_a_limit_of_their_own() {
        let address = start_echo(HttpLimits { anonymous: 1, ..PATIENT }).await;
        let mut trusted = connect(address, PASSWORD).await;
        let mut older = connect(address, 0).await;
        let mut newer = connect(address, 0).await;
        assert!(older.read_u8().await.is_err());
        assert!(echoes(&mut trusted, 0).await && echoes(&mut newer, 0).await);
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn connection_of_a_busy_address_is_evicted_before_an_older_one() {
        let address = start_echo(HttpLimits { anonymous: 2, ..PATIENT }).await;
        let mut older = connect(address, 0).await;
        let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
        socket.bind(([127, 0, 0, 2], 0).into()).expect("a loopback address");
        let mut busy = socket.connect(address).await.expect("the server listens");
        assert!(echoes(&mut busy, EXPENSIVE).await);
        connect(address, 0).await;
        assert!(echoes(&mut older, 0).await);
        assert!(!echoes(&mut busy, 0).await);
    }

    #[tokio::test]
    async fn new_connection_evicts_only_anonymous_ones_and_otherwise_waits() {
        let address = start_echo(HttpLimits { connections: 2, ..PATIENT }).await;
        let mut oldest = connect(address, PASSWORD).await;
        let mut anonymous = connect(address, 0).await;
        let newest = connect(address, PASSWORD).await;
        assert!(!echoes(&mut anonymous, 0).await);

        let mut waiting = pin!(connect(address, 0));
        assert!(timeout(Duration::from_millis(100), &mut waiting).await.is_err());
        drop(newest);
        waiting.await;
        assert!(echoes(&mut oldest, 0).await);
    }
}
