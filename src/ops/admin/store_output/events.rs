//! Completes the events of a watch. Like the watch itself, these requests wait during an outage.

use quorate_client::{Error, KeyValueClient};
use quorate_core::wire::Blob;
use quorate_kv::{Event, KvRefusal};
use std::time::Duration;

const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The value of a key before a change.
pub enum PreviousValue {
    /// None if the key did not exist.
    Known(Option<Blob>),
    /// The event leaves the value out, and its revision was compacted.
    Lost,
}

impl PreviousValue {
    /// Asks the cluster only if the event leaves the value out, because both values are large.
    pub async fn of(client: &KeyValueClient, event: &Event) -> Result<PreviousValue, Error> {
        let item = match &event.previous {
            Some(item) if item.version == 0 => {
                outlast_outage(async || client.raw_get(&event.key, Some(event.revision - 1)).await)
                    .await
            }
            item => Ok(item.clone()),
        };
        match item {
            Err(Error::Refused(KvRefusal::Compacted)) => Ok(PreviousValue::Lost),
            item => Ok(PreviousValue::Known(item?.map(|item| item.value))),
        }
    }
}

async fn outlast_outage<T>(mut request: impl AsyncFnMut() -> Result<T, Error>) -> Result<T, Error> {
    loop {
        match request().await {
            Err(error) if error.is_outage() => tokio::time::sleep(RETRY_PAUSE).await,
            result => return result,
        }
    }
}
