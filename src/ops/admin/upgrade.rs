//! Checks that a replica computes the same state as the others, usually after its upgrade.
//!
//! A replica that starts executes its latest batches again, by the rules of its new release, and
//! nothing compares the results until the next checkpoint. A quiet cluster may not reach one for
//! weeks. If all replicas were upgraded in that time, a faulty release could change results that
//! have receipts, and nobody would notice. So we send requests until there is a checkpoint.
//!
//! A match with that checkpoint is not enough. The upgraded replicas and a hostile one can be a
//! quorum, and outvote the last correct replica of the old release. So we also ask the others.

use quorate_client::internal::{Survey, order_probe};
use quorate_client::{Client, Error};
use quorate_core::types::{Committee, ReplicaId, Seq};
use quorate_net::node_status::{NodeStatus, PeerStatus};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The pause between two queries of a replica, while further requests would not help it.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The peers of a restarted replica dial it again after pauses of up to two seconds. A peer that is
/// still silent after this much uptime is down or faulty, and we stop waiting for it.
const MAX_REJOIN: Duration = Duration::from_secs(5);

/// How long we wait for the other replicas to reach a checkpoint that the checked one has reached.
const MAX_LAG: Duration = Duration::from_secs(10);

const CHECK_BY_LEDGER: &str = "to compare the releases on a ledger instead, see docs/guides/upgrade.md#if-the-check-is-inconclusive";

/// A stable checkpoint whose state the replica has computed itself, as have enough others.
#[derive(PartialEq, Eq, Debug)]
pub struct MatchedState {
    pub version: String,
    pub checkpoint: u64,
}

/// What another replica says about a checkpoint.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Testimony {
    Computed {
        has_other_release: bool,
    },
    Diverged,
    Fetched,
    /// It does not answer, or has not reached the checkpoint.
    Missing,
}

/// The testimonies of all other members.
#[derive(Debug)]
pub struct Witnesses(BTreeMap<ReplicaId, Testimony>);

impl Witnesses {
    /// Whether a correct replica of the old release, if there is any, has computed the same state.
    /// That is certain if all replicas say so, or `f + 1` that run another release.
    fn suffice(&self, committee: Committee) -> bool {
        let of_other_release = self.with(Testimony::Computed { has_other_release: true }).len();
        let of_same_release = self.with(Testimony::Computed { has_other_release: false }).len();
        of_other_release >= committee.weak_quorum()
            || of_other_release + of_same_release == self.0.len()
    }

    fn with(&self, testimony: Testimony) -> Vec<ReplicaId> {
        self.0.iter().filter(|(_, given)| **given == testimony).map(|(id, _)| *id).collect()
    }

    /// Says why each of the others does not confirm the checkpoint.
    fn describe_doubts(&self) -> String {
        let doubts = self.0.iter().filter_map(|(id, testimony)| match testimony {
            Testimony::Computed { .. } => None,
            Testimony::Diverged => Some(format!("replica {id} has diverged")),
            Testimony::Fetched => {
                Some(format!("replica {id} has fetched a state instead of computing it"))
            }
            Testimony::Missing => Some(format!("replica {id} is down or behind")),
        });
        Vec::from_iter(doubts).join(", and ")
    }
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
        "replica {replica} has reached checkpoint {seq}, but it has fetched a state on the way, so \
         it is unknown whether its release computes the same results. Upgrade no further replica \
         yet; {CHECK_BY_LEDGER}"
    )]
    Fetched { replica: ReplicaId, seq: u64 },
    #[error(
        "replica {replica} has computed the state that a quorum signed at checkpoint {seq}, but {}. \
         So it is unknown whether that quorum has outvoted a correct replica of another release. \
         Upgrade no further replica yet; {CHECK_BY_LEDGER}",
        witnesses.describe_doubts()
    )]
    Unconfirmed { replica: ReplicaId, seq: u64, witnesses: Witnesses },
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
/// and enough others have computed it. This believes what the replica reports about itself.
pub async fn check_replica(
    client: &Client,
    survey: &Survey,
    replica: ReplicaId,
    timeout: Duration,
) -> Result<MatchedState, CheckError> {
    let deadline = Instant::now() + timeout;
    let checked = reach_checkpoint(client, survey, replica, deadline).await?;
    let checkpoint = checked.stable;

    // A fetched state has replaced whatever the release had computed, and a hostile client can bring
    // that about. The later checkpoint might then cover only our own empty requests. We still had to
    // reach it, so that the operator can compare the releases on a ledger.
    if has_fetched(&checked) {
        return Err(CheckError::Fetched { replica, seq: checkpoint });
    }
    let deadline = deadline.min(Instant::now() + MAX_LAG);
    loop {
        let mut statuses = survey.statuses().await;
        statuses.remove(&replica);
        let testimonies = statuses.into_iter().map(|(id, status)| {
            (id, status.map_or(Testimony::Missing, |other| testimony_of(&other, &checked)))
        });
        let witnesses = Witnesses(testimonies.collect());
        let is_complete = witnesses.with(Testimony::Missing).is_empty();
        if witnesses.suffice(survey.epoch().committee()) {
            return Ok(MatchedState { version: checked.version, checkpoint });
        }
        if is_complete || Instant::now() >= deadline {
            return Err(CheckError::Unconfirmed { replica, seq: checkpoint, witnesses });
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The other replicas that report a divergence. Whatever a check has found, its user must know these.
pub async fn find_diverged(survey: &Survey, checked: ReplicaId) -> Vec<ReplicaId> {
    let others = survey.statuses().await.into_iter().filter(|(id, _)| *id != checked);
    others.filter_map(|(id, status)| divergence(&status.ok()?).and(Some(id))).collect()
}

/// Returns the replica's status once it has computed a stable checkpoint after all earlier batches.
async fn reach_checkpoint(
    client: &Client,
    survey: &Survey,
    replica: ReplicaId,
    deadline: Instant,
) -> Result<NodeStatus, CheckError> {
    let mut first_seen: Option<Instant> = None;
    let mut status_at = async |executed: Seq| loop {
        let observed = first_seen.map(|seen| seen.elapsed()).unwrap_or_default();
        let mut statuses = survey.statuses().await;
        if let Ok(status) = statuses.remove(&replica).ok_or(CheckError::NoMember(replica))? {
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
    let mut latest = order_probe(client).await?;
    let goal = survey.epoch().checkpoint_from(latest);
    while Instant::now() < deadline {
        // A checkpoint becomes stable at a replica only if its own state has the certified digest.
        let status = status_at(latest).await?;
        if status.stable >= goal.0 && !status.diverged {
            return Ok(status);
        }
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

/// A restart must not hide a divergence, and neither must its dismissal.
fn divergence(status: &NodeStatus) -> Option<u64> {
    status.since_start.and_then(|since| since.diverged_at).or(status.diverged_at)
}

fn has_fetched(status: &NodeStatus) -> bool {
    status.since_start.is_some_and(|since| since.fetched.is_some())
}

fn require_sound(status: &NodeStatus, replica: ReplicaId) -> Result<(), CheckError> {
    if status.since_start.is_none() {
        return Err(CheckError::OldRelease(replica));
    }
    if let Some(seq) = divergence(status) {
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

/// What another replica says about the stable checkpoint of the checked one.
///
/// Any state that it has fetched may have skipped the very request on which the releases disagree.
fn testimony_of(other: &NodeStatus, checked: &NodeStatus) -> Testimony {
    if other.diverged || divergence(other).is_some() {
        Testimony::Diverged
    } else if has_fetched(other) {
        Testimony::Fetched
    } else if other.since_start.is_some() && other.stable >= checked.stable {
        Testimony::Computed { has_other_release: other.version != checked.version }
    } else {
        Testimony::Missing
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_net::node_status::status_with;
    use serde_json::{Value, json};

    fn judged(fields: Value) -> Result<(), CheckError> {
        require_sound(&status_with(0, &fields), ReplicaId(0))
    }

    #[test]
    fn one_hostile_replica_cannot_stand_in_for_the_old_release() {
        let checked = status_with(0, &json!({ "version": "new", "stable": 256 }));
        let computed = |version| json!({ "version": version, "stable": 256, "since_start": {} });
        let diverged = json!({ "stable": 256, "since_start": { "diverged_at": 128 } });
        let fetched = json!({ "stable": 256, "since_start": { "fetched": 128 } });
        let behind = json!({ "stable": 128, "since_start": {} });
        for (second, third, expected) in [
            (computed("new"), computed("new"), true),
            (computed("old"), diverged.clone(), true),
            (computed("new"), diverged, false),
            (computed("new"), fetched, false),
            (computed("new"), behind, false),
        ] {
            let others = (1..).zip([computed("old"), second, third]);
            let testimonies = others.map(|(id, fields)| {
                (ReplicaId(id), testimony_of(&status_with(id, &fields), &checked))
            });
            let witnesses = Witnesses(testimonies.collect());
            let committee = Committee::new(4).expect("a valid size");
            assert_eq!(witnesses.suffice(committee), expected, "{witnesses:?}");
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
