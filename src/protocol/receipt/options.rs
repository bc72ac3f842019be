//! A [`Question`] as the flat list of options that the command line, HTTP and Python have in common.

use crate::{Expected, ExpectedValue, Question, RequiredConsent};
use quorate_core::name::Name;
use quorate_core::wire::Blob;
use std::str::FromStr;
use std::time::Duration;

/// The names by which users choose a question.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum QuestionKind {
    State,
    Change,
    History,
    Refusal,
    Operation,
}

impl QuestionKind {
    pub const ALL: [QuestionKind; 5] = [
        QuestionKind::State,
        QuestionKind::Change,
        QuestionKind::History,
        QuestionKind::Refusal,
        QuestionKind::Operation,
    ];

    pub fn name(self) -> &'static str {
        match self {
            QuestionKind::State => "state",
            QuestionKind::Change => "change",
            QuestionKind::History => "history",
            QuestionKind::Refusal => "refusal",
            QuestionKind::Operation => "operation",
        }
    }

    pub fn about(self) -> &'static str {
        match self {
            QuestionKind::State => "What did this key hold at a recent time, and who agreed to it?",
            QuestionKind::Change => "Was this change made at some time, even if it was undone?",
            QuestionKind::History => "What is the history of this key?",
            QuestionKind::Refusal => "Was an operation refused?",
            QuestionKind::Operation => "Is the receipt genuine, and what was carried out?",
        }
    }
}

impl FromStr for QuestionKind {
    type Err = QuestionError;

    fn from_str(name: &str) -> Result<QuestionKind, QuestionError> {
        let found = QuestionKind::ALL.into_iter().find(|kind| kind.name() == name);
        found.ok_or(QuestionError::NoQuestion)
    }
}

/// The options that a user has given, whether or not they fit together.
#[derive(Clone, Default, Debug)]
pub struct QuestionOptions {
    pub key: Option<Blob>,
    pub value: Option<Blob>,
    pub is_absent: bool,
    pub consent: Option<Vec<Name>>,
    pub needed: Option<usize>,
    pub party: Option<Name>,
    pub revision: Option<u64>,
    pub max_age: Option<Duration>,
}

/// The options do not describe one question.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum QuestionError {
    #[error("choose a question: state, change, history, refusal or operation")]
    NoQuestion,
    #[error("the question '{}' needs {option}", kind.name())]
    Missing { kind: QuestionKind, option: &'static str },
    #[error("the question '{}' cannot check {option}: omit that, or choose another question", kind.name())]
    Unused { kind: QuestionKind, option: &'static str },
    #[error("the consent names no party, so it would check nothing: name at least one")]
    NoParty,
    #[error(
        "the number of needed consents must be between 1 and that of the parties that you name"
    )]
    Needed,
}

/// The consent that a user's options require.
pub fn required_consent(
    parties: Option<Vec<Name>>,
    needed: Option<usize>,
) -> Result<RequiredConsent, QuestionError> {
    if parties.as_ref().is_some_and(Vec::is_empty) {
        return Err(QuestionError::NoParty);
    }
    let consent = RequiredConsent::of(parties.unwrap_or_default(), needed);
    if consent.is_possible() { Ok(consent) } else { Err(QuestionError::Needed) }
}

impl QuestionOptions {
    /// Each question takes the options that it uses. Any that remain are an error, because the user
    /// would otherwise believe that they had been checked.
    pub fn into_question(mut self, kind: QuestionKind) -> Result<Question, QuestionError> {
        let question = match kind {
            QuestionKind::State => Question::State {
                expected: self.take_value(kind)?,
                max_age: self.take_max_age(kind)?,
            },
            QuestionKind::Change => Question::Change {
                expected: self.take_value(kind)?,
                revision: self.revision.take(),
            },
            QuestionKind::History => {
                Question::History { key: self.take_key(kind)?, max_age: self.take_max_age(kind)? }
            }
            QuestionKind::Refusal => Question::Refusal { party: self.party.take() },
            QuestionKind::Operation => Question::Operation,
        };
        match self.first_remaining() {
            Some(option) => Err(QuestionError::Unused { kind, option }),
            None => Ok(question),
        }
    }

    fn take_key(&mut self, kind: QuestionKind) -> Result<Blob, QuestionError> {
        self.key.take().ok_or(QuestionError::Missing { kind, option: "a key" })
    }

    fn take_value(&mut self, kind: QuestionKind) -> Result<ExpectedValue, QuestionError> {
        let key = self.take_key(kind)?;
        let is_absent = std::mem::take(&mut self.is_absent);
        let value = match (self.value.take(), is_absent) {
            (Some(value), false) => Expected::Value(value),
            (None, true) => Expected::Absent,
            (None, false) if kind == QuestionKind::State => Expected::Anything,
            _ => {
                return Err(QuestionError::Missing { kind, option: "either a value, or 'absent'" });
            }
        };
        let consent = required_consent(self.consent.take(), self.needed.take())?;
        Ok(ExpectedValue { key, value, consent, party: self.party.take() })
    }

    fn take_max_age(&mut self, kind: QuestionKind) -> Result<Duration, QuestionError> {
        let option = "a maximum age, or else a receipt from before a later change would pass";
        self.max_age.take().ok_or(QuestionError::Missing { kind, option })
    }

    fn first_remaining(&self) -> Option<&'static str> {
        let QuestionOptions { key, value, is_absent, consent, needed, party, revision, max_age } =
            self;
        let options = [
            ("a key", key.is_some()),
            ("a value", value.is_some()),
            ("an absence", *is_absent),
            ("a consent", consent.is_some() || needed.is_some()),
            ("a party", party.is_some()),
            ("a revision", revision.is_some()),
            ("a maximum age", max_age.is_some()),
        ];
        options.into_iter().find(|(_, is_given)| *is_given).map(|(option, _)| option)
    }
}
