//! Signed messages, and the type of those that have passed their checks.

use super::{
    CheckpointCertificate, MessageError, NewView, PrePrepare, Prepare, PreparedCertificate,
    ViewChange,
};
use bincode::{Decode, Encode};
use quorate_core::crypto::{self, Check, Scheme, Signature, Signer, SigningDomain, Tag};
use quorate_core::wire::Wire;
use std::ops::Deref;

/// A body that can be signed. The caller may add kinds of its own to those of PBFT.
pub trait Signable: Wire + Clone {
    /// The domain tag, which the signature covers (ID-2).
    const TAG: Tag;

    /// What [`Signable::check`] needs to know.
    type Context;
    /// Why a body is invalid.
    type Error: From<MessageError>;

    /// Checks the rules of a body that need no state. Adds its signature, and all those inside it,
    /// to the ones that must be valid.
    fn check(
        signed: &Signed<Self>,
        context: &Self::Context,
        signatures: &mut Vec<Check>,
    ) -> Result<(), Self::Error>;

    /// The bytes that the signature covers (ID-2).
    fn statement(&self, domain: SigningDomain) -> Vec<u8> {
        crypto::statement(&Self::TAG, domain, self)
    }
}

/// A body and its signature, not verified yet. See [`Verified`].
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
pub struct Signed<T> {
    /// The signed body.
    pub body: T,
    /// The author's signature.
    pub signature: Signature,
}

impl<T: Signable> Signed<T> {
    /// Signs a body. The signature also covers `domain`, so that it is invalid elsewhere. For a
    /// vote, that is the id of its epoch.
    pub fn sign(body: T, domain: impl Into<SigningDomain>, signer: &dyn Signer) -> Signed<T> {
        let signature = signer.sign(&body.statement(domain.into()));
        Signed { body, signature }
    }
}

/// A signed body, a certificate or evidence: anything that can become [`Verified`].
pub trait Checkable {
    /// What [`Checkable::check`] needs to know.
    type Context;
    /// Why a value is invalid.
    type Error: From<MessageError>;

    /// Checks the rules that need no state, and collects the signatures that must be valid.
    fn check(
        &self,
        context: &Self::Context,
        signatures: &mut Vec<Check>,
    ) -> Result<(), Self::Error>;
}

impl<T: Signable> Checkable for Signed<T> {
    type Context = T::Context;
    type Error = T::Error;

    fn check(&self, context: &T::Context, signatures: &mut Vec<Check>) -> Result<(), T::Error> {
        T::check(self, context, signatures)
    }
}

/// Verifies signatures together. The certificates in a new-view share most of theirs, so each is
/// verified only once.
pub fn verify_signatures(
    mut signatures: Vec<Check>,
    scheme: &impl Scheme,
) -> Result<(), MessageError> {
    signatures.sort_unstable();
    signatures.dedup();
    if scheme.verify_all(&signatures) { Ok(()) } else { Err(MessageError::BadSignature) }
}

/// A value whose signatures and stateless rules were checked.
///
/// Other crates can get one only by that check, by signing a body themselves, or from other
/// verified values. It says who signed a message, and that the message is well formed. It does not
/// say that the message is true or recent: its author may be faulty, and anybody may replay it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Verified<T>(pub(super) T);

impl<T: Checkable> Verified<T> {
    /// Checks the rules of a value, and then all its signatures.
    pub fn check(
        value: T,
        context: &T::Context,
        scheme: &impl Scheme,
    ) -> Result<Verified<T>, T::Error> {
        let mut signatures = Vec::new();
        value.check(context, &mut signatures)?;
        verify_signatures(signatures, scheme)?;
        Ok(Verified(value))
    }
}

impl<T> Verified<T> {
    /// Returns the value without the mark.
    pub fn into_inner(self) -> T {
        self.0
    }
}

impl<T: Signable> Verified<Signed<T>> {
    /// Signs a body of this replica. The signer vouches for all that is inside it, so build a
    /// view-change or a new-view only from verified parts.
    pub fn sign(
        body: T,
        domain: impl Into<SigningDomain>,
        signer: &dyn Signer,
    ) -> Verified<Signed<T>> {
        Verified(Signed::sign(body, domain, signer))
    }
}

impl<T> Deref for Verified<T> {
    type Target = T;
    fn deref(&self) -> &T {
        &self.0
    }
}

/// Parts of a verified message are verified too.
impl Verified<Signed<ViewChange>> {
    /// The certificate of the stable checkpoint.
    pub fn stable(&self) -> Option<Verified<CheckpointCertificate>> {
        self.0.body.stable.clone().map(Verified)
    }
}

impl Verified<Signed<NewView>> {
    /// The pre-prepares that the view starts with.
    pub fn proposals(&self) -> impl Iterator<Item = Verified<Signed<PrePrepare>>> {
        self.0.body.pre_prepares.iter().cloned().map(Verified)
    }

    /// The highest checkpoint certificate in the view-changes.
    pub fn stable(&self) -> Option<Verified<CheckpointCertificate>> {
        let certificates =
            self.0.body.view_changes.iter().filter_map(|change| change.body.stable.as_ref());
        certificates.max_by_key(|certificate| certificate.seq()).cloned().map(Verified)
    }
}

impl Verified<PreparedCertificate> {
    /// The pre-prepare.
    pub fn verified_proposal(&self) -> Verified<Signed<PrePrepare>> {
        Verified(self.0.proposal().clone())
    }

    /// The backups' prepares.
    pub fn verified_prepares(&self) -> impl Iterator<Item = Verified<Signed<Prepare>>> {
        self.0.prepares().iter().map(|member| {
            let body = self.0.prepare_of(member);
            Verified(Signed { body, signature: member.signature })
        })
    }
}
