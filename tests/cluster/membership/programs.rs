//! One party alone can still send what release 0.7 has used for its programs (PO-7).

use super::releases::binaries::{Directory, Release::Current};
use crate::support::{ReplicaProcesses, status_of, until};
use quorate_admin::governance::{AdminKey, overview};
use quorate_client::{Error, KeyValueClient};
use quorate_config::{ClusterFile, Layout};
use quorate_core::types::{Digest, Span, Timestamp};
use quorate_kv::{KvOperation, KvRefusal};
use quorate_message::{
    AdminVerdict, Change, ChangeProposal, Command, ProposalId, ProposalStatus, Response,
    SignedProposal,
};
use quorate_state::{Policy, PolicyRefusal};

/// Signs a proposal of acme with the keys of the first `approvals` parties, which our commands
/// would refuse to do.
async fn propose_program(
    client: &KeyValueClient,
    layout: &Layout,
    code: Option<Digest>,
    approvals: usize,
) -> ProposalStatus {
    let overview = overview(client.client()).await.expect("an answer");
    let to = Some(Policy::Program { code });
    let proposer = overview.admins.names[0].clone();
    let mut signed = SignedProposal::new(ChangeProposal {
        id: ProposalId { proposer, serial: overview.next_serials[0] },
        expires: Timestamp(overview.time.0 + Span::seconds(3_600).0),
        admins: overview.admins,
        basis: overview.basis,
        changes: vec![Change::SetPolicy { prefix: "bank/".into(), from: None, to }].into(),
    });
    let cluster = ClusterFile::load(&layout.cluster).expect("a cluster file").id();
    for party in &["acme", "bolt", "cora"][..approvals] {
        let path = layout.directory.join(format!("keys/admin-{party}.key"));
        let key = AdminKey::load(&path).expect("a key");
        key.sign(|signer| signed.vote(AdminVerdict::Approve, &cluster, signer)).expect("signed");
    }
    match client.client().command(&Command::Vote(signed)).await {
        Ok(Ok(Response::Voted(standing))) => standing.status,
        other => panic!("{other:?}"),
    }
}

async fn send_all_three(acme: &KeyValueClient, layout: &Layout) {
    let call = KvOperation::Call { prefix: "acme/".into(), input: "input".into(), code: None };
    for operation in [KvOperation::Upload("module".into()), call] {
        let refusal = acme.execute(operation).await.expect_err("there are no programs");
        assert!(matches!(refusal, Error::Refused(KvRefusal::Program(_))), "{refusal}");
    }
    let blocked = ProposalStatus::Blocked(PolicyRefusal::NoModule.into());
    assert_eq!(propose_program(acme, layout, None, 3).await, blocked);
    let code = Some(Digest::of(b"module"));
    assert_eq!(propose_program(acme, layout, code, 1).await, ProposalStatus::Open);
}

/// Writes until each replica votes, and has a stable checkpoint that covers all earlier operations.
async fn pass_checkpoint(processes: &ReplicaProcesses, acme: &KeyValueClient) {
    let written = acme.put("acme/key", "value").await.expect("written");
    for id in processes.ids() {
        until("a checkpoint", async || {
            acme.put("acme/key", "value").await.expect("written");
            let status = status_of(processes, id).await;
            assert_eq!(status.diverged_at, None);
            status.is_voting() && status.stable >= written.seq
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn cluster_is_restarted_audited_and_restored_after_an_upload_a_call_and_a_proposal() {
    let directory = Directory::new();
    let mut processes = directory.create_cluster(Current, "init --set checkpoint_interval=8").await;
    let layout = processes.layout().clone();
    processes.start_all();
    let acme = directory.client("acme").await;
    pass_checkpoint(&processes, &acme).await;
    send_all_three(&acme, &layout).await;
    pass_checkpoint(&processes, &acme).await;

    // Killed replicas save no state, so they execute all three again, as does a reader of their disks.
    processes.kill_all();
    directory.run(Current, "snapshot save disk --from-data data/replica-0").await;
    processes.start_all();
    pass_checkpoint(&processes, &acme).await;

    directory.run(Current, "status").await;
    directory.run(Current, "proposal show acme/2").await;
    for line in [
        "ledger follow ledger --once",
        "ledger verify ledger --require-from 1",
        "snapshot save snapshot",
        "snapshot verify snapshot",
        "snapshot verify disk",
    ] {
        directory.run(Current, line).await;
    }
    processes.terminate_all();

    let old = directory.path().display();
    let restore = format!(
        "snapshot restore '{old}/disk' '{old}/ledger' '{old}/snapshot' \
         --cluster '{old}/config/cluster.toml' --clients 0"
    );
    let restored = Directory::new();
    let mut processes = restored.create_cluster(Current, &restore).await;
    processes.start_all();
    restored.adopt_client_of(&layout);
    assert_eq!(restored.run(Current, "get acme/key").await["value"], "value");
}
