//! Experiments on links with a limited bandwidth.
//!
//! The delay proxy of the other sections cannot limit a host's bandwidth. So here each server has a
//! network namespace, and each trial runs in a process of its own, which may create those.

mod catch_up;
mod hosts;
mod primary_change;
mod testbed;

pub use hosts::check_support;

use super::results::Results;
use super::tools::Tools;
use crate::Result;
use crate::process::CommandExt;
use clap::Args;
use serde_json::Value;
use std::fs;
use std::path::{Path, PathBuf};

/// A section of the results, with a table of its own.
#[derive(Clone, Copy, PartialEq)]
pub enum Experiment {
    CatchUp,
    PrimaryChange,
}

impl Experiment {
    pub const ALL: [Self; 2] = [Self::CatchUp, Self::PrimaryChange];

    /// For `--only`, and in the docs.
    pub fn name(self) -> &'static str {
        match self {
            Self::CatchUp => "catch-up",
            Self::PrimaryChange => "primary-change",
        }
    }

    pub fn title(self) -> &'static str {
        match self {
            Self::CatchUp => "A catch-up on a slow link",
            Self::PrimaryChange => "A change of the primary on slow links",
        }
    }

    pub fn scenarios(self) -> Vec<Scenario> {
        match self {
            Self::CatchUp => catch_up::SCENARIOS.to_vec(),
            Self::PrimaryChange => primary_change::SIZES.map(Scenario::PrimaryChange).to_vec(),
        }
    }

    pub fn render(self, results: &Results) -> String {
        match self {
            Self::CatchUp => catch_up::render(results),
            Self::PrimaryChange => primary_change::render(results),
        }
    }
}

#[derive(Clone, Copy, PartialEq)]
pub enum Product {
    Quorate,
    Etcd,
}

/// What one trial measures.
#[derive(Clone, Copy)]
pub enum Scenario {
    CatchUp(Product),
    PrimaryChange(primary_change::Size),
}

impl Scenario {
    pub fn product(self) -> Product {
        if let Self::CatchUp(product) = self { product } else { Product::Quorate }
    }

    /// Where the results have its figures.
    pub fn key(self) -> String {
        match self {
            Self::CatchUp(Product::Quorate) => "catch-up/quorate".into(),
            Self::CatchUp(Product::Etcd) => "catch-up/etcd".into(),
            Self::PrimaryChange(size) => format!("primary-change/{}", size.replicas),
        }
    }

    fn from_key(key: &str) -> std::result::Result<Self, &'static str> {
        let mut all = Experiment::ALL.into_iter().flat_map(Experiment::scenarios);
        all.find(|scenario| scenario.key() == key).ok_or("no such scenario")
    }

    /// Keeps the logs in `directory` only after a failure.
    pub fn measure(self, tools: &Tools, directory: &Path) -> Result<Value> {
        fs::create_dir_all(directory)?;
        let binary = if self.product() == Product::Etcd { &tools.etcd } else { &tools.quorate };
        let figures = hosts::isolated(std::env::current_exe()?)
            .args(["trial", &self.key()])
            .args([binary, &tools.load, directory])
            .read()
            .map_err(|_| "the trial has failed, and has printed the cause above")?;
        fs::remove_dir_all(directory)?;
        Ok(serde_json::from_str(&figures)?)
    }
}

/// Measure one scenario for `compare`, and print its figures as JSON
#[derive(Args)]
pub struct Trial {
    #[arg(value_parser = Scenario::from_key)]
    scenario: Scenario,
    /// Quorate or etcd
    binary: PathBuf,
    /// The binary of tests/go/load
    load: PathBuf,
    /// For data and logs
    directory: PathBuf,
}

impl Trial {
    pub fn run(&self) -> Result {
        let figures = match self.scenario {
            Scenario::CatchUp(_) => catch_up::measure(self)?,
            Scenario::PrimaryChange(size) => primary_change::measure(self, size)?,
        };
        println!("{figures}");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn result_without_etcd_is_printed_but_not_published() {
        let mut results = Results::new(String::new(), 0);
        results.push(Scenario::CatchUp(Product::Quorate).key(), json!({ "catch_up_s": 1.5 }));
        let keys = Experiment::CatchUp.scenarios().into_iter().map(Scenario::key);
        assert!(results.only(keys.collect()).is_none());
        assert!(Experiment::CatchUp.render(&results).contains("| 1.5 | - | - |"));
    }
}
