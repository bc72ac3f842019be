//! Runs the commands of each release.

use crate::support::{
    ReplicaProcesses, TEST_TIMEOUT, connect, pin_new_cluster, replace_in_file, within,
};
use quorate_client::{ClientBuilder, KeyValueClient};
use quorate_config::{Layout, ports};
use quorate_node::internal::ReplicaConfig;
use quorate_testkit::internal::{existing_layout, temporary_directory};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::{env, fmt, fs};
use tempfile::TempDir;
use tokio::process::Command;

#[derive(Clone, Copy, Debug)]
pub enum Release {
    Previous,
    Current,
}

impl Release {
    pub const BOTH: [Release; 2] = [Release::Previous, Release::Current];

    pub fn binary(self) -> PathBuf {
        let path = match self {
            Release::Previous => env::var("QUORATE_PREVIOUS").expect(
                "QUORATE_PREVIOUS must name a binary; `cargo xtask test releases` builds it",
            ),
            Release::Current => {
                env::var("QUORATE").unwrap_or_else(|_| env!("CARGO_BIN_EXE_quorate").into())
            }
        };
        fs::canonicalize(&path).unwrap_or_else(|error| panic!("{self} is not at {path}: {error}"))
    }

    pub fn other(self) -> Release {
        match self {
            Release::Previous => Release::Current,
            Release::Current => Release::Previous,
        }
    }
}

impl fmt::Display for Release {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Release::Previous => "the previous release",
            Release::Current => "the current release",
        })
    }
}

/// The files of a trial cluster, which all releases share.
pub struct Directory(TempDir);

impl Directory {
    pub fn new() -> Directory {
        Directory(temporary_directory().expect("a writable disk"))
    }

    pub fn path(&self) -> &Path {
        self.0.path()
    }

    /// Runs `init` or `snapshot restore` with free ports, and starts no replica. The testkit would
    /// write the files of the current release, and choose its protocol version.
    pub async fn create_cluster(&self, release: Release, line: &str) -> ReplicaProcesses {
        let free = Vec::from_iter(ports::free(8).into_iter().flat_map(<[u16; 2]>::from));
        let adjacent = free.windows(4).find(|ports| ports[0] + 3 == ports[3]).expect("free ports");
        self.run(release, &format!("{line} --dir . --base-port {}", adjacent[0])).await;
        let layout = existing_layout(self.path()).expect("valid files").expect("a cluster");
        for (config, (port, _)) in layout.replicas.iter().zip(ports::free(4)) {
            let admin = ReplicaConfig::load(config).expect("a valid configuration").admin;
            replace_in_file(config, &admin.to_string(), &format!("127.0.0.1:{port}"));
        }
        ReplicaProcesses::new(release.binary(), layout)
    }

    /// Takes over client 0 of the cluster from which this one was restored.
    pub fn adopt_client_of(&self, old: &Layout) {
        let config = "config/client-0.toml";
        for file in [config, "keys/client-0.key", "keys/client-0-tls.key"] {
            fs::copy(old.directory.join(file), self.path().join(file)).expect(file);
        }
        pin_new_cluster(&self.path().join(config), old);
    }

    /// A client in this process, which is of the current release.
    pub async fn client(&self, name: &str) -> KeyValueClient {
        let config = self.path().join(format!("config/client-{name}.toml"));
        let builder = ClientBuilder::from_file(config).expect("a valid configuration");
        connect(builder.timeout(TEST_TIMEOUT)).await
    }

    /// A command of client 0, unless the line has `--config`.
    pub fn command(&self, release: Release, line: &str) -> Command {
        let mut command = Command::new(release.binary());
        command.current_dir(self.path()).env("QUORATE_CONFIG", "config/client-0.toml");
        command.args(["-o", "json", "--timeout", &format!("{}s", TEST_TIMEOUT.as_secs())]);
        command.args(shlex::split(line).expect("balanced quotes")).kill_on_drop(true);
        command
    }

    /// Runs a command that must succeed, and returns its output.
    pub async fn run(&self, release: Release, line: &str) -> Value {
        self.expect(release, 0, line).await
    }

    pub async fn expect(&self, release: Release, code: i32, line: &str) -> Value {
        let what = format!("`quorate {line}` of {release}");
        let output = within(&what, self.command(release, line).output()).await.expect(&what);
        assert_eq!(output.status.code(), Some(code), "{what}: {output:?}");
        serde_json::from_slice(&output.stdout).expect(&what)
    }

    /// Makes a change with `--force`, because the liar may not count as available.
    pub async fn govern(&self, release: Release, change: &str) -> Value {
        let keys =
            ["acme", "bolt", "cora"].map(|name| format!("--admin-key keys/admin-{name}.key"));
        self.run(release, &format!("{change} --force {}", keys.join(" "))).await
    }
}
