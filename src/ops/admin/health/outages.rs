//! Tests what `status` and the console say in each outage of the runbooks, and after it.

use super::tests::{advice, all, flooded_by, judge_named, observe, seeing, waiting, without};
use super::*;
use quorate_client::internal::NoResponse;
use quorate_core::types::Digest;
use quorate_message::Parameters;
use quorate_net::node_status::DiskStatus;
use serde_json::{Value, json};

const PARTIES: [&str; 4] = ["acme", "bolt", "cora", "dune"];

/// The output must not contain these phrases if the replicas cannot end the outage.
const PROMISES_OF_A_REPAIR: [&str; 5] =
    [": wait", "is waiting for", "do not restart", "fetches the", "member recover"];

struct Outage {
    name: &'static str,
    observed: Observations,
    /// A part of the line with the true cause.
    cause: &'static str,
    /// The section to which that line refers.
    runbook: &'static str,
    /// The parties about which there is a fact. No other may be named.
    named: &'static [&'static str],
}

#[test]
fn each_outage_has_its_cause_and_runbook_and_accuses_no_correct_party() {
    let outages = [
        stopped_replicas(),
        networks(),
        disks(),
        clocks_and_releases(),
        splits(),
        attacks(),
        false_reports(),
    ];
    let mistakes = Vec::from_iter(outages.into_iter().flatten().filter_map(find_mistake));
    assert!(mistakes.is_empty(), "{}", mistakes.join("\n"));
}

fn find_mistake(Outage { name, observed, cause, runbook, named }: Outage) -> Option<String> {
    let after = lines(ended(&observed));
    let during = lines(observed);
    let reference = reference_to(runbook);
    let needs_restore = runbook == "Lost quorum" || cause.contains("restore the cluster");
    let mistake = if !during.iter().any(|line| line.contains(cause) && line.contains(&reference)) {
        "no line has the cause and its runbook"
    } else if found_in(&during, &PARTIES) != named {
        "other parties are named"
    } else if needs_restore && !found_in(&during, &PROMISES_OF_A_REPAIR).is_empty() {
        "a repair is promised that cannot end"
    } else if !needs_restore
        && !found_in(&during, &["does not end by itself", "Restore the", "restore the cluster"])
            .is_empty()
    {
        "a needless restore is advised"
    } else if !found_in(&after, &PARTIES).iter().all(|party| named.contains(party)) {
        "another party is named afterwards"
    } else {
        return None;
    };
    Some(format!("{name}: {mistake}\nduring: {during:#?}\nafter: {after:#?}"))
}

#[test]
fn refused_client_does_not_call_the_cluster_unavailable() {
    for ids in [&[0, 1, 2, 3][..], &[0, 1, 2]] {
        let lines = lines(refused_by(ids, all(json!({}))));
        assert!(lines[0].starts_with("REFUSED"), "{lines:?}");
        assert!(found_in(&lines, &["0 of 4", "waiting"]).is_empty(), "{lines:?}");
    }
}

#[test]
fn replicas_that_their_peers_reach_are_neither_awaited_nor_lost() {
    let busy = working(all(json!({ "no_progress_ms": 20 })));
    let lines = lines(out_of_reach(&[2, 3], busy));
    assert!(found_in(&lines, &["is waiting", "Lost quorum"]).is_empty(), "{lines:?}");
}

#[test]
fn wrong_clock_of_this_host_degrades_the_cluster_only_if_a_replica_shares_it() {
    let verdict = |hours| judge_named(hours_ahead(hours), Replicas::default()).verdict;
    assert_eq!(verdict([1, 1, 1, 1]), HealthVerdict::Healthy);
    assert_eq!(verdict([0, 1, 1, 1]), HealthVerdict::Degraded);
}

#[test]
fn split_shows_its_sides_while_requests_are_still_executed() {
    let mut reports = split([2, 2, 1, 1], &[]);
    reports[3] = json!({ "version": "0.1.0, and acme cheats" });
    let lines = lines(working(reports));
    assert!(lines[0].starts_with("SPLIT"), "{lines:?}");
    let sides = [
        "state 02020202 at checkpoint 256: replica 0 (acme), 1 (bolt), with release 1.0.2",
        "state 01010101 at checkpoint 256: replica 2 (cora), with release 1.0.1",
        "state not reported: replica 3 (dune), with release 0.1.0",
    ];
    assert_eq!(lines[2..5], sides);
}

#[test]
fn slower_side_of_a_split_is_not_accused_of_lying() {
    let lines_with = |reports| {
        let wrong_answers = [(ReplicaId(2), 1), (ReplicaId(3), 1)].into();
        lines(Observations { wrong_answers, ..working(reports) })
    };
    let before_checkpoint = lines_with(all(json!({})));
    assert_eq!(found_in(&before_checkpoint, &["compromised", "may be split"]), ["may be split"]);
    let after_checkpoint = lines_with(split([1, 1, 2, 2], &[]));
    assert_eq!(found_in(&after_checkpoint, &["Faulty replica", "SPLIT"]), ["SPLIT"]);
}

fn stopped_replicas() -> Vec<Outage> {
    vec![
        Outage {
            name: "one replica is down",
            observed: down(&[3], working(all(json!({})))),
            cause: "start replica 3",
            runbook: "Replica down",
            named: &["dune"],
        },
        Outage {
            name: "two backups are down",
            observed: down(&[2, 3], stalled(all(json!({})))),
            cause: "waiting for 1 more replica",
            runbook: "No progress",
            named: &["cora", "dune"],
        },
        Outage {
            name: "a disk hangs",
            observed: working(at(&[1], json!({ "age_ms": 20_000, "next_deadline_ms": 0 }))),
            cause: "processes nothing",
            runbook: "Replica down",
            named: &["bolt"],
        },
        Outage {
            name: "a new member was not started",
            observed: working(all(json!({
                "change": { "may_join": [4], "is_ending": false, "missing_keys": [] },
            }))),
            cause: "replica 4 may join",
            runbook: "Unfinished change",
            named: &[],
        },
        Outage {
            name: "this client is revoked",
            observed: refused_by(&[0, 1, 2, 3], all(json!({}))),
            cause: "refuse each other: revoked",
            runbook: "Refused client",
            named: &["acme", "bolt", "cora", "dune"],
        },
    ]
}

fn networks() -> Vec<Outage> {
    vec![
        Outage {
            name: "a partition",
            observed: stalled([
                without(0, &[2, 3]),
                without(1, &[2, 3]),
                without(2, &[0, 1]),
                without(3, &[0, 1]),
            ]),
            cause: "partition into {0 (acme), 1 (bolt)} and",
            runbook: "No progress",
            named: &["acme", "bolt", "cora", "dune"],
        },
        Outage {
            name: "only this client is cut off from two replicas",
            observed: out_of_reach(&[2, 3], working(all(json!({})))),
            cause: "this client cannot reach replica 2",
            runbook: "Replica down",
            named: &["cora", "dune"],
        },
        Outage {
            name: "three replicas have other addresses",
            observed: down(&[1, 2, 3], stalled(all(json!({})))),
            cause: "moved",
            runbook: "Changed addresses",
            named: &["bolt", "cora", "dune"],
        },
        Outage {
            name: "a cut link",
            observed: working([json!({}), without(1, &[2]), without(2, &[1]), json!({})]),
            cause: "no working link",
            runbook: "Replica not ready",
            named: &["bolt", "cora"],
        },
        Outage {
            name: "a slow uplink",
            observed: working(at(&[0], seeing(0, &[1, 2, 3], "saturated_kbit_s", json!(900)))),
            cause: "saturated links to 3 of its peers",
            runbook: "Slow cluster",
            named: &["acme"],
        },
        Outage {
            name: "a replica cannot keep up",
            observed: working(all_see(2, "behind_ms", &json!(9_000))),
            cause: "9s behind",
            runbook: "Slow cluster",
            named: &["cora"],
        },
        Outage {
            name: "a view change is too large for the links",
            observed: stalled(all(json!({ "active": false }))),
            cause: "waiting for a view change",
            runbook: "No progress",
            named: &[],
        },
        Outage {
            name: "an overload",
            observed: stalled(all(json!({}))),
            cause: "waiting for a batch",
            runbook: "No progress",
            named: &[],
        },
    ]
}

fn disks() -> Vec<Outage> {
    vec![
        Outage {
            name: "a slow disk",
            observed: working(at(&[1], json!({ "sync_ms": 900 }))),
            cause: "900ms to sync",
            runbook: "Slow cluster",
            named: &["bolt"],
        },
        Outage {
            name: "two full disks",
            observed: stalled(at(&[1, 2], json!({ "run_state": "disk full" }))),
            cause: "has a full disk",
            runbook: "Full or read-only disk",
            named: &["bolt", "cora"],
        },
        Outage {
            name: "a full store",
            observed: working(all(json!({ "service": { "data_bytes": u64::MAX } }))),
            cause: "raise data_bytes",
            runbook: "Out of space",
            named: &[],
        },
        Outage {
            name: "a full quota",
            observed: working(all(json!({ "party_bytes": u64::MAX }))),
            cause: "of its quota",
            runbook: "Out of space",
            named: &[],
        },
        Outage {
            name: "three damaged states",
            observed: stalled(at(&[1, 2, 3], damaged_state())),
            cause: "has damaged files",
            runbook: "Damaged files",
            named: &["bolt", "cora", "dune"],
        },
        Outage {
            name: "three damaged states, and the fourth replica is down",
            observed: down(&[0], stalled(all(damaged_state()))),
            cause: "start or reconnect the others",
            runbook: "Lost quorum",
            named: &["acme", "bolt", "cora", "dune"],
        },
        Outage {
            name: "four damaged states",
            observed: stalled(all(damaged_state())),
            cause: "the state of every replica is damaged",
            runbook: "Lost quorum",
            named: &["acme", "bolt", "cora", "dune"],
        },
        Outage {
            name: "one lost disk",
            observed: working(at(&[2], json!({ "participation": "awaiting_next_epoch" }))),
            cause: "has no voting key",
            runbook: "Lost or restored disk",
            named: &["cora"],
        },
        Outage {
            name: "two lost disks",
            observed: stalled(at(&[1, 2], json!({ "participation": "awaiting_next_epoch" }))),
            cause: "lost their voting keys",
            runbook: "Lost quorum",
            named: &["bolt", "cora"],
        },
        Outage {
            name: "two disks are old copies",
            observed: stalled(at(&[1, 2], json!({ "participation": "halted" }))),
            cause: "does not end by itself",
            runbook: "Lost quorum",
            named: &["bolt", "cora"],
        },
    ]
}

fn clocks_and_releases() -> Vec<Outage> {
    vec![
        Outage {
            name: "one wrong clock",
            observed: hours_ahead([0, 1, 0, 0]),
            cause: "1h ahead of the median",
            runbook: "Clock skew",
            named: &["bolt"],
        },
        Outage {
            name: "three equally wrong clocks",
            observed: hours_ahead([0, -1, -1, -1]),
            cause: "1h behind this host's",
            runbook: "Clock skew",
            named: &[],
        },
        Outage {
            name: "three clocks are wrong within the tolerance",
            observed: seconds_ahead([0, 3, 3, 3]),
            cause: "3s ahead of this host's",
            runbook: "Clock skew",
            named: &[],
        },
        Outage {
            name: "four equally wrong clocks",
            observed: hours_ahead([1; 4]),
            cause: "1h ahead of this host's",
            runbook: "Clock skew",
            named: &[],
        },
        Outage {
            name: "four different clocks",
            observed: Observations { is_probe_executed: false, ..hours_ahead([0, 1, 2, 3]) },
            cause: "no majority of the clocks",
            runbook: "Clock skew",
            named: &[],
        },
        Outage {
            name: "one replica executes differently",
            observed: working(at(&[1], json!({ "diverged": true, "diverged_at": 128 }))),
            cause: "differs from the certified one",
            runbook: "Diverged replica",
            named: &["bolt"],
        },
        Outage {
            name: "two replicas execute differently, and no release reports its state",
            observed: stalled(all(full_window())),
            cause: "waiting for a quorum to sign the same checkpoint",
            runbook: "No progress",
            named: &[],
        },
    ]
}

fn splits() -> Vec<Outage> {
    let outage = |name, observed, cause| Outage {
        name,
        observed,
        cause,
        runbook: "Split cluster",
        named: &PARTIES,
    };
    let mut with_liar = split([1, 1, 2, 2], &[]);
    with_liar[3] = invented_split();
    vec![
        outage("two against two", stalled(split([1, 1, 2, 2], &[])), "batch 128. Agree on one"),
        outage("dune calls a split final", stalled(with_liar), "batch 128. Agree on one"),
        outage("dune signs ahead", stalled(split([1, 1, 2, 2], &[3])), "Agree on one"),
        outage("acme has gone back", working(split([2, 1, 2, 2], &[])), "the same state again"),
        outage(
            "one side has signed the window, and then changed its release",
            stalled(split([1, 1, 1, 1], &[2, 3])),
            "2 (cora), 3 (dune) have signed the last",
        ),
        outage(
            "both sides have signed the window",
            stalled(split([1, 1, 2, 2], &[0, 1, 2, 3])),
            "restore the cluster",
        ),
        outage(
            "two against one, and dune is down",
            down(&[3], stalled([1, 1, 2, 2].map(with_release))),
            "report different states",
        ),
    ]
}

fn attacks() -> Vec<Outage> {
    vec![
        Outage {
            name: "acme withholds its votes, and trickles a state to dune",
            observed: stalled([
                json!({}),
                full_window(),
                full_window(),
                json!({ "in_state_transfer": true }),
            ]),
            cause: "waiting for a quorum to sign the same checkpoint",
            runbook: "No progress",
            named: &["dune"],
        },
        Outage {
            name: "dune holds requests back, and deposes the other primaries",
            observed: working(all(json!({}))),
            cause: "views ended without progress",
            runbook: "Slow cluster",
            named: &[],
        },
        Outage {
            name: "cora is down, and dune talks only to its peers, without voting",
            observed: out_of_reach(&[3], down(&[2], stalled(all(json!({}))))),
            cause: "waiting for 1 more replica",
            runbook: "No progress",
            named: &["cora", "dune"],
        },
        Outage {
            name: "dune votes twice",
            observed: Observations {
                accused: Accused { proven_faulty: [ReplicaId(3)].into(), ..Accused::default() },
                ..working(all(json!({})))
            },
            cause: "signed conflicting messages",
            runbook: "Faulty replica",
            named: &["dune"],
        },
        Outage {
            name: "dune lies to this client",
            observed: Observations {
                wrong_answers: [(ReplicaId(3), 1)].into(),
                ..working(all(json!({})))
            },
            cause: "was outvoted",
            runbook: "Faulty replica",
            named: &["dune"],
        },
        Outage {
            name: "dune floods its peers",
            observed: working(at(&[0, 1, 2], flooded_by(json!({ "replica": 3 })))),
            cause: "floods the others",
            runbook: "Flood",
            named: &["dune"],
        },
        Outage {
            name: "a thief uses dune's TLS key",
            observed: working(displaced_by_a_thief()),
            cause: "two processes use the TLS key of replica 3",
            runbook: "Impersonated replica",
            named: &["dune"],
        },
        Outage {
            name: "a thief announces a voting key for dune",
            observed: working(at(&[3], json!({ "foreign_key": "00" }))),
            cause: "announced a voting key",
            runbook: "Impersonated replica",
            named: &["dune"],
        },
    ]
}

fn false_reports() -> Vec<Outage> {
    vec![
        Outage {
            name: "dune invents a flood",
            observed: working(at(&[3], flooded_by(json!({ "replica": 0 })))),
            cause: "not confirmed",
            runbook: "Flood",
            named: &["dune"],
        },
        Outage {
            name: "dune invents a cut link",
            observed: working(at(&[3], without(3, &[0]))),
            cause: "not confirmed",
            runbook: "Replica not ready",
            named: &["dune"],
        },
        Outage {
            name: "dune invents a partition",
            observed: down(&[1, 2], stalled(at(&[3], without(3, &[0])))),
            cause: "not confirmed",
            runbook: "Replica not ready",
            named: &["bolt", "cora", "dune"],
        },
        Outage {
            name: "dune invents a lost state for a revoked client",
            observed: refused_by(&[0, 1, 2], at(&[3], damaged_state())),
            cause: "refuse each other: revoked",
            runbook: "Refused client",
            named: &["acme", "bolt", "cora", "dune"],
        },
        Outage {
            name: "dune invents a thief",
            observed: working(at(&[3], seeing(3, &[0], "is_key_shared", json!(true)))),
            cause: "not confirmed",
            runbook: "Impersonated replica",
            named: &["dune"],
        },
        Outage {
            name: "dune invents a full window in an overload",
            observed: stalled(at(&[3], full_window())),
            cause: "waiting for a batch",
            runbook: "No progress",
            named: &[],
        },
        Outage {
            name: "dune invents a split in an overload",
            observed: stalled(at(&[3], invented_split())),
            cause: "waiting for a batch",
            runbook: "No progress",
            named: &[],
        },
        Outage {
            name: "dune blames acme in its own words",
            observed: stalled(at(
                &[3],
                json!({
                 "last_view_change": { "view": 1, "reason": "acme cheats", "ago_ms": 0 },
                }),
            )),
            cause: "waiting for a batch",
            runbook: "No progress",
            named: &[],
        },
    ]
}

/// All lines outside the tables.
fn lines(observed: Observations) -> Vec<String> {
    let names = PARTIES.map(|party| party.parse().expect("a name"));
    let names = (0..).map(ReplicaId).zip(names).collect();
    let health = judge_named(observed, Replicas { names, ..Replicas::default() });
    let mut lines = vec![health.headline()];
    lines.extend(health.causes.iter().map(|cause| cause.describe(&health.replicas)));
    lines.extend(advice(&health));
    lines.extend(health.change);

    // Every replica has a line of the diagnosis, so to be its subject is no accusation.
    for line in &health.diagnosis {
        let after_subject = line.strip_prefix("replica ").and_then(|line| line.split_once(')'));
        lines.push(after_subject.map_or(line.as_str(), |(_, rest)| rest).to_owned());
    }
    lines
}

fn found_in<'a>(lines: &[String], texts: &[&'a str]) -> Vec<&'a str> {
    texts.iter().copied().filter(|text| lines.iter().any(|line| line.contains(text))).collect()
}

/// Finds a section in the guides.
fn reference_to(runbook: &str) -> String {
    let has_section = |page: &&str| {
        let path = format!("{}/../../../{page}", env!("CARGO_MANIFEST_DIR"));
        std::fs::read_to_string(path).expect("a guide").contains(&format!("## {runbook}\n"))
    };
    let page = ["docs/guides/runbooks.md", "docs/guides/restore.md"].into_iter().find(has_section);
    format!("\"{runbook}\" in {}", page.expect("a guide has the section"))
}

/// A cluster that executes requests. It has the traces that any outage can leave: several parties
/// have waited under one primary, and one party under several.
fn working(mut reports: [Value; 4]) -> Observations {
    let waits = waiting(&[(0, "bolt"), (0, "cora"), (1, "acme"), (2, "acme")]);
    for report in &mut reports {
        report["waits"] = waits["waits"].clone();
        report["has_timeout_grown"] = true.into();
    }
    observe(true, reports)
}

fn stalled(mut reports: [Value; 4]) -> Observations {
    for report in &mut reports {
        report["no_progress_ms"] = 20_000.into();
    }
    Observations { is_probe_executed: false, ..working(reports) }
}

/// The repaired cluster, with all that its replicas remember of the outage.
fn ended(outage: &Observations) -> Observations {
    let mut reports = all(json!({}));
    for status in outage.answers.values().flatten() {
        reports[usize::from(status.id)] = json!({
            "floods": status.floods,
            "foreign_key": status.foreign_key,
            "diverged_at": status.diverged_at,
            "last_view_change": status.last_view_change,
            "disk": DiskStatus { repairs: status.disk.unrepaired, ..DiskStatus::default() },
        });
    }
    working(reports)
}

/// These replicas give this report, and the others an ordinary one.
fn at(ids: &[usize], report: Value) -> [Value; 4] {
    let mut reports = all(report);
    for id in (0..4).filter(|id| !ids.contains(id)) {
        reports[id] = json!({});
    }
    reports
}

fn all_see(peer: u16, field: &str, value: &Value) -> [Value; 4] {
    [0, 1, 2, 3].map(|id| seeing(id, &[peer], field, value.clone()))
}

fn down(ids: &[u16], mut observed: Observations) -> Observations {
    let silence = NoResponse { why: String::new(), cause: None, is_refusal: false, is_hung: false };
    observed.answers.extend(ids.iter().map(|id| (ReplicaId(*id), Err(silence.clone()))));
    for peer in observed.answers.values_mut().flatten().flat_map(|status| &mut status.peers) {
        peer.connected &= !ids.contains(&peer.id);
    }
    observed
}

/// This client cannot connect to these replicas, and so gets no result for its probe.
fn out_of_reach(ids: &[u16], mut observed: Observations) -> Observations {
    observed.answers.extend(down(ids, Observations::default()).answers);
    Observations { is_probe_executed: false, ..observed }
}

fn refused_by(ids: &[u16], reports: [Value; 4]) -> Observations {
    let refusal =
        NoResponse { why: "revoked".into(), cause: None, is_refusal: true, is_hung: false };
    let mut observed = observe(false, reports);
    observed.answers.extend(ids.iter().map(|id| (ReplicaId(*id), Err(refusal.clone()))));
    observed
}

fn hours_ahead(offsets: [i64; 4]) -> Observations {
    seconds_ahead(offsets.map(|hours| hours * 3_600))
}

fn seconds_ahead(offsets: [i64; 4]) -> Observations {
    let clocks = offsets.map(|seconds| ClockOffset { ms: seconds * 1_000, error_ms: 1 });
    Observations { clocks: (0..).map(ReplicaId).zip(clocks).collect(), ..working(all(json!({}))) }
}

fn damaged_state() -> Value {
    json!({
        "participation": "starting", "in_state_transfer": true, "executed": 153, "stable": 384,
        "disk": DiskStatus { unrepaired: 1, ..DiskStatus::default() },
    })
}

fn full_window() -> Value {
    json!({ "stable": 128, "executed": 128 + Parameters::default().window })
}

/// A replica with a full window, whose state depends on its release.
fn with_release(patch: u8) -> Value {
    let mut report = full_window();
    report["version"] = format!("1.0.{patch}").into();
    report["uncertified_state"] = json!({ "seq": 256, "digest": Digest([patch; 32]) });
    report
}

fn split(releases: [u8; 4], signed_last: &[u16]) -> [Value; 4] {
    let is_final = signed_last.len() == releases.len();
    releases.map(with_release).map(|mut report| {
        report["split"] =
            json!({ "certified": 128, "signed_last": signed_last, "is_final": is_final });
        report
    })
}

fn invented_split() -> Value {
    let mut report = with_release(9);
    report["split"] = json!({ "certified": 512, "signed_last": [0, 1, 2, 3], "is_final": true });
    report
}

fn displaced_by_a_thief() -> [Value; 4] {
    let mut reports = all_see(3, "is_key_shared", &json!(true));
    reports[3] = without(3, &[0, 1]);
    reports
}
