//! Timestamps and durations as text. Everything that is printed parses to the same value.

use crate::types::{Span, Timestamp};
use std::fmt;
use std::str::FromStr;
use std::time::{Duration, UNIX_EPOCH};

const MILLISECOND: u64 = 1_000;
const SECOND: u64 = 1_000 * MILLISECOND;
const MINUTE: u64 = 60 * SECOND;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;

/// RFC 3339 ends here, but a hostile file may contain any timestamp.
const YEAR_10000: Timestamp = Timestamp(253_402_300_800 * SECOND);

/// The text is not a point in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected a time in UTC, e.g. 2026-03-01 or 2026-03-01T09:00:00Z")]
pub struct TimestampError;

/// The text is not a duration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected a duration with a unit, e.g. 200ms, 5s or 2h")]
pub struct SpanError;

impl Timestamp {
    /// Rounds down to whole seconds, for display.
    pub fn rounded(self) -> Timestamp {
        Timestamp(self.0 - self.0 % SECOND)
    }
}

/// RFC 3339 in UTC, with microseconds if there are any. After the year 9999: `@` and the number.
impl fmt::Display for Timestamp {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self >= YEAR_10000 {
            return out.pad(&format!("@{}", self.0));
        }
        let time = UNIX_EPOCH + Duration::from_micros(self.0);
        let text = match self.0 % SECOND {
            0 => humantime::format_rfc3339_seconds(time),
            _ => humantime::format_rfc3339_micros(time),
        };
        out.pad(&text.to_string())
    }
}

/// Also accepts a plain date, which means midnight in UTC.
impl FromStr for Timestamp {
    type Err = TimestampError;

    fn from_str(text: &str) -> Result<Timestamp, TimestampError> {
        if let Some(micros) = text.strip_prefix('@') {
            let time = micros.parse().ok().map(Timestamp);
            return time.filter(|time| *time >= YEAR_10000).ok_or(TimestampError);
        }
        // After a fraction of a second, humantime would ignore the offset.
        if text.contains('+') && !text.ends_with("+00:00") {
            return Err(TimestampError);
        }
        let time = humantime::parse_rfc3339_weak(text)
            .or_else(|_| humantime::parse_rfc3339(&format!("{text}T00:00:00Z")));
        let elapsed = time.ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        elapsed.map(|elapsed| Timestamp(Span::from(elapsed).0)).ok_or(TimestampError)
    }
}

impl Span {
    /// Whole milliseconds, as in the JSON fields `..._ms`.
    pub fn as_millis(self) -> u64 {
        self.0 / MILLISECOND
    }

    /// Rounds a measurement down for display: `12ms`, `3.4s`, `5m`, `6h`.
    pub fn rounded(self) -> Span {
        let step = match self.0 {
            0..SECOND => MILLISECOND,
            SECOND..MINUTE => SECOND / 10,
            MINUTE..HOUR => MINUTE,
            HOUR.. => HOUR,
        };
        Span(self.0 - self.0 % step)
    }
}

/// The exact value with a single unit, so it needs no quotes in a shell: `500ms`, `1.5s`, `90s`,
/// `7d`.
impl fmt::Display for Span {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(&match self.0 {
            0 => "0s".to_owned(),
            micros @ 1..MILLISECOND => format!("{micros}us"),
            micros if micros.is_multiple_of(DAY) => format!("{}d", micros / DAY),
            micros if micros.is_multiple_of(HOUR) => format!("{}h", micros / HOUR),
            micros if micros.is_multiple_of(MINUTE) => format!("{}m", micros / MINUTE),
            micros => format!("{:?}", Duration::from_micros(micros)),
        })
    }
}

/// Also accepts several units, as in `1m 30s`.
impl FromStr for Span {
    type Err = SpanError;

    fn from_str(text: &str) -> Result<Span, SpanError> {
        // `humantime` can add the terms itself, but panics if their nanoseconds carry into the
        // largest number of seconds. One term alone cannot do that.
        let mut total = Duration::ZERO;
        let mut rest = text;
        loop {
            let (term, later) = split_after_unit(rest);
            // `humantime` accepts a zero without a unit, but only as the whole text.
            if term == "0" && text != "0" {
                return Err(SpanError);
            }
            let duration = humantime::parse_duration(term).map_err(|_| SpanError)?;
            total = total.checked_add(duration).ok_or(SpanError)?;
            if later.is_empty() {
                return Ok(Span::from(total));
            }
            rest = later;
        }
    }
}

/// Splits `1m 30s` into `1m ` and `30s`.
fn split_after_unit(text: &str) -> (&str, &str) {
    let unit = text.find(char::is_alphabetic).unwrap_or(text.len());
    let next_number = text[unit..].find(|c: char| c.is_ascii_digit());
    text.split_at(next_number.map_or(text.len(), |offset| unit + offset))
}

crate::serialize_as_text!(Timestamp, Span);

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn printed_values_parse(bits: u64, shift in 0..64) {
            for micros in [bits >> shift, 0, YEAR_10000.0 - 1, YEAR_10000.0, u64::MAX] {
                for time in [Timestamp(micros), Timestamp(micros).rounded()] {
                    assert_eq!(time.to_string().parse(), Ok(time));
                }
                for span in [Span(micros), Span(micros).rounded()] {
                    assert_eq!(span.to_string().parse(), Ok(span));
                }
            }
        }
    }

    #[test]
    fn timestamps_are_in_utc() {
        let reprint = |text: &str| text.parse::<Timestamp>().map(|time| time.to_string());
        assert_eq!(reprint("2024-02-29").as_deref(), Ok("2024-02-29T00:00:00Z"));
        assert_eq!(reprint("2026-03-01 09:00:00.5").as_deref(), Ok("2026-03-01T09:00:00.500000Z"));
        for text in ["", "2h", "@1772355600", "2026-02-29", "2026-03-01T09:00:00.5+02:00"] {
            assert_eq!(reprint(text), Err(TimestampError), "{text}");
        }
    }

    #[test]
    fn durations_have_a_single_unit() {
        for text in ["0s", "7us", "500ms", "1.5s", "90s", "2m", "36h", "90d"] {
            assert_eq!(text.parse::<Span>().map(|span| span.to_string()).as_deref(), Ok(text));
        }
        assert_eq!("18446744073709551615s 1000000000ns".parse::<Span>(), Err(SpanError));
        assert_eq!("5".parse::<Span>(), Err(SpanError));
    }

    #[test]
    fn terms_of_a_duration_are_added() {
        for text in ["1m 30s", "1m30s", "1 min 29.5s 500ms"] {
            assert_eq!(text.parse(), Ok(Span::seconds(90)), "{text}");
        }
        assert_eq!("1m 30".parse::<Span>(), Err(SpanError));
        assert_eq!("1m 0".parse::<Span>(), Err(SpanError));
    }
}
