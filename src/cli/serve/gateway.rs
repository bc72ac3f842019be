//! `quorate gateway`.

use super::directories::Directories;
use super::listening::{Listening, resolve};
use super::metrics::MetricsAddress;
use super::replica::{raise_file_limit, start_logging};
use crate::globals::Globals;
use crate::signals::Stops;
use crate::{Exit, Failure};
use clap::Args;
use http::Uri;
use quorate_client::{ClientBuilder, KeyValueClient};
use quorate_core::size::Size;
use quorate_core::types::Span;
use quorate_gateway::{
    Gateway, GatewayOptions, PrivateSocket, Security, ServeError, SocketError, TlsFiles,
};
use quorate_node::internal::LogSettings;
use std::net::SocketAddr;
use std::path::PathBuf;
use tokio::net::TcpListener;

/// Run a gateway that serves the etcd v3 API
///
/// Run the gateway next to your application, and point its etcd client there. The application
/// trusts only the gateway, which accepts a response only if enough replicas agree on it. Several
/// gateways may use the same client configuration.
///
/// Anyone who can connect to the gateway acts with the key and the rights of the gateway's client.
/// By default, only its owner can use a Unix socket, whereas every local user can reach a loopback
/// address. Any other address requires TLS, together with either --users or --tls-client-ca. When
/// the file of users or a TLS file changes, the gateway reloads it within two seconds.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate gateway --listen unix:$HOME/gateway.sock
  quorate gateway --listen 127.0.0.1:12379
  quorate gateway --listen 0.0.0.0:2379 --tls-cert gateway.crt --tls-key gateway.key --users users")]
pub struct Serve {
    /// Where to listen: unix:PATH or HOST:PORT
    #[arg(long, value_name = "ADDRESS", value_parser = parse_address)]
    listen: Address,
    /// URLs of all gateways that clients may use, e.g. https://a:2379,https://b:2379
    ///
    /// Some etcd clients replace their endpoints with the member list, which will contain these
    /// URLs. By default, the list has only the URL that the client has connected to, so such a
    /// client will forget all other gateways.
    #[arg(long, value_name = "URL", value_delimiter = ',', value_parser = parse_url)]
    advertise: Vec<String>,
    #[command(flatten)]
    metrics: MetricsAddress,
    /// Let every application on this gateway open and approve change requests on behalf of this
    /// client's party; see 'quorate consent'
    #[arg(long)]
    consent: bool,
    /// Memory for the mirror, a verified cache of the data that speeds up reads; 0 turns it off
    #[arg(long, value_name = "SIZE", default_value = "256MiB")]
    mirror: Size,
    /// Answer serializable reads from the mirror, with data that is at most this old, e.g. 1s
    /// [default: serve them as linearizable reads]
    #[arg(long, value_name = "DURATION")]
    serializable_age: Option<Span>,
    #[command(flatten)]
    access: AccessOptions,
    #[command(flatten)]
    directories: Directories,
}

const ACCESS: &str = "Access options";

#[derive(Args)]
struct AccessOptions {
    /// Also let the members of this group use the Unix socket
    #[arg(long, value_name = "GROUP", help_heading = ACCESS)]
    socket_group: Option<String>,
    /// Require clients to log in as one of the users in this file; see 'quorate user'
    #[arg(long, value_name = "FILE", help_heading = ACCESS)]
    users: Option<PathBuf>,
    /// How long after a login its auth token is accepted on new connections, e.g. 1h
    /// [default: until the password changes]
    #[arg(long, value_name = "DURATION", requires = "users", help_heading = ACCESS)]
    token_lifetime: Option<Span>,
    /// TLS server certificate, in PEM format
    #[arg(long, value_name = "FILE", requires = "tls_key", help_heading = ACCESS)]
    tls_cert: Option<PathBuf>,
    /// Private key of the TLS server certificate
    #[arg(long, value_name = "FILE", requires = "tls_cert", help_heading = ACCESS)]
    tls_key: Option<PathBuf>,
    /// Require a client certificate from one of the CAs in this file
    #[arg(long, value_name = "FILE", requires = "tls_cert", help_heading = ACCESS)]
    tls_client_ca: Option<PathBuf>,
    /// Refuse the client certificates in this revocation list, in PEM or DER format
    #[arg(long, value_name = "FILE", requires = "tls_client_ca", help_heading = ACCESS)]
    tls_client_crl: Option<PathBuf>,
}

impl AccessOptions {
    fn load(&self) -> Result<Security, Failure> {
        let mut security = Security::NONE;
        if let (Some(certificate), Some(key)) = (&self.tls_cert, &self.tls_key) {
            security = security.with_tls(TlsFiles {
                certificate: certificate.clone(),
                key: key.clone(),
                client_ca: self.tls_client_ca.clone(),
                client_crl: self.tls_client_crl.clone(),
            })?;
        }
        if let Some(users) = &self.users {
            if self.token_lifetime.is_some_and(|lifetime| lifetime < Span::seconds(1)) {
                return Err(Failure::usage("--token-lifetime must be at least 1s"));
            }
            security = security.with_users(users, self.token_lifetime.map(Into::into))?;
        }
        Ok(security)
    }
}

#[derive(Clone)]
enum Address {
    Tcp(SocketAddr),
    Socket(PathBuf),
}

/// Also takes `unix:///PATH`, as clients write it.
fn parse_address(text: &str) -> Result<Address, String> {
    match text.strip_prefix("unix://").or(text.strip_prefix("unix:")) {
        Some(path) if path.is_empty() || path.starts_with(['@', '~']) => {
            Err("write the socket's path, e.g. unix:/run/app/gateway.sock".to_owned())
        }
        Some(path) => Ok(Address::Socket(path.into())),
        None => resolve(text).map(Address::Tcp).map_err(|error| format!("{error}, or unix:PATH")),
    }
}

enum Listener {
    Tcp(TcpListener),
    Socket(PrivateSocket),
}

impl Listener {
    fn endpoint(&self) -> Result<String, Failure> {
        match self {
            Listener::Tcp(listener) => {
                Ok(listener.local_addr().map_err(Failure::local)?.to_string())
            }
            Listener::Socket(socket) => Ok(socket.url()),
        }
    }

    async fn serve(self, gateway: &Gateway, security: Security) -> Result<(), ServeError> {
        match self {
            Listener::Tcp(listener) => gateway.serve(listener, security).await,
            Listener::Socket(socket) => gateway.serve_socket(socket, security).await,
        }
    }
}

/// A client that is told an unusable URL loses all its endpoints.
fn parse_url(text: &str) -> Result<String, String> {
    let is_usable = text.parse::<Uri>().is_ok_and(|url| {
        let has_scheme = matches!(url.scheme_str(), Some("http" | "https"));
        let has_host = !matches!(url.host(), None | Some("" | "0.0.0.0" | "[::]"));
        has_scheme && has_host && url.port().is_some() && url.path() == "/"
    });
    let is_socket = text.strip_prefix("unix:///").is_some_and(|path| !path.is_empty());
    if !is_usable && !is_socket {
        return Err("write the URL that clients connect to, e.g. https://10.0.0.7:2379".to_owned());
    }
    Ok(text.trim_end_matches('/').to_owned())
}

async fn bind(address: SocketAddr) -> Result<TcpListener, Failure> {
    TcpListener::bind(address).await.map_err(|error| {
        let problem =
            format!("cannot listen at {address} ({error}): choose another address with --listen");
        // After a boot, the address may not be configured yet.
        Failure::new(Exit::Temporary, problem)
    })
}

impl Serve {
    async fn listen(&self, security: &Security) -> Result<Listener, Failure> {
        let group = self.access.socket_group.as_deref();
        match &self.listen {
            Address::Socket(path) => {
                security.require_for_socket()?;
                Ok(Listener::Socket(PrivateSocket::bind(path, group).await?))
            }
            Address::Tcp(_) if group.is_some() => Err(Failure::usage(
                "--socket-group needs --listen unix:PATH, because a port has no group",
            )),
            Address::Tcp(address) => {
                security.require_for(*address)?;
                let listener = bind(*address).await?;
                if !security.checks_callers() {
                    tracing::warn!(
                        "every user of this host can use the gateway, and act with its key: to keep \
                         others out, pass --listen unix:PATH, or TLS with --users or --tls-client-ca"
                    );
                }
                Ok(Listener::Tcp(listener))
            }
        }
    }

    pub fn run(&self, globals: &Globals) -> Result<(), Failure> {
        start_logging(&LogSettings::default())?;
        raise_file_limit();
        // Unlike a command, a gateway keeps the configured retry interval: it learns the primary.
        let mut builder = ClientBuilder::from_config(&globals.service_config(&self.directories)?)?;
        if let Some(timeout) = globals.timeout() {
            builder = builder.timeout(timeout);
        }
        let security = self.access.load()?;
        let runtime = crate::globals::runtime(None)?;
        let served = runtime.block_on(async {
            let mut stops = Stops::new()?;
            let listener = self.listen(&security).await?;
            let address = listener.endpoint()?;
            let cluster = builder.directory().cluster();
            let client = builder.connect().await?;
            let options = GatewayOptions {
                advertise: self.advertise.clone(),
                has_consent: self.consent,
                mirror_bytes: self.mirror.0.try_into().unwrap_or(usize::MAX),
                serializable_age: self.serializable_age.map(Into::into),
            };
            let client = KeyValueClient::new(client);
            let gateway = Gateway::new(client.clone(), cluster, options);
            let listening = Listening { gateway: Some(address.clone()), ..Listening::default() };
            globals.output().announce(&format!("Serving etcd clients at {address}."), &listening);
            let served = tokio::select! {
                served = listener.serve(&gateway, security) => served.map_err(Failure::from),
                () = async { gateway.serve_pages(self.metrics.listen().await).await } => Ok(()),
                () = stops.next() => Ok(()),
            };
            client.close().await;
            served
        });
        runtime.shutdown_background();
        served
    }
}

impl From<ServeError> for Failure {
    fn from(error: ServeError) -> Failure {
        match error {
            ServeError::Exposed(_) | ServeError::TlsOnSocket => Failure::usage(error),
            ServeError::Listen(_)
            | ServeError::NotPrivate(_)
            | ServeError::Certificate { .. }
            | ServeError::Users(_) => Failure::local(error),
            ServeError::Thread(_) => Failure::new(Exit::Temporary, error),
        }
    }
}

impl From<SocketError> for Failure {
    fn from(error: SocketError) -> Failure {
        match error {
            SocketError::Path(_) | SocketError::UnknownGroup(_) => Failure::usage(error),
            SocketError::InUse(_) => Failure::new(Exit::Temporary, error),
            _ => Failure::local(error),
        }
    }
}
