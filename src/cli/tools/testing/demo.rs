//! `quorate demo`: a local cluster with gateway and console, whose replicas can be made to fail.

use super::playground::{
    self, DemoError, DemoOptions, Purpose, ReceiptCheck, Servers, find_replica,
};
use crate::Failure;
use crate::globals::{Globals, on_runtime};
use crate::output::Output;
use crate::serve::listening::Listening;
use crate::signals::Stops;
use clap::Args;
use quorate_core::types::MIN_REPLICAS;
use quorate_testkit::ClusterError;
use serde::Serialize;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// Watch a local cluster survive a liar and a crash
///
/// Starts the replicas, an etcd gateway and the console, on free ports. Shows a write, a lying
/// replica that is outvoted, a killed primary that is replaced, and a record that no party can
/// change alone. Then the cluster runs until Ctrl-C, and the console has buttons for more faults.
///
/// Each start creates a new cluster, and deletes the previous demo's cluster in the directory.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate demo
  quorate demo --once
  quorate demo --replicas 7 --byzantine 1=double-voter

For the list of behaviours: quorate byzantine-node --list")]
pub struct Demo {
    /// Directory for keys, data and logs [default: quorate-demo, or quorate-demo-2 if that is in
    /// use]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Stop after the demonstration; the exit code tells whether all of it worked
    #[arg(long)]
    once: bool,
    /// Make this replica keep misbehaving after the demonstration, e.g. bolt=double-voter
    #[arg(long, value_name = "REPLICA=BEHAVIOUR", value_parser = super::parse_behaviour::<String>, conflicts_with = "once")]
    byzantine: Vec<(String, String)>,
    /// Number of replicas
    #[arg(long, value_name = "N", default_value_t = MIN_REPLICAS, value_parser = clap::value_parser!(u16).range(4..=10))]
    replicas: u16,
}

#[derive(Serialize)]
struct Running<'a> {
    #[serde(flatten)]
    listening: Listening<'a>,
    /// The configuration file for client commands.
    config: String,
}

impl Demo {
    pub fn run(&self, globals: &Globals) -> Result<(), Failure> {
        let output = globals.output();
        let byzantine = find_replicas(&self.byzantine, self.replicas)?;
        let binary = super::own_binary()?;
        let options = DemoOptions {
            purpose: Purpose::Demo,
            directory: self.dir.clone(),
            replicas: self.replicas,
            settings: Vec::new(),
        };
        crate::serve::replica::raise_file_limit();
        on_runtime(async {
            let mut stops = Stops::all_fatal()?;
            let demo = playground::Demo::prepare(&binary, &options, output)?;
            let result = tokio::select! {
                result = self.demonstrate(&demo, &byzantine, &binary, output) => result,
                () = stops.next() => if self.once {
                    Err(Failure::refused("a signal stopped the demo before its end"))
                } else {
                    Ok(())
                },
            };
            demo.stop().await;
            narrate!(output, "\nAll replicas have stopped.");
            result
        })
    }

    /// Returns only with `--once`, or after a failure.
    async fn demonstrate(
        &self,
        demo: &playground::Demo,
        byzantine: &[(u16, String)],
        binary: &Path,
        output: Output,
    ) -> Result<(), Failure> {
        let (servers, check) = demo.start_with_tour().await?;
        let binary = quote(binary);
        narrate!(
            output,
            "\nRepeat that check yourself. It needs no private key, and no running replica:\n"
        );
        narrate!(output, "  {binary} receipt verify {} \\", quote(&check.receipt));
        narrate!(output, "    --cluster {} \\", quote(&check.cluster_file));
        narrate!(output, "    --cluster-id {} \\", check.cluster_id);
        narrate!(output, "    {}", ReceiptCheck::QUESTION);
        if self.once {
            return output.print("", &servers.check_writes().await?);
        }
        for (id, behaviour) in byzantine {
            demo.corrupt(&servers, *id, behaviour).await?;
        }
        let Servers { console, gateway, .. } = &servers;
        narrate!(output, "\nThe cluster runs until Ctrl-C. Watch it, and break it yourself:\n");
        narrate!(output, "Console: {}", console.url());
        narrate!(output, "etcd gateway: {gateway}");
        narrate!(output, "\nOr try in another terminal:\n");
        let config = quote(demo.client_config());
        for command in ["put greeting hello", "history contracts/fee", "status"] {
            narrate!(output, "  {binary} {command} --config {config}");
        }
        let listening =
            Listening { console: Some(console.url()), gateway: Some(gateway.to_string()) };
        output.print(
            "",
            &Running { listening, config: demo.client_config().display().to_string() },
        )?;
        std::future::pending().await
    }
}

/// Replaces the names of the byzantine replicas by their IDs.
pub(super) fn find_replicas(
    byzantine: &[(String, String)],
    replicas: u16,
) -> Result<Vec<(u16, String)>, DemoError> {
    let mut found = BTreeMap::new();
    for (name, behaviour) in byzantine {
        let id = find_replica(name, replicas)?;
        if found.insert(id, behaviour.clone()).is_some() {
            return Err(DemoError::TwoBehaviours(id));
        }
    }
    Ok(found.into_iter().collect())
}

/// A path as one word of a shell command.
fn quote(path: &Path) -> String {
    let path = path.to_string_lossy();
    shlex::try_quote(&path).unwrap_or_default().into_owned()
}

impl From<DemoError> for Failure {
    fn from(error: DemoError) -> Failure {
        match error {
            DemoError::Client(error) => error.into(),
            DemoError::NoSuchReplica { .. }
            | DemoError::NoSuchParty { .. }
            | DemoError::Cluster(ClusterError::Setting { .. })
            | DemoError::TwoBehaviours(_)
            | DemoError::TooFewReplicas
            | DemoError::Behaviour(_) => Failure::usage(error),
            DemoError::Stopped => Failure::refused(error),
            DemoError::Timeout(_) => Failure::no_quorum(error),
            DemoError::LostWrites(_)
            | DemoError::ChangedAlone(_)
            | DemoError::WrongLiar { .. }
            | DemoError::WrongValue { .. } => Failure::not_verified(error),
            _ => Failure::local(error),
        }
    }
}
