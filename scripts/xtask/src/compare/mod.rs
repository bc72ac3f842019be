//! Compares Quorate with four servers of SmartBFT or CometBFT, and with three nodes of etcd: on one
//! machine, with syncs, under the same closed-loop load. `tests/go/load` generates the load, and
//! `tests/go/delay` simulates distances. Only [`slow_links`] needs separate hosts.

mod attacks;
mod chart;
mod deployment;
mod etcd;
mod measure;
mod network;
mod page;
mod peers;
mod quorate;
mod results;
mod rows;
mod slow_links;
mod tables;
mod tools;

pub use slow_links::Trial;

use crate::Result;
use crate::process::Binary;
use clap::Args;
use measure::Comparison;
use results::Results;
use rows::{Section, Selection};
use std::num::NonZeroU32;
use std::path::PathBuf;

/// Compare throughput and latency with SmartBFT, CometBFT and etcd
#[derive(Args)]
pub struct Options {
    /// Sections, operations or rows, e.g. list,put-16,regions/get,catch-up
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "hostile,smartbft,cometbft,loopback,native,scaling,regions,catch-up,primary-change"
    )]
    only: Vec<String>,
    /// Repetitions of each measurement
    #[arg(long, default_value = "3")]
    rounds: NonZeroU32,
    /// Duration of a measurement
    #[arg(long, default_value = "3")]
    seconds: f64,
    /// Duration of a measurement that writes, on a full history; 0 measures it like the others, on
    /// an empty store
    #[arg(long, default_value = "10")]
    write_seconds: f64,
    /// Seconds of load before a measurement
    #[arg(long, default_value = "0.5")]
    warm_up: f64,
    /// Milliseconds to add to every link, in each direction
    #[arg(long, default_value = "0")]
    delay: f64,
    #[command(flatten)]
    binary: Binary,
    /// Use this etcd binary instead of building the version in tests/go/go.mod
    #[arg(long, value_name = "FILE")]
    etcd: Option<PathBuf>,
    /// Do not measure etcd
    #[arg(long, conflicts_with_all = ["write", "from"])]
    no_etcd: bool,
    /// Refuse older versions of etcd
    #[arg(long, default_value = "3.5")]
    min_etcd: String,
    /// Publish the results: update docs/reference/benchmarks.md, its raw results and the chart
    #[arg(long)]
    write: bool,
    /// Use these result files instead of measuring; later ones take precedence
    #[arg(long, value_name = "FILE", value_delimiter = ',')]
    from: Vec<PathBuf>,
}

pub fn run(options: &Options) -> Result {
    let selection = rows::select(&options.only)?;
    if options.write && options.delay != 0.0 {
        return Err(page::EXTRA_DELAY.into());
    }
    let (results, failures) = if options.from.is_empty() {
        Comparison::prepare(options, &selection)?.measure(&selection)?
    } else {
        (Results::load(&options.from)?, Vec::new())
    };
    print_tables(&results, &selection);
    if options.write {
        page::update(&results)?;
    }
    if failures.is_empty() {
        return Ok(());
    }
    Err(format!("these measurements failed:\n  {}", failures.join("\n  ")).into())
}

fn print_tables(results: &Results, selection: &Selection) {
    println!("{}", if selection.rows.is_empty() { results.environment() } else { &results.setup });
    for section in Section::ALL {
        let rows = results.with_figures(section, &selection.rows);
        if !rows.is_empty() {
            println!("\n## {}\n\n{}", section.title(), tables::render(results, section, &rows));
        }
    }
    for experiment in &selection.experiments {
        println!("\n## {}\n\n{}", experiment.title(), experiment.render(results));
    }
}
