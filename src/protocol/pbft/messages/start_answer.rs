//! What a restarted replica learns from its peers, before it votes again.

use super::checks::ensure;
use super::{
    Checkable, CheckpointCertificate, EpochContext, MessageError, PreparedCertificate, SignedVote,
    Verified, require_view, verify_signatures,
};
use bincode::{Decode, Encode};
use quorate_core::Frozen;
use quorate_core::crypto::Scheme;
use quorate_core::types::{Nonce, View};
use quorate_core::wire::List;

/// The maximum number of signed votes in an answer: one of each kind.
const MAX_HELD: Frozen<usize> = 6;

/// A replica's answer to the query that a peer sends when it starts or restarts, to learn
/// the current view and its own latest votes before it votes again (ST-4).
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct StartAnswer {
    /// The nonce of the query.
    pub nonce: Nonce,
    /// The latest view that the sender entered.
    pub view: View,
    /// The sender's prepared certificate with the highest sequence number, ignoring any that the
    /// latest new-view left out. Clients may already have seen the results of that batch, so the
    /// starting replica answers no reads until it has executed that far (RD-4).
    pub highest: Option<PreparedCertificate>,
    /// The sender's stable checkpoint; none for the start of the epoch.
    pub stable: Option<CheckpointCertificate>,
    /// The latest message of each kind that the starting replica signed.
    pub held: List<SignedVote>,
}

/// A verified [`StartAnswer`].
#[expect(missing_docs, reason = "the fields are those of `StartAnswer`")]
#[derive(Clone, Debug)]
pub struct VerifiedStartAnswer {
    pub nonce: Nonce,
    pub view: View,
    pub highest: Option<Verified<PreparedCertificate>>,
    pub stable: Option<Verified<CheckpointCertificate>>,
    pub held: Vec<Verified<SignedVote>>,
}

impl StartAnswer {
    /// Checks all parts of the answer.
    pub fn verify(
        self,
        epoch: &EpochContext,
        scheme: &impl Scheme,
    ) -> Result<VerifiedStartAnswer, MessageError> {
        ensure(self.held.len() <= MAX_HELD, MessageError::TooLarge)?;
        require_view(self.view)?;
        let mut signatures = Vec::new();
        if let Some(certificate) = &self.highest {
            certificate.check(epoch, &mut signatures)?;
        }
        if let Some(certificate) = &self.stable {
            certificate.check(epoch, &mut signatures)?;
        }
        for vote in &self.held {
            vote.check(epoch, &mut signatures)?;
        }
        verify_signatures(signatures, scheme)?;
        Ok(VerifiedStartAnswer {
            nonce: self.nonce,
            view: self.view,
            highest: self.highest.map(Verified),
            stable: self.stable.map(Verified),
            held: self.held.into_iter().map(Verified).collect(),
        })
    }
}
