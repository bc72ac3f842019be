//! The places of configuration files and keys in the directory of a cluster.

use std::path::{Path, PathBuf};

/// Directory of the configuration files.
pub const CONFIG: &str = "config";

/// Directory of the private keys.
pub const KEYS: &str = "keys";

/// Paths of the configuration and the two keys of a replica or client.
pub fn paths(directory: &Path, stem: &str) -> [PathBuf; 3] {
    let keys = directory.join(KEYS);
    let config = directory.join(CONFIG).join(format!("{stem}.toml"));
    [config, keys.join(format!("{stem}.key")), keys.join(format!("{stem}-tls.key"))]
}
