use super::*;
use quorate_client::internal::NoResponse;
use quorate_core::crypto::SecretKey;
use quorate_message::{Genesis, Parameters};
use quorate_net::node_status::{DiskStatus, status_with};
use serde_json::{Value, json};

/// Health of four replicas that execute requests, and whose statuses differ from the default in
/// these fields.
fn health(changes: [Value; 4]) -> Health {
    judge(observe(true, changes))
}

pub(super) fn observe(is_probe_executed: bool, changes: [Value; 4]) -> Observations {
    let statuses = (0..).zip(&changes).map(|(id, changes)| status_with(id, changes));
    let answers = statuses.map(|status| (ReplicaId(status.id), Ok(status))).collect();
    Observations { is_probe_executed, answers, ..Observations::default() }
}

pub(super) fn all(changes: Value) -> [Value; 4] {
    std::array::from_fn(|_| changes.clone())
}

/// The report of a replica that has no connection to these peers.
pub(super) fn without(id: u16, lost: &[u16]) -> Value {
    seeing(id, lost, "connected", json!(false))
}

/// The report of a replica in which one field of these peers differs from the default.
pub(super) fn seeing(id: u16, affected: &[u16], field: &str, value: Value) -> Value {
    let peers = (0..4).filter(|peer| *peer != id).map(|id| {
        let mut peer = json!({ "id": id, "connected": true, "last_seen_ago_ms": 0 });
        if affected.contains(&id) {
            peer[field] = value.clone();
        }
        peer
    });
    json!({ "peers": peers.collect::<Vec<_>>() })
}

pub(super) fn advice(health: &Health) -> Vec<String> {
    health.advice.iter().map(|advice| advice.describe(health)).collect()
}

#[track_caller]
fn assert_degraded(health: &Health, tolerated: usize, text: &str) {
    let lines: Vec<String> = health
        .causes
        .iter()
        .map(|cause| cause.describe(&Replicas::default()))
        .chain(advice(health))
        .collect();
    assert!(lines.iter().any(|line| line.contains(text)), "{lines:?}");
    assert_eq!((health.verdict, health.failures_tolerated()), (HealthVerdict::Degraded, tolerated));
}

fn judge(observed: Observations) -> Health {
    judge_named(observed, Replicas::default())
}

pub(super) fn judge_named(observed: Observations, replicas: Replicas) -> Health {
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
    Health::new(observed, &verifier, verifier.epoch(), replicas)
}

#[test]
fn one_replica_cannot_rename_the_client() {
    let named = |name: &str| json!({ "clients": { "own_name": name, "count": 3 } });
    let health = health([named("forged"), named("billing"), named("billing"), json!({})]);
    assert_eq!(health.clients().expect("two reports match").own_name, "billing");
}

#[test]
fn one_replica_can_neither_add_nor_hide_an_outdated_client() {
    let naming = |name: &str| json!({ "outdated_clients": [name] });
    let health = health([naming("forged"), naming("billing"), naming("billing"), json!({})]);
    assert_eq!(json!(health.outdated_clients), json!(["billing"]));
    assert_eq!(health.verdict, HealthVerdict::Healthy);
}

#[test]
fn replica_with_invalid_certificate_does_not_participate() {
    let invalid = json!({ "stable": 8, "stable_certificate": "00ff" });
    let health = health([json!({}), invalid, json!({}), json!({})]);
    assert_eq!(health.verdict, HealthVerdict::Degraded);
    assert_eq!(health.advice, [Advice::Replica(ReplicaId(1), ReplicaProblem::InvalidCertificate)]);
    assert!(advice(&health)[0].contains("replica 1 reports an invalid checkpoint certificate"));
    assert!(health.rows[0].problem.is_none(), "a replica may have no certificate yet");
}

#[test]
fn no_report_makes_a_cluster_healthy_that_executes_nothing() {
    assert_eq!(judge(observe(false, all(json!({})))).verdict, HealthVerdict::Stalled);
    let waiting = judge(observe(false, all(json!({ "no_progress_ms": 9_000 }))));
    assert_eq!((waiting.verdict, waiting.failures_tolerated()), (HealthVerdict::Stalled, 0));
    assert_eq!(
        waiting.causes,
        [HealthCause::Waiting(Awaited::Batch), HealthCause::NoProgress(9_000)]
    );
}

#[test]
fn cut_link_leaves_no_tolerance_even_if_one_end_denies_it() {
    let silent = |ago_ms| seeing(1, &[2], "last_seen_ago_ms", ago_ms);
    for report in [without(1, &[2]), silent(json!(6_000)), silent(Value::Null)] {
        let health = health([json!({}), report, json!({}), json!({})]);
        assert_degraded(&health, 0, "replica 1 reports a cut link");
    }
}

#[test]
fn saturated_link_is_named_with_its_rate() {
    let report = seeing(0, &[2], "saturated_kbit_s", json!(9_540));
    let health = health([report, json!({}), json!({}), json!({})]);
    assert_degraded(&health, 1, "saturated links to 1 of its peers, at 9.5 Mbit/s");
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
    assert_degraded(&behind, 0, "replica 3 is 19s behind");
    assert_eq!(health([late(0), json!({}), json!({}), json!({})]).failures_tolerated(), 1);
}

#[test]
fn slow_syncs_are_named_and_very_slow_ones_leave_no_tolerance() {
    let with = |ms: u64| health([json!({ "sync_ms": ms }), json!({}), json!({}), json!({})]);
    assert_eq!(with(20).verdict, HealthVerdict::Healthy);
    assert_degraded(&with(300), 1, "replica 0 takes 300ms");
    assert_degraded(&with(2_000), 0, "replica 0 takes 2s");
}

#[test]
fn damage_degrades_the_cluster_until_it_is_repaired() {
    let with =
        |disk: DiskStatus| health([json!({ "disk": disk }), json!({}), json!({}), json!({})]);
    let damaged = with(DiskStatus { unrepaired: 1, ..DiskStatus::default() });
    assert_degraded(&damaged, 1, "replica 0 has damaged files");
    let repaired = with(DiskStatus { repairs: 1, ..DiskStatus::default() });
    assert_eq!(repaired.verdict, HealthVerdict::Healthy);
    assert_eq!(repaired.causes[0].name(), "past_disk_damage");
}

#[test]
fn local_clock_decides_between_two_halves() {
    for ms in [-60_000, 60_000] {
        let clocks = [ms, ms, 0, 0].map(|ms| ClockOffset { ms, error_ms: 1 });
        let clocks = (0..).map(ReplicaId).zip(clocks).collect();
        let health = judge(Observations { clocks, ..observe(true, all(json!({}))) });
        let offsets = health.rows.iter().filter_map(|row| Some(row.clock?.ms));
        assert_eq!(Vec::from_iter(offsets), [ms, ms, 0, 0]);
        assert_degraded(&health, 0, "no majority of the clocks");
    }
}

#[test]
fn hand_over_is_healthy() {
    let changing = json!({ "view": 1, "active": false, "no_progress_ms": 200 });
    assert_eq!(health(all(changing)).verdict, HealthVerdict::Healthy);
}

#[test]
fn partition_has_sides_and_is_no_byzantine_fault_even_if_a_replica_denies_it() {
    for last in [without(3, &[0, 1]), json!({})] {
        let reports = [without(0, &[2, 3]), without(1, &[2, 3]), without(2, &[0, 1]), last];
        let health = judge(observe(false, reports));
        assert_eq!((health.verdict, health.participating), (HealthVerdict::NoQuorum, 0));
        let cause = health.causes[0].describe(&Replicas::default());
        assert!(cause.contains("partition into {0, 1} and {2, 3}"), "{cause}");
    }
}

/// The reports of four replicas with these ages, none of which is connected to another.
fn unconnected(uptimes_ms: [u64; 4]) -> [Value; 4] {
    [0, 1, 2, 3].map(|id| {
        let mut report = without(id, &[0, 1, 2, 3]);
        report["uptime_ms"] = uptimes_ms[usize::from(id)].into();
        report
    })
}

#[test]
fn new_replicas_without_connections_are_starting_and_no_partition() {
    for is_probe_executed in [true, false] {
        let health = judge(observe(is_probe_executed, unconnected([300, 200, 100, u64::MAX])));
        assert_eq!(
            (health.verdict, health.is_available()),
            (HealthVerdict::Starting, is_probe_executed)
        );
        assert_eq!(health.rows[0].problem, Some(ReplicaProblem::Starting));
        assert!(health.causes.is_empty() && health.diagnosis.is_empty());
    }
    assert_eq!(health(all(json!({ "uptime_ms": 100 }))).verdict, HealthVerdict::Healthy);
}

#[test]
fn restarted_replica_is_starting_and_no_partition() {
    let mut restarted = without(0, &[1, 2, 3]);
    restarted["uptime_ms"] = 100.into();
    let health = health([restarted, without(1, &[0]), without(2, &[0]), without(3, &[0])]);
    assert_degraded(&health, 0, "replica 0 is starting");
    assert_eq!(health.causes, []);
}

#[test]
fn restart_in_a_new_cluster_leaves_the_others_participating() {
    // The primary's report is from before replica 2 came back.
    let mut reports = [without(0, &[2]), json!({}), json!({}), json!({})];
    for (report, uptime_ms) in reports.iter_mut().zip([3_000, 3_000, 100, 3_000]) {
        report["uptime_ms"] = uptime_ms.into();
    }
    let mut with_liar = observe(true, reports.clone());
    with_liar.wrong_answers.insert(ReplicaId(2), 1);

    for health in [health(reports), judge(with_liar)] {
        assert_eq!(health.rows[0].problem, None);
        assert_eq!(health.participating, 3);
        assert_eq!(health.causes, []);
    }
}

#[test]
fn start_hides_neither_the_outage_of_an_older_cluster_nor_a_liar() {
    let older = judge(observe(false, unconnected([10_000, 10_000, 0, 0])));
    assert_eq!(older.verdict, HealthVerdict::NoQuorum);
    assert!(matches!(older.causes[..], [HealthCause::Partition(_), HealthCause::Waiting(_)]));

    let mut half_down = observe(false, unconnected([60_000, 0, 0, 0]));
    let down = NoResponse { why: String::new(), cause: None, is_refusal: false, is_hung: false };
    half_down.answers.extend([2, 3].map(|id| (ReplicaId(id), Err(down.clone()))));
    assert_eq!(judge(half_down).verdict, HealthVerdict::NoQuorum);

    let mut observed = observe(true, unconnected([0; 4]));
    observed.wrong_answers.insert(ReplicaId(1), 1);
    assert_eq!(judge(observed).verdict, HealthVerdict::Degraded);
}

#[test]
fn replicas_that_are_down_are_no_partition() {
    let reports = [without(0, &[2, 3]), without(1, &[2, 3]), json!({}), json!({})];
    let mut observed = observe(false, reports);
    let down = NoResponse { why: String::new(), cause: None, is_refusal: false, is_hung: false };
    observed.answers.extend([2, 3].map(|id| (ReplicaId(id), Err(down.clone()))));
    let health = judge(observed);
    assert_eq!((health.verdict, health.participating), (HealthVerdict::NoQuorum, 2));
    assert_eq!(health.causes, [HealthCause::Waiting(Awaited::Replicas(1))]);
    assert_eq!(health.advice.last(), Some(&Advice::LostQuorum));
}

#[test]
fn false_report_harms_only_its_author() {
    let mut lie = without(3, &[0, 1, 2]);
    lie["service"] = json!({ "data_bytes": u64::MAX });
    lie["no_progress_ms"] = json!(u64::MAX);
    lie["evidence"] = json!([{ "replica": 0, "kind": "commit" }]);
    let health = health([json!({}), json!({}), json!({}), lie]);
    assert_eq!((health.verdict, health.participating), (HealthVerdict::Degraded, 3));
    let reported_by = [ReplicaId(3)].into();
    assert_eq!(
        health.causes,
        [HealthCause::Unconfirmed { claim: Allegation::CutLink, reported_by }]
    );
}

#[test]
fn clock_is_reported_well_before_the_tolerance_whatever_the_local_clock_says() {
    let causes = |offsets: [i64; 4], error_ms| {
        let clocks = (0..).map(ReplicaId).zip(offsets.map(|ms| ClockOffset { ms, error_ms }));
        judge(Observations { clocks: clocks.collect(), ..observe(true, all(json!({}))) }).causes
    };
    let skew = |ms| [HealthCause::ClockSkew { replica: ReplicaId(3), ms, tolerance_ms: 10_000 }];
    assert_eq!(causes([60_000, 60_000, 60_000, 63_000], 1)[1..], skew(3_000));
    assert_eq!(causes([0, 0, 0, 3_000], 1_000), [], "slow responses");
    assert_eq!(causes([5, 5, 5, i64::MIN], 1), skew(i64::MIN));
}

#[test]
fn waiting_is_not_advised_if_too_many_keys_are_lost() {
    let lost = || json!({ "participation": "awaiting_next_epoch" });
    assert!(advice(&health([lost(), json!({}), json!({}), json!({})]))[0].contains("wait"));
    let health = judge(observe(false, [lost(), json!({}), lost(), json!({})]));
    assert_eq!(health.causes, [HealthCause::KeysLost(vec![ReplicaId(0), ReplicaId(2)])]);
    assert!(advice(&health).iter().all(|advice| !advice.contains("wait")));
}

#[test]
fn remaining_wait_of_a_recovery_is_shown() {
    let lost = json!({ "participation": "awaiting_next_epoch", "recovery_wait_ms": 420_000 });
    let health = health([lost, json!({}), json!({}), json!({})]);
    assert!(advice(&health)[0].contains("new voting key in 7m"), "{:?}", health.advice);
}

#[test]
fn one_peer_cannot_make_a_dead_replica_look_alive() {
    let saw =
        |ms: u64| json!({ "peers": [{ "id": 3, "connected": false, "last_seen_ago_ms": ms }] });
    let mut observed = observe(true, [saw(0), saw(9_000), saw(9_100), json!({})]);
    let down = NoResponse { why: String::new(), cause: None, is_refusal: false, is_hung: false };
    observed.answers.insert(ReplicaId(3), Err(down));
    assert_eq!(judge(observed).rows[3].last_seen_ago_ms, Some(9_000));
}

#[test]
fn full_disks_are_named_and_are_no_byzantine_fault() {
    let full = || json!({ "checkpoint_write_error": "disk full" });
    let health = health([full(), full(), json!({}), json!({})]);
    assert_eq!((health.verdict, health.failures_tolerated()), (HealthVerdict::Degraded, 0));
    assert!(advice(&health)[0].starts_with("replica 0 has a full disk"));
}

#[test]
fn fault_limit_is_exceeded_only_by_observed_misbehaviour() {
    let mut observed = observe(true, all(json!({})));
    observed.accused.proven_faulty.insert(ReplicaId(0));
    observed.wrong_answers.insert(ReplicaId(1), 1);
    assert_eq!(judge(observed).verdict, HealthVerdict::FaultLimitExceeded);
}

#[test]
fn lag_ignores_single_replica_that_claims_to_be_far_ahead() {
    let far_ahead = json!({ "executed": u64::MAX });
    let health = health([json!({ "executed": 4 }), far_ahead, json!({}), json!({})]);
    let lags: Vec<Option<u64>> = health.rows.iter().map(|row| row.lag).collect();
    assert_eq!(lags, [Some(3), Some(0), Some(0), Some(0)]);
}

pub(super) fn flooded_by(sender: Value) -> Value {
    json!({ "floods": [{ "from": sender, "ago_ms": 0 }] })
}

#[test]
fn replica_counts_as_flooding_only_if_a_correct_one_says_so() {
    let report = || flooded_by(json!({ "replica": 3 }));
    let accused = health([report(), json!({}), json!({}), json!({})]);
    assert_eq!(accused.rows[3].problem, None);
    assert_eq!(accused.verdict, HealthVerdict::Healthy);

    let confirmed = health([report(), report(), json!({}), json!({})]);
    assert_degraded(&confirmed, 0, "replica 3 floods the others");
}

#[test]
fn flood_of_an_outsider_is_named_and_leaves_the_cluster_healthy() {
    let health = health(all(flooded_by(json!({ "address": "192.0.2.1" }))));
    assert_eq!(health.verdict, HealthVerdict::Healthy);
    assert!(health.causes[0].describe(&Replicas::default()).contains("the address 192.0.2.1"));
}

/// The report of a backup at which these parties have waited for a deadline under these primaries.
pub(super) fn waiting(pairs: &[(u16, &str)]) -> Value {
    let wait = |(primary, party): &(u16, &str)| {
        json!({
            "primary": primary, "party": party, "client": party, "longest_ms": 8_000,
            "ended_views": 1,
        })
    };
    json!({ "waits": Vec::from_iter(pairs.iter().map(wait)) })
}

#[test]
fn table_has_only_waits_that_a_correct_replica_reports() {
    let true_report = waiting(&[(0, "dune")]);
    let mut lie = waiting(&[(0, "acme"), (0, "acme"), (0, "bolt"), (0, "bolt")]);
    lie["has_timeout_grown"] = json!(true);
    lie["is_timeout_capped"] = json!(true);
    let health = health([json!({}), true_report.clone(), true_report, lie]);
    assert_eq!(Vec::from_iter(health.waits.iter().map(|wait| &wait.party)), ["dune"]);
    assert_eq!(health.causes, []);
}

#[test]
fn grown_timeout_is_reported_without_advice_to_keep_it() {
    let health = health(all(json!({ "has_timeout_grown": true })));
    let text = health.causes[0].describe(&health.replicas);
    assert!(text.contains("has grown to 2s") && !text.contains("view_change_timeout"), "{text}");
}

#[test]
fn views_that_fail_at_the_ceiling_bring_the_advice_to_raise_it() {
    let health = health(all(json!({ "has_timeout_grown": true, "is_timeout_capped": true })));
    let [cause] = &health.causes[..] else { panic!("{:?}", health.causes) };
    let text = cause.describe(&health.replicas);
    assert!(
        text.contains("raise max_view_change_timeout") && !text.contains("by itself"),
        "{text}"
    );
}

#[test]
fn wait_that_all_replicas_have_shared_is_blamed_on_none() {
    assert_eq!(health(all(json!({ "no_progress_ms": 9_000 }))).participating, 4);
}
