//! Quorate's replicas and gateway, with default settings except the size of the history. One
//! row also shortens the timeouts, and the primary does not move between regions.

use super::deployment::Deployment;
use super::network::{Links, Network, Service};
use super::rows::{Case, Failure, System};
use super::tools::Tools;
use crate::cluster::Cluster;
use crate::{Result, http};
use std::fs;
use std::path::Path;

pub fn start_with_gateway(
    deployment: &mut Deployment,
    tools: &Tools,
    case: Case,
    arguments: &str,
) -> Result {
    let cluster = start_replicas(deployment, tools, case, 1)?;
    let port = gateway_port(deployment.links);
    let mut gateway = cluster.quorate(&format!("gateway --listen 127.0.0.1:{port} {arguments}"));
    deployment.spawn("gateway", gateway.arg("--config").arg(cluster.config_file("client-0")))?;
    deployment.cluster = Some(cluster);
    Ok(())
}

/// If possible, `quorate bench` starts its own replicas: only then does it know their CPU time.
pub fn start_for_bench(deployment: &mut Deployment, tools: &Tools, case: Case) -> Result {
    if deployment.links.are_delayed() || case.failure.is_some() {
        deployment.cluster = Some(start_replicas(deployment, tools, case, case.clients)?);
    }
    Ok(())
}

fn start_replicas(
    deployment: &mut Deployment,
    tools: &Tools,
    case: Case,
    clients: u32,
) -> Result<Cluster> {
    let links = deployment.links;
    let replicas = deployment.system.nodes();
    let cluster = Cluster::init(
        &tools.quorate,
        deployment.directory.join("cluster"),
        links.public_port(Service::Peers, 0),
        &format!(
            "--replicas {replicas} --clients {clients} --set history_bytes={}",
            case.history_bytes()
        ),
    )?;
    if case.failure == Some(Failure::FrozenAndTuned) {
        for id in 0..replicas {
            // A replica warns of anything shorter.
            set(&cluster.config_file(&format!("replica-{id}")), "view_change_timeout", "100ms")?;
        }
        for id in 0..clients {
            set(&cluster.config_file(&format!("client-{id}")), "retry_interval", "50ms")?;
        }
    }
    for id in 0..replicas {
        let file = cluster.config_file(&format!("replica-{id}"));
        if case.network == Network::Regions {
            set(&file, "term", "1h")?;
        }
        let listen = format!("listen = \"127.0.0.1:{}\"\n", links.own_port(Service::Peers, id));
        fs::write(&file, listen + &fs::read_to_string(&file)?)?;
        deployment.servers.push(cluster.start(id, "")?);
    }
    deployment.start_proxy(tools, &[Service::Peers])?;
    Ok(cluster)
}

/// A new file lists each setting in a comment.
pub fn set(file: &Path, name: &str, value: &str) -> Result {
    let text = fs::read_to_string(file)?;
    let comment = text.lines().find(|line| line.starts_with(&format!("# {name} = ")));
    let comment = comment.ok_or(format!("{} lacks {name}", file.display()))?;
    Ok(fs::write(file, text.replace(comment, &format!("{name} = {value:?}")))?)
}

/// The gateway runs beside the application, so this port is never behind the proxy.
fn gateway_port(links: Links) -> u16 {
    links.public_port(Service::Clients, 0)
}

pub fn ready_port(deployment: &Deployment) -> Option<u16> {
    let port = gateway_port(deployment.links);
    let Some(cluster) = &deployment.cluster else { return Some(port) };
    let is_ready = (0..deployment.system.nodes()).all(|id| cluster.is_ready(id))
        && (deployment.system == System::Native || http::get(port, "/health").is_some());
    is_ready.then_some(port)
}

/// Across regions, the figures depend on where the primary is.
pub fn require_first_primary(deployment: &Deployment) -> Result {
    match &deployment.cluster {
        Some(cluster) if cluster.metric(0, "is_primary") != Some(1) => {
            Err("the primary has changed during the measurement".into())
        }
        _ => Ok(()),
    }
}
