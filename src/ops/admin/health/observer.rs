//! Collects what the health of a cluster is derived from, for `status` and the console.

use super::{Health, Observations, Replicas};
use crate::evidence::{Accused, Collection, HeldEvidence};
use quorate_client::internal::{Responses, Survey, await_late_answers, probe, wrong_answers};
use quorate_client::{Client, ClientBuilder, ConnectError};
use quorate_core::crypto::{ClusterId, Ed25519};
use quorate_core::wire::Blob;
use quorate_message::Verifier;
use quorate_net::Directory;
use quorate_net::node_status::NodeStatus;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The result of one probe and one survey.
pub struct Checkup {
    pub cluster: ClusterId,
    pub health: Health,
    /// How long the probe took; `None` if it was not executed in time.
    pub probe_ms: Option<u64>,
}

/// Queries each replica on its own, so it also works without a quorum.
pub struct Observer {
    pub survey: Survey,
    /// The verifier of the first epoch.
    pub verifier: Verifier<Ed25519>,
    directory: Arc<Directory>,
}

impl Observer {
    /// Creates an observer with a timeout for each response of a replica.
    pub fn new(builder: ClientBuilder, timeout: Duration) -> Result<Observer, ConnectError> {
        let directory = Arc::clone(builder.directory());
        let verifier = Verifier::new(Arc::clone(directory.genesis()), Ed25519);
        let survey = Survey::new(builder, timeout)?;
        Ok(Observer { survey, verifier, directory })
    }

    /// Probes the cluster, and then queries every replica. The arguments are those of
    /// [`compare_answers`].
    pub async fn check(&self, client: &Client, query: Option<Blob>, timeout: Duration) -> Checkup {
        let start = Instant::now();
        let is_probe_executed = probe(client, timeout).await;
        let probe_ms = start.elapsed().as_millis().try_into().ok().filter(|_| is_probe_executed);
        let (answers, clocks) = self.survey.statuses_and_clocks().await;
        if is_probe_executed {
            // The probe may have been executed before a replica was connected.
            compare_answers(client, query, timeout).await;
        }
        let evidence =
            if reports_evidence(&answers) { self.fetch_evidence().await } else { Vec::new() };
        let epoch = self.survey.epoch();
        let health = self.judge(Observations {
            is_probe_executed,
            accused: Accused::new(&evidence, &epoch),
            wrong_answers: wrong_answers(client),
            answers,
            clocks,
        });
        Checkup { cluster: self.directory.cluster(), health, probe_ms }
    }

    /// Fetches the evidence that the replicas hold, and returns the valid records.
    pub async fn fetch_evidence(&self) -> Vec<HeldEvidence> {
        let answers = self.survey.evidence_of_quorum().await;
        let verifier = self.verifier.clone();
        let epoch = self.survey.epoch();
        // A faulty replica can send records that take seconds to verify, which must not delay the
        // probes.
        let verify =
            move || Collection::new(answers, &verifier, epoch).records.into_values().collect();
        tokio::task::spawn_blocking(verify).await.unwrap_or_default()
    }

    /// Derives the health in the latest epoch.
    pub fn judge(&self, observed: Observations) -> Health {
        let epoch = self.survey.epoch();
        let address = |id| Some((id, self.directory.address_of(id)?));
        let replicas = Replicas {
            addresses: epoch.committee().replicas().filter_map(address).collect(),
            names: epoch.members.iter().map(|member| (member.id, member.name.clone())).collect(),
        };
        Health::new(observed, &self.verifier, &epoch, replicas)
    }
}

/// Whether any replica claims to hold evidence.
pub fn reports_evidence(answers: &Responses<NodeStatus>) -> bool {
    answers.values().flatten().any(|status| !status.evidence.is_empty())
}

/// Orders a read-only query of the service, or else a probe, so that the client notices wrong
/// answers.
pub async fn compare_answers(client: &Client, query: Option<Blob>, timeout: Duration) {
    match query {
        Some(query) => drop(client.read_ordered(query).await),
        None => _ = probe(client, timeout).await,
    }
    await_late_answers(client).await;
}
