//! The volume of a replica in a container.
//!
//! A first voting key beside an empty data directory means a first start (EP-2). A mounted secret
//! would bring that key back after a lost disk, and the replica could vote twice. So the key
//! arrives once, as a stream.

use crate::paths::{CONFIG, KEYS};
use crate::service::refresh_copy;
use crate::{ClusterFile, ConfigError, InstallError, base_file, keys};
use quorate_core::crypto::SecretKey;
use std::fs::{self, Permissions};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// Maximum bytes of a key.
const MAX_KEY_BYTES: u64 = 4 << 10;

/// A volume, by its mount point.
pub struct Volume<'a>(pub &'a Path);

#[derive(Debug, thiserror::Error)]
pub enum VolumeError {
    #[error(
        "cannot use {0} ({1}): check that the volume is mounted, prepared and writable for this user"
    )]
    Unusable(PathBuf, io::Error),
    #[error(transparent)]
    ClusterFile(#[from] ConfigError),
    #[error(
        "{0} has data, so this is not the replica's first start, and it takes no first key. If it \
         may recover, it gets a new voting key once a quorum of the others runs"
    )]
    HasData(PathBuf),
    #[error(
        "standard input is not a private key: send keys/replica.key, and pass -i to 'kubectl exec'"
    )]
    NotAKey,
    #[error(
        "this is not the first voting key of this replica: send its own keys/replica.key, and \
         check --founder (in the Helm chart: replica.id, and replica.address if it joins)"
    )]
    WrongKey,
    #[error(
        "this cluster was restored, so its first start needs config/base.state: send that to 'quorate \
         volume receive base-state', and then the key again"
    )]
    NoBase,
}

impl Volume<'_> {
    pub fn cluster(&self) -> PathBuf {
        self.0.join(CONFIG).join("cluster.toml")
    }

    pub fn first_key(&self) -> PathBuf {
        self.0.join(KEYS).join("replica.key")
    }

    fn data(&self) -> PathBuf {
        self.0.join("data")
    }

    pub fn has_data(&self) -> Result<bool, VolumeError> {
        match fs::read_dir(self.data()) {
            Ok(mut entries) => Ok(entries.next().is_some()),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
            Err(error) => Err(VolumeError::Unusable(self.data(), error)),
        }
    }

    /// Creates the directories, and copies the cluster file. Returns the copy, which keeps its
    /// later epochs.
    pub fn prepare(&self, source: &Path) -> Result<ClusterFile, VolumeError> {
        for directory in [self.0.join(CONFIG), self.0.join(KEYS), self.data()] {
            // Kubernetes opens a volume to the pod's group when it mounts it, which the replica
            // refuses.
            keys::create_directory(&directory)
                .and_then(|()| fs::set_permissions(&directory, Permissions::from_mode(0o700)))
                .map_err(unusable(&directory))?;
        }
        let given = ClusterFile::load(source)?;
        let path = self.cluster();
        if let Ok(copy) = ClusterFile::load(&path)
            && copy.id() != given.id()
            && (self.has_data()? || self.first_key().exists())
        {
            let error = InstallError::OtherCluster(copy.id());
            return Err(ConfigError::Copy { path, error }.into());
        }
        Ok(refresh_copy(given, &path)?)
    }

    /// Stores the first voting key of this founder, or else of a replica that joins, and returns
    /// its path.
    ///
    /// The sender deletes the key once it is accepted, so it is refused now unless the first start
    /// can succeed.
    pub fn receive_first_key(
        &self,
        input: impl Read,
        founder: Option<u16>,
    ) -> Result<PathBuf, VolumeError> {
        self.require_no_data()?;
        let text =
            io::read_to_string(input.take(MAX_KEY_BYTES)).map_err(|_| VolumeError::NotAKey)?;
        let key = SecretKey::from_pem(&text).map_err(|_| VolumeError::NotAKey)?.public();
        let ClusterFile { replicas, origin, .. } = ClusterFile::load(&self.cluster())?;
        let is_plausible = match founder {
            Some(id) => replicas.get(usize::from(id)).is_some_and(|entry| entry.key == key),
            None => !replicas.iter().any(|entry| entry.key == key || entry.tls_key == key),
        };
        if !is_plausible {
            return Err(VolumeError::WrongKey);
        }
        // A replica that joins fetches a later state.
        if founder.is_some()
            && let Some(origin) = origin
        {
            base_file::load(&self.cluster(), &origin, |_, _| ())?.ok_or(VolumeError::NoBase)?;
        }
        write_private(self.first_key(), text.as_bytes())
    }

    /// Stores the base state, and returns its path. The first key is refused until this is the
    /// state that the cluster file names.
    pub fn receive_base_state(&self, input: impl Read) -> Result<PathBuf, VolumeError> {
        self.require_no_data()?;
        write_private(base_file::path(&self.cluster()), input)
    }

    fn require_no_data(&self) -> Result<(), VolumeError> {
        if self.has_data()? { Err(VolumeError::HasData(self.data())) } else { Ok(()) }
    }
}

fn write_private(path: PathBuf, mut input: impl Read) -> Result<PathBuf, VolumeError> {
    quorate_os::durable::replace_private(&path, |out| io::copy(&mut input, out).map(drop))
        .map_err(unusable(&path))?;
    Ok(path)
}

fn unusable(path: &Path) -> impl FnOnce(io::Error) -> VolumeError {
    |error| VolumeError::Unusable(path.to_owned(), error)
}
