//! `quorate byzantine-node`: runs a replica that misbehaves on purpose.

use crate::Failure;
use crate::output::print;
use crate::serve::replica::ServeArgs;
use clap::Args;
use comfy_table::{Table, presets::NOTHING};
use quorate_byzantine::{behaviours, find_behaviour};
use quorate_testkit::internal::ByzantineInterceptor;
use std::sync::Arc;

/// Run a replica that misbehaves on purpose, for tests
///
/// Do not use it in a production cluster: it counts as one of the tolerated faults, and other
/// replicas keep evidence against its key.
#[derive(Args)]
#[command(mut_arg("config", |config| config.required(false).required_unless_present("list")))]
#[command(after_help = "Examples:
  quorate byzantine-node --list
  quorate byzantine-node --config demo/config/replica-0.toml --behaviour equivocating")]
pub struct ByzantineNode {
    /// How the replica misbehaves
    #[arg(long, value_name = "NAME", required_unless_present = "list")]
    behaviour: Option<String>,
    /// List the behaviours and exit
    #[arg(long, conflicts_with = "behaviour")]
    list: bool,
    #[command(flatten)]
    serving: Option<ServeArgs>,
}

impl ByzantineNode {
    pub fn run(&self) -> Result<(), Failure> {
        if self.list {
            return print(format!("{}\n", behaviour_table()).as_bytes());
        }
        let name = self.behaviour.as_deref().unwrap_or_default();
        let role = find_behaviour(name).map_err(Failure::usage)?;
        let Some(serving) = &self.serving else {
            return Err(Failure::usage("no replica given: add --config FILE"));
        };
        let config = serving.config()?;
        let keys = config.keys()?;
        let interceptor = ByzantineInterceptor::new(
            &role,
            config.id,
            &config.directory,
            Arc::new(keys.permanent),
            Default::default(),
        );
        note!(
            "WARNING: replica {} is byzantine on purpose: {} ({})",
            config.id,
            role.name,
            role.about
        );
        serving.run(|node| node.interceptor(interceptor))
    }
}

fn behaviour_table() -> Table {
    let mut table = Table::new();
    table.load_style(NOTHING).set_header(["BEHAVIOUR", "DESCRIPTION"]);
    for role in behaviours() {
        table.add_row([role.name, role.about]);
    }
    table
}
