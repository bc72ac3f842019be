//! Sets policies and rights, with the approval of all parties.

use crate::ClusterError;
use crate::cluster::TIMEOUT;
use quorate_admin::governance::rights::with_right;
use quorate_admin::governance::{
    AdminKey, GovernanceError, Planner, Proposer, Submitter, overview, policies,
};
use quorate_client::internal::ClientConfig;
use quorate_client::{Client, ClientBuilder};
use quorate_config::paths::CONFIG;
use quorate_config::{AccessGrant, Layout};
use quorate_core::name::Name;
use quorate_core::types::Span;
use quorate_message::Parameters;
use quorate_message::proposal::{Change, ClientChange, MAX_LIFETIME};
use quorate_state::Policy;

/// The admin keys of all parties, and a client that submits the proposals signed with them.
pub struct Administrators {
    parties: Vec<Name>,
    proposer: Proposer,
    config: ClientConfig,
    client: Client,
}

impl Administrators {
    /// Connects with the cluster's last client, past any controlled network.
    pub async fn connect(layout: &Layout, parties: &[Name]) -> Result<Self, ClusterError> {
        let name = layout.clients.last().and_then(|path| path.file_name()).unwrap_or_default();
        let config = ClientConfig::load(&layout.directory.join(CONFIG).join(name))?;
        let keys = layout.admins.iter().map(|path| AdminKey::load(path).map_err(refused));
        let keys = keys.collect::<Result<_, _>>()?;
        let proposer = Proposer { keys, name: None, lifetime: MAX_LIFETIME, force: false };
        let client = ClientBuilder::from_config(&config)?.timeout(TIMEOUT).connect().await?;
        Ok(Administrators { parties: parties.to_vec(), proposer, config, client })
    }

    /// Sets the policy of a prefix, and grants the right to write there to the parties that the
    /// policy names. If it names none, all parties get that right.
    pub async fn set_policy(self, prefix: &[u8], policy: Policy) -> Result<(), ClusterError> {
        let result = self.propose(prefix, policy).await;
        self.client.close().await;
        result.map_err(refused)
    }

    /// Adds a right to those of these parties' own clients.
    pub async fn allow(self, right: AccessGrant, parties: &[Name]) -> Result<(), ClusterError> {
        let result = self.propose_right(right, parties).await;
        self.client.close().await;
        result.map_err(refused)
    }

    /// Ends the epoch, by the smallest change of a parameter that no test can notice.
    pub(crate) async fn end_epoch(mut self) -> Result<(), ClusterError> {
        self.proposer.force = true;
        let Administrators { proposer, config, client, .. } = &self;
        let submitter = Submitter { client, config, survey_timeout: None };
        let propose = async {
            let from = overview(client).await?.next_parameters;
            let to = Parameters { time_tolerance: from.time_tolerance.plus(Span(1)), ..from };
            let change = Change::SetParameters { from, to };
            submitter.open(proposer.draft(&submitter, |_| Ok(vec![change])).await?).await
        };
        let result = propose.await;
        self.client.close().await;
        result.map(drop).map_err(refused)
    }

    async fn propose_right(
        &self,
        right: AccessGrant,
        parties: &[Name],
    ) -> Result<(), GovernanceError> {
        let Administrators { proposer, config, client, .. } = self;
        let added = AccessGrant::rights(&[right]).keys;
        let mut changes = Vec::new();
        for (_, record) in client.clients().await? {
            let party = record.owner.party().filter(|party| parties.contains(party));
            let from = record.rights.clone();
            let to = added.iter().cloned().fold(from.clone(), |to, right| with_right(&to, right));
            if let Some(name) = party.filter(|_| record.is_party_client() && to != from).cloned() {
                changes.push(Change::Client(ClientChange::SetRights { name, from, to }));
            }
        }
        if !changes.is_empty() {
            let submitter = Submitter { client, config, survey_timeout: None };
            submitter.open(proposer.draft(&submitter, |_| Ok(changes.clone())).await?).await?;
        }
        Ok(())
    }

    async fn propose(&self, prefix: &[u8], policy: Policy) -> Result<(), GovernanceError> {
        let Administrators { parties, proposer, config, client } = self;
        let writers = if policy.parties().is_empty() { parties } else { policy.parties() };
        let current = policies(client).await?;
        let clients = Vec::from_iter(client.clients().await?.into_iter().map(|(_, record)| record));
        let plan = |planner: Planner<'_>| {
            planner.set_policy_for(&current, prefix.into(), policy.clone(), writers, &clients)
        };
        let submitter = Submitter { client, config, survey_timeout: None };
        submitter.open(proposer.draft(&submitter, plan).await?).await?;
        Ok(())
    }
}

fn refused(error: impl std::error::Error + Send + Sync + 'static) -> ClusterError {
    ClusterError::Governance(Box::new(error))
}
