//! `quorate dev`: an empty cluster for the tests of an application.

use super::demo::find_replicas;
use super::playground::{Addresses, Demo, DemoOptions, Member, Party, Purpose};
use crate::Failure;
use crate::globals::on_runtime;
use crate::output::{Output, print_json};
use crate::serve::listening::resolve;
use crate::serve::replica::{raise_file_limit, stdin_closed};
use crate::signals::Stops;
use clap::Args;
use quorate_core::types::MIN_REPLICAS;
use quorate_testkit::internal::Setting;
use serde::Serialize;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

/// Start an empty cluster for your tests, described as JSON
///
/// The cluster belongs to the parties acme, bolt, cora and dune, each with a replica, a client and
/// an admin key. Starts the replicas, an etcd gateway and the console, on free ports. Once all have
/// started, the command prints one line of JSON that describes the cluster, and then runs until it
/// is stopped. Through an HTTP API, your test can inject and heal faults, ask which replicas were
/// caught lying, and check whether any replica diverged or crashed: see docs/guides/testing.md.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate dev
  quorate dev --byzantine cora=client-liar --until-stdin-closes
  quorate dev --set data_bytes=64MiB --set view_change_timeout=3s
  quorate dev --party-gateway acme --party-gateway bolt
  quorate dev --gateway 0.0.0.0:2379 --console 0.0.0.0:7080

The printed 'api' is a base URL. Send the header 'Authorization: Bearer TOKEN' to these paths below it:
  GET, POST or DELETE /faults    list, inject or heal faults
  GET, POST or DELETE /network   list, inject or heal delays and partitions
  GET /liars                     list the replicas that were caught
  GET /verdict                   tell whether replicas diverged or crashed, or an attack never happened

GET /faults also lists the behaviours, as does docs/reference/behaviours.md.")]
pub struct Dev {
    /// Number of replicas, and of parties
    #[arg(long, value_name = "N", default_value_t = MIN_REPLICAS, value_parser = clap::value_parser!(u16).range(4..=10))]
    replicas: u16,
    /// Number of clients that have all rights and belong to no party
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=256))]
    clients: u32,
    /// A parameter of the cluster, or a setting of all replicas, e.g. term=5s; may be repeated
    #[arg(long, value_name = "NAME=VALUE")]
    set: Vec<Setting>,
    /// Start this replica with a byzantine behaviour, e.g. cora=client-liar or 2=client-liar
    #[arg(long, value_name = "REPLICA=BEHAVIOUR", value_parser = super::parse_behaviour::<String>)]
    byzantine: Vec<(String, String)>,
    /// Address of the gateway; anyone who reaches it can read and write all keys
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:0", value_parser = resolve)]
    gateway: SocketAddr,
    /// Also start a gateway with only this party's rights, optionally at an address; may be
    /// repeated
    #[arg(long, value_name = "PARTY[=HOST:PORT]", value_parser = parse_party_gateway)]
    party_gateway: Vec<(String, SocketAddr)>,
    /// Address of the console and of the fault API
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:0", value_parser = resolve)]
    console: SocketAddr,
    /// Also accept HTTP requests for this host name, e.g. that of a container
    #[arg(long, value_name = "NAME")]
    allow_host: Vec<String>,
    /// Keep keys, data and logs in this directory [default: a temporary one, which is deleted]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Also stop when standard input closes, e.g. because the parent process exited
    #[arg(long)]
    until_stdin_closes: bool,
}

#[derive(Serialize)]
struct Running<'a> {
    gateway: SocketAddr,
    console: &'a str,
    api: String,
    token: &'a str,
    config: String,
    clients: &'a [PathBuf],
    replicas: &'a [Member],
    parties: BTreeMap<&'a str, Party>,
}

fn parse_party_gateway(text: &str) -> Result<(String, SocketAddr), String> {
    let (party, address) = text.split_once('=').unwrap_or((text, "127.0.0.1:0"));
    Ok((party.to_owned(), resolve(address)?))
}

impl Dev {
    pub fn run(&self) -> Result<(), Failure> {
        let byzantine = find_replicas(&self.byzantine, self.replicas)?;
        let binary = super::own_binary()?;
        let options = DemoOptions {
            purpose: Purpose::Tests { clients: self.clients },
            directory: self.dir.clone(),
            replicas: self.replicas,
            settings: self.set.clone(),
        };
        raise_file_limit();
        on_runtime(async {
            let mut stops = Stops::all_fatal()?;
            let demo = Demo::prepare(&binary, &options, Output::Json)?;
            let result = tokio::select! {
                result = self.serve(&demo, &byzantine) => result,
                () = stops.next() => Ok(()),
                () = stdin_closed(self.until_stdin_closes) => Ok(()),
            };
            demo.stop().await;
            result
        })
    }

    /// Returns only after a failure.
    async fn serve(&self, demo: &Demo, byzantine: &[(u16, String)]) -> Result<(), Failure> {
        for (party, _) in &self.party_gateway {
            demo.find_party(party)?;
        }
        let addresses = Addresses {
            gateway: self.gateway,
            party_gateways: self.party_gateway.iter().cloned().collect(),
            console: self.console,
            hosts: self.allow_host.clone(),
        };
        let servers = demo.start_empty(byzantine, addresses).await?;
        let console = servers.console.url();
        let (site, token) = console.split_once("/#token=").expect("the URL has the token");
        print_json(&Running {
            gateway: servers.gateway,
            console,
            api: format!("{site}/api"),
            token,
            config: demo.client_config().display().to_string(),
            clients: demo.clients(),
            replicas: demo.replicas(),
            parties: demo.parties(&servers),
        })?;
        std::future::pending().await
    }
}
