//! Quorate's replicas and gateway, with default settings except the size of the history. The
//! tuned rows also shorten the timeouts, and the primary does not move between regions.

use super::attacks::{Attack, HOSTILE_NODE};
use super::deployment::Deployment;
use super::network::{Links, Network, Service};
use super::rows::{Case, Failure, System};
use super::tools::Tools;
use crate::cluster::Cluster;
use crate::process::{CommandExt, Server};
use crate::{Result, http};
use std::fs;
use std::path::Path;
use std::process::Command;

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
    if deployment.links.are_delayed() || case.failure.is_some() || case.attack.is_some() {
        let clients = case.clients + u32::from(case.attack == Some(Attack::Flood));
        deployment.cluster = Some(start_replicas(deployment, tools, case, clients)?);
    }
    Ok(())
}

/// Lets the last client write as fast as it can. `quorate bench` begins with client 0, so it gets a
/// directory in which the last client has that place.
pub fn start_flood(deployment: &Deployment, case: Case) -> Result<Server> {
    let cluster = deployment.cluster.as_ref().ok_or("a flood needs a cluster")?;
    let directory = deployment.directory.join("flood");
    fs::create_dir(&directory)?;
    let files = ["config", "keys"].map(|name| cluster.directory.join(name));
    Command::new("cp").arg("-pR").args(files).arg(&directory).run()?;
    let last = cluster.config_file(&format!("client-{}", case.clients));
    fs::copy(last, directory.join("config/client-0.toml"))?;
    let mut flood = cluster.quorate("bench --clients 1 --in-flight 4096 --duration 10m --dir");
    Server::start(flood.arg(directory), &deployment.directory.join("flood.log"))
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
    let has_short_terms = case.attack == Some(Attack::HoldingWhenTuned);
    if has_short_terms || case.failure == Some(Failure::FrozenAndTuned) {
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
        } else if has_short_terms {
            set(&file, "term", "4s")?;
        }
        let listen = format!("listen = \"127.0.0.1:{}\"\n", links.own_port(Service::Peers, id));
        fs::write(&file, listen + &fs::read_to_string(&file)?)?;
        let attack = case.active_attack().filter(|_| id == HOSTILE_NODE);
        let command =
            attack.map(|attack| format!("byzantine-node --behaviour {}", attack.behaviour()));
        deployment.servers.push(cluster.start(id, command.as_deref().unwrap_or("node"))?);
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
