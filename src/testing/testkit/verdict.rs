//! Judges a test at its end, for [`Cluster::shutdown`](crate::Cluster::shutdown) and `quorate dev`.
//!
//! A test's own assertions miss two kinds of failure. Replicas whose states have diverged may still
//! give the same answers for a while. And a test of an attack passes trivially if the byzantine
//! replica never actually misbehaved.
//!
//! The functions here block, so asynchronous code calls them through `unblock`.

use crate::witness::WitnessAt;
use quorate_byzantine::{BehaviourKind, Trigger};
use quorate_node::NodeError;
use serde::Serialize;
use std::collections::BTreeMap;
use std::fmt;
use std::thread::sleep;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How long the checks at the end of a test wait for a replica to make progress or to misbehave.
/// They must wait because a quorum is enough to answer a client, so the test may have ended before
/// the last replica has seen its last request.
const PATIENCE: Duration = Duration::from_secs(5);

/// A reason why a test has not passed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Finding {
    /// A correct replica's state differed from that of other replicas after they had executed the
    /// same batches.
    Diverged {
        /// Number of the replica.
        replica: u16,
        /// A replica whose state was different. `None` if the divergence is only known because a
        /// quorum signed a checkpoint with a different state.
        other: Option<u16>,
        /// The first sequence number at which the states are known to differ.
        seq: u64,
        /// Where they differ, such as `the key "updated"`. None if the states are no longer kept.
        difference: Option<String>,
    },
    /// The application never met the attack of a byzantine replica. While that was serving the
    /// application, it sent exactly what a correct replica would have sent.
    Idle {
        /// Number of the replica.
        replica: u16,
        /// The name of the replica's behaviour, or `None` for a behaviour of your own.
        behaviour: Option<&'static str>,
        /// What the test must do to make the replica misbehave.
        trigger: &'static str,
    },
    /// A replica stopped by itself. Clients may not have noticed, because the other replicas kept
    /// serving them.
    Crashed {
        /// Number of the replica.
        replica: u16,
        /// Its error.
        cause: String,
    },
}

impl Finding {
    pub(crate) fn of_crash(replica: u16, error: &NodeError) -> Finding {
        let cause = match error {
            NodeError::Bug => "see the panic above, e.g. of its behaviour".to_owned(),
            error => error.to_string(),
        };
        Finding::Crashed { replica, cause }
    }
}

/// Waits until all these replicas have executed every batch whose results a client might have seen
/// from any of them. Gives up when no lagging replica has made progress for a while, and returns
/// the replicas that are still behind.
pub fn catch_up(replicas: &BTreeMap<u16, WitnessAt>) -> Vec<u16> {
    catch_up_within(replicas, PATIENCE)
}

pub(crate) fn catch_up_within(replicas: &BTreeMap<u16, WitnessAt>, patience: Duration) -> Vec<u16> {
    let mut goal = u64::MAX;
    let mut previous = BTreeMap::new();
    let mut progressed_at = Instant::now();
    loop {
        let ask = |(id, witness): (&u16, &WitnessAt)| (*id, witness.progress().unwrap_or_default());
        let all = BTreeMap::from_iter(replicas.iter().map(ask));
        // The goal is the highest sequence number whose results a client might have seen. We never
        // raise it, or ongoing writes would keep us waiting for ever. It can fall, because a view
        // change can drop a batch that was not committed yet.
        goal = goal.min(all.values().map(|progress| progress.barrier).max().unwrap_or(0));
        let executed = all.into_iter().map(|(id, progress)| (id, progress.executed));
        let behind = BTreeMap::from_iter(executed.filter(|(_, executed)| *executed < goal));
        if behind != previous {
            progressed_at = Instant::now();
        }
        if behind.is_empty() || progressed_at.elapsed() > patience {
            return behind.into_keys().collect();
        }
        previous = behind;
        sleep(POLL_INTERVAL);
    }
}

/// Finds the earliest difference between the states of correct replicas. Later differences are only
/// consequences of the first.
///
/// If a replica does not answer, its ID is returned as an error. Skipping such replicas could let a
/// test pass without comparing anything.
pub fn find_divergence(correct: &BTreeMap<u16, WitnessAt>) -> Result<Option<Finding>, u16> {
    let mut digests = BTreeMap::<u64, Vec<_>>::new();
    for (id, witness) in correct {
        for (seq, digest) in witness.digests().ok_or(*id)? {
            digests.entry(seq).or_default().push((*id, digest));
        }
    }
    for (seq, states) in digests {
        let (other, expected) = states[0].clone();
        if let Some(&(replica, _)) = states.iter().find(|(_, digest)| *digest != expected) {
            let both = correct[&replica].fingerprint(seq).zip(correct[&other].fingerprint(seq));
            let difference = both.map(|(own, others)| own.difference(&others).to_string());
            return Ok(Some(Finding::Diverged { replica, other: Some(other), seq, difference }));
        }
    }

    // A replica whose state contradicts a stable checkpoint fetches the others' state, and then
    // agrees with them again. The digests above may miss that, so we also ask each replica whether
    // it has ever diverged.
    for (&replica, witness) in correct {
        if let Some(seq) = witness.progress().ok_or(replica)?.diverged_at {
            return Ok(Some(Finding::Diverged { replica, other: None, seq, difference: None }));
        }
    }
    Ok(None)
}

/// Gives a byzantine replica the time to react to the application's last request. Call this before
/// anything that would keep it from doing so.
pub fn await_deviation(kind: Option<BehaviourKind>, is_met: impl Fn() -> bool) {
    // We don't wait for behaviours that act at random or periodically. They would deviate
    // eventually, but only after the test has ended, which would prove nothing.
    let acts_by_chance = kind.is_some_and(|kind| kind.trigger == Trigger::Chance);
    let began = Instant::now();
    while !acts_by_chance && !is_met() && began.elapsed() < PATIENCE {
        sleep(POLL_INTERVAL);
    }
}

/// Returns a finding if the application has met no deviation of a byzantine replica. `kind` is
/// `None` for a behaviour that is not built in.
pub fn find_idle(replica: u16, kind: Option<BehaviourKind>, is_met: bool) -> Option<Finding> {
    let custom = "cause a message that its `on_request`, `on_send` or `on_reply` changes";
    (!is_met).then(|| Finding::Idle {
        replica,
        behaviour: kind.map(|kind| kind.name),
        trigger: kind.map_or(custom, |kind| kind.trigger.advice()),
    })
}

/// Runs a blocking function on another thread, because the nodes need the test's runtime.
pub(crate) async fn unblock<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    tokio::task::spawn_blocking(work).await.expect("a verdict does not panic")
}

impl fmt::Display for Finding {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Finding::Diverged { replica, other, seq, difference } => {
                let other = other.map_or("a quorum".to_owned(), |id| format!("replica {id}"));
                write!(out, "Replica {replica} has diverged from {other}: ")?;
                write!(out, "after batch {seq}, their states differ")?;
                if let Some(difference) = difference {
                    write!(out, " in {difference}")?;
                }
                out.write_str(
                    ". Unless more than f replicas were faulty, the service is not deterministic: \
                     look for a clock, a random number, the order of a HashMap, or state outside the data.",
                )
            }
            Finding::Idle { replica, behaviour, trigger } => write!(
                out,
                "Replica {replica} ({}) never deviated from the protocol while it served the \
                 application, so the test has met no attack. To trigger it, {trigger}. If the test's \
                 set-up has used the attack up, corrupt the replica after the set-up.",
                behaviour.unwrap_or("your own behaviour")
            ),
            Finding::Crashed { replica, cause } => {
                write!(out, "Replica {replica} has crashed: {cause}")
            }
        }
    }
}
