//! Sample data, so that every view of the console shows something.

use super::DemoError;
use super::directory::{DemoClient, DemoDirectory};
use super::{client_builder, connect, run_command};
use quorate_client::KeyValueClient;
use std::path::Path;
use tokio::process::Command;

/// Writes a few keys with a history, as two parties.
pub(super) async fn write_keys(
    directory: &DemoDirectory,
    user: &KeyValueClient,
) -> Result<(), DemoError> {
    let deployer = connect(client_builder(directory, DemoClient::DEPLOYER)?).await?;
    for (client, key, value) in [
        (&deployer, "bolt/releases/payments", r#"{"version": "1.4.0", "instances": 3}"#),
        (&deployer, "bolt/services/payments/1", "10.0.1.17:8443"),
        (&deployer, "bolt/services/payments/2", "10.0.2.41:8443"),
        (&deployer, "bolt/payments/daily-limit", "5000"),
        (&deployer, "bolt/releases/payments", r#"{"version": "1.5.0", "instances": 3}"#),
        (user, "bolt/payments/daily-limit", "7500"),
        (
            user,
            "bolt/releases/payments",
            r#"{"version": "1.4.0", "instances": 3, "rollback": true}"#,
        ),
    ] {
        client.put(key.as_bytes(), value.as_bytes()).await?;
    }
    deployer.close().await;
    Ok(())
}

/// Opens a proposal that only its proposer has approved, so that it waits for other parties.
pub(super) async fn open_proposal(
    binary: &Path,
    directory: &DemoDirectory,
) -> Result<(), DemoError> {
    let mut command = Command::new(binary);
    command.args(["policy", "set", "prices/", "consent"]);
    command.args(["--parties", "acme,bolt,cora", "--needed", "2"]);
    command.arg("--admin-key").args(directory.layout.admins.first());
    command.args(["--timeout", "120s", "--config"]).arg(directory.client(DemoClient::User));
    run_command("open the sample proposal", command).await
}
