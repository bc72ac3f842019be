//! Parameters of the cluster and settings of its replicas, by name.

use crate::ClusterError;
use quorate_config::{InitOptions, Layout};
use quorate_core::types::Span;
use quorate_message::Parameters;
use quorate_message::parameters::Assignment;
use quorate_node::internal::ReplicaConfig;
use std::fmt::Display;
use std::fs;
use std::str::FromStr;

/// The header of the first TOML table that tests are allowed to change in a replica's configuration
/// file. Everything before it holds the paths, the addresses and the log settings, on which a test
/// cluster relies.
const FIRST_TABLE: &str = "\n[settings]\n";

/// The settings of the table `[testing]`. A generated replica file does not list them, so they have
/// to be added instead of replaced.
const FOR_TESTS: [&str; 3] = ["scrub_interval", "segment_bytes", "tentative_threshold"];

/// A value for a parameter of the cluster, or for a setting of all its replicas.
#[derive(Clone, Debug)]
pub struct Setting {
    name: String,
    value: String,
}

/// The parameters of a cluster for tests, unless a test sets others.
pub fn default_parameters() -> Parameters {
    Parameters {
        // Checkpoints appear within seconds, and an epoch ends soon after a wipe (EP-16).
        checkpoint_interval: 16,
        window: 32,
        // Any other pause would double each time that the same disk is wiped (EP-6).
        recovery_spacing: Span::ZERO,
        ..Parameters::recommended()
    }
}

/// Writes the files of a new cluster. If two settings have the same name, the later one wins.
pub fn write_files(mut options: InitOptions, settings: &[Setting]) -> Result<Layout, ClusterError> {
    for setting in settings.iter().filter(|setting| setting.is_parameter()) {
        let assignment = format!("{}={}", setting.name, setting.value).parse::<Assignment>();
        let assignment = assignment.map_err(|error| setting.refuse(error))?;
        options.parameters = options.parameters.with(&[assignment]);
    }
    let layout = quorate_config::init(&options)?;
    for setting in settings.iter().filter(|setting| !setting.is_parameter()) {
        setting.apply_to_replicas(&layout)?;
    }
    // Some values are valid only together, so they are checked last.
    ReplicaConfig::load(&layout.replicas[0])?;
    Ok(layout)
}

impl Setting {
    /// Creates a setting. Write `value` as in a configuration file, but without quotes.
    pub fn new(name: &str, value: impl Display) -> Setting {
        Setting { name: name.to_owned(), value: value.to_string() }
    }

    /// Writes this setting into each replica's file. A generated file has a line for every setting
    /// meant for operators, possibly commented out, and that line is replaced.
    pub fn apply_to_replicas(&self, layout: &Layout) -> Result<(), ClusterError> {
        let Setting { name, value } = self;
        let is_bare = value.parse::<u64>().is_ok() || value.parse::<bool>().is_ok();
        let new = if is_bare { format!("{name} = {value}") } else { format!("{name} = {value:?}") };
        let is_own = |line: &&str| line.trim_start_matches("# ").starts_with(&format!("{name} = "));
        for path in &layout.replicas {
            let text = quorate_config::read(path)?;
            if FOR_TESTS.contains(&name.as_str()) {
                let earlier = format!("testing.{name} = ");
                let others = text.split_inclusive('\n').filter(|line| !line.starts_with(&earlier));
                fs::write(path, format!("testing.{new}\n{}", String::from_iter(others)))?;
                continue;
            }
            let (_, tables) = text.split_once(FIRST_TABLE).unwrap_or_default();
            let old = tables.lines().find(is_own).ok_or_else(|| {
                self.refuse(
                    "it is neither a parameter, nor in a replica's [settings], [limits] or \
                     [storage]; see docs/reference/configuration.md",
                )
            })?;
            fs::write(path, text.replace(&format!("\n{old}\n"), &format!("\n{new}\n")))?;
        }
        Ok(())
    }

    fn is_parameter(&self) -> bool {
        Parameters::default().values().any(|(name, _)| name == self.name)
    }

    fn refuse(&self, why: impl Display) -> ClusterError {
        ClusterError::Setting { name: self.name.clone(), why: why.to_string() }
    }
}

impl FromStr for Setting {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Setting, &'static str> {
        let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE, e.g. term=5s")?;
        Ok(Setting::new(name, value))
    }
}
