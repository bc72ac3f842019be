//! Programs and amendments in a real cluster: through the command line, from Rust, and over HTTP.

use super::records::{BOTH_KEYS, KEY, as_bolt, assert_has, base64, post, serve, start};
use crate::support::{Cluster, ReplicaProcesses, expect_exit, within};
use quorate_client::{Callee, Error, KeyRange, KvRefusal, ProgramError};
use quorate_core::types::Digest;
use quorate_program::samples::{self, counter};
use serde_json::{Value, json};
use tokio::runtime::Runtime;

/// Writes a module into the cluster's directory, and returns its digest.
fn save(cluster: &Cluster, name: &str, module: &[u8]) -> String {
    std::fs::write(cluster.layout.directory.join(name), module).expect("a writable disk");
    Digest::of(module).to_string()
}

/// The arguments with which bolt approves a proposal.
fn approval(proposal: &Value) -> String {
    let field = |name: &str| proposal[name].as_str().expect("a text");
    format!("{} --digest {} --admin-key bolt/keys/admin.key", field("id"), field("digest"))
}

/// As in `records`, but bolt's client may also use `p/`, and both parties must approve a change.
fn start_with_rights() -> (Cluster, ReplicaProcesses) {
    let (cluster, processes) = start();
    processes.expect(0, &format!("client rights app --add rw:p/ {KEY}"));
    processes.expect(0, &format!("party approvals 2 --force {KEY}"));
    (cluster, processes)
}

#[test]
#[ignore = "slow: CI runs it in a release build"]
fn parties_approve_call_and_upgrade_a_program() {
    let (cluster, processes) = start_with_rights();
    let first = save(&cluster, "first.wasm", &counter(1));
    let second = save(&cluster, "second.wasm", &counter(2));
    save(&cluster, "invalid.wasm", &samples::from_text("(module)"));

    let invalid = processes.expect(1, &format!("policy set p/ program --code invalid.wasm {KEY}"));
    assert_has(&invalid, &["invalid.wasm is no valid program", "does not export a memory"]);
    let proposal = processes.json(&format!("policy set p/ program --code first.wasm {KEY}"));
    let approve = format!("proposal approve {}", approval(&proposal));
    assert_has(&processes.expect(2, &approve), &["nothing was signed", &first, "--code FILE"]);
    assert_has(&processes.expect(4, &format!("{approve} --code second.wasm")), &[&second]);
    assert_has(&as_bolt(&cluster, 1, "call p/ pa"), &["not the prefix of a program"]);
    assert_has(&processes.expect(0, &format!("{approve} --code first.wasm")), &["was executed"]);

    assert_eq!(as_bolt(&cluster, 0, "call p/ pa --receipt call.receipt"), "calls");
    assert_has(&as_bolt(&cluster, 1, "call p/ ra"), &["the program refuses: \"no\""]);
    assert_has(&as_bolt(&cluster, 1, "call p/ ta"), &["nothing was changed", "unreachable"]);
    assert_has(&processes.expect(1, "put p/a mine"), &["belongs to a program"]);
    assert_eq!(processes.expect(0, "get p/a"), "bolt");

    // An approver without a connection signs a file, and whoever submits that has no module.
    let upgrade = format!("policy set p/ program --code second.wasm --save upgrade {KEY}");
    let upgrade = processes.json(&upgrade);
    assert_has(&upgrade["warnings"].to_string(), &["REPLACES the program"]);
    let digest = upgrade["digest"].as_str().expect("a digest");
    let sign = format!("--digest {digest} --code second.wasm --admin-key bolt/keys/admin.key");
    processes.expect(0, &format!("proposal approve upgrade {sign}"));
    assert_eq!(processes.json("call p/ pb")["code"], first);
    processes.expect(0, "proposal submit upgrade");
    assert_eq!(processes.json("call p/ pb")["code"], second);
    assert_has(
        &processes.expect(1, &format!("call p/ pb --expect-code {first}")),
        &["not run", &second],
    );

    let verify = "receipt verify call.receipt --question call --prefix p/ --by-party bolt";
    let proven = processes.expect(0, &format!("{verify} --code-hash {first} --input pa"));
    assert_has(&proven, &["accepted the call \"pa\"", "output: \"calls\""]);
    assert_has(&processes.expect(4, &format!("{verify} --code-hash {second}")), &["another code"]);

    processes.expect(0, "ledger follow ledger --once");
    processes.expect(0, "ledger verify ledger --require-from 1");
    let shown = processes.expect(0, "ledger show ledger");
    assert_has(&shown, &["upload module", "input: \"pa\"", "refused by the program", &first]);
}

#[test]
#[ignore = "slow: CI runs it in a release build"]
fn approver_uploads_a_module_that_was_displaced() {
    let (cluster, processes) = start_with_rights();
    let mut proposals = Vec::new();
    for step in 1..=9 {
        save(&cluster, &format!("{step}.wasm"), &counter(step));
        proposals.push(processes.json(&format!("policy set p/ program --code {step}.wasm {KEY}")));
    }
    let approve = format!("proposal approve {} --code 1.wasm", approval(&proposals[0]));
    processes.expect(0, &approve);
    as_bolt(&cluster, 0, "call p/ pa");
}

#[test]
#[ignore = "slow: CI runs it in a release build"]
fn program_is_called_from_rust_and_over_http() {
    let (cluster, processes) = start_with_rights();
    let code = save(&cluster, "counter.wasm", &counter(1));
    processes.expect(0, &format!("policy set p/ program --code counter.wasm {BOTH_KEYS}"));
    let runtime = Runtime::new().expect("threads");
    runtime.block_on(async {
        let client = cluster.client(1).await;
        let mut watch = client.watch(KeyRange::prefix(b"p/")).await.expect("a watch");
        let called = client
            .call(Callee::with_code("p/", Digest::of(&counter(1))), b"pa")
            .await
            .expect("an accepted call");
        assert_eq!(called.output, "calls".into());
        let (events, _) = within("the events", watch.next_revisions()).await.expect("events");
        let revisions = Vec::from_iter(events.iter().map(|event| event.revision));
        assert_eq!(revisions, [called.at.revision; 2]);

        let refused = client.call_with_receipt(b"p/", b"ra").await.expect("an answer");
        let Err(Error::Service(KvRefusal::Program(error))) = refused.result else { panic!() };
        assert!(matches!(error, ProgramError::Refused { .. }) && refused.receipt.is_ok());
    });

    let of_other_code =
        json!({ "prefix": base64("p/"), "input": base64("pa"), "expect_code": Digest::default() });
    let (_, unwilling) = serve(&runtime, &cluster, false);
    let (status, refusal) = post(unwilling, "call", &of_other_code);
    assert!(status == 403 && refusal.to_string().contains("--programs"), "{refusal}");

    let (_, address) = serve(&runtime, &cluster, true);
    assert_eq!(post(address, "call", &of_other_code).0, 409);
    let call = |prefix: &str, input: &str| {
        let request = json!({ "prefix": base64(prefix), "input": base64(input), "receipt": true });
        post(address, "call", &request)
    };
    let (status, called) = call("p/", "pb");
    assert_eq!((status, &called["code"]), (200, &json!(code)), "{called}");
    assert_eq!(called["output"], base64("calls"));
    assert_eq!([call("p/", "ra").0, call("p/", "ta").0, call("q/", "pa").0], [400, 409, 404]);
    for (party, expected) in [("admin-0", 200), ("bolt", 400)] {
        let request = json!({ "receipt": called["receipt"], "question": "call", "prefix": base64("p/"), "party": party });
        assert_eq!(post(address, "verify", &request).0, expected);
    }
}

#[test]
fn program_runs_without_a_cluster() {
    let cluster = Cluster::create_files(Default::default());
    let run = |code, line: &str| expect_exit(&cluster.layout, code, &format!("program {line}"));
    let code = save(&cluster, "counter.wasm", &counter(1));
    assert_has(&run(0, "check counter.wasm"), &["valid", &code]);
    run(0, "run counter.wasm pa --state data.json");
    assert_has(&run(1, "run counter.wasm ra --state data.json"), &["refuses"]);
    let shown = run(0, "run counter.wasm da --state data.json --caller bolt");
    assert_has(&shown, &["delete  a\n", "put     calls = \\x02\n", "output  calls\n"]);

    let log = "(call $log (i32.const 0) (i32.const 3))";
    save(&cluster, "log.wasm", &samples::module(r#"(data (i32.const 0) "hi\1b")"#, log));
    assert_has(&run(0, "run log.wasm -"), &["log     hi\\x1b\n"]);
    assert_has(&run(7, "run counter.wasm pa --state log.wasm"), &["is no state file"]);
}

#[test]
#[ignore = "slow: CI runs it in a release build"]
fn squatted_name_is_reassigned_and_the_prefix_stays_protected() {
    let (cluster, processes) = start_with_rights();
    processes.expect(0, &format!("policy set p/ owned {BOTH_KEYS}"));
    processes.expect(0, &format!("party approvals 1 --force {BOTH_KEYS}"));
    for key in ["p/bolt", "p/spam", "p/own"] {
        processes.expect(0, &format!("put {key} squatted"));
    }
    let runtime = Runtime::new().expect("threads");
    let (_, address) = serve(&runtime, &cluster, false);
    let read =
        || post(address, "kv/range", &json!({ "key": base64("p/bolt") })).1["kvs"][0].clone();
    assert_eq!([&read()["owner"], &read()["writer"]], ["admin-0", "client-0"]);
    let client = runtime.block_on(cluster.client(1));
    let mut watch = runtime.block_on(client.watch(KeyRange::prefix(b"p/"))).expect("a watch");

    // One approval is enough for other changes, but bolt will appear as the writer.
    let reassign = format!("policy reassign-keys p/bolt --to bolt --value genuine {KEY}");
    let proposal = processes.json(&reassign);
    let leftover = processes.json(&reassign);
    assert_eq!(proposal["status"], "open");
    processes.expect(0, "put p/bolt forged");
    processes.expect(0, &format!("proposal approve {}", approval(&proposal)));
    assert_eq!([&read()["owner"], &read()["value"]], ["bolt", &base64("genuine")]);
    let stale = processes.expect(1, &format!("proposal approve {}", approval(&leftover)));
    assert_has(&stale, &["\"p/bolt\" was deleted or reassigned"]);

    processes.expect(0, &format!("policy delete-keys p/spam {KEY}"));
    let mut changed = Vec::new();
    while changed.len() < 3 {
        let (events, _) =
            runtime.block_on(within("events", watch.next_revisions())).expect("events");
        changed.extend(events.into_iter().map(|event| event.item.map(|item| item.value)));
    }
    assert_eq!(changed, [Some("forged".into()), Some("genuine".into()), None]);

    assert_has(&processes.expect(1, "put p/bolt again"), &["owned by bolt"]);
    assert_has(&as_bolt(&cluster, 1, "put p/own again"), &["owned by admin-0"]);
    as_bolt(&cluster, 0, "put p/spam free");
    let unprotected = processes.expect(1, &format!("policy delete-keys other {KEY}"));
    assert_has(&unprotected, &["neither owned nor write-once"]);
    processes.expect(0, "ledger follow ledger --once");
    assert_has(&processes.expect(0, "ledger show ledger --key p/bolt"), &["\"genuine\""]);
}

#[test]
#[ignore = "slow: CI runs it in a release build"]
fn party_waits_for_the_requests_that_need_its_consent() {
    let (cluster, processes) = start();
    let runtime = Runtime::new().expect("threads");
    let (_, address) = serve(&runtime, &cluster, true);
    as_bolt(&cluster, 0, "consent request --put deal/a 1");
    let wait = move |known: &[u64]| loop {
        let (_, waiting) = post(address, "consent/wait", &json!({ "known": known }));
        if waiting["requests"] != json!([]) {
            return waiting["requests"].as_array().expect("a list").clone();
        }
    };
    assert_eq!(wait(&[])[0]["number"], 1);

    let waiter = std::thread::spawn(move || wait(&[1]));
    // A party's own request does not wait for it.
    processes.expect(0, "consent request --put deal/b 1");
    as_bolt(&cluster, 0, "consent request --put deal/c 1");
    let waiting = waiter.join().expect("a response");
    assert_eq!(Vec::from_iter(waiting.iter().map(|request| &request["number"])), [3]);
}
