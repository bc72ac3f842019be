//! The table of all suites, whose first lines explain its fields.

use crate::Result;
use serde::Deserialize;
use std::collections::BTreeMap;

pub const PATH: &str = "tests/suites/table.toml";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Table {
    pub builds: BTreeMap<Build, String>,
    pub tools: BTreeMap<String, Tool>,
    #[serde(rename = "suite")]
    pub suites: Vec<Suite>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Tool {
    pub check: String,
    pub install: Option<String>,
    /// What to do if we cannot install the tool.
    #[serde(default)]
    pub advice: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Suite {
    pub name: String,
    pub about: String,
    pub guards: Vec<String>,
    #[serde(default)]
    pub tools: Vec<String>,
    pub minutes: f64,
    pub build: Option<Build>,
    #[serde(default)]
    pub overlap: Overlap,
    #[serde(default)]
    pub long: bool,
    pub run: String,
    pub evidence: Option<Evidence>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Evidence {
    #[serde(default)]
    pub count: String,
    pub ran: String,
    #[serde(default = "no_failure")]
    pub found: String,
    #[serde(default)]
    pub details: String,
}

fn no_failure() -> String {
    "no failure".into()
}

/// The cheaper build comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Build {
    Debug,
    Release,
}

#[derive(Clone, Copy, PartialEq, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Overlap {
    Computes,
    #[default]
    Waits,
    Alone,
}

impl Table {
    pub fn parse(text: &str) -> Result<Table> {
        let table: Table = toml::from_str(text).map_err(|error| format!("{PATH}: {error}"))?;
        let mut tools = table.suites.iter().flat_map(|suite| &suite.tools);
        if let Some(tool) = tools.find(|tool| !table.tools.contains_key(*tool)) {
            return Err(format!("{PATH} doesn't describe the tool {tool}").into());
        }
        Ok(table)
    }

    pub fn find(&self, name: &str) -> Result<&Suite> {
        let found = self.suites.iter().find(|suite| suite.name == name);
        Ok(found.ok_or_else(|| format!("there is no suite {name}; --list shows them"))?)
    }
}

impl Suite {
    /// The last pattern that matches the path decides.
    pub fn guards(&self, path: &str) -> bool {
        let applies = |pattern: &&String| matches(pattern.trim_start_matches('!'), path);
        self.guards.iter().rfind(applies).is_some_and(|pattern| !pattern.starts_with('!'))
    }
}

pub fn matches(pattern: &str, path: &str) -> bool {
    let Some((start, rest)) = pattern.split_once('*') else { return pattern == path };
    let Some(path) = path.strip_prefix(start) else { return false };
    (0..=path.len()).filter_map(|skipped| path.get(skipped..)).any(|end| matches(rest, end))
}
