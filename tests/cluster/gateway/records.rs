//! Two parties share records: through the command line, and through a gateway.

use super::support::listen;
use crate::client::receipts::end_first_epoch;
use crate::operation::console::Console;
use crate::support::{
    Cluster, ReplicaProcesses, TEST_TIMEOUT, assert_has, cluster_of_processes, expect_exit,
    frequent_checkpoints, send_http,
};
use base64::prelude::{BASE64_STANDARD, Engine};
use quorate_client::Edit;
use quorate_gateway::api::etcdserverpb as pb;
use quorate_gateway::api::etcdserverpb::kv_client::KvClient;
use quorate_gateway::{Gateway, GatewayOptions};
use quorate_kv::MAX_REQUESTS;
use quorate_message::Parameters;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::process::Command;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

pub(super) const KEY: &str = "--admin-key keys/admin-0.key";
pub(super) const BOTH_KEYS: &str = "--admin-key keys/admin-0.key --admin-key bolt/keys/admin.key";

/// `admin-0` has a client with all rights, and `bolt` a limited one. `deal/` needs the consent of
/// both.
pub(super) fn start() -> (Cluster, ReplicaProcesses) {
    let (cluster, processes) = cluster_of_processes(frequent_checkpoints());
    let bolt = processes.request("party new-key bolt --dir bolt");
    processes.expect(0, &format!("party add {bolt} --approvals 1 --force {KEY}"));
    let add =
        "client add app --dir app --allow r: --allow rw:deal/ --admin-key bolt/keys/admin.key";
    processes.expect(0, add);
    let set = processes.json(&format!("policy set deal/ consent --parties bolt,admin-0 {KEY}"));
    assert_eq!(set["status"], "executed");
    // A replica that lags would refuse the new client.
    let seq = processes.json("put other value")["seq"].as_u64().expect("a number");
    processes.wait_until_executed(seq);
    (cluster, processes)
}

pub(super) fn as_bolt(cluster: &Cluster, code: i32, line: &str) -> String {
    let line = format!("{line} --config app/config/app.toml --timeout {}s", TEST_TIMEOUT.as_secs());
    expect_exit(&cluster.layout, code, &line)
}

#[test]
#[ignore = "slow: CI runs it in a release build"]
fn parties_change_a_record_only_together() {
    let (cluster, processes) = start();
    assert_has(&processes.expect(1, "put deal/fee 1"), &["changes only by consent"]);
    assert_has(
        &processes.expect(1, &format!("policy set oth owned {KEY}")),
        &["choose an empty prefix"],
    );
    assert_has(
        &processes.expect(1, &format!("policy set deal/a owned {KEY}")),
        &["cannot overlap"],
    );

    assert_eq!(
        processes.json(
            "consent request --put deal/fee 100 --put deal/term 1y --receipt proposed.receipt"
        )["awaited"],
        json!(["bolt"])
    );
    assert_has(&processes.expect(0, "consent list"), &["no change request waits"]);
    assert_has(&as_bolt(&cluster, 0, "consent list"), &["\"deal/fee\" and 1 more"]);
    assert_has(
        &as_bolt(&cluster, 0, "consent approve 1 --receipt deal.receipt"),
        &["was executed"],
    );
    let fee = "--question change --key deal/fee --value 100";
    let pending = processes.expect(4, &format!("receipt verify proposed.receipt {fee}"));
    assert_has(&pending, &["change request that was NOT executed"]);
    let proven = processes.expect(0, &format!("receipt verify deal.receipt {fee} --details"));
    assert_has(
        &proven,
        &["party: \"bolt\"", "status: executed", "party: \"admin-0\"", "value: \"100\""],
    );
    as_bolt(&cluster, 0, "consent request --put deal/fee 120");
    assert_has(
        &processes.expect(0, "consent show 2"),
        &["change \"deal/fee\"\n  - 100\n  + 120\n"],
    );
    assert_has(&processes.expect(0, "consent withdraw 2"), &["too many parties have withdrawn"]);
    assert_has(&as_bolt(&cluster, 1, "consent approve 2"), &["request 2 is closed"]);
    assert_has(&processes.expect(0, "client list"), &["bolt uses 4"]);

    // The first key has two Cyrillic letters, and the others push it off the approver's screen.
    let annexes = String::from_iter((0..30).map(|number| format!(" --put deal/annex-{number} v")));
    as_bolt(&cluster, 0, &format!("consent request --put deal/f\u{435}\u{435} 999{annexes}"));
    for line in ["consent list", "consent show 3"] {
        let shown = processes.expect(0, line);
        assert!(shown.is_ascii() && shown.contains(r"deal/f\xd0\xb5\xd0\xb5"), "{shown}");
    }
    let shown = processes.expect(0, "consent show 3");
    assert!(shown.lines().last().is_some_and(|last| last.contains("31 keys")), "{shown}");
    as_bolt(&cluster, 0, "consent withdraw 3");

    let wider =
        processes.expect(0, &format!("client rights app --allow rw:acme/ --save wider {KEY}"));
    assert_has(&wider, &["WARNING: app may write outside \"bolt/\""]);
    // app could write outside its prefix before, so the table of parties would stay the same.
    assert!(!wider.contains("If it is executed now"), "{wider}");
    let removal =
        processes.expect(0, &format!("party remove bolt --keep-replicas --save removal {KEY}"));
    assert_has(&removal, &["admin-0  4", "nor that policy can ever change"]);
    assert_has(
        &removal,
        &["bolt can no longer consent, but is still named in the policies of \"deal/\""],
    );
    let lift = processes.expect(0, &format!("policy lift deal/ {KEY}"));
    assert_has(&lift, &["LIFTS", "must include the consent of 2 of admin-0, bolt", "Open."]);
    processes.expect(1, "del deal/ --prefix");

    processes.expect(0, "ledger follow ledger --once");
    let shown = processes.expect(0, "ledger show ledger --key deal/fee");
    assert_has(&shown, &[" admin-0,bolt ", "\"deal/fee\"  \"100\""]);

    processes.expect(0, &format!("policy lift deal/ {BOTH_KEYS}"));
    processes.expect(0, "del deal/ --prefix");
}

#[test]
#[ignore = "slow: CI runs it in a release build"]
fn leftover_proposal_is_shown_as_stale_and_lifts_no_later_policy() {
    let (_cluster, processes) = start();
    let leftover = processes.json(&format!("policy lift deal/ {KEY}"));
    let id = leftover["id"].as_str().expect("an id");
    let digest = leftover["digest"].as_str().expect("a digest");
    processes.expect(0, &format!("policy lift deal/ {BOTH_KEYS}"));
    processes.expect(0, &format!("policy set deal/ consent --parties bolt,admin-0 {KEY}"));

    let approval =
        format!("proposal approve {id} --digest {digest} --admin-key bolt/keys/admin.key");
    let reason = "is stale, because the policy of \"deal/\" has changed since it was written";
    assert_has(&processes.expect(1, &approval), &[reason, "propose the change again"]);
    assert_eq!(processes.json(&format!("proposal show {id}"))["status"], "stale");
    assert_has(&processes.expect(0, "policy list"), &["deal/"]);
}

#[test]
#[ignore = "slow: CI runs it in a release build"]
fn approvers_are_warned_of_a_veto_and_of_quotas_that_fill_the_store() {
    let (_cluster, processes) = start();
    let shown =
        |line: &str, file: &str| processes.expect(0, &format!("{line} --save {file} {KEY}"));
    let veto = shown("policy set solo/ consent --parties bolt", "veto");
    assert_has(&veto, &["WARNING: bolt has a VETO", "WARNING: bolt can change the keys"]);
    assert_eq!(veto.matches("VETO").count(), 1, "{veto}");
    assert_has(&processes.expect(0, "proposal show veto"), &["WARNING: bolt has a VETO"]);
    assert_has(
        &shown("config set party_percent=100", "percent"),
        &["WARNING: one party can fill 100% of the store"],
    );
    assert_has(
        &shown("client rights app --allow rw: --max-bytes 2GiB", "rights"),
        &["within its party's quota", "WARNING: app gets all rights"],
    );
}

#[test]
#[ignore = "slow: CI runs it in a release build"]
fn long_prefix_does_not_scroll_the_change_away() {
    let (_cluster, processes) = start();
    // Each of its 256 bytes is shown as four characters.
    let prefix = "é".repeat(128);
    let line = format!("policy set {prefix} consent --parties bolt --save long {KEY}");
    processes.expect(0, &line);
    let shown = processes.expect(0, "proposal show long");
    let warnings = Vec::from_iter(shown.lines().filter(|line| line.starts_with("WARNING: bolt")));
    assert_eq!(warnings.len(), 2, "{shown}");
    assert!(warnings.iter().all(|line| line.contains("\"...") && line.len() < 320), "{shown}");
    let (_, end) = shown.split_once("in short:").expect("a repetition");
    assert!(end.contains("set the policy") && end.contains("WARNING: bolt"), "{shown}");
    assert!(end.len() < 1_200, "{shown}");
}

#[test]
#[ignore = "slow: CI runs it in a release build"]
fn proposal_above_the_limit_of_results_hides_no_other() {
    let (cluster, processes) =
        cluster_of_processes(Parameters { result_bytes: 8 << 10, ..frequent_checkpoints() });
    let bolt = processes.request("party new-key bolt --dir bolt");
    processes.expect(0, &format!("party add {bolt} --approvals 2 --force {KEY}"));
    processes.expect(0, &format!("client rights client-1 --allow r:{} {KEY}", "x".repeat(6_000)));
    processes.expect(0, &format!("policy set honest/ owned {KEY}"));

    let remedy = "quorate config set result_bytes";
    assert_has(&processes.expect(0, "proposal list"), &["honest/", "admin-0/2", remedy]);
    assert_has(&processes.expect(1, "proposal show admin-0/2"), &[remedy]);
    let listed =
        Console::start(&cluster.layout.clients[0], &[]).expect(200, "/api/proposals").json();
    assert_has(&listed["proposals"].to_string(), &["honest/"]);
    assert_has(&listed["too_large"].to_string(), &["admin-0/2", remedy]);
}

/// Runs the recipe in docs/examples/names.md.
#[test]
#[ignore = "needs jq"]
fn repeated_registration_of_a_name_keeps_its_first_seal() {
    let (cluster, _processes) = cluster_of_processes(frequent_checkpoints());
    let page = include_str!("../../../docs/examples/names.md");
    let recipe =
        page.split("```").find_map(|block| block.strip_prefix("bash\nseal() {")).expect("a recipe");
    let timeout = TEST_TIMEOUT.as_secs();
    let script = format!(
        r#"set -e
        config=$PWD/config/client-0.toml
        quorate() {{
            if [[ $HELD && $2 == */names/* ]]; then return 3; fi
            "$0" "$@" --config "$config" --timeout {timeout}s
        }}
        seal() {{{recipe}
        # Without a hash, nothing may be revealed.
        (sha256sum() {{ return 127; }}; ! register acme shop)
        if HELD=yes register acme shop; then exit 1; fi
        register dune shop
        # A colleague registers the same name elsewhere, and that reveal is the last one.
        mkdir elsewhere && mv acme-shop.salt elsewhere
        if HELD=yes register acme shop; then exit 1; fi
        (cd elsewhere && register acme shop)
        register acme shop
        printf '\nowner %s, and of another name [%s]' "$(owner shop)" "$(owner other)""#
    );
    let mut bash = Command::new("bash");
    bash.current_dir(&cluster.layout.directory);
    let output = bash.args(["-c", &script, env!("CARGO_BIN_EXE_quorate")]).output().expect("bash");
    assert!(output.status.success(), "{output:?}");
    let printed = String::from_utf8_lossy(&output.stdout);
    assert_eq!(printed.lines().last(), Some("owner acme, and of another name []"));
}

#[test]
#[ignore = "slow: CI runs it in a release build"]
fn flood_of_one_party_hides_no_request_from_the_console() {
    let (cluster, processes) = start();
    as_bolt(&cluster, 0, "consent request --put deal/fee 120");
    let runtime = Runtime::new().expect("threads");
    runtime.block_on(async {
        let flooder = cluster.client(0).await;
        for index in 0..21 {
            let edit = Edit::put(format!("deal/{index}").as_bytes(), vec![b'\n'; 100_000]);
            flooder.request_change(vec![edit]).await.expect("an open request");
        }
    });
    let console = Console::start(&cluster.layout.clients[0], &[]);
    let listed = console.expect(200, "/api/requests").json().to_string();
    assert!(listed.contains("deal/fee") && listed.len() < 20_000, "{} bytes", listed.len());
    let diff = &console.expect(200, "/api/request?number=2").json()["diffs"][0];
    assert_eq!(diff["lines"].as_array().map(Vec::len), Some(200));
    assert_eq!(diff["omitted_lines"], 99_800);

    let shown = processes.expect(0, "consent show 2");
    let end = Vec::from_iter(shown.lines().rev().take(6)).join("\n");
    assert_has(&end, &["create \"deal/0\", new length 100000"]);
}

#[test]
#[ignore = "slow: CI runs it in a release build"]
fn list_of_requests_does_not_chase_a_party_that_keeps_proposing() {
    let (cluster, _processes) = start();
    let runtime = Runtime::new().expect("threads");
    runtime.block_on(async {
        let mut flood = JoinSet::new();
        for _ in 0..16 {
            let flooder = cluster.client(0).await;
            flood.spawn(async move {
                for _ in 0..12 {
                    let number = flooder
                        .request_change(vec![Edit::put(b"deal/a", b"")])
                        .await
                        .expect("an open request")
                        .number;
                    flooder.withdraw(number).await.expect("withdrawn");
                }
            });
        }
        let reader = cluster.client(1).await;
        while !flood.is_empty() {
            let listed = reader.raw_change_requests().await.expect("a list");
            assert!(listed.len() <= MAX_REQUESTS, "{} requests of one party", listed.len());
            while let Some(finished) = flood.try_join_next() {
                finished.expect("the flood succeeds");
            }
        }
    });
}

#[test]
#[ignore = "slow: CI runs it in a release build"]
fn restore_warns_when_a_removed_party_returns() {
    let (cluster, processes) = start();
    processes.expect(0, &format!("party remove bolt --keep-replicas --approvals 1 --force {KEY}"));
    assert_has(&processes.expect(0, "policy list"), &["bolt has left"]);
    processes.expect(0, "snapshot save saved");
    let run = |line: &str| expect_exit(&cluster.layout, 0, line);
    let parties = ["admin-0", "bolt", "cora", "dune"];
    for (port, name) in (1..).zip(parties) {
        run(&format!("party new {name} --address 127.0.0.1:{port} --dir new-{name}"));
    }
    let parties = parties.map(|name| format!("{name}.party")).join(" ");
    let restored = run(&format!(
        "snapshot restore --name new --party {parties} --dir out saved --cluster config/cluster.toml \
         --cluster-id {}",
        cluster.layout.id.0
    ));
    for report in [restored, run("party join out/cluster.toml --dir new-cora --trust-copy")] {
        assert_has(&report, &["WARNING: bolt had no valid client"]);
        assert_eq!(report.matches("had no valid client").count(), 1, "{report}");
    }
}

pub(super) fn post(address: SocketAddr, method: &str, body: &Value) -> (u16, Value) {
    let line = format!("POST /quorate/v1/{method}");
    let response = send_http(address, &line, "Host: localhost", body.to_string().as_bytes());
    (response.code, response.json())
}

pub(super) fn base64(text: &str) -> String {
    BASE64_STANDARD.encode(text)
}

/// Serves client 0.
pub(super) fn serve(
    runtime: &Runtime,
    cluster: &Cluster,
    acts_for_party: bool,
) -> (Gateway, SocketAddr) {
    runtime.block_on(async {
        let options = GatewayOptions { has_consent: acts_for_party, ..GatewayOptions::default() };
        let gateway = Gateway::new(cluster.client(0).await, cluster.layout.id, options);
        let address = listen(&gateway).await;
        (gateway, address)
    })
}

#[test]
#[ignore = "slow: CI runs it in a release build"]
fn gateway_returns_and_verifies_receipts() {
    let (cluster, processes) = start();
    let runtime = Runtime::new().expect("threads");
    let (_, address) = serve(&runtime, &cluster, false);
    let put = |key| json!({ "key": base64(key), "value": base64("paid") });
    for (method, request, code, result) in [
        ("kv/put", put("a"), 200, "written"),
        ("kv/range", json!({ "key": base64("a") }), 200, "range"),
        ("kv/txn", json!({ "success": [{ "request_put": put("b") }] }), 200, "txn"),
        ("kv/deleterange", json!({ "key": base64("b") }), 200, "deleted"),
        ("kv/put", put("deal/a"), 403, "refused"),
        ("kv/put", put("/quorate/consent/1"), 400, "refused"),
    ] {
        let (found, response) = post(address, method, &request);
        assert_eq!(found, code, "{response}");
        assert_eq!(response["kvs"][0]["value"] == base64("paid"), method == "kv/range");
        let verify = |asks_for_refusal: bool| {
            let question = if asks_for_refusal { "refusal" } else { "operation" };
            let request = json!({ "receipt": response["receipt"], "question": question });
            post(address, "verify", &request)
        };
        let is_refusal = result == "refused";
        assert_eq!(verify(!is_refusal).0, 400, "{result}");
        let (_, report) = verify(is_refusal);
        assert!(
            report["proven"]["result"]["type"] == result && report["proven"]["party"] == "admin-0",
            "{report}"
        );
        let mut forged = BASE64_STANDARD
            .decode(response["receipt"].as_str().expect("a receipt"))
            .expect("base64");
        *forged.last_mut().expect("a signature") ^= 1;
        assert_eq!(
            post(
                address,
                "verify",
                &json!({ "receipt": BASE64_STANDARD.encode(forged), "question": "operation" })
            )
            .0,
            400
        );
    }
    assert_eq!(post(address, "policies", &json!({})).1, processes.json("policy list"));
    let (code, refusal) = post(address, "consent/approve", &json!({ "number": 1 }));
    assert!(code == 403 && refusal.to_string().contains("--consent"), "{refusal}");
}

#[test]
fn gateway_verifies_what_its_caller_asks() {
    let (cluster, _processes) = cluster_of_processes(frequent_checkpoints());
    let runtime = Runtime::new().expect("threads");
    let (_, address) = serve(&runtime, &cluster, false);
    let (_, put) = post(address, "kv/put", &json!({ "key": base64("a"), "value": base64("paid") }));
    let paid = json!({ "receipt": put["receipt"], "question": "change", "key": base64("a"), "value": base64("paid") });
    assert_has(&post(address, "verify", &paid).1["verdict"].to_string(), &["admin-0", "ALONE"]);
    for (field, value, code, words) in [
        ("value", json!(base64("void")), 400, "no such change"),
        ("value", json!(null), 400, "is null"),
        ("absent", json!(true), 400, "either a value"),
        ("consent", json!(["admin-0"]), 400, "ALONE"),
        ("consent", json!([]), 400, "names no party"),
        ("consent", json!(null), 400, "is null"),
        ("party", json!("admin-0"), 200, "was set to"),
        ("max_age_ms", json!(1000), 400, "cannot check a maximum age"),
        ("question", json!("state"), 400, "needs a maximum age"),
        ("question", json!(""), 400, "choose a question"),
        ("expect_key", json!(base64("a")), 400, "`question`, `key`"),
        ("cluster_id", json!(null), 400, "is null"),
        ("cluster_id", json!(cluster.layout.id.0.to_string()), 200, "was set to"),
        ("cluster_id", json!("0".repeat(64)), 400, "not the expected one"),
    ] {
        let mut request = paid.clone();
        request[field] = value;
        let (found, response) = post(address, "verify", &request);
        assert_eq!(found, code, "{request}: {response}");
        assert_has(&response.to_string(), &[words]);
    }
    assert_eq!(post(address, "verify?party=bolt", &paid).0, 400);

    let (_, history) = post(address, "history", &json!({ "key": base64("a"), "receipt": true }));
    assert_eq!(history["lines"][0]["value"], base64("paid"), "{history}");
    assert_eq!(
        post(address, "history", &json!({ "key": base64("a") })).1["lines"],
        history["lines"]
    );
    for (code, revision) in [(200, json!(2)), (400, json!(3)), (400, json!(null))] {
        let request = json!({
            "receipt": history["receipt"],
            "question": "change",
            "key": base64("a"),
            "value": base64("paid"),
            "revision": revision,
        });
        assert_eq!(post(address, "verify", &request).0, code, "{revision}");
    }
}

/// EP-9. The gateway sends nothing between its start and the first verification.
#[test]
fn idle_gateway_refuses_forgery_of_an_ended_epoch() {
    let (cluster, processes) = cluster_of_processes(frequent_checkpoints());
    let runtime = Runtime::new().expect("threads");
    let (_, address) = serve(&runtime, &cluster, false);
    let receipts = end_first_epoch(&cluster, &processes);
    let verify = |file| {
        post(
            address,
            "verify",
            &json!({ "receipt": BASE64_STANDARD.encode(file), "question": "operation" }),
        )
    };

    let (code, refusal) = verify(receipts.forged);
    assert_eq!(code, 400, "{refusal}");
    assert_has(&refusal.to_string(), &["contradicts the end of an epoch"]);

    let (code, report) = verify(receipts.genuine);
    assert_eq!(code, 200, "{report}");
    assert_eq!(report["current_epoch"], 1);
    assert_has(&report["not_proven"]["time_of_signing"].to_string(), &["have since replaced"]);
}

#[test]
#[ignore = "slow: CI runs it in a release build"]
fn program_consents_through_its_gateway() {
    let (cluster, _processes) = start();
    let runtime = Runtime::new().expect("threads");
    let (gateway, address) = serve(&runtime, &cluster, true);
    let propose = |edit| post(address, "consent/propose", &json!({ "edits": [edit] }));
    assert_eq!(
        propose(json!({ "key": base64("deal/a") })).0,
        400,
        "a missing value deletes nothing"
    );
    assert_eq!(propose(json!({ "key": base64("deal/a"), "value": "", "replaces": 9 })).0, 409);
    as_bolt(&cluster, 0, "consent request --put deal/a 1");
    assert_eq!(
        post(address, "consent/list", &json!({})).1["requests"][0]["awaited"],
        json!(["admin-0"])
    );
    assert_eq!(post(address, "consent/approve", &json!({ "number": 1 })).1["status"], "executed");
    as_bolt(&cluster, 0, "consent request --put deal/a 2");
    let edit = &post(address, "consent/show", &json!({ "number": 2 })).1["edits"][0];
    assert!(edit["previous"] == base64("1") && edit["value"] == base64("2"), "{edit}");

    let mut kv = KvClient::new(gateway);
    let mut get = |key: &'static str, range_end: &'static str| {
        let key = key.into();
        let range_end = range_end.into();
        let found =
            runtime.block_on(kv.range(pb::RangeRequest { key, range_end, ..Default::default() }));
        let items = found.expect("a range").into_inner().kvs;
        String::from_iter(items.iter().map(|item| String::from_utf8_lossy(&item.value)))
    };
    assert_eq!(
        get("/quorate/consent/", "/quorate/consent0"),
        "requested by bolt; keys: 1, first \"deal/a\"; waits for admin-0"
    );
    assert_eq!(get("/quorate/consent/7", "/quorate/consent/8"), "");
    assert_has(&get("/quorate/consent/2", ""), &["Change request 2", "  - 1\n  + 2\n"]);
    let mut put = |key: &str, value: &'static str| {
        let key = format!("/quorate/consent/{key}").into();
        let value = value.into();
        let done = runtime.block_on(kv.put(pb::PutRequest {
            key,
            value,
            prev_kv: true,
            ..Default::default()
        }));
        done.ok().and_then(|done| done.into_inner().prev_kv).map(|status| status.value)
    };
    let steps = [
        ("2", "yes"),
        ("2", "approve"),
        ("put/deal/b", "1"),
        ("delete", "deal/a"),
        ("3", "withdraw"),
    ];
    let statuses = [None, Some("executed"), Some("open"), Some("open"), Some("withdrawn")];
    assert_eq!(
        steps.map(|(key, value)| put(key, value)),
        statuses.map(|status| status.map(Into::into))
    );
}
