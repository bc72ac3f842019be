//! Four replicas and a gateway.

use super::{HISTORY_BYTES_PER_KEY, Options, System, WITNESS};
use crate::cluster::{Cluster, REPLICAS};
use crate::process::{CommandExt, Server, wait_until};
use crate::{Result, http};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The smallest history that the default limits on requests allow.
const MIN_HISTORY_BYTES: u64 = 32 << 20;

struct Quorate {
    cluster: Cluster,
    gateway_port: u16,
}

pub fn start(options: &Options, directory: &Path) -> Result<(Box<dyn System>, Vec<Server>)> {
    let binary = options.binary.or_build("quorate", "dist")?;
    let history = MIN_HISTORY_BYTES.max(options.keys * HISTORY_BYTES_PER_KEY);
    let arguments = format!("--clients 2 --set history_bytes={history}");
    let cluster =
        Cluster::init_with(&binary, directory.join("cluster"), options.base_port, &arguments)?;
    let mut servers = cluster.start_all()?;

    let gateway_port = options.base_port + REPLICAS;
    let mut gateway =
        cluster.quorate(&format!("gateway --mirror 0 --listen 127.0.0.1:{gateway_port} --config"));
    gateway.arg(cluster.config_file("client-1"));
    servers.push(Server::start(&mut gateway, &directory.join("gateway.log"))?);
    wait_until("the gateway is ready", || http::get(gateway_port, "/health").is_some())?;
    Ok((Box::new(Quorate { cluster, gateway_port }), servers))
}

impl System for Quorate {
    fn client_port(&self) -> u16 {
        self.gateway_port
    }

    fn data_directory(&self, id: u16) -> PathBuf {
        self.cluster.directory.join(format!("data/replica-{id}"))
    }

    fn start(&self, id: u16) -> Result<Server> {
        self.cluster.start(id, "")
    }

    fn start_without_data(&self, id: u16) -> Result<Server> {
        self.cluster.start(id, "--recover")
    }

    fn revision(&self, id: u16) -> Option<u64> {
        self.cluster.is_ready(id).then(|| self.cluster.metric(id, r#"service{name="revision"}"#))?
    }

    fn save_snapshot(&self, file: &Path) -> Result {
        let mut save = self.cluster.quorate("snapshot save --max-bandwidth 10GiB --config");
        save.arg(self.cluster.config_file("client-0")).arg(file).read().map(drop)
    }

    fn end_epoch(&self) -> Result<Option<Duration>> {
        let cluster = &self.cluster;
        let put =
            || http::post(self.gateway_port, "/v3/kv/put", r#"{"key":"YQ==","value":"YQ=="}"#);
        wait_until("the restarts no longer delay puts", || put().is_some())?;

        let epoch = cluster.metric(WITNESS, "epoch");
        let mut change = cluster.quorate("config set time_tolerance=21s --config");
        change.arg(cluster.config_file("client-0"));
        change.arg("--admin-key").arg(cluster.directory.join("keys/admin-0.key"));
        let _change = Server::start(&mut change, &cluster.directory.join("change.log"))?;
        let mut longest = Duration::ZERO;
        wait_until("the next epoch has begun", || {
            let began = Instant::now();
            put();
            longest = longest.max(began.elapsed());
            (0..REPLICAS).all(|id| cluster.metric(id, "epoch") > epoch)
        })?;
        Ok(Some(longest))
    }
}
