//! Checks that a replica computes the same state as the others, usually after its upgrade.
//!
//! A replica that starts executes its latest batches again, by the rules of its new release, and
//! nothing compares the results until the next checkpoint. A quiet cluster may not reach one for
//! weeks. If all replicas were upgraded in that time, a faulty release could change results that
//! have receipts, and nobody would notice. So we send requests until there is a checkpoint.

use quorate_client::internal::{Survey, order_probe};
use quorate_client::{Client, Error};
use quorate_core::types::{ReplicaId, Seq};
use quorate_message::node_status::{NodeStatus, PeerStatus};
use serde::Serialize;
use std::time::{Duration, Instant};

/// The pause between two queries of a replica, while further requests would not help it.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The peers of a restarted replica dial it again after pauses of up to two seconds. A peer that is
/// still silent after this much uptime is down or faulty, and we stop waiting for it.
const MAX_REJOIN: Duration = Duration::from_secs(5);

/// A stable checkpoint whose state the replica has computed itself.
#[derive(PartialEq, Eq, Debug, Serialize)]
pub struct MatchedState {
    pub replica: ReplicaId,
    pub version: String,
    pub checkpoint: u64,
    /// The latest state that it has fetched since its start. It has executed only later batches.
    pub fetched_checkpoint: Option<u64>,
}

#[derive(Debug, thiserror::Error)]
pub enum CheckError {
    #[error("replica {0} is not a member: see 'quorate member list'")]
    NoMember(ReplicaId),
    #[error(
        "the state of replica {replica} differed from that of the others at checkpoint {seq}. \
         Upgrade no further replica, and go back to the previous release on this one. If the \
         difference is from an earlier incident, dismiss it first: see \
         docs/guides/runbooks.md#diverged-replica"
    )]
    Diverged { replica: ReplicaId, seq: u64 },
    #[error(
        "the replicas have computed different states, and none has a quorum. Restart no replica \
         before you have read docs/guides/runbooks.md#split-cluster"
    )]
    Split,
    #[error(
        "replica {0} runs a release before 0.7, which does not report whether it has computed or \
         fetched its state: run this command after you have upgraded that replica"
    )]
    OldRelease(ReplicaId),
    #[error(
        "replica {0} has restarted during the check, so nothing is known about it: look for the \
         cause in its log, and repeat this command"
    )]
    Restarted(ReplicaId),
    #[error(
        "replica {0} has not computed a stable checkpoint in time, so nothing is known about it: \
         check 'quorate status', and repeat this command, if necessary with a longer --timeout"
    )]
    Timeout(ReplicaId),
    #[error(transparent)]
    Client(#[from] Error),
}

/// Drives the cluster to a checkpoint that covers every batch so far, and waits until the replica
/// has computed it. This relies on the replica's own report, so it is no defence against a liar.
pub async fn check_replica(
    client: &Client,
    survey: &Survey,
    replica: ReplicaId,
    timeout: Duration,
) -> Result<MatchedState, CheckError> {
    let deadline = Instant::now() + timeout;
    let mut first_seen: Option<Instant> = None;
    let mut status_at = async |executed: Seq| loop {
        let observed = first_seen.map(|seen| seen.elapsed()).unwrap_or_default();
        let status = survey.statuses().await.remove(&replica);
        if let Ok(status) = status.ok_or(CheckError::NoMember(replica))? {
            require_sound(&status, replica)?;
            require_uptime(&status, replica, observed)?;
            if has_rejoined(&status) && status.executed >= executed.0 {
                first_seen.get_or_insert_with(Instant::now);
                return Ok(status);
            }
        }
        if Instant::now() >= deadline {
            return Err(CheckError::Timeout(replica));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };

    // A replica that is behind at a checkpoint fetches that state, which would replace the one that
    // we want to compare. So we send no request until the replica has rejoined the others, and let
    // it catch up before the request that completes the checkpoint.
    status_at(Seq::GENESIS).await?;
    let first = order_probe(client).await?;
    let mut latest = first;
    while Instant::now() < deadline {
        let status = status_at(latest).await?;
        if let Some(matched) = find_match(&status, replica, first) {
            return Ok(matched);
        }
        let fetched = status.since_start.and_then(|since| since.fetched).unwrap_or(0);
        let goal = survey.epoch().checkpoint_from(first.max(Seq(fetched.min(latest.0)).next()));
        if latest >= goal {
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        }
        latest = order_probe(client).await?;
        while latest.next() < goal && Instant::now() < deadline {
            latest = order_probe(client).await?;
        }
    }
    Err(CheckError::Timeout(replica))
}

/// Whether the replica would follow the agreement on a new request. It votes as soon as a quorum has
/// answered it, but after a crash it abstains on the next sequence numbers, and so needs the votes
/// of more peers than that (OP-4).
fn has_rejoined(status: &NodeStatus) -> bool {
    let is_level = |peer: &PeerStatus| peer.executed.is_some_and(|seq| seq <= status.executed);
    let has_had_time = Duration::from_millis(status.uptime_ms) >= MAX_REJOIN;
    status.is_voting() && (has_had_time || status.peers.iter().all(is_level))
}

fn require_sound(status: &NodeStatus, replica: ReplicaId) -> Result<(), CheckError> {
    let since_start = status.since_start.ok_or(CheckError::OldRelease(replica))?;
    // A restart must not hide a divergence, and neither must its dismissal.
    if let Some(seq) = since_start.diverged_at.or(status.diverged_at) {
        return Err(CheckError::Diverged { replica, seq });
    }
    if status.split.is_some() {
        return Err(CheckError::Split);
    }
    Ok(())
}

/// A replica forgets at a restart that it has fetched its state, so a fetched state would then pass
/// for a computed one.
fn require_uptime(
    status: &NodeStatus,
    replica: ReplicaId,
    observed: Duration,
) -> Result<(), CheckError> {
    if Duration::from_millis(status.uptime_ms) < observed {
        return Err(CheckError::Restarted(replica));
    }
    Ok(())
}

/// None if the replica has not computed a stable checkpoint at or after `first` yet.
fn find_match(status: &NodeStatus, replica: ReplicaId, first: Seq) -> Option<MatchedState> {
    let fetched = status.since_start?.fetched;
    // A checkpoint becomes stable at a replica only if its own state has the certified digest.
    let is_computed = fetched.is_none_or(|fetched| fetched < status.stable);
    let has_matched = is_computed && status.stable >= first.0 && !status.diverged;
    has_matched.then(|| MatchedState {
        replica,
        version: status.version.clone(),
        checkpoint: status.stable,
        fetched_checkpoint: fetched,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_message::node_status::status_with;
    use serde_json::{Value, json};

    fn judged(fields: Value) -> Result<Option<u64>, CheckError> {
        let status = status_with(0, &fields);
        require_sound(&status, ReplicaId(0))?;
        Ok(find_match(&status, ReplicaId(0), Seq(130)).map(|matched| matched.checkpoint))
    }

    #[test]
    fn only_a_later_checkpoint_that_the_replica_has_computed_counts() {
        for (stable, fetched, expected) in [
            (128, None, None),
            (256, None, Some(256)),
            (256, Some(256), None),
            (384, Some(256), Some(384)),
        ] {
            let fields = json!({ "stable": stable, "since_start": { "fetched": fetched } });
            assert_eq!(judged(fields).expect("no failure"), expected);
        }
    }

    #[test]
    fn restarted_replica_must_have_heard_from_all_peers_that_are_up() {
        for (uptime_ms, peer_has_executed, expected) in [
            (1_000, Some(15), true),
            (1_000, Some(16), false),
            (1_000, None, false),
            (6_000, None, true),
        ] {
            let peer = json!({ "id": 1, "connected": true, "executed": peer_has_executed });
            let fields = json!({ "uptime_ms": uptime_ms, "executed": 15, "peers": [peer] });
            assert_eq!(has_rejoined(&status_with(0, &fields)), expected, "{fields}");
        }
    }

    #[test]
    fn replica_must_have_run_throughout_the_check() {
        let status = status_with(0, &json!({ "uptime_ms": 5_000 }));
        let after = |seconds| require_uptime(&status, ReplicaId(0), Duration::from_secs(seconds));
        assert!(after(4).is_ok());
        assert!(matches!(after(6), Err(CheckError::Restarted(_))));
    }

    #[test]
    fn divergence_counts_after_its_dismissal_and_after_a_restart() {
        let dismissed = json!({ "stable": 384, "since_start": { "diverged_at": 256 } });
        let restarted = json!({ "stable": 384, "since_start": {}, "diverged_at": 256 });
        for fields in [dismissed, restarted] {
            assert!(matches!(judged(fields), Err(CheckError::Diverged { seq: 256, .. })));
        }
    }
}
