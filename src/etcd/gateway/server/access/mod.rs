//! Who may use a gateway.
//!
//! Whoever gets in acts with the gateway's key. The replicas decide what that key may do, so the
//! gateway has no roles: it only decides whether to let a caller in.
//!
//! | the gateway has | a caller needs | it may listen on |
//! | --- | --- | --- |
//! | nothing | nothing | a [Unix socket](super::socket), or loopback |
//! | only a certificate of its own | nothing | loopback |
//! | users | a password | a Unix socket, or loopback |
//! | a certificate and users | a password | any address |
//! | a certificate and a CA for clients | a certificate | any address |
//! | all three | a certificate and a password | any address |
//!
//! A permission belongs to a connection. When a user is removed or a certificate is revoked, the
//! gateway closes the connections that have used it. That ends every kind of call, so no method
//! needs a check of its own.
//!
//! [`crate::state_machine::access`] judges tokens and logins. This module has the files, threads and TLS.
//!
//! | file | contains |
//! | --- | --- |
//! | `tls`, `chain`, `revocation` | certificates and revocation lists |
//! | `users`, `reload` | the file of users, and following changes of all files |
//! | `login` | the hashes and timers of logins |
//! | `caller`, `read_limit` | the other end of one connection |

mod caller;
mod chain;
mod login;
mod read_limit;
mod reload;
mod revocation;
mod tls;
mod users;

pub use crate::state_machine::access::{Password, UserName, Users, UsersError};
pub(super) use caller::{Caller, Peer};
pub(super) use chain::ComplexChainError;
pub(super) use read_limit::ReadLimit;
pub use tls::TlsFiles;

use login::LoginDriver;
use reload::Reloaded;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tls::Tls;

/// How connections are protected. The gateway follows changes of all files that are named here.
#[derive(Clone)]
pub struct Security {
    tls: Option<Reloaded<Tls>>,
    passwords: Option<Passwords>,
}

#[derive(Clone)]
struct Passwords {
    users: Reloaded<Users>,
    logins: LoginDriver,
    token_lifetime: Option<Duration>,
}

/// Why a gateway cannot serve.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// The address is open to other hosts.
    #[error(
        "{0} can be reached from other hosts, and each could act with the gateway's key: listen on \
         127.0.0.1, or use TLS (--tls-cert, --tls-key) together with passwords (--users) or client \
         certificates (--tls-client-ca)"
    )]
    Exposed(SocketAddr),
    /// TLS was chosen for a Unix socket.
    #[error(
        "a Unix socket has no TLS, because its permissions protect it: remove the --tls options"
    )]
    TlsOnSocket,
    /// The address of the listener is unknown.
    #[error("cannot listen: {0}")]
    Listen(#[from] std::io::Error),
    /// A key, certificate or revocation list cannot be used.
    #[error("cannot use {} for TLS: {reason}", file.display())]
    Certificate { file: PathBuf, reason: String },
    /// The file of users or the TLS key is open to other users.
    #[error(
        "other users can read or change {0}, and could then get past the gateway's checks: run \
         'chmod 600 {0}', or 640 if the gateway reads it through its group"
    )]
    NotPrivate(PathBuf),
    /// The file of users cannot be used.
    #[error(transparent)]
    Users(#[from] UsersError),
    /// The system has refused a thread.
    #[error("cannot start the thread that reloads files ({0}): raise the limit of threads")]
    Thread(std::io::Error),
}

/// The group may read, because that is how systemd and Kubernetes hand secrets to a service.
fn require_private(file: &Path) -> Result<(), ServeError> {
    // If the file is missing, reading it gives the better error.
    if file.metadata().is_ok_and(|found| found.mode() & 0o026 != 0) {
        return Err(ServeError::NotPrivate(file.to_owned()));
    }
    Ok(())
}

impl Security {
    /// No protection: whoever can connect acts with the gateway's key.
    pub const NONE: Security = Security { tls: None, passwords: None };

    /// Requires TLS 1.2 or 1.3.
    pub fn with_tls(self, files: TlsFiles) -> Result<Security, ServeError> {
        let tls = Reloaded::start(files.paths(), move || {
            require_private(&files.key)?;
            Tls::load(&files)
        })?;
        Ok(Security { tls: Some(tls), ..self })
    }

    /// Requires the password of one of the [`Users`] in a file. Without a lifetime, a token lasts
    /// until its user is removed, or gets a new password.
    pub fn with_users(
        self,
        file: &Path,
        token_lifetime: Option<Duration>,
    ) -> Result<Security, ServeError> {
        let file = file.to_owned();
        let users = Reloaded::start(vec![file.clone()], move || {
            require_private(&file)?;
            let users = Users::read(&file)?;
            if users.names().next().is_none() {
                let file = file.display();
                tracing::warn!(
                    "nobody can log in, because {file} is empty: run 'quorate user add'"
                );
            }
            Ok(users)
        })?;
        let passwords = Passwords { users, logins: LoginDriver::default(), token_lifetime };
        Ok(Security { passwords: Some(passwords), ..self })
    }

    /// Refuses an address that would let any other host in, or expose a password on the way.
    pub fn require_for(&self, address: SocketAddr) -> Result<(), ServeError> {
        if (self.tls.is_some() && self.checks_callers()) || address.ip().is_loopback() {
            return Ok(());
        }
        Err(ServeError::Exposed(address))
    }

    /// Refuses TLS, rather than ignore that callers should have certificates.
    pub fn require_for_socket(&self) -> Result<(), ServeError> {
        if self.tls.is_some() { Err(ServeError::TlsOnSocket) } else { Ok(()) }
    }

    /// Whether a caller needs a password or a certificate.
    pub fn checks_callers(&self) -> bool {
        self.passwords.is_some()
            || self.tls.as_ref().is_some_and(|tls| tls.current().requires_certificates())
    }

    /// The scheme of the gateway's URLs.
    pub fn scheme(&self) -> &'static str {
        if self.tls.is_some() { "https" } else { "http" }
    }
}
