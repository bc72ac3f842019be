//! What the other end of one connection has proved.

use super::{LoginOrigin, UserName, Users, Verifier, token};
use crate::state_machine::transitions::Transition;
use ed25519_dalek::SigningKey;
use quorate_core::crypto::ClusterId;
use std::collections::BTreeMap;
use std::time::Duration;
use subtle::ConstantTimeEq;

/// Whether a method of gRPC needs no token. These tell nothing about the data. Patroni asks for the
/// members before it logs in.
pub(crate) fn is_open_method(path: &str) -> bool {
    matches!(
        path,
        "/etcdserverpb.Auth/Authenticate"
            | "/etcdserverpb.Cluster/MemberList"
            | "/grpc.health.v1.Health/Check"
            | "/grpc.health.v1.Health/Watch"
    )
}

/// What a token is judged by.
pub(crate) struct Rules<'a> {
    pub(crate) cluster: ClusterId,
    pub(crate) users: &'a Users,
    pub(crate) token_lifetime: Option<Duration>,
    /// The wall clock, since the Unix epoch.
    pub(crate) now: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum TokenError {
    Invalid,
    /// The token is genuine, so its holder gets a larger allowance to log in again.
    Expired,
}

#[derive(Default)]
pub(crate) struct Credentials {
    /// The last valid token. A client sends it with each call, and it is verified only once.
    latest: Option<Vec<u8>>,
    /// All users whose tokens were genuine here. A proxy may bring several.
    users: BTreeMap<UserName, Verifier>,
}

impl Credentials {
    /// Checks a token. The last token that this connection has used does not expire on it. etcd
    /// prolongs a token with each use, so some clients never log in again.
    pub(crate) fn admit(&mut self, token: &[u8], rules: &Rules<'_>) -> Result<(), TokenError> {
        if self.latest.as_ref().is_some_and(|latest| latest.ct_eq(token).into()) {
            Transition::TokenIsKnown.note();
            return Ok(());
        }
        let claims = token::verify(token, rules.cluster, rules.users).ok_or(TokenError::Invalid)?;
        // We keep the first verifier that the connection has used for this user, so that the
        // connection is still closed if that earlier password was changed.
        self.users.entry(claims.name).or_insert(claims.verifier);

        // A token from the future counts as old, or a wrong clock at its issuer would prolong it.
        let age = Duration::from_secs(rules.now.as_secs().abs_diff(claims.issued.as_secs()));
        if rules.token_lifetime.is_some_and(|lifetime| age > lifetime) {
            Transition::TokenHasExpired.note();
            return Err(TokenError::Expired);
        }
        self.latest = Some(token.to_vec());
        Ok(())
    }

    /// Ends a login with its token. None if the user has changed while the login waited.
    pub(crate) fn log_in(
        &mut self,
        name: &UserName,
        key: &SigningKey,
        rules: &Rules<'_>,
    ) -> Option<String> {
        if rules.users.verifier(name).is_none_or(|verifier| verifier.key != key.verifying_key()) {
            Transition::LoginOutlivesItsPassword.note();
            return None;
        }
        let token = token::issue(key, rules.cluster, name, rules.now);
        self.admit(token.as_bytes(), rules).is_ok().then_some(token)
    }

    /// Whether the connection must be closed, because it has used a password that is no longer
    /// valid.
    pub(crate) fn are_withdrawn(&self, users: &Users) -> bool {
        self.users.iter().any(|(name, verifier)| users.verifier(name) != Some(*verifier))
    }

    /// Where the logins of this connection wait.
    pub(crate) fn source(&self, peer: LoginOrigin) -> LoginOrigin {
        self.users.keys().next().cloned().map_or(peer, LoginOrigin::User)
    }
}
