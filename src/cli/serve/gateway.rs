//! `quorate gateway`.

use super::replica::{raise_file_limit, start_logging};
use crate::Failure;
use crate::signals::Stops;
use clap::Args;
use quorate_client::{ClientBuilder, KeyValueClient};
use quorate_gateway::{Gateway, Options, Security, ServeError};
use quorate_node::internal::Log;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use tokio::net::TcpListener;

/// Run a gateway that serves the etcd v3 API
///
/// Run the gateway next to your application; existing etcd clients work unchanged. The application
/// trusts only the gateway, which accepts a response only if enough replicas agree on it. Several gateways
/// may use the same client configuration.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate gateway --config client-0.toml
  etcdctl --endpoints 127.0.0.1:2379 put greeting hello")]
pub struct Serve {
    /// Address to listen on
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:2379", value_parser = resolve)]
    listen: SocketAddr,
    /// URL to advertise to clients, e.g. https://10.0.0.7:2379 [default: the address they connected to]
    #[arg(long, value_name = "URL")]
    advertise: Vec<String>,
    /// Also serve etcd's JSON API under /v3/, e.g. for Patroni
    #[arg(long)]
    json: bool,
    /// Memory for a verified copy of the data, which speeds up reads; 0 turns it off
    #[arg(long, value_name = "SIZE", default_value = "256MiB", value_parser = parse_size)]
    mirror: usize,
    /// TLS server certificate, in PEM format
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// Private key of the TLS server certificate
    #[arg(long, value_name = "FILE", requires = "tls_client_ca")]
    tls_key: Option<PathBuf>,
    /// CA certificate used to verify client certificates
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_client_ca: Option<PathBuf>,
    /// Configuration file of the gateway's client
    #[arg(long, value_name = "FILE", env = "QUORATE_CONFIG")]
    config: PathBuf,
}

/// Resolves `host:port`. Prefers IPv4, which is what clients of `localhost` usually try.
fn resolve(text: &str) -> Result<SocketAddr, String> {
    let found = text.to_socket_addrs().map_err(|error| format!("{error}: write HOST:PORT"))?;
    found.min_by_key(SocketAddr::is_ipv6).ok_or_else(|| "the host has no IP address".to_owned())
}

fn parse_size(text: &str) -> Result<usize, String> {
    let bytes = parse_size::parse_size(text).ok().and_then(|bytes| bytes.try_into().ok());
    bytes.ok_or_else(|| "expected a size, e.g. 256MiB, or 0".to_owned())
}

impl Serve {
    pub fn run(&self) -> Result<(), Failure> {
        start_logging(&Log::default())?;
        raise_file_limit();
        let builder = ClientBuilder::from_file(&self.config)?;
        let security = match (&self.tls_cert, &self.tls_key, &self.tls_client_ca) {
            (Some(cert), Some(key), Some(authority)) => {
                Security::load(cert, key, authority).map_err(Failure::local)?
            }
            _ => Security::Plain,
        };
        security.require_for(self.listen)?;
        let runtime = crate::globals::runtime(None)?;
        let served = runtime.block_on(async {
            let mut stops = Stops::new()?;
            let listener = TcpListener::bind(self.listen).await.map_err(|error| {
                let address = self.listen;
                // After a boot, the address may not be configured yet.
                Failure::new(
                    crate::Exit::Temporary,
                    format!(
                        "cannot listen at {address} ({error}): choose another address with --listen"
                    ),
                )
            })?;
            let address = listener.local_addr().map_err(Failure::local)?;
            let cluster = builder.directory().cluster();
            let client = builder.connect().await?;
            let options = Options {
                advertise: self.advertise.clone(),
                has_json: self.json,
                mirror_bytes: self.mirror,
            };
            let client = KeyValueClient::new(client);
            let gateway = Gateway::new(client.clone(), cluster, options);
            say!("Serving etcd clients at {address}.");
            let served = tokio::select! {
                served = gateway.serve(listener, security) => served.map_err(Failure::from),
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
            ServeError::Exposed(_) => Failure::usage(error),
            ServeError::Listen(_) | ServeError::Certificate { .. } => Failure::local(error),
        }
    }
}
