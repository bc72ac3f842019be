//! The faults that a test can cause at any moment.

use crate::attack::Attack;
use crate::cluster::create_service;
use crate::{Cluster, ClusterError, Finding, Network, verdict};
use quorate_byzantine::{Behaviour, find_behaviour};
use quorate_node::internal::ReplicaConfig;
use quorate_service::Service;
use std::sync::Arc;
use std::time::Duration;

/// # Faults
/// You can call these methods in any order, and as often as you like. Each either works within
/// seconds, or fails at once and says why.
impl Cluster {
    /// Makes a replica misbehave in the named way from now on, also after it is restarted.
    /// [`behaviours`](crate::behaviours) lists the names.
    ///
    /// This first begins a new view, in which the replica has the role that the behaviour needs. So
    /// the application's next write or read will meet the attack. It fails if the replica is stopped
    /// or paused, or can't reach a quorum.
    pub async fn corrupt(&mut self, id: u16, behaviour: &str) -> Result<(), ClusterError> {
        self.replace_attack(id, Attack::of(find_behaviour(behaviour)?)).await
    }

    /// Like [`Cluster::corrupt`], with a behaviour of your own. `create` is called again each time
    /// the replica is restarted. If the behaviour attacks as the primary, call
    /// [`Cluster::make_primary`] first.
    pub async fn corrupt_with(
        &mut self,
        id: u16,
        create: impl Fn() -> Box<dyn Behaviour> + Send + Sync + 'static,
    ) -> Result<(), ClusterError> {
        self.replace_attack(id, Attack::new(None, Arc::new(create))).await
    }

    /// Makes a replica follow the protocol again. [`Cluster::shutdown`] still requires that the
    /// application has met its attack.
    pub async fn make_honest(&mut self, id: u16) -> Result<(), ClusterError> {
        self.await_attacks().await;
        self.faults_of(id)?.set_attack(None);
        Ok(())
    }

    /// Makes a replica the primary of a new view, even if it was proven faulty before.
    pub async fn make_primary(&mut self, id: u16) -> Result<(), ClusterError> {
        self.node(id)?;
        self.stage().require_working(id)?;
        self.await_attacks().await;
        self.stage().begin_view(&[id]).await
    }

    /// Restarts a replica with another version of the service, as one step of a rolling upgrade,
    /// and waits until it is ready. That version may be another type with the same `NAME`.
    pub async fn upgrade<S: Service>(
        &mut self,
        id: u16,
        create: impl Fn() -> S + Send + Sync + 'static,
    ) -> Result<(), ClusterError> {
        self.stop(id).await?;
        self.services[usize::from(id)] = create_service(create);
        self.start(id).await?;
        self.wait_ready(id).await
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
        self.await_attacks().await;
        self.resume(id)?;
        let Some(node) = self.nodes.remove(&id) else { return Ok(()) };
        node.stop().await.map_err(|error| ClusterError::Node { id, error })
    }

    /// Stops a replica in the middle of its work, like `kill -9`. After [`Cluster::start`], it
    /// recovers from whatever it had written to its disk.
    pub async fn kill(&mut self, id: u16) -> Result<(), ClusterError> {
        self.await_attacks().await;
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
    pub async fn pause(&self, id: u16) -> Result<(), ClusterError> {
        self.node(id)?;
        self.await_attacks().await;
        self.faults_of(id)?.change(|faults| faults.is_paused = true);
        Ok(())
    }

    /// Lets a paused replica go on.
    pub fn resume(&self, id: u16) -> Result<(), ClusterError> {
        self.faults_of(id)?.change(|faults| faults.is_paused = false);
        Ok(())
    }

    /// Kills a replica, starts it again with an empty disk, and waits until it has fetched the state
    /// and votes again. It fails unless all other replicas are running and connected.
    pub async fn wipe(&mut self, id: u16) -> Result<(), ClusterError> {
        self.config_path(id)?;
        self.await_attacks().await;
        let recovery = self.stage().begin_recovery(id)?;
        self.kill(id).await?;
        std::fs::remove_dir_all(ReplicaConfig::load(self.config_path(id)?)?.data)?;
        self.faults_of(id)?.change(|faults| faults.was_wiped = true);
        self.start(id).await?;
        self.stage().finish_recovery(recovery).await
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

    async fn replace_attack(&mut self, id: u16, attack: Arc<Attack>) -> Result<(), ClusterError> {
        self.node(id)?;
        self.stage().require_working(id)?;
        self.await_attacks().await;
        self.stage().prepare_attack(id, attack.kind, false).await?;
        self.begin_attack(id, attack)
    }

    /// Waits for at most five seconds until the application has met each attack that is under way.
    ///
    /// A quorum is enough to answer the application, so a liar may not have lied yet when the test
    /// goes on. The other calls that cause faults do this by themselves, but those of the
    /// [`Network`] return immediately, so call this before you cut off a liar.
    pub async fn await_attacks(&self) {
        for id in self.stage().running.into_iter().filter(|_| !self.allows_idle) {
            let attack = self.witnesses[&id].faults.current().attack.clone();
            if let Some(attack) = attack {
                verdict::unblock(move || {
                    verdict::await_deviation(attack.kind, || attack.met() > 0)
                })
                .await;
            }
        }
    }
}
