//! An admin key: a private key in a file, or one that only `ssh-agent` can use.

use super::RefusedError;
use super::ssh::{self, Agent, PublicKeyError};
use quorate_config::{KeyError, keys, regular};
use quorate_core::crypto::{Check, Ed25519, PublicKey, Scheme, SecretKey, Signature, Signer};
use quorate_core::name::Name;
use quorate_message::Admins;
use std::io;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

/// Maximum bytes of a file with an OpenSSH public key.
const MAX_FILE_BYTES: u64 = 16 << 10;

#[derive(Debug, thiserror::Error)]
pub enum AdminKeyError {
    #[error(transparent)]
    File(#[from] KeyError),
    #[error(
        "{0} is an OpenSSH private key, which Quorate does not read: add it to your agent with 'ssh-add', \
         and pass its .pub file"
    )]
    SshPrivate(PathBuf),
    #[error("{0} is no OpenSSH public key: pass the .pub file, or a line from 'ssh-add -L'")]
    NotPublic(PathBuf),
    #[error(
        "{path} has a key of type {algorithm}, but an admin key must be ssh-ed25519: create one with \
         'ssh-keygen -t ed25519', or on a PIV or OpenPGP token. FIDO keys sign other bytes"
    )]
    Algorithm { path: PathBuf, algorithm: String },
    #[error(
        "{0} is a public key, but SSH_AUTH_SOCK is not set: start ssh-agent, and add the private key with 'ssh-add'"
    )]
    NoAgent(PathBuf),
    #[error(
        "cannot talk to the ssh-agent at {socket} ({reason}): start it, or correct SSH_AUTH_SOCK"
    )]
    Unreachable { socket: PathBuf, reason: String },
    #[error("ssh-agent does not have the key of {0}: add it with 'ssh-add', or plug in its token")]
    NotLoaded(PathBuf),
    #[error(
        "nothing was signed, because ssh-agent refused to use the key of {0}: confirm its prompt, or touch the token"
    )]
    Declined(PathBuf),
}

/// An admin key, with its path for messages.
pub struct AdminKey {
    path: PathBuf,
    holder: Holder,
}

enum Holder {
    File(Box<SecretKey>),
    Agent(PublicKey),
}

impl AdminKey {
    /// Loads a private key, or the OpenSSH public key of one that the agent has.
    pub fn load(path: &Path) -> Result<AdminKey, AdminKeyError> {
        let bytes = regular::read(path, MAX_FILE_BYTES).unwrap_or_default();
        if bytes.starts_with(b"-----BEGIN OPENSSH") {
            return Err(AdminKeyError::SshPrivate(path.into()));
        }
        if [&b"ssh-"[..], b"sk-", b"ecdsa-"].iter().any(|kind| bytes.starts_with(kind)) {
            return AdminKey::in_agent(path);
        }
        let holder = Holder::File(Box::new(keys::load(path, false)?));
        Ok(AdminKey { path: path.into(), holder })
    }

    /// Loads an OpenSSH public key.
    pub fn in_agent(path: &Path) -> Result<AdminKey, AdminKeyError> {
        let bytes = regular::read(path, MAX_FILE_BYTES)
            .map_err(|error| KeyError::Read { path: path.into(), error })?;
        let key = ssh::parse_public_key(&bytes).map_err(|error| match error {
            PublicKeyError::Malformed => AdminKeyError::NotPublic(path.into()),
            PublicKeyError::Algorithm(algorithm) => {
                AdminKeyError::Algorithm { path: path.into(), algorithm }
            }
        })?;
        Ok(AdminKey { path: path.into(), holder: Holder::Agent(key) })
    }

    pub fn public(&self) -> PublicKey {
        match &self.holder {
            Holder::File(secret) => secret.public(),
            Holder::Agent(key) => *key,
        }
    }

    pub(super) fn name_in<'a>(&self, admins: &'a Admins) -> Result<&'a Name, RefusedError> {
        let found = admins.iter().find(|(_, key)| **key == self.public());
        found.map(|(name, _)| name).ok_or_else(|| RefusedError::UnknownKey(self.path.clone()))
    }

    /// Builds a signed value. With an agent, this may wait for a person.
    pub fn sign<T>(&self, build: impl FnOnce(&dyn Signer) -> T) -> Result<T, AdminKeyError> {
        let key = match &self.holder {
            Holder::File(secret) => return Ok(build(&**secret)),
            Holder::Agent(key) => *key,
        };
        let signer = AgentSigner { path: &self.path, key, error: OnceLock::new() };
        let signed = build(&signer);
        signer.error.into_inner().map_or(Ok(signed), Err)
    }
}

/// A [`Signer`] cannot fail, so this one keeps the error for the caller, who drops what was built.
struct AgentSigner<'a> {
    path: &'a Path,
    key: PublicKey,
    error: OnceLock<AdminKeyError>,
}

impl AgentSigner<'_> {
    fn ask(&self, statement: &[u8]) -> Result<Signature, AdminKeyError> {
        let socket = std::env::var_os("SSH_AUTH_SOCK").filter(|socket| !socket.is_empty());
        let socket = PathBuf::from(socket.ok_or_else(|| AdminKeyError::NoAgent(self.path.into()))?);
        let unreachable = |error: io::Error| AdminKeyError::Unreachable {
            socket: socket.clone(),
            reason: error.to_string(),
        };
        let mut agent = Agent(UnixStream::connect(&socket).map_err(unreachable)?);
        if !agent.has_key(self.key).map_err(unreachable)? {
            return Err(AdminKeyError::NotLoaded(self.path.into()));
        }
        let signature = agent.sign(self.key, statement).map_err(unreachable)?;
        let is_valid = |signature: &Signature| {
            Ed25519.verify(&Check {
                key: self.key,
                statement: statement.into(),
                signature: *signature,
            })
        };
        signature.filter(is_valid).ok_or_else(|| AdminKeyError::Declined(self.path.into()))
    }
}

impl Signer for AgentSigner<'_> {
    fn sign(&self, statement: &[u8]) -> Signature {
        self.ask(statement).unwrap_or_else(|error| {
            self.error.get_or_init(|| error);
            Signature([0; 64])
        })
    }

    fn key(&self) -> PublicKey {
        self.key
    }
}
