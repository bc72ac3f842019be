//! What is measured: the sections of the results, and their rows.

use super::attacks::Attack;
use super::network::{Network, REGIONS};
use super::peers::Peer;
use super::slow_links::Experiment;
use crate::Result;
use crate::cluster::REPLICAS;

const DISTANT_WRITERS: [u32; 3] = [1, 64, 1024];

#[derive(Clone, Copy, PartialEq)]
pub enum Section {
    Hostile,
    SmartBft,
    SmartBftDelayed,
    CometBft,
    CometBftFailures,
    Loopback,
    Native,
    Scaling,
    Regions,
    Rotation,
    NativeInRegions,
}

impl Section {
    pub const ALL: [Self; 11] = [
        Self::Hostile,
        Self::SmartBft,
        Self::SmartBftDelayed,
        Self::CometBft,
        Self::CometBftFailures,
        Self::Loopback,
        Self::Native,
        Self::Scaling,
        Self::Regions,
        Self::Rotation,
        Self::NativeInRegions,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Hostile => "hostile",
            Self::SmartBft => "smartbft-loopback",
            Self::SmartBftDelayed => "smartbft-20ms",
            Self::CometBft => "cometbft-loopback",
            Self::CometBftFailures => "cometbft-failures",
            Self::Loopback => "loopback",
            Self::Native => "native",
            Self::Scaling => "scaling",
            Self::Regions => "regions",
            Self::Rotation => "regions-rotation",
            Self::NativeInRegions => "regions-native",
        }
    }

    pub fn title(self) -> &'static str {
        match self {
            Self::Hostile => "Beside a hostile server",
            Self::SmartBft => "SmartBFT on loopback",
            Self::SmartBftDelayed => "SmartBFT with 20 ms round trips",
            Self::CometBft => "CometBFT on loopback",
            Self::CometBftFailures => "CometBFT with a failed node",
            Self::Loopback => "On loopback",
            Self::Native => "The native client",
            Self::Scaling => "More replicas",
            Self::Regions => "Four regions",
            Self::Rotation => "Four regions, with the primary in each",
            Self::NativeInRegions => "Four regions, with the native client",
        }
    }

    /// The system that Quorate is compared with.
    pub fn baseline(self) -> Option<System> {
        match self {
            Self::SmartBft | Self::SmartBftDelayed => Some(System::Peer(Peer::SmartBft)),
            Self::CometBft | Self::CometBftFailures => Some(System::Peer(Peer::CometBft)),
            Self::Hostile | Self::Scaling => None,
            _ => Some(System::Etcd),
        }
    }

    /// `quorate bench` knows the CPU time of replicas only if it has started them. It cannot start
    /// them behind a delay, or let one fail.
    pub fn has_cpu_times(self) -> bool {
        !matches!(self, Self::SmartBftDelayed | Self::CometBftFailures | Self::NativeInRegions)
    }

    fn network(self) -> Network {
        match self {
            Self::SmartBftDelayed => Network::Delayed,
            Self::Regions | Self::Rotation | Self::NativeInRegions => Network::Regions,
            _ => Network::Loopback,
        }
    }

    pub fn rows(self) -> Vec<Row> {
        let rows = |system, operation: Operation, clients: &[u32]| -> Vec<Row> {
            let case = |clients| Case {
                network: self.network(),
                operation,
                clients,
                failure: None,
                attack: None,
                is_control: false,
                peer: self.baseline().and_then(System::peer),
            };
            clients.iter().map(|&count| Row { section: self, case: case(count), system }).collect()
        };
        let gateway = |operation, clients| rows(System::Gateway(REPLICAS), operation, clients);
        let cold = |operation, clients| rows(System::ColdGateway, operation, clients);
        let native = |operation, clients| rows(System::Native, operation, clients);
        match self {
            Self::Hostile => {
                let under = |attack| {
                    let rows = native(PUT, &[1, 16]).into_iter();
                    rows.map(move |row| Row {
                        case: Case { attack: Some(attack), ..row.case },
                        ..row
                    })
                };
                Attack::ALL.into_iter().flat_map(under).collect()
            }
            Self::SmartBft | Self::CometBft => {
                [native(PUT, &[1, 16, 256]), native(MEDIUM_PUT, &[64])].concat()
            }
            Self::SmartBftDelayed | Self::Native => native(PUT, &[1, 16, 256]),
            Self::CometBftFailures => {
                let healthy = native(PUT, &[16])[0];
                let with = |failure| Case { failure: Some(failure), ..healthy.case };
                Failure::ALL.map(|failure| Row { case: with(failure), ..healthy }).into()
            }
            Self::Loopback => [
                gateway(PUT, &[1, 16, 256]),
                gateway(LARGE_PUT, &[16]),
                gateway(UPDATE, &[64]),
                gateway(RENEW, &[64]),
                gateway(GET, &[256]),
                gateway(LIST, &[4]),
                cold(GET, &[256]),
                cold(LIST, &[4]),
            ]
            .concat(),
            Self::Scaling => [1, 256]
                .map(|clients| {
                    [4, 7, 10, 16].map(|replicas| rows(System::Gateway(replicas), PUT, &[clients]))
                })
                .concat()
                .concat(),
            Self::Regions => [gateway(PUT, &DISTANT_WRITERS), gateway(GET, &[1, 64])].concat(),
            Self::NativeInRegions => native(GET, &[1]),
            Self::Rotation => {
                let others = (1..REGIONS.len() as u16).map(System::PrimaryIn);
                let systems = std::iter::once(System::Gateway(REPLICAS)).chain(others);
                systems.flat_map(|system| rows(system, PUT, &DISTANT_WRITERS)).collect()
            }
        }
    }
}

#[derive(Clone, Copy, PartialEq)]
pub enum System {
    /// etcd's client, the gateway, and this many replicas.
    Gateway(u16),
    /// The gateway with its mirror turned off.
    ColdGateway,
    /// The gateway, with the primary in this region instead of the application's.
    PrimaryIn(u16),
    /// Quorate's own client.
    Native,
    Peer(Peer),
    Etcd,
}

impl System {
    pub fn peer(self) -> Option<Peer> {
        match self {
            Self::Peer(peer) => Some(peer),
            _ => None,
        }
    }

    pub fn name(self) -> String {
        match self {
            Self::Gateway(replicas) => format!("gateway-{replicas}"),
            Self::ColdGateway => "cold-gateway".into(),
            Self::PrimaryIn(region) => format!("primary-in-{region}"),
            Self::Native => "native".into(),
            Self::Peer(peer) => peer.name().into(),
            Self::Etcd => "etcd".into(),
        }
    }

    pub fn product(self) -> &'static str {
        match self {
            Self::Gateway(_) | Self::ColdGateway | Self::PrimaryIn(_) | Self::Native => "Quorate",
            Self::Peer(peer) => peer.product(),
            Self::Etcd => "etcd",
        }
    }

    /// The number of servers that store the data.
    pub fn nodes(self) -> u16 {
        match self {
            Self::Gateway(replicas) => replicas,
            Self::ColdGateway | Self::PrimaryIn(_) | Self::Native | Self::Peer(_) => REPLICAS,
            Self::Etcd => 3,
        }
    }

    /// The region of node 0, which leads.
    pub fn first_region(self) -> u16 {
        if let Self::PrimaryIn(region) = self { region } else { 0 }
    }

    /// Whether each round gets a new cluster, which runs only during that round. These meet
    /// failures, which no cluster should carry into its next round. An idle CometBFT also polls,
    /// and would take CPU time from the others.
    pub fn is_new_in_each_round(self) -> bool {
        matches!(self, Self::Native | Self::Peer(_))
    }
}

#[derive(Clone, Copy, PartialEq)]
pub struct Operation {
    name: &'static str,
    label: &'static str,
    /// The `-operation` of `tests/go/load`.
    pub kind: &'static str,
    pub value_bytes: u32,
    keys: u32,
}

const fn operation(
    name: &'static str,
    label: &'static str,
    value_bytes: u32,
    keys: u32,
) -> Operation {
    Operation { name, label, kind: name, value_bytes, keys }
}

const PUT: Operation = operation("put", "put, 100 B", 100, 10_000);
const MEDIUM_PUT: Operation =
    Operation { kind: "put", ..operation("medium-put", "put, 4 KiB", 4 << 10, 10_000) };
pub const LARGE_PUT: Operation =
    Operation { kind: "put", ..operation("large-put", "put, 64 KiB", 64 << 10, 1000) };
pub const UPDATE: Operation = operation("update", "update, 4 KiB", 4 << 10, 1000);
const RENEW: Operation = operation("renew", "lease renewal", 100, 1000);
const GET: Operation = operation("get", "get", 100, 10_000);
const LIST: Operation = operation("list", "list of 10,000 × 1 KiB", 1 << 10, 10_000);

/// What happens to node 0. That is Quorate's primary; in CometBFT, it proposes every fourth block.
#[derive(Clone, Copy, PartialEq)]
pub enum Failure {
    /// It is killed during the measurement, so its connections close.
    Killed,
    /// It is stopped during the measurement, and its connections stay open.
    Frozen,
    /// The same, and Quorate gets short timeouts, as CometBFT always does.
    FrozenAndTuned,
}

impl Failure {
    const ALL: [Self; 3] = [Self::Killed, Self::Frozen, Self::FrozenAndTuned];

    /// The signal that node 0 gets.
    pub fn signal(self) -> &'static str {
        if self == Self::Killed { "KILL" } else { "STOP" }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Killed => "killed",
            Self::Frozen => "frozen",
            Self::FrozenAndTuned => "frozen-tuned",
        }
    }

    fn label(self) -> &'static str {
        match self {
            Self::Killed => "the leader is killed",
            Self::Frozen => "the leader freezes",
            Self::FrozenAndTuned => "the leader freezes, and Quorate is tuned",
        }
    }
}

/// A load in a network. Rows with the same case share their measurements.
#[derive(Clone, Copy, PartialEq)]
pub struct Case {
    pub network: Network,
    pub operation: Operation,
    pub clients: u32,
    pub failure: Option<Failure>,
    pub attack: Option<Attack>,
    /// Whether all servers are honest, although they have the settings for `attack`.
    pub is_control: bool,
    /// Keeps this case apart from the same load against other systems. Otherwise, etcd and a
    /// gateway would idle beside the peer, which suffers more from that than Quorate does.
    peer: Option<Peer>,
}

impl Case {
    pub fn name(self) -> String {
        let prefix = self.peer.map(|peer| format!("{}-", peer.name())).unwrap_or_default();
        format!("{prefix}{}/{}", self.network.name(), self.load())
    }

    fn load(self) -> String {
        let trouble = self.failure.map(Failure::name).or(self.attack.map(Attack::name));
        let trouble = trouble.map(|name| format!("-{name}")).unwrap_or_default();
        format!("{}-{}{trouble}", self.operation.name, self.clients)
    }

    pub fn control(self) -> Self {
        Self { is_control: true, ..self }
    }

    /// The attack that really takes place.
    pub fn active_attack(self) -> Option<Attack> {
        self.attack.filter(|_| !self.is_control)
    }

    /// Whether the load changes keys, so that checkpoints and the history matter.
    pub fn is_writing(self) -> bool {
        matches!(self.operation.kind, "put" | "update")
    }

    /// The bytes to write before a measurement. With the default history, they also fill the log of
    /// 1 GiB: while that still grows, each of its bytes is first written as a zero.
    pub fn bytes_to_fill(self) -> u64 {
        let is_large = self.operation.value_bytes > PUT.value_bytes;
        if is_large { 1_088 << 20 } else { self.history_bytes() }
    }

    /// The cluster's `history_bytes`. Small values would take millions of writes to fill the
    /// default.
    pub fn history_bytes(self) -> u64 {
        if self.operation.value_bytes > PUT.value_bytes { 512 << 20 } else { 32 << 20 }
    }

    /// With delays, creating many keys would take longer than the measurement.
    pub fn keys(self) -> u32 {
        if self.network == Network::Loopback { self.operation.keys } else { 200 }
    }
}

#[derive(Clone, Copy, PartialEq)]
pub struct Row {
    pub section: Section,
    pub case: Case,
    /// The variant of Quorate.
    pub system: System,
}

impl Row {
    /// Quorate, and then the systems that it is compared with.
    pub fn systems(self) -> Vec<System> {
        let peers = self.case.attack.into_iter().flat_map(Attack::peers).copied().map(System::Peer);
        std::iter::once(self.system).chain(self.section.baseline()).chain(peers).collect()
    }

    pub fn label(self) -> String {
        let Case { operation, clients, failure, attack, .. } = self.case;
        let trouble = failure.map(Failure::label).or(attack.map(Attack::label));
        let plural = if clients == 1 { "" } else { "s" };
        let variant = match (self.section, self.system) {
            (Section::Scaling, system) => format!(", {} replicas", system.nodes()),
            (_, System::ColdGateway) => ", cold mirror".into(),
            _ => trouble.map(|label| format!(", {label}")).unwrap_or_default(),
        };
        format!("{}, {clients} client{plural}{variant}", operation.label)
    }

    /// The values of `--only` that select this row. The last one is the most specific.
    fn selectors(self) -> [String; 6] {
        let section = self.section.name();
        // `cometbft` selects both of its sections.
        let group = section.split('-').next().unwrap_or(section);
        let cold = if self.system == System::ColdGateway { "cold-" } else { "" };
        let operation = format!("{cold}{}", self.case.operation.name);
        let load = format!("{cold}{}", self.case.load());
        let qualified = |name| format!("{section}/{name}");
        [
            group.into(),
            section.into(),
            operation.clone(),
            load.clone(),
            qualified(operation),
            qualified(load),
        ]
    }
}

/// What `--only` selects.
pub struct Selection {
    pub rows: Vec<Row>,
    pub experiments: Vec<Experiment>,
}

pub fn select(selectors: &[String]) -> Result<Selection> {
    let mut rows = Section::ALL.map(Section::rows).concat();
    let of_rows = rows.iter().map(|row| row.selectors().to_vec());
    let of_experiments = Experiment::ALL.map(|experiment| vec![experiment.name().to_owned()]);
    let known: Vec<_> = of_rows.chain(of_experiments).collect();
    let is_known = |selector: &String| known.iter().any(|names| names.contains(selector));
    if let Some(unknown) = selectors.iter().find(|selector| !is_known(selector)) {
        let mut names: Vec<_> = known.iter().filter_map(|names| names.last().cloned()).collect();
        names.dedup();
        let names = names.join("\n  ");
        return Err(format!("--only {unknown} selects nothing; the rows are:\n  {names}").into());
    }
    let is_selected = |names: &[String]| names.iter().any(|name| selectors.contains(name));
    rows.retain(|row| is_selected(&row.selectors()));
    let mut experiments = Experiment::ALL.to_vec();
    experiments.retain(|experiment| is_selected(&[experiment.name().to_owned()]));
    Ok(Selection { rows, experiments })
}
