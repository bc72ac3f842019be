use quorate_client::{Action, Error, KeyValueClient, Lock};
use std::time::Duration;

/// Waits until this host leads. The host resigns by dropping the lock.
pub async fn lead(client: &KeyValueClient, host: &str, ttl: Duration) -> Result<Lock, Error> {
    client.election("leader").campaign(host, ttl).await
}

/// Writes the plan only if this host still leads. Returns whether the plan was written.
pub async fn publish(client: &KeyValueClient, lock: &Lock, plan: &[u8]) -> Result<bool, Error> {
    let transaction = client.txn().when(lock.is_owner());
    Ok(transaction.then(Action::put("plan", plan)).commit().await?.has_matched)
}
