//! Configuration files: loading must not panic, and a valid file must describe a valid cluster.
//!
//! The first byte chooses the kind of file.

#![no_main]

use libfuzzer_sys::fuzz_target;
use quorate_client::internal::ClientConfig;
use quorate_config::{ClusterFile, InitOptions, Layout, init};
use quorate_node::internal::ReplicaConfig;
use std::path::Path;
use std::sync::OnceLock;
use tempfile::TempDir;

/// A valid cluster. The fuzzed file is written to its directory.
fn cluster() -> &'static (Layout, TempDir) {
    static CLUSTER: OnceLock<(Layout, TempDir)> = OnceLock::new();
    CLUSTER.get_or_init(|| {
        let root = tempfile::tempdir().expect("a directory");
        let directory = root.path().join("cluster");
        let layout = init(&InitOptions { directory, ..InitOptions::default() });
        (layout.expect("a new directory"), root)
    })
}

fuzz_target!(|data: &[u8]| {
    let Some((kind, bytes)) = data.split_first() else { return };
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    if kind % 3 == 0 {
        if let Ok(file) = ClusterFile::parse(Path::new("cluster.toml"), text) {
            assert!(file.directory().is_ok());
        }
        return;
    }
    let path = cluster().0.cluster.with_file_name("fuzzed.toml");
    let text = format!("cluster_id = \"{}\"\n{text}", cluster().0.id.0);
    std::fs::write(&path, text).expect("a writable disk");
    match kind % 3 {
        1 => {
            if let Ok(config) = ReplicaConfig::load(&path) {
                assert!(config.settings.pipeline > 0);
            }
        }
        _ => drop(ClientConfig::load(&path)),
    }
});
