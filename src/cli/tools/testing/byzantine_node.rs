//! `quorate byzantine-node`: runs a replica that misbehaves on purpose.

use crate::Failure;
use crate::globals::Globals;
use crate::serve::replica::ServeArgs;
use clap::Args;
use comfy_table::{Table, presets::NOTHING};
use quorate_byzantine::{behaviours, find_behaviour};
use quorate_node::internal::ReplicaConfig;
use quorate_testkit::internal::ByzantineInterceptor;
use serde::Serialize;
use std::fmt;
use std::sync::Arc;

/// Run a replica that misbehaves on purpose, for tests
///
/// Do not use it in a production cluster: it counts as one of the tolerated faults, and other
/// replicas keep evidence against its key.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate byzantine-node --list
  quorate byzantine-node --config replica.toml --behaviour equivocating")]
pub struct ByzantineNode {
    /// How the replica misbehaves
    #[arg(long, value_name = "NAME", required_unless_present = "list")]
    behaviour: Option<String>,
    /// List the behaviours and exit
    #[arg(long, conflicts_with = "behaviour")]
    list: bool,
    #[command(flatten)]
    serving: ServeArgs,
}

impl ByzantineNode {
    pub fn run(&self, globals: &Globals) -> Result<(), Failure> {
        let Some(name) = &self.behaviour else { return globals.output().show(&Behaviours::all()) };
        let role = find_behaviour(name).map_err(Failure::usage)?;
        let config = ReplicaConfig::load(globals.config_path()?)?;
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
        self.serving.run(config, |node| node.interceptor(interceptor))
    }
}

#[derive(Serialize)]
struct Behaviours {
    behaviours: Vec<BehaviourJson>,
}

#[derive(Serialize)]
struct BehaviourJson {
    name: &'static str,
    description: &'static str,
}

impl Behaviours {
    fn all() -> Behaviours {
        let all = behaviours()
            .into_iter()
            .map(|behaviour| BehaviourJson { name: behaviour.name, description: behaviour.about });
        Behaviours { behaviours: all.collect() }
    }
}

impl fmt::Display for Behaviours {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut table = Table::new();
        table.load_style(NOTHING).set_header(["BEHAVIOUR", "DESCRIPTION"]);
        table.add_rows(
            self.behaviours.iter().map(|behaviour| [behaviour.name, behaviour.description]),
        );
        writeln!(out, "{table}")
    }
}
