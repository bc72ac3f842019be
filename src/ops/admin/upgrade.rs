//! Checks that a new release computes the same results as the previous one.
//!
//! A replica that starts executes its latest batches again, by the rules of its new release, and
//! nothing compares the results until the next checkpoint. A quiet cluster may not reach one for
//! weeks. If all replicas were upgraded in that time, a faulty release could change results that
//! have receipts, and nobody would notice. So we send requests until there is a checkpoint.
//!
//! The replicas' own reports cannot settle the question. In a busy cluster, a replica that restarts
//! fetches a state instead of computing it, and the upgraded replicas together with a hostile one
//! can outvote the last one of the old release. So both releases execute a ledger instead.

use quorate_client::internal::{Survey, order_probe};
use quorate_client::{Client, Error};
use quorate_core::types::{ReplicaId, Seq};
use quorate_net::node_status::NodeStatus;
use serde::Deserialize;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

/// The pause between two looks at a replica or a ledger, while further requests would not help.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The exit code of `ledger verify` for a ledger that it finds invalid.
const NOT_VERIFIED: i32 = 4;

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
        "replica {0} has not reached a stable checkpoint in time, so nothing is known about it: \
         check 'quorate status', and repeat this command, if necessary with a longer --timeout"
    )]
    Timeout(ReplicaId),
    #[error(
        "the ledger has not reached checkpoint {0} in time. Upgrade no further replica yet, and read \
         the log of its follower, which stops if its own release computes another state"
    )]
    LedgerBehind(Seq),
    #[error(
        "{program} does not accept the ledger. Upgrade no further replica, and see \
         docs/guides/runbooks.md#diverged-replica. It says:\n{report}"
    )]
    Disagreement { program: PathBuf, report: String },
    #[error("{program} cannot verify the ledger: check both paths. The cause:\n{report}")]
    Unusable { program: PathBuf, report: String },
    #[error(transparent)]
    Client(#[from] Error),
}

/// Drives the cluster to a checkpoint that covers every batch so far, and waits until it is stable
/// at the replica. Returns the replica's status, and that checkpoint.
pub async fn reach_checkpoint(
    client: &Client,
    survey: &Survey,
    replica: ReplicaId,
    deadline: Instant,
) -> Result<(NodeStatus, Seq), CheckError> {
    let mut goal = None;
    while Instant::now() < deadline {
        let status =
            survey.statuses().await.remove(&replica).ok_or(CheckError::NoMember(replica))?;
        if let Ok(status) = status {
            require_sound(&status, replica)?;
            match goal {
                Some(Seq(goal)) if status.stable >= goal => return Ok((status, Seq(goal))),
                Some(_) => {}

                // We begin only now, because the checkpoint must follow the replica's restart.
                None => {
                    let mut latest = order_probe(client).await?;
                    let next = *goal.insert(survey.epoch().checkpoint_from(latest));
                    while latest < next && Instant::now() < deadline {
                        latest = order_probe(client).await?;
                    }
                }
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Err(CheckError::Timeout(replica))
}

fn require_sound(status: &NodeStatus, replica: ReplicaId) -> Result<(), CheckError> {
    // A restart must not hide a divergence, and neither must its dismissal.
    if let Some(seq) = status.since_start.diverged_at.or(status.diverged_at) {
        return Err(CheckError::Diverged { replica, seq });
    }
    if status.split.is_some() {
        return Err(CheckError::Split);
    }
    Ok(())
}

/// The execution of a ledger up to a checkpoint, which the ledger's follower may still be fetching.
pub struct Replay<'a> {
    pub ledger: &'a Path,
    /// The configuration of a client, which names the cluster.
    pub config: &'a Path,
    pub checkpoint: Seq,
    pub deadline: Instant,
}

/// The part of the output of `ledger verify` that we need, which all releases print alike.
#[derive(Deserialize)]
struct Verdict {
    proven: Proven,
}

#[derive(Deserialize)]
struct Proven {
    batches_certified_by_checkpoints: Vec<Batches>,
}

#[derive(Deserialize)]
struct Batches {
    first: u64,
    last: u64,
}

impl Replay<'_> {
    /// Lets the binary of a release execute the ledger. Returns the batch from which on it has
    /// computed all signed states up to the checkpoint.
    pub fn with(&self, program: &Path) -> Result<Seq, CheckError> {
        loop {
            let covers =
                |batches: &&Batches| (batches.first..=batches.last).contains(&self.checkpoint.0);
            let certified = self.verify_with(program)?.proven.batches_certified_by_checkpoints;
            if let Some(batches) = certified.iter().find(covers) {
                return Ok(Seq(batches.first));
            }
            if Instant::now() >= self.deadline {
                return Err(CheckError::LedgerBehind(self.checkpoint));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    fn verify_with(&self, program: &Path) -> Result<Verdict, CheckError> {
        let mut command = Command::new(program);
        command.args(["ledger", "verify", "-o", "json", "--config"]).arg(self.config);
        let unusable = |report| CheckError::Unusable { program: program.into(), report };
        let output = command.arg("--").arg(self.ledger).output();
        let output = output.map_err(|error| unusable(error.to_string()))?;
        let report = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        match output.status.code() {
            Some(0) => {
                serde_json::from_slice(&output.stdout).map_err(|error| unusable(error.to_string()))
            }
            Some(NOT_VERIFIED) => Err(CheckError::Disagreement { program: program.into(), report }),
            _ => Err(unusable(report)),
        }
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
    fn divergence_counts_after_its_dismissal_and_after_a_restart() {
        let dismissed = json!({ "stable": 384, "since_start": { "diverged_at": 256 } });
        let restarted = json!({ "stable": 384, "since_start": {}, "diverged_at": 256 });
        for fields in [dismissed, restarted] {
            assert!(matches!(judged(fields), Err(CheckError::Diverged { seq: 256, .. })));
        }
    }
}
