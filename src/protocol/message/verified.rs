//! [`Verified`]: the type of messages that passed verification.

use super::bodies::{Body, NewView, PrePrepare, Prepare, Signed, ViewChange};
use super::certificate::{CheckpointCertificate, PreparedCertificate};
use quorate_core::crypto::{Signer, SigningDomain};
use std::ops::Deref;

/// A value whose signatures and stateless rules were checked.
///
/// Only the [`super::Verifier`] and a replica's own signing create one.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Verified<T>(T);

impl<T> Verified<T> {
    /// Marks a value as verified. Callers must have checked it.
    pub(super) fn new(value: T) -> Verified<T> {
        Verified(value)
    }

    /// Returns the value without the mark.
    pub fn into_inner(self) -> T {
        self.0
    }
}

impl<T: Body> Verified<Signed<T>> {
    /// Signs a body of this replica.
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

    /// The view-changes that justify the new view.
    pub fn view_changes(&self) -> impl Iterator<Item = Verified<Signed<ViewChange>>> {
        self.0.body.view_changes.iter().cloned().map(Verified)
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
