//! What `get` and `list` share: their options, and the report of how a result was read.

use crate::Failure;
use crate::output::now;
use clap::{Args, ValueEnum};
use quorate_client::{Freshness, ReadMode, ReadSource};
use quorate_core::types::{Seq, Span, Timestamp};
use serde::Serialize;

/// Which replicas answer a read, and how fresh the result is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum ReadFrom {
    /// Linearizable: the latest value, confirmed by a quorum of replicas
    Quorum,
    /// Linearizable: the latest value, ordered through consensus like a write
    Ordered,
    /// Possibly stale: the value at the last checkpoint, with a proof from one replica
    Proved,
}

#[derive(Args)]
pub struct ReadArgs {
    /// Read consistency [default: quorum]
    #[arg(long, value_enum, value_name = "MODE")]
    read: Option<ReadFrom>,
    /// Maximum age of a proved value by the local clock, e.g. 30s [default: unlimited]
    #[arg(long, value_name = "DURATION")]
    max_age: Option<Span>,
    /// Read at this revision [default: the latest]
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    pub revision: u64,
    /// Also show which client last changed each key
    #[arg(long)]
    pub writer: bool,
}

impl ReadArgs {
    pub fn mode(&self, default: ReadFrom) -> Result<ReadMode, Failure> {
        match (self.read.unwrap_or(default), self.max_age) {
            (ReadFrom::Proved, age) => Ok(ReadMode::Proved(Freshness {
                time: age.map_or(Timestamp(0), |age| now().minus(age)),
                ..Freshness::default()
            })),
            (_, Some(_)) => Err(Failure::usage(
                "--max-age applies only to proved reads: add --read proved, or omit --max-age to \
                 read the latest value",
            )),
            (ReadFrom::Quorum, None) => Ok(ReadMode::Quorum),
            (ReadFrom::Ordered, None) => Ok(ReadMode::Ordered),
        }
    }
}

/// The read mode and the age of a result.
#[derive(Serialize)]
#[serde(tag = "read", rename_all = "lowercase")]
pub enum SourceJson {
    Quorum { changed: Seq },
    Ordered { seq: Seq },
    Proved { checkpoint: Seq, time: Timestamp, age_ms: u64 },
}

impl From<&ReadSource> for SourceJson {
    fn from(source: &ReadSource) -> SourceJson {
        match source {
            ReadSource::Quorum { changed } => SourceJson::Quorum { changed: *changed },
            ReadSource::Ordered { seq } => SourceJson::Ordered { seq: *seq },
            ReadSource::Proved(proved) => SourceJson::Proved {
                checkpoint: proved.seq(),
                time: proved.time,
                age_ms: age(proved.time).as_millis(),
            },
        }
    }
}

/// Prints the age of a proved result to standard error.
pub fn print_age(source: &ReadSource) {
    if let ReadSource::Proved(proved) = source {
        let age = age(proved.time).rounded();
        note!("quorate: value proved at checkpoint {}, {age} ago", proved.seq());
    }
}

/// The age of an agreed time by the local clock.
fn age(time: Timestamp) -> Span {
    Span(now().0.saturating_sub(time.0))
}
