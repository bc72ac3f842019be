//! `quorate party list`: shows who approves changes of the cluster.

use crate::Failure;
use crate::cluster::proposing::query_overview;
use crate::globals::Globals;
use clap::Args;
use comfy_table::{Table, presets::NOTHING};
use quorate_core::crypto::PublicKey;
use quorate_core::name::Name;
use serde::Serialize;
use std::fmt;

/// List the parties with their admin keys, and how many must approve a proposal
#[derive(Args)]
#[command(after_help = "Examples:
  quorate party list")]
pub struct List;

impl List {
    pub fn run(self, globals: &Globals) -> Result<(), Failure> {
        let listed = query_overview(globals)?.admins;
        let admins = listed.iter().map(|(name, key)| Admin { name, key }).collect();
        globals.output().show(&AdminList { admins, approvals: listed.needed })
    }
}

#[derive(Serialize)]
struct AdminList<'a> {
    admins: Vec<Admin<'a>>,
    approvals: u16,
}

#[derive(Serialize)]
struct Admin<'a> {
    name: &'a Name,
    key: &'a PublicKey,
}

impl fmt::Display for AdminList<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let AdminList { admins, approvals } = self;
        let mut table = Table::new();
        table.load_style(NOTHING).set_header(["PARTY", "ADMIN KEY"]);
        table.add_rows(admins.iter().map(|admin| [admin.name.to_string(), admin.key.to_string()]));
        writeln!(out, "{approvals} of {} must approve each proposal\n\n{table}", admins.len())
    }
}
