//! Prepares a cluster for a fault, or says why that fault cannot work now.
//!
//! A [`Cluster`](crate::Cluster) runs its replicas as threads, and `quorate dev` as processes. Each
//! starts and kills them in its own way, but leaves all decisions to this module.
//!
//! Byzantine replicas behave honestly during a preparation, so that it cannot use up an attack that
//! is meant for the application.

use crate::cluster::TIMEOUT;
use crate::governance::Administrators;
use crate::witness::{Order, Progress, WitnessAt};
use crate::{ClusterError, Network, verdict};
use quorate_byzantine::{BehaviourKind, Trigger};
use quorate_config::Layout;
use quorate_core::types::Committee;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A cluster, with the faults that it has at this moment.
pub struct Stage<'a> {
    /// The cluster's files.
    pub layout: &'a Layout,
    /// The links between its replicas, if a test can break them.
    pub network: Option<&'a Network>,
    /// The witnesses that answer without delay, which that of a paused process does not.
    pub witnesses: BTreeMap<u16, WitnessAt>,
    /// The replicas that are neither stopped nor paused.
    pub running: Vec<u16>,
}

/// Makes all attacks wait for as long as it exists.
pub(crate) struct Suspension(Vec<WitnessAt>);

impl Drop for Suspension {
    fn drop(&mut self) {
        self.0.iter().for_each(|witness| witness.order(&Order::Attack));
    }
}

/// The time from the loss of a disk until its replica votes again.
#[must_use]
pub struct Recovery {
    epoch: u64,
    _suspension: Suspension,
}

impl Stage<'_> {
    /// The replicas that are running and can reach a quorum.
    pub fn working(&self) -> Vec<u16> {
        self.in_quorum(self.running.clone())
    }

    /// Fails unless this replica takes part in the cluster.
    pub fn require_working(&self, id: u16) -> Result<(), ClusterError> {
        match (self.running.contains(&id), self.working().contains(&id)) {
            (false, _) => Err(ClusterError::Stopped(id)),
            (true, false) => Err(ClusterError::NoQuorum(id)),
            (true, true) => Ok(()),
        }
    }

    /// Gives a replica the role in which the application's next write will meet this behaviour.
    /// `is_new` says that the cluster has had neither a request nor a fault yet.
    pub async fn prepare_attack(
        &self,
        id: u16,
        kind: Option<BehaviourKind>,
        is_new: bool,
    ) -> Result<(), ClusterError> {
        self.require_working(id)?;
        let mut primaries = self.working();
        match kind.map(|kind| kind.trigger) {
            Some(trigger) if trigger.needs_proposals() => primaries = vec![id],
            Some(Trigger::Prepare) => primaries.retain(|other| *other != id),
            _ => {}
        }

        // The role alone is not enough in a cluster with a past. A replica that has crashed does not
        // vote for the rest of its view, and the others may be about to leave that view.
        if is_new && primaries.contains(&0) {
            return Ok(());
        }
        self.begin_view(&primaries).await
    }

    /// Begins a new view under one of these replicas, if possible the current primary.
    pub(crate) async fn begin_view(&self, primaries: &[u16]) -> Result<(), ClusterError> {
        let _suspension = self.suspend();
        let size = self.committee().size() as u64;
        let began = Instant::now();
        let mut first = None;
        while began.elapsed() < TIMEOUT {
            let all = self.progress();
            let Some(latest) = all.values().max_by_key(|progress| progress.place()) else { break };
            let is_eligible = |id: &u16| !all.values().any(|other| other.accused.contains(id));
            let eligible = Vec::from_iter(primaries.iter().copied().filter(is_eligible));
            let views_until = |id: &u16| (u64::from(*id) + size - u64::from(latest.primary)) % size;
            let Some(distance) = eligible.iter().map(views_until).min() else {
                self.clear_record(primaries[0], latest.epoch).await?;
                continue;
            };

            let is_new = latest.place() > *first.get_or_insert(latest.place());
            let has_begun = |other: &Progress| other.is_active && other.place() == latest.place();
            if is_new && distance == 0 {
                if all.values().all(has_begun) {
                    self.catch_up().await;
                    return Ok(());
                }
            } else if latest.is_active {
                let view = latest.view + if distance == 0 { size } else { distance };
                self.order(&Order::Complain { epoch: latest.epoch, view });
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(ClusterError::Stuck("begun a new view"))
    }

    /// The others pass over a replica that is proven faulty, but only until the epoch ends.
    async fn clear_record(&self, id: u16, epoch: u64) -> Result<(), ClusterError> {
        if let Some(missing) = self.first_missing(self.running.clone()) {
            return Err(ClusterError::ProvenFaulty { id, missing });
        }
        Administrators::connect(self.layout, &[]).await?.end_epoch().await?;
        self.await_epoch_after(epoch).await
    }

    /// Call this before a replica loses its disk.
    pub fn begin_recovery(&self, id: u16) -> Result<Recovery, ClusterError> {
        let others = self.running.iter().copied().filter(|other| *other != id);
        if let Some(missing) = self.first_missing(others.chain([id]).collect()) {
            return Err(ClusterError::CannotRecover { id, missing });
        }
        let epoch = self.progress().values().map(|progress| progress.epoch).max().unwrap_or(0);
        Ok(Recovery { epoch, _suspension: self.suspend() })
    }

    /// Call this once that replica has started again.
    pub async fn finish_recovery(&self, recovery: Recovery) -> Result<(), ClusterError> {
        self.await_epoch_after(recovery.epoch).await
    }

    /// An epoch waits for more than two minutes for the next key of a replica that is missing
    /// (EP-16), which is too long for a test.
    fn first_missing(&self, running: Vec<u16>) -> Option<u16> {
        let ids = || self.committee().replicas().map(|id| id.0);
        let connected = self.in_quorum(ids().collect());
        ids().find(|id| !running.contains(id) || !connected.contains(id))
    }

    async fn await_epoch_after(&self, epoch: u64) -> Result<(), ClusterError> {
        let began = Instant::now();
        let has_arrived = |progress: &Progress| progress.epoch > epoch && progress.is_active;
        while !self.progress().values().all(has_arrived) {
            if began.elapsed() > TIMEOUT {
                return Err(ClusterError::Stuck("got their new voting keys"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    pub(crate) fn suspend(&self) -> Suspension {
        self.order(&Order::Suspend);
        Suspension(self.witnesses.values().cloned().collect())
    }

    /// A slow replica would otherwise meet the preparation's last batch when it is byzantine again.
    pub(crate) async fn catch_up(&self) {
        let working = self.witnesses_of_working();
        verdict::unblock(move || verdict::catch_up(&working)).await;
    }

    fn order(&self, order: &Order) {
        self.witnesses.values().for_each(|witness| witness.order(order));
    }

    fn progress(&self) -> BTreeMap<u16, Progress> {
        let working = self.witnesses_of_working().into_iter();
        working.map(|(id, witness)| (id, witness.progress().unwrap_or_default())).collect()
    }

    fn witnesses_of_working(&self) -> BTreeMap<u16, WitnessAt> {
        self.working().into_iter().map(|id| (id, self.witnesses[&id].clone())).collect()
    }

    fn in_quorum(&self, replicas: Vec<u16>) -> Vec<u16> {
        let quorum = self.committee().quorum();
        match self.network {
            Some(network) => network.in_quorum(replicas, quorum),
            None if replicas.len() >= quorum => replicas,
            None => Vec::new(),
        }
    }

    pub(crate) fn committee(&self) -> Committee {
        let size = u16::try_from(self.layout.replicas.len()).ok();
        size.and_then(Committee::new).expect("the cluster's files are valid")
    }
}
