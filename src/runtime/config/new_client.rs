//! The files of a client that joins a running cluster. They are created on the client's own host.

use super::init::write_new;
use super::paths::{CONFIG, KEYS, paths};
use super::{ClusterFile, InitError, keys, template};
use quorate_core::name::Name;
use quorate_core::types::ClientId;
use quorate_message::ClientRequest;
use quorate_os::durable::{self, Access};
use quorate_state::Owner;
use std::path::{Path, PathBuf};

/// Creates a directory with new keys and a copy of the cluster file. Returns the public request.
pub fn create(
    directory: &Path,
    name: &Name,
    owner: Owner,
    cluster: &ClusterFile,
) -> Result<ClientRequest, InitError> {
    let key = keys::generate().map_err(InitError::Randomness)?;
    let tls_key = keys::generate().map_err(InitError::Randomness)?;
    let failed = |error: std::io::Error| match error.kind() {
        std::io::ErrorKind::AlreadyExists => InitError::Exists(directory.to_path_buf()),
        _ => InitError::Write { path: directory.to_path_buf(), error },
    };
    durable::create_dir(directory, Access::Public).map_err(failed)?;
    keys::create_directory(&directory.join(KEYS)).map_err(failed)?;
    let [_, key_path, tls_key_path] = paths(directory, &name.to_string());
    keys::store(&key_path, &key)?;
    keys::store(&tls_key_path, &tls_key)?;
    write_new(&directory.join(CONFIG).join("cluster.toml"), &cluster.to_text())?;
    Ok(ClientRequest::new(name.clone(), owner, &cluster.id(), [&key, &tls_key]))
}

/// Writes the configuration of the client in a directory, once the cluster has given it a number.
/// Returns its path. An existing configuration with this number is kept.
pub fn write_config(directory: &Path, name: &Name, id: ClientId) -> Result<PathBuf, InitError> {
    let stem = name.to_string();
    let [path, key, _] = paths(directory, &stem);
    if !key.exists() {
        return Err(InitError::NoClient(directory.to_path_buf()));
    }
    let cluster = ClusterFile::load(&path.with_file_name("cluster.toml"))?.id();
    let text = template::client(cluster, id.0, &stem);
    let has_id = |text: String| text.lines().any(|line| line == format!("id = {id}"));
    match super::read(&path).map(has_id) {
        Ok(true) => {}
        Ok(false) => return Err(InitError::OtherId(path)),
        Err(_) => write_new(&path, &text)?,
    }
    Ok(path)
}
