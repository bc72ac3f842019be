//! Our Byzantine peers, CometBFT and SmartBFT, each with four servers of the store in
//! `tests/go/peers`.
//!
//! These programs remove the waits and limits that a private network does not need. The best values
//! of a few more settings depend on the load and on the machine. So each load first tries several
//! [`Tuning`]s, and is then measured with the best one.

use super::attacks::HOSTILE_NODE;
use super::deployment::Deployment;
use super::network::{Links, Service};
use super::rows::Case;
use super::tools::Tools;
use crate::cluster::REPLICAS;
use crate::process::{CommandExt, supervised};
use crate::{Result, http};
use std::net::TcpStream;

pub const MODULE: &str = "tests/go/peers";

#[derive(Clone, Copy, PartialEq)]
pub enum Peer {
    CometBft,
    SmartBft,
}

impl Peer {
    pub const ALL: [Self; 2] = [Self::CometBft, Self::SmartBft];

    /// Also the name of its program in [`MODULE`].
    pub fn name(self) -> &'static str {
        match self {
            Self::CometBft => "cometbft",
            Self::SmartBft => "smartbft",
        }
    }

    pub fn product(self) -> &'static str {
        match self {
            Self::CometBft => "CometBFT",
            Self::SmartBft => "SmartBFT",
        }
    }

    /// The module of its consensus library, as `go.mod` names it.
    pub fn go_module(self) -> &'static str {
        match self {
            Self::CometBft => "github.com/cometbft/cometbft",
            Self::SmartBft => "github.com/hyperledger/SmartBFT",
        }
    }

    /// The tunings that are worth a trial.
    pub fn tunings(self, case: Case) -> Vec<Tuning> {
        match (case.attack, self) {
            (Some(attack), _) => attack.tunings(self, case.clients),
            (None, Self::CometBft) => cometbft_tunings(case),
            (None, Self::SmartBft) => smartbft_tunings(case),
        }
    }
}

fn cometbft_tunings(case: Case) -> Vec<Tuning> {
    if case.failure.is_some() {
        // The validators propose in turn, so the others wait for a dead one at every fourth block.
        return vec![
            Tuning::threads("-timeout-propose 25ms"),
            Tuning::threads("-timeout-propose 25ms -flush-throttle 100us"),
            Tuning::one_thread("-timeout-propose 25ms -gossip-sleep 100us"),
            Tuning::one_thread("-timeout-propose 50ms -gossip-sleep 100us"),
        ];
    }
    vec![
        Tuning::threads("-gossip-sleep 1ms"),
        Tuning::threads("-gossip-sleep 100us"),
        Tuning::one_thread("-gossip-sleep 1ms -flush-throttle 100us"),
        Tuning::one_thread("-gossip-sleep 100us"),
        // A wait after each block makes the next one larger.
        Tuning::threads("-timeout-commit 10ms -flush-throttle 1ms"),
        Tuning::one_thread("-timeout-commit 10ms -flush-throttle 1ms"),
        // These check the signatures of new requests in batches.
        Tuning::threads("-gossip-sleep 1ms -gather 2ms"),
        Tuning::threads("-timeout-commit 10ms -flush-throttle 1ms -gather 2ms"),
        Tuning::one_thread("-timeout-commit 10ms -flush-throttle 1ms -gather 2ms"),
    ]
}

/// SmartBFT's leader proposes a batch when it is full, or after a fixed wait. It is fastest if that
/// size fits the number of clients, which a real operator would not know.
fn smartbft_tunings(case: Case) -> Vec<Tuning> {
    // With half of the clients in a batch, the others can send their next requests meanwhile.
    let mut sizes = vec![case.clients, case.clients.div_ceil(2)];
    sizes.dedup();
    let fitted = sizes.into_iter().map(|size| format!("-batch-size {size} -batch-wait 40ms"));
    let batching = fitted.chain(["-batch-wait 1ms".to_owned()]);
    let collect_timeout = if case.network.is_distant() { " -collect-timeout 100ms" } else { "" };
    let variants = |batching: String| {
        [
            Tuning::one_thread(&format!("{batching}{collect_timeout}")),
            Tuning::one_thread(&format!("{batching} -lazy{collect_timeout}")),
            Tuning::one_thread(&format!("{batching} -lazy -gather 1ms{collect_timeout}")),
            Tuning::threads(&format!("{batching} -lazy -gather 2ms{collect_timeout}")),
        ]
    };
    batching.flat_map(variants).collect()
}

#[derive(Clone)]
pub struct Tuning {
    /// Options of the server.
    options: String,
    /// Whether each server runs Go code on one thread only. Where four of them share two cores,
    /// that saves many context switches.
    is_single_threaded: bool,
    /// For how many milliseconds a hostile leader can hold a proposal back with these options.
    hold: Option<u32>,
}

impl Tuning {
    pub fn threads(options: &str) -> Self {
        Self { options: options.to_owned(), is_single_threaded: false, hold: None }
    }

    pub fn one_thread(options: &str) -> Self {
        Self { options: options.to_owned(), is_single_threaded: true, hold: None }
    }

    pub fn with_hold(self, milliseconds: u32) -> Self {
        Self { hold: Some(milliseconds), ..self }
    }

    pub fn describe(&self) -> String {
        let threads = if self.is_single_threaded { ", one thread" } else { "" };
        let hold =
            self.hold.map(|hold| format!("; the attacker holds for {hold} ms")).unwrap_or_default();
        format!("`{}`{threads}{hold}", self.options)
    }

    /// Higher is better. `report` is that of the load.
    pub fn score(case: Case, report: &serde_json::Value) -> Option<f64> {
        match case.failure {
            None => report["throughput"].as_f64(),
            Some(_) => Some(-report["longest_pause_us"].as_f64()?),
        }
    }
}

pub fn start(
    deployment: &mut Deployment,
    tools: &Tools,
    case: Case,
    peer: Peer,
    tuning: &Tuning,
) -> Result {
    let links = deployment.links;
    let own = |service, node| http::loopback(links.own_port(service, node));
    for node in 0..REPLICAS {
        let name = format!("node-{node}");
        let mut server = supervised(tools.peer(peer));
        server
            .words(&format!("-id {node} -peers {}", addresses(links, Service::Peers)))
            .words(&format!("-listen {}", own(Service::Peers, node)))
            .words(&format!("-clients {}", own(Service::Clients, node)))
            .words(&tuning.options)
            .arg("-dir")
            .arg(deployment.directory.join(&name));
        if let Some(hold) = tuning.hold.filter(|_| node == HOSTILE_NODE && !case.is_control) {
            server.words(&format!("-hold {hold}ms"));
        }
        // The machine has memory to spare, so the garbage collector need not run often. SmartBFT
        // allocates so much that a still larger heap would slow it down again.
        server.env("GOGC", if peer == Peer::SmartBft { "300" } else { "1000" });
        if tuning.is_single_threaded {
            server.env("GOMAXPROCS", "1");
        }
        deployment.spawn(&name, &mut server)?;
    }
    deployment.start_proxy(tools, &[Service::Peers, Service::Clients])
}

/// Where other hosts reach this service of all servers, separated by commas.
pub fn addresses(links: Links, service: Service) -> String {
    let address = |node| http::loopback(links.public_port(service, node)).to_string();
    (0..REPLICAS).map(address).collect::<Vec<_>>().join(",")
}

/// A server opens its port for clients once the others are connected.
pub fn ready_port(links: Links) -> Option<u16> {
    let is_open = |node| {
        let address = http::loopback(links.own_port(Service::Clients, node));
        TcpStream::connect(address).is_ok()
    };
    (0..REPLICAS).all(is_open).then(|| links.public_port(Service::Clients, 0))
}
