//! Ports on loopback, and the simulated distances between them.

use crate::Result;
use serde_json::{Map, Value, json};
use std::net::TcpListener;

/// Each node of a system is in the region after that of the previous node.
pub const REGIONS: [&str; 4] = ["Virginia", "Oregon", "Ireland", "Frankfurt"];

/// Typical round trips between cloud data centres in [`REGIONS`], in milliseconds.
pub const REGION_ROUND_TRIPS: [[u32; 4]; 4] =
    [[1, 64, 68, 90], [64, 1, 120, 142], [68, 120, 1, 22], [90, 142, 22, 1]];

/// The region of the application and its gateway.
const APPLICATION: u16 = 0;

#[derive(Clone, Copy, PartialEq)]
pub enum Network {
    Loopback,
    /// 20 ms round trips between any two hosts. The application shares a host with its gateway.
    Delayed,
    Regions,
}

impl Network {
    pub fn name(self) -> &'static str {
        match self {
            Self::Loopback => "loopback",
            Self::Delayed => "20ms",
            Self::Regions => "regions",
        }
    }

    pub fn is_distant(self) -> bool {
        self != Self::Loopback
    }

    fn round_trip_ms(self, from: u16, to: u16) -> u32 {
        match self {
            Self::Loopback => 0,
            Self::Delayed => 20,
            Self::Regions => REGION_ROUND_TRIPS[usize::from(from)][usize::from(to)],
        }
    }
}

/// What a node serves at a port. The value is the distance from the first port of a system.
#[derive(Clone, Copy, PartialEq)]
pub enum Service {
    /// Quorate's replicas also serve their clients here.
    Peers = 0,
    Clients = 20,
}

/// Behind the proxy, a node listens this far above the port that the others dial.
const PROXY_OFFSET: u16 = 50;

/// The ports of one system, including the admin ports of Quorate.
const BLOCK_PORTS: u16 = 120;

/// Hands out blocks of free ports, below the range that Linux uses for outgoing connections.
pub struct Ports(u32);

impl Ports {
    const BLOCKS: u32 = 100;

    /// Concurrent runs are unlikely to start at the same block.
    pub fn new() -> Self {
        Self(std::process::id())
    }

    pub fn next_block(&mut self) -> Result<u16> {
        for _ in 0..Self::BLOCKS {
            self.0 += 1;
            let first = 20_000 + (self.0 % Self::BLOCKS) as u16 * BLOCK_PORTS;
            if (first..first + BLOCK_PORTS)
                .all(|port| TcpListener::bind(("127.0.0.1", port)).is_ok())
            {
                return Ok(first);
            }
        }
        Err("too few free ports between 20000 and 32000; stop the servers that use them".into())
    }
}

/// How the nodes of one system are reached.
#[derive(Clone, Copy)]
pub struct Links {
    pub network: Network,
    /// Added to every link, in each direction.
    pub extra_delay_us: u32,
    pub first_port: u16,
    /// The region of node 0.
    pub first_region: u16,
}

impl Links {
    pub fn are_delayed(self) -> bool {
        self.network.is_distant() || self.extra_delay_us > 0
    }

    /// The port that other hosts dial.
    pub fn public_port(self, service: Service, node: u16) -> u16 {
        self.first_port + service as u16 + node
    }

    /// The port at which the node listens.
    pub fn own_port(self, service: Service, node: u16) -> u16 {
        self.public_port(service, node) + if self.are_delayed() { PROXY_OFFSET } else { 0 }
    }

    /// The argument of `tests/go/delay`. `pids` has the process of each node; connections of
    /// all other processes count as the application's.
    pub fn routes(self, services: &[Service], pids: &[u32]) -> Value {
        let nodes = 0..pids.len() as u16;
        let ports = nodes.flat_map(|node| services.iter().map(move |&service| (service, node)));
        ports.map(|(service, node)| self.route(service, node, pids)).collect()
    }

    fn route(self, service: Service, node: u16, pids: &[u32]) -> Value {
        let region_of = |node| (self.first_region + node) % REGIONS.len() as u16;
        let delay =
            |from| self.network.round_trip_ms(from, region_of(node)) * 500 + self.extra_delay_us;
        let exceptions: Map<_, _> = (0..)
            .map(region_of)
            .zip(pids)
            .filter(|&(from, _)| service != Service::Clients && delay(from) != delay(APPLICATION))
            .map(|(from, pid)| (pid.to_string(), delay(from).into()))
            .collect();
        json!({
            "listen": format!("127.0.0.1:{}", self.public_port(service, node)),
            "target": format!("127.0.0.1:{}", self.own_port(service, node)),
            "delay_us": delay(APPLICATION),
            "delay_us_by_pid": exceptions,
        })
    }
}
