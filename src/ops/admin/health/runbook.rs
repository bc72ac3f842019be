//! The sections of the guides to which the output refers.

use std::fmt;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Runbook {
    ReplicaDown,
    ReplicaNotReady,
    NoProgress,
    ClockSkew,
    OutOfSpace,
    UnfinishedChange,
    DamagedFiles,
    LostDisk,
    FaultyReplica,
    DivergedReplica,
    SplitCluster,
    Flood,
    ImpersonatedReplica,
    UnwritableDisk,
    SlowCluster,
    RefusedClient,
    ChangedAddresses,
    LostQuorum,
    OtherService,
}

impl fmt::Display for Runbook {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let title = match self {
            Runbook::ReplicaDown => "Replica down",
            Runbook::ReplicaNotReady => "Replica not ready",
            Runbook::NoProgress => "No progress",
            Runbook::ClockSkew => "Clock skew",
            Runbook::OutOfSpace => "Out of space",
            Runbook::UnfinishedChange => "Unfinished change",
            Runbook::DamagedFiles => "Damaged files",
            Runbook::LostDisk => "Lost or restored disk",
            Runbook::FaultyReplica => "Faulty replica",
            Runbook::DivergedReplica => "Diverged replica",
            Runbook::SplitCluster => "Split cluster",
            Runbook::Flood => "Flood",
            Runbook::ImpersonatedReplica => "Impersonated replica",
            Runbook::UnwritableDisk => "Full or read-only disk",
            Runbook::SlowCluster => "Slow cluster",
            Runbook::RefusedClient => "Refused client",
            Runbook::ChangedAddresses => "Changed addresses",
            Runbook::LostQuorum => "Lost quorum",
            Runbook::OtherService => "If a replica runs another service",
        };
        let page = match self {
            Runbook::LostQuorum => "guides/restore",
            Runbook::OtherService => "examples/service",
            _ => "guides/runbooks",
        };
        write!(out, "\"{title}\" in docs/{page}.md")
    }
}
