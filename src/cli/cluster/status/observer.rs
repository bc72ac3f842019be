//! Collects what the health of a cluster is derived from, for `status` and the console.

use super::health::{Accused, Health, Observations};
use super::replicas::Replicas;
use crate::Failure;
use crate::audit::evidence::{Collection, Found};
use quorate_client::internal::{Responses, Survey, await_late_answers, probe};
use quorate_client::{Client, ClientBuilder};
use quorate_core::crypto::Ed25519;
use quorate_core::types::ReplicaId;
use quorate_core::wire::Blob;
use quorate_message::Verifier;
use quorate_net::Directory;
use quorate_net::status::Status;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

pub struct Observer {
    pub survey: Survey,
    /// The verifier of the first epoch.
    pub verifier: Verifier<Ed25519>,
    pub directory: Arc<Directory>,
}

impl Observer {
    /// Creates an observer with a timeout for each response of a replica.
    pub fn new(builder: ClientBuilder, timeout: Duration) -> Result<Observer, Failure> {
        let directory = Arc::clone(builder.directory());
        let verifier = Verifier::new(Arc::clone(directory.genesis()), Ed25519);
        let survey = Survey::new(builder, timeout).map_err(Failure::local)?;
        Ok(Observer { survey, verifier, directory })
    }

    /// Fetches the evidence that the replicas hold, and returns the valid records.
    pub async fn fetch_evidence(&self) -> Vec<Found> {
        let (answers, verifier) = (self.survey.evidence().await, self.verifier.clone());
        let epoch = self.survey.epoch();
        // A faulty replica can send records that take seconds to verify, which must not delay the probes.
        let verify =
            move || Collection::new(answers, &verifier, epoch).found.into_values().collect();
        tokio::task::spawn_blocking(verify).await.unwrap_or_default()
    }

    /// Sorts evidence by whether it counts against a current member.
    pub fn weigh_evidence(&self, evidence: &[Found]) -> Accused {
        let (epoch, mut accused) = (self.survey.epoch(), Accused::default());
        for Found { conflict, .. } in evidence {
            let id = conflict.evidence.accused();
            let same = || evidence.iter().filter(|it| it.conflict.identity == conflict.identity);
            let holders: BTreeSet<ReplicaId> = same().flat_map(|it| &it.holders).copied().collect();
            // A faulty replica may keep evidence that all correct ones have dismissed.
            let is_upheld = holders.len() >= epoch.committee().weak_quorum();
            let member = epoch.member(id).filter(|member| member.identity == conflict.identity);
            if member
                .is_some_and(|member| is_upheld || same().any(|it| it.conflict.key == member.key))
            {
                accused.proven_faulty.insert(id);
            } else {
                accused.past.entry(id).or_default().extend(holders);
            }
        }
        accused
    }

    /// Derives the health in the latest epoch.
    pub fn judge(&self, observed: Observations) -> (Health, Replicas) {
        let epoch = self.survey.epoch();
        let address = |id| Some((id, self.directory.address_of(id)?));
        let replicas = Replicas {
            addresses: epoch.committee().replicas().filter_map(address).collect(),
            names: epoch.members.iter().map(|it| (it.id, it.name.clone())).collect(),
        };
        (Health::new(observed, &self.verifier, &epoch, &replicas), replicas)
    }
}

/// Whether any replica claims to hold evidence.
pub fn reports_evidence(answers: &Responses<Status>) -> bool {
    answers.values().flatten().any(|status| !status.evidence.is_empty())
}

/// Orders a read-only query of the service, or else a probe, so that the client notices wrong answers.
pub async fn compare_answers(client: &Client, query: Option<Blob>, timeout: Duration) {
    match query {
        Some(query) => drop(client.read_ordered(query).await),
        None => _ = probe(client, timeout).await,
    }
    await_late_answers(client).await;
}
