//! `quorate elect`: campaigns in an election, or prints its leader.

use super::args::bytes;
use super::watch::wait_for_lock;
use crate::Failure;
use crate::globals::Globals;
use crate::output::{Output, Reader, display_bytes, json_bytes, print_to_reader};
use crate::signals::Stops;
use clap::Args;
use quorate_client::{Client, KeyValueClient};
use quorate_kv::Item;
use serde_json::json;
use std::ffi::OsString;
use std::time::Duration;

/// Campaign in an election, or print its leader
///
/// With a value, campaigns until this process is elected, and prints its fencing token. The process
/// stays the leader until a signal stops it, and then resigns. If it loses leadership, it immediately
/// prints "lost" and exits with 3.
///
/// Without a value, prints the current leader's value. The holder of 'quorate lock NAME' also counts as
/// the leader.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate elect scheduler host-1 --ttl 15s
  quorate elect scheduler
  quorate elect scheduler --follow -o json

Exits with 1 if there is no leader, and with 3 if leadership was lost. A campaign that is stopped by a
signal exits with 0.")]
pub struct Elect {
    /// Name of the election
    name: OsString,
    /// Value to publish while this process is the leader
    value: Option<OsString>,
    /// Lease TTL: how long after this process or its host fails another candidate is elected
    #[arg(long, value_name = "TIME", default_value = "10s", requires = "value",
          value_parser = humantime::parse_duration)]
    ttl: Duration,
    /// Keep printing leader changes; an empty line means that there is no leader
    #[arg(long, conflicts_with = "value")]
    follow: bool,
    #[command(flatten)]
    common: Globals,
}

impl Elect {
    pub fn run(&self) -> Result<(), Failure> {
        let name = bytes(&self.name);
        if let Some(value) = self.value.as_ref().map(bytes) {
            return self.common.with_client(async |client| self.lead(client, &name, &value).await);
        }
        if self.follow {
            return self.common.run(async |client| self.follow(client, &name).await);
        }
        let leader = self.common.run(async |client| client.election(&name).leader().await)?;
        if leader.is_some() || self.common.output() == Output::Json {
            self.print(leader.as_ref())?;
        }
        if leader.is_none() {
            let message = format!("the election {} has no leader", display_bytes(&name));
            return Err(Failure::refused(message).beside_answer());
        }
        Ok(())
    }

    /// Campaigns, and leads until a signal comes or the lock is lost.
    async fn lead(&self, client: &Client, name: &[u8], value: &[u8]) -> Result<(), Failure> {
        let (client, mut stops) = (KeyValueClient::new(client.clone()), Stops::all_fatal()?);
        let lock = wait_for_lock(&client, name, value, self.ttl, &mut stops).await;
        let Some(lock) = lock? else { return Ok(()) };
        let (token, (value, value_hex)) = (lock.token(), json_bytes(value));
        let json = json!({ "token": token, "value": value, "value_hex": value_hex });
        self.common.output().print(&format!("{token}\n"), &json)?;
        let ended = tokio::select! {
            () = stops.next() => lock.unlock().await.map_err(|error| {
                format!("cannot resign; leadership ends when the lease expires: {error}")
            }),
            () = lock.lost() => {
                let _ = self.common.output().print("lost\n", &json!({ "lost": true }));
                let problem = "leadership was lost because the lease was not renewed";
                Err(format!("{problem}: another client may be the leader"))
            }
        };
        ended.map_err(|message| Failure::no_quorum(message).beside_answer())
    }

    async fn follow(&self, client: &KeyValueClient, name: &[u8]) -> Result<(), Failure> {
        let mut leaders = client.election(name).observe().await?;
        while self.print(leaders.next().await?.as_ref())? == Reader::Open {}
        Ok(())
    }

    fn print(&self, leader: Option<&Item>) -> Result<Reader, Failure> {
        let line = match self.common.output() {
            Output::Table => leader.map(|leader| display_bytes(&leader.value)).unwrap_or_default(),
            Output::Json => {
                let (value, value_hex) = leader.map(|leader| json_bytes(&leader.value)).unzip();
                let token = leader.map(|leader| leader.created);
                crate::output::json_in_ascii(
                    &json!({ "token": token, "value": value, "value_hex": value_hex }),
                )
            }
        };
        print_to_reader(format!("{line}\n").as_bytes())
    }
}
