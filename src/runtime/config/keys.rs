//! Private keys in files, in the PKCS#8 PEM format of openssl.
//!
//! A key file is refused if another user could read or replace it. The configuration can switch
//! this check off, for files that are safe by other means.

use super::paths::paths;
use super::regular;
use quorate_core::crypto::{PublicKey, SecretKey};
use quorate_core::types::{ClientId, ReplicaId};
use quorate_net::{Directory, Identity, Principal};
use quorate_os::durable::{self, Access};
use std::fs::{self, Metadata};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

/// Maximum size of a key file, in bytes. A key has less than 200.
const MAX_BYTES: u64 = 4 << 10;

/// User id of root.
const ROOT: u32 = 0;

/// Why a private key cannot be loaded or stored.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// The file or its directory cannot be read.
    #[error(
        "cannot read the key {path} ({error}): put the key there, correct the path, or run this command as the \
         owner of the key"
    )]
    Read {
        /// Path of the file.
        path: PathBuf,
        /// The system's error.
        error: io::Error,
    },
    /// The file cannot be written.
    #[error(
        "cannot write the key {path} ({error}): choose a directory with free space where you may \
         create files"
    )]
    Write {
        /// Path of the file.
        path: PathBuf,
        /// The system's error.
        error: io::Error,
    },
    /// The key or its directory is a link, whose target may change, or has another type.
    #[error("{path} is not {needed}: put the private keys themselves there, not a link to them")]
    WrongType {
        /// Path of the file or directory.
        path: PathBuf,
        /// The type that it must have.
        needed: &'static str,
    },
    /// Other users can access the key or its directory.
    #[error(
        "other users can access {path} (mode {mode:03o}), which must be private: run 'chmod go-rwx \
         {path}', and replace all keys that they may have read"
    )]
    NotPrivate {
        /// Path of the file or directory.
        path: PathBuf,
        /// Permissions of the file or directory.
        mode: u32,
    },
    /// The key or its directory belongs to another user, who could replace the key.
    #[error(
        "{path}, which must be private, belongs to user {owner}, but this process runs as user \
         {ours}: run this command as that user"
    )]
    OtherOwner {
        /// Path of the file or directory.
        path: PathBuf,
        /// User id of the owner.
        owner: u32,
        /// User id of this process.
        ours: u32,
    },
    /// The file does not contain a key.
    #[error("{0} does not contain a private Ed25519 key in PKCS#8 PEM format: correct the path")]
    NotAKey(PathBuf),
    /// The key differs from the one in the cluster's file.
    #[error(
        "the key {path} does not belong to {principal}: its public key is {found}, but the cluster's \
         file lists {listed}; correct the path of the key or of the cluster's file"
    )]
    WrongKey {
        /// Path of the file.
        path: PathBuf,
        /// The principal that needs the key.
        principal: Principal,
        /// Public key in the cluster's file.
        listed: PublicKey,
        /// Public key of the key in the file.
        found: PublicKey,
    },
}

/// Paths of a principal's two private keys.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyFiles {
    /// Key that signs requests, or a replica's first voting key.
    pub key: PathBuf,
    /// Key for TLS.
    pub tls_key: PathBuf,
    /// Whether to skip the check that no other user has access to the files.
    pub skip_permission_check: bool,
}

/// A client's private keys.
#[derive(Debug)]
pub struct Keys {
    /// Key that signs requests.
    pub signer: SecretKey,
    /// Key for TLS.
    pub identity: Identity,
}

/// A replica's private keys.
#[derive(Debug)]
pub struct ReplicaKeys {
    /// The first voting key. The first start moves it into the data directory.
    pub first: Option<SecretKey>,
    /// The identity key, for TLS and for announcing later voting keys.
    pub identity_key: SecretKey,
    /// The same key as a TLS identity.
    pub identity: Identity,
}

impl KeyFiles {
    /// The keys of a client, in the directory of a cluster that [`super::init()`] made.
    pub fn of_client(directory: &Path, id: u32) -> KeyFiles {
        let [_, key, tls_key] = paths(directory, &format!("client-{id}"));
        KeyFiles { key, tls_key, skip_permission_check: false }
    }

    /// Loads both keys of a client. They may have changed since the cluster's file was written.
    pub fn load(&self, client: ClientId) -> Result<Keys, KeyError> {
        let principal = Principal::Client(client);
        let signer = self.load_one(&self.key, principal, None)?;
        let tls_secret = self.load_one(&self.tls_key, principal, None)?;
        Ok(Keys { signer, identity: Identity::new(principal, tls_secret) })
    }

    /// Loads the keys of a replica, and compares them with the keys in the cluster's file.
    pub fn load_replica(
        &self,
        directory: &Directory,
        replica: ReplicaId,
    ) -> Result<ReplicaKeys, KeyError> {
        let principal = Principal::Replica(replica);
        let listed = directory.genesis().replicas.get(usize::from(replica.0)).copied();
        let first = match self.load_one(&self.key, principal, listed) {
            Ok(first) => Some(first),
            Err(KeyError::Read { error, .. }) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(error),
        };
        let identity_key = self.load_one(&self.tls_key, principal, directory.key_of(replica))?;
        let identity = self.load_one(&self.tls_key, principal, directory.key_of(replica))?;
        Ok(ReplicaKeys { first, identity_key, identity: Identity::new(principal, identity) })
    }

    fn load_one(
        &self,
        path: &Path,
        principal: Principal,
        listed: Option<PublicKey>,
    ) -> Result<SecretKey, KeyError> {
        let secret = load(path, self.skip_permission_check)?;
        let found = secret.public();
        match listed {
            Some(listed) if listed != found => {
                Err(KeyError::WrongKey { path: path.to_path_buf(), principal, listed, found })
            }
            Some(_) | None => Ok(secret),
        }
    }
}

/// Loads a private key, and checks that no other user has access to the file.
pub fn load(path: &Path, skip_permission_check: bool) -> Result<SecretKey, KeyError> {
    let failed = |error| KeyError::Read { path: path.to_path_buf(), error };
    let not_a_file = || KeyError::WrongType { path: path.to_path_buf(), needed: "a regular file" };
    let named = fs::symlink_metadata(path).map_err(failed)?;
    if !(named.is_file() || (skip_permission_check && named.is_symlink())) {
        return Err(not_a_file());
    }
    // The target of a link may be no file, and the path may have been replaced meanwhile.
    let file = regular::open(path).map_err(|error| match error.kind() {
        io::ErrorKind::InvalidInput => not_a_file(),
        _ => failed(error),
    })?;
    if !skip_permission_check {
        let opened = file.metadata().map_err(failed)?;
        // The path may have become a link after the first check.
        if (named.dev(), named.ino()) != (opened.dev(), opened.ino()) {
            return Err(not_a_file());
        }
        require_private(path, &opened)?;
        require_private_parent(path)?;
    }
    let mut text = Zeroizing::new(String::with_capacity(MAX_BYTES as usize));
    match file.take(MAX_BYTES).read_to_string(&mut text) {
        Ok(_) => SecretKey::from_pem(&text).map_err(|_| KeyError::NotAKey(path.to_path_buf())),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            Err(KeyError::NotAKey(path.to_path_buf()))
        }
        Err(error) => Err(failed(error)),
    }
}

/// Checks that only this process's user has access to a key or directory. Root may own a directory.
pub fn require_private(path: &Path, found: &Metadata) -> Result<(), KeyError> {
    let owner = found.uid();
    let ours = rustix::process::geteuid().as_raw();
    if owner != ours && !(found.is_dir() && owner == ROOT) {
        return Err(KeyError::OtherOwner { path: path.to_path_buf(), owner, ours });
    }
    let mode = found.mode() & 0o777;
    if mode & 0o077 != 0 {
        return Err(KeyError::NotPrivate { path: path.to_path_buf(), mode });
    }
    Ok(())
}

/// Checks that only this process's user and root have access to the directory of a key.
fn require_private_parent(path: &Path) -> Result<(), KeyError> {
    require_private_directory(match path.parent() {
        Some(directory) if directory != Path::new("") => directory,
        _ => Path::new("."),
    })
}

/// Checks that only this process's user and root have access to a directory. Any other user could
/// replace the keys in it.
pub(super) fn require_private_directory(directory: &Path) -> Result<(), KeyError> {
    let path = || directory.to_path_buf();
    let found =
        fs::symlink_metadata(directory).map_err(|error| KeyError::Read { path: path(), error })?;
    if !found.is_dir() {
        return Err(KeyError::WrongType { path: path(), needed: "a directory" });
    }
    require_private(directory, &found)
}

/// Generates a new key.
pub fn generate() -> Result<SecretKey, getrandom::Error> {
    let mut seed = Zeroizing::new([0; 32]);
    getrandom::fill(&mut *seed)?;
    Ok(SecretKey::from_seed(&seed))
}

/// Writes a private key to a new file, to which no other user has access.
pub fn store(path: &Path, secret: &SecretKey) -> Result<(), KeyError> {
    durable::create(path, Access::Private, secret.to_pem().as_bytes())
        .map_err(|error| KeyError::Write { path: path.to_path_buf(), error })
}

/// Creates a directory for keys, to which no other user has access.
pub fn create_directory(path: &Path) -> io::Result<()> {
    durable::create_dir_all(path, Access::Private)
}
