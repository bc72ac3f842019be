//! What the other end of one connection has proved.

use super::login::{Attempt, Failure, Source};
use super::users::{Password, UserName, Users, Verifier};
use super::{Passwords, ReadLimit, Security, token};
use crate::denial::Denial;
use http::{HeaderMap, header};
use quorate_core::crypto::ClusterId;
use quorate_core::sync::Mutex;
use quorate_net::meter::MeteredTls;
use quorate_net::strangers::Stranger;
use rustls::pki_types::{CertificateDer, UnixTime};
use std::collections::BTreeMap;
use std::future::pending;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};
use subtle::ConstantTimeEq;
use tokio::net::TcpStream;

/// The metadata with which clients of gRPC send their token. Others use `Authorization`.
const TOKEN: &str = "token";

/// The other end of a connection.
pub(crate) struct Caller {
    pub(crate) address: SocketAddr,
    pub(crate) read_limit: Arc<ReadLimit>,
    security: Security,
    cluster: ClusterId,
    /// The client's certificates, and when they were accepted.
    certified: OnceLock<(Vec<CertificateDer<'static>>, UnixTime)>,
    tokens: Mutex<Tokens>,
}

#[derive(Default)]
struct Tokens {
    /// The last valid token. A client sends it with each call, and it is verified only once.
    latest: Option<Vec<u8>>,
    /// All users whose tokens were valid here. A proxy may bring several.
    users: BTreeMap<UserName, Verifier>,
}

impl Caller {
    pub(crate) fn new(
        address: SocketAddr,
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
            tokens: Mutex::new(Tokens::default()),
        }
    }

    pub(crate) fn scheme(&self) -> &'static str {
        self.security.scheme()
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
    pub(crate) fn check_token(&self, headers: &HeaderMap) -> Result<(), Denial> {
        let Some(passwords) = &self.security.passwords else { return Ok(()) };
        let token = headers.get(TOKEN).or_else(|| headers.get(header::AUTHORIZATION));
        let token = token.ok_or(Denial::NoToken)?.as_bytes();
        self.admit(passwords, token.strip_prefix(b"Bearer ").unwrap_or(token))
    }

    /// A token stays valid on a connection that has used it. Some clients never log in again,
    /// because etcd prolongs a token with each use.
    fn admit(&self, passwords: &Passwords, token: &[u8]) -> Result<(), Denial> {
        // The users are read under this lock. So if one is removed meanwhile, either we see that,
        // or `revocation` sees the entry that we add.
        let mut tokens = self.tokens.lock();
        if tokens.latest.as_ref().is_some_and(|latest| latest.ct_eq(token).into()) {
            return Ok(());
        }
        let users = passwords.users.current();
        let claims = token::verify(token, self.cluster, &users).ok_or(Denial::InvalidToken)?;
        // If the connection has used an earlier password of this user, it must still be closed.
        tokens.users.entry(claims.name).or_insert(claims.verifier);
        // A token from the future counts as old, or a wrong clock at its issuer would prolong it.
        let age = Duration::from_secs(now().as_secs().abs_diff(claims.issued.as_secs()));
        if passwords.token_lifetime.is_some_and(|lifetime| age > lifetime) {
            self.read_limit.extend();
            return Err(Denial::InvalidToken);
        }
        self.read_limit.lift();
        tokens.latest = Some(token.to_vec());
        Ok(())
    }

    /// Exchanges a password for a token. `log` hears of each failure, even if the caller has hung up.
    pub(crate) async fn log_in(
        &self,
        name: &str,
        password: String,
        log: impl Fn(&Denial) + Clone + Send + 'static,
    ) -> Result<String, Denial> {
        let passwords =
            self.security.passwords.as_ref().ok_or(Denial::NoUsers).inspect_err(&log)?;
        // Neither check depends on who the users are, so they need no pause.
        let (Ok(name), Ok(password)) = (name.parse::<UserName>(), Password::new(password)) else {
            return Err(Denial::UnknownUser).inspect_err(&log);
        };

        let verifier = passwords.users.current().verifier(&name);
        let known_name = verifier.map(|_| name.clone());
        let deny = {
            let log = log.clone();
            move |failure| {
                let denial = match (failure, known_name) {
                    (Failure::Busy, name) => Denial::TooManyLogins(name),
                    (Failure::Wrong, Some(name)) => Denial::WrongPassword(name),
                    (Failure::Wrong, None) => Denial::UnknownUser,
                };
                log(&denial);
                denial
            }
        };
        let attempt = Attempt { name: name.clone(), password, verifier };
        let key = passwords.logins.check(self.source(), attempt, deny).await?;

        let token = token::issue(&key, self.cluster, &name, now());
        // This fails if the user was removed while the login waited.
        self.admit(passwords, token.as_bytes())
            .map_err(|_| Denial::UnknownUser)
            .inspect_err(&log)?;
        Ok(token)
    }

    fn source(&self) -> Source {
        let user = self.tokens.lock().users.keys().next().cloned();
        user.map_or_else(|| Source::host(self.address.ip()), Source::User)
    }

    /// Waits until a password or certificate that this connection has used is no longer valid.
    pub(crate) async fn revocation(&self) -> Denial {
        tokio::select! {
            () = self.removal_of_user() => Denial::UserChanged,
            () = self.revocation_of_certificate() => Denial::CertificateWithdrawn,
        }
    }

    async fn removal_of_user(&self) {
        let Some(passwords) = &self.security.passwords else { return pending().await };
        let has_lost_user = |users: &Users| {
            let used = &self.tokens.lock().users;
            used.iter().any(|(name, verifier)| users.verifier(name) != Some(*verifier))
        };
        passwords.users.until(has_lost_user).await;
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
