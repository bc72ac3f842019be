//! Commands that start, attack or measure clusters. The cargo feature `testing` adds them.

mod bench;
mod byzantine_node;
#[cfg(all(feature = "console", feature = "gateway"))]
mod demo;

use crate::Failure;
use crate::globals::Globals;
use clap::Subcommand;
use quorate_byzantine::find_behaviour;

#[derive(Subcommand)]
pub enum Command {
    #[cfg(all(feature = "console", feature = "gateway"))]
    Demo(demo::Demo),
    #[command(hide = true)]
    ByzantineNode(byzantine_node::ByzantineNode),
    Bench(bench::Bench),
}

impl Command {
    pub fn run(&self, globals: &Globals) -> Result<(), Failure> {
        match self {
            #[cfg(all(feature = "console", feature = "gateway"))]
            Command::Demo(command) => command.run(globals),
            Command::ByzantineNode(command) => command.run(globals),
            Command::Bench(command) => command.run(globals),
        }
    }
}

/// Parses the ID of a replica and the name of its behaviour.
fn parse_behaviour(text: &str) -> Result<(u16, String), String> {
    let (id, name) = text.split_once('=').ok_or("expected ID=BEHAVIOUR, e.g. 0=equivocating")?;
    let id = id.parse().map_err(|_| format!("{id:?} is not a replica ID"))?;
    find_behaviour(name).map_err(|error| error.to_string())?;
    Ok((id, name.to_owned()))
}
