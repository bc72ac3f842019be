use quorate_client::{Action, ClientBuilder, Compare, KeyValueClient};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    // `quorate demo` starts a local cluster, and writes this file.
    let builder = ClientBuilder::from_file("quorate-demo/config/client-acme.toml")?;
    let client = KeyValueClient::new(builder.connect().await?);

    client.put("acme/greeting", "hello").await?;
    let item = client.get("acme/greeting").await?;
    assert!(item.is_some_and(|item| item.value == "hello"));

    let unchanged = Compare::value("acme/greeting", "hello");
    let delete = Action::delete("acme/greeting");
    let result = client.txn().when(unchanged).then(delete).commit().await?;
    assert!(result.has_matched);

    client.close().await;
    Ok(())
}
