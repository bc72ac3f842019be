//! Parses configuration files, and explains mistakes by their line.

use super::ConfigError;
use std::path::Path;

/// The kind of a configuration file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    Cluster,
    Replica,
    Client,
}

impl Kind {
    /// Detects the kind of a file by keys that only this kind has.
    pub fn of(path: &Path, text: &str) -> Result<Kind, ConfigError> {
        let table: toml::Table =
            toml::from_str(text).map_err(|error| syntax_error(path, text, &error))?;
        Ok(Kind::in_table(&table).unwrap_or(Kind::Cluster))
    }

    fn in_table(table: &toml::Table) -> Option<Kind> {
        let has = |key: &str| table.contains_key(key);
        if has("data") || has("admin") {
            Some(Kind::Replica)
        } else if has("cluster") {
            Some(Kind::Client)
        } else if has("replica") || has("client") {
            Some(Kind::Cluster)
        } else {
            None
        }
    }

    fn name(self) -> &'static str {
        match self {
            Kind::Cluster => "cluster",
            Kind::Replica => "replica",
            Kind::Client => "client",
        }
    }
}

/// Parses a file of this kind.
pub fn parse<T: serde::de::DeserializeOwned>(
    kind: Kind,
    path: &Path,
    text: &str,
) -> Result<T, ConfigError> {
    toml::from_str(text).map_err(|error| {
        let table = toml::from_str::<toml::Table>(text).ok();
        match table.as_ref().and_then(Kind::in_table) {
            Some(found) if found != kind => ConfigError::OtherKind {
                path: path.to_path_buf(),
                found: found.name(),
                wanted: kind.name(),
            },
            _ => syntax_error(path, text, &error),
        }
    })
}

fn syntax_error(path: &Path, text: &str, error: &toml::de::Error) -> ConfigError {
    let before = error.span().and_then(|span| text.get(..span.start));
    ConfigError::Syntax {
        path: path.to_path_buf(),
        line: before.map(|before| 1 + before.matches('\n').count()),
        what: printable_message(error),
    }
}

/// The parser's message on one line. It may quote a file from another party.
pub(super) fn printable_message(error: &toml::de::Error) -> String {
    error.message().replace(|c: char| !c.is_ascii_graphic(), " ")
}
