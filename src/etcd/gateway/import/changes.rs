//! The changes of etcd's keys, from a watch that survives broken connections.

use crate::api::mvccpb::Event;
use crate::api::mvccpb::event::EventType;
use crate::import::ImportError;
use crate::import::etcd::{Etcd, PAUSE};
use crate::import::pairs::Entry;
use crate::import::writer::Updates;
use quorate_core::wire::Blob;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// Maximum responses that wait to be written, each of about etcd's maximum request size. etcd keeps
/// the later ones.
const MAX_RESPONSES: usize = 64;

type Events = Result<Vec<Event>, ImportError>;

pub(super) struct Changes {
    responses: mpsc::Receiver<Events>,
    /// Dropping this stops the watch.
    _task: JoinSet<()>,
}

impl Changes {
    /// Watches the changes after a revision.
    pub(super) fn after(etcd: &Etcd, revision: u64) -> Changes {
        let (sender, responses) = mpsc::channel(MAX_RESPONSES);
        let etcd = etcd.clone();
        let mut task = JoinSet::new();
        task.spawn(async move {
            if let Err(error) = forward(&etcd, revision, &sender).await {
                // An error means that the import has ended.
                let _ = sender.send(Err(error)).await;
            }
        });
        Changes { responses, _task: task }
    }

    /// Waits for changes. Cancel-safe.
    pub(super) async fn next(&mut self) -> Result<Updates, ImportError> {
        let mut responses = Vec::new();
        let mut updates = Updates::default();
        let received = self.responses.recv_many(&mut responses, MAX_RESPONSES).await;
        assert!(received > 0, "the watch ends only with an error, which ends its use");
        for events in responses {
            for event in events? {
                let is_put = event.r#type() == EventType::Put;
                let Some(kv) = event.kv else { continue };
                let key = Blob::from(&kv.key[..]);
                if is_put && kv.version == 1 {
                    updates.created.insert(key.clone(), true);
                }
                updates.entries.insert(key, is_put.then(|| Entry::of(&kv)));
            }
        }
        Ok(updates)
    }
}

async fn forward(
    etcd: &Etcd,
    mut through: u64,
    sender: &mpsc::Sender<Events>,
) -> Result<(), ImportError> {
    loop {
        let mut watch = etcd.watch(through).await?;
        loop {
            let response = match watch.message().await {
                Ok(Some(response)) => response,
                Ok(None) => break,
                Err(status) => break etcd.require_transient(&status)?,
            };
            if response.compact_revision > 0 {
                return Err(ImportError::Compacted);
            }
            if response.canceled {
                return Err(ImportError::Refused(response.cancel_reason));
            }
            for event in &response.events {
                let Some(kv) = &event.kv else { continue };
                let is_put = event.r#type() == EventType::Put;
                etcd.identity.record(kv.mod_revision, is_put.then_some(kv));
            }
            // A fragment may end within a revision, so only a complete response advances `through`.
            // If the watch fails in between, the next one repeats some events, which is harmless.
            let last = response.events.last().and_then(|event| event.kv.as_ref());
            if !response.fragment
                && let Some(last) = last
            {
                through = last.mod_revision.try_into().unwrap_or(through);
            }
            if sender.send(Ok(response.events)).await.is_err() {
                return Ok(());
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
}
