//! Durations, sizes and tables in configuration files.

use quorate_core::types::Span;
use serde::de::{Deserialize, Deserializer, Error};
use std::time::Duration;

/// A duration in a file, such as `"200ms"` or `"1m 30s"`.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Time(Span);

impl From<Span> for Time {
    fn from(span: Span) -> Time {
        Time(span)
    }
}

impl From<Duration> for Time {
    fn from(duration: Duration) -> Time {
        Time(duration.into())
    }
}

impl From<Time> for Duration {
    fn from(time: Time) -> Duration {
        time.0.into()
    }
}

impl From<Time> for Span {
    fn from(time: Time) -> Span {
        time.0
    }
}

impl<'de> Deserialize<'de> for Time {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Time, D::Error> {
        let text = String::deserialize(deserializer).map_err(|_| {
            D::Error::custom("a duration needs a unit and quotes: write e.g. \"200ms\" or \"5s\"")
        })?;
        let parsed = humantime::parse_duration(&text).map_err(|error| {
            D::Error::custom(format!(
                "{text:?} is not a duration ({error}): write e.g. \"200ms\", \"5s\" or \"2m\""
            ))
        })?;
        if parsed > MAX_TIME {
            return Err(D::Error::custom(format!("{text:?} is longer than a year")));
        }
        Ok(parsed.into())
    }
}

/// A size in a file: a number of bytes, or a text such as `"4GiB"`.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Size(u64);

impl From<u64> for Size {
    fn from(bytes: u64) -> Size {
        Size(bytes)
    }
}

impl From<Size> for u64 {
    fn from(size: Size) -> u64 {
        size.0
    }
}

impl<'de> Deserialize<'de> for Size {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Size, D::Error> {
        let value = toml::Value::deserialize(deserializer)?;
        let bytes = match &value {
            toml::Value::Integer(bytes) => u64::try_from(*bytes).ok(),
            toml::Value::String(text) => parse_size::parse_size(text).ok(),
            _ => None,
        };
        // The file must be able to hold it as a number.
        bytes.filter(|bytes| i64::try_from(*bytes).is_ok()).map(Size).ok_or_else(|| {
            D::Error::custom(format!("{value} is not a size: write e.g. 65536 or \"4GiB\""))
        })
    }
}

/// Maximum duration. Longer ones could overflow when they are added to a clock.
const MAX_TIME: Duration = Duration::from_secs(366 * 24 * 60 * 60);

/// Formats a duration as in a configuration file.
pub fn written(time: impl Into<Duration>) -> String {
    humantime::format_duration(time.into()).to_string()
}

/// Declares a table of settings in a file. Missing settings have their defaults.
///
/// `require_positive` refuses a zero in each setting that is declared with `> 0`.
#[macro_export]
macro_rules! table {
    ($raw:ident of $target:ty { $($field:ident: $kind:ty $(> $zero:literal)?),* $(,)? }) => {
        #[derive(serde::Deserialize)]
        #[serde(default, deny_unknown_fields)]
        struct $raw {
            $($field: $kind),*
        }

        #[allow(dead_code, unused_variables)]
        impl $raw {
            fn require_positive(&self, table: &str) -> Result<(), String> {
                $($(if self.$field == <$kind>::default() {
                    return Err(format!(
                        "{table}.{} must be greater than {}: write a larger value, or remove the \
                         line for the default",
                        stringify!($field),
                        $zero
                    ));
                })?)*
                Ok(())
            }
        }

        impl Default for $raw {
            fn default() -> $raw {
                let defaults = <$target>::default();
                $raw { $($field: defaults.$field.into()),* }
            }
        }

        impl From<$raw> for $target {
            fn from(raw: $raw) -> Self {
                Self { $($field: raw.$field.into()),* }
            }
        }
    };
}
pub use table;
