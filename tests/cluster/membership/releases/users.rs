//! What applications, operators and auditors do during the upgrades, with each release.

use super::binaries::{Directory, Release};
use super::switch::OLD_CLUSTER_FILE;
use crate::support::{send_http, until, within};
use base64::prelude::{BASE64_STANDARD, Engine};
use quorate_client::KeyValueClient;
use quorate_config::Layout;
use quorate_core::random::Random;
use quorate_core::wire::List;
use quorate_kv::random_operations::{churn, draw, draw_shared, move_between_leases};
use quorate_kv::{Action, Block, KvOperation, KvResult};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Stdio;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Child;

pub const AS_ACME: &str = "--config config/client-acme.toml";
pub const AS_BOLT: &str = "--config config/client-bolt.toml";

/// The prefixes that acme and bolt share, and their policies.
const POLICIES: [(&str, &str); 3] =
    [("once/", "write-once"), ("names/", "owned"), ("deals/", "consent")];

pub struct Users<'a> {
    directory: &'a Directory,
    clients: Vec<KeyValueClient>,
    /// One of each release. They never restart.
    gateways: [Gateway; 2],
    random: Random,
    names: u64,
}

impl<'a> Users<'a> {
    /// Sets the policies with the previous release.
    pub async fn start(directory: &'a Directory) -> Users<'a> {
        directory.run(Release::Previous, "put founded yes --receipt first.receipt").await;
        for (prefix, policy) in POLICIES {
            let change = format!("policy set {prefix} {policy} --parties acme,bolt {AS_ACME}");
            directory.govern(Release::Previous, &change).await;
        }
        let mut clients = Vec::new();
        for name in ["acme", "bolt", "0"] {
            clients.push(directory.client(name).await);
        }
        let gateways = [
            Gateway::start(directory, Release::Previous).await,
            Gateway::start(directory, Release::Current).await,
        ];
        Users { directory, clients, gateways, random: Random::new(1), names: 0 }
    }

    fn new_name(&mut self) -> String {
        self.names += 1;
        format!("name-{}", self.names)
    }

    /// Each client sends one request, so the work of all its operations adds up in its debt. Many
    /// of them are refused, for their rights or by a policy.
    pub async fn submit_random_operations(&mut self) {
        for client in &self.clients {
            let latest = client.revision().await.expect("a revision");
            let requests = client.raw_change_requests().await.expect("the change requests");
            let number = requests.last().map_or(0, |request| request.number);
            let random = &mut self.random;
            let mut operations = [churn("acme/"), move_between_leases("acme/")].concat();
            operations.extend((0..30).map(|_| draw(random, "acme/", latest)));
            for (prefix, _) in POLICIES {
                operations.push(write_many_keys(prefix));
                operations.push(call(prefix));
                operations.extend((0..20).map(|_| draw_shared(random, prefix, latest, number)));
            }
            let bundle = operations.iter().map(|operation| operation.to_bytes().into());
            let results = client.client().submit(bundle.collect()).await.expect("results");
            let results =
                results.iter().map(|done| KvResult::from_bytes(&done.result).expect("a result"));
            let accepted = results.filter(|result| matches!(result, KvResult::Done { .. })).count();
            assert!(accepted > 0, "all operations were refused, so they have tested little");
        }
    }

    /// Each gateway must read what another one has just written.
    pub async fn use_gateways(&mut self) {
        for (writer, reader) in [(0, 1), (1, 0)] {
            let key = BASE64_STANDARD.encode(self.new_name());
            self.gateways[writer].post("put", json!({"key": key, "value": key})).await;
            let reader = &self.gateways[reader];
            let found = reader.post("range", json!({"key": key})).await;
            assert_eq!(found["kvs"][0]["value"], key, "the gateway of {}", reader.release);
        }
    }

    /// Uses the command line of one release. Both releases verify the receipts.
    pub async fn use_commands(&mut self, release: Release) {
        let directory = self.directory;
        let name = self.new_name();
        let prove = async |code, line: String, claim: String| {
            directory.expect(release, code, &format!("{line} --receipt receipt")).await;
            for verifier in Release::BOTH {
                directory
                    .run(verifier, &format!("receipt verify receipt --question {claim}"))
                    .await;
            }
            std::fs::remove_file(directory.path().join("receipt")).expect("a receipt");
        };
        let has = |prefix, value| format!("change --key {prefix}{name} --value {value}");

        prove(0, format!("put once/{name} first {AS_ACME}"), has("once/", "first")).await;
        prove(1, format!("put once/{name} second {AS_ACME}"), "refusal".into()).await;

        prove(
            0,
            format!("get once/{name}"),
            format!("state --key once/{name} --value first --max-age 1d"),
        )
        .await;

        let line = format!("consent request --put deals/{name} agreed {AS_ACME}");
        let request = directory.run(release.other(), &line).await;
        let approve = format!("consent approve {} {AS_BOLT}", request["number"]);
        prove(0, approve, has("deals/", "agreed") + " --consent-of acme,bolt").await;

        let granted = directory.run(release, "lease grant 1h").await;
        let lease = granted["lease"].as_str().expect("an id");
        directory.run(release, &format!("put {name} leased --lease {lease}")).await;
        directory.run(release, &format!("lease revoke {lease}")).await;
        prove(0, format!("txn 'if absent {name}' 'put {name} free'"), has("", "free")).await;
    }

    /// Saves a snapshot, which the other release verifies.
    pub async fn save_snapshot(&self, release: Release) {
        let snapshot = snapshot_of(release);
        // The first call finds none.
        let _ = std::fs::remove_file(self.directory.path().join(&snapshot));
        self.directory.run(release, &format!("snapshot save {snapshot}")).await;
        self.directory.run(release.other(), &format!("snapshot verify {snapshot}")).await;
    }

    /// The previous release begins a ledger, and the current one continues it.
    pub async fn begin_ledger(&self) {
        for release in Release::BOTH {
            self.directory.run(release, "ledger follow ledger --once").await;
        }
    }

    /// Restores the last snapshot of the previous release, and reads it with a restored client.
    pub async fn restore_old_snapshot(&self, old: &Layout) {
        let snapshot = old.directory.join(snapshot_of(Release::Previous));
        let line = format!(
            "snapshot restore '{}' --cluster '{}' --clients 0",
            snapshot.display(),
            old.directory.join(OLD_CLUSTER_FILE).display()
        );
        let restored = Directory::new();
        let mut processes = restored.create_cluster(Release::Current, &line).await;
        processes.start_all();
        restored.adopt_client_of(old);
        assert_eq!(restored.run(Release::Current, "get founded").await["value"], "yes");
    }
}

pub fn snapshot_of(release: Release) -> String {
    format!("{release:?}.snapshot")
}

/// A transaction that exceeds the free work of an operation, so its exact work enters the state.
fn write_many_keys(prefix: &str) -> KvOperation {
    let then = (0..20).map(|number| Action::put(format!("{prefix}many-{number}"), "")).collect();
    let block = Block { compares: List::default(), then, otherwise: List::default() };
    KvOperation::Txn(vec![block].into())
}

/// Both releases must refuse this alike (PO-7).
fn call(prefix: &str) -> KvOperation {
    KvOperation::Call { prefix: prefix.into(), input: "input".into(), code: None }
}

struct Gateway {
    release: Release,
    address: SocketAddr,
    log: PathBuf,
    _process: Child,
}

impl Drop for Gateway {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = std::fs::read_to_string(&self.log).unwrap_or_default();
            println!("the gateway of {}, when the test failed:\n{log}", self.release);
        }
    }
}

impl Gateway {
    async fn start(directory: &Directory, release: Release) -> Gateway {
        let line = "gateway --listen 127.0.0.1:0 --config config/client-1.toml";
        let log = directory.path().join(format!("logs/gateway-{release:?}.log"));
        let mut command = directory.command(release, line);
        command.stderr(std::fs::File::create(&log).expect("a writable disk"));
        let mut process = command.stdout(Stdio::piped()).spawn().expect("the binary starts");
        let mut lines = BufReader::new(process.stdout.as_mut().expect("a pipe")).lines();
        let line = within("a gateway starts", lines.next_line()).await.expect("a text");
        let line = line.expect("an address or an error");
        let printed: Value = serde_json::from_str(&line).expect(&line);
        let address = serde_json::from_value(printed["gateway"].clone()).expect(&line);
        Gateway { release, address, log, _process: process }
    }

    /// Repeats a request while the gateway is unavailable, as the clients of etcd do.
    async fn post(&self, method: &str, body: Value) -> Value {
        let line = format!("POST /v3/kv/{method}");
        let what = format!("{line} at the gateway of {}", self.release);
        let body = body.to_string();
        let mut answer = Value::Null;
        until(&what, async || {
            let response = send_http(self.address, &line, "Host: localhost", body.as_bytes());
            assert!(matches!(response.code, 200 | 503), "{what}: {}", response.text());
            answer = response.json();
            response.code == 200
        })
        .await;
        answer
    }
}
