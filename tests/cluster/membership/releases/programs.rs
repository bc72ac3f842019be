//! An upload during a rolling upgrade from release 0.7, which alone accepts it (PO-7).

use super::binaries::{Directory, Release};
use super::checked_status;
use crate::support::{ReplicaProcesses, status_of, until};
use quorate_kv::KvOperation;
use quorate_testkit::internal::{ProcessError, admin};

const UPGRADED: u16 = 3;

async fn start_with_upgraded(directory: &Directory, upgraded: &[u16]) -> ReplicaProcesses {
    let init = "init --set checkpoint_interval=8";
    let mut processes = directory.create_cluster(Release::Previous, init).await;
    for id in processes.ids() {
        let release = if upgraded.contains(&id) { Release::Current } else { Release::Previous };
        processes.set_program(release.binary());
        processes.start(id).expect("the replica starts");
    }
    processes
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the previous release: run `.ci/long releases`"]
async fn upload_stops_an_upgraded_replica_which_can_then_go_back() {
    let directory = Directory::new();
    let mut processes = start_with_upgraded(&directory, &[UPGRADED]).await;
    let acme = directory.client("acme").await;
    acme.execute(KvOperation::Upload("any bytes".into())).await.expect("release 0.7 accepts it");

    until("the upgraded replica stops", async || {
        acme.put("acme/key", "value").await.expect("the others are a quorum");
        let Err(stop) = processes.require_alive(UPGRADED) else { return false };
        let ProcessError::Ended { status, tail, .. } = stop else { panic!("{stop}") };
        assert_eq!(status.code(), Some(7), "{tail}");
        assert!(tail.contains("go back to that release"), "{tail}");
        true
    })
    .await;

    processes.set_program(Release::Previous.binary());
    processes.start(UPGRADED).expect("the replica starts");
    let executed = status_of(&processes, 0).await.executed;
    until("the replica agrees with the others again", async || {
        acme.put("acme/key", "value").await.expect("written");
        let status = admin::status(processes.admin(UPGRADED));
        status.is_ok_and(|status| status.is_voting() && status.stable > executed)
    })
    .await;
    for id in 0..UPGRADED {
        checked_status(processes.admin(id)).expect("the replica runs");
    }

    // The parties move on as the page on compatibility says: a restore with 0.7 drops the upload.
    directory.run(Release::Previous, "ledger follow old-ledger --once").await;
    for line in [
        "snapshot save check.snapshot",
        "ledger follow old-ledger --once",
        "ledger follow ledger --once",
    ] {
        let refusal = directory.expect(Release::Current, 7, line).await.to_string();
        assert!(refusal.contains("only release 0.7"), "{line}: {refusal}");
    }
    directory.run(Release::Previous, "snapshot save snapshot").await;
    processes.terminate_all();
    let old = directory.path().display();
    let restore = format!(
        "snapshot restore '{old}/snapshot' --cluster '{old}/config/cluster.toml' --clients 0"
    );
    let restored = Directory::new();
    let mut successors = restored.create_cluster(Release::Previous, &restore).await;
    successors.set_program(Release::Current.binary());
    successors.start_all();
    restored.adopt_client_of(processes.layout());
    assert_eq!(restored.run(Release::Current, "get acme/key").await["value"], "value");
    restored.run(Release::Current, "snapshot save check.snapshot").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the previous release: run `.ci/long releases`"]
async fn upload_splits_two_and_two_until_all_are_upgraded() {
    let directory = Directory::new();
    let mut processes = start_with_upgraded(&directory, &[2, 3]).await;
    let acme = directory.client("acme").await;

    // The replicas disagree on the result, so the client may get either one.
    let _ = acme.execute(KvOperation::Upload("any bytes".into())).await;
    until("the split is reported", async || {
        let status = status_of(&processes, 0).await;
        if status.uncertified_state.is_none() {
            acme.put("acme/key", "value").await.expect("the window has room");
        }
        status.split.is_some()
    })
    .await;

    processes.set_program(Release::Current.binary());
    for id in [0, 1] {
        processes.terminate(id);
        processes.start(id).expect("the replica starts");
    }
    let executed = status_of(&processes, UPGRADED).await.executed;
    for id in processes.ids() {
        until("a checkpoint after the split", async || {
            acme.put("acme/key", "value").await.expect("written");
            status_of(&processes, id).await.stable > executed
        })
        .await;
    }
    directory.run(Release::Current, "snapshot save check.snapshot").await;
}

/// The check that the page on compatibility recommends, in a cluster that is too quiet to reach a
/// checkpoint by itself.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the previous release: run `.ci/long releases`"]
async fn check_before_the_upgrade_finds_a_recent_upload() {
    let directory = Directory::new();
    let _processes = start_with_upgraded(&directory, &[]).await;
    let acme = directory.client("acme").await;
    acme.execute(KvOperation::Upload("any bytes".into())).await.expect("release 0.7 accepts it");

    directory.run(Release::Current, "member verify 0").await;
    let refusal = directory.expect(Release::Current, 7, "snapshot save check.snapshot").await;
    assert!(refusal.to_string().contains("only release 0.7"), "{refusal}");
}
