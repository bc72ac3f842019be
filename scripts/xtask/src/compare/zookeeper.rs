//! Three nodes of ZooKeeper, from Debian's package.

use super::deployment::Deployment;
use super::network::{Links, Service};
use super::rows::System;
use super::tools::Tools;
use crate::process::{CommandExt, supervised};
use crate::{Result, http};
use std::fs;

pub const JAR: &str = "/usr/share/java/zookeeper.jar";

pub fn start(deployment: &mut Deployment, tools: &Tools) -> Result {
    for node in 0..System::ZooKeeper.nodes() {
        let name = format!("node-{node}");
        let home = deployment.directory.join(&name);
        fs::create_dir(&home)?;
        fs::write(home.join("myid"), node.to_string())?;
        let config = format!("dataDir={}\n{}", home.display(), settings(deployment.links, node));
        fs::write(home.with_extension("cfg"), config)?;
        let mut java = supervised("java");
        java.words(&format!("-Xmx512m -cp /etc/zookeeper/conf_example:{JAR}:/usr/share/java/*"))
            .words("-Dzookeeper.log.threshold=ERROR -Dzookeeper.root.logger=ERROR,CONSOLE")
            .arg("org.apache.zookeeper.server.quorum.QuorumPeerMain")
            .arg(home.with_extension("cfg"));
        deployment.spawn(&name, &mut java)?;
    }
    deployment.start_proxy(tools, &[Service::Peers, Service::Election, Service::Clients])
}

/// A node listens at the ports of its own entry in the list of members.
fn settings(links: Links, node: u16) -> String {
    let member = |other| {
        let port = if other == node { Links::own_port } else { Links::public_port };
        let [peers, election] =
            [Service::Peers, Service::Election].map(|service| port(links, service, other));
        format!("server.{other}=127.0.0.1:{peers}:{election}\n")
    };
    let members: String = (0..System::ZooKeeper.nodes()).map(member).collect();
    format!(
        "tickTime=2000\ninitLimit=10\nsyncLimit=5\nmaxClientCnxns=0\nadmin.enableServer=false\n\
         clientPortAddress=127.0.0.1\nclientPort={}\n{members}",
        links.own_port(Service::Clients, node),
    )
}

/// `None` until all nodes serve.
pub fn leader_port(links: Links) -> Option<u16> {
    let mode = |node| {
        let status =
            http::exchange(http::loopback(links.own_port(Service::Clients, node)), "srvr")?;
        status.lines().find_map(|line| line.strip_prefix("Mode: ")).map(str::to_owned)
    };
    let modes: Vec<_> = (0..System::ZooKeeper.nodes()).map(mode).collect::<Option<_>>()?;
    let (leader, _) = (0..).zip(modes).find(|(_, mode)| mode == "leader")?;
    Some(links.public_port(Service::Clients, leader))
}
