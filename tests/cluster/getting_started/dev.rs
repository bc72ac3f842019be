//! `quorate dev`. `tests/external/python` and `tests/go/example` use it, too.

use crate::getting_started::demo::processes_in;
use crate::support::{quorate, send_http, until_found};
use base64::prelude::{BASE64_STANDARD, Engine};
use quorate_testkit::internal::http::Response;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// It stops when it is dropped or waited for, because its standard input closes.
pub struct Dev {
    pub process: Child,
    pub printed: Value,
}

impl Dev {
    pub fn start(temporary: &Path, options: &str) -> Dev {
        let mut command = quorate();
        command.args(["dev", "--until-stdin-closes"]).args(options.split_whitespace());
        command.env("TMPDIR", temporary).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command.spawn().expect("the binary starts");
        let line = BufReader::new(process.stdout.take().expect("a pipe")).lines().next();
        Dev { process, printed: line.expect("a line").expect("text").parse().expect("JSON") }
    }

    fn field(&self, name: &str) -> &str {
        self.printed[name].as_str().expect(name)
    }

    fn directory(&self) -> PathBuf {
        Path::new(self.field("config")).ancestors().nth(2).expect("a directory").to_owned()
    }

    pub fn send(&self, line: &str, body: &Value) -> Response {
        let address = self.field("api").split('/').nth(2).expect("a URL");
        let headers = format!("Host: {address}\r\nAuthorization: Bearer {}", self.field("token"));
        let body = if body.is_null() { String::new() } else { body.to_string() };
        send_http(address.parse().expect("an address"), line, &headers, body.as_bytes())
    }

    pub fn api(&self, line: &str, body: &Value) -> Value {
        let response = self.send(line, body);
        assert_eq!(response.code, 200, "{line}: {}", response.text());
        response.json()
    }

    fn etcd(&self, host: &str, method: &str, body: &Value) -> Value {
        let address = self.field("gateway").parse().expect("an address");
        post(address, &format!("POST /v3/kv/{method}"), &format!("Host: {host}"), body)
    }

    /// Writes until a replica is caught, and returns the liars.
    fn catch(&self) -> Value {
        until_found("a liar is caught", || {
            self.etcd("localhost", "put", &json!({ "key": "YQ==" }));
            let liars = self.api("GET /api/liars", &Value::Null)["liars"].take();
            (liars != json!([])).then_some(liars)
        })
    }
}

fn post(address: SocketAddr, line: &str, headers: &str, body: &Value) -> Value {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let response = send_http(address, line, headers, body.as_bytes());
    assert_eq!(response.code, 200, "{line}: {}", response.text());
    response.json()
}

#[test]
fn cluster_starts_empty_and_names_its_liars() {
    let temporary = tempfile::tempdir().expect("a directory");
    let options = "--byzantine cora=client-liar --gateway 0.0.0.0:0 --allow-host quorate";
    let mut dev = Dev::start(temporary.path(), options);
    let all = dev.etcd("quorate", "range", &json!({ "key": "AA==", "range_end": "AA==" }));
    assert!(all["kvs"].is_null() && all["header"]["revision"] == "1", "{all}");
    let liars = dev.catch();
    assert!(liars[0]["replica"] == 2 && liars[0]["is_proven_faulty"] == false, "{liars}");
    assert_eq!(liars[1], Value::Null);

    assert_eq!(dev.api("DELETE /api/faults", &Value::Null)["guarantees"]["faulty"], 0);
    let corrupt = json!({ "replica": 1, "action": "corrupt", "behaviour": "double-voter" });
    assert_eq!(dev.api("POST /api/faults", &corrupt)["replicas"][1]["is_busy"], false);
    let liars = dev.catch();
    assert!(liars[0]["replica"] == 1 && liars[0]["is_proven_faulty"] == true, "{liars}");

    assert_eq!(
        dev.api("GET /api/verdict", &Value::Null),
        json!({ "has_passed": true, "findings": [] })
    );

    drop(dev.process.stdin.take());
    assert!(dev.process.wait().expect("it ends").success());
    assert!(!dev.directory().exists() && processes_in(temporary.path()) == 0);
}

#[test]
#[ignore = "slow: CI runs it in a release build"]
fn parties_share_a_record_after_one_proposal() {
    let temporary = tempfile::tempdir().expect("a directory");
    let mut dev = Dev::start(temporary.path(), "--party-gateway acme --party-gateway dune");
    let parties = &dev.printed["parties"];
    assert!(parties["bolt"]["gateway"].is_null() && parties["dune"]["replica"] == 3, "{parties}");
    let field = |party: &str, name: &str| parties[party][name].as_str().expect("a text");
    let run = |party: &str, code: i32, line: &str| {
        let mut command = quorate();
        command.args(line.split(' ')).args([
            "--timeout",
            "300s",
            "--config",
            field(party, "config"),
        ]);
        let output = command.output().expect("the binary starts");
        assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    };
    let call = |party: &str, path: &str, body: Value| {
        let address = field(party, "gateway").parse().expect("an address");
        send_http(address, &format!("POST {path}"), "Host: localhost", body.to_string().as_bytes())
    };
    let keys =
        ["acme", "bolt", "cora"].map(|party| format!("--admin-key {}", field(party, "admin_key")));
    let keys = keys.join(" ");

    let acme_key = json!({ "key": BASE64_STANDARD.encode("acme/a") });
    assert_eq!(call("acme", "/v3/kv/put", acme_key.clone()).code, 200);
    assert_eq!(call("dune", "/v3/kv/put", acme_key.clone()).code, 403);
    dev.etcd("localhost", "put", &acme_key);

    let set = format!("policy set deal/ consent --parties acme,bolt,cora,dune --needed 2 {keys}");
    let shown = run("acme", 0, &set);
    assert!(shown.contains("dune    add     may read and write keys under \"deal/\""), "{shown}");
    assert!(
        shown.contains("Proposal acme/1 was executed.") && !shown.contains("WARNING"),
        "{shown}"
    );
    assert!(run("acme", 2, &set).contains("already has this policy"));
    assert!(run("bolt", 1, "put deal/fee 0").contains("only by consent"));
    run("bolt", 0, "consent request --put deal/fee 120");
    let approved = call("dune", "/quorate/v1/consent/approve", json!({ "number": 1 }));
    assert_eq!(approved.json()["status"], "executed");

    // A policy without consent grants rights to the named parties, too.
    run("acme", 0, &format!("policy set names/ owned --parties bolt,cora {keys}"));
    run("bolt", 0, "put names/shop bolt");
    assert!(!run("cora", 1, "put names/shop cora").contains("no right"));
    assert!(run("dune", 1, "put names/other dune").contains("no right"));

    run("acme", 0, &format!("client rights bolt --max-rate 500 {keys}"));
    run("acme", 0, &format!("client rights bolt --add rw:x/ --remove rw:names/ {keys}"));
    let listed: Value = run("acme", 0, "client list -o json").parse().expect("JSON");
    let bolt = &listed["clients"][2];
    assert_eq!(bolt["rights"], json!(["rw:bolt/", "r:", "rw:deal/", "rw:x/"]));
    assert_eq!(bolt["max_rate"], 500);
    let not_held = run("acme", 2, &format!("client rights bolt --remove w:x/ {keys}"));
    assert!(not_held.contains("it has rw:bolt/ r: rw:deal/ rw:x/"), "{not_held}");
    assert!(
        run("acme", 2, &format!("client rights bolt --add r:x/ {keys}")).contains("already has")
    );
    assert!(dev.process.wait().expect("it ends").success());
}

#[test]
#[ignore = "slow: CI runs it in a release build"]
fn killed_cluster_leaves_no_process_and_the_next_one_deletes_its_files() {
    let temporary = tempfile::tempdir().expect("a directory");
    let [mut killed, mut other] =
        ["", "--replicas 5"].map(|options| Dev::start(temporary.path(), options));
    assert_eq!(processes_in(temporary.path()), 9);
    killed.api("POST /api/faults", &json!({ "replica": 3, "action": "pause" }));
    killed.process.kill().expect("it runs");
    killed.process.wait().expect("it ends");
    until_found("the replicas stop", || (processes_in(&killed.directory()) == 0).then_some(()));
    assert!(killed.directory().exists());

    let [reused, copy] = ["reused", "copy"].map(|name| {
        let path = temporary.path().join(format!("quorate-dev-{name}"));
        let copied = Command::new("cp").arg("-a").arg(killed.directory()).arg(&path).status();
        assert!(copied.expect("cp runs").success());
        path
    });
    let mut next = Dev::start(temporary.path(), &format!("--dir {}", reused.display()));
    assert!(next.process.wait().expect("it ends").success());
    let mut next = Dev::start(temporary.path(), "");
    assert!(!killed.directory().exists() && other.directory().exists());
    for path in &[reused, copy] {
        std::fs::remove_dir_all(path).expect("it was kept");
    }
    for dev in [&mut other, &mut next] {
        dev.etcd("localhost", "put", &json!({ "key": "YQ==" }));
        kill_process(Pid::from_child(&dev.process), Signal::TERM).expect("it runs");
        assert!(dev.process.wait().expect("it ends").success());
    }
    assert_eq!(std::fs::read_dir(temporary.path()).expect("a directory").count(), 0);
    assert_eq!(processes_in(temporary.path()), 0);
}

#[test]
#[ignore = "slow: CI runs it in a release build"]
fn behaviour_of_a_primary_gets_its_turn() {
    let temporary = tempfile::tempdir().expect("a directory");
    let mut dev = Dev::start(temporary.path(), "");
    let corrupt = json!({ "replica": 2, "action": "corrupt", "behaviour": "staller" });
    dev.api("POST /api/faults", &corrupt);
    dev.etcd("localhost", "put", &json!({ "key": "YQ==" }));
    assert_eq!(dev.api("GET /api/verdict", &Value::Null)["has_passed"], true);
    assert!(dev.process.wait().expect("it ends").success());
}

#[test]
#[ignore = "slow: CI runs it in a release build"]
fn healing_hides_neither_an_idle_attack_nor_a_crash() {
    let temporary = tempfile::tempdir().expect("a directory");
    let mut dev = Dev::start(temporary.path(), "--byzantine cora=checkpoint-liar");
    // The deviations of a later behaviour do not count for the first one.
    let corrupt = json!({ "replica": "cora", "action": "corrupt", "behaviour": "client-liar" });
    dev.api("POST /api/faults", &corrupt);
    dev.catch();
    let replicas = dev.api("DELETE /api/faults", &Value::Null)["replicas"].take();
    assert_eq!(dev.api("GET /api/verdict?allow_idle=true", &Value::Null)["has_passed"], true);

    let pid = Pid::from_raw(replicas[3]["pid"].as_i64().expect("it runs") as i32);
    kill_process(pid.expect("a process"), Signal::KILL).expect("it runs");
    until_found("the crash is noticed", || {
        (dev.api("GET /api/faults", &Value::Null)["replicas"][3]["fault"] == "killed").then_some(())
    });
    dev.api("DELETE /api/faults", &Value::Null);
    let verdict = dev.api("GET /api/verdict", &Value::Null);
    let [crashed, idle] = &verdict["findings"].as_array().expect("a list")[..] else {
        panic!("{verdict}")
    };
    assert!(crashed["kind"] == "crashed" && crashed["replica"] == 3, "{verdict}");
    assert!(idle["kind"] == "idle" && idle["behaviour"] == "checkpoint-liar", "{verdict}");
    assert_eq!(verdict["has_passed"], false);
    assert!(dev.process.wait().expect("it ends").success());
}

#[test]
#[ignore = "slow: CI runs it in a release build"]
fn network_and_settings_follow_the_test() {
    let temporary = tempfile::tempdir().expect("a directory");
    let mut dev = Dev::start(temporary.path(), "--set term=77s --set window=48");
    let run = |line: &str| {
        let output =
            quorate().args(line.split(' ')).args(["--config", dev.field("config")]).output();
        output.expect("the binary starts")
    };
    assert!(
        String::from_utf8_lossy(&run("config show --timeout 300s").stdout).contains("window=48")
    );
    let admin = dev.printed["replicas"][0]["admin"].as_str().expect("a text").parse();
    let status = post(admin.expect("an address"), "GET /status", "Host: localhost", &Value::Null);
    assert_eq!(status["term_ms"], 77_000);

    let halves = json!({ "between": [["acme", 1], ["cora", "dune"]], "is_partitioned": true });
    assert_eq!(dev.api("POST /api/network", &halves)["links"].as_array().map(Vec::len), Some(4));
    assert_eq!(dev.api("GET /api/faults", &Value::Null)["guarantees"]["has_liveness"], false);
    assert!(!run("put a 1 --timeout 1s").status.success());
    assert_eq!(dev.api("DELETE /api/network", &Value::Null)["links"], json!([]));
    assert!(run("put a 2 --timeout 300s").status.success());

    dev.api(
        "POST /api/network",
        &json!({ "between": [["client-0"], [0, 1, 2, 3]], "delay_ms": 200 }),
    );
    let began = std::time::Instant::now();
    dev.etcd("localhost", "put", &json!({ "key": "YQ==" }));
    assert!(began.elapsed().as_millis() >= 400);
    assert!(dev.process.wait().expect("it ends").success());
}
