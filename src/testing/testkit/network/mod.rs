//! A network that a test can delay and partition.
//!
//! Each replica and client gets its own copy of the cluster file. In that copy, the address of
//! every other replica points to a dedicated TCP relay. Every relay thus serves one known pair of
//! caller and replica, and does not need to understand the encrypted traffic.

mod relay;

use crate::ClusterError;
use quorate_config::{ClusterFile, Layout};
use relay::Relay;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};
use tokio::runtime::{self, Runtime};

/// The name of the directory for the configuration files that route through the relays. It is a
/// sibling of the original configuration directory, so relative paths in the files stay valid.
pub const RELAYED: &str = "relayed";

/// One end of a link. A plain number converts to a replica.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[non_exhaustive]
pub enum Site {
    /// The replica with this number.
    Replica(u16),
    /// The client with this number, including all connected instances of it.
    Client(u32),
}

impl From<u16> for Site {
    fn from(replica: u16) -> Site {
        Site::Replica(replica)
    }
}

/// The links between each two replicas, and between each client and each replica.
///
/// Select some links, and then apply a fault to them. Faults accumulate until you heal the links.
///
/// ```no_run
/// # use quorate_testkit::{Network, Site};
/// # use std::time::Duration;
/// # fn test(network: &Network) {
/// network.all().delay(Duration::from_millis(20));
/// network.between([0, 1], [2, 3]).partition();
/// network.around(Site::Client(0)).limit(64_000);
/// network.all().heal();
/// # }
/// ```
///
/// # Panics
/// If a selection names a replica or a client that does not exist, or contains no link.
pub struct Network {
    /// The relays, keyed by the site that opens connections and the replica that it connects to.
    relays: BTreeMap<(Site, Site), Arc<Relay>>,
    /// The relays have their own thread, so that they work while the test blocks.
    runtime: Option<Runtime>,
}

quorate_core::debug_as_name!(Network);

/// Some links of a [`Network`]. Each change applies to both directions.
#[must_use = "selecting links does not change them"]
pub struct Links<'a>(Vec<&'a Relay>);

quorate_core::debug_as_name!(Links '_);

/// The faults of one link.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Condition {
    /// See [`Links::partition`].
    pub is_partitioned: bool,
    /// See [`Links::disconnect`].
    pub is_disconnected: bool,
    /// See [`Links::delay`].
    pub delay: Duration,
    /// See [`Links::limit`].
    pub bytes_per_second: Option<NonZeroU64>,
}

impl Network {
    /// Selects all links.
    pub fn all(&self) -> Links<'_> {
        self.select(|_, _| true)
    }

    /// Selects all links of one replica or client.
    #[track_caller]
    pub fn around(&self, site: impl Into<Site>) -> Links<'_> {
        let sites = self.require_known([site]);
        self.select(|one, _| sites.contains(one))
    }

    /// Selects the links between two groups. A replica or client that is in neither group keeps its
    /// links to both.
    #[track_caller]
    pub fn between(
        &self,
        left: impl IntoIterator<Item: Into<Site>>,
        right: impl IntoIterator<Item: Into<Site>>,
    ) -> Links<'_> {
        self.try_between(left, right).expect("there is no link between these groups")
    }

    #[doc(hidden)]
    #[track_caller]
    pub fn try_between(
        &self,
        left: impl IntoIterator<Item: Into<Site>>,
        right: impl IntoIterator<Item: Into<Site>>,
    ) -> Option<Links<'_>> {
        let left = self.require_known(left);
        let right = self.require_known(right);
        let links = self.select(|one, other| left.contains(one) && right.contains(other));
        (!links.0.is_empty()).then_some(links)
    }

    fn select(&self, joins: impl Fn(&Site, &Site) -> bool) -> Links<'_> {
        let relays = self.relays.iter();
        let selected = relays.filter(|((from, to), _)| joins(from, to) || joins(to, from));
        Links(selected.map(|(_, relay)| &**relay).collect())
    }

    #[track_caller]
    fn require_known(&self, sites: impl IntoIterator<Item: Into<Site>>) -> BTreeSet<Site> {
        let sites = BTreeSet::from_iter(sites.into_iter().map(Into::into));
        for site in &sites {
            let is_known = self.relays.keys().any(|(from, _)| from == site);
            assert!(is_known, "the cluster has no {site:?}: the numbers begin with 0");
        }
        sites
    }
}

#[doc(hidden)]
impl Network {
    /// Opens the relays, and points the layout to configurations that use them.
    pub fn interpose(layout: &mut Layout) -> Result<Network, ClusterError> {
        let mut builder = runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).thread_name("network").enable_all().build();
        let runtime = runtime.map_err(ClusterError::Network)?;
        let handle = runtime.handle().clone();
        let mut network = Network { relays: BTreeMap::new(), runtime: Some(runtime) };

        let direct = ClusterFile::load(&layout.cluster)?;
        let replicas = (0..).map(Site::Replica).zip(&mut layout.replicas);
        let clients = (0..).map(Site::Client).zip(&mut layout.clients);
        for (from, config) in replicas.chain(clients) {
            let mut file = direct.clone();
            let entries = (0..).map(Site::Replica).zip(&mut file.replicas);
            for (to, entry) in entries.filter(|(to, _)| *to != from) {
                let relay = Relay::open(&entry.address, &handle).map_err(ClusterError::Network)?;
                entry.address = relay.address.to_string();
                network.relays.insert((from, to), relay);
            }
            *config = write_relayed(&layout.directory.join(RELAYED), config, &file)?;
        }
        Ok(network)
    }

    /// Returns the largest subset of `replicas` in which each replica can reach a quorum of that
    /// subset, counting itself.
    pub fn in_quorum(&self, mut replicas: Vec<u16>, quorum: usize) -> Vec<u16> {
        let reaches = |from: u16, to: u16| {
            let link = self.relays.get(&(from.into(), to.into())).map(|relay| relay.condition());
            link.is_none_or(|link| !link.is_partitioned && !link.is_disconnected)
        };
        loop {
            let before = replicas.clone();
            replicas
                .retain(|from| before.iter().filter(|to| reaches(*from, **to)).count() >= quorum);
            if replicas == before {
                return replicas;
            }
        }
    }

    /// The links that have a fault, each with its two ends.
    pub fn faults(&self) -> impl Iterator<Item = ([Site; 2], Condition)> {
        // A link between two replicas has one relay for each side that opens connections. Both
        // relays have the same condition, so we report only one of them.
        let once = self.relays.iter().filter(|((from, to), _)| to < from);
        let links = once.map(|((from, to), relay)| ([*to, *from], relay.condition()));
        links.filter(|(_, condition)| *condition != Condition::default())
    }

    /// Closes the connections to a replica, and routes new connections to another address.
    pub fn redirect(&self, replica: u16, target: SocketAddr) {
        for (_, relay) in self.relays.iter().filter(|((_, to), _)| *to == replica.into()) {
            relay.redirect(target);
        }
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        // Dropping a runtime blocks until its threads stop, and Tokio panics if that happens inside
        // the test's own runtime.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl Links<'_> {
    /// Stops all traffic on these links. As in a real partition, neither end sees an error. If a
    /// connection survives, the data that was sent on it arrives after [`Links::heal`].
    pub fn partition(&self) {
        self.change(|condition| condition.is_partitioned = true);
    }

    /// Closes all connections on these links, and closes new ones as soon as they open. Unlike with
    /// a partition, both ends notice immediately.
    pub fn disconnect(&self) {
        self.change(|condition| condition.is_disconnected = true);
    }

    /// Delays all bytes by this time in each direction, so a round trip takes twice as long.
    pub fn delay(&self, delay: Duration) {
        self.change(|condition| condition.delay = delay);
    }

    /// Limits each connection to this rate in each direction. 0 lifts the limit.
    pub fn limit(&self, bytes_per_second: u64) {
        self.change(|condition| condition.bytes_per_second = NonZeroU64::new(bytes_per_second));
    }

    /// Ends all faults of these links. Bytes that are already under way keep their delay.
    pub fn heal(&self) {
        self.change(|condition| *condition = Condition::default());
    }

    #[doc(hidden)]
    pub fn change(&self, change: impl Fn(&mut Condition)) {
        for relay in &self.0 {
            relay.change(&change);
        }
    }
}

/// Writes a copy of a configuration that uses another cluster file, and returns its path.
fn write_relayed(directory: &Path, config: &Path, file: &ClusterFile) -> io::Result<PathBuf> {
    let name = config.file_name().unwrap_or_default();
    let cluster = format!("cluster-of-{}", name.display());
    let text = fs::read_to_string(config)?;
    let text = text.replace("cluster = \"cluster.toml\"", &format!("cluster = \"{cluster}\""));
    fs::create_dir_all(directory)?;
    fs::write(directory.join(cluster), file.to_text())?;
    fs::write(directory.join(name), text)?;
    Ok(directory.join(name))
}
