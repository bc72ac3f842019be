//! `quorate party`: founds a cluster together with other organisations, and changes its parties.

mod admin_key;
pub mod assemble;
mod change;
mod join;
mod list;
mod new;

use crate::Failure;
use crate::globals::Globals;
use clap::Subcommand;
use quorate_state::RawService;

/// Found a cluster, or change its parties and their admin keys
///
/// A party is an organisation that takes part in the cluster. It usually runs one replica, and its
/// administrator holds an admin key with which to propose and approve changes to the cluster.
///
/// To found a cluster, each party runs 'new' and sends the resulting party file to the others.
/// Anyone can then run 'assemble' to build cluster.toml from these files, and each party runs
/// 'join' to check it.
#[derive(Subcommand)]
pub enum Command {
    List(list::List),
    New(new::New),
    NewKey(admin_key::NewKey),
    Sign(new::Sign),
    Assemble(assemble::Assemble),
    Join(join::Join),
    #[command(flatten)]
    Change(change::Command),
    Rotate(admin_key::Rotate),
    AddClients(super::client::keys::AddFurther),
}

impl Command {
    pub fn run(self, globals: &Globals, service: &dyn RawService) -> Result<(), Failure> {
        match self {
            Command::List(command) => command.run(globals),
            Command::New(command) => command.run(globals),
            Command::NewKey(command) => command.run(globals),
            Command::Sign(command) => command.run(globals),
            Command::Assemble(command) => command.run(globals),
            Command::Join(command) => command.run(globals, service),
            Command::Change(command) => command.run(globals),
            Command::Rotate(command) => command.run(globals),
            Command::AddClients(command) => command.run(globals),
        }
    }
}
