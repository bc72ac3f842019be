//! The connections to the admin address.
//!
//! The address has no authentication, so every connection stays anonymous, and serves one request.

use hyper::body::Incoming;
use hyper::header::CONTENT_TYPE;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Response, StatusCode};
use hyper_util::rt::TokioIo;
use quorate_net::http_listener::{self, HttpLimits, MAX_HEAD_BYTES};
use quorate_net::strangers::Strangers;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;

const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// A request whose body is not read.
pub(super) type Request = hyper::Request<Incoming>;

/// Waits until we can listen at one of these addresses. Neither a missing network for monitoring,
/// nor whoever has taken the port, must keep a service from its real work.
pub async fn listen_patiently(addresses: &[SocketAddr], warn: fn(&str)) -> TcpListener {
    loop {
        let mut problem = String::new();
        for address in addresses {
            match TcpListener::bind(address).await {
                Ok(listener) => return listener,
                Err(error) => problem = format!("cannot serve metrics at {address} ({error})"),
            }
        }
        warn(&format!("{problem}: free that address, or choose another one; retrying"));
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Serves HTTP requests until the task is aborted, which closes all connections.
pub(super) async fn serve(
    listener: TcpListener,
    limits: HttpLimits,
    respond: impl Fn(&Request) -> Response<String> + Send + Sync + 'static,
) {
    let respond = Arc::new(respond);
    let serve_connection = |stream, _| {
        let respond = Arc::clone(&respond);
        let service = service_fn(move |request| {
            let response = respond(&request);
            async { Ok::<_, Infallible>(response) }
        });
        let mut http = http1::Builder::new();
        http.keep_alive(false).max_buf_size(MAX_HEAD_BYTES);
        http.serve_connection(TokioIo::new(stream), service)
    };
    http_listener::serve(listener, limits, Strangers::default(), serve_connection).await;
}

/// Serves only `/metrics`, for a process that is no replica.
pub async fn serve_metrics(
    listener: TcpListener,
    metrics: impl Fn() -> String + Send + Sync + 'static,
) {
    let respond = move |request: &Request| {
        let (status, text) = match request.uri().path() {
            "/metrics" => (StatusCode::OK, metrics()),
            _ => (StatusCode::NOT_FOUND, "the only page is /metrics\n".to_owned()),
        };
        let response =
            Response::builder().status(status).header(CONTENT_TYPE, "text/plain; version=0.0.4");
        response.body(text).expect("a valid status and header")
    };
    serve(listener, HttpLimits::DEFAULT, respond).await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    const NO_DEADLINE: Duration = Duration::from_secs(1 << 20);

    /// Size of a response that exceeds the buffers of any socket, in bytes.
    const LARGE: usize = 64 << 20;

    async fn start(limits: HttpLimits) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("it has one");
        let respond = |request: &Request| match request.uri().path() {
            "/large" => Response::new("l".repeat(LARGE)),
            _ => Response::new("small".to_owned()),
        };
        tokio::spawn(serve(listener, limits, respond));
        address
    }

    async fn connect(address: SocketAddr) -> TcpStream {
        TcpStream::connect(address).await.expect("the server listens")
    }

    async fn request(stream: &mut TcpStream, page: &str) {
        let request = format!("GET {page} HTTP/1.1\r\nHost: here\r\n\r\n");
        stream.write_all(request.as_bytes()).await.expect("the server reads");
    }

    async fn response(stream: &mut TcpStream) -> Vec<u8> {
        let mut response = Vec::new();
        // A connection that the server closed may end with an error.
        let _ = stream.read_to_end(&mut response).await;
        response
    }

    #[tokio::test]
    async fn closes_connection_after_one_response() {
        let address =
            start(HttpLimits { connections: 1, deadline: NO_DEADLINE, ..HttpLimits::DEFAULT })
                .await;
        let mut stream = connect(address).await;
        request(&mut stream, "/small").await;
        let response = String::from_utf8(response(&mut stream).await).expect("text");
        assert!(response.starts_with("HTTP/1.1 200") && response.ends_with("small"), "{response}");
    }

    /// X1
    #[tokio::test]
    async fn closes_connection_with_unfinished_request_at_the_deadline() {
        let deadline = Duration::from_millis(50);
        let address = start(HttpLimits { connections: 1, deadline, ..HttpLimits::DEFAULT }).await;
        let mut stream = connect(address).await;
        stream.write_all(b"GET /small HTT").await.expect("the server reads");
        assert!(response(&mut stream).await.is_empty());
    }

    /// X6
    #[tokio::test]
    async fn client_that_never_reads_cannot_keep_others_out() {
        let address =
            start(HttpLimits { connections: 1, deadline: NO_DEADLINE, ..HttpLimits::DEFAULT })
                .await;
        let mut idle = connect(address).await;
        request(&mut idle, "/large").await;
        idle.peek(&mut [0]).await.expect("the response has begun");
        let mut next = connect(address).await;
        request(&mut next, "/small").await;
        assert!(response(&mut next).await.ends_with(b"small"));
        assert!(response(&mut idle).await.len() < LARGE);
    }

    /// X1
    #[tokio::test]
    async fn new_connection_above_the_limit_closes_the_oldest() {
        let address =
            start(HttpLimits { connections: 3, deadline: NO_DEADLINE, ..HttpLimits::DEFAULT })
                .await;
        let mut waiting = Vec::new();
        for _ in 0..3 {
            let mut stream = connect(address).await;
            stream.write_all(b"GET /sma").await.expect("the server reads");
            waiting.push(stream);
        }
        let mut next = connect(address).await;
        request(&mut next, "/small").await;
        assert!(response(&mut next).await.ends_with(b"small"));
        let mut first = waiting.remove(0);
        assert!(response(&mut first).await.is_empty());
        let mut second = waiting.remove(0);
        second.write_all(b"ll HTTP/1.1\r\nHost: here\r\n\r\n").await.expect("the server reads");
        assert!(response(&mut second).await.ends_with(b"small"));
    }
}
