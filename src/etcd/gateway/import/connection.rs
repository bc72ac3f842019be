//! One HTTP/2 connection to an etcd member, with TLS and a token.

use crate::api::etcdserverpb::AuthenticateRequest;
use crate::api::etcdserverpb::auth_client::AuthClient;
use crate::import::ImportError;
use http::uri::{Authority, Scheme};
use http::{HeaderValue, Request, Response, Uri};
use hyper::body::Incoming;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use quorate_net::meter::{Account, FloodError, MeteredTls};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use std::error::Error;
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service};
use tonic::{Code, Status};

/// etcd's client port.
const DEFAULT_PORT: u16 = 2379;

/// Time between two checks whether etcd still exists. It closes connections that ping more often
/// than every 5 s.
const PING_INTERVAL: Duration = Duration::from_secs(15);

/// Where etcd is, and how to authenticate.
pub struct EtcdSource {
    /// The client URL of one member. Without a scheme, it has TLS if there are TLS files.
    pub url: String,
    pub tls: Option<TlsFiles>,
    /// The name and password of an etcd user.
    pub user: Option<(String, String)>,
}

/// Files in PEM format.
pub struct TlsFiles {
    /// The CA certificates that may sign etcd's certificate.
    pub authority: PathBuf,
    /// The client certificate and its key.
    pub identity: Option<(PathBuf, PathBuf)>,
}

/// A checked [`EtcdSource`].
pub(super) struct Connector {
    pub(super) url: String,
    authority: Authority,
    tls: Option<(Arc<ClientConfig>, ServerName<'static>)>,
    /// Meters the work for TLS records that carry no data, across all connections, so that the
    /// server cannot flood us with them.
    account: Account,
    user: Option<(String, String)>,
}

/// A connection for gRPC clients. It is cheap to clone.
#[derive(Clone)]
pub(super) struct Channel {
    sender: SendRequest<Body>,
    scheme: Scheme,
    authority: Authority,
    token: Option<HeaderValue>,
}

/// The host without the brackets of an IPv6 address.
fn host_of(authority: &Authority) -> &str {
    authority.host().trim_start_matches('[').trim_end_matches(']')
}

impl Connector {
    pub(super) fn new(EtcdSource { url, tls, user }: EtcdSource) -> Result<Connector, ImportError> {
        // What precedes an `@` may be a password.
        let shown =
            url.rsplit_once('@').map_or_else(|| url.clone(), |(_, host)| format!("...@{host}"));
        let invalid = || ImportError::Url(shown.clone());
        let uri: Uri = url.parse().map_err(|_| invalid())?;
        let authority = uri.authority().ok_or_else(invalid)?.clone();
        let has_bad_port = authority.port().is_none() && authority.as_str() != authority.host();
        if has_bad_port || url.contains([',', '@']) || uri.path().len() > 1 {
            return Err(invalid());
        }
        let tls = match (uri.scheme_str(), tls) {
            (None, None) if user.is_some() => return Err(ImportError::PlainPassword),
            (None | Some("http"), None) => None,
            (None | Some("https"), Some(files)) => {
                let name = ServerName::try_from(host_of(&authority).to_owned());
                Some((files.load()?, name.map_err(|_| invalid())?))
            }
            (Some("https"), None) => return Err(ImportError::NoAuthority),
            (Some("http"), Some(_)) => return Err(ImportError::UnusedCertificates),
            (Some(_), _) => return Err(invalid()),
        };
        Ok(Connector { url, authority, tls, account: Account::default(), user })
    }

    /// Connects, and authenticates as the user.
    pub(super) async fn connect(&self) -> Result<Channel, Status> {
        let sender = self.dial().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let scheme = if self.tls.is_some() { Scheme::HTTPS } else { Scheme::HTTP };
        let channel = Channel { sender, scheme, authority: self.authority.clone(), token: None };
        let Some((name, password)) = self.user.clone() else { return Ok(channel) };
        let request = AuthenticateRequest { name, password };
        match AuthClient::new(channel.clone()).authenticate(request).await {
            Ok(response) => {
                let token = HeaderValue::try_from(response.into_inner().token)
                    .map_err(|_| Status::internal("malformed token"))?;
                Ok(Channel { token: Some(token), ..channel })
            }
            // Authentication is not enabled. etcdctl continues, too.
            Err(status) if status.code() == Code::FailedPrecondition => Ok(channel),
            Err(status) => Err(status),
        }
    }

    async fn dial(&self) -> Result<SendRequest<Body>, Box<dyn Error + Send + Sync>> {
        if self.account.suspension().is_some() {
            return Err(FloodError.into());
        }
        let port = self.authority.port_u16().unwrap_or(DEFAULT_PORT);
        let stream = TcpStream::connect((host_of(&self.authority), port)).await?;
        stream.set_nodelay(true)?;
        let Some((config, name)) = self.tls.clone() else { return Ok(handshake(stream).await?) };
        let mut stream = MeteredTls::connect(config, name, stream).await?;
        stream.charge_to(self.account.clone());
        Ok(handshake(stream).await?)
    }
}

async fn handshake(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
) -> hyper::Result<SendRequest<Body>> {
    let mut builder = Builder::new(TokioExecutor::new());
    builder.timer(TokioTimer::new()).keep_alive_interval(PING_INTERVAL);
    let (sender, connection) = builder.handshake(TokioIo::new(stream)).await?;
    // The connection's task ends when the last sender is dropped. We can ignore its result, because
    // a broken connection also fails the requests.
    tokio::spawn(connection);
    Ok(sender)
}

fn unusable(file: &Path, reason: impl Display) -> ImportError {
    ImportError::Certificate { file: file.to_owned(), reason: reason.to_string() }
}

fn read_certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, ImportError> {
    let read: Vec<_> = CertificateDer::pem_file_iter(file)
        .and_then(Iterator::collect)
        .map_err(|error| unusable(file, error))?;
    if read.is_empty() { Err(unusable(file, "it has no certificate")) } else { Ok(read) }
}

impl TlsFiles {
    fn load(&self) -> Result<Arc<ClientConfig>, ImportError> {
        let mut authorities = RootCertStore::empty();
        for authority in read_certificates(&self.authority)? {
            authorities.add(authority).map_err(|error| unusable(&self.authority, error))?;
        }
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("the provider supports the default versions")
            .with_root_certificates(authorities);
        let mut config = match &self.identity {
            None => builder.with_no_client_auth(),
            Some((certificate, key)) => {
                let secret =
                    PrivateKeyDer::from_pem_file(key).map_err(|error| unusable(key, error))?;
                builder
                    .with_client_auth_cert(read_certificates(certificate)?, secret)
                    .map_err(|error| unusable(certificate, error))?
            }
        };
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Arc::new(config))
    }
}

impl Service<Request<Body>> for Channel {
    type Response = Response<Incoming>;
    type Error = hyper::Error;
    type Future = BoxFuture<Self::Response, Self::Error>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<hyper::Result<()>> {
        self.sender.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let mut uri = request.uri().clone().into_parts();
        uri.scheme = Some(self.scheme.clone());
        uri.authority = Some(self.authority.clone());
        *request.uri_mut() = Uri::from_parts(uri).expect("a gRPC request has a path");
        // This header makes a member that has lost its leader end our watch with an error. The
        // watch would otherwise stay open and report nothing.
        request.headers_mut().insert("hasleader", HeaderValue::from_static("true"));
        if let Some(token) = &self.token {
            request.headers_mut().insert("token", token.clone());
        }
        Box::pin(self.sender.send_request(request))
    }
}
