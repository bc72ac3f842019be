//! Writes keys in large transactions, several at a time, and creates keys in order.

use crate::import::ImportError;
use crate::import::pairs::Entry;
use quorate_client::internal::Executed;
use quorate_client::internal::current_epoch;
use quorate_client::{Error, KeyValueClient};
use quorate_core::wire::Blob;
use quorate_kv::{
    Action, Block, Compare, KvOperation, KvOutcome, KvRefusal, KvResult, MAX_KEY_BYTES, MAX_LIST,
    Put, Relation,
};
use quorate_state::Denial;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::task::JoinSet;

/// Maximum bytes of the keys and values of a transaction, unless it has only one.
const MAX_TRANSACTION_BYTES: usize = 256 << 10;

/// Maximum transactions in progress. Lease renewals wait behind them.
const MAX_IN_PROGRESS: usize = 8;

/// Repeats a request while the cluster refuses it because of the client's rate (WK-2).
///
/// A write whose outcome is unknown is not repeated: it could still be executed after a later write
/// of its key.
pub(super) async fn patiently<T, Attempt: Future<Output = Result<T, Error>>>(
    request: impl Fn() -> Attempt,
) -> Result<T, Error> {
    loop {
        match request().await {
            Err(Error::Refused(KvRefusal::Denied(Denial::RateLimited { retry_after }))) => {
                tokio::time::sleep(retry_after.into()).await;
            }
            result => return result,
        }
    }
}

pub(super) async fn execute(
    client: &KeyValueClient,
    operation: KvOperation,
) -> Result<(Executed, KvOutcome), Error> {
    patiently(|| client.execute(operation.clone())).await
}

/// What makes the store equal to etcd.
#[derive(Default)]
pub(super) struct Updates {
    /// The new entry of each key; none if it is deleted.
    pub(super) entries: BTreeMap<Blob, Option<Entry>>,
    /// Those of the keys that must get a new creation revision, each with whether the store may
    /// have it.
    pub(super) created: BTreeMap<Blob, bool>,
}

/// Transactions may be executed in any order, so one writer must not change a key twice.
pub(super) struct Writer {
    client: KeyValueClient,
    /// The writer fails instead of replacing a key that has changed after this revision.
    checked: u64,
    actions: Vec<(Compare, Action)>,
    bytes: usize,
    in_progress: JoinSet<Result<Vec<u64>, ImportError>>,
    revisions: Vec<u64>,
}

impl Writer {
    pub(super) fn new(client: &KeyValueClient, checked: u64) -> Writer {
        Writer {
            client: client.clone(),
            checked,
            actions: Vec::new(),
            bytes: 0,
            in_progress: JoinSet::new(),
            revisions: Vec::new(),
        }
    }

    pub(super) async fn put(&mut self, key: &[u8], entry: Entry) -> Result<(), ImportError> {
        let bytes = key.len() + entry.value.len();
        self.add(key, put(key, entry), bytes).await
    }

    pub(super) async fn delete(&mut self, key: &[u8]) -> Result<(), ImportError> {
        // The store cannot have a longer key, and would refuse its deletion.
        if key.len() > MAX_KEY_BYTES {
            return Ok(());
        }
        self.add(key, Action::delete(key), key.len()).await
    }

    /// Waits until all changes are written. Returns the revisions that they made.
    pub(super) async fn finish(mut self) -> Result<Vec<u64>, ImportError> {
        self.send();
        self.wait_for_at_most(0).await?;
        Ok(self.revisions)
    }

    async fn add(&mut self, key: &[u8], action: Action, bytes: usize) -> Result<(), ImportError> {
        if self.actions.len() >= MAX_LIST || self.bytes + bytes > MAX_TRANSACTION_BYTES {
            self.send();
            self.wait_for_at_most(MAX_IN_PROGRESS - 1).await?;
        }
        self.actions.push((self.unchanged(key), action));
        self.bytes += bytes;
        Ok(())
    }

    fn unchanged(&self, key: &[u8]) -> Compare {
        Compare {
            relation: Relation::Less,
            ..Compare::modified(key, self.checked.saturating_add(1))
        }
    }

    /// Creates keys that the store lacks, in etcd's order. Returns the revisions that it made.
    ///
    /// Keys that etcd created together share a transaction if they fit. Only the operations of one
    /// request have an order (CL-7), so one request follows the other.
    pub(super) async fn create_in_order(
        &self,
        mut entries: Vec<(Blob, Entry)>,
        progress: impl Fn(u64),
    ) -> Result<Vec<u64>, ImportError> {
        entries.sort_by_key(|(_, entry)| entry.created);
        let mut entries = entries.into_iter().peekable();
        let mut request = Vec::new();
        let mut revisions = Vec::new();
        let mut bytes = 0;
        let parameters = current_epoch(self.client.client()).parameters;
        while let Some(created) = entries.peek().map(|(_, entry)| entry.created) {
            let mut actions = Vec::new();
            let mut size = 0;
            while let Some((key, entry)) = entries.next_if(|(key, entry)| {
                size += 2 * key.len() + entry.value.len();
                let fits = actions.len() < MAX_LIST && size <= MAX_TRANSACTION_BYTES;
                entry.created == created && (fits || actions.is_empty())
            }) {
                actions.push((self.unchanged(&key), put(&key, entry)));
            }
            let operation = transaction(&actions).to_bytes();
            bytes += operation.len() as u64;
            if request.len() as u64 >= parameters.bundle_operations
                || bytes > parameters.bundle_bytes / 2
            {
                revisions
                    .extend(commit_in_order(&self.client, std::mem::take(&mut request)).await?);
                bytes = operation.len() as u64;
            }
            request.push(operation.into());
            progress(actions.len() as u64);
        }
        revisions.extend(commit_in_order(&self.client, request).await?);
        Ok(revisions)
    }

    fn send(&mut self) {
        let client = self.client.clone();
        let actions = std::mem::take(&mut self.actions);
        self.bytes = 0;
        if !actions.is_empty() {
            self.in_progress.spawn(async move { commit(&client, &actions).await });
        }
    }

    async fn wait_for_at_most(&mut self, count: usize) -> Result<(), ImportError> {
        while self.in_progress.len() > count
            && let Some(ended) = self.in_progress.join_next().await
        {
            self.revisions.extend(ended.map_err(|_| Error::Closed)??);
        }
        Ok(())
    }
}

fn put(key: &[u8], entry: Entry) -> Action {
    let value = Some(entry.value);
    let lease = Some(entry.lease);
    Action::Put(Put { key: key.into(), value, lease, returns_previous: false })
}

fn transaction(actions: &[(Compare, Action)]) -> KvOperation {
    let (compares, then): (Vec<_>, Vec<_>) = actions.iter().cloned().unzip();
    KvOperation::Txn(
        vec![Block { compares: compares.into(), then: then.into(), ..Block::default() }].into(),
    )
}

/// Executes transactions in order, and sends those again that exceeded the client's rate. That
/// keeps the order: the client's debt of work (WK-2) only grows within a request, so once one
/// transaction is refused for the rate, all later ones are too.
async fn commit_in_order(
    client: &KeyValueClient,
    mut operations: Vec<Blob>,
) -> Result<Vec<u64>, ImportError> {
    let mut revisions = Vec::new();
    while !operations.is_empty() {
        let results = client.client().submit(operations.clone()).await?;
        let mut refused = Vec::new();
        let mut pause = Duration::ZERO;
        for (operation, done) in operations.into_iter().zip(results) {
            match KvResult::from_bytes(&done.result).map_err(|_| Error::Unreadable)? {
                KvResult::Done { revision, outcome } => {
                    revisions.extend(revision_of(revision, outcome)?)
                }
                KvResult::Refused(KvRefusal::Denied(Denial::RateLimited { retry_after })) => {
                    pause = retry_after.into();
                    refused.push(operation);
                }
                KvResult::Refused(refusal) => return Err(Error::Refused(refusal).into()),
            }
        }
        if !refused.is_empty() {
            tokio::time::sleep(pause).await;
        }
        operations = refused;
    }
    Ok(revisions)
}

/// Executes actions. Splits them if they are too much work together, because they replace large
/// values (WK-1).
async fn commit(
    client: &KeyValueClient,
    actions: &[(Compare, Action)],
) -> Result<Vec<u64>, ImportError> {
    let mut parts = vec![actions];
    let mut revisions = Vec::new();
    while let Some(part) = parts.pop() {
        match execute(client, transaction(part)).await {
            Err(Error::Refused(KvRefusal::Denied(Denial::TooMuchWork { .. })))
                if part.len() > 1 =>
            {
                parts.extend(part.chunks(part.len().div_ceil(2)));
            }
            result => {
                let (at, outcome) = result?;
                revisions.extend(revision_of(at.revision, outcome)?);
            }
        }
    }
    Ok(revisions)
}

/// The revision that a transaction made. If it changed nothing, the latest revision may be another
/// client's.
fn revision_of(revision: u64, outcome: KvOutcome) -> Result<Option<u64>, ImportError> {
    let KvOutcome::Txn(blocks) = outcome else { return Err(Error::Unreadable.into()) };
    let block = blocks.first().ok_or(Error::Unreadable)?;
    if !block.has_matched {
        return Err(ImportError::OtherWriter(None));
    }
    let is_change = |outcome: &KvOutcome| !matches!(outcome, KvOutcome::Deleted { count: 0, .. });
    Ok(block.outcomes.iter().any(is_change).then_some(revision))
}
