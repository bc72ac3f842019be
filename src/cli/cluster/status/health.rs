//! Derives the health of the cluster from a probe and from the status reports of its replicas. No I/O.
//!
//! Only the probe decides whether the cluster is available. The reports, of which `f` may be false, explain why
//! not, and how close the cluster is to failing.

use super::causes::{Cause, find_causes, offsets_from_median};
use super::diagnosis::diagnose;
use super::problem::{Problem, advise};
use super::replicas::Replicas;
use super::row::Row;
use super::tolerance::count_spare_replicas;
use crate::duration::span;
use crate::output::quote_truncated;
use quorate_client::internal::{ClockOffset, NoResponse, Responses};
use quorate_core::crypto::Ed25519;
use quorate_core::hex::unhex;
use quorate_core::types::{Committee, ReplicaId};
use quorate_core::wire::{self, List, Wire};
use quorate_message::{ActiveEpoch, CheckpointCertificate, EpochProof, Verifier};
use quorate_net::status::{
    ChangeStatus, ClientsStatus, NotReady, Participation, Status, highest_credible,
};
use quorate_session::WrongAnswers;
use quorate_session::epoch_proofs::verifier_after;
use std::collections::{BTreeMap, BTreeSet};

/// The health of the cluster in one word.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// Requests are executed, and nothing needs attention.
    Healthy,
    /// Requests are executed, but a replica has a problem, or there is a [`Cause`].
    Degraded,
    /// Requests are executed, but writes that add data are refused.
    Full,
    /// No request is executed, although a quorum participates.
    Stalled,
    /// No request is executed, and fewer replicas than a quorum participate.
    NoQuorum,
    /// This client has seen more than `f` replicas misbehave.
    FaultLimitExceeded,
}

impl Verdict {
    pub fn name(self) -> &'static str {
        match self {
            Verdict::Healthy => "healthy",
            Verdict::Degraded => "degraded",
            Verdict::Full => "full",
            Verdict::Stalled => "stalled",
            Verdict::NoQuorum => "no_quorum",
            Verdict::FaultLimitExceeded => "fault_limit_exceeded",
        }
    }

    pub fn is_available(self) -> bool {
        matches!(self, Verdict::Healthy | Verdict::Degraded)
    }
}

/// The replicas against which there is valid evidence.
#[derive(Default)]
pub struct Accused {
    pub proven_faulty: BTreeSet<ReplicaId>,
    /// Replicas that have left or may be repaired, each with the replicas that still keep the evidence.
    pub past: BTreeMap<ReplicaId, BTreeSet<ReplicaId>>,
}

/// What this client has observed.
#[derive(Default)]
pub struct Observations {
    /// Whether the cluster has executed a request in time.
    pub is_probe_executed: bool,
    pub answers: Responses<Status>,
    pub clocks: BTreeMap<ReplicaId, ClockOffset>,
    pub accused: Accused,
    pub wrong_answers: WrongAnswers,
}

/// A quorum that has to wait this long for a replica exceeds the default view-change timeout.
const MAX_BEHIND_MS: u64 = 2_000;

/// Advice if a quorum participates, and the reports show no reason why nothing is executed.
const STALLED_ADVICE: &str = "check the load, the disks and the logs of the replicas, and the network \
                              between them";

/// Advice if no replica answers at all.
const OLD_FILE_ADVICE: &str = "if replicas were replaced or moved, this cluster.toml may be too old: \
                               replace it with that of a running replica";

/// Advice if more than `f` replicas are unreachable or have no voting key.
const LOST_QUORUM_ADVICE: &str = "if the data of these replicas is gone for good, do not touch the other \
                                  disks, and follow \"Lost quorum\" in docs/operations.md";

/// Health of the cluster.
pub struct Health {
    pub verdict: Verdict,
    pub causes: Vec<Cause>,
    pub committee: Committee,
    /// Number of participating replicas.
    pub participating: usize,
    spare_replicas: usize,
    pub rows: Vec<Row>,
    /// The change of members or parameters in progress; empty if there is none.
    pub change: Vec<String>,
    /// Numbers about the service's data, which at least one correct replica has reached.
    pub service: BTreeMap<String, u64>,
    /// What each replica waits for; empty if the cluster is available and a quorum participates.
    pub diagnosis: Vec<String>,
    /// Recommended actions for the operator: first one for each row with a problem, then those for the cluster.
    pub advice: Vec<String>,
}

impl Health {
    /// Derives the health. `verifier` is that of the first epoch, and `epoch` is the latest one.
    pub fn new(
        observed: Observations,
        verifier: &Verifier<Ed25519>,
        epoch: &ActiveEpoch,
        replicas: &Replicas,
    ) -> Health {
        let Observations { is_probe_executed, answers, clocks, accused, wrong_answers } = observed;
        let committee = epoch.committee();
        let clocks = offsets_from_median(&clocks, committee);
        let executed = answers.values().flatten().map(|status| status.executed);
        let furthest = highest_credible(executed, committee.faults());
        let names = answers.values().flatten().flat_map(|status| status.service.keys().cloned());
        let credible = |name: String| {
            let values = answers.values().flatten().filter_map(|status| status.service.get(&name));
            highest_credible(values.copied(), committee.faults()).map(|value| (name, value))
        };
        let service: BTreeMap<String, u64> = names.filter_map(credible).collect();
        let last_seen = last_seen_by_peers(&answers, committee);
        let row = |(id, answer): (ReplicaId, Result<Status, NoResponse>)| {
            let verified = verify_checkpoint(&answer, verifier);
            let lag = |(status, most): (&Status, u64)| most.saturating_sub(status.executed);
            let problem = if accused.proven_faulty.contains(&id) {
                Some(Problem::ProvenFaulty)
            } else if wrong_answers.contains_key(&id) {
                Some(Problem::WrongAnswers)
            } else if verified.is_err() {
                Some(Problem::InvalidCertificate)
            } else {
                Problem::reported(id, &answer, committee)
            };
            Row {
                id,
                problem,
                clock: clocks.get(&id).copied(),
                wrong_answers: wrong_answers.get(&id).copied().unwrap_or(0),
                view_change: answer.as_ref().ok().and_then(last_view_change_text),
                lag: answer.as_ref().ok().zip(furthest).map(lag),
                last_seen_ago_ms: answer.as_ref().map_or(last_seen.get(&id).copied(), |_| Some(0)),
                verified,
                answer,
            }
        };
        let change = change(&answers, committee, replicas);
        let mut rows: Vec<Row> = answers.into_iter().map(row).collect();
        for index in 0..rows.len() {
            rows[index].problem = cross_check(&rows[index], &rows, is_probe_executed, committee);
        }
        let participating = rows.iter().filter(|row| row.problem.is_none()).count();
        let data_bytes = service.get("data_bytes").copied();
        let mut causes =
            find_causes(&rows, data_bytes, is_probe_executed, committee, &epoch.parameters);
        let past = accused.past.into_iter();
        causes.extend(past.map(|(accused, holders)| Cause::PastEvidence { accused, holders }));
        let byzantine = rows.iter().filter(|row| row.problem.is_some_and(Problem::is_byzantine));
        let has_quorum = participating >= committee.quorum();
        let verdict = match is_probe_executed {
            _ if byzantine.count() > committee.faults() => Verdict::FaultLimitExceeded,
            true if causes.iter().any(|cause| matches!(cause, Cause::Full { .. })) => Verdict::Full,
            true if participating == committee.size() && causes.is_empty() => Verdict::Healthy,
            true => Verdict::Degraded,
            false if has_quorum => Verdict::Stalled,
            false => Verdict::NoQuorum,
        };
        let advice = rows.iter().filter_map(|row| advise(row, is_probe_executed, replicas));
        let mut advice: Vec<String> = advice.collect();
        if verdict == Verdict::Stalled && !causes.iter().any(Cause::may_explain_stall) {
            advice.push(STALLED_ADVICE.to_owned());
        }
        let may_be_lost = |row: &&Row| match &row.answer {
            Ok(status) => status.participation == Participation::AwaitingNextEpoch,
            Err(silence) => !silence.is_refusal,
        };
        if rows.iter().all(|row| row.answer.is_err()) {
            advice.push(OLD_FILE_ADVICE.to_owned());
        } else if verdict == Verdict::NoQuorum
            && rows.iter().filter(may_be_lost).count() + committee.quorum() > committee.size()
        {
            advice.push(LOST_QUORUM_ADVICE.to_owned());
        }
        let diagnosis = if is_probe_executed && has_quorum {
            Vec::new()
        } else {
            diagnose(&rows, committee, replicas)
        };
        Health {
            verdict,
            causes,
            committee,
            participating,
            spare_replicas: count_spare_replicas(&rows, committee, epoch.parameters.time_tolerance),
            rows,
            change,
            service,
            diagnosis,
            advice,
        }
    }

    /// The clients, if the reports of a weak quorum match.
    pub fn clients(&self) -> Option<&ClientsStatus> {
        let reports =
            || self.rows.iter().filter_map(|row| row.answer.as_ref().ok()?.clients.as_ref());
        let needed = self.committee.weak_quorum();
        reports().find(|report| reports().filter(|other| other == report).count() >= needed)
    }

    /// Number of replicas that can be stopped now, whichever they are.
    pub fn failures_tolerated(&self) -> usize {
        if self.verdict.is_available() || self.verdict == Verdict::Full {
            self.spare_replicas
        } else {
            0
        }
    }

    /// The health in one line.
    pub fn headline(&self) -> String {
        let (size, quorum) = (self.committee.size(), self.committee.quorum());
        let participating = self.participating;
        let tolerates = match self.failures_tolerated() {
            0 => "tolerates no further failure".to_owned(),
            1 => "tolerates 1 further failure".to_owned(),
            count => format!("tolerates {count} further failures"),
        };
        let count = format!("{participating} of {size} replicas participating");
        match self.verdict {
            Verdict::Healthy => format!("healthy: all {size} replicas participating; {tolerates}"),
            Verdict::Degraded if participating < quorum => format!(
                "degraded: {count}; requests are still executed, but depend on a replica with a problem"
            ),
            Verdict::Degraded => format!("degraded: {count}; {tolerates}"),
            Verdict::Full => {
                format!("FULL: reads and deletes work, but large writes are refused; {count}")
            }
            Verdict::Stalled => {
                format!("STALLED: {count}, but a test request was not executed in time")
            }
            Verdict::NoQuorum => format!("UNAVAILABLE: {count}, {quorum} required"),
            Verdict::FaultLimitExceeded => format!(
                "FAULT LIMIT EXCEEDED: more than {} of {size} replicas are faulty; answers may be wrong",
                self.committee.faults()
            ),
        }
    }
}

/// Returns a replica's problem in the light of the other reports. It is not blamed for an outage of the others.
fn cross_check(
    row: &Row,
    rows: &[Row],
    is_probe_executed: bool,
    committee: Committee,
) -> Option<Problem> {
    let others = || rows.iter().filter(|other| other.id != row.id && other.answer.is_ok());
    let problem = row.problem.filter(|problem| match problem {
        Problem::NotReady(NotReady::NoProgress(_)) => is_probe_executed,
        Problem::NotReady(NotReady::CutOff { .. }) => others().count() + 1 >= committee.quorum(),
        _ => true,
    });
    let witnesses = others().filter(|other| other.cannot_reach(row.id)).count();
    let delays = others().filter_map(|other| other.peer(row.id)?.behind_ms);
    let delay = highest_credible(delays, committee.faults());
    problem
        .or((witnesses >= committee.weak_quorum()).then_some(Problem::UnreachableForPeers))
        .or(delay.filter(|ms| *ms >= MAX_BEHIND_MS).map(Problem::Behind))
}

/// Describes the change in progress that enough replicas report for one of them to be correct.
fn change(answers: &Responses<Status>, committee: Committee, replicas: &Replicas) -> Vec<String> {
    let changes: Vec<&ChangeStatus> =
        answers.values().flatten().filter_map(|status| status.change.as_ref()).collect();
    let is_credible = |change: &&&ChangeStatus| {
        changes.iter().filter(|other| other == change).count() >= committee.weak_quorum()
    };
    let Some(change) = changes.iter().find(is_credible) else { return Vec::new() };
    let waiting = change.may_join.iter().map(|id| {
        let name = replicas.name(ReplicaId(*id));
        format!("replica {name} may join: start it. 'quorate member remove {id}' cancels that")
    });
    let mut lines: Vec<String> = waiting.collect();
    if let Some(end) = change.end {
        lines.push(format!("the next epoch begins after number {end}"));
    } else if change.is_ending {
        let ids = replicas.names(change.missing_keys.iter().copied().map(ReplicaId));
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

fn last_view_change_text(status: &Status) -> Option<String> {
    let request = status.last_view_change.as_ref()?;
    Some(format!(
        "view {}, {} ago: {}",
        request.view,
        span(request.ago_ms),
        quote_truncated(request.reason.as_bytes())
    ))
}

/// The time within which a correct peer has received a message from each replica.
fn last_seen_by_peers(
    answers: &Responses<Status>,
    committee: Committee,
) -> BTreeMap<ReplicaId, u64> {
    let last_seen = |id: ReplicaId| {
        let reported =
            |status: &Status| status.peers.iter().find(|peer| peer.id == id.0)?.last_seen_ago_ms;
        let mut times: Vec<u64> = answers.values().flatten().filter_map(reported).collect();
        times.sort_unstable();
        Some((id, *times.get(committee.faults())?))
    };
    committee.replicas().filter_map(last_seen).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::crypto::SecretKey;
    use quorate_message::{Genesis, Parameters};
    use quorate_net::status::status_with;
    use serde_json::{Value, json};

    /// Health of four replicas that execute requests, and whose statuses differ from the default in these fields.
    fn health(changes: [Value; 4]) -> Health {
        judge(observe(true, changes))
    }

    fn observe(is_probe_executed: bool, changes: [Value; 4]) -> Observations {
        let statuses = (0..).zip(&changes).map(|(id, changes)| status_with(id, changes));
        let answers = statuses.map(|status| (ReplicaId(status.id), Ok(status))).collect();
        Observations { is_probe_executed, answers, ..Observations::default() }
    }

    fn all(changes: Value) -> [Value; 4] {
        std::array::from_fn(|_| changes.clone())
    }

    /// The report of a replica that has no connection to these peers.
    fn without(id: u16, lost: &[u16]) -> Value {
        seeing(id, lost, "connected", json!(false))
    }

    /// The report of a replica in which one field of these peers differs from the default.
    fn seeing(id: u16, affected: &[u16], field: &str, value: Value) -> Value {
        let peers = (0..4).filter(|peer| *peer != id).map(|id| {
            let mut peer = json!({ "id": id, "connected": true, "last_seen_ago_ms": 0 });
            if affected.contains(&id) {
                peer[field] = value.clone();
            }
            peer
        });
        json!({ "peers": peers.collect::<Vec<_>>() })
    }

    #[track_caller]
    fn assert_degraded(health: &Health, tolerated: usize, text: &str) {
        let causes = health.causes.iter().map(|cause| cause.describe(&Replicas::default()));
        let lines: Vec<String> = causes.chain(health.advice.clone()).collect();
        assert!(lines.iter().any(|line| line.contains(text)), "{lines:?}");
        assert_eq!((health.verdict, health.failures_tolerated()), (Verdict::Degraded, tolerated));
    }

    fn judge(observed: Observations) -> Health {
        let keys = |seeds: std::ops::Range<u8>| {
            seeds.map(|seed| SecretKey::from_seed(&[seed; 32]).public()).collect()
        };
        let genesis = Genesis {
            name: b"story".to_vec().into(),
            replica_names: quorate_core::name::Name::sequence("replica", 4),
            client_profiles: quorate_message::ClientProfile::sequence(1),
            replicas: keys(0..4),
            identities: keys(0..4),
            admins: Default::default(),
            clients: keys(9..10),
            client_identities: keys(9..10),
            parameters: Parameters::default(),
            origin: None,
        };
        let genesis = genesis.checked().expect("a valid genesis");
        let verifier = Verifier::new(genesis, Ed25519);
        Health::new(observed, &verifier, verifier.epoch(), &Replicas::default())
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
        assert_eq!(health.verdict, Verdict::Degraded);
        assert_eq!(health.rows[1].problem, Some(Problem::InvalidCertificate));
        assert!(health.advice[0].contains("replica 1 reports an invalid checkpoint certificate"));
        assert!(health.rows[0].problem.is_none(), "a replica may have no certificate yet");
    }

    #[test]
    fn no_report_makes_a_cluster_healthy_that_executes_nothing() {
        assert_eq!(judge(observe(false, all(json!({})))).verdict, Verdict::Stalled);
        let waiting = judge(observe(false, all(json!({ "no_progress_ms": 9_000 }))));
        assert_eq!((waiting.verdict, waiting.failures_tolerated()), (Verdict::Stalled, 0));
        assert_eq!(waiting.causes, [Cause::NoProgress(9_000)]);
    }

    #[test]
    fn cut_link_leaves_no_tolerance_even_if_one_end_denies_it() {
        let silent = |ago_ms| seeing(1, &[2], "last_seen_ago_ms", ago_ms);
        for report in [without(1, &[2]), silent(json!(6_000)), silent(Value::Null)] {
            let health = health([json!({}), report, json!({}), json!({})]);
            assert_degraded(&health, 0, "between replicas 1 and 2:");
        }
    }

    #[test]
    fn disjoint_cut_links_are_named() {
        let reports = [without(0, &[3]), without(1, &[2]), without(2, &[1]), without(3, &[0])];
        assert_degraded(&health(reports), 0, "between replicas 0 and 3, 1 and 2:");
    }

    #[test]
    fn replica_is_behind_if_a_weak_quorum_says_so_whatever_it_claims() {
        let late = |id| seeing(id, &[3], "behind_ms", json!(19_000));
        let behind = health([late(0), late(1), json!({}), json!({ "executed": u64::MAX })]);
        assert_degraded(&behind, 0, "replica 3 is 19.0 s behind");
        assert_eq!(health([late(0), json!({}), json!({}), json!({})]).failures_tolerated(), 1);
    }

    #[test]
    fn slow_syncs_are_named_and_very_slow_ones_leave_no_tolerance() {
        let with = |ms: u64| health([json!({ "sync_ms": ms }), json!({}), json!({}), json!({})]);
        assert_eq!(with(20).verdict, Verdict::Healthy);
        assert_degraded(&with(300), 1, "replica 0 takes 300 ms");
        assert_degraded(&with(2_000), 0, "replica 0 takes 2.0 s");
    }

    #[test]
    fn local_clock_decides_between_two_halves() {
        for ms in [-60_000, 60_000] {
            let clocks = [ms, ms, 0, 0].map(|ms| ClockOffset { ms, error_ms: 1 });
            let clocks = (0..).map(ReplicaId).zip(clocks).collect();
            let health = judge(Observations { clocks, ..observe(true, all(json!({}))) });
            let skew = |id| Cause::ClockSkew { replica: ReplicaId(id), ms, tolerance_ms: 10_000 };
            assert_eq!(health.causes[..2], [skew(0), skew(1)]);
            assert_degraded(&health, 0, "no majority of the clocks");
        }
    }

    #[test]
    fn hand_over_is_healthy() {
        let changing = json!({ "view": 1, "active": false, "no_progress_ms": 200 });
        assert_eq!(health(all(changing)).verdict, Verdict::Healthy);
    }

    #[test]
    fn partition_has_sides_and_is_no_byzantine_fault_even_if_a_replica_denies_it() {
        for last in [without(3, &[0, 1]), json!({})] {
            let reports = [without(0, &[2, 3]), without(1, &[2, 3]), without(2, &[0, 1]), last];
            let health = judge(observe(false, reports));
            assert_eq!((health.verdict, health.participating), (Verdict::NoQuorum, 0));
            let cause = health.causes[0].describe(&Replicas::default());
            assert!(cause.contains("partition into {0, 1} and {2, 3}"), "{cause}");
        }
    }

    #[test]
    fn replicas_that_are_down_are_no_partition() {
        let reports = [without(0, &[2, 3]), without(1, &[2, 3]), json!({}), json!({})];
        let mut observed = observe(false, reports);
        let down =
            NoResponse { why: String::new(), cause: None, is_refusal: false, is_hung: false };
        observed.answers.extend([2, 3].map(|id| (ReplicaId(id), Err(down.clone()))));
        let health = judge(observed);
        assert_eq!((health.verdict, health.participating), (Verdict::NoQuorum, 2));
        assert_eq!(health.causes, []);
        assert_eq!(health.advice.last().map(String::as_str), Some(LOST_QUORUM_ADVICE));
    }

    #[test]
    fn false_report_harms_only_its_author() {
        let mut lie = without(3, &[0, 1, 2]);
        lie["service"] = json!({ "data_bytes": u64::MAX });
        lie["no_progress_ms"] = json!(u64::MAX);
        lie["evidence"] = json!([{ "replica": 0, "kind": "commit" }]);
        let health = health([json!({}), json!({}), json!({}), lie]);
        assert_eq!((health.verdict, health.participating), (Verdict::Degraded, 3));
        assert!(matches!(&health.causes[..], [Cause::Partition(sides)] if sides[0].len() == 3));
    }

    #[test]
    fn clock_is_reported_well_before_the_tolerance_whatever_the_local_clock_says() {
        let causes = |offsets: [i64; 4], error_ms| {
            let clocks = (0..).map(ReplicaId).zip(offsets.map(|ms| ClockOffset { ms, error_ms }));
            judge(Observations { clocks: clocks.collect(), ..observe(true, all(json!({}))) }).causes
        };
        let skew = |ms| [Cause::ClockSkew { replica: ReplicaId(3), ms, tolerance_ms: 10_000 }];
        assert_eq!(causes([60_000, 60_000, 60_000, 63_000], 1), skew(3_000));
        assert_eq!(causes([60_000, 60_000, 60_000, 63_000], 1_000), [], "slow responses");
        assert_eq!(causes([5, 5, 5, i64::MIN], 1), skew(i64::MIN));
    }

    #[test]
    fn waiting_is_not_advised_if_too_many_keys_are_lost() {
        let lost = || json!({ "participation": "awaiting_next_epoch" });
        assert!(health([lost(), json!({}), json!({}), json!({})]).advice[0].contains("wait"));
        let health = judge(observe(false, [lost(), json!({}), lost(), json!({})]));
        assert_eq!(health.causes, [Cause::KeysLost(vec![ReplicaId(0), ReplicaId(2)])]);
        assert!(health.advice.iter().all(|advice| !advice.contains("wait")));
    }

    #[test]
    fn remaining_wait_of_a_recovery_is_shown() {
        let lost = json!({ "participation": "awaiting_next_epoch", "recovery_wait_ms": 420_000 });
        let health = health([lost, json!({}), json!({}), json!({})]);
        assert!(health.advice[0].contains("new voting key in 7 min"), "{:?}", health.advice);
    }

    #[test]
    fn one_peer_cannot_make_a_dead_replica_look_alive() {
        let saw =
            |ms: u64| json!({ "peers": [{ "id": 3, "connected": false, "last_seen_ago_ms": ms }] });
        let mut observed = observe(true, [saw(0), saw(9_000), saw(9_100), json!({})]);
        let down =
            NoResponse { why: String::new(), cause: None, is_refusal: false, is_hung: false };
        observed.answers.insert(ReplicaId(3), Err(down));
        assert_eq!(judge(observed).rows[3].last_seen_ago_ms, Some(9_000));
    }

    #[test]
    fn full_disks_are_named_and_are_no_byzantine_fault() {
        let full = || json!({ "checkpoint_write_error": "disk full" });
        let health = health([full(), full(), json!({}), json!({})]);
        assert_eq!((health.verdict, health.failures_tolerated()), (Verdict::Degraded, 0));
        assert!(health.advice[0].starts_with("replica 0 has a full disk"));
    }

    #[test]
    fn fault_limit_is_exceeded_only_by_observed_misbehaviour() {
        let mut observed = observe(true, all(json!({})));
        observed.accused.proven_faulty.insert(ReplicaId(0));
        observed.wrong_answers.insert(ReplicaId(1), 1);
        assert_eq!(judge(observed).verdict, Verdict::FaultLimitExceeded);
    }

    #[test]
    fn lag_ignores_single_replica_that_claims_to_be_far_ahead() {
        let far_ahead = json!({ "executed": u64::MAX });
        let health = health([json!({ "executed": 4 }), far_ahead, json!({}), json!({})]);
        let lags: Vec<Option<u64>> = health.rows.iter().map(|row| row.lag).collect();
        assert_eq!(lags, [Some(3), Some(0), Some(0), Some(0)]);
    }
}
