//! The rights of first clients, as party files and the cluster file list them.

use quorate_state::{KeyRange, Right, Rights};
use std::fmt;
use std::str::FromStr;

/// Maximum bytes of a prefix.
const MAX_PREFIX_BYTES: usize = 128;

/// Access to the keys with a prefix: `r:PREFIX`, `w:PREFIX` or `rw:PREFIX`. The prefix is safe to print.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Grant {
    read: bool,
    write: bool,
    prefix: String,
}

impl Grant {
    /// Read and write access to all keys.
    pub fn everything() -> Grant {
        Grant { read: true, write: true, prefix: String::new() }
    }

    /// The rights of a client with these grants.
    pub fn rights(grants: &[Grant]) -> Rights {
        let right = |grant: &Grant| Right {
            keys: KeyRange::prefix(grant.prefix.as_bytes()),
            read: grant.read,
            write: grant.write,
        };
        Rights { keys: grants.iter().map(right).collect(), ..Rights::default() }
    }

    /// Whether it allows writes to keys without this prefix.
    pub fn writes_outside(&self, prefix: &str) -> bool {
        self.write && !self.prefix.starts_with(prefix)
    }
}

impl FromStr for Grant {
    type Err = String;

    fn from_str(text: &str) -> Result<Grant, String> {
        let is_plain = |prefix: &str| {
            prefix.len() <= MAX_PREFIX_BYTES && prefix.chars().all(|c| c.is_ascii_graphic())
        };
        match text.split_once(':') {
            Some((access @ ("r" | "w" | "rw"), prefix)) if is_plain(prefix) => {
                Ok(Grant { read: access != "w", write: access != "r", prefix: prefix.into() })
            }
            _ => Err(format!(
                "{text:?} is not a right: write r:PREFIX, w:PREFIX or rw:PREFIX, with a prefix of at \
                 most {MAX_PREFIX_BYTES} printable ASCII characters and no spaces"
            )),
        }
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (read, write) = (if self.read { "r" } else { "" }, if self.write { "w" } else { "" });
        write!(out, "{read}{write}:{}", self.prefix)
    }
}
