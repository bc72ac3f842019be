//! Durations, sizes and tables in configuration files.

use quorate_core::size::Size;
use quorate_core::types::Span;
use serde::de::{Deserialize, Deserializer, Error};
use std::time::Duration;

/// A duration in a file, such as `"200ms"` or `"1m 30s"`.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct RawSpan(Span);

impl From<Span> for RawSpan {
    fn from(span: Span) -> RawSpan {
        RawSpan(span)
    }
}

impl From<Duration> for RawSpan {
    fn from(duration: Duration) -> RawSpan {
        RawSpan(duration.into())
    }
}

impl From<RawSpan> for Duration {
    fn from(time: RawSpan) -> Duration {
        time.0.into()
    }
}

impl From<RawSpan> for Span {
    fn from(time: RawSpan) -> Span {
        time.0
    }
}

impl<'de> Deserialize<'de> for RawSpan {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<RawSpan, D::Error> {
        let text = String::deserialize(deserializer).map_err(|_| {
            D::Error::custom("a duration needs a unit and quotes: write e.g. \"200ms\" or \"5s\"")
        })?;
        let parsed = text
            .parse::<Span>()
            .map_err(|error| D::Error::custom(format!("{text:?} is not a duration: {error}")))?;
        if parsed > MAX_TIME {
            return Err(D::Error::custom(format!("{text:?} is longer than a year")));
        }
        Ok(parsed.into())
    }
}

/// A duration whose default is not known yet when the file is read.
#[derive(Clone, Copy, Debug, serde::Deserialize)]
#[serde(transparent)]
pub struct RawOptionalSpan(Option<RawSpan>);

impl From<Option<Span>> for RawOptionalSpan {
    fn from(span: Option<Span>) -> RawOptionalSpan {
        RawOptionalSpan(span.map(RawSpan))
    }
}

impl From<RawOptionalSpan> for Option<Span> {
    fn from(time: RawOptionalSpan) -> Option<Span> {
        time.0.map(Span::from)
    }
}

/// A size in a file: a number of bytes, or a text such as `"4GiB"`.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct RawSize(u64);

impl From<u64> for RawSize {
    fn from(bytes: u64) -> RawSize {
        RawSize(bytes)
    }
}

impl From<RawSize> for u64 {
    fn from(size: RawSize) -> u64 {
        size.0
    }
}

impl<'de> Deserialize<'de> for RawSize {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<RawSize, D::Error> {
        let value = toml::Value::deserialize(deserializer)?;
        let bytes = match &value {
            toml::Value::Integer(bytes) => u64::try_from(*bytes).ok(),
            toml::Value::String(text) => text.parse().ok().map(|Size(bytes)| bytes),
            _ => None,
        };
        // The size must fit into a TOML integer, so that a file can hold it as a number.
        bytes.filter(|bytes| i64::try_from(*bytes).is_ok()).map(RawSize).ok_or_else(|| {
            D::Error::custom(format!("{value} is not a size: write e.g. 65536 or \"4GiB\""))
        })
    }
}

/// Maximum duration. Longer ones could overflow when they are added to a clock.
const MAX_TIME: Span = Span::seconds(366 * 24 * 60 * 60);

/// Declares a table of settings in a file. Missing settings have their defaults, and so do the
/// fields that the table does not list.
///
/// `require_positive` refuses a zero in each setting that is declared with `> 0`. A setting that no
/// longer exists can follow `ignoring`, so that old files still load.
#[macro_export]
macro_rules! table {
    (
        $raw:ident of $target:ty { $($field:ident: $kind:ty $(> $zero:literal)?),* $(,)? }
        $(ignoring $removed:ident)?
    ) => {
        #[derive(serde::Deserialize)]
        #[serde(default, deny_unknown_fields)]
        struct $raw {
            $($field: $kind,)*
            $($removed: Option<serde::de::IgnoredAny>,)?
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
                $raw { $($field: defaults.$field.into(),)* $($removed: None)? }
            }
        }

        impl From<$raw> for $target {
            #[allow(clippy::needless_update)]
            fn from(raw: $raw) -> Self {
                Self { $($field: raw.$field.into(),)* ..Self::default() }
            }
        }
    };
}
pub use table;
