//! One connection, from its first byte until it is closed.

use super::access::{Caller, Peer, Security, ServeError};
use super::denial::AccessError;
use super::http2;
use super::socket::PrivateSocket;
use crate::Gateway;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use quorate_net::http_listener::{self, HttpLimits, MAX_HEAD_BYTES};
use quorate_net::listener::Listener;
use quorate_net::meter::{self, Account};
use quorate_net::strangers::{Stranger, Strangers};
use rustix::process::{Resource, getrlimit};
use std::convert::Infallible;
use std::error::Error;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream, UnixStream};
use tokio::time::{Instant, sleep_until};

/// Many applications may share a gateway, and each watch over HTTP/1 takes a connection.
const MAX_CONNECTIONS: u64 = 1 << 14;

/// Connections that have proved nothing yet. With fewer, a flood could evict an honest client in
/// the middle of its login. With more, they could exceed the memory that the guides plan.
const MAX_STRANGERS: usize = 1_024;

/// File descriptors that are left for everything else, such as the connections to the replicas.
const OTHER_FILES: u64 = 128;

/// Maximum time until the head of the next HTTP/1 request is complete. Patroni sends one every 10
/// seconds.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// The listener cuts an untrusted connection off after 10 seconds. An idle client or Prometheus
/// must not lose a request to that, so we ask them to leave before. A health check takes up to 5.
const STAY_OF_STRANGERS: Duration = Duration::from_millis(4_500);

/// Time between two checks whether a client still exists.
const PING_INTERVAL: Duration = Duration::from_secs(30);

/// Bytes that a client may send in a stream before the gateway has confirmed any.
const STREAM_WINDOW: u32 = 1 << 20;

/// Maximum streams of a connection. Clients of etcd open one for each request.
const MAX_STREAMS: u32 = 1 << 16;

/// The first byte of a TLS handshake. No HTTP request begins with it.
const TLS_HANDSHAKE: u8 = 0x16;

/// The task of a connection. The functions that return one are not `async` and never inlined, so HTTP/2
/// is compiled in this crate, and not in the unoptimised crate that polls [`Gateway::serve`].
type Serving = BoxFuture<'static, ()>;

/// What a request needs to know about its connection.
pub(crate) struct Connection {
    pub(crate) caller: Caller,
    /// The address at which the caller has reached the gateway.
    pub(crate) local: Endpoint,
}

pub(crate) enum Endpoint {
    Tcp(SocketAddr),
    /// A Unix socket, with its URL.
    Socket(String),
}

/// Limits the connections so that some file descriptors stay free. Without a free one, we could not
/// accept a new connection, and so could not evict a silent one in its favour.
fn limits() -> HttpLimits {
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let connections = (files - OTHER_FILES.min(files / 2)).min(MAX_CONNECTIONS) as usize;
    HttpLimits { connections, anonymous: MAX_STRANGERS, ..HttpLimits::DEFAULT }
}

/// Accounts for a connection even if the listener cancels its task.
struct OpenConnection<'a> {
    gateway: &'a Gateway,
    caller: &'a Caller,
    has_ended: bool,
}

impl<'a> OpenConnection<'a> {
    fn new(gateway: &'a Gateway, caller: &'a Caller) -> OpenConnection<'a> {
        gateway.0.metrics.connections.inc();
        OpenConnection { gateway, caller, has_ended: false }
    }

    fn end(mut self, outcome: Result<(), AccessError>) {
        self.has_ended = true;
        if let Err(denial) = outcome {
            self.gateway.log_denial(self.caller.address, &denial);
        }
    }
}

impl Drop for OpenConnection<'_> {
    fn drop(&mut self) {
        self.gateway.0.metrics.connections.dec();
        let read_limit = &self.caller.read_limit;
        if !self.has_ended && !read_limit.is_lifted() {
            let denial = if read_limit.is_used_up() {
                AccessError::TooManyRequests
            } else {
                AccessError::TooSlow
            };
            self.gateway.log_denial(self.caller.address, &denial);
        }
    }
}

impl Gateway {
    /// Serves clients until the future is dropped. Fails if the listener is open to other hosts,
    /// and `security` would let them in.
    pub async fn serve(&self, listener: TcpListener, security: Security) -> Result<(), ServeError> {
        security.require_for(listener.local_addr()?)?;
        self.listen(listener, |stream, stranger| {
            self.clone().serve_tcp(stream, stranger, security.clone())
        })
        .await;
        Ok(())
    }

    /// Like [`Gateway::serve`], on a Unix socket. Fails if `security` has TLS.
    pub async fn serve_socket(
        &self,
        socket: PrivateSocket,
        security: Security,
    ) -> Result<(), ServeError> {
        security.require_for_socket()?;
        let url = socket.url();
        let serve = |stream, stranger| {
            self.clone().serve_unix(stream, stranger, security.clone(), url.clone())
        };
        self.listen(socket.listener, serve).await;
        Ok(())
    }

    async fn listen<L: Listener>(
        &self,
        listener: L,
        serve: impl Fn(L::Stream, Stranger) -> Serving,
    ) {
        let gateway = self.clone();
        let strangers = Strangers::new(move |_| gateway.0.metrics.count_denial("throttled"));
        http_listener::serve(listener, limits(), strangers, serve).await;
    }

    #[inline(never)]
    fn serve_tcp(self, stream: TcpStream, stranger: Stranger, security: Security) -> Serving {
        Box::pin(async move {
            // An error means that the client is gone already.
            let (Ok(peer), Ok(local)) = (stream.peer_addr(), stream.local_addr()) else { return };
            let caller = Caller::new(Peer::Host(peer), security, self.0.cluster, stranger);
            let connection = Arc::new(Connection { caller, local: Endpoint::Tcp(local) });
            let open = OpenConnection::new(&self, &connection.caller);
            open.end(self.serve_stream(stream, &connection).await);
        })
    }

    #[inline(never)]
    fn serve_unix(
        self,
        stream: UnixStream,
        stranger: Stranger,
        security: Security,
        url: String,
    ) -> Serving {
        Box::pin(async move {
            let Ok(peer) = stream.peer_cred() else { return };
            let caller =
                Caller::new(Peer::LocalUser(peer.uid()), security, self.0.cluster, stranger);
            let connection = Arc::new(Connection { caller, local: Endpoint::Socket(url) });
            let open = OpenConnection::new(&self, &connection.caller);
            open.end(
                self.serve_http(stream, &connection, Instant::now() + STAY_OF_STRANGERS).await,
            );
        })
    }

    async fn serve_stream(
        &self,
        stream: TcpStream,
        connection: &Arc<Connection>,
    ) -> Result<(), AccessError> {
        let caller = &connection.caller;
        let leave_at = Instant::now() + STAY_OF_STRANGERS;
        let mut first = [0];
        // Load balancers and probes connect and hang up. That is not worth a line in the log.
        let Ok(1) = stream.peek(&mut first).await else { return Ok(()) };
        match (caller.needs_tls(), first == [TLS_HANDSHAKE]) {
            (false, false) => self.serve_http(stream, connection, leave_at).await,
            (false, true) => Err(AccessError::UnexpectedTls),
            (true, false) => Err(AccessError::MissingTls),
            (true, true) => {
                let mut stream =
                    caller.accept_tls(stream).await.map_err(AccessError::of_handshake)?;
                stream.charge_to(self.account_of(caller));
                self.serve_http(stream, connection, leave_at).await
            }
        }
    }

    /// Each connection has an account of its own, because honest callers may share an attacker's
    /// address.
    fn account_of(&self, caller: &Caller) -> Account {
        let gateway = self.clone();
        let address = caller.address;
        let stranger = caller.read_limit.stranger().clone();
        Account::new(move || {
            gateway.log_denial(address, &AccessError::Flood);
            // Each connection begins with a fresh reserve of work that it may waste. We charge that
            // reserve to a trusted caller, who could otherwise renew it by reconnecting.
            if stranger.is_trusted() {
                stranger.charge(meter::RESERVE);
            }
        })
    }

    async fn serve_http(
        &self,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        connection: &Arc<Connection>,
        leave_at: Instant,
    ) -> Result<(), AccessError> {
        let caller = &connection.caller;
        caller.on_connected();

        let gateway = self.clone();
        let peer = caller.address;
        let on_reset = move |code| gateway.log_denial(peer, &AccessError::StreamReset(code));
        let stream =
            TokioIo::new(http2::Inspected::new(stream, Arc::clone(&caller.read_limit), on_reset));

        let service =
            service_fn(|request| self.respond(connection, request).map(Ok::<_, Infallible>));
        let protocols = protocols();
        let mut serving = pin!(protocols.serve_connection(stream, service));
        let mut revocation = pin!(caller.revocation());
        let mut should_leave = pin!(should_leave(caller, leave_at));
        let mut is_leaving = false;
        loop {
            tokio::select! {
                biased;
                denial = &mut revocation => return Err(denial),
                () = &mut should_leave, if !is_leaving => {
                    is_leaving = true;
                    serving.as_mut().graceful_shutdown();
                }
                served = &mut serving => return served.or_else(|error| blame(&*error)),
            }
        }
    }
}

/// Waits until a caller that has proved nothing should move to a new connection.
async fn should_leave(caller: &Caller, leave_at: Instant) {
    tokio::select! {
        () = sleep_until(leave_at) => {}
        () = caller.read_limit.half_spent() => {}
    }
    if caller.read_limit.is_lifted() {
        std::future::pending().await
    }
}

fn protocols() -> auto::Builder<TokioExecutor> {
    let mut http = auto::Builder::new(TokioExecutor::new());
    http.http1()
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE_TIMEOUT)
        .max_buf_size(MAX_HEAD_BYTES);
    http.http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(PING_INTERVAL)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(4 * STREAM_WINDOW)
        .max_concurrent_streams(MAX_STREAMS)
        // A client may cancel all its calls at once.
        .max_pending_accept_reset_streams(Some(MAX_STREAMS as usize));
    http
}

/// Returns an error if we closed the connection because the client sent invalid HTTP. A connection
/// that was idle, or that the client or the network ended, is not the client's fault.
fn blame(error: &(dyn Error + 'static)) -> Result<(), AccessError> {
    let of_http = error.downcast_ref::<hyper::Error>();
    let of_http2 = error.source().and_then(|source| source.downcast_ref::<h2::Error>());
    match (of_http, of_http2) {
        (_, Some(error)) if error.is_library() => Err(AccessError::Http(error.to_string())),
        (Some(error), _) if error.is_parse() => Err(AccessError::Http(error.to_string())),
        _ => {
            tracing::debug!(%error, "a connection failed");
            Ok(())
        }
    }
}
