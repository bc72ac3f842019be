//! The command line of the console.

use super::{Options, guard, start};
use crate::globals::on_runtime;
use crate::signals::Stops;
use crate::{Failure, files};
use axum::Router;
use clap::Args;
use quorate_config::keys;
use std::io::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// Minimum characters of a token in a file.
const MIN_TOKEN_LENGTH: usize = 16;

/// Serve a web page that shows the cluster, its protocol and its data
///
/// The console is a client, so it trusts no replica: the page separates what it has verified from what
/// the replicas merely report. Anyone with the printed URL can read what this client can read. The console
/// changes no data.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate console --config demo/config/client-0.toml
  quorate console --config client.toml --listen 127.0.0.1:8080 --token-file console.token")]
pub struct Serve {
    /// Address to listen on; port 0 picks a free port
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:7080")]
    listen: SocketAddr,
    /// File with the access token; created if it does not exist [default: a new token at each start]
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Allow an address other than loopback, e.g. in a container; the traffic is not encrypted
    #[arg(long)]
    allow_remote: bool,
    /// Also accept requests for this host name, besides localhost and the listen address
    #[arg(long, value_name = "NAME")]
    allow_host: Vec<String>,
    /// Client configuration file
    #[arg(long, value_name = "FILE", env = "QUORATE_CONFIG")]
    config: PathBuf,
}

impl Serve {
    pub fn run(self) -> Result<(), Failure> {
        let options = Options {
            listen: self.listen,
            token: self.token_file.as_deref().map(load_token).transpose()?,
            allows_remote: self.allow_remote,
            allowed_hosts: self.allow_host,
            is_demo: false,
        };
        on_runtime(async {
            let mut stops = Stops::new()?;
            let console = start(&self.config, options, Router::new()).await?;
            say!("{}", console.url());
            note!("Open this URL in a browser. Ctrl-C stops the console.");
            stops.next().await;
            Ok(())
        })
    }
}

fn load_token(path: &Path) -> Result<String, Failure> {
    if !path.exists() {
        let token = guard::random_token()?;
        quorate_durable::replace_private(path, |file| writeln!(file, "{token}")).map_err(
            |error| {
                let path = path.display();
                Failure::local(format!(
                    "cannot write {path} ({error}): check the path and the permissions"
                ))
            },
        )?;
    }
    let token = String::from_utf8_lossy(&files::read(path)?).trim().to_owned();
    keys::require_private(path, &path.metadata().map_err(Failure::local)?)?;
    let is_safe_in_url = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    if token.len() < MIN_TOKEN_LENGTH || !token.bytes().all(is_safe_in_url) {
        return Err(Failure::local(format!(
            "{} holds no valid token, which has at least {MIN_TOKEN_LENGTH} letters, digits, '-' or '_': \
             name a file that does not exist to get a new token",
            path.display()
        )));
    }
    Ok(token)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn token_that_other_users_can_read_is_refused() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("token");
        assert!(load_token(&path).is_ok());
        fs::set_permissions(&path, Permissions::from_mode(0o644)).expect("our own file");
        assert!(load_token(&path).is_err());
    }
}
