//! `quorate console`.

use super::listening::{Listening, resolve};
use crate::Failure;
use crate::globals::{Globals, on_runtime};
use crate::signals::Stops;
use axum::Router;
use clap::Args;
use quorate_console::{ConsoleError, ConsoleOptions, Token};
use std::net::SocketAddr;
use std::path::PathBuf;

/// Serve a web page that shows the cluster and its data
///
/// Like any client, the console trusts no single replica, so the page separates what it has
/// verified from what the replicas merely report. Anyone with the printed URL can read what this
/// client can read. The console changes no data.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate console
  quorate console --listen 127.0.0.1:8080 --token-file console.token")]
pub struct Serve {
    /// Address to listen on; port 0 picks a free port
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:7080", value_parser = resolve)]
    listen: SocketAddr,
    /// File with the access token; created if it does not exist [default: a new token at each
    /// start]
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Allow an address other than loopback, e.g. in a container; the traffic is not encrypted
    #[arg(long)]
    allow_remote: bool,
    /// Also accept requests for this host name, besides localhost and the listen address
    #[arg(long, value_name = "NAME")]
    allow_host: Vec<String>,
}

impl Serve {
    pub fn run(self, globals: &Globals) -> Result<(), Failure> {
        let config = globals.config()?;
        let token = self.token_file.as_deref().map(Token::load_or_create).transpose();
        let options = ConsoleOptions {
            listen: self.listen,
            token: token.map_err(Failure::local)?,
            timeout: globals.timeout(),
            allows_remote: self.allow_remote,
            allowed_hosts: self.allow_host,
            is_demo: false,
        };
        on_runtime(async {
            let mut stops = Stops::new()?;
            let console = quorate_console::start(config, options, Router::new()).await?;
            let listening = Listening { console: Some(console.url()), ..Listening::default() };
            globals.output().announce(console.url(), &listening);
            note!("Open this URL in a browser. Ctrl-C stops the console.");
            stops.next().await;
            Ok(())
        })
    }
}

impl From<ConsoleError> for Failure {
    fn from(error: ConsoleError) -> Failure {
        match error {
            ConsoleError::Exposed(_) => Failure::usage(error),
            _ => Failure::local(error),
        }
    }
}
