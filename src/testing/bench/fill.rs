//! Writes all keys before the measurement.

use crate::work::{Work, send};
use quorate_client::{Error, KeyValueClient};
use tokio::task::JoinSet;

/// Maximum clients that write. Each combines its concurrent writes into few requests.
const MAX_CLIENTS: usize = 8;

/// Maximum concurrent writes.
const MAX_WRITES: usize = 1_024;

/// Maximum bytes of values in concurrent writes; one larger value is allowed.
const MAX_BYTES: usize = 4 << 20;

/// Maximum attempts per write. Repeating these writes is safe.
const MAX_ATTEMPTS: usize = 5;

/// Writes the first `keys` keys.
pub(crate) async fn fill(
    clients: &[KeyValueClient],
    work: &Work,
    keys: u32,
    value_bytes: usize,
) -> Result<(), Error> {
    let writers = (MAX_BYTES / value_bytes.max(1)).clamp(1, MAX_WRITES);
    let clients = clients.iter().take(MAX_CLIENTS).cycle();
    let mut writing = JoinSet::new();
    for (first, client) in (0..keys).take(writers).zip(clients) {
        let client = client.clone();
        let mut work = work.with_seed(u64::from(first));
        writing.spawn(async move {
            for key in (first..keys).step_by(writers) {
                put(&client, &mut work, key).await?;
            }
            Ok::<(), Error>(())
        });
    }
    while let Some(result) = writing.join_next().await {
        result.expect("the writer does not panic")?;
    }
    Ok(())
}

async fn put(client: &KeyValueClient, work: &mut Work, key: u32) -> Result<(), Error> {
    let request = work.put(key);
    let mut attempts = 1;
    loop {
        match send(client, &request).await {
            Err(Error::Unknown { .. } | Error::NotSent { .. }) if attempts < MAX_ATTEMPTS => {
                attempts += 1;
            }
            result => return result,
        }
    }
}
