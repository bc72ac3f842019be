//! Four parties found a cluster. Each has a directory of its own, and only public files move
//! between them.

use crate::support::{ReplicaProcesses, TEST_TIMEOUT, contents_of, quorate, run_in, until_found};
use quorate_config::party::PartyFile;
use quorate_config::{ClusterFile, Layout, keys, ports};
use quorate_core::hex::hex;
use quorate_testkit::internal::admin;
use std::fs;
use std::path::PathBuf;
use tempfile::TempDir;

const PARTIES: [&str; 4] = ["acme", "bolt", "cora", "dune"];
const ASSEMBLE: &str = "party assemble --name trade acme.party bolt.party cora.party dune.party";

/// One directory for each host. `mail` is public, and `vault` is the machine with the admin key of
/// dune.
struct Hosts {
    root: TempDir,
    ports: Vec<(u16, u16)>,
}

impl Hosts {
    /// Creates the parties, and collects their files in `mail`.
    fn with_parties() -> Hosts {
        let hosts =
            Hosts { root: tempfile::tempdir().expect("a directory"), ports: ports::free(5) };
        let new = hosts.run("vault", 0, "party new-key dune --dir .");
        let admin_key = after(&new, "Fingerprint: ");
        for (id, name) in PARTIES.into_iter().enumerate() {
            let offline = format!("--admin-public-key {admin_key}");
            let options = if name == "dune" { offline.as_str() } else { "--max-bytes 100000" };
            hosts.run(name, 0, &format!("{} {options}", hosts.party_new(id)));
            hosts.send(&format!("{name}/{name}.party"), &format!("mail/{name}.party"));
        }
        let refusal = hosts.run("mail", 4, &format!("{ASSEMBLE} --dir out"));
        assert!(refusal.contains("the admin key of dune has not signed"), "{refusal}");
        hosts.run("vault", 2, "party sign ../mail/acme.party --admin-key keys/admin.key");
        let sign = "party sign ../mail/dune.party --admin-key keys/admin.key";
        let shown = hosts.run("vault", 2, sign);
        assert!(
            shown.contains("rw:dune/") && shown.contains("dune-backup may read all"),
            "{shown}"
        );
        hosts.run("vault", 4, &format!("{sign} --fingerprint 00"));
        assert_eq!(hosts.read("mail/dune.party"), hosts.read("dune/dune.party"));
        hosts.run("vault", 0, &format!("{sign} --fingerprint {}", after(&shown, "Fingerprint: ")));
        hosts
    }

    fn party_new(&self, id: usize) -> String {
        format!("party new {} --address 127.0.0.1:{} --dir etc", PARTIES[id], self.ports[id].0)
    }

    fn path(&self, path: &str) -> PathBuf {
        self.root.path().join(path)
    }

    fn read(&self, path: &str) -> String {
        fs::read_to_string(self.path(path)).expect("a text file")
    }

    fn send(&self, from: &str, to: &str) {
        fs::create_dir_all(self.path(to).parent().expect("a host")).expect("a directory");
        fs::copy(self.path(from), self.path(to)).expect("a copy");
    }

    /// Runs a command on a host, and requires an exit code. Returns all output.
    fn run(&self, host: &str, code: i32, line: &str) -> String {
        fs::create_dir_all(self.path(host)).expect("a directory");
        let output = run_in(&self.path(host), line);
        assert_eq!(output.status.code(), Some(code), "{host}: {line}: {output:?}");
        let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("text");
        assert!(!text.contains('\x1b'), "{text:?}");
        text
    }

    /// Runs a command of a party's first client.
    fn client(&self, host: &str, code: i32, line: &str) -> String {
        let timeout = TEST_TIMEOUT.as_secs();
        self.run(
            host,
            code,
            &format!("{line} --config etc/config/client.toml --timeout {timeout}s"),
        )
    }
}

const KEY: &str = "--admin-key etc/keys/admin.key";

/// The rest of the first line that contains a text.
fn after<'a>(output: &'a str, text: &str) -> &'a str {
    let (_, rest) =
        output.split_once(text).unwrap_or_else(|| panic!("{text:?} is not in: {output}"));
    rest.lines().next().unwrap_or_default()
}

/// A party reads a proposal, and approves what it has read.
fn approve(hosts: &Hosts, party: &str, id: &str) -> String {
    let shown = hosts.client(party, 0, &format!("proposal show {id}"));
    hosts.client(
        party,
        0,
        &format!("proposal approve {id} --digest {} {KEY}", after(&shown, "\ndigest ")),
    )
}

/// acme adds a client on the host `app`, with the approvals of bolt and, offline, of dune.
fn add_client(hosts: &Hosts) {
    let new = hosts.run(
        "app",
        0,
        "client new billing --owner acme --cluster ../mail/out/cluster.toml --dir one",
    );
    hosts.send("app/billing.request", "mail/billing.request");
    let add = format!("client add billing ../mail/billing.request --allow rw:acme/billing/ {KEY}");
    assert!(hosts.client("acme", 2, &add).contains("nothing was signed"));
    let add = format!("{add} --fingerprint {}", after(&new, "Fingerprint: "));
    assert!(hosts.client("bolt", 1, &add).contains("only acme can propose it"));
    let proposed = hosts.client("acme", 0, &add);
    assert_eq!(after(&proposed, "fingerprint "), after(&new, "Fingerprint: "));
    assert!(approve(hosts, "bolt", "acme/1").contains("approved by acme, bolt: 2 of 3"));
    hosts.client("dune", 0, "proposal show acme/1 --save ../mail/change");
    let file = "../mail/change --cluster ../mail/out/cluster.toml";
    let shown = hosts.run("vault", 0, &format!("proposal show {file}"));
    assert!(shown.contains("may read and write keys under \"acme/billing/\""), "{shown}");
    let digest = after(&shown, "\ndigest ");
    let asked =
        hosts.run("vault", 2, &format!("proposal approve {file} --admin-key keys/admin.key"));
    assert!(asked.contains("withdrawn only once the proposal is open"), "{asked}");
    hosts.run(
        "vault",
        0,
        &format!("proposal approve {file} --digest {digest} --admin-key keys/admin.key"),
    );
    let executed = hosts.client("dune", 0, "proposal submit ../mail/change");
    assert!(executed.contains(after(&new, "Cluster id: ")), "{new}");
    hosts.run("app", 0, "put acme/billing/7 paid --config one/config/billing.toml --timeout 300s");
}

/// The owner rotates the client's keys alone. Then the other parties revoke it, which takes three
/// approvals.
fn rotate_and_revoke_client(hosts: &Hosts) {
    let new = hosts.run(
        "app",
        0,
        "client new billing --owner acme --cluster ../mail/out/cluster.toml --dir two",
    );
    let rotate = format!("client rotate billing ../app/billing.request --overlap 0s {KEY}");
    hosts.client("acme", 2, &rotate);
    let other = "client new acme --owner acme --cluster ../mail/out/cluster.toml --dir takeover";
    let fingerprint = after(&hosts.run("app", 0, other), "Fingerprint: ").to_owned();
    let takeover = rotate.replace("billing.request", "acme.request");
    hosts.client("acme", 4, &format!("{takeover} --fingerprint {fingerprint}"));
    hosts.client("acme", 0, &format!("{rotate} --fingerprint {}", after(&new, "Fingerprint: ")));
    let put = "put acme/billing/8 paid --config two/config/billing.toml";
    assert!(
        hosts.client("bolt", 0, &format!("client revoke billing {KEY}")).contains("bolt: 1 of 3")
    );
    approve(hosts, "cora", "bolt/1");
    hosts.run("app", 0, &format!("{put} --timeout 300s"));
    assert!(approve(hosts, "acme", "bolt/1").contains("was executed"));
    until_found("the refusal", || {
        let output = run_in(&hosts.path("app"), &format!("{put} --timeout=1s"));
        assert!(!output.status.success(), "the client is revoked");
        (output.status.code() == Some(6)).then_some(())
    });
}

/// Creates a replica that never starts. Returns the arguments that propose it.
fn request_replica(hosts: &Hosts, id: u16) -> String {
    let files = format!("--dir etc-{id} --cluster ../mail/out/cluster.toml");
    let new = hosts.run("spare", 0, &format!("member new --id {id} --address 127.0.0.1:1 {files}"));
    format!("../spare/replica-{id}.member --fingerprint {}", after(&new, "Fingerprint: "))
}

/// The others put echo in the place of dune, and write its configuration.
fn replace_party(hosts: &Hosts) {
    let (port, admin_port) = hosts.ports[4];
    let new = format!("party new echo --address 127.0.0.1:{port} --dir etc --first-client-only");
    let new = hosts.run("echo", 0, &new);
    let request = request_replica(hosts, 4);
    let take_over = format!("member replace 3 {request} {KEY}");
    assert!(hosts.client("cora", 1, &take_over).contains("only dune can propose"));
    assert!(
        hosts.client("cora", 1, &format!("party remove dune {KEY}")).contains("3 would be left")
    );
    let replace = format!("party replace dune ../echo/echo.party {KEY} --fingerprint");
    assert!(hosts.client("cora", 4, &format!("{replace} 00")).contains("nothing was signed"));
    let proposed = hosts.client("cora", 0, &format!("{replace} {}", after(&new, "Fingerprint: ")));
    assert_eq!(after(&proposed, "fingerprint "), after(&new, "Fingerprint: "));
    approve(hosts, "acme", "cora/1");
    let executed = approve(hosts, "bolt", "cora/1");
    hosts.send("acme/etc/config/cluster.toml", "echo/cluster.toml");
    let join = after(&executed, "host of echo: quorate ").replace("/etc/quorate", "etc");
    hosts.run("echo", 0, &format!("{join} --admin-port {admin_port}"));
}

/// A fifth party is added, and removed before its replica joins. To save time, cora reads the
/// others' keys.
fn add_and_remove_party(hosts: &Hosts) {
    let new =
        hosts.run("fern", 0, "party new fern --address 127.0.0.1:1 --dir etc --first-client-only");
    let keys = ["cora", "acme", "bolt", "echo"]
        .map(|name| format!("--admin-key ../{name}/etc/keys/admin.key"));
    let keys = keys.join(" ");
    let add =
        format!("party add ../fern/fern.party --fingerprint {}", after(&new, "Fingerprint: "));
    let refusal = hosts.client("cora", 1, &format!("{add} --approvals 3 {keys}"));
    assert!(refusal.contains("any 3 of the 5 administrators could take over"), "{refusal}");
    // On a slow machine, not all four members may be healthy yet.
    let added = hosts.client("cora", 0, &format!("{add} --force {keys}"));
    assert!(added.contains("Afterwards, 4 of 5") && added.contains("was executed"), "{added}");
    let is_listed =
        || ["member list", "party list"].map(|list| hosts.client("cora", 0, list).contains("fern"));
    assert_eq!(is_listed(), [true; 2]);
    let removed = hosts.client("cora", 0, &format!("party remove fern {keys}"));
    assert!(
        removed.contains("Afterwards, 3 of 4") && removed.contains("was executed"),
        "{removed}"
    );
    assert_eq!(is_listed(), [false; 2]);
}

/// Nobody may propose the name of a removed party, so its successor does not inherit it (GV-5).
fn replace_replica_of_removed_party(hosts: &Hosts) {
    let keys =
        ["cora", "bolt", "echo"].map(|name| format!("--admin-key ../{name}/etc/keys/admin.key"));
    let options = format!("--force {}", keys.join(" "));
    hosts.client("cora", 0, &format!("party remove acme --keep-replicas --approvals 3 {options}"));
    let request = request_replica(hosts, 9);
    let replace = format!("member replace 0 {request} {options}");
    let replaced = hosts.client("cora", 0, &replace);
    assert!(
        replaced.contains("admit replica 9 with") && replaced.contains("was executed"),
        "{replaced}"
    );
}

/// Each private key as PEM, in hexadecimal and as raw bytes, with the directory of its owner.
fn private_keys(hosts: &Hosts) -> Vec<(PathBuf, [Vec<u8>; 3])> {
    let mut found = Vec::new();
    for host in
        PARTIES.into_iter().chain(["vault", "app", "echo"]).filter(|host| hosts.path(host).exists())
    {
        for path in contents_of(&hosts.path(host)).into_keys() {
            let Ok(key) = keys::load(&path, false) else { continue };
            let pem = key.to_pem().lines().nth(1).expect("a body").into();
            found.push((hosts.path(host), [pem, hex(key.seed()).into(), key.seed().to_vec()]));
        }
    }
    found
}

/// The commands of docs/guides/founding.md, and of docs/guides/proposals.md (ID-7, GV).
#[test]
#[ignore = "slow: CI runs it in a release build"]
fn four_parties_found_and_govern_a_cluster_and_no_private_key_leaves_its_host() {
    let hosts = Hosts::with_parties();
    let mut secrets = private_keys(&hosts);
    assert_eq!(secrets.len(), 4 * 11);
    let mut printed = hosts.run("mail", 0, &format!("{ASSEMBLE} --dir out"));
    let reversed = "party assemble --name trade dune.party cora.party bolt.party acme.party";
    hosts.run("mail", 0, &format!("{reversed} --dir other"));
    assert_eq!(hosts.read("mail/out/cluster.toml"), hosts.read("mail/other/cluster.toml"));
    let cluster = hosts.path("mail/out/cluster.toml");
    let id = ClusterFile::load(&cluster).expect("a valid file").id();

    let join = |index: usize| {
        let port = hosts.ports[index].1;
        let line = format!("party join ../mail/out/cluster.toml --dir etc --admin-port {port}");
        hosts.run(PARTIES[index], 0, &line)
    };
    for (index, name) in PARTIES.into_iter().enumerate() {
        let shown = join(index);
        for expected in [
            &format!("Cluster id: {}", id.0),
            &format!("{name} (you): replica {index}"),
            "approval of 3 of the 4 parties",
            "bolt may read all keys, may read and write keys under \"bolt/\", no rate limit, a quota of 100000",
            "dune   1         -\n  1 of the 4 replicas may be faulty",
        ] {
            assert!(shown.contains(expected) && !shown.contains("WARNING"), "{shown}");
        }
        printed += &shown;
    }

    let replicas =
        PARTIES.map(|name| hosts.path(&format!("{name}/etc/config/replica.toml"))).into();
    let directory = hosts.path("mail");
    let clients = Vec::new();
    let admins = Vec::new();
    let layout = Layout { directory, id, cluster, replicas, clients, admins };
    let mut processes = ReplicaProcesses::new(env!("CARGO_BIN_EXE_quorate"), layout);
    processes.start_all();

    hosts.client("bolt", 0, "put bolt/price 7 --receipt ../mail/receipt");
    let refusal = hosts.client("acme", 1, "put bolt/price 0");
    assert!(refusal.contains("bolt/price"), "{refusal}");
    assert_eq!(hosts.client("acme", 0, "get bolt/price"), "7");
    let verify = format!(
        "receipt verify receipt --question operation --cluster out/cluster.toml --cluster-id {}",
        id.0
    );
    let receipt = hosts.run("mail", 0, &verify);
    assert!(receipt.contains("client name: \"bolt\""), "{receipt}");

    // Each further client has its own rights, and no others.
    for (client, read, write) in [("backup", 0, 1), ("monitor", 1, 1), ("cora-app", 1, 0)] {
        let options = format!("--config etc/config/{client}.toml --timeout 300s");
        hosts.run("cora", read, &format!("get bolt/price {options}"));
        hosts.run("cora", write, &format!("put cora/price 8 {options}"));
    }
    let clients = hosts.client("bolt", 0, "client list");
    assert_eq!(after(&clients, "cora-app").split_whitespace().next(), Some("cora"), "{clients}");

    let status = until_found("an available cluster", || {
        let config = hosts.path("cora/etc/config/client.toml");
        let output = quorate().args(["status", "--config"]).arg(config).output().ok()?;
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
    });
    assert!(status.contains("3 (dune)"), "{status}");

    add_client(&hosts);
    rotate_and_revoke_client(&hosts);
    replace_party(&hosts);
    secrets.extend(private_keys(&hosts));
    processes.add(hosts.path("echo/etc/config/replica.toml")).expect("a valid configuration");
    processes.start(4).expect("the replica starts");
    let members = until_found("the next epoch", || {
        Some(hosts.client("cora", 0, "member list")).filter(|list| list.starts_with("epoch 1"))
    });
    let members = members + &hosts.client("cora", 0, "party list");
    assert!(members.matches("echo").count() == 3 && !members.contains("dune"), "{members}");
    assert!(members.contains(&format!("127.0.0.1:{}", hosts.ports[0].0)), "{members}");
    let clients = hosts.client("echo", 0, "client list");
    assert!(after(&clients, "dune").contains("revoked"), "{clients}");
    for id in 0..3 {
        until_found("a log of all changes", || {
            let log = fs::read_to_string(processes.log(id)).ok()?;
            let lines = [
                "proposal acme/1, approved by acme, bolt, dune: add client billing",
                "proposal bolt/1, approved by acme, bolt, cora: revoke client billing",
                "proposal cora/1, approved by acme, bolt, cora: remove party dune",
            ];
            lines.iter().all(|line| log.contains(line)).then_some(())
        });
    }
    // The alert for a missing peer must know echo, and must not wait for dune.
    let metrics = until_found("a connection to echo", || {
        let (_, page) = admin::get(processes.admin(0), "/metrics").ok()?;
        page.contains("quorate_peer_connected{peer=\"4\",name=\"echo\"} 1\n").then_some(page)
    });
    assert!(!metrics.contains("quorate_peer_connected{peer=\"3\""), "{metrics}");
    add_and_remove_party(&hosts);
    // The new party is needed for a quorum.
    processes.kill(0);
    hosts.client("echo", 0, "put echo/greeting hello");
    replace_replica_of_removed_party(&hosts);
    for id in 1..5 {
        processes.kill(id);
    }

    // Repeating the commands changes nothing. Above all, it does not bring back a first voting key.
    let files = || ["acme/etc/config", "acme/etc/keys"].map(|path| contents_of(&hosts.path(path)));
    let before = files();
    printed += &hosts.run("acme", 0, &format!("{} --max-bytes 100000", hosts.party_new(0)));
    hosts.run("mail", 0, &format!("{ASSEMBLE} --dir out"));
    assert!(join(0).contains("already joined"));
    hosts.run("acme", 7, "party new acme --address other.example:1 --dir etc");
    assert!(files() == before);

    // The data directories are large, and nothing but a replica writes to them.
    for name in PARTIES.into_iter().chain(["echo"]) {
        fs::remove_dir_all(hosts.path(&format!("{name}/etc/data"))).expect("a data directory");
    }
    fs::write(hosts.path("mail/printed"), printed).expect("a writable disk");
    for (path, content) in contents_of(hosts.root.path()) {
        for (_, forms) in secrets.iter().filter(|(owner, _)| !path.starts_with(owner)) {
            let contains = |form: &Vec<u8>| content.windows(form.len()).any(|part| part == form);
            assert!(!forms.iter().any(contains), "a private key is in {}", path.display());
        }
    }
}

#[test]
fn assemble_refuses_tampered_and_conflicting_party_files() {
    let hosts = Hosts::with_parties();
    let refused = |code, files: &str, complaint: &str| {
        let line = format!("party assemble --name trade --dir out bolt.party cora.party {files}");
        let refusal = hosts.run("mail", code, &line);
        assert!(refusal.contains(complaint), "{complaint:?} is not in: {refusal}");
        assert!(!hosts.path("mail/out").exists());
    };
    let acme = hosts.read("mail/acme.party");
    let with_acme = |text: String, complaint| {
        fs::write(hosts.path("mail/changed.party"), text).expect("a writable disk");
        refused(4, "dune.party changed.party", complaint);
    };
    // Each field and each signature in turn is that of another party.
    let cora = hosts.read("mail/cora.party");
    let lines = acme.lines().zip(cora.lines()).filter(|(own, other)| own != other);
    assert_eq!(lines.clone().count(), 8 + 6 + 5 + 7);
    for (own, other) in lines {
        with_acme(acme.replace(own, other), "missing or invalid");
    }
    with_acme(acme.replace("max_bytes = 100000\n", ""), "missing or invalid");

    // Whoever removes the further clients can keep the other signatures, but not the fingerprint.
    let is_further = |line: &&str| {
        ["backup_", "monitor_", "app_", "admin_key_for"].iter().any(|start| line.starts_with(start))
    };
    let stripped = Vec::from_iter(acme.lines().filter(|line| !is_further(line))).join("\n");
    fs::write(hosts.path("mail/changed.party"), stripped).expect("a writable disk");
    let [whole, stripped] = ["acme", "changed"].map(|name| {
        let file = PartyFile::load(&hosts.path(&format!("mail/{name}.party"))).expect(name);
        file.founder().fingerprint()
    });
    assert_ne!(whole, stripped);
    with_acme(acme.replace("\"acme\"", "\"a\\u001b[2J\""), "is not a valid name");
    with_acme(format!("\"\\u001b[2J\" = 1\n{acme}"), "not a party file");

    refused(2, "dune.party", "found 3 parties");
    refused(4, "dune.party dune.party", "two parties have the name dune");
    hosts.run("echo", 0, &hosts.party_new(1).replace("bolt", "echo"));
    refused(4, "dune.party ../echo/echo.party", "bolt and echo have the same address");
    fs::remove_file(hosts.path("bolt/etc/config/own.party")).expect("a file");
    hosts.run("bolt", 0, "party new twin --address twin.example:1 --dir etc");
    refused(4, "dune.party ../bolt/twin.party", "bolt and twin list the same key");
}

#[test]
fn join_refuses_an_altered_own_entry_and_shows_all_other_changes() {
    let hosts = Hosts::with_parties();
    hosts.run("mail", 0, &format!("{ASSEMBLE} --dir out"));
    let text = hosts.read("mail/out/cluster.toml");
    let file = ClusterFile::load(&hosts.path("mail/out/cluster.toml")).expect("a valid file");
    let join = |code, text: String| {
        fs::write(hosts.path("acme/cluster.toml"), text).expect("a writable disk");
        hosts.run("acme", code, "party join cluster.toml --dir etc")
    };
    let refused = |text: String, complaint: &str| {
        let refusal = join(4, text);
        assert!(refusal.contains(complaint), "{complaint:?} is not in: {refusal}");
        assert_eq!(contents_of(&hosts.path("acme/etc/config")).len(), 1, "nothing was written");
    };
    let other = || keys::generate().expect("randomness").public().to_string();
    let replica = &file.replicas[0];
    let client = &file.clients[0];
    for key in [replica.key, replica.tls_key, file.admins.keys[0], client.key, client.tls_key] {
        refused(text.replace(&key.to_string(), &other()), "but your party file has");
    }
    refused(text.replace(&replica.address, "evil.example:1"), "lists address = ");
    refused(text.replace("max_bytes = 100000\n", ""), "lists max_bytes = none");
    refused(text.replacen("rw:acme/", "r:acme/", 1), "lists allow = ");
    refused(text.replace("acme", "acne"), "does not list acme");
    let key = other();
    let tls_key = other();
    let extra = format!(
        "[[client]]\nid = 16\nname = 'x'\nallow = []\nkey = '{key}'\ntls_key = '{tls_key}'"
    );
    refused(format!("{text}\n{extra}"), "exactly one replica");
    let admins = format!("admins = [{{ name = 'x', key = '{key}' }},");
    refused(text.replace("admins = [", &admins), "exactly one replica");

    // Nothing can hide among the further clients, neither among its own nor among another party's.
    let entry_of = |name: &str| {
        let mut entries = text.split("[[client]]").skip(1);
        entries.find(|entry| entry.contains(&format!("name = \"{name}\""))).expect(name)
    };
    for party in ["acme", "bolt"] {
        let owner = format!("owner = \"{party}\"\n");
        for role in ["backup", "monitor", "app"] {
            let entry = entry_of(&format!("{party}-{role}"));
            let rights = format!("allow = {}\n", after(entry, "allow = "));
            for (from, to) in [
                (owner.as_str(), "owner = \"cora\"\n"),
                (&owner, ""),
                (&rights, "allow = [\"rw:\"]\n"),
                ("max_bytes = 100000\n", ""),
                (role, "spy"),
            ] {
                refused(text.replace(entry, &entry.replace(from, to)), "exactly one replica");
            }
        }
        let first = entry_of(party);
        let given_away = first.replace("allow = ", "owner = \"cora\"\nallow = ");
        refused(text.replace(first, &given_away), "exactly one replica");
    }
    for client in &file.clients[4..7] {
        for key in [client.key, client.tls_key] {
            refused(text.replace(&key.to_string(), &other()), "but your party file has");
        }
    }

    let changed = text.replacen("rw:dune/", "rw:", 1).replace("approvals = 3", "approvals = 1");
    let shown = join(0, changed.replace("\nwindow = 512", "\nwindow = 256"));
    for expected in [
        "dune   1         dune (no quota",
        "WARNING: dune gets all rights and no quota",
        "WARNING: any 1 of the parties can take over",
        "window = 256 (default: 512)",
        "bolt-backup, which belongs to bolt, may read all keys",
    ] {
        assert!(shown.contains(expected), "{shown}");
    }
    assert!(!shown.contains(&file.id().0.to_string()));
    assert!(join(7, text).contains("already joined another cluster"));

    // The keys that a party creates for another one never take the place of its own.
    hosts.run("acme", 0, "client new dune --owner dune --dir etc");
    assert!(hosts.path("acme/etc/keys/dune.key").exists());
}

#[test]
fn party_that_joins_later_sees_the_founders_and_their_rights() {
    let hosts = Hosts::with_parties();
    hosts.run("mail", 0, &format!("{ASSEMBLE} --dir out"));
    hosts.run("echo", 0, "party new echo --address 127.0.0.1:1 --dir etc --first-client-only");
    let join = "party join ../mail/out/cluster.toml --replica 4 --dir etc";
    let output = hosts.run("echo", 0, join);
    let (shown, _) = output.split_once("Wrote the configuration").expect("it has joined");
    assert!(shown.contains("dune: replica 3 at") && shown.contains("\"dune/\""), "{shown}");
}
