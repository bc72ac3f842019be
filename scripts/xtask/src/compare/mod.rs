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

use crate::options::{Flag, Options};
use crate::process::BINARY;
use crate::{Result, Task};
use measure::Comparison;
use results::Results;
use rows::{Row, Section};
use std::path::PathBuf;

pub const TASK: Task = Task {
    name: "compare",
    about: "Compare throughput and latency with etcd and ZooKeeper",
    flags: &[
        Flag(
            "only",
            "loopback,20ms,native,scaling,regions",
            "sections (also extra), operations or rows, e.g. list,put-16,20ms/cold-get",
        ),
        Flag("rounds", "3", "repetitions of each measurement"),
        Flag("seconds", "3", "duration of a measurement"),
        Flag("warm-up", "0.5", "seconds of load before a measurement"),
        Flag("delay", "0", "milliseconds to add to every link, in each direction"),
        BINARY,
        Flag("etcd", "etcd", "the etcd binary"),
        Flag("min-etcd", "3.5", "refuse older versions of etcd"),
        Flag("write", "false", "update docs/benchmarks.md and the chart; needs no value"),
        Flag("from", "", "use these result files instead of measuring; later ones take precedence"),
    ],
    run,
};

fn run(options: &Options) -> Result {
    let rows = rows::select(&options.list::<String>("only")?)?;
    let write: bool = options.get("write")?;
    if write && options.get::<f64>("delay")? != 0.0 {
        return Err(page::EXTRA_DELAY.into());
    }
    let (results, failures) = if options.text("from").is_empty() {
        Comparison::prepare(options, &rows)?.measure(&rows)?
    } else {
        (Results::load(&options.list::<PathBuf>("from")?)?, Vec::new())
    };
    print_tables(&results, &rows);
    if write {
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
