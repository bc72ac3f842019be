//! The switch from protocol version 3 to 4, as in `docs/guides/upgrade.md` (EP-15). These tests run
//! one build; `releases.rs` has all that needs an old one.

use super::releases::binaries::{Directory, Release::Current};
use crate::support::{ReplicaProcesses, status_of, until};
use quorate_client::{Edit, Error, KeyValueClient};
use quorate_kv::{ChangeCause, HistoryQuery, KvOperation, KvOutcome, RecordedChange};
use quorate_net::node_status::NodeStatus;

pub const SWITCH: &str = "config set protocol_version=4";

/// The changes of a key, the latest first.
pub async fn history(client: &KeyValueClient, key: &str) -> Result<Vec<RecordedChange>, Error> {
    let (_, outcome) = client.execute(KvOperation::History(HistoryQuery::of(key))).await?;
    let KvOutcome::History(page) = outcome else { panic!("{outcome:?}") };
    Ok(page.changes().cloned().collect())
}

async fn causes(client: &KeyValueClient, key: &str) -> Vec<ChangeCause> {
    let changes = history(client, key).await.expect("a history");
    for change in &changes {
        assert_eq!(change.time.is_none(), change.cause == ChangeCause::Unknown, "{change:?}");
    }
    changes.into_iter().map(|change| change.cause).collect()
}

async fn restore_marks(client: &KeyValueClient, key: &str) -> Vec<bool> {
    let changes = history(client, key).await.expect("a history");
    changes.iter().map(|change| change.is_restored).collect()
}

/// A cluster with a client that has all rights, and outlives all switches and restarts.
struct Trial {
    processes: ReplicaProcesses,
    client: KeyValueClient,
    directory: Directory,
}

impl Trial {
    async fn start(founding: &str) -> Trial {
        let directory = Directory::new();
        let mut processes = directory.create_cluster(Current, founding).await;
        processes.start_all();
        let trial = Trial { processes, client: directory.client("1").await, directory };
        trial.write_until("all replicas vote", |_| true).await;
        trial
    }

    /// Writes until each replica votes, and meets a condition.
    async fn write_until(&self, what: &str, condition: impl Fn(&NodeStatus) -> bool) {
        for id in self.processes.ids() {
            until(what, async || {
                self.client.put("load", "value").await.expect("no write fails");
                let status = status_of(&self.processes, id).await;
                assert_eq!(status.diverged_at, None);
                status.is_voting() && condition(&status)
            })
            .await;
        }
    }

    async fn write_until_epoch(&self, epoch: u64) {
        self.write_until("the next epoch", |status| status.epoch == epoch).await;
    }

    /// Restarts all replicas after a checkpoint that has all writes so far.
    async fn restart(&mut self) {
        let written = self.client.put("load", "value").await.expect("written");
        self.write_until("a checkpoint", |status| status.stable >= written.seq).await;
        self.processes.terminate_all();
        self.processes.start_all();
        self.write_until("all replicas vote", |_| true).await;
    }

    async fn compact(&self) {
        self.client.put("load", "value").await.expect("written");
        let latest = self.client.revision().await.expect("a revision");
        self.client.compact(latest).await.expect("compacted");
    }

    async fn verify_backups(&self) {
        for line in [
            "ledger follow ledger --once",
            "ledger verify ledger --require-from 1",
            "snapshot save snapshot",
            "snapshot verify snapshot",
        ] {
            self.directory.run(Current, line).await;
        }
    }
}

/// S17, HI-2, HI-3
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn time_and_consent_are_on_record_from_the_switch_on() {
    let init = "init --parties acme,bolt,cora,dune --clients 2 --set checkpoint_interval=8 \
                --set protocol_version=3";
    let mut trial = Trial::start(init).await;
    trial.directory.govern(Current, "policy set deals/ consent --parties acme,bolt").await;
    let acme = trial.directory.client("acme").await;
    let bolt = trial.directory.client("bolt").await;
    let propose = async |edit| acme.request_change(vec![edit]).await.expect("proposed").number;

    acme.put("acme/key", "before").await.expect("written");
    bolt.approve(propose(Edit::put("deals/fee", "100")).await).await.expect("approved");
    let open_request = propose(Edit::put("deals/fee", "200")).await;
    let refusal = history(&acme, "deals/fee").await.expect_err("too early").to_string();
    assert!(refusal.contains(SWITCH), "{refusal}");

    let (proposal, ()) =
        tokio::join!(trial.directory.govern(Current, SWITCH), trial.write_until_epoch(1));
    for warning in ["ledger followers", "quorate history"] {
        assert!(proposal.to_string().contains(warning), "{proposal}");
    }

    acme.put("acme/key", "after").await.expect("written");
    bolt.approve(open_request).await.expect("approved");
    let parties = ["acme", "bolt"].iter().map(|party| party.parse().expect("a name"));
    let consent = ChangeCause::Consent(parties.collect());
    assert_eq!(causes(&acme, "acme/key").await, [ChangeCause::Alone, ChangeCause::Unknown]);
    assert_eq!(causes(&acme, "deals/fee").await, [consent.clone(), ChangeCause::Unknown]);

    // Only permanent entries outlast this.
    bolt.approve(propose(Edit::delete("deals/fee")).await).await.expect("approved");
    trial.compact().await;
    trial.restart().await;
    assert_eq!(causes(&acme, "deals/fee").await, [consent.clone(), consent]);
    assert_eq!(restore_marks(&acme, "deals/fee").await, [false, false]);
    trial.verify_backups().await;
}

/// HI-5. In version 3, the state does not say that it was restored.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn restore_before_the_switch_is_marked_in_histories() {
    const ADMIN: &str = "--force --admin-key keys/admin-0.key";
    let old = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/v3/cluster");
    let restore =
        format!("snapshot restore '{old}/snapshot' --cluster '{old}/cluster.toml' --clients 2");
    let mut trial = Trial::start(&restore).await;
    let client = trial.client.clone();
    client.put("invoice", "after the restore").await.expect("written");
    trial.restart().await;

    trial.directory.run(Current, &format!("{SWITCH} {ADMIN}")).await;
    trial.write_until_epoch(1).await;
    assert_eq!(restore_marks(&client, "large").await, [true]);
    client.put("large", "after the switch").await.expect("written");
    trial.restart().await;
    assert_eq!(restore_marks(&client, "invoice").await, [false, true]);
    assert_eq!(restore_marks(&client, "large").await, [false, true]);

    // Neither a further epoch nor a compaction moves the mark past the switch.
    trial.directory.run(Current, &format!("config set batch_items=400 {ADMIN}")).await;
    trial.write_until_epoch(2).await;
    trial.compact().await;
    assert_eq!(restore_marks(&client, "large").await, [false]);
    assert_eq!(restore_marks(&client, "deal/fee").await, [true]);
    trial.verify_backups().await;
}
