//! Writes keys in large transactions, several at a time.

use crate::ImportError;
use crate::pairs::Entry;
use quorate_client::{Action, Denial, Error, KeyValueClient, KvOutcome, KvRefusal, Put, Written};
use quorate_kv::{Block, Compare, KvOperation, MAX_KEY_BYTES, MAX_LIST, Relation};
use tokio::task::JoinSet;

/// Maximum bytes of the keys and values of a transaction, unless it has only one.
const MAX_TRANSACTION_BYTES: usize = 256 << 10;

/// Maximum transactions in progress. Lease renewals wait behind them.
const MAX_IN_PROGRESS: usize = 8;

/// Repeats a request while the cluster refuses it because of the client's rate (WK-2).
///
/// A write whose outcome is unknown is not repeated: it could still be executed after a later write of its key.
pub(crate) async fn patiently<T, Attempt: Future<Output = Result<T, Error>>>(
    request: impl Fn() -> Attempt,
) -> Result<T, Error> {
    loop {
        match request().await {
            Err(Error::Service(KvRefusal::Denied(Denial::RateLimited { retry_after }))) => {
                tokio::time::sleep(retry_after.into()).await;
            }
            result => return result,
        }
    }
}

pub(crate) async fn execute(
    client: &KeyValueClient,
    operation: KvOperation,
) -> Result<(Written, KvOutcome), Error> {
    patiently(|| client.execute(operation.clone())).await
}

/// Transactions may be executed in any order, so one writer must not change a key twice.
pub(crate) struct Writer {
    client: KeyValueClient,
    /// The writer fails instead of replacing a key that has changed after this revision.
    checked: u64,
    actions: Vec<(Compare, Action)>,
    bytes: usize,
    in_progress: JoinSet<Result<Vec<u64>, ImportError>>,
    revisions: Vec<u64>,
}

impl Writer {
    pub(crate) fn new(client: &KeyValueClient, checked: u64) -> Writer {
        Writer {
            client: client.clone(),
            checked,
            actions: Vec::new(),
            bytes: 0,
            in_progress: JoinSet::new(),
            revisions: Vec::new(),
        }
    }

    pub(crate) async fn put(&mut self, key: &[u8], entry: Entry) -> Result<(), ImportError> {
        let bytes = key.len() + entry.value.len();
        let (value, lease) = (Some(entry.value), Some(entry.lease));
        let put = Put { key: key.into(), value, lease, returns_previous: false };
        self.add(key, Action::Put(put), bytes).await
    }

    pub(crate) async fn delete(&mut self, key: &[u8]) -> Result<(), ImportError> {
        // The store cannot have a longer key, and would refuse its deletion.
        if key.len() > MAX_KEY_BYTES {
            return Ok(());
        }
        self.add(key, Action::delete(key), key.len()).await
    }

    /// Waits until all changes are written. Returns the revisions that they made.
    pub(crate) async fn finish(mut self) -> Result<Vec<u64>, ImportError> {
        self.send();
        self.wait_for_at_most(0).await?;
        Ok(self.revisions)
    }

    async fn add(&mut self, key: &[u8], action: Action, bytes: usize) -> Result<(), ImportError> {
        if self.actions.len() >= MAX_LIST || self.bytes + bytes > MAX_TRANSACTION_BYTES {
            self.send();
            self.wait_for_at_most(MAX_IN_PROGRESS - 1).await?;
        }
        let unchanged = Compare {
            relation: Relation::Less,
            ..Compare::modified(key, self.checked.saturating_add(1))
        };
        self.actions.push((unchanged, action));
        self.bytes += bytes;
        Ok(())
    }

    fn send(&mut self) {
        let (client, actions) = (self.client.clone(), std::mem::take(&mut self.actions));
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

/// Executes actions. Splits them if they are too much work together, because they replace large values (WK-1).
async fn commit(
    client: &KeyValueClient,
    actions: &[(Compare, Action)],
) -> Result<Vec<u64>, ImportError> {
    let (mut parts, mut revisions) = (vec![actions], Vec::new());
    while let Some(part) = parts.pop() {
        let (compares, then): (Vec<_>, Vec<_>) = part.iter().cloned().unzip();
        let block = Block { compares: compares.into(), then: then.into(), ..Block::default() };
        match execute(client, KvOperation::Txn(vec![block].into())).await {
            Err(Error::Service(KvRefusal::TooMuch)) if part.len() > 1 => {
                parts.extend(part.chunks(part.len().div_ceil(2)));
            }
            result => revisions.extend(revision_of(result?)?),
        }
    }
    Ok(revisions)
}

/// The revision that a transaction made. If it changed nothing, the latest revision may be another client's.
fn revision_of((at, outcome): (Written, KvOutcome)) -> Result<Option<u64>, ImportError> {
    let KvOutcome::Txn(blocks) = outcome else { return Err(Error::Unreadable.into()) };
    let block = blocks.first().ok_or(Error::Unreadable)?;
    if !block.has_matched {
        return Err(ImportError::OtherWriter(None));
    }
    let is_change = |outcome: &KvOutcome| !matches!(outcome, KvOutcome::Deleted { count: 0, .. });
    Ok(block.outcomes.iter().any(is_change).then_some(at.revision))
}
