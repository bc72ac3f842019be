//! The questions that a reader can ask of a receipt.

use quorate_core::name::Name;
use quorate_core::wire::Blob;
use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

/// What you want a receipt to prove.
///
/// Genuine signatures are not enough, because a refused put, a transaction that took its other
/// branch and an approval that was later revoked all have genuine receipts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Question {
    /// What did the key hold when the receipt was made, and was that what you expect?
    ///
    /// The receipt of a history answers this. So does that of a plain get, unless you require a
    /// consent or a party.
    State {
        expected: ExpectedValue,
        /// The receipt must be at most this old, and its epoch must not be known to have ended.
        max_age: Duration,
    },
    /// Was the key set to this value, or deleted, at some time? A later change may have undone that.
    ///
    /// The receipt of the write, of the executed change request or of a history answers this.
    Change {
        expected: ExpectedValue,
        /// The revision of the change, if you mean a particular one.
        revision: Option<u64>,
    },
    /// Does the receipt show all changes of this key that the cluster still had on record? It must
    /// be as recent as for [`Question::State`].
    History { key: Blob, max_age: Duration },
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
pub struct ExpectedValue {
    pub key: Blob,
    pub value: Expected,
    /// The consent that the change must have had. If none is required, one client may have acted
    /// alone.
    pub consent: RequiredConsent,
    /// The party that must have made the change. Under a consent policy, that is the last approver.
    pub party: Option<Name>,
}

/// What a key must hold.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Expected {
    Value(Blob),
    Absent,
    /// Any value, or none. The verdict says which. No receipt proves this as a change.
    Anything,
}

/// The parties that must have consented to a change. By default, there are none.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct RequiredConsent {
    parties: BTreeSet<Name>,
    /// How many of them are enough. `None` if all are needed.
    needed: Option<usize>,
}

impl RequiredConsent {
    /// Requires the consent of at least `needed` of these parties, or else that of all.
    pub fn of(parties: impl IntoIterator<Item = Name>, needed: Option<usize>) -> RequiredConsent {
        RequiredConsent { parties: parties.into_iter().collect(), needed }
    }

    /// Whether every change meets it.
    pub fn is_none(&self) -> bool {
        *self == RequiredConsent::default()
    }

    pub fn is_met_by(&self, consenting: &[Name]) -> bool {
        let count = self.parties.iter().filter(|party| consenting.contains(party)).count();
        // A count of 0 is a mistake, which must not switch the check off.
        count >= self.needed.map_or(self.parties.len(), |needed| needed.max(1))
    }

    pub(crate) fn is_possible(&self) -> bool {
        self.needed.is_none_or(|needed| (1..=self.parties.len()).contains(&needed))
    }
}

/// Continues "the consent of".
impl fmt::Display for RequiredConsent {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(needed) = self.needed {
            write!(out, "{needed} of ")?;
        }
        let names = Vec::from_iter(self.parties.iter().map(Name::as_str));
        match &names[..] {
            [others @ .., last] if !others.is_empty() => {
                write!(out, "{} and {last}", others.join(", "))
            }
            _ => write!(out, "{}", names.concat()),
        }
    }
}

impl ExpectedValue {
    /// Whether the receipt must show how the key got its value.
    pub(crate) fn names_parties(&self) -> bool {
        !self.consent.is_none() || self.party.is_some()
    }
}
