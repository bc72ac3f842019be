//! `quorate byzantine-node`: runs a replica that misbehaves on purpose.

use crate::Failure;
use crate::globals::Globals;
use crate::serve::replica::ServeArgs;
use clap::Args;
use quorate_byzantine::find_behaviour;
use quorate_node::internal::ReplicaConfig;
use quorate_testkit::internal::{
    Attack, ByzantineInterceptor, Faults, ListedBehaviour, list_behaviours,
};
use serde::Serialize;
use std::fmt;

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
        let Some(name) = &self.behaviour else {
            return globals.output().show(&Behaviours { behaviours: list_behaviours(|_| true) });
        };
        let role = find_behaviour(name).map_err(Failure::usage)?;
        let config = ReplicaConfig::load(globals.config_path()?)?;
        let faults = Faults::of_process(true);
        faults.set_attack(Some(Attack::of(role)));
        let interceptor = ByzantineInterceptor::new(faults, &config, Default::default())?;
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
    behaviours: Vec<ListedBehaviour>,
}

impl fmt::Display for Behaviours {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let width = self.behaviours.iter().map(|behaviour| behaviour.name.len()).max().unwrap_or(0);
        for group in self.behaviours.chunk_by(|one, next| one.attacks == next.attacks) {
            writeln!(out, "Attacks on {}:", group[0].attacks)?;
            for ListedBehaviour { name, description, .. } in group {
                writeln!(out, "  {name:width$}  {description}")?;
            }
            writeln!(out)?;
        }
        writeln!(out, "With '-o json', the list also says what triggers each behaviour.")
    }
}
