//! Derives the health of the cluster from the status reports of its replicas. No I/O.

use super::diagnosis::diagnose;
use super::row::Row;
use crate::cli::duration::span;
use quorate_client::internal::{NoResponse, Responses};
use quorate_core::crypto::Ed25519;
use quorate_core::hex::unhex;
use quorate_core::types::{Committee, ReplicaId};
use quorate_core::wire::{self, List, Wire};
use quorate_message::{CheckpointCertificate, EpochProof, Verifier};
use quorate_net::status::{ChangeStatus, ClientsStatus, highest_credible};
use quorate_net::status::{DiskProblem, Participation, RunState, Status};
use quorate_session::epoch_proofs::verifier_after;
use std::collections::{BTreeMap, BTreeSet};

/// Problem of a replica that fetches the state because it is too far behind.
const FETCHING: &str = "fetching state";

/// Problem of a replica that answers but processes nothing.
const STALLED: &str = "stalled";

/// Problem of a replica that clients reach, but not enough others.
const CUT_OFF: &str = "cut off";

/// Problem of a replica that reports an invalid checkpoint certificate.
const INVALID_CERTIFICATE: &str = "invalid certificate";

/// Advice during a view change.
const VIEW_CHANGE_ADVICE: &str = "wait for the view change; its timeout doubles with each attempt. \
                                  If \
     it does not end, check the connections listed above, the clocks and the logs of the replicas";

/// Whether the cluster can execute requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Availability {
    /// All replicas participate.
    Healthy,
    /// A quorum participates, but not all replicas.
    Degraded,
    /// A quorum could participate, but is not in the same view.
    ViewChange,
    /// Fewer replicas than a quorum can participate.
    NoQuorum,
}

impl Availability {
    pub(super) fn name(self) -> &'static str {
        match self {
            Availability::Healthy => "healthy",
            Availability::Degraded => "degraded",
            Availability::ViewChange => "view_change",
            Availability::NoQuorum => "no_quorum",
        }
    }

    pub(super) fn is_available(self) -> bool {
        matches!(self, Availability::Healthy | Availability::Degraded)
    }

    /// Whether the cluster may become available without an operator.
    pub(super) fn is_temporary(self) -> bool {
        self == Availability::ViewChange
    }
}

/// Advice if no replica answers at all.
const OLD_FILE_ADVICE: &str = "if replicas were replaced or moved, this cluster.toml may be too old: \
                               'quorate member export' writes another one where the cluster answers";

/// Health of the cluster.
pub(super) struct Health {
    pub(super) availability: Availability,
    pub(super) committee: Committee,
    /// Number of participating replicas.
    pub(super) participating: usize,
    pub(super) rows: Vec<Row>,
    /// The change of members or parameters in progress; empty if there is none.
    pub(super) change: Vec<String>,
    /// Numbers about the service's data, which at least one correct replica has reached.
    pub(super) service: BTreeMap<String, u64>,
    /// Why the cluster is unavailable; empty if it is available.
    pub(super) diagnosis: Vec<String>,
    /// Recommended actions for the operator.
    pub(super) advice: Vec<String>,
}

impl Health {
    /// Derives the health from the answers and from the set of replicas with evidence against them.
    pub(super) fn new(
        answers: Responses<Status>,
        proven_faulty: &BTreeSet<ReplicaId>,
        verifier: &Verifier<Ed25519>,
        committee: Committee,
        addresses: &BTreeMap<ReplicaId, String>,
    ) -> Health {
        let executed = answers.values().flatten().map(|status| status.executed);
        let furthest = highest_credible(executed, committee.faults());
        let names = answers.values().flatten().flat_map(|status| status.service.keys().cloned());
        let credible = |name: String| {
            let values = answers.values().flatten().filter_map(|status| status.service.get(&name));
            highest_credible(values.copied(), committee.faults()).map(|value| (name, value))
        };
        let service = names.filter_map(credible).collect();
        let last_seen = last_seen_by_peers(&answers);
        let row = |(id, answer): (ReplicaId, Result<Status, NoResponse>)| {
            let verified = verify_checkpoint(&answer, verifier);
            let lag = |(status, most): (&Status, u64)| most.saturating_sub(status.executed);
            Row {
                id,
                problem: problem(id, &answer, &verified, proven_faulty.contains(&id), committee),
                view_change: answer.as_ref().ok().and_then(last_view_change_text),
                lag: answer.as_ref().ok().zip(furthest).map(lag),
                last_seen_ago_ms: answer.as_ref().map_or(last_seen.get(&id).copied(), |_| Some(0)),
                verified,
                answer,
            }
        };
        let change = change(&answers, committee);
        let rows: Vec<Row> = answers.into_iter().map(row).collect();
        let participating = rows.iter().filter(|row| row.problem.is_none()).count();
        let availability = availability(&rows, participating, committee);
        let quorum = committee.quorum();
        let advice = rows.iter().filter_map(|row| advice(row, addresses, quorum));
        let mut advice: Vec<String> = advice.collect();
        if availability == Availability::ViewChange {
            advice.push(VIEW_CHANGE_ADVICE.to_owned());
        }
        if rows.iter().all(|row| row.answer.is_err()) {
            advice.push(OLD_FILE_ADVICE.to_owned());
        }
        let diagnosis =
            if availability.is_available() { Vec::new() } else { diagnose(&rows, committee) };
        Health { availability, committee, participating, rows, change, service, diagnosis, advice }
    }

    /// The clients, if the reports of a weak quorum match.
    pub(super) fn clients(&self) -> Option<&ClientsStatus> {
        let reports =
            || self.rows.iter().filter_map(|row| row.answer.as_ref().ok()?.clients.as_ref());
        let needed = self.committee.weak_quorum();
        reports().find(|report| reports().filter(|other| other == report).count() >= needed)
    }

    /// Number of further failures after which the cluster is still available.
    pub(super) fn failures_tolerated(&self) -> usize {
        self.participating.saturating_sub(self.committee.quorum())
    }

    /// Number of replicas that report that they vote, faulty ones included.
    fn voting(&self) -> usize {
        let statuses = self.rows.iter().filter_map(|row| row.answer.as_ref().ok());
        statuses.filter(|status| status.is_voting()).count()
    }

    /// The health in one line.
    pub(super) fn headline(&self) -> String {
        let (size, quorum) = (self.committee.size(), self.committee.quorum());
        let participating = self.participating;
        let tolerates = match self.failures_tolerated() {
            0 => "tolerates no further failure".to_owned(),
            1 => "tolerates 1 further failure".to_owned(),
            count => format!("tolerates {count} further failures"),
        };
        match self.availability {
            Availability::Healthy => {
                format!("healthy: all {size} replicas participating; {tolerates}")
            }
            Availability::Degraded => {
                format!("degraded: {participating} of {size} replicas participating; {tolerates}")
            }
            Availability::ViewChange => format!(
                "UNAVAILABLE: view change in progress; fewer than {quorum} of {size} replicas are \
                 in \
                 the same view"
            ),
            Availability::NoQuorum if self.voting() >= quorum => format!(
                "FAULT LIMIT EXCEEDED: {participating} of {size} replicas are correct, {quorum} \
                 required; answers may depend on a faulty replica"
            ),
            Availability::NoQuorum => format!(
                "UNAVAILABLE: {participating} of {size} replicas participating, {quorum} required"
            ),
        }
    }
}

fn availability(rows: &[Row], participating: usize, committee: Committee) -> Availability {
    if participating < committee.quorum() {
        return Availability::NoQuorum;
    }
    let mut replicas_by_view: BTreeMap<u64, usize> = BTreeMap::new();
    let correct = rows.iter().filter(|row| row.problem.is_none());
    let statuses = correct.filter_map(|row| row.answer.as_ref().ok());
    for status in statuses.filter(|status| status.active) {
        *replicas_by_view.entry(status.view).or_default() += 1;
    }
    if replicas_by_view.values().all(|count| *count < committee.quorum()) {
        Availability::ViewChange
    } else if participating == committee.size() {
        Availability::Healthy
    } else {
        Availability::Degraded
    }
}

/// Describes the change in progress that enough replicas report for one of them to be correct.
fn change(answers: &Responses<Status>, committee: Committee) -> Vec<String> {
    let changes: Vec<&ChangeStatus> =
        answers.values().flatten().filter_map(|status| status.change.as_ref()).collect();
    let is_credible = |change: &&&ChangeStatus| {
        changes.iter().filter(|other| other == change).count() >= committee.weak_quorum()
    };
    let Some(change) = changes.iter().find(is_credible) else { return Vec::new() };
    let waiting = change.may_join.iter().map(|id| {
        format!("replica {id} may join: start it. 'quorate member remove {id}' cancels that")
    });
    let mut lines: Vec<String> = waiting.collect();
    if let Some(end) = change.end {
        lines.push(format!("the next epoch begins after number {end}"));
    } else if change.is_ending {
        let ids: Vec<String> = change.missing_keys.iter().map(u16::to_string).collect();
        let ids = ids.join(", ");
        lines.push(format!("the next epoch waits about two minutes for a key of replica {ids}"));
    }
    lines
}

fn decode_hex<T: Wire>(hex: &str) -> Result<T, String> {
    let bytes = unhex(hex).ok_or("the certificate is not hexadecimal")?;
    wire::decode(&bytes, wire::MAX_BYTES)
        .map_err(|error| format!("the certificate cannot be decoded: {error}"))
}

fn verify_checkpoint(
    answer: &Result<Status, NoResponse>,
    verifier: &Verifier<Ed25519>,
) -> Result<u64, String> {
    let Ok(Status { stable_certificate: Some(certificate), epoch_proofs, .. }) = answer else {
        return Ok(0);
    };
    let certificate: CheckpointCertificate = decode_hex(certificate)?;
    let epoch_proofs: Option<List<EpochProof>> =
        epoch_proofs.as_deref().map(decode_hex).transpose()?;
    let verifier = verifier_after(verifier, &epoch_proofs.unwrap_or_default());
    let certificate = verifier.and_then(|verifier| verifier.certificate(certificate));
    let certificate =
        certificate.map_err(|reject| format!("the certificate is invalid: {reject:?}"))?;
    Ok(certificate.seq().0)
}

/// Why a replica does not participate.
pub(in crate::cli) fn problem(
    id: ReplicaId,
    answer: &Result<Status, NoResponse>,
    verified: &Result<u64, String>,
    is_proven_faulty: bool,
    committee: Committee,
) -> Option<String> {
    let status = match answer {
        Ok(status) => status,
        Err(NoResponse { is_refusal: true, .. }) => return Some("connection refused".to_owned()),
        Err(_) => return Some("unreachable".to_owned()),
    };
    if is_proven_faulty {
        return Some("proven faulty".to_owned());
    }
    if verified.is_err() {
        return Some(INVALID_CERTIFICATE.to_owned());
    }
    if status.id != id.0 {
        return Some(format!("claims to be replica {}", status.id));
    }
    if status.run_state != RunState::Running {
        return Some(status.run_state.to_string());
    }
    if status.is_stalled() {
        return Some(STALLED.to_owned());
    }
    if !status.is_voting() {
        return Some(status.participation.to_string());
    }
    if status.diverged {
        return Some("diverged".to_owned());
    }
    if status.in_state_transfer {
        return Some(FETCHING.to_owned());
    }
    let needed = committee.quorum() - 1;
    let connected = status.peers.iter().filter(|peer| peer.connected).count();
    if connected < needed && status.peers.len() >= needed {
        return Some(CUT_OFF.to_owned());
    }
    status.checkpoint_write_error.map(|disk| disk.to_string())
}

fn last_view_change_text(status: &Status) -> Option<String> {
    let request = status.last_view_change.as_ref()?;
    Some(format!("view {}, {} ago: {}", request.view, span(request.ago_ms), request.reason))
}

fn last_seen_by_peers(answers: &Responses<Status>) -> BTreeMap<ReplicaId, u64> {
    let mut last_seen: BTreeMap<ReplicaId, u64> = BTreeMap::new();
    for peer in answers.values().flatten().flat_map(|status| &status.peers) {
        if let Some(seen) = peer.last_seen_ago_ms {
            let latest = last_seen.entry(ReplicaId(peer.id)).or_insert(u64::MAX);
            *latest = seen.min(*latest);
        }
    }
    last_seen
}

/// Recommended action for a replica that does not participate.
fn advice(row: &Row, addresses: &BTreeMap<ReplicaId, String>, quorum: usize) -> Option<String> {
    let id = row.id;
    let problem = row.problem.as_ref()?;
    Some(match &row.answer {
        Err(NoResponse { why, is_refusal: true }) => {
            format!("replica {id} and this client refuse each other: {why}")
        }
        Err(error) => {
            let address = addresses.get(&id).map_or("its address", String::as_str);
            format!("start replica {id}, or restore the network to {address}: {error}")
        }
        Ok(_) if problem == INVALID_CERTIFICATE => {
            let error = row.verified.as_ref().err().map_or("it is invalid", String::as_str);
            format!(
                "replica {id} reports an invalid checkpoint certificate ({error}): stop it and \
                 check \
                 whether its host is compromised"
            )
        }
        Ok(Status { run_state: RunState::Blocked(disk), .. }) => {
            format!("replica {id}: {}", disk_advice(*disk))
        }
        Ok(Status { run_state: RunState::Stopped(_), .. }) => {
            format!("replica {id}: it has stopped; its log has the reason")
        }
        Ok(_) if problem == STALLED => format!(
            "replica {id} answers but processes nothing: check its disk, which may hang, and its \
             log"
        ),
        Ok(_) if problem == CUT_OFF => format!(
            "replica {id} reaches too few of the others to take part: restore the network between them"
        ),
        Ok(status) if status.participation == Participation::Starting => format!(
            "replica {id} queries the others before it votes: wait; if that does not end, start \
             the \
             missing replicas"
        ),
        Ok(status) if status.participation == Participation::AwaitingNextEpoch => format!(
            "replica {id} lost its disk and votes again in the next epoch: wait; the end of this \
             epoch needs {quorum} other replicas"
        ),
        Ok(status) if status.participation == Participation::Halted => format!(
            "replica {id} has lost data, runs on an old copy of its data, or runs twice: make sure \
             that no other process uses its keys, then start it once with 'quorate node --recover'"
        ),
        Ok(status) if status.diverged => format!(
            "the state of replica {id} differs from the certified one: wait until it has fetched \
             the \
             correct state, and check its log"
        ),
        Ok(_) if problem == FETCHING => format!(
            "replica {id} is too far behind and fetches the state: wait; if that does not end, \
             check \
             its log"
        ),
        Ok(Status { checkpoint_write_error: Some(disk), .. }) if *problem == disk.to_string() => {
            format!("replica {id} cannot write checkpoints: {}", disk_advice(*disk))
        }
        Ok(_) => format!(
            "replica {id} is faulty ({problem}): run 'quorate evidence list', stop the replica, \
             and \
             check whether its host is compromised or its key is in use twice"
        ),
    })
}

/// Recommended action for a replica that cannot write to its disk.
fn disk_advice(problem: DiskProblem) -> &'static str {
    match problem {
        DiskProblem::Full => "its disk is full; free some space, and it continues by itself",
        DiskProblem::ReadOnly => {
            "its disk is read-only; mount it writable, and the replica continues by itself"
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::crypto::SecretKey;
    use quorate_message::{Genesis, Parameters};
    use quorate_net::status::status_with;
    use serde_json::{Value, json};

    /// Health of four replicas whose statuses differ from the default in these fields.
    fn health(changes: [Value; 4]) -> Health {
        let keys = |seeds: std::ops::Range<u8>| {
            seeds.map(|seed| SecretKey::from_seed(&[seed; 32]).public()).collect()
        };
        let genesis = Genesis {
            name: b"story".to_vec().into(),
            replicas: keys(0..4),
            identities: keys(0..4),
            admins: Default::default(),
            clients: keys(9..10),
            client_identities: keys(9..10),
            parameters: Parameters::default(),
        };
        let genesis = genesis.checked().expect("a valid genesis");
        let committee = genesis.committee();
        let verifier = Verifier::new(genesis, Ed25519);
        let statuses = (0..).zip(&changes).map(|(id, changes)| status_with(id, changes));
        let answers = statuses.map(|status| (ReplicaId(status.id), Ok(status))).collect();
        Health::new(answers, &BTreeSet::new(), &verifier, committee, &BTreeMap::new())
    }

    #[test]
    fn one_replica_cannot_rename_the_client() {
        let named = |name: &str| json!({ "clients": { "own_name": name, "count": 3 } });
        let health = health([named("forged"), named("billing"), named("billing"), json!({})]);
        assert_eq!(health.clients().expect("two reports match").own_name, "billing");
    }

    #[test]
    fn replica_with_invalid_certificate_does_not_participate() {
        let invalid = json!({ "stable": 8, "stable_certificate": "00ff" });
        let health = health([json!({}), invalid, json!({}), json!({})]);
        assert_eq!(health.availability, Availability::Degraded);
        assert_eq!(health.rows[1].problem.as_deref(), Some("invalid certificate"));
        assert!(health.advice[0].contains("replica 1 reports an invalid checkpoint certificate"));
        assert!(health.rows[0].problem.is_none(), "a replica may have no certificate yet");
    }

    #[test]
    fn replica_that_reaches_too_few_others_does_not_participate() {
        let peers = |connected: [bool; 3]| {
            let peer = |(id, connected)| json!({ "id": id, "connected": connected });
            json!({ "peers": (1..).zip(connected).map(peer).collect::<Vec<_>>() })
        };
        let cut_off = health([peers([false, true, false]), json!({}), json!({}), json!({})]);
        assert_eq!(cut_off.rows[0].problem.as_deref(), Some("cut off"));
        let connected = health([peers([true, true, false]), json!({}), json!({}), json!({})]);
        assert_eq!(connected.rows[0].problem, None);
    }

    #[test]
    fn view_change_is_temporary_and_missing_quorum_is_not() {
        let requests_view_1 = || json!({ "view": 1, "active": false, "primary": 1 });
        let in_view_1 = json!({ "view": 1, "primary": 1 });
        let changing = health([requests_view_1(), in_view_1, requests_view_1(), requests_view_1()]);
        assert_eq!(changing.availability, Availability::ViewChange);
        assert!(changing.availability.is_temporary() && !changing.availability.is_available());
        let starting = || json!({ "participation": "starting" });
        let too_few = health([starting(), json!({}), starting(), json!({})]);
        assert_eq!(too_few.availability, Availability::NoQuorum);
        assert!(!too_few.availability.is_temporary());
    }

    #[test]
    fn lag_ignores_single_replica_that_claims_to_be_far_ahead() {
        let far_ahead = json!({ "executed": u64::MAX });
        let health = health([json!({ "executed": 4 }), far_ahead, json!({}), json!({})]);
        let lags: Vec<Option<u64>> = health.rows.iter().map(|row| row.lag).collect();
        assert_eq!(lags, [Some(3), Some(0), Some(0), Some(0)]);
    }
}
