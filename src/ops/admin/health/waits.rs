//! Who makes requests wait: a primary, or the party that has sent them.
//!
//! One long wait cannot tell, so we compare. A party that waits under more than `f` primaries waits
//! under a correct one, so its own requests are the likely cause. A primary under which more than
//! `f` other parties wait delays an honest one. An overload or a slow link can look like either.

use super::{HealthCause, Row};
use quorate_core::types::{Committee, ReplicaId};
use quorate_net::status::{MAX_WAITING_PARTIES, WaitStatus, highest_credible};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// A wait is suspicious from half the deadline on. A frozen primary causes only one timeout.
const SUSPICIOUS_TIMEOUTS: u64 = 2;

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

/// Names the likely causes of long waits.
pub(super) fn explain(
    waits: &[ConfirmedWait],
    rows: &[Row],
    committee: Committee,
) -> Vec<HealthCause> {
    let faults = committee.faults();
    let statuses = || rows.iter().flat_map(|row| &row.answer);
    let timeouts = statuses().map(|status| status.view_change_timeout_ms);
    let Some(timeout_ms) = highest_credible(timeouts, faults) else { return Vec::new() };
    let mut causes = Vec::new();
    if statuses().filter(|status| status.has_timeout_grown).count() > faults {
        causes.push(HealthCause::TimeoutGrown { ms: timeout_ms });
    }

    let mut primaries_of: BTreeMap<&String, BTreeSet<ReplicaId>> = BTreeMap::new();
    for wait in waits.iter().filter(|wait| wait.longest_ms / SUSPICIOUS_TIMEOUTS >= timeout_ms) {
        primaries_of.entry(&wait.party).or_default().insert(wait.primary);
    }
    let mut parties_of: BTreeMap<ReplicaId, Vec<String>> = BTreeMap::new();
    for (party, primaries) in primaries_of {
        if primaries.len() > faults {
            causes.push(HealthCause::SlowParty { party: party.clone(), primaries });
            continue;
        }
        for primary in primaries {
            parties_of.entry(primary).or_default().push(party.clone());
        }
    }
    causes.extend(parties_of.into_iter().map(|(primary, parties)| {
        if parties.len() > faults {
            HealthCause::SlowPrimary { primary, parties }
        } else {
            HealthCause::LongWaits { primary, parties }
        }
    }));
    causes
}
