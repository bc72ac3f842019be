//! The table of long waits. It leads to no verdict, because the primary, the party, an overload and
//! an outage of other replicas can all cause the same waits.

use super::Row;
use quorate_core::types::{Committee, ReplicaId};
use quorate_net::node_status::{MAX_WAITING_PARTIES, WaitStatus, highest_credible};
use serde::Serialize;
use std::collections::BTreeMap;

/// The waits of one party under one primary, as far as a correct backup confirms them.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct ConfirmedWait {
    pub primary: ReplicaId,
    pub party: String,
    /// The client that has waited longest, if the backups agree on it.
    pub client: Option<String>,
    pub longest_ms: u64,
    pub ended_views: u64,
}

/// Returns what `W` replicas report. So no number or name is that of a liar alone.
pub(super) fn confirm(rows: &[Row], committee: Committee) -> Vec<ConfirmedWait> {
    let mut reports: BTreeMap<_, BTreeMap<ReplicaId, &WaitStatus>> = BTreeMap::new();
    for row in rows {
        let waits = row.answer.iter().flat_map(|status| &status.waits);
        for wait in waits.take(MAX_WAITING_PARTIES * committee.size()) {
            reports.entry((wait.primary, &wait.party)).or_default().insert(row.id, wait);
        }
    }
    let faults = committee.faults();
    let confirmed = reports.iter().filter_map(|((primary, party), witnesses)| {
        let clients = || witnesses.values().map(|wait| &wait.client);
        let is_confirmed =
            |name: &&String| clients().filter(|other| other == name).count() > faults;
        Some(ConfirmedWait {
            primary: ReplicaId(*primary),
            party: String::clone(party),
            client: clients().find(is_confirmed).cloned(),
            longest_ms: highest_credible(witnesses.values().map(|wait| wait.longest_ms), faults)?,
            ended_views: highest_credible(witnesses.values().map(|wait| wait.ended_views), faults)?,
        })
    });
    confirmed.collect()
}
