//! Four validators of CometBFT, with the key-value store in `tests/go/cometbft`.
//!
//! That program removes the waits and limits that a private network does not need. The best values
//! of a few more settings depend on the load and on the machine. So each load first tries several
//! [`Tuning`]s, and is then measured with the best one.

use super::deployment::Deployment;
use super::network::{Links, Service};
use super::rows::{Case, Failure, System};
use super::tools::Tools;
use crate::process::{CommandExt, supervised};
use crate::{Result, http};
use std::net::TcpStream;

pub const MODULE: &str = "tests/go/cometbft";

#[derive(Clone, Copy)]
pub struct Tuning {
    /// Options of the validator.
    options: &'static str,
    /// Whether each validator runs Go code on one thread only. Where four of them share two cores,
    /// that saves many context switches.
    is_single_threaded: bool,
}

impl Tuning {
    const fn threads(options: &'static str) -> Self {
        Self { options, is_single_threaded: false }
    }

    const fn one_thread(options: &'static str) -> Self {
        Self { options, is_single_threaded: true }
    }

    /// The tunings that are worth a trial.
    pub fn candidates(case: Case) -> Vec<Self> {
        if case.failure.is_some() {
            // The validators propose in turn, so the others wait for a dead one at every fourth block.
            return vec![
                Self::threads("-timeout-propose 25ms"),
                Self::threads("-timeout-propose 25ms -flush-throttle 100us"),
                Self::one_thread("-timeout-propose 25ms -gossip-sleep 100us"),
                Self::one_thread("-timeout-propose 50ms -gossip-sleep 100us"),
            ];
        }
        vec![
            Self::threads("-gossip-sleep 1ms"),
            Self::threads("-gossip-sleep 100us"),
            Self::one_thread("-gossip-sleep 1ms -flush-throttle 100us"),
            Self::one_thread("-gossip-sleep 100us"),
            // A wait after each block makes the next one larger.
            Self::threads("-timeout-commit 10ms -flush-throttle 1ms"),
            Self::one_thread("-timeout-commit 10ms -flush-throttle 1ms"),
        ]
    }

    pub fn describe(self) -> String {
        let threads = if self.is_single_threaded { ", one thread" } else { "" };
        format!("`{}`{threads}", self.options)
    }

    /// Higher is better. `report` is that of the load.
    pub fn score(case: Case, report: &serde_json::Value) -> Option<f64> {
        match case.failure {
            None | Some(Failure::Down) => report["throughput"].as_f64(),
            Some(Failure::Killed | Failure::Frozen | Failure::FrozenAndTuned) => {
                Some(-report["longest_pause_us"].as_f64()?)
            }
        }
    }
}

pub fn start(deployment: &mut Deployment, tools: &Tools, tuning: Tuning) -> Result {
    let links = deployment.links;
    let own = |service, node| http::loopback(links.own_port(service, node));
    for node in 0..System::CometBft.nodes() {
        let name = format!("node-{node}");
        let mut validator = supervised(&tools.cometbft);
        validator
            .words(&format!("-id {node} -peers {}", addresses(links, Service::Peers)))
            .words(&format!("-listen {}", own(Service::Peers, node)))
            .words(&format!("-clients {}", own(Service::Clients, node)))
            .words(tuning.options)
            .arg("-dir")
            .arg(deployment.directory.join(&name));
        // The machine has memory to spare, so the garbage collector need not run often.
        validator.env("GOGC", "1000");
        if tuning.is_single_threaded {
            validator.env("GOMAXPROCS", "1");
        }
        deployment.spawn(&name, &mut validator)?;
    }
    deployment.start_proxy(tools, &[Service::Peers, Service::Clients])
}

/// Where other hosts reach this service of all validators, separated by commas.
pub fn addresses(links: Links, service: Service) -> String {
    let address = |node| http::loopback(links.public_port(service, node)).to_string();
    (0..System::CometBft.nodes()).map(address).collect::<Vec<_>>().join(",")
}

/// A validator opens its port for clients after the first block.
pub fn ready_port(links: Links) -> Option<u16> {
    let is_open = |node| {
        let address = http::loopback(links.own_port(Service::Clients, node));
        TcpStream::connect(address).is_ok()
    };
    (0..System::CometBft.nodes()).all(is_open).then(|| links.public_port(Service::Clients, 0))
}
