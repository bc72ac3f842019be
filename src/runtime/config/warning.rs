//! Valid settings that are probably mistakes.

use super::ClusterFile;
use quorate_core::name::Name;
use quorate_core::types::Span;
use std::net::IpAddr;
use std::path::PathBuf;

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ConfigWarning {
    #[error(
        "{replica} has the loopback address {address}, which the replicas on other hosts cannot reach: correct it"
    )]
    Loopback { replica: Name, address: String },
    #[error(
        "this user cannot create or write {0}: correct `data`, or run this command as the replica's user"
    )]
    UnwritableData(PathBuf),
    #[error("view_change_timeout is below {0}, so a slow disk sync replaces the primary: raise it")]
    ShortTimeout(Span),
    #[error(
        "max_view_change_timeout is below its default of {0}, so slow links or disks can stop the cluster: remove that line"
    )]
    LowCeiling(Span),
    #[error(
        "decline_turn is ignored, because every replica now takes its turn as the primary: remove that line"
    )]
    DeclineTurn,
}

quorate_core::serialize_as_text!(ConfigWarning);

impl ClusterFile {
    pub fn warnings(&self) -> Vec<ConfigWarning> {
        if self.replicas.iter().all(|replica| is_loopback(&replica.address)) {
            return Vec::new();
        }
        let local = self.replicas.iter().filter(|replica| is_loopback(&replica.address)).cloned();
        local
            .map(|member| ConfigWarning::Loopback { replica: member.name, address: member.address })
            .collect()
    }
}

fn is_loopback(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host == "localhost" || ip.is_ok_and(|ip| ip.is_loopback())
}
