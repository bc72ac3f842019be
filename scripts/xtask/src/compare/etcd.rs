//! Three nodes of etcd, with default settings except for a larger quota.

use super::deployment::Deployment;
use super::network::{Links, Service};
use super::rows::System;
use super::tools::Tools;
use crate::process::{CommandExt, supervised};
use crate::{Result, http};
use serde_json::{Value, json};

/// Nothing compacts the history, so large values could exceed the default of 2 GiB.
const QUOTA_BYTES: u64 = 8 << 30;

pub fn start(deployment: &mut Deployment, tools: &Tools) -> Result {
    let links = deployment.links;
    let public = |service, node| format!("http://127.0.0.1:{}", links.public_port(service, node));
    let own = |service, node| format!("http://127.0.0.1:{}", links.own_port(service, node));
    let nodes = 0..System::Etcd.nodes();
    let members: Vec<_> =
        nodes.clone().map(|node| format!("node-{node}={}", public(Service::Peers, node))).collect();
    for node in nodes {
        let name = format!("node-{node}");
        let mut etcd = supervised(&tools.etcd);
        etcd.args(["--name", &name, "--initial-cluster", &members.join(",")])
            .args(["--listen-client-urls", &own(Service::Clients, node)])
            .args(["--advertise-client-urls", &public(Service::Clients, node)])
            .args(["--listen-peer-urls", &own(Service::Peers, node)])
            .args(["--initial-advertise-peer-urls", &public(Service::Peers, node)])
            .words(&format!("--quota-backend-bytes {QUOTA_BYTES} --logger zap --log-level error"))
            .arg("--data-dir")
            .arg(deployment.directory.join(&name));
        deployment.spawn(&name, &mut etcd)?;
    }
    deployment.start_proxy(tools, &[Service::Peers, Service::Clients])
}

/// Returns the port of node 0 once all nodes know it as their leader, and asks any other leader to
/// hand over to it. That is etcd's best case: node 0 is the nearest to the application.
pub fn leader_port(links: Links) -> Option<u16> {
    let port = |node| links.own_port(Service::Clients, node);
    let status =
        |node| serde_json::from_str(&http::post(port(node), "/v3/maintenance/status", "{}")?).ok();
    let statuses: Vec<Value> = (0..System::Etcd.nodes()).map(status).collect::<Option<_>>()?;
    let wanted = statuses[0]["header"]["member_id"].as_str()?;
    if statuses.iter().all(|status| status["leader"] == wanted) {
        return Some(links.public_port(Service::Clients, 0));
    }
    let (leader, _) = (0..)
        .zip(&statuses)
        .find(|(_, status)| status["leader"] == status["header"]["member_id"])?;
    let request = json!({ "targetID": wanted }).to_string();
    http::post(port(leader), "/v3/maintenance/transfer-leadership", &request);
    None
}
