//! Reads, changes and compares parameters by name.

use super::Parameters;
use crate::version;
use quorate_core::Frozen;
use quorate_core::size::Size;
use quorate_core::types::Span;
use quorate_state::versions::AddedParameters;
use serde::{Serialize, Serializer};
use std::fmt;
use std::str::FromStr;

/// The largest integer of TOML. The cluster file must be able to hold every value.
const MAX_NUMBER: Frozen<u64> = i64::MAX as u64;

/// Longer durations could overflow when they are added to a clock.
const MAX_DURATION: Frozen<Span> = Span::seconds(366 * 24 * 60 * 60);

/// One field of [`Parameters`].
#[derive(Clone, Copy, Debug)]
pub struct Parameter {
    pub name: &'static str,
    /// A one-line description of the parameter.
    pub about: &'static str,
    /// The first protocol version that has this parameter.
    pub(super) since: u16,
    pub(super) field: fn(&mut Parameters) -> Field<'_>,
}

pub(super) enum Field<'a> {
    Version(&'a mut u16),
    Count(&'a mut u64),
    Size(&'a mut u64),
    Duration(&'a mut Span),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ParameterValue {
    Number(u64),
    Size(Size),
    Duration(Span),
}

/// `NAME=VALUE`, with a known name and a valid value. [`Parameters::check`] judges combinations.
#[derive(Clone, Debug)]
pub struct Assignment {
    parameter: Parameter,
    value: String,
}

/// Stands for the name of a parameter that a later release has added.
const UNKNOWN_PARAMETER: &str = "a parameter that only a newer release of Quorate knows";

/// A parameter that has changed: `window: 512 -> 1024`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ParameterChange {
    pub name: &'static str,
    pub from: ParameterValue,
    pub to: ParameterValue,
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ParameterError {
    #[error("expected NAME=VALUE, e.g. data_bytes=4GiB")]
    Syntax,
    #[error(
        "unknown parameter {name:?}, expected one of {}",
        Vec::from_iter(Parameter::all().map(|parameter| parameter.name)).join(", ")
    )]
    Unknown { name: String },
    #[error("{name} must be {expected}")]
    Value { name: &'static str, expected: &'static str },
}

impl Parameter {
    pub fn get(self, mut parameters: Parameters) -> ParameterValue {
        match (self.field)(&mut parameters) {
            Field::Version(version) => ParameterValue::Number(u64::from(*version)),
            Field::Count(count) => ParameterValue::Number(*count),
            Field::Size(bytes) => ParameterValue::Size(Size(*bytes)),
            Field::Duration(span) => ParameterValue::Duration(*span),
        }
    }

    /// Parses a value, and stores it.
    pub fn set(self, parameters: &mut Parameters, text: &str) -> Result<(), ParameterError> {
        match (self.field)(parameters) {
            Field::Version(version) => {
                *version = self.parse(text, u16::MAX, "a number below 65536")?
            }
            Field::Count(count) => *count = self.parse(text, MAX_NUMBER, "a number, e.g. 512")?,
            Field::Size(bytes) => {
                *bytes = self.parse(text, Size(MAX_NUMBER), "a size, e.g. 65536 or \"4GiB\"")?.0
            }
            Field::Duration(span) => {
                *span =
                    self.parse(text, MAX_DURATION, "a duration of at most a year, e.g. \"5s\"")?
            }
        }
        Ok(())
    }

    fn clear(self, parameters: &mut Parameters) {
        match (self.field)(parameters) {
            Field::Version(version) => *version = 0,
            Field::Count(number) | Field::Size(number) => *number = 0,
            Field::Duration(span) => *span = Span::ZERO,
        }
    }

    fn parse<T: FromStr + Ord>(
        self,
        text: &str,
        max: T,
        expected: &'static str,
    ) -> Result<T, ParameterError> {
        let value = text.parse().ok().filter(|value| *value <= max);
        value.ok_or(ParameterError::Value { name: self.name, expected })
    }
}

impl Parameters {
    /// Whether every parameter that is set exists in this protocol version. The result is also
    /// false if a parameter is set that this release does not know.
    pub fn exist_in(self, version: u16) -> bool {
        self.added_after(version) == AddedParameters::default()
    }

    /// Returns only the parameters that were added after `version`. It takes the slots reserved for
    /// added parameters, and zeroes each slot whose parameter already exists in `version`.
    fn added_after(self, version: u16) -> AddedParameters {
        let mut others = self;
        for parameter in Parameter::of_version(version) {
            parameter.clear(&mut others);
        }
        others.added
    }

    /// The names and values of the parameters that exist in `self.protocol_version`, in the order
    /// of their declaration.
    pub fn values(self) -> impl Iterator<Item = (&'static str, ParameterValue)> {
        Parameter::of_version(self.protocol_version)
            .map(move |parameter| (parameter.name, parameter.get(self)))
    }

    pub fn with(mut self, assignments: &[Assignment]) -> Parameters {
        for Assignment { parameter, value } in assignments {
            parameter.set(&mut self, value).expect("an assignment has a valid value");
        }
        self
    }

    /// The parameters that have another value in `next`.
    pub fn diff(self, next: Parameters) -> impl Iterator<Item = ParameterChange> {
        let changes = Parameter::all().map(move |parameter| ParameterChange {
            name: parameter.name,
            from: parameter.get(self),
            to: parameter.get(next),
        });
        // We also list changes to parameters that this release does not know. Otherwise an
        // administrator with an older release could approve a change without seeing it.
        let unknown = |parameters: Parameters| parameters.added_after(version::LATEST);
        let unknown =
            unknown(self).into_iter().zip(unknown(next)).map(|(from, to)| ParameterChange {
                name: UNKNOWN_PARAMETER,
                from: ParameterValue::Number(from),
                to: ParameterValue::Number(to),
            });
        changes.chain(unknown).filter(|change| change.from != change.to)
    }
}

impl FromStr for Parameter {
    type Err = ParameterError;

    fn from_str(name: &str) -> Result<Parameter, ParameterError> {
        let found = Parameter::all().find(|parameter| parameter.name == name);
        found.ok_or_else(|| ParameterError::Unknown { name: name.to_owned() })
    }
}

impl FromStr for Assignment {
    type Err = ParameterError;

    fn from_str(text: &str) -> Result<Assignment, ParameterError> {
        let (name, value) = text.split_once('=').ok_or(ParameterError::Syntax)?;
        let parameter: Parameter = name.parse()?;
        parameter.set(&mut Parameters::default(), value)?;
        Ok(Assignment { parameter, value: value.to_owned() })
    }
}

impl fmt::Display for ParameterValue {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ParameterValue::Number(number) => number.fmt(out),
            ParameterValue::Size(size) => size.fmt(out),
            ParameterValue::Duration(span) => span.fmt(out),
        }
    }
}

impl fmt::Display for ParameterChange {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}: {} -> {}", self.name, self.from, self.to)
    }
}

/// Serializes the parameters as a map from names to numbers. A duration is given in milliseconds,
/// under the name `NAME_ms`.
impl Serialize for Parameters {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.values().map(|(name, value)| match value {
            ParameterValue::Number(number) | ParameterValue::Size(Size(number)) => {
                (name.to_owned(), number)
            }
            ParameterValue::Duration(span) => (format!("{name}_ms"), span.as_millis()),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changes(text: &str) -> Result<String, ParameterError> {
        let defaults = Parameters::default();
        Ok(defaults
            .diff(defaults.with(&[text.parse()?]))
            .map(|difference| difference.to_string())
            .collect())
    }

    #[test]
    fn change_of_a_parameter_from_a_later_release_is_shown() {
        let mut next = Parameters::default();
        next.added[15] = 7;
        let shown = Vec::from_iter(Parameters::default().diff(next).map(|one| one.to_string()));
        assert_eq!(shown, [format!("{UNKNOWN_PARAMETER}: 0 -> 7")]);
    }

    #[test]
    fn printed_values_parse() {
        for (name, value) in Parameters::default().values() {
            assert_eq!(changes(&format!("{name}={value}")).as_deref(), Ok(""));
        }
    }

    #[test]
    fn assignment_changes_one_parameter() {
        assert_eq!(changes("window=1024").as_deref(), Ok("window: 512 -> 1024"));
        assert_eq!(changes("data_bytes=4GiB").as_deref(), Ok("data_bytes: 2GiB -> 4GiB"));
        assert_eq!(changes("time_tolerance=1m").as_deref(), Ok("time_tolerance: 10s -> 1m"));
    }

    #[test]
    fn invalid_assignments_are_refused() {
        for text in [
            "window",
            "windows=1",
            "window=1KiB",
            "window=9223372036854775808",
            "protocol_version=65536",
            "data_bytes=8EiB",
            "time_tolerance=5",
            "time_tolerance=2years",
        ] {
            assert!(changes(text).is_err(), "{text}");
        }
    }
}
