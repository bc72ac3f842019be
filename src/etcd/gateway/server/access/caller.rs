//! The other end of one connection.

use super::{Password, Passwords, ReadLimit, Security, UserName};
use crate::server::denial::AccessError;
use crate::state_machine::access::{Attempt, Credentials, Failure, LoginOrigin, Rules, TokenError};
use http::{HeaderMap, header};
use quorate_core::crypto::ClusterId;
use quorate_core::sync::Mutex;
use quorate_net::meter::MeteredTls;
use quorate_net::strangers::Stranger;
use rustls::pki_types::{CertificateDer, UnixTime};
use std::fmt;
use std::future::pending;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};
use tokio::net::TcpStream;

/// The metadata with which clients of gRPC send their token. Others use `Authorization`.
const TOKEN: &str = "token";

/// Where a connection comes from.
#[derive(Clone, Copy)]
pub(crate) enum Peer {
    Host(SocketAddr),
    /// A local user on a Unix socket, identified by the user ID.
    LocalUser(u32),
}

impl Peer {
    fn source(self) -> LoginOrigin {
        match self {
            Peer::Host(address) => LoginOrigin::host(address.ip()),
            Peer::LocalUser(uid) => LoginOrigin::LocalUser(uid),
        }
    }
}

impl fmt::Display for Peer {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Peer::Host(address) => address.fmt(out),
            Peer::LocalUser(uid) => write!(out, "uid:{uid}"),
        }
    }
}

/// The other end of a connection.
pub(crate) struct Caller {
    pub(crate) address: Peer,
    pub(crate) read_limit: Arc<ReadLimit>,
    security: Security,
    cluster: ClusterId,
    /// The client's certificates, and when they were accepted.
    certified: OnceLock<(Vec<CertificateDer<'static>>, UnixTime)>,
    credentials: Mutex<Credentials>,
}

impl Caller {
    pub(crate) fn new(
        address: Peer,
        security: Security,
        cluster: ClusterId,
        stranger: Stranger,
    ) -> Caller {
        Caller {
            address,
            security,
            cluster,
            read_limit: Arc::new(ReadLimit::new(stranger)),
            certified: OnceLock::new(),
            credentials: Mutex::default(),
        }
    }

    pub(crate) fn scheme(&self) -> &'static str {
        match self.address {
            Peer::Host(_) => self.security.scheme(),
            Peer::LocalUser(_) => "unix",
        }
    }

    pub(crate) fn needs_tls(&self) -> bool {
        self.security.tls.is_some()
    }

    pub(crate) fn needs_password(&self) -> bool {
        self.security.passwords.is_some()
    }

    /// Performs the handshake, if the caller [needs TLS](Caller::needs_tls).
    pub(crate) async fn accept_tls(&self, stream: TcpStream) -> std::io::Result<MeteredTls> {
        let tls = self.security.tls.as_ref().expect("the caller needs TLS").current();
        let accepted = MeteredTls::accept(Arc::clone(&tls.config), stream).await;
        let stream = accepted.map_err(|(error, _)| error)?;
        if let Some(chain) = stream.session().peer_certificates() {
            self.certified.get_or_init(|| (chain.to_vec(), UnixTime::now()));
        }
        Ok(stream)
    }

    /// Notes that the connection is ready for requests.
    pub(crate) fn on_connected(&self) {
        if !self.needs_password() || self.certified.get().is_some() {
            self.read_limit.lift();
        }
    }

    /// Checks that a request has a valid token, if it needs one.
    pub(crate) fn check_token(&self, headers: &HeaderMap) -> Result<(), AccessError> {
        let Some(passwords) = &self.security.passwords else { return Ok(()) };
        let token = headers.get(TOKEN).or_else(|| headers.get(header::AUTHORIZATION));
        let token = token.ok_or(AccessError::NoToken)?.as_bytes();
        let token = token.strip_prefix(b"Bearer ").unwrap_or(token);
        let verdict =
            self.with_rules(passwords, |credentials, rules| credentials.admit(token, rules));
        match verdict {
            Ok(()) => self.read_limit.lift(),
            Err(TokenError::Expired) => self.read_limit.extend(),
            Err(TokenError::Invalid) => {}
        }
        verdict.map_err(|_| AccessError::InvalidToken)
    }

    /// Runs `judge` with the current users, which we read while holding the lock on the
    /// credentials. If a user is removed concurrently, either `judge` sees the removal, or
    /// [`Caller::revocation`] sees the user that `judge` has added and closes the connection.
    fn with_rules<T>(
        &self,
        passwords: &Passwords,
        judge: impl FnOnce(&mut Credentials, &Rules<'_>) -> T,
    ) -> T {
        let mut credentials = self.credentials.lock();
        let users = &passwords.users.current();
        let token_lifetime = passwords.token_lifetime;
        judge(&mut credentials, &Rules { cluster: self.cluster, users, token_lifetime, now: now() })
    }

    /// Exchanges a password for a token. `log` hears of each failure, even if the caller has hung
    /// up.
    pub(crate) async fn log_in(
        &self,
        name: &str,
        password: String,
        log: impl Fn(&AccessError) + Clone + Send + 'static,
    ) -> Result<String, AccessError> {
        let passwords =
            self.security.passwords.as_ref().ok_or(AccessError::NoUsers).inspect_err(&log)?;
        // A malformed name or password reveals nothing about the users, so we can refuse it without
        // the pause that slows down guessing.
        let (Ok(name), Ok(password)) = (name.parse::<UserName>(), Password::new(password)) else {
            return Err(AccessError::UnknownUser).inspect_err(&log);
        };

        let verifier = passwords.users.current().verifier(&name);
        let known_name = verifier.map(|_| name.clone());
        let deny = {
            let log = log.clone();
            move |failure| {
                let denial = match (failure, known_name) {
                    (Failure::Busy, name) => AccessError::TooManyLogins(name),
                    (Failure::Wrong, Some(name)) => AccessError::WrongPassword(name),
                    (Failure::Wrong, None) => AccessError::UnknownUser,
                };
                log(&denial);
                denial
            }
        };
        let attempt = Attempt { name: name.clone(), password: Arc::new(password), verifier };
        let source = self.credentials.lock().source(self.address.source());
        let key = passwords.logins.check(source, attempt, deny).await?;

        let token =
            self.with_rules(passwords, |credentials, rules| credentials.log_in(&name, &key, rules));
        token.inspect(|_| self.read_limit.lift()).ok_or(AccessError::UnknownUser).inspect_err(&log)
    }

    /// Waits until a password or certificate that this connection has used is no longer valid.
    pub(crate) async fn revocation(&self) -> AccessError {
        tokio::select! {
            () = self.removal_of_user() => AccessError::UserChanged,
            () = self.revocation_of_certificate() => AccessError::CertificateWithdrawn,
        }
    }

    async fn removal_of_user(&self) {
        let Some(passwords) = &self.security.passwords else { return pending().await };
        passwords.users.until(|users| self.credentials.lock().are_withdrawn(users)).await;
    }

    /// This also checks the current files, which may have changed during the handshake.
    async fn revocation_of_certificate(&self) {
        let (Some(tls), Some((chain, accepted))) = (&self.security.tls, self.certified.get())
        else {
            return pending().await;
        };
        tls.until(|tls| tls.refuses(chain, *accepted)).await;
    }
}

fn now() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}
