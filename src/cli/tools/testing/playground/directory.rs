//! The directory of a demo, with a new cluster in it.
//!
//! An earlier demo may have left its cluster beyond repair, so no cluster is used twice. A lock
//! file marks the directory as a demo's, whose cluster may be deleted, and keeps a second demo out.

use super::{DemoError, DemoOptions, Purpose};
use quorate_config::paths::{CONFIG, KEYS};
use quorate_config::{AccessGrant, ClusterFile, InitOptions, Layout, Ports, TRIAL_PARTIES, ports};
use quorate_core::name::Name;
use quorate_testkit::Network;
use quorate_testkit::internal::{RELAYED, default_parameters, write_files};
use std::fs::{self, File, Permissions, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tempfile::TempDir;

const DEFAULT: &str = "quorate-demo";

const TEMPORARY_PREFIX: &str = "quorate-dev-";

/// Marks a temporary directory, once it is locked. It holds the directory's name, so that a copy is
/// not marked.
const TEMPORARY_MARK: &str = "temporary";

/// Highest suffix of a default directory.
const MAX_SUFFIX: u32 = 32;

const LOCK_FILE: &str = "demo.lock";

/// Who uses the cluster.
#[derive(Clone, Copy)]
pub(super) enum DemoClient {
    /// The user's commands and the default gateway, which have all rights. This is acme in the
    /// demo, and `client-0` in tests.
    User,
    /// The own client of the party with this number.
    Party(usize),
}

impl DemoClient {
    pub(super) const DEPLOYER: DemoClient = DemoClient::Party(1);
    pub(super) const LOAD: DemoClient = DemoClient::Party(2);
}

pub(super) struct DemoDirectory {
    /// All paths are absolute.
    pub(super) layout: Layout,
    /// The console's client bypasses the network, so that it sees both sides of a partition.
    pub(super) console_client: PathBuf,
    pub(super) file: ClusterFile,
    pub(super) network: Arc<Network>,
    pub(super) purpose: Purpose,
    _temporary: Option<TempDir>,
    _lock: File,
}

impl DemoDirectory {
    pub(super) fn create(asked: &DemoOptions) -> Result<DemoDirectory, DemoError> {
        let &DemoOptions { purpose, replicas, .. } = asked;
        let wanted = asked.directory.as_deref();
        let is_temporary = purpose != Purpose::Demo && wanted.is_none();
        let temporary = is_temporary.then(create_temporary).transpose()?;
        let (directory, lock) = choose(wanted.or(temporary.as_ref().map(TempDir::path)))?;
        if is_temporary {
            let name = directory.file_name().unwrap_or_default().to_string_lossy();
            write(&directory.join(TEMPORARY_MARK), &name)?;
        }
        let options = InitOptions {
            directory,
            replicas,
            clients: 1,
            ports: Ports::Given(ports::free(replicas.into())),
            parameters: default_parameters(),
            ..InitOptions::default()
        };
        let mut options = options.with_trial_parties()?;
        match purpose {
            // The user plays the first party, and should be able to try any key.
            Purpose::Demo => {
                options.parties[0].1 = vec![AccessGrant::everything()];
                options.parameters.history_bytes = 16 << 20;
            }
            // Tests may check what a party must not do, so the clients with all rights belong to
            // none of them.
            Purpose::Tests { clients } => options.clients = clients,
        }
        let mut layout = write_files(options, &asked.settings)?;
        let file = ClusterFile::load(&layout.cluster)?;
        let direct_clients = layout.clients.clone();
        let console_client = direct_clients.last().expect("each party has a client").clone();
        let network = Arc::new(Network::interpose(&mut layout)?);
        if purpose == Purpose::Demo {
            // The user's commands should name the real addresses.
            layout.clients = direct_clients;
        }
        Ok(DemoDirectory {
            layout,
            console_client,
            file,
            network,
            purpose,
            _temporary: temporary,
            _lock: lock,
        })
    }

    /// The parties, in the order of their replicas.
    pub(super) fn parties(&self) -> Vec<Name> {
        self.file.replicas.iter().map(|replica| replica.name.clone()).collect()
    }

    pub(super) fn client(&self, client: DemoClient) -> &Path {
        let first_party = self.layout.clients.len() - self.layout.admins.len();
        match client {
            DemoClient::User if self.purpose == Purpose::Demo => &self.layout.clients[first_party],
            DemoClient::User => &self.layout.clients[0],
            DemoClient::Party(number) => &self.layout.clients[first_party + number],
        }
    }
}

/// Finds a replica by its ID, or by the name of its party, in a cluster of this size.
pub fn find_replica(name: &str, replicas: u16) -> Result<u16, DemoError> {
    let parties = (0..replicas).zip(TRIAL_PARTIES);
    let found = parties.clone().find(|(id, party)| *party == name || id.to_string() == name);
    found.map(|(id, _)| id).ok_or_else(|| DemoError::NoSuchReplica {
        name: name.to_owned(),
        parties: parties.map(|(_, party)| party.to_owned()).collect(),
    })
}

/// Creates a private directory, and deletes those that killed processes of this user have left.
fn create_temporary() -> Result<TempDir, DemoError> {
    let parent = std::env::temp_dir();
    for entry in fs::read_dir(&parent).into_iter().flatten().flatten() {
        let is_ours = entry.file_name().to_string_lossy().starts_with(TEMPORARY_PREFIX)
            && entry.metadata().is_ok_and(|metadata| {
                metadata.is_dir() && metadata.uid() == rustix::process::geteuid().as_raw()
            });
        if is_ours
            && fs::read_to_string(entry.path().join(TEMPORARY_MARK))
                .is_ok_and(|name| entry.file_name() == *name)
            && let Ok(lock) = File::open(entry.path().join(LOCK_FILE))
            && lock.try_lock().is_ok()
        {
            // Another process may be deleting this directory, too.
            let _ = fs::remove_dir_all(entry.path());
        }
    }
    let mut builder = tempfile::Builder::new();
    builder.prefix(TEMPORARY_PREFIX).permissions(Permissions::from_mode(0o700));
    builder.tempdir().map_err(|error| DemoError::Prepare(parent, error))
}

/// Claims the wanted directory, or the first default one that is free.
fn choose(wanted: Option<&Path>) -> Result<(PathBuf, File), DemoError> {
    let mut directory = wanted.unwrap_or(Path::new(DEFAULT)).to_path_buf();
    let mut suffixes = (2..=MAX_SUFFIX).filter(|_| wanted.is_none());
    loop {
        match (claim(&directory), suffixes.next()) {
            (Err(DemoError::DirectoryInUse(_) | DemoError::OtherFiles(_)), Some(suffix)) => {
                directory = format!("{DEFAULT}-{suffix}").into();
            }
            (result, _) => return result,
        }
    }
}

/// Locks a directory, and deletes the cluster of an earlier demo. Returns the absolute path.
fn claim(directory: &Path) -> Result<(PathBuf, File), DemoError> {
    let failed = |error: io::Error| DemoError::Prepare(directory.to_owned(), error);
    fs::create_dir_all(directory).map_err(failed)?;
    let is_empty = fs::read_dir(directory).map_err(failed)?.next().is_none();
    let lock_file = directory.join(LOCK_FILE);
    if !is_empty && !lock_file.exists() {
        return Err(DemoError::OtherFiles(directory.to_owned()));
    }
    let lock = File::options().append(true).create(true).open(lock_file).map_err(failed)?;
    lock.try_lock().map_err(|error| match error {
        TryLockError::WouldBlock => DemoError::DirectoryInUse(directory.to_owned()),
        TryLockError::Error(error) => failed(error),
    })?;
    for part in [CONFIG, KEYS, RELAYED, "data", "logs"] {
        remove_directory(&directory.join(part)).map_err(failed)?;
    }
    match fs::remove_file(directory.join(TEMPORARY_MARK)) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(failed(error)),
        _ => Ok((directory.canonicalize().map_err(failed)?, lock)),
    }
}

/// Deletes a directory, if it exists.
pub(super) fn remove_directory(path: &Path) -> io::Result<()> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

fn write(path: &Path, text: &str) -> Result<(), DemoError> {
    fs::write(path, text).map_err(|error| DemoError::Write(path.to_owned(), error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_cluster_of_a_stopped_demo_is_deleted() {
        let temporary = tempfile::tempdir().expect("a directory");
        let root = temporary.path();
        let demo = temporary.path().join("demo");
        let (_, lock) = claim(&demo).expect("a new directory");
        for directory in [root, &demo] {
            fs::create_dir(directory.join("data")).expect("a writable disk");
        }
        assert!(matches!(claim(root), Err(DemoError::OtherFiles(_))));
        assert!(matches!(claim(&demo), Err(DemoError::DirectoryInUse(_))));
        assert!(root.join("data").exists() && demo.join("data").exists());
        lock.unlock().expect("a lock");
        claim(&demo).expect("the demo has stopped");
        assert!(!demo.join("data").exists());
    }
}
