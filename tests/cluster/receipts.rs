//! A third party verifies receipts and proofs with the stable API of the client, and no running replica.

use crate::support::{Cluster, expect_exit, frequent_checkpoints, start_processes, until_found};
use quorate_client::verify::{NoTxnError, ReceiptVerifier, Statement, VerifyError};
use quorate_client::{Action, Compare, KvRefusal};

fn verifier_of(cluster: &Cluster) -> ReceiptVerifier {
    let path = cluster.layout.directory.join("config/cluster.toml");
    ReceiptVerifier::from_file(path).expect("a valid cluster file")
}

/// Replaces the value "paid" in a file.
fn tamper(file: &[u8]) -> Vec<u8> {
    let at = file.windows(4).position(|bytes| bytes == b"paid").expect("the value");
    [&file[..at], b"owed", &file[at + 4..]].concat()
}

#[test]
fn receipt_proves_only_what_was_executed() {
    let cluster = Cluster::create_files(frequent_checkpoints());
    let processes = start_processes(&cluster, &[0, 1, 2, 3]);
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
    let verify = |file: &[u8]| match verifier.verify(file) {
        Ok(Statement::Executed(receipt)) => receipt,
        other => panic!("not a valid receipt: {other:?}"),
    };
    assert_eq!(verify(&written).client_name, "client-0".parse().expect("a name"));
    assert_eq!(verify(&written).txn().expect("a put").actions, [Action::put(b"invoice", b"paid")]);
    assert!(matches!(verify(&refused).txn(), Err(NoTxnError::Refused(KvRefusal::NoLease { .. }))));
    let txn = verify(&unmatched).txn().expect("a transaction");
    assert_eq!((txn.has_matched, txn.compares), (false, vec![Compare::absent(b"invoice")]));
    assert_eq!(txn.actions, [Action::delete(b"b")]);

    assert!(matches!(verifier.verify(&tamper(&written)), Err(VerifyError::Receipt(_))));
    let other = Cluster::create_files(frequent_checkpoints());
    assert!(verifier_of(&other).verify(&written).is_err());

    let line = "receipt verify written --config config/client-0.toml";
    let statement = verifier.verify(&written).expect("a valid receipt");
    assert_eq!(expect_exit(&cluster.layout, 0, line), statement.to_string());
    let other = other.layout.directory.join("config/cluster.toml");
    expect_exit(&cluster.layout, 4, &format!("{line} --cluster {}", other.display()));
}

#[test]
fn proof_proves_only_the_stored_value() {
    let cluster = Cluster::create_files(frequent_checkpoints());
    let processes = start_processes(&cluster, &[0, 1, 2, 3]);
    let path = cluster.layout.directory.join("proof");
    let get = ["get", "invoice", "--read", "proved", "--receipt", path.to_str().expect("UTF-8")];
    for _ in 0..frequent_checkpoints().checkpoint_interval {
        assert!(processes.run(&["put", "invoice", "paid"]).status.success());
    }
    let file = until_found("a checkpoint with the key", || {
        let _ = std::fs::remove_file(&path);
        processes.run(&get).status.success().then(|| std::fs::read(&path).expect("a proof"))
    });
    drop(processes);

    let verifier = verifier_of(&cluster);
    let Ok(Statement::Stored(proof)) = verifier.verify(&file) else { panic!("an invalid proof") };
    assert_eq!(proof.items[0].value, "paid".into());
    assert!(matches!(verifier.verify(&tamper(&file)), Err(VerifyError::Proof(_))));
}
