//! The API of `quorate console`, against real clusters.

use crate::client::receipts::end_first_epoch;
use crate::support::{
    Background, Cluster, cluster_of_processes, expect_exit, frequent_checkpoints, quorate,
    replica_processes, send_http, until_found,
};
use quorate_config::{InitOptions, Ports, ports};
use quorate_core::hex::hex;
use quorate_testkit::internal::http::Response;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::io::Write;
use std::net::TcpStream;
use std::path::Path;
use tokio::runtime::Runtime;

const HOSTILE_KEY: &[u8] = b"<img src=x onerror=alert(1)>\xff\x00";

pub struct Console {
    _process: Background,
    address: String,
    token: String,
}

impl Console {
    pub fn start(config: &Path, options: &[&str]) -> Console {
        let mut command = quorate();
        command.args(["console", "--listen", "127.0.0.1:0", "--config"]).arg(config).args(options);
        command.args(["-o", "json"]);
        let (_process, mut lines) = Background::with_lines(&mut command);
        let line = lines.next().unwrap_or_default();
        let listening: Value = serde_json::from_str(&line).unwrap_or_default();
        let url = listening["console"].as_str().unwrap_or_default();
        let parts = url.strip_prefix("http://").and_then(|url| url.split_once("/#token="));
        let (address, token) = parts.unwrap_or_default();
        Console { _process, address: address.to_owned(), token: token.to_owned() }
    }

    fn send(&self, line: &str, headers: &str, body: &[u8]) -> Response {
        send_http(self.address.parse().expect("an address"), line, headers, body)
    }

    fn call(&self, line: &str, body: &[u8]) -> Response {
        let headers = format!("Host: {}\r\nAuthorization: Bearer {}", self.address, self.token);
        self.send(line, &headers, body)
    }

    /// Repeats a request until the response has this code. On a slow machine, the cluster may time
    /// out.
    pub fn expect(&self, code: u16, path: &str) -> Response {
        until_found(path, || {
            let response = self.call(&format!("GET {path}"), b"");
            (response.code == code).then_some(response)
        })
    }

    fn wait_for(&self, path: &str, condition: impl Fn(&Value) -> bool) -> Value {
        until_found(path, || Some(self.expect(200, path).json()).filter(&condition))
    }
}

fn entries(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().expect("a list").iter()
}

/// X1
#[test]
fn connections_without_the_token_neither_block_nor_evict_a_page() {
    let Cluster { layout, .. } = &Cluster::create_files(frequent_checkpoints());
    let console = Console::start(&layout.clients[0], &[]);
    let connect = || TcpStream::connect(&console.address).expect("the console listens");
    let token = &console.token;
    let head =
        format!("GET /api/trace HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {token}");
    let mut page = connect();
    write!(page, "{head}\r\n\r\n").expect("a connection");
    page.peek(&mut [0]).expect("a response");
    let _strangers = [(); 100].map(|()| connect());
    assert_eq!(console.call("GET /api/trace", b"").code, 200);
    write!(page, "{head}\r\nConnection: close\r\n\r\n").expect("it is still open");
    let responses = std::io::read_to_string(page).expect("it is still open");
    assert_eq!(responses.matches("200 OK").count(), 2);
}

#[test]
fn refuses_other_users_hosts_and_sites() {
    let Cluster { layout, .. } = &Cluster::create_files(frequent_checkpoints());
    let token_file = layout.directory.join("token");
    let options =
        ["--token-file", token_file.to_str().expect("UTF-8"), "--allow-host", "ops.example"];
    let console = Console::start(&layout.clients[0], &options);
    assert_eq!(Console::start(&layout.clients[0], &options).token, console.token);
    let token = format!("Authorization: Bearer {}", console.token);
    for (headers, error) in [
        ("Host: localhost".to_owned(), json!("wrong_token")),
        (format!("Host: localhost\r\n{token}0"), json!("wrong_token")),
        (format!("Host: localhost.evil.example\r\n{token}"), json!("wrong_host")),
        (format!("Host: localhost\r\nOrigin: null\r\n{token}"), json!("wrong_origin")),
        (
            format!("Host: localhost:1\r\nOrigin: http://localhost:2\r\n{token}"),
            json!("wrong_origin"),
        ),
        (format!("Host: ops.example\r\nOrigin: https://ops.example\r\n{token}"), Value::Null),
    ] {
        let response = console.send("GET /api/trace", &headers, b"");
        assert_eq!(response.json()["error"], error, "{headers}");
        assert_eq!(response.code == 200, error.is_null());
        assert!(response.head.contains("cache-control: no-store"), "{}", response.head);
    }
    let page = console.send("GET /", "Host: localhost", b"");
    assert!(page.code == 200 && page.head.contains("policy: default-src 'none';"), "{}", page.head);
    assert_eq!(console.send("GET /", "Host: evil.example", b"").code, 403);
    for path in ["/api/keys?prefix=xyz", "/api/keys?limit=-1", "/api/key"] {
        assert_eq!(console.expect(400, path).json()["error"], "usage");
    }
    let exposed =
        expect_exit(layout, 2, "console --config config/client-0.toml --listen 0.0.0.0:0");
    assert!(exposed.contains("--allow-remote"), "{exposed}");
}

#[test]
#[ignore = "slow: CI runs it in a release build"]
fn shows_a_cluster_with_a_liar() {
    let ports = Ports::Given(ports::free(4));
    let parameters = frequent_checkpoints();
    let options = InitOptions { ports, parameters, admins: 2, ..InitOptions::default() };
    let cluster = Cluster::create_files_with(options);
    let mut processes = replica_processes(&cluster);
    processes.make_byzantine(2, "client-liar");
    processes.start_all();
    let console = Console::start(&cluster.layout.clients[0], &[]);
    console.expect(200, "/api/trace");
    Runtime::new().expect("threads").block_on(async {
        let client = cluster.client(1).await;
        client.put(HOSTILE_KEY, b"first").await.expect("written");
        client.delete(HOSTILE_KEY).await.expect("deleted");
        client.put(HOSTILE_KEY, b"\xff").await.expect("written");
        client.put(HOSTILE_KEY, "€".repeat(100).as_bytes()).await.expect("written");
        for _ in 0..8 {
            client.put(b"plain", b"value").await.expect("written");
        }
    });

    let health = console.wait_for("/api/cluster", |health| {
        health["replicas"][2]["problem"] == "wrong answers"
            && health["verified"]["is_available"] == true
    });
    assert_eq!(health["verdict"]["level"], "degraded");
    let has_lied = |replica: &Value| replica["verified"]["wrong_answers"] != 0;
    assert_eq!(
        entries(&health["replicas"]).map(has_lied).collect::<Vec<_>>(),
        [false, false, true, false]
    );
    let advice = entries(&health["advice"]).find(|advice| advice["replica"] == 2).expect("advice");
    assert!(advice["text"].to_string().contains("outvoted"), "{advice}");

    check_trace(&console);
    check_data(&console);
    check_receipt(&console);

    processes.expect(0, "config set window=64 --force --admin-key keys/admin-0.key");
    let proposal = &console.expect(200, "/api/proposals").json()["proposals"][0];
    assert_eq!(
        (&proposal["status"], &proposal["approved_by"]),
        (&json!("open"), &json!(["admin-0"]))
    );
    let diff =
        json!([{"kind": "remove", "text": "window = 32"}, {"kind": "add", "text": "window = 64"}]);
    let details = console.expect(200, "/api/proposal?id=admin-0/1").json();
    assert_eq!(details["diffs"][0]["lines"], diff);
}

/// One batch has all five phases.
fn check_trace(console: &Console) {
    let trace = console.wait_for("/api/trace", |trace| {
        console.expect(200, "/api/cluster");
        let arrows = || entries(&trace["arrows"]);
        let has = |seq: &Value, kind: &str| {
            let has_ends = |arrow: &Value| {
                (arrow["sent_us"].is_u64() || arrow["from"] == "clients")
                    && (arrow["received_us"].is_u64() || arrow["to"] == "clients")
            };
            arrows().any(|arrow| arrow["seq"] == *seq && arrow["kind"] == kind && has_ends(arrow))
        };
        let phases = ["request", "pre-prepare", "prepare", "commit", "reply"];
        let mut executed = entries(&trace["marks"]).filter(|mark| mark["kind"] == "executed");
        executed.any(|mark| phases.iter().all(|kind| has(&mark["seq"], kind)))
    });
    assert_eq!(entries(&trace["lanes"]).count(), 5);
}

fn check_data(console: &Console) {
    let key = hex(HOSTILE_KEY);
    let page = console.expect(200, "/api/keys?limit=1").json();
    let item = &page["items"][0];
    assert_eq!((&item["key"], &item["key_hex"]), (&Value::Null, &json!(key)));
    assert_eq!((&item["value"], &item["value_bytes"]), (&json!("€".repeat(66)), &json!(300)));
    assert_eq!((&item["writer"], &page["next"]), (&json!("client-1"), &json!(hex(b"plain"))));

    let current = console.expect(200, &format!("/api/key?key={key}")).json();
    let details = console.expect(200, &format!("/api/history?key={key}")).json();
    assert_eq!(details["present_revision"], current["item"]["modified"]);
    let history = &details["lines"];
    let deletions: Vec<bool> = entries(history).map(|change| change["type"] == "delete").collect();
    assert_eq!(deletions, [false, false, true, false]);
    assert_eq!(
        (&history[1]["value_hex"], &history[2]["writer"]),
        (&json!("ff"), &json!("client-1"))
    );

    let path = format!("/api/watch?prefix={key}&after={}", history[3]["revision"]);
    let changes = console.wait_for(&path, |page| page["events"] != json!([]));
    assert_eq!(changes["events"][0]["revision"], history[2]["revision"]);
    assert_eq!(changes["events"][0].get("value_hex"), Some(&Value::Null));
}

fn check_receipt(console: &Console) {
    let mut receipt = console.expect(200, &format!("/api/receipt?key={}", hex(b"plain"))).body;
    let expected =
        format!("question=state&max_age=1d&key={}&value={}", hex(b"plain"), hex(b"value"));
    let valid = console.call(&format!("POST /api/verify?{expected}"), &receipt).json();
    assert_eq!(valid["is_valid"], true, "{valid}");
    let value = receipt
        .windows(5)
        .position(|window| window == b"value")
        .expect("the receipt has the value");
    receipt[value] ^= 1;
    let forged = console.call("POST /api/verify?question=operation", &receipt).json();
    assert_eq!((&forged["is_valid"], &forged["facts"]), (&json!(false), &json!([])));
}

#[test]
fn receipt_is_valid_only_for_what_is_asked() {
    let (cluster, processes) = cluster_of_processes(frequent_checkpoints());
    processes.expect(0, "put a 1 --receipt written");
    processes.expect(1, "put a 2 --lease 7 --receipt refused");
    let console = Console::start(&cluster.layout.clients[0], &[]);
    for (name, query, is_valid) in [
        ("written", "?question=operation", true),
        ("written", "?question=change&key=61&value=31", true),
        ("written", "?question=change&key=61&value=32", false),
        ("written", "?question=change&key=61&value=31&consent=admin-0", false),
        ("written", "?question=state&max_age=1d&key=61&value=31", false),
        ("refused", "?question=operation", false),
        ("refused", "?question=change&key=61&value=32", false),
        ("refused", "?question=refusal", true),
    ] {
        let file = std::fs::read(cluster.layout.directory.join(name)).expect("a receipt");
        let verdict = console.call(&format!("POST /api/verify{query}"), &file).json();
        assert_eq!(verdict["is_valid"], is_valid, "{name}{query}: {verdict}");
    }
}

/// EP-9
#[test]
fn running_console_refuses_forgery_of_an_ended_epoch() {
    let (cluster, processes) = cluster_of_processes(frequent_checkpoints());
    let console = Console::start(&cluster.layout.clients[0], &[]);
    let receipts = end_first_epoch(&cluster, &processes);
    let verify = |file: &[u8]| {
        until_found("the cluster answers in time", || {
            let verdict = console.call("POST /api/verify?question=operation", file).json();
            (verdict["is_epoch_current"] == true).then_some(verdict)
        })
    };
    assert_eq!(verify(&receipts.forged)["is_valid"], false);
    let genuine = verify(&receipts.genuine);
    assert_eq!(genuine["is_valid"], true);
    assert!(genuine["facts"].to_string().contains("have since replaced"), "{genuine}");
}

#[test]
#[ignore = "slow: CI runs it in a release build"]
fn client_with_narrow_rights_sees_its_keys_and_a_view_change() {
    let (cluster, mut processes) = cluster_of_processes(frequent_checkpoints());
    processes.expect(0, "put own/key value");
    processes.expect(0, "client rights client-1 --allow r:own/ --admin-key keys/admin-0.key");
    let console = Console::start(&cluster.layout.clients[1], &[]);
    let denied = console.expect(403, "/api/keys").json();
    assert!(denied["message"].to_string().contains("no right to read"), "{denied}");
    let own = console.expect(200, &format!("/api/keys?prefix={}", hex(b"own/"))).json();
    assert_eq!(own["items"][0]["value"], "value");

    let healthy =
        console.wait_for("/api/cluster", |health| health["verdict"]["level"] == "healthy");
    assert_eq!(healthy["reported"]["term_ms"], 60_000);
    let primary = &healthy["reported"]["primary"];
    let lanes_with = |trace: &Value, kind: &str| {
        let marks = entries(&trace["marks"]).filter(|mark| mark["kind"] == kind);
        marks.map(|mark| mark["lane"].to_string()).collect::<BTreeSet<_>>().len()
    };
    console.wait_for("/api/trace", |trace| {
        console.expect(200, "/api/cluster");
        lanes_with(trace, "executed") == 4
    });
    processes.kill(serde_json::from_value(primary.clone()).expect("a replica"));
    console.wait_for("/api/cluster", |health| {
        let successor = &health["reported"]["primary"];
        health["verdict"]["level"] == "degraded" && successor.is_u64() && successor != primary
    });
    console.wait_for("/api/trace", |trace| {
        let has = |kind| entries(&trace["arrows"]).any(|arrow| arrow["kind"] == kind);
        lanes_with(trace, "entered-view") >= 3
            && ["complaint", "view-change", "new-view"].into_iter().all(has)
    });
}
