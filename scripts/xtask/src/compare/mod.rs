//! Compares Quorate with three nodes of etcd and of ZooKeeper: on one machine, with syncs, under the
//! same closed-loop load. `tests/benches/load` generates the load, and `tests/benches/delay`
//! simulates distances.

mod chart;
mod deployment;
mod etcd;
mod measure;
mod network;
mod page;
mod quorate;
mod results;
mod rows;
mod tables;
mod tools;
mod zookeeper;

use crate::Result;
use crate::process::Binary;
use clap::Args;
use measure::Comparison;
use results::Results;
use rows::{Row, Section};
use std::num::NonZeroU32;
use std::path::PathBuf;

/// Compare throughput and latency with etcd and ZooKeeper
#[derive(Args)]
pub struct Options {
    /// Sections (also extra), operations or rows, e.g. list,put-16,20ms/cold-get
    #[arg(long, value_delimiter = ',', default_value = "loopback,20ms,native,scaling,regions")]
    only: Vec<String>,
    /// Repetitions of each measurement
    #[arg(long, default_value = "3")]
    rounds: NonZeroU32,
    /// Duration of a measurement
    #[arg(long, default_value = "3")]
    seconds: f64,
    /// Seconds of load before a measurement
    #[arg(long, default_value = "0.5")]
    warm_up: f64,
    /// Milliseconds to add to every link, in each direction
    #[arg(long, default_value = "0")]
    delay: f64,
    #[command(flatten)]
    binary: Binary,
    /// Use this etcd binary instead of building the version in tests/benches/go.mod
    #[arg(long, value_name = "FILE")]
    etcd: Option<PathBuf>,
    /// Refuse older versions of etcd
    #[arg(long, default_value = "3.5")]
    min_etcd: String,
    /// Update docs/benchmarks.md and the chart
    #[arg(long)]
    write: bool,
    /// Use these result files instead of measuring; later ones take precedence
    #[arg(long, value_name = "FILE", value_delimiter = ',')]
    from: Vec<PathBuf>,
}

pub fn run(options: &Options) -> Result {
    let rows = rows::select(&options.only)?;
    if options.write && options.delay != 0.0 {
        return Err(page::EXTRA_DELAY.into());
    }
    let (results, failures) = if options.from.is_empty() {
        Comparison::prepare(options, &rows)?.measure(&rows)?
    } else {
        (Results::load(&options.from)?, Vec::new())
    };
    print_tables(&results, &rows);
    if options.write {
        page::update(&results, &rows)?;
    }
    if failures.is_empty() {
        return Ok(());
    }
    Err(format!("these measurements failed:\n  {}", failures.join("\n  ")).into())
}

fn print_tables(results: &Results, rows: &[Row]) {
    println!("{}", results.setup);
    for section in Section::ALL {
        let rows = results.measured(section, rows);
        if !rows.is_empty() {
            println!("\n## {}\n\n{}", section.title(), tables::render(results, section, &rows));
        }
    }
}
