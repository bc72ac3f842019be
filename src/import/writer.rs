//! Writes keys in large transactions, several at a time.

use crate::ImportError;
use crate::pairs::Entry;
use quorate_client::{Action, Denial, Error, KeyValueClient, KvOutcome, KvRefusal, Put, Written};
use quorate_kv::{Block, KvOperation, MAX_KEY_BYTES, MAX_LIST};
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
    actions: Vec<Action>,
    bytes: usize,
    in_progress: JoinSet<Result<(), Error>>,
}

impl Writer {
    pub(crate) fn new(client: &KeyValueClient) -> Writer {
        Writer {
            client: client.clone(),
            actions: Vec::new(),
            bytes: 0,
            in_progress: JoinSet::new(),
        }
    }

    pub(crate) async fn put(&mut self, key: &[u8], entry: Entry) -> Result<(), ImportError> {
        let bytes = key.len() + entry.value.len();
        let (key, value, lease) = (key.into(), Some(entry.value), Some(entry.lease));
        self.add(Action::Put(Put { key, value, lease, returns_previous: false }), bytes).await
    }

    pub(crate) async fn delete(&mut self, key: &[u8]) -> Result<(), ImportError> {
        // The store cannot have a longer key, and would refuse its deletion.
        if key.len() > MAX_KEY_BYTES {
            return Ok(());
        }
        self.add(Action::delete(key), key.len()).await
    }

    /// Waits until all changes are written.
    pub(crate) async fn finish(mut self) -> Result<(), ImportError> {
        self.send();
        self.wait_for_at_most(0).await
    }

    async fn add(&mut self, action: Action, bytes: usize) -> Result<(), ImportError> {
        if self.actions.len() >= MAX_LIST || self.bytes + bytes > MAX_TRANSACTION_BYTES {
            self.send();
            self.wait_for_at_most(MAX_IN_PROGRESS - 1).await?;
        }
        self.actions.push(action);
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
            ended.unwrap_or(Err(Error::Closed))?;
        }
        Ok(())
    }
}

/// Executes actions. Splits them if they are too much work together, because they replace large values (WK-1).
async fn commit(client: &KeyValueClient, actions: &[Action]) -> Result<(), Error> {
    let mut parts = vec![actions];
    while let Some(part) = parts.pop() {
        let block = Block { then: part.to_vec().into(), ..Block::default() };
        match execute(client, KvOperation::Txn(vec![block].into())).await {
            Err(Error::Service(KvRefusal::TooMuch)) if part.len() > 1 => {
                parts.extend(part.chunks(part.len().div_ceil(2)));
            }
            result => drop(result?),
        }
    }
    Ok(())
}
