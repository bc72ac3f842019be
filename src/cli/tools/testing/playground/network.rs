//! The requests and responses of `/api/network`.

use super::cluster::Cluster;
use super::{DemoError, find_replica};
use quorate_core::types::Span;
use quorate_testkit::internal::Condition;
use quorate_testkit::{Links, Site};
use serde::{Deserialize, Serialize};
use std::num::NonZeroU64;
use std::time::Duration;

/// Begins the name of each client, and that of no party.
const CLIENT_PREFIX: &str = "client-";

/// Changes some links. What it does not name stays as it is.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NetworkRequest {
    /// None selects all links.
    between: Option<[Vec<SiteName>; 2]>,
    is_partitioned: Option<bool>,
    delay_ms: Option<u32>,
    bytes_per_second: Option<u64>,
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "expected the ID of a replica, or a name")]
pub(super) enum SiteName {
    Id(u16),
    Name(String),
}

#[derive(Serialize)]
pub(super) struct NetworkReport {
    links: Vec<LinkReport>,
}

#[derive(Serialize)]
struct LinkReport {
    between: [String; 2],
    is_partitioned: bool,
    is_cut_off: bool,
    delay_ms: u64,
    bytes_per_second: u64,
}

impl SiteName {
    pub(super) fn replica(&self, cluster: &Cluster) -> Result<u16, DemoError> {
        match self {
            SiteName::Id(id) => find_replica(&id.to_string(), cluster.ids().end),
            SiteName::Name(name) => find_replica(name, cluster.ids().end),
        }
    }

    fn site(&self, cluster: &Cluster) -> Result<Site, DemoError> {
        match self {
            SiteName::Name(name) if name.starts_with(CLIENT_PREFIX) => {
                let clients = &cluster.clients;
                let unknown =
                    || DemoError::NoSuchClient { name: name.clone(), clients: clients.clone() };
                clients
                    .iter()
                    .position(|client| client == name)
                    .map(|number| Site::Client(number as u32))
                    .ok_or_else(unknown)
            }
            _ => self.replica(cluster).map(Site::Replica),
        }
    }
}

impl NetworkRequest {
    pub(super) const HEAL: NetworkRequest = NetworkRequest {
        between: None,
        is_partitioned: Some(false),
        delay_ms: Some(0),
        bytes_per_second: Some(0),
    };

    pub(super) fn apply(&self, cluster: &Cluster) -> Result<(), DemoError> {
        self.links(cluster)?.change(|link| {
            if let Some(is_partitioned) = self.is_partitioned {
                link.is_partitioned = is_partitioned;
            }
            if let Some(delay) = self.delay_ms {
                link.delay = Duration::from_millis(delay.into());
            }
            if let Some(rate) = self.bytes_per_second {
                link.bytes_per_second = NonZeroU64::new(rate);
            }
        });
        Ok(())
    }

    fn links<'a>(&self, cluster: &'a Cluster) -> Result<Links<'a>, DemoError> {
        let Some([left, right]) = &self.between else { return Ok(cluster.network.all()) };
        let sites = |names: &[SiteName]| -> Result<Vec<Site>, DemoError> {
            names.iter().map(|name| name.site(cluster)).collect()
        };
        cluster.network.try_between(sites(left)?, sites(right)?).ok_or(DemoError::NoLinks)
    }
}

impl NetworkReport {
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(super) fn of(cluster: &Cluster) -> NetworkReport {
        let name = |site| match site {
            Site::Replica(id) => cluster.name(id).to_owned(),
            Site::Client(number) => cluster.clients[number as usize].clone(),
            _ => quorate_core::unknown_variant(),
        };
        let report = |(ends, link): ([Site; 2], Condition)| LinkReport {
            between: ends.map(name),
            is_partitioned: link.is_partitioned,
            is_cut_off: link.is_disconnected,
            delay_ms: Span::from(link.delay).0 / 1_000,
            bytes_per_second: link.bytes_per_second.map_or(0, NonZeroU64::get),
        };
        NetworkReport { links: cluster.network.faults().map(report).collect() }
    }
}
