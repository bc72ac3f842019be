//! The way from a request to its method. Every request from the network passes
//! [`Gateway::respond`], which is the only place that checks tokens.

pub(crate) mod access;
pub(crate) mod connection;
pub(crate) mod denial;
#[cfg(feature = "testing")]
pub mod fuzzing;
mod http2;
pub(crate) mod json;
pub(crate) mod outage;
mod pages;
pub(crate) mod socket;

use crate::api::etcdserverpb::auth_server::{self, AuthServer};
use crate::api::etcdserverpb::cluster_server::{self, ClusterServer};
use crate::api::etcdserverpb::kv_server::{self, KvServer};
use crate::api::etcdserverpb::lease_server::{self, LeaseServer};
use crate::api::etcdserverpb::maintenance_server::{self, MaintenanceServer};
use crate::api::etcdserverpb::watch_server::{self, WatchServer};
use crate::api::health::health_server::{self, HealthServer};
use crate::api::v3electionpb::election_server::{self, ElectionServer};
use crate::api::v3lockpb::lock_server::{self, LockServer};
use crate::methods::receipts;
use crate::state_machine::access::is_open_method;
use crate::{Gateway, api};
use access::Caller;
use connection::{Connection, Endpoint};
use denial::AccessError;
use futures_util::FutureExt;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri, Version, header};
use http_body_util::BodyExt;
use hyper::body::{Body as _, Incoming};
use quorate_net::host::is_allowed_host;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service};
use tonic::{Code, Status};

/// Maximum message of a method that needs no token. Its buffer is reserved as soon as its length has arrived.
const MAX_OPEN_BYTES: usize = 4 << 10;

/// With HTTP/2, one byte can stand for a header that takes a hundred in memory. hyper has this
/// limit only for HTTP/1.
const MAX_HEADERS: usize = 100;

/// A refused request with a body up to this size is read to its end.
const MAX_DRAINED_BYTES: u64 = 4 << 10;

const WEB_PAGE: &str = "requests of web pages are refused: send no Origin header, and use an IP \
                        address, localhost, or a host name given with --advertise";

type Responding = Pin<Box<dyn Future<Output = Response<Body>> + Send>>;

/// The URL at which a client has reached the gateway.
#[derive(Clone)]
pub(super) struct ReachedAt(pub(super) String);

impl ReachedAt {
    fn of<B>(request: &Request<B>, connection: &Connection) -> ReachedAt {
        let local = match &connection.local {
            Endpoint::Tcp(address) => address,
            Endpoint::Socket(url) => return ReachedAt(url.clone()),
        };
        let host = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
        let authority = request.uri().authority().map(|authority| authority.as_str()).or(host);
        let scheme = connection.caller.scheme();
        let names_one_host =
            |authority: &&str| !http2::is_placeholder(authority) && !authority.contains(',');
        match authority.filter(names_one_host) {
            Some(authority) => ReachedAt(format!("{scheme}://{authority}")),
            None => ReachedAt(format!("{scheme}://{local}")),
        }
    }
}

/// The interfaces that share the gateway's port.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Interface {
    /// Health, version and metrics.
    Pages,
    Grpc,
    /// etcd's methods with JSON.
    Json,
    /// Quorate's own methods.
    Records,
}

/// Why a request reaches no interface.
struct Misdirected {
    status: StatusCode,
    why: &'static str,
}

impl Gateway {
    /// Answers a request from the network.
    ///
    /// It is admitted or refused at once. Only an admitted one gets a large future, so a burst of
    /// requests without tokens takes little memory.
    pub(super) fn respond(
        &self,
        connection: &Arc<Connection>,
        request: Request<Incoming>,
    ) -> Responding {
        let caller = &connection.caller;
        let version = request.version();
        let mut refusal = match self.interface_of(caller.scheme(), &request) {
            Ok(interface) => match admit(caller, interface, &request) {
                Ok(()) => {
                    let answer = self.clone().answer(Arc::clone(connection), interface, request);
                    return throttle_stream(caller, version, answer.boxed());
                }
                Err(denial) => self.deny(caller, interface, &request, &denial),
            },
            Err(Misdirected { status, why }) => {
                self.log_denial(caller.address, &AccessError::Request(why));
                plain_text(status, format!("{why}\n"))
            }
        };
        announce_closing(caller, version, &mut refusal);
        // If HTTP/1 closes a connection with unread bytes, the client may lose the refusal.
        let body = request.into_body();
        let is_short = body.size_hint().upper().is_some_and(|bytes| bytes <= MAX_DRAINED_BYTES);
        if version < Version::HTTP_2 && is_short {
            return body.collect().map(|_| refusal).boxed();
        }
        std::future::ready(refusal).boxed()
    }

    async fn answer(
        self,
        connection: Arc<Connection>,
        interface: Interface,
        request: Request<Incoming>,
    ) -> Response<Body> {
        let version = request.version();
        let uri = request.uri().clone();
        let reached_at = ReachedAt::of(&request, &connection);
        let mut request = request.map(Body::new);
        request.extensions_mut().insert(reached_at);
        request.extensions_mut().insert(Arc::clone(&connection));
        let mut response = match interface {
            Interface::Pages => Box::pin(self.page(uri.clone())).await,
            Interface::Grpc => self.dispatch(request).await,
            Interface::Json => json::respond(&self, request).await,
            Interface::Records => Box::pin(receipts::respond(&self, request)).await,
        };
        // A known method also answers 404, if a lease is not found. That is not an unknown path.
        let is_unknown_path = response.status() == StatusCode::NOT_FOUND
            && interface != Interface::Records
            && grpc_path(interface, &uri).is_none();
        if is_unknown_path {
            self.log_denial(
                connection.caller.address,
                &AccessError::NotFound(shortened(uri.path())),
            );
        }
        announce_closing(&connection.caller, version, &mut response);
        response
    }

    fn interface_of(
        &self,
        scheme: &str,
        request: &Request<Incoming>,
    ) -> Result<Interface, Misdirected> {
        if self.may_be_from_web_page(scheme, request) {
            return Err(Misdirected { status: StatusCode::FORBIDDEN, why: WEB_PAGE });
        }
        if request.headers().len() > MAX_HEADERS {
            let why = "too many headers: send at most 100";
            return Err(Misdirected { status: StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, why });
        }
        let path = request.uri().path();
        match *request.method() {
            Method::GET | Method::HEAD => Ok(Interface::Pages),
            // Only POST may have an effect, because browsers always send `Origin` with it, which
            // lets us refuse web pages above.
            Method::POST if json::is_etcd_path(path) => Ok(Interface::Json),
            Method::POST if path.starts_with(receipts::PREFIX) => Ok(Interface::Records),
            Method::POST => require_grpc(request).map(|()| Interface::Grpc),
            _ => {
                let why = "method not allowed: use POST";
                Err(Misdirected { status: StatusCode::METHOD_NOT_ALLOWED, why })
            }
        }
    }

    fn deny(
        &self,
        caller: &Caller,
        interface: Interface,
        request: &Request<Incoming>,
        denial: &AccessError,
    ) -> Response<Body> {
        self.log_denial(caller.address, denial);
        let status = denial.status();
        if let Some(path) = grpc_path(interface, request.uri()) {
            self.0.metrics.calls.begin(path, request.headers()).end(status.code());
        }
        if interface == Interface::Grpc {
            return status.into_http();
        }
        json::respond_with(Err(status), None)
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

    /// Answers a call of gRPC, and counts it.
    pub(super) async fn dispatch(&self, request: Request<Body>) -> Response<Body> {
        let call = self.0.metrics.calls.begin(request.uri().path(), request.headers());
        let answer = self.call_until_outage(request).await;
        self.0.metrics.count_refusal(answer.headers());
        call.end_with(answer)
    }

    /// Passes a call of gRPC to its method.
    pub(super) async fn call_method(&self, request: Request<Body>) -> Response<Body> {
        let path = request.uri().path().to_owned();
        let peer = request.extensions().get::<Arc<Connection>>().map(|from| from.caller.address);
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
            cluster_server::SERVICE_NAME => {
                ClusterServer::new(gateway)
                    .max_decoding_message_size(MAX_OPEN_BYTES)
                    .call(request)
                    .await
            }
            maintenance_server::SERVICE_NAME => MaintenanceServer::new(gateway).call(request).await,
            auth_server::SERVICE_NAME => {
                AuthServer::new(gateway)
                    .max_decoding_message_size(MAX_OPEN_BYTES)
                    .call(request)
                    .await
            }
            lock_server::SERVICE_NAME => LockServer::new(gateway).call(request).await,
            election_server::SERVICE_NAME => ElectionServer::new(gateway).call(request).await,
            health_server::SERVICE_NAME => {
                HealthServer::new(gateway)
                    .max_decoding_message_size(MAX_OPEN_BYTES)
                    .call(request)
                    .await
            }
            "grpc.reflection.v1.ServerReflection" => match reflection().build_v1() {
                Ok(mut reflection) => reflection.call(request).await,
                Err(error) => Ok(Status::internal(error.to_string()).into_http()),
            },
            "grpc.reflection.v1alpha.ServerReflection" => match reflection().build_v1alpha() {
                Ok(mut reflection) => reflection.call(request).await,
                Err(error) => Ok(Status::internal(error.to_string()).into_http()),
            },
            _ => Ok(Status::unimplemented("").into_http()),
        };
        let Ok(answer) = answer;
        let Some(denial) = denial_in(answer.headers(), &path) else { return answer };
        if let Some(peer) = peer {
            self.log_denial(peer, &denial);
        }
        // The generated servers give no reason for a method that they lack.
        match denial {
            AccessError::Unsupported { .. } => denial.status().into_http(),
            _ => answer,
        }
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

/// The method of gRPC that a request stands for, if any.
fn grpc_path(interface: Interface, uri: &Uri) -> Option<&str> {
    match interface {
        Interface::Grpc => Some(uri.path()),
        Interface::Json => json::grpc_path(uri.path()),
        Interface::Pages | Interface::Records => None,
    }
}

fn admit(
    caller: &Caller,
    interface: Interface,
    request: &Request<Incoming>,
) -> Result<(), AccessError> {
    let Err(denial) = caller.check_token(request.headers()) else { return Ok(()) };
    let is_open = interface == Interface::Pages
        || grpc_path(interface, request.uri()).is_some_and(is_open_method);
    if is_open { Ok(()) } else { Err(denial) }
}

/// Makes a stranger pay for a stream of HTTP/2, which runs in a task of its own. The listener
/// measures only the task of the connection.
fn throttle_stream(caller: &Caller, version: Version, answer: Responding) -> Responding {
    if version < Version::HTTP_2 || caller.read_limit.is_lifted() {
        return answer;
    }
    let stranger = caller.read_limit.stranger().clone();
    async move { stranger.throttle(answer).await }.boxed()
}

/// A stranger's connection is soon closed. HTTP/1 can announce that only in a response, and a client
/// that has not heard it would lose its next request.
fn announce_closing(caller: &Caller, version: Version, response: &mut Response<Body>) {
    if version < Version::HTTP_2 && !caller.read_limit.is_lifted() {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
}

/// Why the generated servers have not passed a call on to its method, if that is so.
fn denial_in(answer: &HeaderMap, path: &str) -> Option<AccessError> {
    let status = Status::from_header_map(answer)?;
    match status.code() {
        Code::Unimplemented if status.message().is_empty() => Some(unsupported(path)),
        Code::Unimplemented if answer.contains_key("grpc-accept-encoding") => {
            Some(AccessError::Call(shortened(status.message())))
        }
        Code::OutOfRange if !status.message().starts_with("etcdserver:") => {
            Some(AccessError::Call(shortened(status.message())))
        }
        _ => None,
    }
}

/// Clients choose their paths and headers, so the log has only the beginning of one.
fn shortened(text: &str) -> String {
    text.chars().take(120).collect()
}

/// gRPC reports its errors with the HTTP status 200, which any other client would take for a
/// success. So only clients of gRPC may get its responses.
fn require_grpc(request: &Request<Incoming>) -> Result<(), Misdirected> {
    let content_type = request
        .headers()
        .get(header::CONTENT_TYPE)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default();
    let media_type = content_type.split(';').next().unwrap_or_default().trim();
    if !media_type.starts_with("application/grpc") {
        let why = "not found: send JSON to a path under /v3/ or /quorate/v1/, or use a gRPC client";
        return Err(Misdirected { status: StatusCode::NOT_FOUND, why });
    }
    if !matches!(media_type, "application/grpc" | "application/grpc+proto") {
        let why =
            "unsupported content type: use application/grpc, or send JSON to a path under /v3/";
        return Err(Misdirected { status: StatusCode::UNSUPPORTED_MEDIA_TYPE, why });
    }
    if request.version() != Version::HTTP_2 {
        let why = "gRPC needs HTTP/2: check that no proxy on the way uses HTTP/1";
        return Err(Misdirected { status: StatusCode::HTTP_VERSION_NOT_SUPPORTED, why });
    }
    Ok(())
}

/// Names the alternative to a method that the gateway lacks.
fn unsupported(path: &str) -> AccessError {
    let advice = match path.trim_start_matches("/etcdserverpb.").split_once('/') {
        Some(("Auth", _)) => "for passwords, use 'quorate user'; for rights, use 'quorate client'",
        Some(("Cluster", _)) => "to change the replicas, use 'quorate member'",
        Some((_, "Snapshot")) => "to export the data, see \"Back up\" in docs/guides/backup.md",
        Some((_, "Hash" | "HashKV")) => {
            "replicas compare their states at each checkpoint: 'quorate status' verifies the result"
        }
        Some((_, "MoveLeader")) => "the primary hands over by itself, also when it is stopped",
        _ => "docs/reference/etcd.md lists the supported methods",
    };
    AccessError::Unsupported { path: shortened(path), advice }
}

pub(super) fn plain_text(status: StatusCode, text: String) -> Response<Body> {
    let mut response = Response::new(Body::new(text));
    *response.status_mut() = status;
    let content = HeaderValue::from_static("text/plain; charset=utf-8");
    response.headers_mut().insert(header::CONTENT_TYPE, content);
    response
}

/// Tells tools such as grpcurl which methods there are.
fn reflection() -> tonic_reflection::server::Builder<'static> {
    tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(api::DEFINITIONS)
}
