//! `quorate elect`: campaigns in an election, or prints its leader.

use super::args::bytes;
use crate::Failure;
use crate::globals::Globals;
use crate::output::{Output, Reader};
use crate::signals::Stops;
use clap::Args;
use quorate_admin::leases::wait_for_lock;
use quorate_admin::store_output::ValueJson;
use quorate_client::{Item, KeyValueClient};
use quorate_core::quote;
use quorate_core::types::Span;
use serde::Serialize;
use std::ffi::OsString;

/// Campaign in an election, or print its leader
///
/// With a value, campaigns until this process is elected, and prints its fencing token. The process
/// stays the leader until a signal stops it, and then resigns. If it loses leadership, it
/// immediately prints "lost" and exits with 3.
///
/// Without a value, prints the current leader's value. The holder of 'quorate lock NAME' also
/// counts as the leader.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate elect acme/scheduler host-1 --ttl 15s
  quorate elect acme/scheduler
  quorate elect acme/scheduler --follow -o json

Exits with 1 if there is no leader, and with 3 if leadership was lost. A campaign that is stopped by a
signal exits with 0.")]
pub struct Elect {
    /// Name of the election
    name: OsString,
    /// Value to publish while this process is the leader
    value: Option<OsString>,
    /// Lease TTL: if this process or its host fails, another candidate is elected after this time
    #[arg(long, value_name = "DURATION", default_value = "15s", requires = "value")]
    ttl: Span,
    /// Keep printing leader changes; an empty line means that there is no leader
    #[arg(long, conflicts_with = "value")]
    follow: bool,
}

/// All fields are null if there is no leader.
#[derive(Default, Serialize)]
struct LeaderJson {
    token: Option<u64>,
    #[serde(flatten)]
    value: ValueJson,
}

#[derive(Serialize)]
struct LostJson {
    lost: bool,
}

impl Elect {
    pub fn run(&self, globals: &Globals) -> Result<(), Failure> {
        let name = bytes(&self.name);
        let output = globals.output();
        if let Some(value) = self.value.as_ref().map(bytes) {
            return globals.run(async |client| self.lead(client, output, &name, &value).await);
        }
        if self.follow {
            return globals.run(async |client| follow(client, output, &name).await);
        }
        let leader = globals.run(async |client| client.election(&name).leader().await)?.item;
        if leader.is_some() || output == Output::Json {
            print_leader(output, leader.as_ref())?;
        }
        if leader.is_none() {
            let message = format!("the election {} has no leader", quote::bare_text(&name));
            return Err(Failure::refused(message).beside_answer());
        }
        Ok(())
    }

    /// Campaigns, and leads until a signal comes or the lock is lost.
    async fn lead(
        &self,
        client: &KeyValueClient,
        output: Output,
        name: &[u8],
        value: &[u8],
    ) -> Result<(), Failure> {
        let mut stops = Stops::all_fatal()?;
        let lock = wait_for_lock(client, name, value, self.ttl, stops.next()).await;
        let Some(lock) = lock? else { return Ok(()) };
        let token = lock.token();
        let json = LeaderJson { token: Some(token), value: ValueJson::new(value) };
        output.print(&format!("{token}\n"), &json)?;
        let ended = tokio::select! {
            () = stops.next() => lock.unlock().await.map_err(|error| {
                format!("cannot resign; leadership ends when the lease expires: {error}")
            }),
            () = lock.lost() => {
                let _ = output.print("lost\n", &LostJson { lost: true });
                let problem = "leadership was lost because the lease was not renewed";
                Err(format!("{problem}: another client may be the leader"))
            }
        };
        ended.map_err(|message| Failure::no_quorum(message).beside_answer())
    }
}

async fn follow(client: &KeyValueClient, output: Output, name: &[u8]) -> Result<(), Failure> {
    let mut leaders = client.election(name).observe().await?;
    while print_leader(output, leaders.next().await?.as_ref())? == Reader::Open {}
    Ok(())
}

fn print_leader(output: Output, leader: Option<&Item>) -> Result<Reader, Failure> {
    let Some(leader) = leader else { return output.stream("\n", &LeaderJson::default()) };
    let json = LeaderJson { token: Some(leader.created), value: ValueJson::new(&leader.value) };
    output.stream(&(quote::bare_text(&leader.value) + "\n"), &json)
}
