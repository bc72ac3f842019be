//! Parses configuration files, and explains mistakes by their line.

use super::ConfigError;
use std::path::Path;

/// The kind of a configuration file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ConfigKind {
    Cluster,
    Replica,
    Client,
}

impl ConfigKind {
    /// Detects the kind of a file by keys that only this kind has.
    pub fn of(path: &Path, text: &str) -> Result<ConfigKind, ConfigError> {
        let table: toml::Table =
            toml::from_str(text).map_err(|error| syntax_error(path, text, &error))?;
        Ok(ConfigKind::in_table(&table).unwrap_or(ConfigKind::Cluster))
    }

    pub(super) fn in_table(table: &toml::Table) -> Option<ConfigKind> {
        let has = |key: &str| table.contains_key(key);
        if has("data") || has("admin") {
            Some(ConfigKind::Replica)
        } else if has("cluster") {
            Some(ConfigKind::Client)
        } else if has("replica") || has("client") {
            Some(ConfigKind::Cluster)
        } else {
            None
        }
    }

    /// A file of this kind with all its settings. `templates` links to `config/`, because a package
    /// has only the files of its own directory.
    fn example(self) -> &'static str {
        match self {
            ConfigKind::Cluster => include_str!("templates/cluster.toml"),
            ConfigKind::Replica => include_str!("templates/replica-0.toml"),
            ConfigKind::Client => include_str!("templates/client-0.toml"),
        }
    }

    fn name(self) -> &'static str {
        match self {
            ConfigKind::Cluster => "cluster",
            ConfigKind::Replica => "replica",
            ConfigKind::Client => "client",
        }
    }
}

/// Parses a file of this kind.
pub fn parse<T: serde::de::DeserializeOwned>(
    kind: ConfigKind,
    path: &Path,
    text: &str,
) -> Result<T, ConfigError> {
    toml::from_str(text).map_err(|error| {
        let table = toml::from_str::<toml::Table>(text).ok();
        match table.as_ref().and_then(ConfigKind::in_table) {
            Some(found) if found != kind => ConfigError::OtherKind {
                path: path.to_path_buf(),
                found: found.name(),
                wanted: kind.name(),
            },
            _ => match misplaced(kind, text, &error) {
                Some(what) => ConfigError::Syntax {
                    path: path.to_path_buf(),
                    line: line_of(text, &error),
                    what,
                },
                None => syntax_error(path, text, &error),
            },
        }
    })
}

/// Names the right table, if the error is about a setting in another one.
fn misplaced(kind: ConfigKind, text: &str, error: &toml::de::Error) -> Option<String> {
    fn table_at_end(text: &str) -> Option<&str> {
        text.lines().rev().map(str::trim).find(|line| line.starts_with('['))
    }
    let span = error.span()?;
    let name = text.get(span.clone())?;
    let found = table_at_end(text.get(..span.start)?);
    let example = kind.example().replace("\n# ", "\n");
    let setting = format!("\n{name} = ");
    let tables: Vec<_> =
        example.match_indices(&setting).map(|(at, _)| table_at_end(&example[..at])).collect();
    Some(match tables.first().filter(|_| !tables.contains(&found))? {
        Some(table) => format!("`{name}` belongs in {table}"),
        None => format!("`{name}` belongs before the first table"),
    })
}

fn line_of(text: &str, error: &toml::de::Error) -> Option<usize> {
    Some(1 + text.get(..error.span()?.start)?.matches('\n').count())
}

fn syntax_error(path: &Path, text: &str, error: &toml::de::Error) -> ConfigError {
    let line = line_of(text, error);
    let what = printable_message(error);
    ConfigError::Syntax { path: path.to_path_buf(), line, what }
}

/// The parser's message on one line. It may quote a file from another party.
pub(super) fn printable_message(error: &toml::de::Error) -> String {
    error.message().replace(|c: char| !c.is_ascii_graphic(), " ")
}
