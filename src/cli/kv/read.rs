//! What the reads of one key and of a prefix share: their options, and the report of how a result was read.

use clap::{Args, ValueEnum};
use quorate_client::internal::ReadMode;
use quorate_core::types::Seq;
use quorate_session::ReadSource;
use serde::Serialize;

/// How the replicas answer a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum ReadFrom {
    /// Linearizable: the latest value, confirmed by a quorum of replicas
    Quorum,
    /// Linearizable: the latest value, ordered through consensus like a write
    Ordered,
}

#[derive(Args)]
pub struct ReadArgs {
    /// Read consistency [default: quorum]
    #[arg(long, value_enum, value_name = "MODE")]
    read: Option<ReadFrom>,
    /// Read at this revision [default: the latest]
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    pub revision: u64,
    /// Also show which client last changed each key
    #[arg(long)]
    pub writer: bool,
}

impl ReadArgs {
    pub fn mode(&self, default: ReadFrom) -> ReadMode {
        match self.read.unwrap_or(default) {
            ReadFrom::Quorum => ReadMode::Quorum,
            ReadFrom::Ordered => ReadMode::Ordered,
        }
    }
}

/// The read mode and the sequence number of a result.
#[derive(Serialize)]
#[serde(tag = "read", rename_all = "lowercase")]
pub enum SourceJson {
    Quorum { changed: Seq },
    Ordered { seq: Seq },
}

impl From<&ReadSource> for SourceJson {
    fn from(source: &ReadSource) -> SourceJson {
        match source {
            ReadSource::Quorum { changed } => SourceJson::Quorum { changed: *changed },
            ReadSource::Ordered { seq } => SourceJson::Ordered { seq: *seq },
        }
    }
}
