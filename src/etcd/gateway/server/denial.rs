//! Why a connection or a request was turned away.
//!
//! Clients often show no more than "connection closed" or a timeout, so the gateway's log is the
//! only place with the cause. Each message ends with the fix.

use super::access::Peer;
use super::access::{ComplexChainError, UserName};
use crate::{Gateway, errors};
use quorate_net::meter::FloodError;
use rustls::{AlertDescription, CertificateError};
use std::io;
use tonic::Status;

#[derive(Debug, thiserror::Error)]
pub(crate) enum AccessError {
    #[error("the client speaks TLS, but the gateway does not: use http://, or pass --tls-cert")]
    UnexpectedTls,
    #[error("the client does not speak TLS: use https://, and give it the gateway's CA")]
    MissingTls,
    #[error("the client has no certificate: give it one from the CA in --tls-client-ca")]
    NoCertificate,
    #[error(
        "the client's certificate is not X.509 v3: issue it again with an extension, e.g. with \
         'openssl x509 -req -extfile <(echo extendedKeyUsage=clientAuth)'"
    )]
    CertificateVersion,
    #[error("the client's certificate is revoked in --tls-client-crl: issue a new one")]
    CertificateRevoked,
    #[error("{}", ComplexChainError)]
    ComplexChain,
    #[error(
        "the client's certificate is invalid ({0}): it needs a current one from the CA in \
         --tls-client-ca that allows clientAuth, and has no CA:TRUE, no unusual critical extension, \
         and no RSA key below 2048 bits"
    )]
    InvalidCertificate(CertificateError),
    #[error(
        "the client has refused the gateway's certificate ({0:?}): give it the gateway's CA, and \
         connect to a name or address that the certificate lists"
    )]
    Distrusted(AlertDescription),
    #[error(
        "the TLS handshake has failed ({0}): the client needs TLS 1.2 or 1.3 with ECDHE and AES-GCM \
         or ChaCha20, and must trust the gateway's certificate"
    )]
    Handshake(io::Error),
    #[error(
        "the client has hung up during the TLS handshake: if this repeats, check that it trusts the \
         gateway's certificate"
    )]
    HungUp,
    #[error("the client's certificate has been revoked, or its CA removed: issue a new one")]
    CertificateWithdrawn,
    #[error(
        "the client has sent a flood of TLS records with little or no data: block its address, or \
         turn off the padding of records in its TLS library"
    )]
    Flood,

    #[error("the request has no token: configure the client with a user and a password")]
    NoToken,
    #[error(
        "the token is expired or invalid, so the client must log in again: if this persists, give \
         all gateways the same file of users, and check their clocks"
    )]
    InvalidToken,
    #[error("wrong password for {0}: correct it in the client, or run 'quorate user passwd'")]
    WrongPassword(UserName),
    // The name is not logged, because it is often a password in the wrong field.
    #[error("unknown user, or no password: 'quorate user list' shows the names")]
    UnknownUser,
    #[error(
        "the client has a password, but the gateway checks none, and admits it without one: to \
         require passwords, pass --users"
    )]
    NoUsers,
    #[error("the user was removed, or has a new password: the client must log in again")]
    UserChanged,
    #[error(
        "the client has not completed its handshake or shown a token within 10 seconds, or a newer \
         connection needed its place: if it does not reconnect by itself, check the network"
    )]
    TooSlow,
    #[error("too many requests without a valid token: the client must log in first")]
    TooManyRequests,
    #[error(
        "a password for {} was not hashed, because too many others wait: block the addresses that \
         send wrong ones",
        .0.as_ref().map_or("an unknown user", UserName::as_str)
    )]
    TooManyLogins(Option<UserName>),

    #[error(
        "the client has broken the rules of HTTP ({0}): check that it is an etcd v3 client, and \
         any proxy on the way"
    )]
    Http(String),
    #[error(
        "a stream was reset with the HTTP/2 error {0}: the client must send an :authority that is \
         not empty, at most 16 KiB of valid headers, and no more streams than announced"
    )]
    StreamReset(u32),
    #[error("{0}")]
    Request(&'static str),
    #[error(
        "{0:?} does not exist: use etcd's v3 API without WebSockets, as docs/guides/gateway.md describes"
    )]
    NotFound(String),
    #[error("{0:?}: send uncompressed messages within the limits in docs/reference/limits.md")]
    Call(String),
    #[error("{path:?} is not supported; {advice}")]
    Unsupported { path: String, advice: &'static str },
}

impl AccessError {
    pub(crate) fn of_handshake(error: io::Error) -> AccessError {
        use AlertDescription::{BadCertificate, CertificateExpired, CertificateUnknown, UnknownCA};
        match error.get_ref().and_then(|inner| inner.downcast_ref()) {
            Some(rustls::Error::NoCertificatesPresented) => AccessError::NoCertificate,
            Some(rustls::Error::InvalidCertificate(problem)) => {
                AccessError::of_certificate(problem)
            }
            Some(rustls::Error::AlertReceived(
                alert @ (BadCertificate | CertificateExpired | CertificateUnknown | UnknownCA),
            )) => AccessError::Distrusted(*alert),
            Some(_) => AccessError::Handshake(error),
            None if FloodError::is_cause_of(&error) => AccessError::Flood,
            None => AccessError::HungUp,
        }
    }

    fn of_certificate(problem: &CertificateError) -> AccessError {
        match problem {
            CertificateError::Revoked => AccessError::CertificateRevoked,
            CertificateError::Other(other) if other.0.is::<ComplexChainError>() => {
                AccessError::ComplexChain
            }
            // rustls has no variant for this, and passes on the error of its parser.
            CertificateError::Other(other) if other.to_string() == "UnsupportedCertVersion" => {
                AccessError::CertificateVersion
            }
            _ => AccessError::InvalidCertificate(problem.clone()),
        }
    }

    /// The name in logs and metrics.
    fn cause(&self) -> &'static str {
        match self {
            AccessError::UnexpectedTls => "unexpected_tls",
            AccessError::MissingTls => "missing_tls",
            AccessError::NoCertificate => "no_certificate",
            AccessError::CertificateVersion => "certificate_version",
            AccessError::CertificateRevoked => "certificate_revoked",
            AccessError::ComplexChain => "complex_chain",
            AccessError::InvalidCertificate(_) => "invalid_certificate",
            AccessError::Distrusted(_) => "distrusted",
            AccessError::Handshake(_) => "handshake",
            AccessError::HungUp => "hung_up",
            AccessError::Flood => "flood",
            AccessError::TooManyLogins(_) => "too_many_logins",
            AccessError::Call(_) => "call",
            AccessError::NotFound(_) => "not_found",
            AccessError::CertificateWithdrawn => "certificate_withdrawn",
            AccessError::NoToken => "no_token",
            AccessError::InvalidToken => "invalid_token",
            AccessError::WrongPassword(_) => "wrong_password",
            AccessError::UnknownUser => "unknown_user",
            AccessError::NoUsers => "no_users",
            AccessError::UserChanged => "user_changed",
            AccessError::TooSlow => "too_slow",
            AccessError::TooManyRequests => "too_many_requests",
            AccessError::Http(_) => "http",
            AccessError::StreamReset(_) => "stream_reset",
            AccessError::Request(_) => "request",
            AccessError::Unsupported { .. } => "unsupported",
        }
    }

    /// What the caller is told. These are etcd's errors, after which its clients log in again.
    pub(crate) fn status(&self) -> Status {
        match self {
            AccessError::NoToken => errors::user_empty(),
            AccessError::InvalidToken => errors::invalid_token(),
            AccessError::WrongPassword(_) | AccessError::UnknownUser => {
                errors::authentication_failed()
            }
            AccessError::NoUsers => errors::auth_not_enabled(),
            AccessError::Unsupported { advice, .. } => {
                Status::unimplemented(format!("not supported by this Quorate gateway; {advice}"))
            }
            // The log's messages are not for strangers: they tell which names exist.
            _ => Status::unavailable("the gateway is busy with other logins: try again"),
        }
    }
}

impl Gateway {
    /// Counts a denial, and logs at most one line a second for each cause.
    pub(crate) fn log_denial(&self, peer: Peer, denial: &AccessError) {
        let cause = denial.cause();
        // Anybody may read the metrics, so they must not tell which names exist.
        let is_login = matches!(denial, AccessError::WrongPassword(_) | AccessError::UnknownUser);
        self.0.metrics.count_denial(if is_login { "login" } else { cause });
        if let Some(suppressed) = self.0.denials.count(cause) {
            tracing::warn!(cause, %peer, suppressed, "refused: {denial}");
        }
    }
}
