//! Sample data, so that every view of the console shows something.

use crate::DemoError;
use crate::directory::{DemoClient, DemoDirectory};
use crate::{client_builder, connect};
use quorate_client::KeyValueClient;
use std::path::Path;
use tokio::process::Command;

/// Writes a few keys with a history, as the user and as another client.
pub(crate) async fn write_keys(
    directory: &DemoDirectory,
    user: &KeyValueClient,
) -> Result<(), DemoError> {
    let deployer = connect(client_builder(directory, DemoClient::Deployer)?).await?;
    for (client, key, value) in [
        (&deployer, "releases/payments", r#"{"version": "1.4.0", "instances": 3}"#),
        (&deployer, "services/payments/1", "10.0.1.17:8443"),
        (&deployer, "services/payments/2", "10.0.2.41:8443"),
        (user, "config/payments/daily-limit", "5000"),
        (&deployer, "releases/payments", r#"{"version": "1.5.0", "instances": 3}"#),
        (user, "config/payments/daily-limit", "7500"),
        (user, "releases/payments", r#"{"version": "1.4.0", "instances": 3, "rollback": true}"#),
    ] {
        client.put(key.as_bytes(), value.as_bytes()).await?;
    }
    deployer.close().await;
    Ok(())
}

/// Opens a proposal that one of three administrators has approved, so that it needs another one.
pub(crate) async fn open_proposal(
    binary: &Path,
    directory: &DemoDirectory,
) -> Result<(), DemoError> {
    let mut command = Command::new(binary);
    command.args(["client", "rights", "deployer", "--timeout", "120s"]);
    command.args(["--allow", "r:config/", "--allow", "rw:releases/", "--allow", "rw:services/"]);
    command.arg("--config").arg(directory.client(DemoClient::User));
    command.arg("--admin-key").args(directory.layout.admins.first());
    let output = command
        .kill_on_drop(true)
        .output()
        .await
        .map_err(|error| DemoError::Spawn(binary.to_owned(), error))?;
    if output.status.success() {
        return Ok(());
    }
    let error = String::from_utf8_lossy(&output.stderr);
    Err(DemoError::SampleProposal(error.trim().to_owned()))
}
