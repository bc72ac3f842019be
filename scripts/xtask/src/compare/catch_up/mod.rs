//! How fast a server catches up on a slow link, and how many bytes that takes.
//!
//! The delay proxy of the other sections cannot limit a host's bandwidth. So here each server has a
//! network namespace, and each trial runs in a process of its own, which may create those.

mod hosts;
mod testbed;
mod trial;

pub use hosts::check_support;
pub use trial::Trial;

use super::results::{Results, median};
use super::tables::{number, table};
use super::tools::Tools;
use crate::Result;
use crate::process::CommandExt;
use clap::ValueEnum;
use serde_json::Value;
use std::fs;
use std::path::Path;

/// The name of this section, for `--only` and in the docs.
pub const NAME: &str = "catch-up";

#[derive(Clone, Copy, PartialEq, ValueEnum)]
pub enum Product {
    Quorate,
    Etcd,
}

impl Product {
    pub const ALL: [Self; 2] = [Self::Quorate, Self::Etcd];

    fn name(self) -> &'static str {
        match self {
            Self::Quorate => "quorate",
            Self::Etcd => "etcd",
        }
    }

    /// Where the results have its figures.
    pub fn key(self) -> String {
        format!("{NAME}/{}", self.name())
    }

    /// Keeps the logs in `directory` only after a failure.
    pub fn measure(self, tools: &Tools, directory: &Path) -> Result<Value> {
        fs::create_dir_all(directory)?;
        let binary = if self == Self::Etcd { &tools.etcd } else { &tools.quorate };
        let figures = hosts::isolated(std::env::current_exe()?)
            .args(["trial", self.name()])
            .args([binary, &tools.load, directory])
            .read()
            .map_err(|_| "the trial has failed, and has printed the cause above")?;
        fs::remove_dir_all(directory)?;
        Ok(serde_json::from_str(&figures)?)
    }
}

pub fn is_complete(results: &Results) -> bool {
    Product::ALL.iter().all(|product| results.contains(&product.key()))
}

pub fn render(results: &Results) -> String {
    let row = |(field, label): (&str, &str)| {
        let [ours, etcd] = Product::ALL.map(|product| median(results.field(&product.key(), field)));
        let ratio = ours.zip(etcd).map(|(ours, etcd)| format!("{:.2}", ours / etcd));
        let cells = [Some(label.to_owned()), ours.map(number), etcd.map(number), ratio];
        cells.map(|cell| cell.unwrap_or("-".into())).to_vec()
    };
    let header = ["figure", "Quorate", "etcd", "ratio"].map(String::from).to_vec();
    let figures = [("catch_up_s", "catch-up, s"), ("traffic_mb", "traffic, MB")];
    table(header, figures.into_iter().map(row))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn result_without_etcd_is_printed_but_not_published() {
        let mut results = Results::new(String::new(), 0);
        results.push(Product::Quorate.key(), json!({ "catch_up_s": 1.5 }));
        assert!(!is_complete(&results));
        assert!(render(&results).contains("| 1.5 | - | - |"));
    }
}
