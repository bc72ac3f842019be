//! A third party verifies receipts with the stable API of the client, and no running replica.

use crate::support::{
    Cluster, ReplicaProcesses, cluster_of_processes, expect_exit, frequent_checkpoints, until_found,
};
use quorate_client::verify::{Question, ReceiptVerifier, VerifyError};
use quorate_core::types::{ReplicaId, Seq};
use quorate_message::{self as message, Verified};
use quorate_receipt::Receipt;

fn verifier_of(cluster: &Cluster) -> ReceiptVerifier {
    let layout = &cluster.layout;
    ReceiptVerifier::from_file(&layout.cluster, &layout.id.0.to_string())
        .expect("a valid cluster file")
}

/// Two receipts that are signed with the voting keys of epoch 0.
pub struct ReceiptsOfEndedEpoch {
    pub genuine: Vec<u8>,
    /// Made by replicas that kept their keys, for a number far above the end of the epoch.
    pub forged: Vec<u8>,
}

/// Saves a receipt, and waits until the cluster has begun epoch 1.
pub fn end_first_epoch(cluster: &Cluster, processes: &ReplicaProcesses) -> ReceiptsOfEndedEpoch {
    processes.expect(0, "put debt 1000 --receipt epoch-0.receipt");
    processes.expect(0, "config set batch_items=500 --admin-key keys/admin-0.key");
    until_found("epoch 1", || (processes.json("member list")["epoch"] == 1).then_some(()));

    let path = cluster.layout.directory.join("epoch-0.receipt");
    let genuine = std::fs::read(path).expect("a receipt");
    let mut forged = Receipt::from_bytes(&genuine).expect("a receipt");
    let claim = &forged.certificate;
    let votes = [0, 1, 2].map(|id: u16| {
        let vote = message::ReceiptBody {
            client: claim.claim().client,
            names: claim.claim().names,
            number: claim.claim().number,
            seq: Seq(1_000_000),
            time: claim.claim().time,
            operation: claim.claim().operation,
            result: claim.claim().result,
            by: ReplicaId(id),
        };
        Verified::sign(vote, cluster.layout.id.domain(), &cluster.voting_key(id.into()))
    });
    let committee = cluster.client_config(0).directory.genesis().committee();
    forged.certificate = votes[0].body.certify(committee, &votes).expect("a quorum").into_inner();
    ReceiptsOfEndedEpoch { genuine, forged: forged.to_bytes() }
}

/// Replaces the value "paid" in a file.
fn tamper(file: &[u8]) -> Vec<u8> {
    let at = file.windows(4).position(|bytes| bytes == b"paid").expect("the value");
    [&file[..at], b"owed", &file[at + 4..]].concat()
}

#[test]
fn receipt_proves_only_what_was_executed() {
    let (cluster, processes) = cluster_of_processes(frequent_checkpoints());
    let save = |name: &str, arguments: &[&str]| {
        let path = cluster.layout.directory.join(name);
        processes.run(&[arguments, &["--receipt", path.to_str().expect("UTF-8")]].concat());
        std::fs::read(path).expect("a receipt")
    };
    let written = save("written", &["put", "invoice", "paid"]);
    let refused = save("refused", &["put", "invoice", "paid", "--lease", "7"]);
    let unmatched = save("unmatched", &["txn", "if absent invoice", "put a 1", "else", "del b"]);
    drop(processes);

    let verifier = verifier_of(&cluster);
    let proves = |file: &[u8], question: Question| match verifier.verify(file, &question) {
        Err(VerifyError::NotProven(_)) => false,
        verdict => verdict.map(|_| true).expect("a valid question"),
    };
    assert!(proves(&written, Question::change("invoice").value("paid")));
    assert!(!proves(&written, Question::change("invoice").value("paid").revision(99)));
    assert!(!proves(&written, Question::change("invoice").value("paid").party("acme")));
    assert!(!proves(&written, Question::change("invoice").value("paid").consent_of(["acme"])));
    assert!(!proves(&refused, Question::operation()));
    assert!(proves(&refused, Question::refusal()));
    assert!(!proves(&unmatched, Question::change("a").value("1")));
    for unfit in [
        Question::operation().value("paid"),
        Question::refusal().party("No Name"),
        Question::change("invoice").value("owed").value("paid"),
    ] {
        let error = verifier.verify(&written, &unfit).expect_err("it would check nothing");
        assert!(matches!(error, VerifyError::InvalidQuestion(_)), "{error}");
    }

    assert!(matches!(
        verifier.verify(&tamper(&written), &Question::operation()),
        Err(VerifyError::NotProven(_))
    ));
    let other = Cluster::create_files(frequent_checkpoints());
    assert!(verifier_of(&other).verify(&written, &Question::operation()).is_err());

    let line = "receipt verify written --question operation --config config/client-0.toml";
    let verdict = verifier.verify(&written, &Question::operation()).expect("a valid receipt");
    assert_eq!(expect_exit(&cluster.layout, 0, line), verdict.to_string());
    let other = other.layout.directory.join("config/cluster.toml");
    expect_exit(&cluster.layout, 4, &format!("{line} --cluster {}", other.display()));
}

#[test]
fn receipt_of_a_read_proves_the_latest_value() {
    let (cluster, processes) = cluster_of_processes(frequent_checkpoints());
    processes.expect(0, "put price 42");
    processes.expect(0, "put price 99");
    processes.expect(0, "get price --receipt read");
    drop(processes);

    let verify = |code, options: &str| {
        let line = "receipt verify read --config config/client-0.toml --key price";
        expect_exit(&cluster.layout, code, &format!("{line} {options}"))
    };
    assert!(verify(0, "--question state --value 99 --max-age 1d").contains("held \"99\" at 2"));
    verify(4, "--question state --value 42 --max-age 1d");
    assert!(verify(4, "--question change --value 99").contains("is for a get"));
    assert!(verify(4, "--question state --value 99 --max-age 1us").contains("was made at"));
}

#[test]
fn command_exits_with_0_only_for_what_is_asked() {
    let (_cluster, processes) = cluster_of_processes(frequent_checkpoints());
    processes.expect(0, "put invoice paid --receipt written");
    processes.expect(1, "put invoice paid --lease 7 --receipt refused");
    for (code, arguments) in [
        (0, "written --question change --key invoice --value paid"),
        (4, "written --question change --key invoice --value void"),
        (4, "written --question state --key invoice --value paid --max-age 1d"),
        (4, "written --question refusal"),
        (2, "written --question change --key invoice"),
        (2, "written --question change --value paid"),
        (4, "refused --question operation"),
        (4, "refused --question change --key invoice --value paid"),
        (0, "refused --question refusal"),
    ] {
        processes.expect(code, &format!("receipt verify {arguments}"));
    }
    let printed = processes.expect(2, "receipt verify written");
    assert!(printed.contains("--question"), "{printed}");
}

#[test]
fn name_of_a_file_cannot_pose_as_a_verdict() {
    let cluster = Cluster::create_files(frequent_checkpoints());
    for command in
        ["receipt verify", "evidence verify", "snapshot verify", "ledger verify", "ledger compare"]
    {
        let run = |code, arguments: &str| {
            expect_exit(&cluster.layout, code, &format!("{command} {arguments}"))
        };
        run(0, "--help");
        run(2, "-hotfix");
        run(2, "-h --config config/client-0.toml");
    }
    let line = "ledger verify \x1b[2Jmissing --config config/client-0.toml";
    assert!(expect_exit(&cluster.layout, 7, line).contains(r"\u001b[2Jmissing"));
}

/// A forger runs a cluster of its own, and supplies its cluster file along with what it has signed.
#[test]
fn cluster_file_counts_only_with_the_expected_id() {
    let (forger, processes) = cluster_of_processes(frequent_checkpoints());
    processes.expect(0, "put invoice paid --receipt receipt");
    processes.expect(0, "ledger follow ledger --once");
    processes.expect(0, "snapshot save snapshot");
    drop(processes);

    let real = Cluster::create_files(frequent_checkpoints());
    assert!(
        ReceiptVerifier::from_file(&forger.layout.cluster, &real.layout.id.0.to_string()).is_err()
    );
    let run = |code, command: &str, trust: &str| {
        expect_exit(
            &forger.layout,
            code,
            &format!("{command} --cluster config/cluster.toml {trust}"),
        )
    };
    let real_id = format!("--cluster-id {}", real.layout.id.0);
    let real_config = format!("--config {}", real.layout.clients[0].display());
    for command in [
        "receipt verify receipt --question operation",
        "snapshot verify snapshot",
        "ledger verify ledger",
        "ledger show ledger",
        "ledger compare ledger ledger",
    ] {
        assert!(run(2, command, "").contains("--cluster-id"));
        assert!(run(4, command, &real_id).contains("it is forged"));
        assert!(run(4, command, &real_config).contains("it is forged"));
        run(0, command, &format!("--cluster-id {}", forger.layout.id.0));
    }
    assert!(run(4, "evidence verify any", &real_id).contains("it is forged"));
}
