//! Keys, signatures, and their verification.
//!
//! # One verdict everywhere
//!
//! All correct replicas must give the same verdict on each signature, checked alone or in a batch
//! (ID-3). Otherwise one crafted signature could split them. Two rules ensure that:
//!
//! - **Keys** are checked when they are loaded ([`PublicKey::listed`]): canonical encoding, not
//!   of small order, and free of torsion.
//! - **Signatures** are verified by ZIP 215: `S` must be canonical, `R` must decompress (from any
//!   encoding), and the *cofactored* equation `[8][S]B = [8]R + [8][k]A` must hold. The hash `k`
//!   covers the bytes as received.
//!
//! A batch check is a random linear combination of these equations. The cofactor removes torsion
//! from every term, so a batch passes only if each signature is valid, except with a probability
//! of 2^-128. The cofactorless checks of [`ed25519_dalek`] and `aws-lc-rs` disagree on crafted `R`.
//! Do not use them.

mod ed25519;
mod erasure;
mod voting;

pub use ed25519::Ed25519;
pub use erasure::{SecretBytes, erasing_stack};
pub use voting::{SignerFactory, VotingSecret, ed25519_signer};

use crate::hex::unhex;
use crate::types::Digest;
use crate::wire;
use bincode::{Decode, Encode};
use ed25519_dalek::pkcs8::spki::der::pem::LineEnding;
use ed25519_dalek::pkcs8::{DecodePrivateKey, EncodePrivateKey, KeypairBytes};
use std::fmt;
use std::sync::Arc;
use zeroize::Zeroizing;

/// An Ed25519 public key as encoded in messages. Not validated yet.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct PublicKey(pub [u8; 32]);

impl fmt::Display for PublicKey {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(out, "{byte:02x}"))
    }
}

crate::serialize_as_text!(PublicKey);

impl fmt::Debug for PublicKey {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0[..4].iter().try_for_each(|byte| write!(out, "{byte:02x}"))
    }
}

impl std::str::FromStr for PublicKey {
    type Err = NotHex;

    /// Parses 64 hexadecimal digits. Does not validate the key; see [`PublicKey::listed`].
    fn from_str(text: &str) -> Result<PublicKey, NotHex> {
        let bytes = unhex(text).ok_or(NotHex)?;
        bytes.try_into().map(PublicKey).map_err(|_| NotHex)
    }
}

/// The text is not a public key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a public key must have 64 hexadecimal digits")]
pub struct NotHex;

/// Why a public key cannot be listed in a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadKey {
    /// The bytes do not encode a point of the curve.
    #[error("the key is not a point on the curve")]
    NotAPoint,
    /// The encoding is not the canonical one of its point.
    #[error("the key is not canonically encoded")]
    NotCanonical,
    /// The point is one of the eight for which anybody can forge signatures.
    #[error("the key has small order, so anybody could forge its signatures")]
    SmallOrder,
    /// The point has a component of small order, so implementations may disagree on its
    /// signatures.
    #[error("the key has a component of small order, so its signatures are ambiguous")]
    Torsion,
}

impl PublicKey {
    /// Checks that this key is safe to list in a cluster (ID-1).
    pub fn listed(self) -> Result<PublicKey, BadKey> {
        let encoded = curve25519_dalek::edwards::CompressedEdwardsY(self.0);
        let point = encoded.decompress().ok_or(BadKey::NotAPoint)?;
        if point.compress() != encoded {
            return Err(BadKey::NotCanonical);
        }
        if point.is_small_order() {
            return Err(BadKey::SmallOrder);
        }
        if !point.is_torsion_free() {
            return Err(BadKey::Torsion);
        }
        Ok(self)
    }
}

/// An Ed25519 signature as encoded in messages. Not verified yet.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Signature(pub [u8; 64]);

impl fmt::Debug for Signature {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "sig:{:02x}{:02x}", self.0[0], self.0[1])
    }
}

/// The cluster's id: the digest of its genesis.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Encode, Decode)]
pub struct ClusterId(pub Digest);

/// What a signature is valid for (ID-2): one epoch for replicas, the whole cluster for clients and
/// admins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Encode, Decode)]
pub struct SigningDomain(pub Digest);

/// The text is not a whole cluster id.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "a cluster id has 64 hexadecimal digits: pass the whole id that the parties have published"
)]
pub struct ClusterIdError;

impl std::str::FromStr for ClusterId {
    type Err = ClusterIdError;

    fn from_str(text: &str) -> Result<ClusterId, ClusterIdError> {
        text.parse().map(ClusterId).map_err(|_| ClusterIdError)
    }
}

impl ClusterId {
    /// The domain of the signatures of clients and admins, and of the votes of epoch 0.
    pub fn domain(self) -> SigningDomain {
        SigningDomain(self.0)
    }
}

impl From<&ClusterId> for SigningDomain {
    fn from(cluster: &ClusterId) -> SigningDomain {
        cluster.domain()
    }
}

impl From<&SigningDomain> for SigningDomain {
    fn from(domain: &SigningDomain) -> SigningDomain {
        *domain
    }
}

/// The domain tag of a signature: the kind of message (ID-2).
///
/// Its length is fixed, so no tag is a prefix of another.
pub type Tag = [u8; 16];

/// The bytes that a signature covers: `tag || domain || canonical body`.
pub fn statement<T: Encode>(tag: &Tag, domain: impl Into<SigningDomain>, body: &T) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(256);
    bytes.extend_from_slice(tag);
    bytes.extend_from_slice(&domain.into().0.0);
    wire::encode_into(body, &mut bytes);
    bytes
}

/// Signs with one key.
pub trait Signer: Send + Sync {
    /// Signs these bytes. The signature is deterministic.
    fn sign(&self, statement: &[u8]) -> Signature;

    /// The public key.
    fn key(&self) -> PublicKey;
}

/// A signature to be verified.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Check {
    /// The claimed signer's key.
    pub key: PublicKey,
    /// The signed bytes.
    pub statement: Vec<u8>,
    /// The signature.
    pub signature: Signature,
}

/// A signature scheme. Nodes always use [`Ed25519`]; simulations may use a cheaper scheme.
pub trait Scheme: Send + Sync {
    /// Whether this signature is valid.
    fn verify(&self, check: &Check) -> bool;

    /// Whether all signatures are valid. Equivalent to [`Scheme::verify`] on each, but faster.
    fn verify_all(&self, checks: &[Check]) -> bool {
        checks.iter().all(|check| self.verify(check))
    }
}

impl<S: Scheme + ?Sized> Scheme for &S {
    fn verify(&self, check: &Check) -> bool {
        (**self).verify(check)
    }

    fn verify_all(&self, checks: &[Check]) -> bool {
        (**self).verify_all(checks)
    }
}

impl<S: Scheme + ?Sized> Scheme for Arc<S> {
    fn verify(&self, check: &Check) -> bool {
        (**self).verify(check)
    }

    fn verify_all(&self, checks: &[Check]) -> bool {
        (**self).verify_all(checks)
    }
}

/// A private Ed25519 key. Erased from memory when dropped, and never printed.
pub struct SecretKey {
    /// In a box, because each move would otherwise leave a copy behind.
    key: Box<ed25519_dalek::SigningKey>,
}

impl SecretKey {
    /// The key with this seed, which must come from a secure random source.
    pub fn from_seed(seed: &[u8; 32]) -> SecretKey {
        erasing_stack(|| SecretKey { key: Box::new(ed25519_dalek::SigningKey::from_bytes(seed)) })
    }

    /// The public key.
    pub fn public(&self) -> PublicKey {
        PublicKey(self.key.verifying_key().to_bytes())
    }

    /// The seed of the key.
    pub fn seed(&self) -> &[u8; 32] {
        self.key.as_bytes()
    }

    /// Encodes the key as PKCS#8 in PEM, which OpenSSL reads.
    pub fn to_pem(&self) -> Zeroizing<String> {
        self.pkcs8().to_pkcs8_pem(LineEnding::LF).expect("encoding a key cannot fail")
    }

    /// Encodes the key as PKCS#8 in DER.
    pub fn to_der(&self) -> Zeroizing<Vec<u8>> {
        self.pkcs8().to_pkcs8_der().expect("encoding a key cannot fail").to_bytes()
    }

    /// Decodes a key from PKCS#8 in PEM.
    pub fn from_pem(pem: &str) -> Result<SecretKey, NotAKey> {
        erasing_stack(|| {
            let key = ed25519_dalek::SigningKey::from_pkcs8_pem(pem).map_err(|_| NotAKey)?;
            Ok(SecretKey { key: Box::new(key) })
        })
    }

    /// Omits the public key, because some readers reject it.
    fn pkcs8(&self) -> KeypairBytes {
        KeypairBytes { secret_key: self.key.to_bytes(), public_key: None }
    }
}

/// The text contains no private Ed25519 key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the text contains no private Ed25519 key (PKCS#8 in PEM)")]
pub struct NotAKey;

impl Signer for SecretKey {
    fn sign(&self, statement: &[u8]) -> Signature {
        erasing_stack(|| Signature(ed25519_dalek::Signer::sign(&*self.key, statement).to_bytes()))
    }

    fn key(&self) -> PublicKey {
        self.public()
    }
}

impl fmt::Debug for SecretKey {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "SecretKey(of {:?})", self.public())
    }
}
