//! The proof of a login: a name and the time of the login, signed with the key of that user's password.
//! No gateway stores a token, so each is valid at all gateways of the cluster that have the user.
//! Each gateway applies its own lifetime.

use super::users::{UserName, Users, Verifier};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use ed25519_dalek::{Signature, Signer, SigningKey, VerifyingKey};
use quorate_core::crypto::ClusterId;
use std::sync::LazyLock;
use std::time::Duration;

const DOMAIN: &[u8] = b"quorate gateway token 2\0";

/// Checks the tokens of unknown names, so that the time does not tell which names exist.
static KEY_OF_NOBODY: LazyLock<VerifyingKey> =
    LazyLock::new(|| SigningKey::from_bytes(&[0; 32]).verifying_key());

/// Makes a token. All times here count from the Unix epoch.
pub(super) fn issue(
    key: &SigningKey,
    cluster: ClusterId,
    name: &UserName,
    issued: Duration,
) -> String {
    let claims = [&issued.as_secs().to_be_bytes(), name.as_str().as_bytes()].concat();
    let signature = key.sign(&signed_bytes(cluster, &claims));
    BASE64_URL_SAFE_NO_PAD.encode([&signature.to_bytes()[..], &claims].concat())
}

/// What a token says, once its signature is verified.
pub(super) struct Claims {
    pub(super) name: UserName,
    pub(super) verifier: Verifier,
    pub(super) issued: Duration,
}

/// None if the token is malformed or forged, or if its user's password has changed.
pub(super) fn verify(token: &[u8], cluster: ClusterId, users: &Users) -> Option<Claims> {
    let bytes = BASE64_URL_SAFE_NO_PAD.decode(token).ok()?;
    let (signature, claims) = bytes.split_first_chunk()?;
    let (issued, name) = claims.split_first_chunk()?;
    let name = str::from_utf8(name).ok()?.parse().ok()?;
    let verifier = users.verifier(&name);
    let key = verifier.map_or(*KEY_OF_NOBODY, |verifier| verifier.key);
    key.verify_strict(&signed_bytes(cluster, claims), &Signature::from_bytes(signature)).ok()?;
    let issued = Duration::from_secs(u64::from_be_bytes(*issued));
    Some(Claims { name, verifier: verifier?, issued })
}

/// Includes the cluster, so that a token from a test cluster is worthless in production.
fn signed_bytes(cluster: ClusterId, claims: &[u8]) -> Vec<u8> {
    [DOMAIN, &cluster.0.0, claims].concat()
}

#[cfg(test)]
mod tests {
    use super::super::Password;
    use super::*;
    use quorate_core::types::Digest;

    #[test]
    fn token_is_valid_only_unchanged_in_its_cluster_and_for_its_password() {
        let cluster = ClusterId(Digest([1; 32]));
        let name: UserName = "app".parse().expect("a name");
        let password = Password::new("a long secret".to_owned()).expect("a password");
        let mut users = Users::default();
        users.add(&name, &password).expect("a new user");
        let key = password.derive_key(&users.verifier(&name).expect("the user").salt);
        let issued = Duration::from_secs(1_000);
        let token = issue(&key, cluster, &name, issued).into_bytes();

        assert_eq!(verify(&token, cluster, &users).map(|claims| claims.issued), Some(issued));
        assert!(verify(&token, ClusterId(Digest([2; 32])), &users).is_none());
        for index in 0..token.len() {
            let mut changed = token.clone();
            changed[index] = if token[index] == b'A' { b'B' } else { b'A' };
            assert!(verify(&changed, cluster, &users).is_none(), "{index}");
            assert!(verify(&token[..index], cluster, &users).is_none(), "{index}");
        }

        users.remove(&name).expect("the user");
        let of_nobody = issue(&SigningKey::from_bytes(&[0; 32]), cluster, &name, issued);
        assert!(verify(of_nobody.as_bytes(), cluster, &users).is_none());
        assert!(verify(&token, cluster, &users).is_none());
        users.add(&name, &password).expect("a new user");
        assert!(verify(&token, cluster, &users).is_none());
    }
}
