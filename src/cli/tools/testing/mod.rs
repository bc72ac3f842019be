//! Commands that start, attack or measure clusters. The cargo feature `testing` adds them.

mod bench;
mod byzantine_node;
#[cfg(feature = "demo")]
mod demo;
#[cfg(feature = "demo")]
mod dev;
#[cfg(feature = "demo")]
mod playground;

use crate::Failure;
use crate::globals::Globals;
use clap::Subcommand;
use quorate_byzantine::find_behaviour;
use std::path::PathBuf;
use std::str::FromStr;

#[derive(Subcommand)]
pub enum Command {
    #[cfg(feature = "demo")]
    Demo(demo::Demo),
    #[cfg(feature = "demo")]
    Dev(dev::Dev),
    ByzantineNode(byzantine_node::ByzantineNode),
    Bench(bench::Bench),
}

impl Command {
    pub fn run(&self, globals: &Globals) -> Result<(), Failure> {
        match self {
            #[cfg(feature = "demo")]
            Command::Demo(command) => command.run(globals),
            #[cfg(feature = "demo")]
            Command::Dev(command) => command.run(),
            Command::ByzantineNode(command) => command.run(globals),
            Command::Bench(command) => command.run(globals),
        }
    }
}

/// Parses a replica, by its ID or as any text, and the name of its behaviour.
fn parse_behaviour<R: FromStr>(text: &str) -> Result<(R, String), String> {
    let (replica, name) =
        text.split_once('=').ok_or("expected REPLICA=BEHAVIOUR, e.g. 0=equivocating")?;
    let replica = replica.parse().map_err(|_| format!("{replica:?} is not a replica ID"))?;
    find_behaviour(name).map_err(|error| error.to_string())?;
    Ok((replica, name.to_owned()))
}

/// The path of this binary, which also runs the replicas.
fn own_binary() -> Result<PathBuf, Failure> {
    std::env::current_exe().map_err(|error| {
        Failure::local(format!(
            "cannot find the path of this binary ({error}): check that /proc is mounted"
        ))
    })
}
