//! The local TLS key, which handshakes present as a raw public key (RFC 7250).

use quorate_core::crypto::{PublicKey, SecretKey};
use quorate_core::types::Principal;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use rustls::sign::CertifiedKey;
use std::fmt;

/// The bytes before an Ed25519 key in its `SubjectPublicKeyInfo` (RFC 8410).
pub(crate) const KEY_PREFIX: [u8; 12] = [0x30, 0x2a, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 3, 0x21, 0];

/// A member with its TLS key.
pub struct Identity {
    pub principal: Principal,
    secret: SecretKey,
}

impl Identity {
    /// Creates an identity.
    pub fn new(principal: Principal, tls_secret: SecretKey) -> Identity {
        Identity { principal, secret: tls_secret }
    }

    /// The same key, for another member.
    pub fn with_principal(&self, principal: Principal) -> Identity {
        Identity::new(principal, SecretKey::from_seed(self.secret.seed()))
    }

    /// The public TLS key.
    pub fn public(&self) -> PublicKey {
        self.secret.public()
    }

    /// The key pair for rustls, which passes a raw public key in the place of a certificate.
    pub(crate) fn raw_key(&self) -> Result<CertifiedKey, rustls::Error> {
        let der = self.secret.to_der();
        let der = PrivatePkcs8KeyDer::from(der.as_slice());
        let signer = rustls::crypto::aws_lc_rs::sign::any_eddsa_type(&der)?;
        let public = [&KEY_PREFIX[..], &self.public().0].concat();
        Ok(CertifiedKey::new(vec![CertificateDer::from(public)], signer))
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "Identity({}, {})", self.principal, self.public())
    }
}
