//! A cluster in this process. Its nodes use real files, sockets and threads, in a temporary
//! directory and on local ports.

use crate::attack::{Attack, CurrentFaults, Faults};
use crate::byzantine::ByzantineInterceptor;
use crate::governance::Administrators;
use crate::stage::Stage;
use crate::verdict::unblock;
use crate::witness::{Witness, WitnessAt};
use crate::{ClusterBuilder, ClusterError, Finding, Network, verdict};
use quorate_byzantine::Collusion;
use quorate_client::verify::ReceiptVerifier;
use quorate_client::{Client, ClientBuilder, KeyValueClient};
use quorate_config::Layout;
use quorate_core::name::Name;
use quorate_core::sync::Mutex;
use quorate_node::internal::ReplicaConfig;
use quorate_node::{Node, NodeBuilder, NodeStatus};
use quorate_service::Service;
use quorate_state::{Policy, RawService};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use tempfile::TempDir;

/// Time limit for a replica to become ready, and for an operation. Test machines may be busy.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) type CreateService = Arc<dyn Fn() -> Arc<dyn RawService> + Send + Sync>;

pub(crate) fn create_service<S: Service>(
    create: impl Fn() -> S + Send + Sync + 'static,
) -> CreateService {
    Arc::new(move || quorate_service::internal::into_raw(create()))
}

/// A cluster that runs in this process. End each test with [`Cluster::shutdown`]. Dropping the
/// cluster also stops the replicas, but cannot fail the test if something went wrong.
pub struct Cluster {
    pub(crate) nodes: BTreeMap<u16, Node>,
    /// A witness records a replica's recent states. Witnesses outlive their nodes, so that stopped
    /// replicas are also checked for divergence.
    pub(crate) witnesses: BTreeMap<u16, Arc<Witness>>,
    pub(crate) layout: Layout,
    pub(crate) parties: Vec<Name>,
    pub(crate) network: Option<Network>,
    /// Every attack since the start, with its replica.
    pub(crate) attacks: Vec<(u16, Arc<Attack>)>,
    /// The replicas that had stopped by themselves when the test killed them.
    pub(crate) crashes: Vec<Finding>,
    pub(crate) collusion: Arc<Mutex<Collusion>>,
    /// The service of each replica.
    pub(crate) services: Vec<CreateService>,
    pub(crate) allows_divergence: bool,
    pub(crate) allows_idle: bool,
    pub(crate) next_client: AtomicU32,
    pub(crate) _directory: TempDir,
}

quorate_core::debug_as_name!(Cluster);

/// # Beginning and end
impl Cluster {
    /// Options for a cluster of four honest replicas.
    pub fn builder() -> ClusterBuilder {
        ClusterBuilder::new()
    }

    /// Checks the cluster for failures that a test's own assertions would miss, stops all replicas,
    /// and deletes the files.
    ///
    /// # Errors
    /// [`ClusterError::Verdict`] with these findings:
    ///
    /// | finding | when | opt out with |
    /// | --- | --- | --- |
    /// | [`Finding::Diverged`] | correct replicas differ in one of their last 128 states, or differed at a checkpoint | [`ClusterBuilder::allow_divergence`] |
    /// | [`Finding::Idle`] | a byzantine replica has not dropped, changed, delayed or added a message while it served the application | [`ClusterBuilder::allow_idle`] |
    /// | [`Finding::Crashed`] | a replica has stopped by itself, e.g. because the service panicked | |
    pub async fn shutdown(mut self) -> Result<(), ClusterError> {
        let mut findings = std::mem::take(&mut self.crashes);
        self.await_attacks().await;
        for (id, attack) in self.attacks.iter().filter(|_| !self.allows_idle) {
            findings.extend(verdict::find_idle(*id, attack.kind, attack.met() > 0));
        }
        // We resume the replicas only now, because a paused liar would otherwise lie to an
        // application that has gone.
        for id in self.ids() {
            self.resume(id)?;
        }
        if !self.allows_divergence {
            // We give lagging replicas time to catch up before we compare states. If a replica
            // still lags afterwards, only the states that it has reached are compared.
            let working = self.correct_among(self.stage().working());
            unblock(move || verdict::catch_up(&working)).await;
        }
        while let Some((replica, node)) = self.nodes.pop_first() {
            if let Err(error) = node.stop().await {
                // If a byzantine replica has crashed, that explains why it never misbehaved, so we
                // report only the crash.
                findings.retain(|found| !matches!(found, Finding::Idle { replica: idle, .. } if *idle == replica));
                findings.push(Finding::of_crash(replica, &error));
            }
        }
        findings.extend(self.take_divergence());
        if findings.is_empty() { Ok(()) } else { Err(ClusterError::Verdict(findings)) }
    }

    /// The directory of the cluster's files, as `quorate init` would write them.
    pub fn directory(&self) -> &Path {
        &self.layout.directory
    }

    pub(crate) async fn start_all(&mut self) -> Result<(), ClusterError> {
        for id in self.ids() {
            self.start(id).await?;
        }
        for id in self.ids() {
            self.wait_ready(id).await?;
        }
        let mut is_new = true;
        for (id, attack) in &self.attacks {
            self.stage().prepare_attack(*id, attack.kind, is_new).await?;
            is_new &= self.status(*id).is_some_and(|status| status.view == 0);
        }
        Ok(())
    }
}

/// # Clients
impl Cluster {
    /// Connects a client of the key-value service that has all rights. Each call uses the cluster's
    /// next client identity, and wraps around after the last one.
    pub async fn key_value(&self) -> Result<KeyValueClient, ClusterError> {
        Ok(KeyValueClient::new(self.client().await?))
    }

    /// Connects a client of any service, like [`Cluster::key_value`]. The first call uses client 0.
    pub async fn client(&self) -> Result<Client, ClusterError> {
        let number = self.next_client.fetch_add(1, Ordering::Relaxed);
        let builder = self.client_builder(number % self.first_party_client().max(1))?;
        Ok(builder.connect().await?)
    }

    /// Connects the client that belongs to a party. This client may read all keys. It may write the
    /// keys under the party's name, such as `acme/price`, and those that [`Cluster::allow`] or a
    /// policy adds.
    pub async fn party(&self, name: &str) -> Result<KeyValueClient, ClusterError> {
        Ok(KeyValueClient::new(self.party_client(name).await?))
    }

    /// Connects a party's client for any service, like [`Cluster::party`].
    pub async fn party_client(&self, name: &str) -> Result<Client, ClusterError> {
        Ok(self.client_builder(self.client_of(name)?)?.connect().await?)
    }

    /// The number of a party's own client, for [`Cluster::client_builder`] and [`Network`].
    pub fn client_of(&self, party: &str) -> Result<u32, ClusterError> {
        Ok(self.first_party_client() + u32::from(self.replica_of(party)?))
    }

    /// The number of a party's replica.
    pub fn replica_of(&self, party: &str) -> Result<u16, ClusterError> {
        let found = self.ids().zip(&self.parties).find(|(_, name)| name.as_str() == party);
        found.map(|(id, _)| id).ok_or_else(|| ClusterError::UnknownParty(party.to_owned()))
    }

    /// Returns a builder for the client with this number, so that a test can change its options
    /// before connecting. Its timeout is two minutes in place of the usual 30 seconds, because the
    /// machines that run tests are often busy.
    pub fn client_builder(&self, client: u32) -> Result<ClientBuilder, ClusterError> {
        let count = self.layout.clients.len();
        let unknown = ClusterError::Unknown { kind: "client", id: client, count };
        let path = self.layout.clients.get(client as usize).ok_or(unknown)?;
        Ok(ClientBuilder::from_file(path)?.raw_service(self.services[0]()).timeout(TIMEOUT))
    }

    /// A verifier of this cluster's receipts, as an outsider would have it.
    pub fn verifier(&self) -> Result<ReceiptVerifier, ClusterError> {
        Ok(ReceiptVerifier::from_file(&self.layout.cluster, &self.layout.id.0.to_string())?)
    }

    fn first_party_client(&self) -> u32 {
        (self.layout.clients.len() - self.parties.len()) as u32
    }
}

/// # Rights and policies
/// These methods need [`ClusterBuilder::parties`]. Each one submits a real governance proposal,
/// which the administrators of all parties approve. Byzantine replicas behave honestly meanwhile,
/// so that the set-up cannot use up an attack that is meant for the application.
impl Cluster {
    /// Gives the clients of these parties a further right, written as for `quorate client rights`.
    /// For example, `rw:deals/` lets them read and write all keys that begin with `deals/`.
    pub async fn allow(
        &self,
        right: &str,
        parties: impl IntoIterator<Item: AsRef<str>>,
    ) -> Result<(), ClusterError> {
        let right = right.parse().map_err(|error| ClusterError::Options(format!("{error}")))?;
        let parties = self.names_of(parties)?;
        self.govern(async |administrators| administrators.allow(right, &parties).await).await
    }

    /// Protects an empty prefix with a policy such as [`Policy::Owned`] or [`Policy::WriteOnce`],
    /// and lets the parties write there.
    pub async fn set_policy(
        &self,
        prefix: impl AsRef<[u8]>,
        policy: Policy,
    ) -> Result<(), ClusterError> {
        self.govern(async |administrators| administrators.set_policy(prefix.as_ref(), policy).await)
            .await
    }

    /// Protects a prefix that has no keys yet, so that its keys change only if `needed` of these
    /// parties consent.
    pub async fn require_consent(
        &self,
        prefix: impl AsRef<[u8]>,
        needed: u16,
        parties: impl IntoIterator<Item: AsRef<str>>,
    ) -> Result<(), ClusterError> {
        let parties = self.names_of(parties)?.into();
        self.set_policy(prefix, Policy::Consent { needed, parties }).await
    }

    fn names_of(
        &self,
        parties: impl IntoIterator<Item: AsRef<str>>,
    ) -> Result<Vec<Name>, ClusterError> {
        let mut names = BTreeSet::new();
        for party in parties {
            names.insert(self.parties[usize::from(self.replica_of(party.as_ref())?)].clone());
        }
        Ok(names.into_iter().collect())
    }

    async fn govern(
        &self,
        change: impl AsyncFnOnce(Administrators) -> Result<(), ClusterError>,
    ) -> Result<(), ClusterError> {
        if self.parties.is_empty() {
            return Err(ClusterError::NoParties);
        }
        let administrators = Administrators::connect(&self.layout, &self.parties).await?;
        let _suspension = self.stage().suspend();
        let changed = change(administrators).await;
        self.stage().catch_up().await;
        changed
    }
}

/// # Observations
impl Cluster {
    /// The status of a replica after its latest step, if it runs.
    ///
    /// A write needs only a quorum, so this replica may not have executed it yet. To rule that out,
    /// call [`Cluster::catch_up`] first.
    pub fn status(&self, id: u16) -> Option<Arc<NodeStatus>> {
        self.nodes.get(&id).map(Node::status)
    }

    /// How many messages a replica has dropped, changed, delayed or added in its latest attack,
    /// while it served the application.
    pub fn deviations(&self, id: u16) -> u64 {
        let latest = self.attacks.iter().rfind(|(replica, _)| *replica == id);
        latest.map_or(0, |(_, attack)| attack.met())
    }

    /// Waits until every correct replica has executed all acknowledged writes. Replicas that are
    /// stopped, paused or cut off from a quorum, are not waited for.
    pub async fn catch_up(&self) -> Result<(), ClusterError> {
        let working = self.correct_among(self.stage().working());
        let behind = unblock(move || verdict::catch_up_within(&working, TIMEOUT)).await;
        if behind.is_empty() { Ok(()) } else { Err(ClusterError::Behind(behind)) }
    }

    /// Waits until the status of a replica meets a condition, for two minutes at most.
    pub async fn wait_for(
        &self,
        id: u16,
        condition: impl FnMut(&NodeStatus) -> bool,
    ) -> Result<Arc<NodeStatus>, ClusterError> {
        let node = self.node(id)?;
        let status = tokio::time::timeout(TIMEOUT, node.wait_for(condition)).await;
        status.map_err(|_| ClusterError::Timeout(node.status()))
    }

    /// Waits until a replica serves clients, or, if it is byzantine, until it could. Fails at once if
    /// it is stopped or paused, or can't reach a quorum.
    pub async fn wait_ready(&self, id: u16) -> Result<(), ClusterError> {
        self.node(id)?;
        self.stage().require_working(id)?;

        // A replica that is silent may never become ready, so it is enough that it votes.
        let is_corrupt = self.has_fault(id, |faults| faults.attack.is_some());
        let quorum = self.stage().committee().quorum();
        let reasons = |status: &NodeStatus| status.not_ready_reasons(quorum);
        let is_ready =
            |status: &NodeStatus| reasons(status).is_empty() || (is_corrupt && status.is_voting());
        match self.wait_for(id, is_ready).await {
            Err(ClusterError::Timeout(status)) => {
                let why = reasons(&status).iter().map(ToString::to_string).collect();
                Err(ClusterError::NotReady { id, why })
            }
            result => result.map(drop),
        }
    }

    pub(crate) fn ids(&self) -> std::ops::Range<u16> {
        0..u16::try_from(self.layout.replicas.len()).unwrap_or(u16::MAX)
    }

    pub(crate) fn config_path(&self, id: u16) -> Result<&Path, ClusterError> {
        let count = self.layout.replicas.len();
        let unknown = ClusterError::Unknown { kind: "replica", id: id.into(), count };
        Ok(self.layout.replicas.get(usize::from(id)).ok_or(unknown)?)
    }

    pub(crate) fn node(&self, id: u16) -> Result<&Node, ClusterError> {
        self.config_path(id)?;
        self.nodes.get(&id).ok_or(ClusterError::Stopped(id))
    }

    pub(crate) fn faults_of(&self, id: u16) -> Result<Arc<Faults>, ClusterError> {
        self.config_path(id)?;
        Ok(Arc::clone(&self.witnesses[&id].faults))
    }

    pub(crate) fn has_fault(&self, id: u16, is_fault: impl Fn(&CurrentFaults) -> bool) -> bool {
        self.witnesses.get(&id).is_some_and(|witness| is_fault(&witness.faults.current()))
    }

    pub(crate) fn stage(&self) -> Stage<'_> {
        let mut running = Vec::from_iter(self.nodes.keys().copied());
        running.retain(|id| !self.has_fault(*id, |faults| faults.is_paused));
        let witnesses = self.witnesses_of(self.witnesses.keys().copied().collect());
        Stage { layout: &self.layout, network: self.network.as_ref(), witnesses, running }
    }

    fn correct_among(&self, mut ids: Vec<u16>) -> BTreeMap<u16, WitnessAt> {
        ids.retain(|id| !self.has_fault(*id, |faults| faults.attack.is_some()));
        self.witnesses_of(ids)
    }

    fn witnesses_of(&self, ids: Vec<u16>) -> BTreeMap<u16, WitnessAt> {
        ids.into_iter().map(|id| (id, WitnessAt::Here(Arc::clone(&self.witnesses[&id])))).collect()
    }
}

/// For Quorate's own tests, which also change files and start replicas in unusual ways.
#[doc(hidden)]
impl Cluster {
    pub fn layout(&self) -> &Layout {
        &self.layout
    }

    pub fn nodes(&self) -> &BTreeMap<u16, Node> {
        &self.nodes
    }

    pub fn nodes_mut(&mut self) -> &mut BTreeMap<u16, Node> {
        &mut self.nodes
    }

    pub fn node_builder(&self, id: u16) -> Result<NodeBuilder, ClusterError> {
        let config = ReplicaConfig::load(self.config_path(id)?)?;
        let service = self.services[usize::from(id)]();
        let node = NodeBuilder::from_config(config.clone())?.raw_service(service);
        let faults = self.faults_of(id)?;
        let was_wiped = faults.current().was_wiped;
        let interceptor = ByzantineInterceptor::new(faults, &config, Arc::clone(&self.collusion))?;
        Ok(node.interceptor(interceptor).recover(was_wiped))
    }

    pub async fn start_node(&mut self, id: u16, node: NodeBuilder) -> Result<(), ClusterError> {
        let witness = Arc::clone(self.witnesses.entry(id).or_default());
        let node = node.inspector(witness).start().await;
        self.nodes.insert(id, node.map_err(|error| ClusterError::Node { id, error })?);
        Ok(())
    }

    /// Compares the states of the correct replicas at the end of a test. A second call finds
    /// nothing.
    pub fn take_divergence(&mut self) -> Option<Finding> {
        let correct = self.correct_among(self.witnesses.keys().copied().collect());
        if std::mem::replace(&mut self.allows_divergence, true) {
            return None;
        }
        verdict::find_divergence(&correct).expect("witnesses in this process always answer")
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for witness in self.witnesses.values() {
            witness.faults.change(|faults| faults.is_paused = false);
        }
        // A test that fails early never reaches `shutdown`. We still print any divergence, because
        // it may be the cause of the failure.
        if let Some(finding) = self.take_divergence() {
            eprintln!("{finding}");
        }
    }
}
