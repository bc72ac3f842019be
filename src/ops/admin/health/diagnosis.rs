//! Explains why a cluster is unavailable: which replicas are missing, and what each one waits for.
//!
//! A replica's line rests on its own report. So it names no other replica, and repeats none of that
//! report's texts, which could accuse anybody.

use super::{Awaited, Replicas, Row, rounded_span};
use quorate_core::types::{Committee, ReplicaId};
use quorate_net::node_status::{NodeStatus, ReportedParticipation, RunState};

/// Lists the causes, the most important ones first.
pub(super) fn diagnose(
    rows: &[Row],
    committee: Committee,
    window: u64,
    replicas: &Replicas,
) -> Vec<String> {
    let missing: Vec<String> = rows
        .iter()
        .filter_map(|row| Some((replicas.name(row.id), row.problem?)))
        .map(|(id, problem)| format!("replica {id} ({problem})"))
        .collect();
    let mut lines = Vec::new();
    if !missing.is_empty() {
        lines.push(format!(
            "{} of {} replicas participating, {} required; missing: {}",
            rows.len() - missing.len(),
            rows.len(),
            committee.quorum(),
            missing.join(", ")
        ));
    }
    let statuses = rows.iter().filter_map(|row| Some((row.id, row.answer.as_ref().ok()?)));
    lines
        .extend(statuses.map(|(id, status)| pending_step(id, status, committee, window, replicas)));
    lines
}

/// What one replica waits for, and when it acts by itself.
fn pending_step(
    id: ReplicaId,
    status: &NodeStatus,
    committee: Committee,
    window: u64,
    replicas: &Replicas,
) -> String {
    let id = replicas.name(id);
    let view = &status.view;
    let quorum = committee.quorum();
    let next = view.saturating_add(1);
    let timeout = status.view_change_timer.as_ref().map(|timer| match timer.expires_in_ms {
        0 => "now".to_owned(),
        ms => format!("in {}", rounded_span(ms)),
    });
    let requests = match status.memory.waiting_requests {
        0 => "no client requests pending".to_owned(),
        1 => "1 client request pending".to_owned(),
        count => format!("{count} client requests pending"),
    };
    if status.run_state != RunState::Running {
        return format!("replica {id} processes nothing");
    }
    if status.is_stalled() {
        return format!("replica {id} has processed nothing for {}", rounded_span(status.age_ms));
    }
    if status.participation == ReportedParticipation::AwaitingNextEpoch {
        return format!("replica {id} has no voting key, and needs a quorum of others to get one");
    }
    if status.in_state_transfer {
        return format!("replica {id} waits for its peers to send it a state");
    }
    if !status.is_voting() {
        let retry = rounded_span(status.next_deadline_ms);
        return format!(
            "replica {id} is {}; it queries the others again in {retry}",
            status.participation
        );
    }
    if let Some(checkpoint @ Awaited::Checkpoint) = Awaited::by(status, window) {
        return format!("replica {id} waits for {checkpoint} after {}; {requests}", status.stable);
    }
    if let Some(complaint) = status.last_view_change.as_ref().filter(|wanted| wanted.view > *view) {
        return format!(
            "replica {id} has requested view {} for {}, and waits for {quorum} replicas to \
             request it; {requests}",
            complaint.view,
            rounded_span(complaint.ago_ms)
        );
    }
    if let Some(timeout) = timeout.as_ref().filter(|_| !status.active) {
        return format!(
            "replica {id} waits for the new-view message of view {view}; it \
             requests view {next} {timeout}; {requests}"
        );
    }
    if status.is_primary() {
        return format!(
            "replica {id} is the primary of view {view} and waits for the votes of {quorum} \
             replicas, without a timeout; {requests}"
        );
    }
    let state = format!("replica {id} is a backup in view {view}; {requests}");
    match timeout {
        None => format!("{state}; no timeout is running"),
        Some(timeout) => {
            format!("{state}; unless a request is executed, it requests view {next} {timeout}")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::ReplicaProblem;
    use quorate_client::internal::NoResponse;
    use quorate_net::node_status::status_with;
    use serde_json::{Value, json};

    const REPLICAS: u16 = 4;
    const WINDOW: u64 = 512;

    fn row(id: u16, changes: Value) -> Row {
        Row {
            id: ReplicaId(id),
            answer: Ok(status_with(id, &changes)),
            verified: Ok(0),
            problem: None,
            clock: None,
            wrong_answers: 0,
            lag: None,
            last_seen_ago_ms: None,
        }
    }

    fn unreachable(id: u16) -> Row {
        let silence = NoResponse {
            why: "it is down".to_owned(),
            cause: None,
            is_refusal: false,
            is_hung: false,
        };
        let problem = Some(ReplicaProblem::Unreachable);
        Row { answer: Err(silence), problem, ..row(id, json!({})) }
    }

    fn pending(requests: usize) -> Value {
        json!({
            "slots": 0, "prepared_certificates": 0, "decided_batches": 0, "batches": 0, "waiting_requests": requests, "signed_votes": 0,
        })
    }

    fn diagnosis(rows: &[Row]) -> Vec<String> {
        diagnose(
            rows,
            Committee::new(REPLICAS).expect("enough replicas"),
            WINDOW,
            &Replicas::default(),
        )
    }

    #[test]
    fn complaint_without_quorum_has_no_timeout() {
        let requests_view = json!({
            "memory": pending(2),
            "last_view_change": {"view": 1, "reason": "nothing was executed", "ago_ms": 3_000},
        });
        let rows = [row(0, json!({})), row(1, requests_view), unreachable(2), unreachable(3)];
        let lines = diagnosis(&rows);
        assert_eq!(
            lines[0],
            "2 of 4 replicas participating, 3 required; missing: replica 2 (unreachable), replica \
             3 \
             (unreachable)"
        );
        assert_eq!(
            lines[2],
            "replica 1 has requested view 1 for 3s, and waits for 3 \
             replicas to request it; 2 client requests pending"
        );
    }

    #[test]
    fn replica_without_new_view_reports_its_timeout() {
        let requests_view = |expires_in_ms: u64| {
            let timer =
                json!({"suspected_primary": 1, "next_view": 2, "expires_in_ms": expires_in_ms});
            json!({"view": 1, "active": false, "primary": 1, "view_change_timer": timer})
        };
        let rows =
            [row(0, requests_view(800)), unreachable(1), row(2, requests_view(0)), unreachable(3)];
        let lines = diagnosis(&rows);
        for (line, when) in [(1, "in 800ms"), (2, "now")] {
            let expected =
                format!("waits for the new-view message of view 1; it requests view 2 {when}");
            assert!(lines[line].contains(&expected), "{lines:?}");
        }
    }

    #[test]
    fn backup_with_pending_request_reports_its_timeout() {
        let timer = json!({"suspected_primary": 0, "next_view": 1, "expires_in_ms": 1_250});
        let backup = json!({"memory": pending(1), "view_change_timer": timer});
        let lines = diagnosis(&[row(0, json!({})), row(1, backup), unreachable(2), unreachable(3)]);
        assert!(lines[1].contains("without a timeout"), "{lines:?}");
        assert!(
            lines[2].contains(
                "1 client request pending; unless a request is executed, it requests view 1 in 1.2s"
            ),
            "{lines:?}"
        );
    }

    #[test]
    fn stalled_replica_reports_no_timeout() {
        let timer = json!({"suspected_primary": 0, "next_view": 1, "expires_in_ms": 0});
        let stalled = json!({"memory": pending(1), "view_change_timer": timer, "age_ms": 12_000, "next_deadline_ms": 0});
        let lines =
            diagnosis(&[row(0, json!({})), row(1, stalled), unreachable(2), unreachable(3)]);
        assert_eq!(lines[2], "replica 1 has processed nothing for 12s");
    }

    #[test]
    fn idle_replica_is_not_stalled() {
        let idle = json!({"age_ms": 12_000, "next_deadline_ms": 3_000});
        let lines = diagnosis(&[row(0, json!({})), row(1, idle), unreachable(2), unreachable(3)]);
        assert!(!lines[2].contains("processed nothing"), "{lines:?}");
    }
}
