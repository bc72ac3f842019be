use quorate_client::{Bytes, Error, KeyRange, KeyValueClient};

/// Calls `apply` for each setting, and then for each change. A deleted setting has no value.
pub async fn follow_settings(
    client: &KeyValueClient,
    mut apply: impl FnMut(Bytes, Option<Bytes>),
) -> Result<(), Error> {
    let keys = KeyRange::prefix("settings/");
    let mut settings = client.items(keys.clone()).await?;
    while let Some(item) = settings.next().await? {
        apply(item.key, Some(item.value));
    }
    let mut changes = client.watch_after(keys, settings.revision());
    loop {
        let event = changes.next().await?;
        apply(event.key, event.item.map(|item| item.value));
    }
}
