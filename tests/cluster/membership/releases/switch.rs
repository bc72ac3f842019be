//! What each release does before and after the switch to version 4.

use super::binaries::Release::{Current, Previous};
use super::binaries::{Directory, Release};
use super::users::{AS_ACME, AS_BOLT, snapshot_of};
use crate::membership::upgrade::history;
use quorate_config::ClusterFile;
use quorate_core::wire;
use quorate_kv::{ChangeCause, HistoryQuery, KvOperation, KvRefusal, KvResult};
use quorate_state::Denial;
use serde_json::Value;
use std::fs;

/// A restore refuses an old snapshot if the cluster file proves that later epochs would be lost.
pub const OLD_CLUSTER_FILE: &str = "before-the-switch.toml";

const KEY: &str = "names/from-before-the-switch";

/// Sends the new operation, as a careless and as a faulty client would. Both releases must refuse
/// it alike, or their states would differ (EP-21).
pub async fn use_new_version_too_early(directory: &Directory) {
    let client = directory.client("cora").await;
    let operation = KvOperation::History(HistoryQuery::of("cora/key"));
    let marked = operation.to_bytes();
    let unmarked = wire::encode(&operation);
    let too_early = KvRefusal::Denied(Denial::NeedsVersion { needed: 4, current: 3 });
    for (bytes, refusal) in [(marked, too_early), (unmarked, KvRefusal::Unreadable)] {
        let done = client.client().submit_one(bytes.into()).await.expect("a result");
        assert_eq!(KvResult::from_bytes(&done.result), Ok(KvResult::Refused(refusal)));
    }
}

/// Data from before the switch. Random operations might delete or compact it.
pub struct OldData {
    policies: Value,
    lease: String,
}

impl OldData {
    pub async fn write(directory: &Directory) -> OldData {
        let root = directory.path();
        fs::copy(root.join("config/cluster.toml"), root.join(OLD_CLUSTER_FILE)).expect("a copy");
        directory.run(Previous, &format!("put {KEY} first {AS_ACME}")).await;
        directory.run(Previous, &format!("put {KEY} second {AS_ACME}")).await;
        let granted = directory.run(Previous, "lease grant 1h").await;
        let lease = granted["lease"].as_str().expect("an id").to_owned();
        directory.run(Previous, &format!("put leased value --lease {lease}")).await;
        OldData { policies: policies(directory).await, lease }
    }

    /// Each client's configuration pins the cluster's id, so this also shows that it is kept.
    pub async fn require_kept(self, directory: &Directory) {
        assert_eq!(policies(directory).await, self.policies);

        directory.expect(Previous, 1, &format!("put {KEY} stolen {AS_BOLT}")).await;
        directory.run(Previous, &format!("put {KEY} third {AS_ACME}")).await;
        let changes = history(&directory.client("bolt").await, KEY).await.expect("a history");
        let causes = Vec::from_iter(changes.into_iter().map(|change| change.cause));
        assert_eq!(causes, [ChangeCause::Alone, ChangeCause::Unknown, ChangeCause::Unknown]);

        directory.run(Previous, "get leased").await;
        directory.run(Previous, &format!("lease revoke {}", self.lease)).await;
        let leased = directory.client("0").await.get("leased").await.expect("an answer");
        assert_eq!(leased, None);
    }
}

async fn policies(directory: &Directory) -> Value {
    let list = directory.run(Previous, "policy list").await;
    list.get("policies").expect("a list").clone()
}

/// Both releases verify a receipt from before the switch, and one of the new operation.
pub async fn verify_receipts(directory: &Directory) {
    let verify = "receipt verify first.receipt --question change --key founded --value yes";
    run_with_both(directory, verify).await;
    let operation = KvOperation::History(HistoryQuery::of("founded"));
    let read = directory.client("0").await.execute_with_receipt(operation).await;
    let receipt = read.expect("a result").receipt.expect("a receipt");
    fs::write(directory.path().join("history.receipt"), receipt.to_bytes()).expect("a new file");
    let verify =
        "receipt verify history.receipt --question state --key founded --value yes --max-age 1d";
    run_with_both(directory, verify).await;
}

/// Each release executes all batches again, and compares its states with the checkpoints. That
/// includes the batches which its replicas have skipped by a state transfer.
pub async fn verify_backups(directory: &Directory) {
    run_with_both(directory, "ledger follow ledger --once").await;
    run_with_both(directory, "ledger verify ledger --require-from 1").await;
    for release in Release::BOTH {
        let snapshot = format!("{release:?}-switched.snapshot");
        directory.run(release, &format!("snapshot save {snapshot}")).await;
        run_with_both(directory, &format!("snapshot verify {snapshot}")).await;
    }
}

/// Parties with different releases get the same files.
pub async fn found_with_mixed_releases(directory: &Directory) {
    for (name, release) in
        [("acme", Previous), ("bolt", Previous), ("cora", Current), ("dune", Current)]
    {
        // Release 0.8 knows no further clients.
        let option = if matches!(release, Current) { "--first-client-only" } else { "" };
        let new = format!("party new {name} --address {name}.example:7100 --dir {name} {option}");
        directory.run(release, &new).await;
    }
    let parties = "acme.party bolt.party cora.party dune.party --name trade";
    let assemble = format!("party assemble {parties}");
    let snapshot = snapshot_of(Previous);
    let old = ClusterFile::load(&directory.path().join(OLD_CLUSTER_FILE)).expect("a file");
    let id = old.id().0;
    let restore =
        format!("snapshot restore {snapshot} --cluster {OLD_CLUSTER_FILE} --cluster-id {id}");
    for release in Release::BOTH {
        let found = format!("{assemble} --set protocol_version=3 --dir {release:?}-founded");
        directory.run(release, &found).await;
        let restore = format!("{restore} --party {parties} --dir {release:?}-restored");
        directory.run(release, &restore).await;
    }
    for file in ["founded/cluster.toml", "restored/cluster.toml", "restored/base.state"] {
        let read = |release| fs::read(directory.path().join(format!("{release:?}-{file}")));
        assert!(read(Previous).expect(file) == read(Current).expect(file), "{file} differs");
    }
    directory.run(Current, &format!("{assemble} --dir latest")).await;
    run_with_both(directory, "config check latest/cluster.toml").await;
}

async fn run_with_both(directory: &Directory, line: &str) {
    for release in Release::BOTH {
        directory.run(release, line).await;
    }
}
