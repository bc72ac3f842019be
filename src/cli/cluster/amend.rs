//! `quorate policy delete-keys` and `reassign-keys`: overrides a policy for named keys.

use super::policy::{parse_escaped, query_policies};
use super::proposing::Proposing;
use crate::Failure;
use crate::globals::Globals;
use crate::kv::args::read_value;
use clap::Args;
use quorate_admin::governance::policies::require_amendable;
use quorate_client::KeyValueClient;
use quorate_core::name::Name;
use quorate_core::quote;
use quorate_core::wire::Blob;
use quorate_kv::Item;
use quorate_state::{Amendment, Owner, Reassignment};
use std::ffi::OsString;

#[derive(Args)]
pub struct DeleteKeys {
    /// Up to 32 keys; write \xNN for an arbitrary byte
    #[arg(value_name = "KEY", required = true, value_parser = parse_escaped)]
    keys: Vec<Blob>,
    #[command(flatten)]
    proposing: Proposing,
}

#[derive(Args)]
pub struct ReassignKeys {
    #[command(flatten)]
    target: DeleteKeys,
    /// The party that will own the keys; this party must approve the proposal
    #[arg(long, value_name = "PARTY")]
    to: Name,
    /// The value that each key gets, or - to read it from standard input; every client can read it
    /// in the proposal
    #[arg(long, allow_negative_numbers = true)]
    value: OsString,
}

impl DeleteKeys {
    pub fn run(self, globals: &Globals) -> Result<(), Failure> {
        self.propose(globals, None)
    }

    fn propose(self, globals: &Globals, reassignment: Option<Reassignment>) -> Result<(), Failure> {
        require_amendable(&query_policies(globals)?, &self.keys)?;
        let held = globals.run(async |store| find_holders(store, &self.keys).await)?;
        let amendments = held.into_iter().map(|(item, holder)| Amendment {
            key: item.key,
            holder,
            reassignment: reassignment.clone(),
        });
        let amendments = amendments.collect();
        self.proposing.run(globals, |planner| planner.amend_keys(amendments))
    }
}

impl ReassignKeys {
    pub fn run(self, globals: &Globals) -> Result<(), Failure> {
        let value = read_value(&self.value)?.into();
        self.target.propose(globals, Some(Reassignment { party: self.to, value }))
    }
}

async fn find_holders(
    store: &KeyValueClient,
    keys: &[Blob],
) -> Result<Vec<(Item, Owner)>, Failure> {
    let mut items = Vec::new();
    for key in keys {
        let missing = || Failure::refused(format!("the key {} does not exist", quote::word(key)));
        items.push(store.raw_get(key, None).await?.ok_or_else(missing)?);
    }
    // We list the clients after reading the keys, so that the list includes every key's writer.
    let clients = store.client().clients().await?;
    let with_holder = |item: Item| {
        let writer = clients.iter().find(|(id, _)| *id == item.writer);
        (item, writer.map(|(_, record)| record.owner.clone()).unwrap_or_default())
    };
    Ok(items.into_iter().map(with_holder).collect())
}
