//! Completes the events of a watch. Like the watch itself, these requests wait during an outage.

use super::Writers;
use quorate_client::{Blob, Error, Event, KeyValueClient, KvRefusal};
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
                outlast_outage(async || client.get_at(&event.key, event.revision - 1).await).await
            }
            item => Ok(item.clone()),
        };
        match item {
            Err(Error::Service(KvRefusal::Compacted)) => Ok(PreviousValue::Lost),
            item => Ok(PreviousValue::Known(item?.map(|item| item.value))),
        }
    }
}

/// Learns the names of the clients that made these changes.
pub async fn learn_writers_of(
    events: &[Event],
    writers: &mut Writers,
    client: &KeyValueClient,
) -> Result<(), Error> {
    let ids = events.iter().filter_map(|event| event.writer);
    outlast_outage(async || writers.learn(client, ids.clone()).await).await
}

async fn outlast_outage<T>(mut request: impl AsyncFnMut() -> Result<T, Error>) -> Result<T, Error> {
    loop {
        match request().await {
            Err(error) if error.is_outage() => tokio::time::sleep(RETRY_PAUSE).await,
            result => return result,
        }
    }
}
