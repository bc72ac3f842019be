//! Tests of writing, loading and refusing configuration files.

use crate::support::{expect_exit, quorate};
use quorate_client::internal::ClientConfig;
use quorate_config::*;
use quorate_core::types::{ClientId, ReplicaId};
use quorate_message::Parameters;
use quorate_net::{ConnectionLimits, Principal};
use quorate_node::internal::{LogSettings, ReplicaConfig, StorageSettings};
use std::fs;
use std::os::unix::fs::{PermissionsExt, chown, symlink};
use std::path::Path;
use tempfile::TempDir;

fn options(directory: &Path) -> InitOptions {
    InitOptions { directory: directory.join("cluster"), ..InitOptions::default() }
}

/// The files of `init`, which last as long as the directory.
fn new_cluster() -> (TempDir, Layout) {
    let directory = tempfile::tempdir().expect("a directory");
    let layout = init(&options(directory.path())).expect("a new cluster");
    (directory, layout)
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("our own file");
}

fn replace(path: &Path, from: &str, to: &str) {
    let text = fs::read_to_string(path).expect("a file");
    assert!(text.contains(from), "{from:?} is not in {}", path.display());
    fs::write(path, text.replacen(from, to, 1)).expect("our own file");
}

#[test]
fn files_from_init_load_with_their_keys_and_defaults() {
    let (_directory, layout) = new_cluster();
    let cluster = ClusterFile::load(&layout.cluster).expect("the file just written");
    assert_eq!(cluster.id(), layout.id);
    assert_eq!(cluster.parameters, Parameters::recommended());
    for (id, path) in (0..).map(ReplicaId).zip(&layout.replicas) {
        let config = ReplicaConfig::load(path).expect("the file just written");
        assert_eq!((config.id, config.directory.cluster()), (id, layout.id));
        assert_eq!(config.settings, quorate_replica::ReplicaSettings::default());
        assert_eq!(config.limits, ConnectionLimits::default());
        let keys = config.keys().expect("the keys just written");
        assert_eq!(
            config.directory.principal_of(&keys.identity.public()),
            Some(Principal::Replica(id))
        );
        let listen = config.listen_address().expect("an address of numbers");
        assert_eq!(listen.to_string(), cluster.replicas[usize::from(id.0)].address);
    }
    for (id, path) in (0..).map(ClientId).zip(&layout.clients) {
        let config = ClientConfig::load(path).expect("the file just written");
        assert_eq!(config.id, id);
        assert_eq!(config.settings, quorate_session::ClientSettings::default());
        config.keys().expect("the keys just written");
    }
    let mode = |path: &Path| fs::metadata(path).expect("it is there").permissions().mode() & 0o777;
    let keys = layout.directory.join("keys");
    assert_eq!(mode(&keys), 0o700);
    let files: Vec<_> = fs::read_dir(&keys).expect("a directory").collect();
    assert_eq!(files.len(), 2 * (4 + 2) + 1);
    for file in files {
        assert_eq!(mode(&file.expect("a file").path()), 0o600);
    }
}

#[test]
fn init_overwrites_no_files() {
    let directory = tempfile::tempdir().expect("a directory");
    let options = options(directory.path());
    let layout = init(&options).expect("a new cluster");
    assert!(matches!(init(&options), Err(InitError::Exists(path)) if path == layout.cluster));
    fs::remove_file(&layout.cluster).expect("our own file");
    assert!(matches!(init(&options), Err(InitError::Exists(_))), "keys are still there");
    assert!(!layout.cluster.exists(), "and nothing was written");
}

#[test]
fn init_refuses_key_directory_that_others_can_access() {
    let directory = tempfile::tempdir().expect("a directory");
    let options = options(directory.path());
    let keys = options.directory.join("keys");
    fs::create_dir_all(&keys).expect("a new directory");
    set_mode(&keys, 0o755);
    assert!(matches!(init(&options), Err(InitError::Key(KeyError::NotPrivate { .. }))));
    assert_eq!(fs::read_dir(&keys).expect("a directory").count(), 0, "nothing was written");
    set_mode(&keys, 0o700);
    init(&options).expect("a new cluster");
}

#[test]
fn init_refuses_invalid_options() {
    let directory = tempfile::tempdir().expect("a directory");
    let good = options(directory.path());
    let three = InitOptions { replicas: 3, ..good.clone() };
    assert!(matches!(init(&three), Err(InitError::Config(_))));
    let high = InitOptions { ports: Ports::From(65_500), ..good.clone() };
    assert!(matches!(init(&high), Err(InitError::Ports(4))));
    let few = InitOptions { ports: Ports::Given(vec![(1, 2)]), ..good.clone() };
    assert!(matches!(init(&few), Err(InitError::Ports(4))));
    for host in ["", "a\"b", "a b", "a/b", "a\nb"] {
        let lost = InitOptions { host: host.to_string(), ..good.clone() };
        let error = init(&lost).expect_err(host);
        assert!(matches!(error, InitError::Host(_)), "{error}");
        assert!(error.to_string().contains("--host"), "{error}");
    }
    let nameless = InitOptions { name: String::new(), ..good.clone() };
    assert!(matches!(init(&nameless), Err(InitError::Config(_))));
    assert!(!good.directory.exists());
}

#[test]
fn cluster_id_covers_everything_but_the_addresses() {
    let (_directory, layout) = new_cluster();
    let cluster = ClusterFile::load(&layout.cluster).expect("the file just written");
    let changes_id = |change: fn(&mut ClusterFile)| {
        let mut other = cluster.clone();
        change(&mut other);
        other.id() != cluster.id()
    };
    assert!(!changes_id(|file| file.replicas[0].address = "elsewhere:1".into()));
    assert!(changes_id(|file| file.name += "!"));
    assert!(changes_id(|file| file.parameters.window += 1));
    assert!(changes_id(|file| {
        file.replicas.swap(0, 1);
    }));
    assert!(changes_id(|file| {
        let keys = [file.replicas[0].tls_key, file.replicas[1].tls_key];
        [file.replicas[1].tls_key, file.replicas[0].tls_key] = keys;
    }));
    assert!(changes_id(|file| file.clients.truncate(1)));
    assert!(changes_id(|file| file.clients[0].allow.clear()));
    assert!(changes_id(|file| file.clients[0].name = file.replicas[0].name.clone()));
    assert!(changes_id(|file| file.replicas[0].name = file.clients[0].name.clone()));
    assert!(changes_id(|file| file.admins.names.0[0] = file.clients[0].name.clone()));
}

#[test]
fn invalid_cluster_file_is_refused_with_an_explanation() {
    let (_directory, layout) = new_cluster();
    let text = fs::read_to_string(&layout.cluster).expect("a file");
    let cluster = ClusterFile::load(&layout.cluster).expect("the file just written");
    let key = |id: usize| cluster.replicas[id].key.to_string();
    let tls_key = |id: usize| cluster.replicas[id].tls_key.to_string();
    let mistakes = [
        ("window = 512", "windows = 512".to_string(), "line 23: unknown parameter"),
        ("window = 512", "window = 100".into(), "two checkpoint intervals"),
        ("window = 512", "window = -1".into(), "line 23: window must be a number"),
        ("\"10s\"", "\"soon\"".into(), "must be a duration"),
        ("\"10s\"", "\"99 years\"".into(), "at most a year"),
        ("\"10s\"", "\"0s\"".into(), "the time tolerance must be at least 100 ms"),
        ("id = 1\n", "id = 2\n".into(), "found replica 2 instead of replica 1"),
        ("127.0.0.1:7100", "127.0.0.1".into(), "is not an address"),
        ("127.0.0.1:7100", "127.0.0.1:0".into(), "is not an address"),
        ("127.0.0.1:7100", "a host:7100".into(), "is not an address"),
        ("127.0.0.1:7100", "node.example:99:7100".into(), "is not an address"),
        ("127.0.0.1:7100", "127.0.0.1:7101".into(), "replicas 0 and 1 have the same address"),
        ("127.0.0.1:7100", "[::1%\\u001b]:7100".into(), "is not an address"),
        ("\"replica-1\"", "\"replica-0\"".into(), "the name replica-0 is listed twice"),
        ("\"client-1\"", "\"client-0\"".into(), "the name client-0 is listed twice"),
        ("\"admin-0\"", "\"Admin\"".into(), "is not a valid name"),
        ("\"rw:\"", "\"rw:\\n\"".into(), "is not a right"),
        (&key(0), "abc".into(), "64 hexadecimal digits"),
        (&key(0), "é".repeat(32), "64 hexadecimal digits"),
        (&key(0), "00".repeat(32), "small order"),
        (&tls_key(0), "00".repeat(32), "small order"),
        (&key(0), key(1), "listed twice"),
        (&tls_key(0), tls_key(1), "listed twice"),
        (&tls_key(0), key(0), "different from its signing key"),
        ("name = \"demo\"", format!("name = \"{}\"", "x".repeat(300)), "1 to 256 bytes"),
    ];
    for (from, to, complaint) in mistakes {
        let other = text.replacen(from, &to, 1);
        assert_ne!(other, text, "{from:?} is not in the file");
        let error = ClusterFile::parse(&layout.cluster, &other).expect_err(complaint);
        assert!(error.to_string().contains(complaint), "{complaint:?} is not in: {error}");
    }
}

#[test]
fn invalid_replica_or_client_file_is_refused_with_an_explanation() {
    let (_directory, layout) = new_cluster();
    let mistakes = [
        ("id = 0", "id = 4", "replica 4 is not in"),
        ("\"cluster.toml\"", "\"nowhere.toml\"", "cannot read"),
        ("[settings]", "[settings]\nview_change_timeout = \"0s\"", "greater than 0"),
        ("[settings]", "[settings]\nmax_view_change_timeout = \"1ms\"", "must not be less"),
        ("[settings]", "[settings]\nview_chnage_timeout = \"1s\"", "unknown field"),
        ("[limits]", "[limits]\nmax_client_connections = 0", "greater than 0"),
        ("[limits]", "[limits]\nmax_connections_per_client = 0", "greater than 0"),
        ("[limits]", "[limits]\nmax_client_connections_per_second = 0", "greater than 0"),
        ("[settings]", "[settings]\nterm = \"0s\"", "greater than 0"),
        ("[storage]", "[testing]\nsegment_bytes = 1", "from 65536"),
        ("[storage]", "[addresses]\ncora = \"host:1\"", "is not a replica's id"),
        ("[storage]", "[addresses]\n2 = \"host\"", "is not an address"),
        ("# format = \"text\"", "format = \"prose\"", "unknown variant"),
    ];
    let path = &layout.replicas[0];
    let text = fs::read_to_string(path).expect("a file");
    for (from, to, complaint) in mistakes {
        assert!(text.contains(from), "{from:?}");
        fs::write(path, text.replacen(from, to, 1)).expect("our own file");
        let error = ReplicaConfig::load(path).expect_err(complaint);
        assert!(error.to_string().contains(complaint), "{complaint:?} is not in: {error}");
    }
    let path = &layout.clients[0];
    replace(path, "[settings]", "[settings]\nretry_interval = \"0s\"");
    let error = ClientConfig::load(path).expect_err("no time may be 0").to_string();
    assert!(error.contains("settings.retry_interval must be greater than 0"), "{error}");
}

/// The log filter would take an unknown word for the name of a module, and log nothing.
#[test]
fn unknown_log_level_is_refused() {
    let (_directory, layout) = new_cluster();
    let path = &layout.replicas[0];
    let text = fs::read_to_string(path).expect("a file");
    let with = |level: &str| {
        let level = format!("level = {level:?}");
        fs::write(path, text.replace("# level = \"info\"", &level)).expect("our own file");
        ReplicaConfig::load(path)
    };
    for level in ["loud", "a=b=c", "", "info,loud", "quorate=loud", "inf"] {
        let error = with(level).expect_err(level).to_string();
        assert!(error.contains("write error, warn, info, debug or trace"), "{error}");
    }
    for level in ["info", "WARN", "off", "info,quorate_net=debug", "quorate=trace,error"] {
        with(level).expect(level);
    }
}

#[test]
fn data_directory_inside_keys_or_configuration_is_refused() {
    let (_directory, layout) = new_cluster();
    symlink("keys", layout.directory.join("link")).expect("a new link");
    let path = &layout.replicas[0];
    let text = fs::read_to_string(path).expect("a file");
    let with = |data: &str| {
        fs::write(path, text.replace("../data/replica-0", data)).expect("our own file");
        ReplicaConfig::load(path)
    };
    for data in ["", ".", "data", "../keys", "../keys/data", "../link", "../none/../keys/data"] {
        let error = with(data).expect_err(data).to_string();
        assert!(error.contains("set `data` to a separate directory"), "{error}");
    }
    for data in ["../data", "../data/../elsewhere", "../keys-not", "/nowhere/data"] {
        with(data).expect(data);
    }
}

#[test]
fn admin_address_that_overlaps_the_listen_address_is_refused() {
    let (_directory, layout) = new_cluster();
    let path = &layout.replicas[0];
    let text = fs::read_to_string(path).expect("a file");
    let with = |listen: &str, admin: &str| {
        let text = text.replace("# listen = \"0.0.0.0:7100\"", &format!("listen = {listen:?}"));
        fs::write(path, text.replace("127.0.0.1:7200", admin)).expect("our own file");
        ReplicaConfig::load(path).expect("the file is valid").listen_address()
    };
    for listen in ["127.0.0.1:7100", "0.0.0.0:7100", "[::]:7100"] {
        let error = with(listen, "127.0.0.1:7100").expect_err(listen).to_string();
        assert!(error.contains("give `admin` another port"), "{error}");
        with(listen, "127.0.0.1:7101").expect(listen);
    }
    with("127.0.0.1:7100", "127.0.0.2:7100").expect("two addresses of one machine");
}

#[test]
fn commented_settings_are_valid_and_show_the_defaults() {
    let (_directory, layout) = new_cluster();
    let uncomment = |path: &Path| {
        let text = fs::read_to_string(path).expect("a file");
        let lines = text.lines().map(|line| match line.strip_prefix("# ") {
            Some(rest) if is_entry(rest) => rest,
            _ => line,
        });
        let text: Vec<&str> = lines.collect();
        fs::write(path, text.join("\n")).expect("our own file");
    };
    let replica = &layout.replicas[0];
    let client = &layout.clients[0];
    uncomment(replica);
    uncomment(client);
    let config = ReplicaConfig::load(replica).expect("all entries are known");
    // The default of the ceiling depends on the size of the cluster, and the file shows it for four.
    let max_view_change_timeout = Some(quorate_core::types::Span::seconds(3));
    let defaults =
        quorate_replica::ReplicaSettings { max_view_change_timeout, ..Default::default() };
    assert_eq!(config.settings, defaults);
    assert_eq!(config.limits, ConnectionLimits::default());
    assert_eq!(config.storage, StorageSettings::default());
    assert_eq!(config.log, LogSettings::default());
    assert_eq!(config.listen.as_deref(), Some("0.0.0.0:7100"));
    assert!(config.admin_allowed_hosts.is_empty());
    let text = fs::read_to_string(replica).expect("a file");
    assert_eq!(text.lines().filter(|line| is_entry(line)).count(), 10 + 2 + 6 + 3 + 1);
    let config = ClientConfig::load(client).expect("all entries are known");
    assert_eq!(config.settings, quorate_session::ClientSettings::default());
    let text = fs::read_to_string(client).expect("a file");
    assert_eq!(text.lines().filter(|line| is_entry(line)).count(), 6 + 3);
}

/// Whether a line has the form `name = value`.
fn is_entry(line: &str) -> bool {
    let name = line.split_once(" = ").map(|(name, _)| name);
    name.is_some_and(|name| name.chars().all(|c| c.is_ascii_lowercase() || c == '_'))
}

#[test]
fn examples_equal_the_output_of_init() {
    let examples = Path::new(env!("CARGO_MANIFEST_DIR")).join("config/examples");
    let text = fs::read_to_string(examples.join("cluster.toml")).expect("an example");
    let cluster = ClusterFile::load(&examples.join("cluster.toml")).expect("a good example");
    assert_eq!(text, template::cluster(&cluster));
    ReplicaConfig::load(&examples.join("replica-0.toml")).expect("a good example");
    ClientConfig::load(&examples.join("client-0.toml")).expect("a good example");
}

/// An operator may start from the examples and replace their public keys by own ones.
#[test]
fn examples_load_with_new_keys() {
    let examples = Path::new(env!("CARGO_MANIFEST_DIR")).join("config/examples");
    let directory = tempfile::tempdir().expect("a directory");
    let mut text = fs::read_to_string(examples.join("cluster.toml")).expect("an example");
    let cluster = ClusterFile::load(&examples.join("cluster.toml")).expect("a good example");
    let config = directory.path().join("config");
    fs::create_dir(&config).expect("a directory");
    keys::create_directory(&directory.path().join("keys")).expect("a directory");
    let replicas = cluster.replicas.iter().map(|replica| (replica.key, replica.tls_key));
    let clients = cluster.clients.iter().map(|client| (client.key, client.tls_key));
    let named = (0..)
        .map(|id| format!("replica-{id}"))
        .zip(replicas)
        .chain((0..).map(|id| format!("client-{id}")).zip(clients));
    for (stem, (key, tls_key)) in named {
        for (listed, name) in [(key, format!("{stem}.key")), (tls_key, format!("{stem}-tls.key"))] {
            let own = keys::generate().expect("randomness");
            keys::store(&directory.path().join("keys").join(name), &own).expect("a new file");
            text = text.replace(&listed.to_string(), &own.public().to_string());
        }
    }
    fs::write(config.join("cluster.toml"), text).expect("a new file");
    let own = ClusterFile::load(&config.join("cluster.toml")).expect("a valid file");
    for name in ["replica-0.toml", "client-0.toml"] {
        fs::copy(examples.join(name), config.join(name)).expect("a new file");
        replace(&config.join(name), &cluster.id().0.to_string(), &own.id().0.to_string());
    }
    let replica = ReplicaConfig::load(&config.join("replica-0.toml")).expect("a valid file");
    replica.keys().expect("the keys match");
    let client = ClientConfig::load(&config.join("client-0.toml")).expect("a valid file");
    client.keys().expect("the keys match");
}

#[test]
#[ignore = "needs root, to give a directory to another user"]
fn keys_of_another_user_are_refused() {
    let (_directory, layout) = new_cluster();
    chown(layout.directory.join("keys"), Some(65_534), None).expect("the test runs as root");
    let keys = ReplicaConfig::load(&layout.replicas[0]).expect("a good file").keys();
    assert!(matches!(keys, Err(KeyError::OtherOwner { owner: 65_534, .. })));
}

#[test]
fn keys_that_others_can_access_are_refused() {
    let (directory, layout) = new_cluster();
    let keys = layout.directory.join("keys");
    let key = keys.join("replica-0-tls.key");
    let loaded = || ReplicaConfig::load(&layout.replicas[0]).expect("a good file").keys();
    loaded().expect("good keys");

    for mode in [0o640, 0o604, 0o620, 0o610] {
        set_mode(&key, mode);
        assert!(matches!(loaded(), Err(KeyError::NotPrivate { mode: found, .. }) if found == mode));
    }
    set_mode(&key, 0o400);
    loaded().expect("write permission is not needed");
    for mode in [0o777, 0o755, 0o750, 0o701, 0o1777] {
        set_mode(&keys, mode);
        let error = loaded().expect_err("an open directory");
        assert!(matches!(error, KeyError::NotPrivate { path, .. } if path.ends_with("keys")));
    }
    set_mode(&keys, 0o700);
    let moved = layout.directory.join("moved");
    fs::rename(&keys, &moved).expect("our own directory");
    symlink(&moved, &keys).expect("a new link");
    assert!(matches!(loaded(), Err(KeyError::WrongType { needed: "a directory", .. })));
    fs::remove_file(&keys).expect("our own link");
    fs::rename(&moved, &keys).expect("our own directory");
    loaded().expect("as it was");

    let elsewhere = directory.path().join("elsewhere.key");
    fs::rename(&key, &elsewhere).expect("our own file");
    assert!(matches!(loaded(), Err(KeyError::Read { .. })));
    symlink(&elsewhere, &key).expect("a new link");
    assert!(matches!(loaded(), Err(KeyError::WrongType { .. })));
    fs::remove_file(&key).expect("our own link");
    fs::create_dir(&key).expect("a new directory");
    assert!(matches!(loaded(), Err(KeyError::WrongType { .. })));
    fs::remove_dir(&key).expect("our own directory");

    // The configuration can switch the check off.
    symlink(&elsewhere, &key).expect("a new link");
    set_mode(&elsewhere, 0o644);
    set_mode(&keys, 0o755);
    replace(
        &layout.replicas[0],
        "# insecure_key_permissions = false",
        "insecure_key_permissions = true",
    );
    loaded().expect("permissions are not checked");
}

#[test]
fn pipes_devices_and_directories_are_refused_at_once() {
    let (directory, layout) = new_cluster();
    let pipe = directory.path().join("pipe");
    assert!(
        std::process::Command::new("mkfifo").arg(&pipe).status().expect("mkfifo runs").success()
    );
    for path in [&pipe, Path::new("/dev/zero"), directory.path()] {
        let error = ClusterFile::load(path).expect_err("not a regular file").to_string();
        assert!(error.contains("it is not a regular file"), "{error}");
    }
    let key = layout.directory.join("keys/replica-0.key");
    fs::remove_file(&key).expect("our own file");
    fs::rename(&pipe, &key).expect("our own pipe");
    for skip_permission_check in [false, true] {
        assert!(matches!(keys::load(&key, skip_permission_check), Err(KeyError::WrongType { .. })));
    }
    let link = layout.directory.join("keys/link");
    symlink(&key, &link).expect("a new link");
    assert!(matches!(keys::load(&link, true), Err(KeyError::WrongType { .. })));
}

#[test]
fn keys_that_differ_from_the_cluster_file_are_refused() {
    let (_directory, layout) = new_cluster();
    let keys = layout.directory.join("keys");
    let swap = |first: &str, second: &str| {
        let first = keys.join(first);
        let second = keys.join(second);
        let aside = keys.join("aside");
        fs::rename(&first, &aside).expect("our own file");
        fs::rename(&second, &first).expect("our own file");
        fs::rename(&aside, &second).expect("our own file");
    };
    let loaded = || ReplicaConfig::load(&layout.replicas[0]).expect("a good file").keys();
    for (first, second) in [
        ("replica-0.key", "replica-1.key"),
        ("replica-0-tls.key", "replica-1-tls.key"),
        ("replica-0.key", "replica-0-tls.key"),
    ] {
        swap(first, second);
        let error = loaded().expect_err("another key");
        assert!(matches!(error, KeyError::WrongKey { .. }), "{error}");
        swap(first, second);
    }
    loaded().expect("as they were");
    for garbage in ["", "no key", "-----BEGIN PRIVATE KEY-----\nMC4C\n-----END PRIVATE KEY-----\n"]
    {
        fs::write(keys.join("replica-0.key"), garbage).expect("our own file");
        assert!(matches!(loaded(), Err(KeyError::NotAKey(_))), "{garbage:?}");
    }
    fs::write(keys.join("replica-0.key"), [0xff; 5000]).expect("our own file");
    assert!(matches!(loaded(), Err(KeyError::NotAKey(_))));
}

#[test]
fn detects_the_kind_of_each_file() {
    let (directory, layout) = new_cluster();
    let check =
        |code, file: &Path| expect_exit(&layout, code, &format!("config check {}", file.display()));
    assert!(check(0, &layout.cluster).contains("4 replicas"));
    assert!(check(0, &layout.replicas[3]).contains("listens at"));
    assert!(check(0, &layout.clients[1]).contains("client 1 of cluster"));
    check(7, &layout.directory);
    let nothing = directory.path().join("nothing.toml");
    fs::write(&nothing, "").expect("a new file");
    let output = quorate().args(["config", "check"]).arg(&nothing).output().expect("it starts");
    assert!(String::from_utf8_lossy(&output.stdout).contains("is invalid"), "{output:?}");
}

#[test]
fn file_of_another_kind_or_with_a_misspelled_setting_is_explained_in_one_line() {
    let (_directory, layout) = new_cluster();
    let error = ClientConfig::load(&layout.replicas[0]).expect_err("a replica's file").to_string();
    let complaint = "is the file of a replica, but the file of a client is needed";
    assert!(error.contains(complaint), "{error}");
    let error = ReplicaConfig::load(&layout.cluster).expect_err("a cluster's file");
    assert!(error.to_string().contains("is the file of a cluster"), "{error}");
    let text = fs::read_to_string(&layout.clients[0]).expect("it is there");
    let lines = text.lines().count();
    fs::write(&layout.clients[0], text + "\ntimeuot = \"1s\"\n").expect("our own file");
    let error = ClientConfig::load(&layout.clients[0]).expect_err("misspelled").to_string();
    let complaint = format!("is invalid at line {}: unknown field `timeuot`", lines + 2);
    assert!(error.contains(&complaint) && !error.contains('\n'), "{error}");
}
