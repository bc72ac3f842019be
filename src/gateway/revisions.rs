//! The latest revision of the store, for linearizable reads.
//!
//! A read takes place at the latest revision when it was received. To learn that revision, the gateway asks
//! all replicas (RD-10). One question at a time serves all reads that waited when it was sent.

use super::errors;
use quorate_client::{Error, KeyValueClient};
use tokio::sync::{mpsc, oneshot};

/// Maximum reads that wait for the same answer.
const MAX_WAITING: usize = 4_096;

type Waiting = oneshot::Sender<Result<u64, Error>>;

/// Asks for the latest revision.
pub(super) struct Revisions(mpsc::Sender<Waiting>);

impl Revisions {
    pub(super) fn new(client: KeyValueClient) -> Revisions {
        let (sender, questions) = mpsc::channel(MAX_WAITING);
        tokio::spawn(answer(client, questions));
        Revisions(sender)
    }

    /// The latest revision: all writes that were answered before this call have a revision up to it.
    pub(super) async fn latest(&self) -> Result<u64, Error> {
        let (sender, answer) = oneshot::channel();
        self.0.send(sender).await.map_err(|_| Error::Closed)?;
        answer.await.unwrap_or(Err(Error::Closed))
    }
}

async fn answer(client: KeyValueClient, mut questions: mpsc::Receiver<Waiting>) {
    let mut waiting = Vec::new();
    while questions.recv_many(&mut waiting, MAX_WAITING).await > 0 {
        let latest = errors::patiently(|| client.revision()).await;
        for question in waiting.drain(..) {
            // An error means that the caller does not wait any more.
            let _ = question.send(latest.clone());
        }
    }
}
