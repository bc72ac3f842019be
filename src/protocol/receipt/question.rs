//! The questions that a reader can ask of a receipt.

use quorate_core::name::Name;
use quorate_core::wire::Blob;
use std::time::Duration;

/// What you want a receipt to prove.
///
/// Genuine signatures are not enough, because a refused put, a transaction that took its other
/// branch and an approval that was later revoked all have genuine receipts.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Question {
    /// Did the key hold this value when the receipt was made?
    ///
    /// The receipt of a history answers this. So does that of a plain get, unless you require a
    /// consent or a party.
    State {
        expected: ExpectedValue,
        /// Without a maximum age, a receipt from before a later change passes, too.
        max_age: Option<Duration>,
    },
    /// Was the key set to this value, or deleted, at some time? A later change may have undone that.
    ///
    /// The receipt of the write, of the executed change request or of a history answers this.
    Change {
        expected: ExpectedValue,
        /// The revision of the change, if you mean a particular one.
        revision: Option<u64>,
    },
    /// Does the receipt show all changes of this key that the cluster still had on record?
    History { key: Blob, max_age: Option<Duration> },
    /// Was an operation refused? It may be any operation, so read the verdict's details.
    Refusal {
        /// The party that sent the operation.
        party: Option<Name>,
    },
    /// Was an operation carried out? It may be any operation, so read the verdict's details.
    Operation,
}

/// The value or the absence of a key, and who must have brought it about.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ExpectedValue {
    pub key: Blob,
    /// `None` if the key must be absent.
    pub value: Option<Blob>,
    /// Parties that must have consented. If there are none, one client may have acted alone.
    pub consent: Vec<Name>,
    /// The party that must have made the change. Under a consent policy, that is the last approver.
    pub party: Option<Name>,
}

impl ExpectedValue {
    /// Expects that a key has this value.
    pub fn new(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> ExpectedValue {
        ExpectedValue { value: Some(value.as_ref().into()), ..ExpectedValue::absent(key) }
    }

    /// Expects that a key does not exist, or, as a change, that it was deleted.
    pub fn absent(key: impl AsRef<[u8]>) -> ExpectedValue {
        ExpectedValue { key: key.as_ref().into(), value: None, consent: Vec::new(), party: None }
    }

    /// Also requires that at least these parties have consented to the change.
    #[must_use]
    pub fn with_consent(mut self, parties: impl IntoIterator<Item = Name>) -> ExpectedValue {
        self.consent.extend(parties);
        self
    }

    /// Also requires that this party has made the change.
    #[must_use]
    pub fn with_party(self, party: Name) -> ExpectedValue {
        ExpectedValue { party: Some(party), ..self }
    }

    /// Whether the receipt must show how the key got its value.
    pub(crate) fn names_parties(&self) -> bool {
        !self.consent.is_empty() || self.party.is_some()
    }
}
