//! The faults that a test can cause at any moment.

use crate::attack::{Attack, CurrentFaults, Suspension};
use crate::cluster::TIMEOUT;
use crate::{Cluster, ClusterError, Finding, Network};
use quorate_byzantine::{Behaviour, find_behaviour};
use quorate_node::NodeStatus;
use quorate_node::internal::ReplicaConfig;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// # Faults
impl Cluster {
    /// Makes a replica misbehave in the named way from now on, also after it is restarted.
    /// `docs/reference/behaviours.md` lists the behaviours.
    ///
    /// If the behaviour attacks as the primary, this first gives the replica that role, by
    /// restarting the primaries before it. That needs all replicas to be running and honest.
    pub async fn corrupt(&mut self, id: u16, behaviour: &str) -> Result<(), ClusterError> {
        let kind = find_behaviour(behaviour)?;
        self.make_honest(id)?;
        if kind.trigger.needs_proposals() && self.has_no_faults() {
            self.make_primary(id).await?;
        }
        self.begin_attack(id, Attack::of(kind))
    }

    /// Like [`Cluster::corrupt`], with a behaviour of your own. `create` is called again each time
    /// the replica is restarted. If the behaviour attacks as the primary, call
    /// [`Cluster::make_primary`] first.
    pub fn corrupt_with(
        &mut self,
        id: u16,
        create: impl Fn() -> Box<dyn Behaviour> + Send + Sync + 'static,
    ) -> Result<(), ClusterError> {
        self.begin_attack(id, Attack::new(None, Arc::new(create)))
    }

    /// Makes a replica follow the protocol again. [`Cluster::shutdown`] still requires that the
    /// application has met its attack.
    pub fn make_honest(&mut self, id: u16) -> Result<(), ClusterError> {
        self.faults_of(id)?.set_attack(None);
        Ok(())
    }

    /// Makes a replica the primary, by restarting each primary before it as a rolling upgrade
    /// would. All replicas must be running. Byzantine ones behave honestly meanwhile.
    pub async fn make_primary(&mut self, id: u16) -> Result<(), ClusterError> {
        let _suspension = Suspension::of(&self.faults);
        let began = Instant::now();
        loop {
            let status = self.wait_for(id, |status| status.active).await?;
            let primary = status.primary;
            if primary == id {
                return Ok(());
            }
            // Its turn is skipped each time if, for example, its links are slow.
            if began.elapsed() > TIMEOUT {
                return Err(ClusterError::Timeout(status));
            }
            let is_leading = |status: &NodeStatus| status.active && status.is_primary();
            self.wait_for(primary, is_leading).await?;
            self.nodes[&primary].hand_over().await;
            self.stop(primary).await?;
            self.wait_for(id, |status| status.primary != primary).await?;
            self.start(primary).await?;
            self.wait_ready(primary).await?;
        }
    }

    /// Starts a replica with the data that it has on disk, unless it is already running.
    pub async fn start(&mut self, id: u16) -> Result<(), ClusterError> {
        if self.nodes.contains_key(&id) {
            return Ok(());
        }
        self.start_node(id, self.node_builder(id)?).await
    }

    /// Stops a replica in an orderly way, if it is running. A primary does not hand over its role
    /// first, so the other replicas have to replace it through a view change.
    pub async fn stop(&mut self, id: u16) -> Result<(), ClusterError> {
        self.resume(id)?;
        let Some(node) = self.nodes.remove(&id) else { return Ok(()) };
        node.stop().await.map_err(|error| ClusterError::Node { id, error })
    }

    /// Stops a replica in the middle of its work, like `kill -9`. After [`Cluster::start`], it
    /// recovers from whatever it had written to its disk.
    pub async fn kill(&mut self, id: u16) -> Result<(), ClusterError> {
        let faults = self.faults_of(id)?;
        let Some(mut node) = self.nodes.remove(&id) else { return Ok(()) };
        if let Ok(error) = tokio::time::timeout(Duration::ZERO, node.ended()).await {
            self.crashes.push(Finding::of_crash(id, &error));
        }
        faults.change(|faults| faults.is_killed = true);
        // The node reports that its threads have ended by themselves, which is what we asked for.
        let _ = node.stop().await;
        faults.change(|faults| {
            faults.is_killed = false;
            faults.is_paused = false;
        });
        Ok(())
    }

    /// Freezes a replica, like `kill -STOP`. Its connections stay open, but it answers nothing.
    pub fn pause(&self, id: u16) -> Result<(), ClusterError> {
        self.node(id)?;
        self.faults_of(id)?.change(|faults| faults.is_paused = true);
        Ok(())
    }

    /// Lets a paused replica go on.
    pub fn resume(&self, id: u16) -> Result<(), ClusterError> {
        self.faults_of(id)?.change(|faults| faults.is_paused = false);
        Ok(())
    }

    /// Kills a replica, and starts it again with an empty disk. It fetches the state from the
    /// others, and counts as faulty until [`Cluster::wait_ready`] returns.
    pub async fn wipe(&mut self, id: u16) -> Result<(), ClusterError> {
        self.kill(id).await?;
        std::fs::remove_dir_all(ReplicaConfig::load(self.config_path(id)?)?.data)?;
        self.faults_of(id)?.change(|faults| faults.was_wiped = true);
        self.start(id).await
    }

    /// The links between all replicas and clients.
    ///
    /// # Panics
    /// If the cluster was built without
    /// [`ClusterBuilder::controlled_network`](crate::ClusterBuilder::controlled_network).
    #[track_caller]
    pub fn network(&self) -> &Network {
        let problem = "the replicas connect directly: add .controlled_network() to the builder";
        self.network.as_ref().expect(problem)
    }

    pub(crate) fn begin_attack(
        &mut self,
        id: u16,
        attack: Arc<Attack>,
    ) -> Result<(), ClusterError> {
        self.faults_of(id)?.set_attack(Some(Arc::clone(&attack)));
        self.attacks.push((id, attack));
        Ok(())
    }

    fn has_no_faults(&self) -> bool {
        let is_corrupt = |faults: &CurrentFaults| faults.attack.is_some();
        self.working().len() == self.ids().len()
            && !self.ids().any(|id| self.has_fault(id, is_corrupt))
    }
}
