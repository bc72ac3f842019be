//! What the replicas report about their connections. Such a report is also about the other end, so
//! it names that end only if that agrees, or if `W` replicas report the same.

use super::startup::may_be_connecting;
use super::{Allegation, HealthCause, ReplicaProblem, Row};
use quorate_core::types::{Committee, ReplicaId};
use quorate_net::node_status::{FloodSender, NotReady};
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn find_causes(rows: &[Row], committee: Committee) -> Vec<HealthCause> {
    let mut causes = find_floods(rows, committee);
    causes.extend(find_unconfirmed_shared_keys(rows, committee));

    let ends = Vec::from_iter(rows.iter().filter(|row| should_be_connected(row)));
    let mut sides = find_sides(&ends);
    if count_witnesses_of_partition(&ends, &sides) >= committee.weak_quorum() {
        causes.push(HealthCause::Partition(sides.clone()));
    } else {
        sides = vec![sides.into_iter().flatten().collect()];
    }
    causes.extend(sides.iter().flat_map(|side| find_cut_links(rows, side)));

    causes.extend(rows.iter().filter_map(|row| {
        let rate = |peer| row.peer(peer)?.saturated_kbit_s;
        let kbit_s = Vec::from_iter(committee.replicas().filter_map(rate));
        (!kbit_s.is_empty()).then_some(HealthCause::SaturatedLinks { replica: row.id, kbit_s })
    }));
    causes
}

fn unconfirmed(claim: Allegation, reported_by: BTreeSet<ReplicaId>) -> Option<HealthCause> {
    (!reported_by.is_empty()).then_some(HealthCause::Unconfirmed { claim, reported_by })
}

fn find_floods(rows: &[Row], committee: Committee) -> Vec<HealthCause> {
    let mut reports: BTreeMap<FloodSender, BTreeSet<ReplicaId>> = BTreeMap::new();
    for row in rows {
        for from in row.flooded_by() {
            reports.entry(from).or_default().insert(row.id);
        }
    }
    let mut causes = Vec::new();
    let mut lone_reporters = BTreeSet::new();
    for (from, witnesses) in reports {
        if witnesses.len() >= committee.weak_quorum() {
            causes.push(HealthCause::Flood { from });
        } else {
            lone_reporters.extend(witnesses);
        }
    }
    causes.extend(unconfirmed(Allegation::Flood, lone_reporters));
    causes
}

/// With `W` reports, a shared key is a problem of its replica instead.
fn find_unconfirmed_shared_keys(rows: &[Row], committee: Committee) -> Option<HealthCause> {
    let reports = rows.iter().map(|row| row.witnesses_of_shared_key(rows));
    let too_few = reports.filter(|witnesses| witnesses.len() < committee.weak_quorum());
    unconfirmed(Allegation::SharedKey, too_few.flatten().collect())
}

/// Whether only the network could explain that this replica lacks a connection.
fn should_be_connected(row: &Row) -> bool {
    use ReplicaProblem::{Flooding, Impersonated, SharedKey};
    row.answer.is_ok()
        && !may_be_connecting(row)
        && !matches!(row.problem, Some(Flooding | Impersonated | SharedKey))
}

/// Groups the replicas by their connections. A connection counts unless one of its
/// ends denies it, so a faulty replica can neither hide a partition nor separate two correct
/// replicas.
fn find_sides(rows: &[&Row]) -> Vec<BTreeSet<ReplicaId>> {
    let mut sides: Vec<Vec<&Row>> = Vec::new();
    for &row in rows {
        let is_connected =
            |other: &&Row| !row.cannot_reach(other.id) && !other.cannot_reach(row.id);
        let (joined, apart): (Vec<_>, Vec<_>) =
            sides.into_iter().partition(|side| side.iter().any(is_connected));
        sides = apart;
        sides.push(joined.into_iter().flatten().chain([row]).collect());
    }
    let mut sides: Vec<BTreeSet<ReplicaId>> =
        sides.iter().map(|side| side.iter().map(|row| row.id).collect()).collect();
    sides.sort();
    sides
}

/// The number of replicas that report a missing connection to another side.
fn count_witnesses_of_partition(rows: &[&Row], sides: &[BTreeSet<ReplicaId>]) -> usize {
    let is_witness = |row: &Row| {
        let mut beyond = sides.iter().filter(|side| !side.contains(&row.id)).flatten();
        beyond.any(|other| row.cannot_reach(*other))
    };
    rows.iter().filter(|row| is_witness(row)).count()
}

/// The cut links within one side. A replica that hangs or does not vote is silent for another
/// reason.
fn find_cut_links(rows: &[Row], side: &BTreeSet<ReplicaId>) -> Vec<HealthCause> {
    let is_running = |row: &&Row| match row.problem {
        Some(ReplicaProblem::NotReady(reason)) => {
            matches!(reason, NotReady::CutOff { .. } | NotReady::NoProgress(_))
        }
        _ => true,
    };
    let ends = || rows.iter().filter(|row| side.contains(&row.id)).filter(is_running);
    let mut links = Vec::new();
    let mut lone_reporters = BTreeSet::new();
    for row in ends() {
        for other in ends().filter(|other| other.id != row.id && !row.confirms_link(other.id)) {
            if other.confirms_link(row.id) {
                lone_reporters.insert(row.id);
            } else if row.id < other.id {
                links.push((row.id, other.id));
            }
        }
    }
    let confirmed = (!links.is_empty()).then_some(HealthCause::CutLinks(links));
    confirmed.into_iter().chain(unconfirmed(Allegation::CutLink, lone_reporters)).collect()
}
