//! The findings about one replica.

use super::clocks::offsets_from_median;
use super::{Observations, ReplicaProblem};
use quorate_client::internal::{ClockOffset, NoResponse, Responses};
use quorate_core::crypto::Ed25519;
use quorate_core::hex::unhex;
use quorate_core::types::{Committee, ReplicaId};
use quorate_core::wire::{self, List, Malformed, Wire};
use quorate_message::{CheckpointCertificate, DropReason, EpochProof, Verifier};
use quorate_net::node_status::{
    FloodSender, MAX_REPORTED_FLOODS, MAX_REQUEST_WAIT, NodeStatus, NotReady, PeerStatus,
    ReportedParticipation, highest_credible,
};
use quorate_receipt::verifier_after;
use std::collections::BTreeMap;
use std::time::Duration;

/// A quorum that has to wait this long for a replica exceeds the default view-change timeout.
const MAX_BEHIND_MS: u64 = 2_000;

/// Why the checkpoint certificate that a replica reports proves nothing.
#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    #[error("the certificate is not hexadecimal")]
    NotHex,
    #[error("the certificate cannot be decoded: {0}")]
    Decode(#[from] Malformed),
    #[error("the certificate is invalid: {0:?}")]
    Rejected(DropReason),
}

/// One replica in the report.
pub struct Row {
    pub id: ReplicaId,
    /// The status that the replica reports, or why there is no answer.
    pub answer: Result<NodeStatus, NoResponse>,
    /// Checkpoint number proved by the reported certificate, or why the certificate is invalid.
    pub verified: Result<u64, CertificateError>,
    /// Why the replica does not participate; `None` if it does.
    pub problem: Option<ReplicaProblem>,
    /// Its clock, relative to the median of all clocks.
    pub clock: Option<ClockOffset>,
    /// Its answers to this client that contradicted the agreed history.
    pub wrong_answers: u64,
    /// Sequence numbers behind a correct replica; `None` if too few replicas answer to tell.
    pub lag: Option<u64>,
    /// Time since any replica received a message from this one, in milliseconds.
    pub last_seen_ago_ms: Option<u64>,
}

impl Row {
    /// What this replica reports about a peer.
    pub fn peer(&self, other: ReplicaId) -> Option<&PeerStatus> {
        self.answer.as_ref().ok()?.peers.iter().find(|peer| peer.id == other.0)
    }

    /// Whether both replicas confirm the link between them, so that a faulty one cannot make it up.
    pub fn is_linked_to(&self, other: &Row) -> bool {
        self.confirms_link(other.id) && other.confirms_link(self.id)
    }

    /// A connection stays open for a while after a firewall drops its packets, so messages must
    /// arrive, too.
    pub(super) fn confirms_link(&self, other: ReplicaId) -> bool {
        let seen =
            self.peer(other).filter(|peer| peer.connected).and_then(|peer| peer.last_seen_ago_ms);
        // The report says nothing about the time after it was made.
        let age_ms = self.answer.as_ref().map_or(0, |status| status.age_ms);
        seen.is_some_and(|ms| Duration::from_millis(ms.saturating_sub(age_ms)) < MAX_REQUEST_WAIT)
    }

    /// Whether this client gets no connection to the replica, although `W` peers hear from it.
    pub(super) fn is_reached_only_by_peers(&self, rows: &[Row], committee: Committee) -> bool {
        // A hung or faulty replica can keep its links alive without voting. So a peer whose
        // requests are stuck is no witness, or an outage would pass for a problem of this client.
        let executes = |status: &NodeStatus| {
            Duration::from_millis(status.no_progress_ms) < MAX_REQUEST_WAIT / 2
        };
        let witnesses = rows
            .iter()
            .filter(|peer| peer.problem.is_none() && peer.answer.as_ref().is_ok_and(executes))
            .filter(|peer| peer.confirms_link(self.id));
        matches!(self.problem, Some(ReplicaProblem::Unreachable | ReplicaProblem::Refused))
            && witnesses.count() >= committee.weak_quorum()
    }

    /// Who has flooded this replica, as it reports. A faulty one may list any number.
    pub fn flooded_by(&self) -> impl Iterator<Item = FloodSender> {
        let floods = self.answer.iter().flat_map(|status| &status.floods);
        floods.take(MAX_REPORTED_FLOODS).map(|flood| flood.from)
    }

    /// The replicas that report two processes with this one's TLS key.
    pub(super) fn witnesses_of_shared_key(&self, rows: &[Row]) -> Vec<ReplicaId> {
        let is_witness = |other: &&Row| other.peer(self.id).is_some_and(|peer| peer.is_key_shared);
        rows.iter().filter(is_witness).map(|other| other.id).collect()
    }

    /// Whether this replica reports that it cannot vote before the others give it a new key.
    pub(super) fn has_lost_key(&self) -> bool {
        use ReportedParticipation::{AwaitingNextEpoch, Halted};
        let participation = self.answer.as_ref().map(|status| status.participation);
        matches!(participation, Ok(AwaitingNextEpoch | Halted))
    }

    pub(super) fn service_name(&self) -> Option<&str> {
        self.answer.as_ref().ok()?.service_name.as_deref()
    }

    pub fn sync_ms(&self) -> Option<u64> {
        self.answer.as_ref().ok()?.sync_ms
    }

    /// Whether this replica reports that it has no connection to a peer.
    pub fn cannot_reach(&self, other: ReplicaId) -> bool {
        self.peer(other).is_some_and(|peer| !peer.connected)
    }
}

/// Returns a row for each replica that was queried.
pub(super) fn assess_replicas(
    observed: &Observations,
    verifier: &Verifier<Ed25519>,
    committee: Committee,
) -> Vec<Row> {
    let Observations { is_probe_executed, answers, clocks, accused, wrong_answers } = observed;
    let clocks = offsets_from_median(clocks, committee);
    let executed = answers.values().flatten().map(|status| status.executed);
    let furthest = highest_credible(executed, committee.faults());
    let lag = |(status, furthest): (&NodeStatus, u64)| furthest.saturating_sub(status.executed);
    let last_seen = last_seen_by_peers(answers, committee);
    let mut rows = Vec::from_iter(answers.iter().map(|(&id, answer)| {
        let verified = answer.as_ref().map_or(Ok(0), |status| verify_checkpoint(status, verifier));
        let problem = if accused.proven_faulty.contains(&id) {
            Some(ReplicaProblem::ProvenFaulty)
        } else if wrong_answers.contains_key(&id) {
            Some(ReplicaProblem::WrongAnswers)
        } else if verified.is_err() {
            Some(ReplicaProblem::InvalidCertificate)
        } else {
            ReplicaProblem::reported(id, answer, committee)
        };
        Row {
            id,
            answer: answer.clone(),
            verified,
            problem,
            clock: clocks.get(&id).copied(),
            wrong_answers: wrong_answers.get(&id).copied().unwrap_or(0),
            lag: answer.as_ref().ok().zip(furthest).map(lag),
            last_seen_ago_ms: answer.as_ref().map_or(last_seen.get(&id).copied(), |_| Some(0)),
        }
    }));
    for index in 0..rows.len() {
        rows[index].problem = cross_check(&rows[index], &rows, *is_probe_executed, committee);
    }
    rows
}

/// Returns a replica's problem in the light of the other reports. It is not blamed for an outage of
/// the others.
fn cross_check(
    row: &Row,
    rows: &[Row],
    is_probe_executed: bool,
    committee: Committee,
) -> Option<ReplicaProblem> {
    let others = || rows.iter().filter(|other| other.id != row.id && other.answer.is_ok());
    if let Some(problem) = row.problem
        && (problem.is_byzantine() || problem == ReplicaProblem::Impersonated)
    {
        return Some(problem);
    }
    let runs_other_service = |other: &&Row| match (row.service_name(), other.service_name()) {
        (Some(own), Some(others)) => own != others,
        _ => false,
    };
    if others().filter(runs_other_service).count() >= committee.weak_quorum() {
        return Some(ReplicaProblem::OtherService);
    }
    // A shared key or a flood explains why a replica is unreachable or cut off, so it comes first.
    if row.witnesses_of_shared_key(rows).len() >= committee.weak_quorum() {
        return Some(ReplicaProblem::SharedKey);
    }
    let sender = FloodSender::Replica(row.id.0);
    let flooded = others().filter(|other| other.flooded_by().any(|from| from == sender)).count();
    if flooded >= committee.weak_quorum() {
        return Some(ReplicaProblem::Flooding);
    }
    // The reports may be a moment older than the probe, and from a wait that all have shared.
    let waits = others().flat_map(|other| &other.answer).map(|status| status.no_progress_ms);
    let shared_wait =
        Duration::from_millis(highest_credible(waits, committee.faults()).unwrap_or(0));
    let do_others_execute = is_probe_executed && shared_wait < MAX_REQUEST_WAIT / 2;
    let problem = row.problem.filter(|problem| match problem {
        ReplicaProblem::NotReady(NotReady::NoProgress(_)) => do_others_execute,
        ReplicaProblem::NotReady(NotReady::CutOff { .. }) => {
            others().count() + 1 >= committee.quorum()
        }
        _ => true,
    });
    let witnesses = others().filter(|other| other.cannot_reach(row.id)).count();
    let delays = others().filter_map(|other| other.peer(row.id)?.behind_ms);
    let delay = highest_credible(delays, committee.faults());
    problem
        .or((witnesses >= committee.weak_quorum()).then_some(ReplicaProblem::UnreachableForPeers))
        .or(delay.filter(|ms| *ms >= MAX_BEHIND_MS).map(ReplicaProblem::Behind))
}

/// The time within which a correct peer has received a message from each replica.
fn last_seen_by_peers(
    answers: &Responses<NodeStatus>,
    committee: Committee,
) -> BTreeMap<ReplicaId, u64> {
    let last_seen = |id: ReplicaId| {
        let reported = |status: &NodeStatus| {
            status.peers.iter().find(|peer| peer.id == id.0)?.last_seen_ago_ms
        };
        let mut times: Vec<u64> = answers.values().flatten().filter_map(reported).collect();
        times.sort_unstable();
        Some((id, *times.get(committee.faults())?))
    };
    committee.replicas().filter_map(last_seen).collect()
}

fn verify_checkpoint(
    status: &NodeStatus,
    verifier: &Verifier<Ed25519>,
) -> Result<u64, CertificateError> {
    let Some(certificate) = &status.stable_certificate else { return Ok(0) };
    let certificate: CheckpointCertificate = decode_hex(certificate)?;
    let epoch_proofs: Option<List<EpochProof>> =
        status.epoch_proofs.as_deref().map(decode_hex).transpose()?;
    let verifier = verifier_after(verifier, &epoch_proofs.unwrap_or_default());
    let certificate = verifier.and_then(|verifier| verifier.verify(certificate));
    Ok(certificate.map_err(CertificateError::Rejected)?.seq().0)
}

fn decode_hex<T: Wire>(hex: &str) -> Result<T, CertificateError> {
    Ok(wire::decode(&unhex(hex).ok_or(CertificateError::NotHex)?, wire::MAX_BYTES)?)
}
