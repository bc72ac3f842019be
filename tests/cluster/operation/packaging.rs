//! The commands and files on which the packages rely. `tests/external/packages/run.sh` runs the
//! packages themselves.

use crate::support::{Cluster, expect_exit, quorate, replace_in_file, start_processes};
use quorate_message::Parameters;
use std::fs::{self, File, Permissions};
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Child, Stdio};

const ALERTS: &str = "config/prometheus/alerts.yml";

fn read(path: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).expect(path)
}

#[cfg(feature = "gateway")]
mod metrics {
    use super::{ALERTS, Cluster, Parameters, read};
    use crate::operation::system_services::{free_addresses, start_service};
    use crate::support::{send_http, until, until_found};
    use bytes::Bytes;
    use quorate_testkit::internal::admin;
    use std::collections::BTreeSet;
    use std::net::SocketAddr;

    /// The metrics of other services than the replica begin with their names.
    const SERVICES: [&str; 4] = ["cluster", "gateway", "ledger", "snapshot"];

    /// The gateway has these under etcd's names.
    const OF_GRPC: &str = "grpc_server_";

    fn service_of(metric: &str) -> Option<&str> {
        if metric.starts_with(OF_GRPC) {
            return Some("gateway");
        }
        metric.split('_').nth(1).filter(|service| SERVICES.contains(service))
    }

    /// The metrics of a service, or else of a replica, that the alerts and the dashboard name.
    fn named(service: Option<&str>) -> BTreeSet<String> {
        let text = read(ALERTS) + &read("config/grafana/quorate.json");
        let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
        let names: BTreeSet<_> = words
            .filter(|word| word.starts_with("quorate_") || word.starts_with(OF_GRPC))
            .filter(|name| service_of(name) == service)
            .map(str::to_owned)
            .collect();
        assert!(!names.is_empty());
        names
    }

    fn remove_exported(missing: &mut BTreeSet<String>, address: SocketAddr) {
        let page = tokio::task::block_in_place(|| admin::get(address, "/metrics"));
        let (_, text) = page.unwrap_or_default();
        for name in text.lines().filter_map(|line| line.split([' ', '{']).next()) {
            missing.remove(name);
        }
        println!("not exported yet: {missing:?}");
    }

    /// Some metrics appear with their first event, so this causes a view change and a rejected
    /// message.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn replica_exports_what_the_alerts_and_the_dashboard_name() {
        let mut cluster = Cluster::start(Parameters::recommended()).await;
        let client = cluster.client(0).await;
        client.put(b"key", b"first").await.expect("written");
        cluster.stop_replica(0).await;
        client.put(b"key", b"second").await.expect("written");
        let mut faulty = crate::operation::connections::as_replica(&cluster, 0, 1).await;
        faulty.writer.write(&[Bytes::from_static(b"garbage")]).await.expect("an open connection");
        let mut missing = named(None);
        // It has no series until a proposal waits, as in `operation::health`.
        missing.retain(|name| name != "quorate_proposal_waiting");
        // And `operation::incidents` has the test with evidence.
        missing.retain(|name| name != "quorate_evidence_against");
        until("a replica exports all metrics", async || {
            remove_exported(&mut missing, cluster.node(1).admin_address());
            missing.is_empty()
        })
        .await;
    }

    #[test]
    fn backups_and_the_health_check_export_what_the_alerts_name() {
        let cluster = Cluster::create_files(Parameters::recommended());
        for (service, command) in [
            ("ledger", "ledger follow l"),
            ("snapshot", "snapshot schedule s"),
            ("cluster", "status --watch"),
        ] {
            let [address, _] = free_addresses();
            let line = format!("{command} --metrics {address} --config config/client-0.toml");
            let _service = start_service(&cluster, &line);
            let mut missing = named(Some(service));
            until_found("the service exports all metrics", || {
                remove_exported(&mut missing, address);
                missing.is_empty().then_some(())
            });
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn gateway_exports_what_the_alerts_and_the_dashboard_name() {
        let cluster = quorate_testkit::Cluster::builder()
            .byzantine(2, "client-liar")
            .start()
            .await
            .expect("a cluster");
        let builder = cluster.client_builder(0).expect("a client");
        let (gateway, client) = crate::operation::health::start_gateway(builder).await;
        send_http(gateway, "POST /v3/kv/range", "Host: localhost", b"");
        let mut missing = named(Some("gateway"));
        until("the gateway exports all metrics", async || {
            client.put(b"key", b"value").await.expect("written");
            remove_exported(&mut missing, gateway);
            missing.is_empty()
        })
        .await;
    }
}

#[test]
fn each_alert_is_documented_and_links_to_a_runbook() {
    let alerts = read(ALERTS);
    let listed = read("docs/reference/alerts.md");
    let rules: Vec<_> = alerts.split("- alert: ").skip(1).collect();
    assert!(!rules.is_empty());
    for rule in rules {
        // `cargo xtask check links` checks the anchor.
        assert!(rule.contains("runbook_url: docs/guides/runbooks.md#"), "{rule}");
        let name = rule.lines().next().expect("a name");
        assert!(listed.contains(&format!("`{name}`")), "docs/reference/alerts.md lacks {name}");
    }
}

#[test]
fn each_visible_command_has_a_man_page() {
    let directory = tempfile::tempdir().expect("a directory");
    assert!(quorate().arg("manual").arg(directory.path()).status().expect("it starts").success());
    let page = |name: &str| fs::read_to_string(directory.path().join(name));
    assert!(page("quorate.1").expect("the first page").contains("quorate\\-node(1)"));
    assert!(page("quorate-party-join.1").expect("a nested page").contains("\\-\\-admin\\-port"));
    assert!(page("quorate-node.1").expect("a page").contains(".SH EXAMPLES\n.nf\n  quorate node"));
    assert!(page("quorate-init.1").expect("a page").contains("\\-\\-dir <DIR>"));
    assert!(page("quorate-manual.1").is_err() && page("quorate-help.1").is_err());
}

#[test]
fn init_sets_the_parameters_of_a_trial() {
    let cluster = Cluster::create_files(Parameters::recommended());
    expect_exit(&cluster.layout, 2, "init --dir new --set window=1");
    expect_exit(&cluster.layout, 0, "init --dir new --set window=1024");
    expect_exit(&cluster.layout, 0, "config check new/config/replica-0.toml");
    let text = fs::read_to_string(cluster.layout.directory.join("new/config/cluster.toml"));
    assert!(text.expect("a file").contains("\nwindow = 1024"));
}

#[test]
fn init_keeps_an_existing_trial_only_on_request() {
    let cluster = Cluster::create_files(Parameters::recommended());
    let before = fs::read(&cluster.layout.cluster).expect("a file");
    expect_exit(&cluster.layout, 7, "init --dir .");
    assert!(expect_exit(&cluster.layout, 0, "init --dir . --if-missing").starts_with("Kept"));
    assert_eq!(fs::read(&cluster.layout.cluster).expect("a file"), before);
    assert!(expect_exit(&cluster.layout, 0, "init --dir new --if-missing").starts_with("Created"));
}

/// Pipes a file into the volume of founder 0, and returns the exit code.
fn volume_receive(root: &Path, content: &str, file: &str) -> Option<i32> {
    let mut command = quorate();
    command.current_dir(root).args(["volume", "receive", content]);
    command.args(["--dir", "volume", "--founder", "0"]);
    let input = File::open(root.join(file)).expect("a file");
    command.stdin(input).output().expect("it starts").status.code()
}

/// Prepares an empty volume, and returns the process once it waits.
fn wait_for_first_key(root: &Path, cluster: &str) -> Child {
    let mut command = quorate();
    command.current_dir(root).args(["volume", "prepare", "--dir", "volume", "--cluster", cluster]);
    let mut waiting = command.stdout(Stdio::piped()).spawn().expect("it starts");
    let mut lines = BufReader::new(waiting.stdout.as_mut().expect("a pipe")).lines();
    assert!(lines.nth(1).expect("a line").expect("text").contains("Waiting"));
    waiting
}

#[test]
fn volume_takes_the_first_voting_key_only_while_it_has_no_data() {
    let cluster = Cluster::create_files(Parameters::recommended());
    let layout = &cluster.layout;
    let root = &cluster.layout.directory;
    let receive = |file: &str| volume_receive(root, "first-key", file);
    let prepare = "volume prepare --dir volume --cluster config/cluster.toml";
    let mut waiting = wait_for_first_key(root, "config/cluster.toml");
    for wrong in ["config/cluster.toml", "keys/replica-1.key", "keys/admin-0.key"] {
        assert_eq!(receive(wrong), Some(2), "{wrong}");
    }
    assert!(waiting.try_wait().expect("a child").is_none());
    assert_eq!(receive("keys/replica-0.key"), Some(0));
    assert!(waiting.wait().expect("a child").success());

    // The replica has started, and Kubernetes mounts the volume again.
    let key = root.join("volume/keys/replica.key");
    let data = root.join("volume/data");
    fs::rename(&key, data.join("log")).expect("the key has arrived");
    fs::set_permissions(&data, Permissions::from_mode(0o2770)).expect("a directory");
    expect_exit(layout, 0, prepare);
    assert_eq!(data.metadata().expect("a directory").permissions().mode() & 0o777, 0o700);
    assert_eq!(receive("keys/replica-0.key"), Some(1));
    assert!(!key.exists());

    // The operator corrects an address, and then the copy is damaged.
    let copy = root.join("volume/config/cluster.toml");
    let address = cluster.config(0).address;
    replace_in_file(&layout.cluster, &address, "corrected:7100");
    for _ in 0..2 {
        expect_exit(layout, 0, prepare);
        assert!(fs::read_to_string(&copy).expect("a file").contains("corrected:7100"));
        fs::write(&copy, "damaged").expect("a writable disk");
    }
    expect_exit(layout, 0, prepare);

    expect_exit(layout, 0, "init --dir other");
    let other = "volume prepare --dir volume --cluster other/config/cluster.toml";
    assert!(expect_exit(layout, 7, other).contains("belongs to cluster"));

    // The volume is lost, and the operator permits a recovery.
    fs::remove_dir_all(root.join("volume")).expect("a directory");
    let mut waiting = wait_for_first_key(root, "config/cluster.toml");
    replace_in_file(&layout.replicas[0], "../data/replica-0", "../volume/data");
    expect_exit(layout, 0, "member recover --config config/replica-0.toml");
    assert!(waiting.wait().expect("a child").success());
}

#[test]
fn volume_of_a_restored_cluster_takes_the_first_key_only_after_its_state() {
    let cluster = Cluster::create_files(Parameters::recommended());
    let layout = &cluster.layout;
    let root = &cluster.layout.directory;
    start_processes(&cluster, &[0, 1, 2, 3]).expect(0, "snapshot save saved");
    expect_exit(layout, 0, "snapshot restore saved --dir new --cluster config/cluster.toml");
    let mut waiting = wait_for_first_key(root, "new/config/cluster.toml");
    let receive = |content: &str, file: &str| volume_receive(root, content, &format!("new/{file}"));
    assert_eq!(receive("first-key", "keys/replica-0.key"), Some(1));
    for (state, code) in [("config/cluster.toml", 7), ("config/base.state", 0)] {
        assert!(!root.join("volume/keys/replica.key").exists());
        assert_eq!(receive("base-state", state), Some(0));
        assert_eq!(receive("first-key", "keys/replica-0.key"), Some(code));
    }
    assert!(waiting.wait().expect("a child").success());
}
