//! `quorate member`: the replicas of a running cluster.

use super::proposing::{Proposing, query_overview};
use super::request_files::{Fingerprint, NewRequest, require_writable};
use crate::commands::{PACKAGED_DIRECTORY, packaged_data, start_command};
use crate::globals::Globals;
use crate::{Failure, files};
use clap::{Args, Subcommand};
use comfy_table::{Table, presets::NOTHING};
use quorate_admin::governance::PublicFile;
use quorate_admin::governance::members::{ListedReplica, Membership};
use quorate_admin::upgrade::{CheckError, Replay, reach_checkpoint};
use quorate_client::ConnectError;
use quorate_client::internal::Survey;
use quorate_config::{ClusterFile, init_replica};
use quorate_core::name::Name;
use quorate_core::quote;
use quorate_core::types::{ReplicaId, Seq};
use quorate_message::address::is_address;
use quorate_message::{CommandRefusal, ReplicaRequest};
use quorate_node::internal::{ReplicaConfig, permit_recovery};
use serde_json::json;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// List, add, replace, remove, recover or verify the replicas of a cluster
#[derive(Subcommand)]
pub enum Command {
    /// List the members and any pending change
    #[command(after_help = "Examples:
  quorate member list")]
    List,
    /// Create a new replica's private keys, configuration and request file
    ///
    /// Run this on the host of the new replica. The command writes the request file
    /// replica-N.member, which has the replica's public keys, to the current directory. Pass that
    /// file to 'quorate member add' or 'quorate member replace'.
    #[command(after_help = "Examples:
  quorate member new --id 4 --address db5:7100 --cluster cluster.toml --dir /etc/quorate")]
    New(New),
    /// Propose to add a new replica; the proposer becomes its owner
    #[command(after_help = "Examples:
  quorate member add replica-4.member --admin-key keys/admin.key")]
    Add(Add),
    /// Propose to replace a member with a new replica
    ///
    /// The old member stays until the new one has copied the state and takes over.
    #[command(after_help = "Examples:
  quorate member replace 3 replica-4.member --admin-key keys/admin.key")]
    Replace {
        /// ID of the member to replace
        id: u16,
        #[command(flatten)]
        new: Add,
    },
    /// Propose to remove a member, or a replica that has not joined yet
    #[command(after_help = "Examples:
  quorate member remove 4 --admin-key keys/admin.key")]
    Remove {
        /// ID of the replica
        id: u16,
        #[command(flatten)]
        proposing: Proposing,
    },
    /// Propose to change the address of a member
    ///
    /// Run this while the replica is still at its old address. Move the replica only after the
    /// proposal has been executed and the cluster has started its next epoch, when
    /// 'quorate member list' shows the new address.
    #[command(after_help = "Examples:
  quorate member move 2 --address db6:7100 --admin-key keys/admin.key")]
    Move {
        /// ID of the member
        id: u16,
        /// New address at which other replicas and clients will reach the replica, as host:port
        #[arg(long)]
        address: String,
        #[command(flatten)]
        proposing: Proposing,
    },
    /// Propose that all replicas replace their voting keys
    ///
    /// Voting keys, with which replicas sign their consensus messages, do not expire by themselves,
    /// so keys that were stolen at different times could add up. Renew them about twice a year,
    /// while all replicas are running.
    ///
    /// Replicas create new voting keys whenever the members or parameters change. To trigger this,
    /// the proposal changes the parameter recovery_spacing by one millisecond.
    #[command(after_help = "Examples:
  quorate member renew-keys --admin-key keys/admin.key")]
    RenewKeys(Proposing),
    /// Permit the replica on this host to recover once from an empty data directory
    ///
    /// A replica that finds its data directory empty refuses to start, because its volume may just
    /// not be mounted. If the data is really lost, run this command, and start the replica. It then
    /// fetches the data from the others, and gets a new voting key, after which its old data is
    /// useless. The default of --config is /etc/quorate/config/replica.toml.
    #[command(after_help = "Examples:
  quorate member recover
  quorate member recover --config config/replica-2.toml")]
    Recover,
    /// Check that a replica's new release computes the same results as the previous one
    ///
    /// Sends requests that change no data, until the replica has reached the cluster's next
    /// checkpoint. Then this binary and the previous one each execute the whole ledger, and must
    /// both arrive at the states that the replicas have signed. The command waits for up to five
    /// minutes for the replica and for the ledger's follower, unless you pass --timeout.
    #[command(after_help = "Examples:
  quorate member verify 2 --previous ./quorate-previous --ledger /var/lib/quorate-ledger/ledger

Exits with 4 if the releases disagree, and with 3 if the replica or the follower is not done in time.")]
    Verify {
        /// ID of the replica
        id: u16,
        /// The binary of the previous release
        #[arg(long, value_name = "FILE")]
        previous: PathBuf,
        /// A ledger whose follower is running, and has been since before the upgrade
        #[arg(long, value_name = "DIR")]
        ledger: PathBuf,
    },
}

/// After a restart, a replica with a large state may need minutes to catch up.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(300);

const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Args)]
pub struct New {
    /// Directory for the new files
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// The cluster file, cluster.toml
    #[arg(long, value_name = "FILE")]
    cluster: PathBuf,
    /// ID of the new replica; must not be the ID of a current member or of a founding replica
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(0..128))]
    id: u16,
    /// Address at which other replicas and clients reach this replica, as host:port
    #[arg(long)]
    address: String,
    /// Admin port for metrics and health checks, on loopback only
    #[arg(long, value_name = "PORT", default_value_t = 7200)]
    admin_port: u16,
    /// Data directory of the replica [default: /var/lib/quorate if DIR is /etc/quorate, and
    /// otherwise DIR/data/replica]
    #[arg(long, value_name = "DIR", value_parser = files::absolute)]
    data: Option<String>,
}

#[derive(Args)]
pub struct Add {
    /// The new replica's request file, from 'quorate member new'
    file: PathBuf,
    /// Name of the new replica; a party's replica has the party's name [default: the name of the
    /// replaced member, or replica-ID if no member is replaced or its party was removed]
    #[arg(long)]
    name: Option<Name>,
    #[command(flatten)]
    fingerprint: Fingerprint,
    #[command(flatten)]
    proposing: Proposing,
}

impl Command {
    pub fn run(self, globals: &Globals) -> Result<(), Failure> {
        match self {
            Command::List => {
                let members =
                    Membership::new(&query_overview(globals)?, &globals.config()?.cluster);
                let epoch = members.epoch;
                let state = describe_epoch(&members);
                let text = format!("epoch {epoch}: {state}\n\n{}\n", table(&members));
                globals.output().print(&text, &members)
            }
            Command::Recover => recover(globals),
            Command::Verify { id, previous, ledger } => {
                verify(globals, ReplicaId(id), &previous, &ledger)
            }
            Command::RenewKeys(proposing) => {
                proposing.run(globals, |planner| planner.renew_voting_keys())
            }
            Command::New(command) => command.run(globals),
            Command::Add(new) => new.run(globals, None),
            Command::Replace { id, new } => new.run(globals, Some(ReplicaId(id))),
            Command::Remove { id, proposing } => {
                proposing.run(globals, |planner| planner.remove_replica(ReplicaId(id)))
            }
            Command::Move { id, address, proposing } => {
                proposing.run(globals, |planner| planner.move_replica(ReplicaId(id), &address))
            }
        }
    }
}

fn recover(globals: &Globals) -> Result<(), Failure> {
    let packaged = Path::new(PACKAGED_DIRECTORY).join("config/replica.toml");
    let data = ReplicaConfig::load(globals.config_path().unwrap_or(&packaged))?.data;
    let directory = data.display();
    let is_permitted = permit_recovery(&data).map_err(|error| {
        Failure::local(format!("cannot write to {directory} ({error}): run this command as root"))
    })?;
    if !is_permitted {
        return Err(Failure::refused(format!(
            "{directory} still has the replica's data: if that is damaged or an old copy, stop the \
             replica, move everything out of that directory, and repeat this command"
        )));
    }
    let text = format!("The replica may recover into {directory} once. Start it now.\n");
    globals.output().print(&text, &json!({ "data": data }))
}

fn verify(
    globals: &Globals,
    replica: ReplicaId,
    previous: &Path,
    ledger: &Path,
) -> Result<(), Failure> {
    let own = std::env::current_exe().map_err(Failure::local)?;
    if std::fs::read(&own).ok() == std::fs::read(previous).ok() {
        return Err(Failure::usage(
            "--previous is this very binary, so there is nothing to compare: take the previous \
             one from its package, with 'dpkg-deb --extract'",
        ));
    }
    let timeout = globals.timeout().unwrap_or(VERIFY_TIMEOUT);
    let deadline = Instant::now() + timeout;
    let survey =
        Survey::new(globals.client_builder()?, STATUS_TIMEOUT).map_err(ConnectError::from)?;
    let (status, checkpoint) = globals.with_client(async |client| {
        if let Some(Err(silence)) = survey.statuses().await.get(&replica) {
            note!("quorate: {silence}; waiting up to {timeout:?} for it to start");
        }
        Ok(reach_checkpoint(client, &survey, replica, deadline).await?)
    })?;
    let config = globals.client_config_path()?;
    let replay = Replay { ledger, config: &config, checkpoint, deadline };
    let first = replay.with(&own)?.max(replay.with(previous)?);
    if first > Seq(1) {
        note!("quorate: warning: the ledger says nothing about the batches before {first}");
    }

    let version = match status.service_version {
        Some(own) => format!("{own} with Quorate {}", status.version),
        None => status.version,
    };
    let text = format!(
        "Replica {replica} (release {}) has reached checkpoint {checkpoint}.\n\
         Both releases compute the signed results of the batches {first} to {checkpoint}.\n",
        quote::bare_text(version.as_bytes())
    );
    let json =
        json!({ "replica": replica, "version": version, "first": first, "checkpoint": checkpoint });
    globals.output().print(&text, &json)
}

impl From<CheckError> for Failure {
    fn from(error: CheckError) -> Failure {
        match error {
            CheckError::Client(error) => error.into(),
            CheckError::NoMember(_) => Failure::usage(error),
            CheckError::Unusable { .. } => Failure::local(error),
            CheckError::Timeout(_) | CheckError::LedgerBehind(_) => Failure::no_quorum(error),
            CheckError::Diverged { .. } | CheckError::Split | CheckError::Disagreement { .. } => {
                Failure::not_verified(error)
            }
        }
    }
}

impl New {
    fn run(self, globals: &Globals) -> Result<(), Failure> {
        let New { dir, cluster, id, address, admin_port, data } = self;
        if !is_address(&address) {
            return Err(Failure::usage(CommandRefusal::Address));
        }
        let file = format!("replica-{id}.member");
        require_writable(&file)?;
        let data = data.or_else(|| packaged_data(&dir));
        let (config, request) =
            init_replica(&dir, &cluster, id, &address, admin_port, data.as_deref())
                .map_err(Failure::local)?;
        files::replace(file.as_ref(), request.to_text().as_bytes())?;
        let installed = ClusterFile::load(&config.with_file_name("cluster.toml"))?;
        let cluster = installed.id().0;
        let epoch = installed.describe_epoch();
        let mut written = NewRequest::new(&file, request.fingerprint(), &dir);
        written.cluster = Some(cluster);
        let start = start_command(&config.to_string_lossy());
        let text = format!(
            "{written}
The replica is for cluster {cluster},
in {epoch}.

Next steps:
  Compare both ids with 'quorate config check config/cluster.toml' at the other parties.
  Tell the administrators the fingerprint over another channel. With the file, your party runs either:
    quorate member add {file} --admin-key keys/admin.key
    quorate member replace OLD {file} --admin-key keys/admin.key
  When that is executed, start the replica here:
    {start}
"
        );
        globals.output().print(&text, &written)
    }
}

impl Add {
    fn run(self, globals: &Globals, replaces: Option<ReplicaId>) -> Result<(), Failure> {
        let request = ReplicaRequest::load(&self.file, &globals.config()?.cluster.id())?;
        self.fingerprint.confirm(&request.to_string(), request.fingerprint())?;
        self.proposing.run(globals, |planner| planner.admit_replica(request, self.name, replaces))
    }
}

fn describe_epoch(members: &Membership) -> String {
    let missing = members.next_members.iter().filter(|next| !next.has_announced_key);
    let missing = Vec::from_iter(missing.map(|next| next.replica.name.label(next.replica.id)));
    match (members.end, members.is_ending) {
        (Some(end), _) => format!("ends at number {end}"),
        (None, true) => format!("a change waits about two minutes for {}", missing.join(", ")),
        (None, false) => "no end is planned".into(),
    }
}

fn table(Membership { members, next_members, joining, .. }: &Membership) -> Table {
    let mut table = Table::new();
    table
        .load_style(NOTHING)
        .set_header(["REPLICA", "NAME", "OWNER", "STATE", "ADDRESS", "TLS KEY"]);
    let mut add = |ListedReplica { id, name, owner, address, tls_key }: &ListedReplica,
                   state: &str| {
        let owner = owner.as_deref().unwrap_or("-");
        table.add_row([
            &id.to_string(),
            name.as_str(),
            owner,
            state,
            address,
            &tls_key.to_string(),
        ]);
    };
    let next = || next_members.iter().map(|next| &next.replica);
    for member in members {
        add(member, if next().any(|next| next.id == member.id) { "member" } else { "leaves" });
    }
    for new in next().filter(|next| members.iter().all(|member| member.id != next.id)) {
        add(new, "joins");
    }
    for new in joining {
        let state = new.replaces.map_or("may join".into(), |id| format!("may replace {id}"));
        add(&new.replica, &state);
    }
    table
}
