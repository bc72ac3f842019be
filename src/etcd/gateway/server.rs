//! Connections, and the way from a request to its method.

use super::api::etcdserverpb::auth_server::{self, AuthServer};
use super::api::etcdserverpb::cluster_server::{self, ClusterServer};
use super::api::etcdserverpb::kv_server::{self, KvServer};
use super::api::etcdserverpb::lease_server::{self, LeaseServer};
use super::api::etcdserverpb::maintenance_server::{self, MaintenanceServer};
use super::api::etcdserverpb::watch_server::{self, WatchServer};
use super::api::health::health_server::{self, HealthServer};
use super::api::v3electionpb::election_server::{self, ElectionServer};
use super::api::v3lockpb::lock_server::{self, LockServer};
use super::maintenance::Condition;
use super::{ETCD_VERSION, Gateway, api, json, receipts, stalls};
use http::{Method, Request, Response, StatusCode, Uri, Version, header};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use quorate_net::host::is_allowed_host;
use quorate_net::http_listener::{self, HttpLimits, MAX_HEAD_BYTES, Trust};
use rustix::process::{Resource, getrlimit};
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use serde::Serialize;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::Instant;
use tokio_rustls::TlsAcceptor;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service};
use tonic::{Code, Status};

/// Many applications may share a gateway, and each watch over HTTP/1 takes a connection.
const MAX_CONNECTIONS: u64 = 1 << 14;

/// File descriptors that are left for everything else, such as the connections to the replicas.
const OTHER_FILES: u64 = 128;

/// Maximum time until the head of the next HTTP/1 request is complete. Patroni sends one every 10
/// seconds.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Time between two checks whether a client still exists.
const PING_INTERVAL: Duration = Duration::from_secs(30);

/// Bytes that a client may send or receive in a stream before the other side has confirmed any.
const STREAM_WINDOW: u32 = 1 << 20;

/// Maximum streams of a connection. Clients of etcd open one for each request.
const MAX_STREAMS: u32 = 1 << 16;

/// How connections are protected.
#[derive(Clone)]
pub enum Security {
    /// Not at all. Every local user acts with the gateway's key.
    Plain,
    /// With TLS: each client needs a certificate.
    Tls(TlsAcceptor),
}

/// Why a gateway cannot serve.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// The address is open to other hosts.
    #[error(
        "{0} can be reached from other hosts, and each could act with the gateway's key: listen on \
         127.0.0.1, or require certificates of clients with --tls-cert, --tls-key and --tls-client-ca"
    )]
    Exposed(SocketAddr),
    /// The address of the listener is unknown.
    #[error("cannot listen: {0}")]
    Listen(#[from] std::io::Error),
    /// A key or certificate cannot be used.
    #[error("cannot use the certificate or key in {file}: {reason}")]
    Certificate { file: String, reason: String },
}

/// The address that a client has used, with its scheme.
#[derive(Clone)]
pub(super) struct Authority(pub(super) String);

impl Security {
    /// Reads the gateway's certificate and key, and the authority that signs the certificates of
    /// clients. All files are in PEM format.
    pub fn load(certificate: &Path, key: &Path, client_ca: &Path) -> Result<Security, ServeError> {
        let invalid = |file: &Path, reason: &dyn std::fmt::Display| {
            let file = file.display().to_string();
            let reason = reason.to_string();
            ServeError::Certificate { file, reason }
        };
        let certificates = |file: &Path| {
            let read: Vec<CertificateDer<'static>> = CertificateDer::pem_file_iter(file)
                .and_then(Iterator::collect)
                .map_err(|error| invalid(file, &error))?;
            if read.is_empty() { Err(invalid(file, &"no certificate")) } else { Ok(read) }
        };
        let mut authorities = RootCertStore::empty();
        for authority in certificates(client_ca)? {
            authorities.add(authority).map_err(|error| invalid(client_ca, &error))?;
        }
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let verifier =
            WebPkiClientVerifier::builder_with_provider(authorities.into(), Arc::clone(&provider))
                .build()
                .map_err(|error| invalid(client_ca, &error))?;
        let secret = PrivateKeyDer::from_pem_file(key).map_err(|error| invalid(key, &error))?;
        let chain = certificates(certificate)?;
        let mut config = rustls::ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(|error| invalid(certificate, &error))?
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain, secret)
            .map_err(|error| invalid(certificate, &error))?;
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(Security::Tls(TlsAcceptor::from(Arc::new(config))))
    }

    /// Refuses an address that is open to other hosts without TLS.
    pub fn require_for(&self, address: SocketAddr) -> Result<(), ServeError> {
        match self {
            Security::Plain if !address.ip().is_loopback() => Err(ServeError::Exposed(address)),
            Security::Plain | Security::Tls(_) => Ok(()),
        }
    }

    fn scheme(&self) -> &'static str {
        match self {
            Security::Plain => "http",
            Security::Tls(_) => "https",
        }
    }
}

/// Accounts for a connection even if the listener cancels its task.
struct OpenConnection<'a> {
    gateway: &'a Gateway,
    is_in_handshake: bool,
}

impl OpenConnection<'_> {
    fn new(gateway: &Gateway) -> OpenConnection<'_> {
        gateway.0.metrics.connections.inc();
        OpenConnection { gateway, is_in_handshake: false }
    }
}

impl Drop for OpenConnection<'_> {
    fn drop(&mut self) {
        self.gateway.0.metrics.connections.dec();
        if self.is_in_handshake {
            tracing::warn!("refused a connection: the TLS handshake took too long");
        }
    }
}

#[derive(Serialize)]
struct HealthPage<'a> {
    /// As in etcd, the string `true` or `false`.
    health: String,
    reason: &'a str,
}

#[derive(Serialize)]
struct VersionPage {
    etcdserver: &'static str,
    etcdcluster: &'static str,
    storage: &'static str,
}

/// Without a free descriptor, a new connection could not evict a silent one.
fn limits() -> HttpLimits {
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let connections = (files - OTHER_FILES.min(files / 2)).min(MAX_CONNECTIONS) as usize;
    HttpLimits { connections, ..HttpLimits::DEFAULT }
}

impl Gateway {
    /// Serves clients until the future is dropped. Without TLS, the listener must be on loopback.
    pub async fn serve(&self, listener: TcpListener, security: Security) -> Result<(), ServeError> {
        security.require_for(listener.local_addr()?)?;
        let serve_connection = |stream, trust| self.box_connection(stream, trust, security.clone());
        http_listener::serve(listener, limits(), serve_connection).await;
        Ok(())
    }

    /// This is not `async` and never inlined, so HTTP/2 is compiled in this crate, and not in the
    /// unoptimised crate that polls [`Gateway::serve`].
    #[inline(never)]
    fn box_connection(
        &self,
        stream: TcpStream,
        trust: Trust,
        security: Security,
    ) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(self.clone().serve_connection(stream, trust, security))
    }

    async fn serve_connection(self, stream: TcpStream, trust: Trust, security: Security) {
        let scheme = security.scheme();
        let mut open = OpenConnection::new(&self);
        let Security::Tls(acceptor) = security else {
            // Every local user may use the gateway, so only a silent connection stays anonymous.
            if stream.peek(&mut [0]).await.is_ok() {
                trust.grant();
                self.serve_http(stream, scheme).await;
            }
            return;
        };
        open.is_in_handshake = true;
        let handshake = acceptor.accept(stream).await;
        open.is_in_handshake = false;
        match handshake {
            Ok(stream) => {
                trust.grant();
                self.serve_http(stream, scheme).await;
            }
            Err(error) => tracing::warn!(%error, "refused a connection"),
        }
    }

    async fn serve_http(
        &self,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        scheme: &'static str,
    ) {
        let gateway = self.clone();
        let service = service_fn(move |request| {
            let gateway = gateway.clone();
            async move { Ok::<_, Infallible>(gateway.respond(scheme, request).await) }
        });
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
        if let Err(error) = http.serve_connection(TokioIo::new(stream), service).await {
            tracing::debug!(%error, "a connection failed");
        }
    }

    /// Answers a request of HTTP: a method of gRPC, the same with JSON, or a page for operators.
    async fn respond(&self, scheme: &str, request: Request<Incoming>) -> Response<Body> {
        let path = request.uri().path().to_owned();
        if self.may_be_from_web_page(scheme, &request) {
            let why = "requests of web pages are refused: send no Origin header, and use an IP \
                       address, localhost, or a host name given with --advertise\n";
            return refusal(StatusCode::FORBIDDEN, why);
        }
        match *request.method() {
            Method::GET | Method::HEAD => return self.page(request.uri().clone()).await,
            // The only method that may have an effect: browsers always send its origin.
            Method::POST => {}
            _ => return refusal(StatusCode::METHOD_NOT_ALLOWED, "method not allowed: use POST\n"),
        }
        let host = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
        let authority = request.uri().authority().map(|authority| authority.as_str()).or(host);
        let authority = authority.map(|authority| Authority(format!("{scheme}://{authority}")));
        let mut request = request.map(Body::new);
        if let Some(authority) = authority {
            request.extensions_mut().insert(authority);
        }
        if json::is_etcd_path(&path) {
            return json::respond(self, request).await;
        }
        if path.starts_with(receipts::PREFIX) {
            return Box::pin(receipts::respond(self, request)).await;
        }
        match refusal_unless_grpc(&request) {
            Some(refusal) => refusal,
            None => self.dispatch(request).await,
        }
    }

    /// Whether a browser names the page that sends a request, or a page may have pointed its own
    /// host name to this address (DNS rebinding). That needs plain HTTP/1: browsers use HTTP/2 only
    /// with TLS, where the certificate must match the name.
    fn may_be_from_web_page(&self, scheme: &str, request: &Request<Incoming>) -> bool {
        let has_known_host = || {
            let urls = self.0.options.advertise.iter().filter_map(|url| url.parse::<Uri>().ok());
            let hosts: Vec<String> = urls.filter_map(|url| url.host().map(str::to_owned)).collect();
            is_allowed_host(request.headers(), &hosts)
        };
        let can_be_rebound = scheme == "http" && request.version() < Version::HTTP_2;
        request.headers().contains_key(header::ORIGIN) || (can_be_rebound && !has_known_host())
    }

    /// Why a health check fails; empty if it succeeds. As in etcd, only `/health` reports a full
    /// store.
    async fn health_problem(&self, uri: &Uri) -> &'static str {
        // Restarting the gateway does not repair the cluster.
        if uri.path() == "/livez" {
            return "";
        }
        let is_excluded =
            uri.query().unwrap_or("").split('&').any(|part| part == "exclude=NOSPACE");
        match self.condition().await {
            Condition::Unavailable => {
                "the cluster executes no requests: 'quorate status' names the cause"
            }
            Condition::Stalled => stalls::ADVICE,
            Condition::Full if uri.path() == "/health" && !is_excluded => "ALARM NOSPACE",
            Condition::Full | Condition::Healthy => "",
        }
    }

    async fn page(&self, uri: Uri) -> Response<Body> {
        let (status, content, text) = match uri.path() {
            "/health" | "/livez" | "/readyz" => {
                let reason = self.health_problem(&uri).await;
                let is_healthy = reason.is_empty();
                let health = HealthPage { health: is_healthy.to_string(), reason };
                let status =
                    if is_healthy { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
                (status, "application/json", json::to_text(&health))
            }
            "/version" => {
                let version = VersionPage {
                    etcdserver: ETCD_VERSION,
                    etcdcluster: "3.7.0",
                    storage: "3.7.0",
                };
                (StatusCode::OK, "application/json", json::to_text(&version))
            }
            "/metrics" => {
                self.0.metrics.mirror_bytes.set(self.0.mirror.bytes() as i64);
                self.0.metrics.has_quorum.set(self.0.quorum.is_present().into());
                self.0.metrics.watches_stalled.set(self.0.feeds.stalls.is_stalled().into());
                let text = self.0.metrics.text();
                (StatusCode::OK, "text/plain; version=0.0.4", text)
            }
            _ => (StatusCode::NOT_FOUND, "text/plain", "not found\n".to_owned()),
        };
        let mut response = Response::new(Body::new(text));
        *response.status_mut() = status;
        let content = header::HeaderValue::from_static(content);
        response.headers_mut().insert(header::CONTENT_TYPE, content);
        response
    }

    /// Answers a call of gRPC, and counts it.
    pub(super) async fn dispatch(&self, request: Request<Body>) -> Response<Body> {
        let path = request.uri().path().to_owned();
        let began = Instant::now();
        let answer = self.call_until_outage(request).await;
        self.0.metrics.count(&path, answer.headers(), began.elapsed());
        answer
    }

    /// Passes a call of gRPC to its method.
    pub(super) async fn call_method(&self, request: Request<Body>) -> Response<Body> {
        let path = request.uri().path().to_owned();
        let gateway = self.clone();
        let answer = match path.split('/').nth(1).unwrap_or_default() {
            kv_server::SERVICE_NAME => {
                KvServer::new(gateway)
                    .max_decoding_message_size(self.max_request_bytes())
                    .call(request)
                    .await
            }
            watch_server::SERVICE_NAME => WatchServer::new(gateway).call(request).await,
            lease_server::SERVICE_NAME => LeaseServer::new(gateway).call(request).await,
            cluster_server::SERVICE_NAME => ClusterServer::new(gateway).call(request).await,
            maintenance_server::SERVICE_NAME => MaintenanceServer::new(gateway).call(request).await,
            auth_server::SERVICE_NAME => AuthServer::new(gateway).call(request).await,
            lock_server::SERVICE_NAME => LockServer::new(gateway).call(request).await,
            election_server::SERVICE_NAME => ElectionServer::new(gateway).call(request).await,
            health_server::SERVICE_NAME => HealthServer::new(gateway).call(request).await,
            "grpc.reflection.v1.ServerReflection" => match reflection().build_v1() {
                Ok(mut reflection) => reflection.call(request).await,
                Err(error) => Ok(Status::internal(error.to_string()).into_http()),
            },
            "grpc.reflection.v1alpha.ServerReflection" => match reflection().build_v1alpha() {
                Ok(mut reflection) => reflection.call(request).await,
                Err(error) => Ok(Status::internal(error.to_string()).into_http()),
            },
            _ => Ok(unimplemented(&path)),
        };
        let Ok(mut answer) = answer;
        // The generated servers give no reason for a method that they lack.
        let status = Status::from_header_map(answer.headers());
        if status.is_some_and(|status| {
            status.code() == Code::Unimplemented && status.message().is_empty()
        }) {
            answer = unimplemented(&path);
        }
        answer
    }
}

/// Answers requests of gRPC in this process, for example those of the clients in [`api`].
impl Service<Request<Body>> for Gateway {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Response<Body>, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let gateway = self.clone();
        Box::pin(async move { Ok(gateway.dispatch(request).await) })
    }
}

/// gRPC reports its errors with the HTTP status 200, which any other client would take for a
/// success. So only clients of gRPC may get its responses.
fn refusal_unless_grpc(request: &Request<Body>) -> Option<Response<Body>> {
    let content_type = request
        .headers()
        .get(header::CONTENT_TYPE)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default();
    let media_type = content_type.split(';').next().unwrap_or_default().trim();
    if !media_type.starts_with("application/grpc") {
        let why =
            "not found: send JSON to a path under /v3/ or /quorate/v1/, or use a gRPC client\n";
        return Some(refusal(StatusCode::NOT_FOUND, why));
    }
    if !matches!(media_type, "application/grpc" | "application/grpc+proto") {
        let why =
            "unsupported content type: use application/grpc, or send JSON to a path under /v3/\n";
        return Some(refusal(StatusCode::UNSUPPORTED_MEDIA_TYPE, why));
    }
    if request.version() != Version::HTTP_2 {
        let why = "gRPC needs HTTP/2: check that no proxy on the way uses HTTP/1\n";
        return Some(refusal(StatusCode::HTTP_VERSION_NOT_SUPPORTED, why));
    }
    None
}

/// Refuses a method that the gateway lacks, and names the alternative.
fn unimplemented(path: &str) -> Response<Body> {
    let advice = match path.trim_start_matches("/etcdserverpb.").split_once('/') {
        Some(("Auth", _)) => "clients have keys instead of passwords: use 'quorate client'",
        Some(("Cluster", _)) => "to change the replicas, use 'quorate member'",
        Some((_, "Snapshot")) => "to export the data, see \"Back up\" in docs/backup.md",
        Some((_, "Hash" | "HashKV")) => {
            "replicas compare their states at each checkpoint: 'quorate status' verifies the result"
        }
        Some((_, "MoveLeader")) => "the primary hands over by itself, also when it is stopped",
        _ => "docs/etcd.md lists the supported methods",
    };
    Status::unimplemented(format!("not supported by this Quorate gateway; {advice}")).into_http()
}

fn refusal(status: StatusCode, why: &str) -> Response<Body> {
    let mut response = Response::new(Body::new(why.to_owned()));
    *response.status_mut() = status;
    response
}

/// Tells tools such as grpcurl which methods there are.
fn reflection() -> tonic_reflection::server::Builder<'static> {
    tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(api::DEFINITIONS)
}
