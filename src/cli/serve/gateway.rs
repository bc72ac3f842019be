//! `quorate gateway`.

use super::directories::Directories;
use super::listening::{Listening, resolve};
use super::replica::{raise_file_limit, start_logging};
use crate::Failure;
use crate::globals::Globals;
use crate::signals::Stops;
use clap::Args;
use quorate_client::{ClientBuilder, KeyValueClient};
use quorate_core::size::Size;
use quorate_core::types::Span;
use quorate_gateway::{Gateway, GatewayOptions, Security, ServeError};
use quorate_node::internal::LogSettings;
use std::net::SocketAddr;
use std::path::PathBuf;
use tokio::net::TcpListener;

/// Run a gateway that serves the etcd v3 API
///
/// Run the gateway next to your application; existing etcd clients work unchanged. The application
/// trusts only the gateway, which accepts a response only if enough replicas agree on it. Several
/// gateways may use the same client configuration.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate gateway
  quorate gateway --listen 127.0.0.1:12379")]
pub struct Serve {
    /// Address to listen on
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:2379", value_parser = resolve)]
    listen: SocketAddr,
    /// URL to advertise to clients, e.g. https://10.0.0.7:2379 [default: the address they connected
    /// to]
    #[arg(long, value_name = "URL")]
    advertise: Vec<String>,
    /// Let applications propose and approve changes in the name of this client's party
    #[arg(long)]
    consent: bool,
    /// Memory for a verified copy of the data, which speeds up reads; 0 turns it off
    #[arg(long, value_name = "SIZE", default_value = "256MiB")]
    mirror: Size,
    /// Answer serializable reads from the mirror, with data that is at most this old, e.g. 1s
    /// [default: they are linearizable]
    #[arg(long, value_name = "DURATION")]
    serializable_age: Option<Span>,
    /// TLS server certificate, in PEM format
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// Private key of the TLS server certificate
    #[arg(long, value_name = "FILE", requires = "tls_client_ca")]
    tls_key: Option<PathBuf>,
    /// CA certificate used to verify client certificates
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_client_ca: Option<PathBuf>,
    #[command(flatten)]
    directories: Directories,
}

impl Serve {
    pub fn run(&self, globals: &Globals) -> Result<(), Failure> {
        start_logging(&LogSettings::default())?;
        raise_file_limit();
        // Unlike a command, a gateway keeps the configured retry interval: it learns the primary.
        let mut builder = ClientBuilder::from_config(&globals.service_config(&self.directories)?)?;
        if let Some(timeout) = globals.timeout() {
            builder = builder.timeout(timeout);
        }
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
            let options = GatewayOptions {
                advertise: self.advertise.clone(),
                has_consent: self.consent,
                mirror_bytes: self.mirror.0.try_into().unwrap_or(usize::MAX),
                serializable_age: self.serializable_age.map(Into::into),
            };
            let client = KeyValueClient::new(client);
            let gateway = Gateway::new(client.clone(), cluster, options);
            let listening = Listening { gateway: Some(address), ..Listening::default() };
            globals.output().announce(&format!("Serving etcd clients at {address}."), &listening);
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
