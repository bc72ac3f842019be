//! `quorate config metrics` and `quorate config prometheus`, which connect a replica's host with the
//! machine that monitors it.

use crate::commands::PACKAGED_DIRECTORY;
use crate::globals::Globals;
use crate::{Failure, files};
use clap::Subcommand;
use serde_json::json;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

const PROMETHEUS: &str = include_str!("../../../config/prometheus/prometheus.yml");
const ALERTMANAGER: &str = include_str!("../../../config/prometheus/alertmanager.yml");

/// Where the Debian package and the tarball put the alerts. Prometheus reads them from there, so
/// that they are upgraded together with Quorate.
const ALERTS: [&str; 2] =
    ["/usr/share/quorate/prometheus/alerts.yml", "/usr/local/share/quorate/prometheus/alerts.yml"];

#[derive(Subcommand)]
pub enum Command {
    /// Set the address at which the systemd units of this host publish their metrics
    ///
    /// Anyone who can connect may read the metrics, so choose an address that only your own
    /// machines can reach. The units read it when they start.
    #[command(after_help = "Examples:
  quorate config metrics 10.0.0.1")]
    Metrics {
        /// A private IP address of this host
        address: IpAddr,
        /// The directory in which the units expect their configuration
        #[arg(long, value_name = "DIR", default_value = PACKAGED_DIRECTORY)]
        dir: PathBuf,
    },
    /// Write the configuration with which this machine's Prometheus monitors a replica's host
    ///
    /// The command writes prometheus.yml, and with --pager also alertmanager.yml. It keeps an
    /// earlier file under another name.
    #[command(after_help = "Examples:
  quorate config prometheus 10.0.0.1 --pager https://pager.example/hooks/quorate")]
    Prometheus {
        /// The address that was given to 'quorate config metrics' on the replica's host
        address: IpAddr,
        /// The webhook to which Alertmanager sends the alerts [default: leave its configuration as
        /// it is]
        #[arg(long, value_name = "URL", value_parser = parse_webhook)]
        pager: Option<String>,
        /// The directory of Prometheus' configuration
        #[arg(long, value_name = "DIR", default_value = "/etc/prometheus")]
        dir: PathBuf,
    },
}

fn parse_webhook(text: &str) -> Result<String, &'static str> {
    let is_url = text.starts_with("https://") || text.starts_with("http://");
    is_url.then(|| text.to_owned()).ok_or("write a URL that begins with https:// or http://")
}

impl Command {
    pub fn run(self, globals: &Globals) -> Result<(), Failure> {
        let mut written = Vec::new();
        match self {
            Command::Metrics { address, dir } => {
                let path = dir.join("metrics.env");
                files::replace(&path, format!("QUORATE_METRICS_HOST={address}\n").as_bytes())?;
                written.push(path);
            }
            Command::Prometheus { address, pager, dir } => {
                let host =
                    if address.is_ipv6() { format!("[{address}]") } else { address.to_string() };
                let text =
                    PROMETHEUS.replace("REPLICA_HOST", &host).replace("ALERTS", find_alerts());
                written.push(supersede(&dir.join("prometheus.yml"), &text)?);
                if let Some(url) = pager {
                    // A string of JSON is also one of YAML.
                    let text = ALERTMANAGER.replace("PAGER_URL", &json!(url).to_string());
                    written.push(supersede(&dir.join("alertmanager.yml"), &text)?);
                }
            }
        }
        let lines = written.iter().map(|path| format!("Wrote {}.\n", path.display()));
        globals.output().print(&String::from_iter(lines), &json!({ "files": written }))
    }
}

fn find_alerts() -> &'static str {
    ALERTS.into_iter().find(|path| Path::new(path).exists()).unwrap_or_else(|| {
        note!(
            "quorate: warning: no alert will fire until you install the package, for {}",
            ALERTS[0]
        );
        ALERTS[0]
    })
}

/// Writes a file that somebody may have edited, so we keep its old text beside it.
fn supersede(path: &Path, text: &str) -> Result<PathBuf, Failure> {
    if path.exists() && files::read(path)? != text.as_bytes() {
        let mut names = (1..).map(|number| path.with_extension(format!("yml.{number}")));
        let kept = names.find(|name| !name.exists()).expect("some number is free");
        std::fs::copy(path, &kept).map_err(Failure::local)?;
        note!("Kept the previous file as {}.", kept.display());
    }
    files::replace(path, text.as_bytes())?;
    Ok(path.to_owned())
}
