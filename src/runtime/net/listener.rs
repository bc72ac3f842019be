//! What TCP and Unix sockets have in common for a server.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};

pub trait Listener {
    type Stream;

    /// The next connection, and the address that pays for it. Cancel-safe.
    fn next(&self) -> impl Future<Output = io::Result<(Self::Stream, SocketAddr)>> + Send;

    /// Makes a connection send each write immediately.
    fn disable_delay(_: &Self::Stream) {}
}

impl Listener for TcpListener {
    type Stream = TcpStream;

    async fn next(&self) -> io::Result<(TcpStream, SocketAddr)> {
        self.accept().await
    }

    fn disable_delay(stream: &TcpStream) {
        // Failure costs only speed.
        let _ = stream.set_nodelay(true);
    }
}

impl Listener for UnixListener {
    type Stream = UnixStream;

    /// All clients of a Unix socket are on this host, so the loopback address pays for them.
    async fn next(&self) -> io::Result<(UnixStream, SocketAddr)> {
        let (stream, _) = self.accept().await?;
        Ok((stream, (Ipv4Addr::LOCALHOST, 0).into()))
    }
}
