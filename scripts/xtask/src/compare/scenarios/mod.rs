//! Scenarios on separate hosts: slow links, a host that goes dark, applications in all regions, and
//! one party beside another.
//! Each trial has a time limit, and new hosts and servers. `tests/go/scenario` or `tests/go/load` is its load.

mod hosts;
mod neighbours;
mod tables;
mod testbed;
mod trial;

pub use hosts::check_support;
pub use tables::render;
pub use trial::Trial;

use super::results::Results;
use super::tools::Tools;
use crate::Result;
use crate::process::CommandExt;
use clap::ValueEnum;
use hosts::{Host, SERVERS};
use serde_json::Value;
use std::fs;
use std::path::Path;

#[derive(Clone, Copy, PartialEq, ValueEnum)]
pub enum Table {
    Links,
    Primaries,
    Neighbours,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
pub enum Product {
    Quorate,
    Etcd,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
pub enum Scenario {
    BigPut,
    CatchUp,
    SlowBackup,
    BigPuts,
    SlowList,
    SlowWatch,
    Dark,
    Busy,
    Down,
    Idle,
    BesideLarge,
    BesideSmall,
    BesideLists,
    BesideSorts,
    KeysLarge,
    KeysSmall,
    KeysLists,
    KeysSorts,
    HeavyLarge,
    HeavySmall,
}

/// The name on the command line, and in the results.
pub fn name(value: impl ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}

impl Table {
    pub const ALL: [Self; 3] = [Self::Links, Self::Primaries, Self::Neighbours];

    pub fn title(self) -> &'static str {
        match self {
            Self::Links => "Slow links",
            Self::Primaries => "All regions and primaries",
            Self::Neighbours => "Beside another party",
        }
    }

    pub fn scenarios(self) -> Vec<Scenario> {
        Scenario::value_variants()
            .iter()
            .copied()
            .filter(|scenario| scenario.table() == self)
            .collect()
    }

    /// Those of the selected scenarios of this table that have results for all their trials.
    pub fn measured(self, results: &Results, selected: &[Scenario]) -> Vec<Scenario> {
        let is_measured =
            |scenario: &Scenario| scenario.plan().all(|run| results.contains(&run.key()));
        self.scenarios()
            .into_iter()
            .filter(|scenario| selected.contains(scenario) && is_measured(scenario))
            .collect()
    }

    /// Those of the selected scenarios of this table that have any result.
    pub fn with_figures(self, results: &Results, selected: &[Scenario]) -> Vec<Scenario> {
        let has_figures =
            |scenario: &Scenario| scenario.plan().any(|run| results.contains(&run.key()));
        selected
            .iter()
            .copied()
            .filter(|scenario| scenario.table() == self && has_figures(scenario))
            .collect()
    }

    /// On slow links, both systems send the same number of copies. Elsewhere, a fourth node
    /// would only make etcd slower.
    fn nodes(self, product: Product) -> &'static [Host] {
        match (self, product) {
            (Self::Primaries | Self::Neighbours, Product::Etcd) => &SERVERS[..3],
            _ => &SERVERS,
        }
    }
}

impl Scenario {
    fn table(self) -> Table {
        match self {
            Self::Busy | Self::Down | Self::Idle => Table::Primaries,
            Self::BigPut
            | Self::CatchUp
            | Self::SlowBackup
            | Self::BigPuts
            | Self::SlowList
            | Self::SlowWatch
            | Self::Dark => Table::Links,
            _ => Table::Neighbours,
        }
    }

    /// The values of `--only` that select this scenario. The last one is the most specific.
    pub fn selectors(self) -> [String; 3] {
        let table = name(self.table());
        let scenario = name(self);
        [table.clone(), scenario.clone(), format!("{table}/{scenario}")]
    }

    /// The systems take turns.
    pub fn plan(self) -> impl Iterator<Item = Run> {
        let runs = SERVERS.into_iter().flat_map(move |primary| {
            [Product::Quorate, Product::Etcd].map(|product| Run {
                scenario: self,
                product,
                primary,
            })
        });
        runs.filter(move |run| match self.table() {
            Table::Links | Table::Neighbours => run.primary == SERVERS[0],
            Table::Primaries if self == Self::Down && run.primary == trial::OREGON => false,
            Table::Primaries => self.table().nodes(run.product).contains(&run.primary),
        })
    }
}

/// A scenario for one system, with its primary or leader on one host.
#[derive(Clone, Copy)]
pub struct Run {
    scenario: Scenario,
    product: Product,
    primary: Host,
}

impl Run {
    pub fn is_etcd(self) -> bool {
        self.product == Product::Etcd
    }

    pub fn key(self) -> String {
        let [.., scenario] = self.scenario.selectors();
        format!("{scenario}/{}-{}", name(self.product), self.primary.0)
    }

    /// Keeps the logs in `directory` only after a failure.
    pub fn measure(self, tools: &Tools, directory: &Path) -> Result<Value> {
        fs::create_dir_all(directory)?;
        let binary = if self.is_etcd() { &tools.etcd } else { &tools.quorate };
        let figures = hosts::isolated(std::env::current_exe()?)
            .args(["trial", &name(self.scenario), &name(self.product), &self.primary.0.to_string()])
            .args([binary, &tools.scenario, &tools.load, &tools.delay, directory])
            .read()
            .map_err(|_| "the trial has failed, and has printed the cause above")?;
        fs::remove_dir_all(directory)?;
        Ok(serde_json::from_str(&figures)?)
    }
}
