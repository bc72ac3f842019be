//! Three nodes of etcd, with default settings except for a larger quota.

use super::{Options, System, WITNESS};
use crate::compare::tools::{ETCD_PACKAGE, GO_MODULE, build_go};
use crate::process::{CommandExt, Server, supervised, wait_until};
use crate::{Result, http};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::time::Duration;

const NODES: u16 = 3;
const QUOTA_BYTES: u64 = 8 << 30;

struct Etcd {
    directory: PathBuf,
    base_port: u16,
}

pub fn start(options: &Options, directory: &Path) -> Result<(Box<dyn System>, Vec<Server>)> {
    build_go(GO_MODULE, ETCD_PACKAGE, &directory.join("etcd"))?;
    build_go(GO_MODULE, "go.etcd.io/etcd/etcdctl/v3", &directory.join("etcdctl"))?;
    let etcd = Etcd { directory: directory.to_owned(), base_port: options.base_port };
    let servers = (0..NODES).map(|id| etcd.start(id)).collect::<Result<_>>()?;
    wait_until("the right node leads", || {
        let request = json!({ "targetID": etcd.member_id(WITNESS) });
        (0..NODES).any(|id| etcd.call(id, "maintenance/transfer-leadership", &request).is_some())
    })?;
    Ok((Box::new(etcd), servers))
}

impl Etcd {
    fn port(&self, id: u16) -> u16 {
        self.base_port + NODES + id
    }

    fn peer_url(&self, id: u16) -> String {
        format!("http://127.0.0.1:{}", self.base_port + id)
    }

    fn call(&self, id: u16, method: &str, request: &Value) -> Option<Value> {
        let response = http::post(self.port(id), &format!("/v3/{method}"), &request.to_string())?;
        serde_json::from_str(&response).ok()
    }

    fn member_id(&self, id: u16) -> Option<Value> {
        let list = self.call(WITNESS, "cluster/member/list", &json!({}))?;
        let mut members = list["members"].as_array()?.iter();
        Some(members.find(|member| member["peerURLs"][0] == self.peer_url(id))?["ID"].clone())
    }

    fn start_node(&self, id: u16, cluster_state: &str) -> Result<Server> {
        let members =
            Vec::from_iter((0..NODES).map(|id| format!("node-{id}={}", self.peer_url(id))));
        let clients = format!("http://127.0.0.1:{}", self.port(id));
        let peers = self.peer_url(id);
        let mut etcd = supervised(self.directory.join("etcd"));
        etcd.words(&format!("--name node-{id} --initial-cluster {}", members.join(",")))
            .words(&format!("--initial-cluster-state {cluster_state}"))
            .words(&format!("--listen-client-urls {clients} --advertise-client-urls {clients}"))
            .words(&format!("--listen-peer-urls {peers} --initial-advertise-peer-urls {peers}"))
            .words(&format!("--quota-backend-bytes {QUOTA_BYTES} --log-level error --data-dir"))
            .arg(self.data_directory(id));
        Server::start(&mut etcd, &self.directory.join(format!("node-{id}.log")))
    }
}

impl System for Etcd {
    fn client_port(&self) -> u16 {
        self.port(WITNESS)
    }

    fn data_directory(&self, id: u16) -> PathBuf {
        self.directory.join(format!("node-{id}"))
    }

    fn start(&self, id: u16) -> Result<Server> {
        self.start_node(id, "new")
    }

    /// etcd refuses these changes for some seconds after a failure. That time does not count.
    fn start_without_data(&self, id: u16) -> Result<Server> {
        let remove = json!({ "ID": self.member_id(id) });
        let add = json!({ "peerURLs": [self.peer_url(id)] });
        for (method, request) in [("cluster/member/remove", remove), ("cluster/member/add", add)] {
            wait_until("etcd has changed its members", || {
                self.call(WITNESS, method, &request).is_some()
            })?;
        }

        // The new node exits if it asks one that has not applied the change yet.
        wait_until("the other nodes know the new one", || {
            (0..NODES).all(|other| other == id || http::get(self.port(other), "/readyz").is_some())
        })?;
        self.start_node(id, "existing")
    }

    /// A node serves this only after the cluster has committed its announcement.
    fn revision(&self, id: u16) -> Option<u64> {
        let status = self.call(id, "maintenance/status", &json!({}))?;
        status["header"]["revision"].as_str()?.parse().ok()
    }

    fn save_snapshot(&self, file: &Path) -> Result {
        let mut save = supervised(self.directory.join("etcdctl"));
        save.words(&format!("--endpoints 127.0.0.1:{} snapshot save", self.client_port()));
        save.arg(file).read().map(drop)
    }

    fn end_epoch(&self) -> Result<Option<Duration>> {
        Ok(None)
    }
}
