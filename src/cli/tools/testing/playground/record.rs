//! The last step of the tour: a record that no party can change alone, and its receipt.

use super::directory::{DemoClient, DemoDirectory};
use super::tour::require_value;
use super::{DemoError, client_builder, connect, run_command};
use crate::output::Output;
use quorate_client::{Edit, Error, KeyValueClient};
use quorate_kv::{KvRefusal, PolicyError};
use quorate_state::Policy;
use quorate_testkit::internal::Administrators;
use std::path::{Path, PathBuf};
use tokio::process::Command;

const PREFIX: &str = "contracts/";

const KEY: &str = "contracts/fee";

/// What an outsider needs to check the record's receipt, without the cluster.
pub struct ReceiptCheck {
    pub receipt: PathBuf,
    pub cluster_file: PathBuf,
    pub cluster_id: String,
}

impl ReceiptCheck {
    /// The options of `quorate receipt verify` that say what the receipt must prove.
    pub const QUESTION: &str =
        "--question state --key contracts/fee --value 120 --consent-of acme,bolt --max-age 1h";

    async fn run(&self, binary: &Path) -> Result<(), DemoError> {
        let mut command = Command::new(binary);
        command.args(["receipt", "verify"]).arg(&self.receipt);
        command.arg("--cluster").arg(&self.cluster_file);
        command.args(["--cluster-id", &self.cluster_id]).args(ReceiptCheck::QUESTION.split(' '));
        // An outsider has no client's file, and the user's one is for another cluster.
        command.env_remove("QUORATE_CONFIG");
        run_command("verify the receipt", command).await
    }
}

/// Shows the step, in which the user's client plays acme.
pub(super) async fn show(
    binary: &Path,
    directory: &DemoDirectory,
    acme: &KeyValueClient,
    output: Output,
) -> Result<ReceiptCheck, DemoError> {
    narrate!(output, "\n4. A record that no party can change alone");
    set_policy(directory).await?;
    narrate!(
        output,
        "   The parties set a policy: each change under {PREFIX} needs 2 of acme, bolt and cora."
    );

    let cora = connect(client_builder(directory, DemoClient::Party(2))?).await?;
    let request = acme.request_change([Edit::put(KEY, "100")]).await?;
    cora.approve(request.number).await?;
    cora.close().await;
    require_value(acme, KEY, "100").await?;
    narrate!(output, "   acme and cora agree that {KEY} is 100.");

    match acme.put(KEY.as_bytes(), b"120").await {
        Err(Error::Refused(KvRefusal::Policy(PolicyError::NeedsConsent { .. }))) => {}
        Err(error) => return Err(error.into()),
        Ok(_) => return Err(DemoError::ChangedAlone(KEY)),
    }
    narrate!(output, "   put {KEY} 120: acme tries alone, and the replicas refuse.");

    let bolt = connect(client_builder(directory, DemoClient::Party(1))?).await?;
    let request = acme.request_change([Edit::put(KEY, "120")]).await?;
    require_value(acme, KEY, "100").await?;
    bolt.approve(request.number).await?;
    bolt.close().await;
    require_value(acme, KEY, "120").await?;
    narrate!(
        output,
        "   acme requests 120, and the fee stays 100 until bolt approves. Now it is 120."
    );

    let check = save_receipt(binary, directory).await?;
    check.run(binary).await?;
    narrate!(
        output,
        "   A receipt proves that acme and bolt agreed on 120. It is checked offline, and is valid."
    );
    Ok(check)
}

async fn set_policy(directory: &DemoDirectory) -> Result<(), DemoError> {
    let parties = directory.parties();
    let policy = Policy::Consent { parties: parties[..3].to_vec().into(), needed: 2 };
    let administrators = Administrators::connect(&directory.layout, &parties).await?;
    Ok(administrators.set_policy(PREFIX.as_bytes(), policy).await?)
}

async fn save_receipt(binary: &Path, directory: &DemoDirectory) -> Result<ReceiptCheck, DemoError> {
    let layout = &directory.layout;
    // The next demo deletes `data`, so no receipt outlives its cluster file.
    let receipt = layout.directory.join("data/fee.receipt");
    let mut command = Command::new(binary);
    command.args(["history", KEY, "--receipt"]).arg(&receipt);
    command.args(["--timeout", "120s", "--config"]).arg(directory.client(DemoClient::User));
    run_command("get the receipt", command).await?;
    let cluster_file = layout.cluster.clone();
    Ok(ReceiptCheck { receipt, cluster_file, cluster_id: layout.id.0.to_string() })
}
