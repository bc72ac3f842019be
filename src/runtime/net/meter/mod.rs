//! TLS connections on which every record has a sender who pays for it (LI-8).
//!
//! The budgets of replicas and clients count frames. But a peer can keep the TLS library busy
//! without ever completing a frame: a session ticket of 18 bytes makes it derive a key, and returns
//! no data. So every TLS connection of Quorate is a [`MeteredTls`], which sees both sides of that
//! library:
//!
//! ```text
//! TCP -> MeteredSocket -> rustls -> MeteredTls -> frames or HTTP
//!        one record at              the data of
//!        a time                     that record
//! ```
//!
//! A record that is mostly data costs nothing here, because the layer above pays for that data. Any
//! other record is *waste*, and is charged to an [`Account`]. The meter does not know what was in
//! it, so it needs no list of tricks. And each record is judged alone, so no amount of valid
//! traffic buys any waste. An overdrawn account ends the connection.
//!
//! An outsider must not be able to spend a member's account. So a handshake has an account of its
//! own, and a record is charged only after rustls has accepted it. After the handshake, that means
//! that the peer's key has authenticated it.

mod account;
mod records;
mod socket;

pub use account::{Account, FloodError, RESERVE, SUSPENSION};

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, CommonState, ServerConfig};
use socket::MeteredSocket;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncBufRead, AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

/// An established TLS connection. Each read returns data of one record, or fails with a
/// [`FloodError`].
pub struct MeteredTls(TlsStream<MeteredSocket>);

impl MeteredTls {
    /// Performs the server's handshake. After a failure, the caller gets the socket back, so that
    /// it can wait until the alert has arrived.
    pub async fn accept(
        config: Arc<ServerConfig>,
        stream: TcpStream,
    ) -> Result<MeteredTls, (io::Error, TcpStream)> {
        match TlsAcceptor::from(config).accept(MeteredSocket::new(stream)).into_fallible().await {
            Ok(stream) => Ok(MeteredTls(stream.into())),
            Err((error, socket)) => Err((error, socket.into_stream())),
        }
    }

    /// Performs the client's handshake.
    pub async fn connect(
        config: Arc<ClientConfig>,
        name: ServerName<'static>,
        stream: TcpStream,
    ) -> io::Result<MeteredTls> {
        let stream = TlsConnector::from(config).connect(name, MeteredSocket::new(stream)).await?;
        Ok(MeteredTls(stream.into()))
    }

    /// What the handshake has established.
    pub fn session(&self) -> &CommonState {
        self.0.get_ref().1
    }

    /// Charges all further waste to this account, instead of that of the handshake.
    pub fn charge_to(&mut self, account: Account) {
        self.socket().charge_to(account);
    }

    fn socket(&mut self) -> &mut MeteredSocket {
        self.0.get_mut().0
    }
}

impl AsyncRead for MeteredTls {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // The stream's own `poll_read` would go on to the next record before we have counted the
        // data of this one.
        let data = match ready!(Pin::new(&mut self.0).poll_fill_buf(context)) {
            Ok(data) => data,
            Err(error) => return Poll::Ready(Err(self.socket().on_error(error))),
        };
        let length = data.len().min(buffer.remaining());
        buffer.put_slice(&data[..length]);
        Pin::new(&mut self.0).consume(length);
        self.socket().on_data(length);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for MeteredTls {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
