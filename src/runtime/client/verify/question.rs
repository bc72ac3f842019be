//! What you want a receipt to prove.

use super::VerifyError;
use quorate_receipt::{self as raw, QuestionKind, QuestionOptions};
use std::time::Duration;

/// What you want a receipt to prove.
///
/// Genuine signatures are not enough, because a refused put, a transaction that took its other
/// branch and an approval that was later revoked all have genuine receipts. Begin with one of the
/// five questions, and add conditions to it. A condition that the question cannot check makes the
/// verification fail, so that you never believe it was checked.
#[derive(Clone, Debug)]
#[must_use]
pub struct Question {
    kind: QuestionKind,
    options: QuestionOptions,
    /// The names of parties. We check them only when the question is asked, so that building it
    /// cannot fail.
    consent: Option<Vec<String>>,
    party: Option<String>,
    /// Whether a condition was given twice, so that one of the two would go unchecked.
    has_repetition: bool,
}

impl Question {
    /// What did the key hold when the receipt was made, which must be at most `max_age` ago?
    ///
    /// The receipt of a history answers this. So does that of a get, unless you require a consent
    /// or a party.
    pub fn state(key: impl AsRef<[u8]>, max_age: Duration) -> Question {
        Question::new(QuestionKind::State, Some(key.as_ref()), Some(max_age))
    }

    /// Was the key set to a [value](Question::value), or [deleted](Question::absent), at some time?
    /// A later change may have undone that.
    ///
    /// The receipt of the write, of the last approval or of a history answers this.
    pub fn change(key: impl AsRef<[u8]>) -> Question {
        Question::new(QuestionKind::Change, Some(key.as_ref()), None)
    }

    /// Does the receipt show all changes of the key that the cluster had on record at most
    /// `max_age` ago?
    pub fn history(key: impl AsRef<[u8]>, max_age: Duration) -> Question {
        Question::new(QuestionKind::History, Some(key.as_ref()), Some(max_age))
    }

    /// Was an operation refused? It may be any operation, so read the verdict's details.
    pub fn refusal() -> Question {
        Question::new(QuestionKind::Refusal, None, None)
    }

    /// Was an operation carried out? It may be any operation, so read the verdict's details.
    pub fn operation() -> Question {
        Question::new(QuestionKind::Operation, None, None)
    }

    /// Requires that the key has, or was given, this value.
    pub fn value(mut self, value: impl AsRef<[u8]>) -> Question {
        self.has_repetition |= self.options.value.replace(value.as_ref().into()).is_some();
        self
    }

    /// Requires that the key does not exist, or was deleted.
    pub fn absent(mut self) -> Question {
        self.options.is_absent = true;
        self
    }

    /// Requires that all these parties have consented to the change, besides any that you have
    /// named before.
    pub fn consent_of(mut self, parties: impl IntoIterator<Item: AsRef<str>>) -> Question {
        let parties = parties.into_iter().map(|party| party.as_ref().to_owned());
        self.consent.get_or_insert_default().extend(parties);
        self
    }

    /// Accepts the consent of this many of the [named parties](Question::consent_of), which is what
    /// a consent policy promises.
    pub fn needed(mut self, count: usize) -> Question {
        self.has_repetition |= self.options.needed.replace(count).is_some();
        self
    }

    /// Requires that this party has made the change, or has sent the operation that was refused.
    /// Under a consent policy, that is the last approver.
    pub fn party(mut self, party: impl Into<String>) -> Question {
        self.has_repetition |= self.party.replace(party.into()).is_some();
        self
    }

    /// Requires that the change was made at this revision.
    pub fn revision(mut self, revision: u64) -> Question {
        self.has_repetition |= self.options.revision.replace(revision).is_some();
        self
    }

    fn new(kind: QuestionKind, key: Option<&[u8]>, max_age: Option<Duration>) -> Question {
        let key = key.map(Into::into);
        let options = QuestionOptions { key, max_age, ..QuestionOptions::default() };
        Question { kind, options, consent: None, party: None, has_repetition: false }
    }

    pub(super) fn to_raw(&self) -> Result<raw::Question, VerifyError> {
        if self.has_repetition {
            return Err(invalid("the question has the same condition twice: ask two questions"));
        }
        let parse = |party: &String| party.parse().map_err(invalid);
        let consent = self.consent.as_ref().map(|parties| parties.iter().map(parse).collect());
        let options = QuestionOptions {
            consent: Option::<Result<_, _>>::transpose(consent)?,
            party: self.party.as_ref().map(parse).transpose()?,
            ..self.options.clone()
        };
        options.into_question(self.kind).map_err(invalid)
    }
}

fn invalid(problem: impl ToString) -> VerifyError {
    VerifyError::InvalidQuestion(problem.to_string())
}
