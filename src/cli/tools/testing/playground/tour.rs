//! The demonstration: a write, a lying replica, a killed primary, and a record under a policy.
//! Each claim is observed first.

use super::cluster::{Action, Cluster};
use super::directory::{DemoClient, DemoDirectory};
use super::record::{self, ReceiptCheck};
use super::{DemoError, client_builder, connect, sample, wait_until};
use crate::output::Output;
use quorate_client::KeyValueClient;
use quorate_client::internal::{await_late_answers, wrong_answers};
use quorate_core::sync::Mutex;
use quorate_core::types::{ReplicaId, Span};
use quorate_message::{Reply, ReplyOutcome, ToClient};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

const KEY: &str = "accounts/alice";

struct Tour<'a> {
    cluster: &'a Arc<Cluster>,
    output: Output,
    client: KeyValueClient,
    /// The latest result that each replica sent to the client.
    results: Arc<Mutex<BTreeMap<ReplicaId, Vec<u8>>>>,
}

/// Starts the replicas, shows the steps, and leaves a healthy cluster with sample data.
pub(super) async fn show(
    binary: &Path,
    directory: &DemoDirectory,
    cluster: &Arc<Cluster>,
    output: Output,
) -> Result<ReceiptCheck, DemoError> {
    let tour = Tour::start(directory, cluster, output).await?;
    tour.write().await?;
    sample::write_keys(directory, &tour.client).await?;
    tour.outvote_liar().await?;
    tour.replace_primary().await?;
    let check = record::show(binary, directory, &tour.client, output).await?;
    sample::open_proposal(binary, directory).await?;
    tour.client.close().await;
    cluster.forget_past_faults().await;
    Ok(check)
}

impl<'a> Tour<'a> {
    async fn start(
        directory: &DemoDirectory,
        cluster: &'a Arc<Cluster>,
        output: Output,
    ) -> Result<Tour<'a>, DemoError> {
        let names: Vec<&str> = cluster.ids().map(|id| cluster.name(id)).collect();
        narrate!(
            output,
            "Starting {} replicas, one for each party: {}.",
            names.len(),
            names.join(", ")
        );
        narrate!(output, "Any {} of them may crash or lie.", cluster.committee.faults());
        for id in cluster.ids() {
            cluster.apply(id, Action::Heal).await?;
        }
        cluster.settle().await?;
        let results = Arc::new(Mutex::new(BTreeMap::new()));
        let observed = Arc::clone(&results);
        let observer = move |from, message: &ToClient| {
            if let ToClient::Reply(Reply { outcome: ReplyOutcome::Executed(result), .. }) = message
            {
                observed.lock().insert(from, result.to_vec());
            }
        };
        let builder = client_builder(directory, DemoClient::User)?.observer(observer);
        Ok(Tour { cluster, output, client: connect(builder).await?, results })
    }

    async fn write(&self) -> Result<(), DemoError> {
        narrate!(self.output, "\n1. A write");
        let duration = self.put("100").await?;
        let committee = self.cluster.committee;
        narrate!(
            self.output,
            "   put {KEY} 100: {} of {} replicas agreed on it, in {}.",
            committee.quorum(),
            committee.size(),
            duration
        );
        Ok(())
    }

    async fn outvote_liar(&self) -> Result<(), DemoError> {
        let primary = self.cluster.settle().await?.primary;
        let liar = self.cluster.ids().rfind(|id| *id != primary).unwrap_or_default();
        let name = self.cluster.name(liar);
        narrate!(self.output, "\n2. A replica lies");
        narrate!(self.output, "   {name} is taken over, and sends clients false results.");
        self.cluster.apply(liar, Action::Corrupt("client-liar")).await?;
        wait_until("the client noticed no wrong answer", async || {
            require_value(&self.client, KEY, "100").await?;
            await_late_answers(self.client.client()).await;
            Ok(!wrong_answers(self.client.client()).is_empty())
        })
        .await?;
        let lie = self.results.lock().remove(&ReplicaId(liar)).unwrap_or_default();
        let lie = String::from_utf8_lossy(&lie);
        narrate!(
            self.output,
            "   get {KEY}: {name} answers {lie:?} and is outvoted. The client returns 100."
        );
        let named: Vec<String> = wrong_answers(self.client.client())
            .into_keys()
            .map(|id| self.cluster.name(id.0).to_owned())
            .collect();
        if named != [name] {
            return Err(DemoError::WrongLiar { liar: name.to_owned(), named });
        }
        narrate!(
            self.output,
            "   The client names the liar: {name}. The demo restarts it as an honest replica."
        );
        self.cluster.apply(liar, Action::Heal).await
    }

    async fn replace_primary(&self) -> Result<(), DemoError> {
        let before = self.cluster.settle().await?;
        let name = self.cluster.name(before.primary);
        narrate!(self.output, "\n3. The primary crashes");
        narrate!(
            self.output,
            "   {name}, the primary of view {}, is killed with SIGKILL.",
            before.view
        );
        self.cluster.apply(before.primary, Action::Kill).await?;
        let duration = self.put("80").await?;
        let witness = self.cluster.ids().find(|id| *id != before.primary).unwrap_or_default();
        let mut after = before.clone();
        wait_until("no other replica became primary", async || {
            after = self.cluster.status(witness).await.unwrap_or_else(|| before.clone());
            Ok(after.active && after.primary != before.primary)
        })
        .await?;
        narrate!(
            self.output,
            "   put {KEY} 80: {} takes over in view {}, and the write succeeds after {}.",
            self.cluster.name(after.primary),
            after.view,
            duration
        );
        self.cluster.apply(before.primary, Action::Heal).await?;
        self.cluster.settle().await?;
        require_value(&self.client, KEY, "80").await?;
        narrate!(
            self.output,
            "   {name} restarts and rejoins. All replicas are healthy, and nothing was lost."
        );
        Ok(())
    }

    async fn put(&self, value: &str) -> Result<Span, DemoError> {
        let start = Instant::now();
        self.client.put(KEY.as_bytes(), value.as_bytes()).await?;
        Ok(Span::from(start.elapsed()).rounded().max(Span::milliseconds(1)))
    }
}

pub(super) async fn require_value(
    client: &KeyValueClient,
    key: &'static str,
    expected: &'static str,
) -> Result<(), DemoError> {
    let found = client.get_ordered(key.as_bytes()).await?.item;
    let found = found.map(|item| String::from_utf8_lossy(&item.value).into_owned());
    if found.as_deref() == Some(expected) {
        return Ok(());
    }
    Err(DemoError::WrongValue { key, expected, found })
}
