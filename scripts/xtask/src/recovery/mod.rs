//! Measures how long a server with a large state takes to return, after a crash and after the loss
//! of its disk. Quorate and etcd get the same data and the same events, idle and under load.

mod etcd;
mod quorate;

use crate::compare::tools::{GO_MODULE, build_go, describe_machine};
use crate::process::{Binary, CommandExt, Server, scratch_directory, supervised, wait_until};
use crate::{Result, http};
use clap::Args;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

/// Measure snapshot, restart and disk replacement with a large state
#[derive(Args)]
pub struct Options {
    /// Keys in the state, each with a value of 1 KiB
    #[arg(long, default_value = "300000")]
    keys: u64,
    /// Measure etcd instead, which is built from source
    #[arg(long)]
    etcd: bool,
    /// Leave out the events under load
    #[arg(long)]
    idle: bool,
    /// Port of the first server
    #[arg(long, default_value = "24100")]
    base_port: u16,
    #[command(flatten)]
    binary: Binary,
}

/// Bytes of history for each key. That is about the ratio of Quorate's default limits.
const HISTORY_BYTES_PER_KEY: u64 = 300;

/// So many puts nearly fill the log that replica 0 replays at a start (CP-7).
const PUTS_OF_LONGEST_LOG: u64 = 190_000;

/// A restart is short, so we report the median of this many.
const RESTARTS: usize = 3;

/// What differs between the two systems. Servers are numbered from 0.
trait System {
    /// Where the load goes, by etcd's API.
    fn client_port(&self) -> u16;
    fn data_directory(&self, id: u16) -> PathBuf;
    fn start(&self, id: u16) -> Result<Server>;
    fn start_without_data(&self, id: u16) -> Result<Server>;
    /// None unless the server is ready.
    fn revision(&self, id: u16) -> Option<u64>;
    fn save_snapshot(&self, file: &Path) -> Result;
    /// Ends an epoch, if there are any. Returns the longest put meanwhile.
    fn end_epoch(&self) -> Result<Option<Duration>>;
}

/// The server that never fails. It is etcd's leader.
const WITNESS: u16 = 2;

/// A server has caught up if it is at most this many revisions behind.
const MAX_LAG: u64 = 1_000;

struct Experiment {
    system: Box<dyn System>,
    servers: Vec<Option<Server>>,
    directory: PathBuf,
    keys: u64,
}

pub fn run(options: &Options) -> Result {
    let directory = scratch_directory("recovery")?;
    build_go(GO_MODULE, "./load", &directory)?;
    let start = if options.etcd { etcd::start } else { quorate::start };
    let (system, servers) = start(options, &directory)?;
    let servers = servers.into_iter().map(Some).collect();
    let mut experiment =
        Experiment { system, servers, directory: directory.clone(), keys: options.keys };

    println!("{}\n\n| event | result |\n| --- | ---: |", describe_machine(&directory)?);
    experiment.measure_idle()?;
    if !options.idle {
        experiment.measure_under_load()?;
    }
    drop(experiment);
    Ok(fs::remove_dir_all(directory)?)
}

fn report(event: &str, time: Duration) {
    println!("| {event} | {:.2} s |", time.as_secs_f64());
}

impl Experiment {
    fn measure_idle(&mut self) -> Result {
        let history = self.keys * HISTORY_BYTES_PER_KEY;
        self.load(&format!("-operation get -history-bytes {history} -duration 200ms")).read()?;
        self.wait_for(0)?;
        let peak =
            self.servers[0].as_ref().and_then(Server::peak_memory).ok_or("server 0 has exited")?;
        println!("| peak memory of a server | {} MiB |", peak >> 20);

        // A replica saves its state when it stops in good order.
        self.servers[0].take().map(Server::stop).transpose()?;
        self.restart(0)?;
        report("killed after a save", self.median_restart()?);
        report("snapshot", self.save_snapshot()?);

        let last = self.system.revision(WITNESS).map(|first| first + PUTS_OF_LONGEST_LOG);
        while self.system.revision(WITNESS) < last {
            self.load("-fill=false -duration 500ms").read()?;
        }
        self.wait_for(0)?;
        report("killed with the longest log", self.median_restart()?);
        if let Some(longest) = self.system.end_epoch()? {
            report("longest put at the end of an epoch", longest);
        }

        // A new node of etcd that has received a snapshot stays stuck until somebody writes.
        let mut trickle = self.load("-fill=false -duration 1h -clients 1 -pause 200ms");
        let _trickle = Server::start(&mut trickle, &self.directory.join("load.log"))?;
        report("lost disk", self.replace_disk(0)?);
        Ok(())
    }

    fn measure_under_load(&mut self) -> Result {
        let log = self.directory.join("load.log");
        let _load = Server::start(&mut self.load("-fill=false -duration 1h"), &log)?;
        report("under load: snapshot", self.save_snapshot()?);
        report("under load: killed", self.restart(0)?);

        // Replica 0 could not lose its disk again so soon (EP-6).
        report("under load: lost disk", self.replace_disk(1)?);
        Ok(())
    }

    /// 64 clients overwrite keys as fast as they can.
    fn load(&self, arguments: &str) -> Command {
        let server = http::loopback(self.system.client_port());
        let mut load = supervised(self.directory.join("load"));
        load.words(&format!("-server {server} -keys {} -value-bytes 1024", self.keys))
            .words("-clients 64 -warm-up 0s")
            .words(arguments);
        load
    }

    fn save_snapshot(&self) -> Result<Duration> {
        let file = self.directory.join("snapshot");
        let began = Instant::now();
        self.system.save_snapshot(&file)?;
        let time = began.elapsed();
        fs::remove_file(file)?;
        Ok(time)
    }

    fn median_restart(&mut self) -> Result<Duration> {
        let mut times = (0..RESTARTS).map(|_| self.restart(0)).collect::<Result<Vec<_>>>()?;
        times.sort();
        Ok(times[RESTARTS / 2])
    }

    /// Kills a server, and returns the time from its start until it has caught up.
    fn restart(&mut self, id: u16) -> Result<Duration> {
        self.servers[usize::from(id)] = None;
        self.servers[usize::from(id)] = Some(self.system.start(id)?);
        self.wait_for(id)
    }

    fn replace_disk(&mut self, id: u16) -> Result<Duration> {
        self.servers[usize::from(id)] = None;
        fs::remove_dir_all(self.system.data_directory(id))?;
        self.servers[usize::from(id)] = Some(self.system.start_without_data(id)?);
        self.wait_for(id)
    }

    fn wait_for(&self, id: u16) -> Result<Duration> {
        let began = Instant::now();
        wait_until("the server has caught up", || {
            self.system.revision(id).is_some_and(|own| {
                self.system.revision(WITNESS).is_some_and(|latest| own + MAX_LAG >= latest)
            })
        })?;
        Ok(began.elapsed())
    }
}
