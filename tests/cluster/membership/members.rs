//! Replicas join and leave while the cluster serves (EP-10 to EP-14).

use crate::support::{
    Cluster, POLL_INTERVAL, TEST_TIMEOUT, connect, frequent_checkpoints, until, within,
};
use quorate_client::internal::ClientConfig;
use quorate_client::{Action, Client, ClientBuilder, Error, KeyValueClient};
use quorate_config as config;
use quorate_config::keys;
use quorate_core::name::Name;
use quorate_core::types::{ClientId, ReplicaId, Timestamp};
use quorate_message::{
    AdminVerdict, Change, ChangeProposal, ClientChange, Command, CommandRefusal, Overview,
    Parameters, ProposalId, ProposalStatus, ReplicaRef, ReplicaRequest, Response, SignedProposal,
};
use quorate_node::{NodeBuilder, NodeError};
use quorate_receipt::Receipt;
use quorate_state::{KeyRange, Owner};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// An administrator with a client of its own.
struct Admin {
    client: Client,
    key: quorate_core::crypto::SecretKey,
    cluster: quorate_core::crypto::ClusterId,
}

impl Admin {
    async fn connect(cluster: &Cluster) -> Admin {
        let builder = cluster.client_builder(1);
        let id = builder.directory().cluster();
        let key = keys::load(&cluster.layout.admins[0], false).expect("a key of init");
        Admin { client: builder.connect().await.expect("a client"), key, cluster: id }
    }

    async fn send(&self, command: Command) -> Response {
        within("a command", self.client.command(&command))
            .await
            .expect("an answer")
            .expect("no refusal")
    }

    async fn overview(&self) -> Overview {
        let Response::Overview(overview) = self.send(Command::Overview).await else {
            panic!("no overview")
        };
        *overview
    }

    async fn propose(&self, change: Change) -> ProposalStatus {
        let Overview { admins, basis, next_serials, time, .. } = self.overview().await;
        let id = ProposalId { proposer: admins.names[0].clone(), serial: next_serials[0] };
        let expires = Timestamp(time.0 + 3_600_000_000);
        let changes = vec![change].into();
        let mut signed =
            SignedProposal::new(ChangeProposal { id, expires, admins, basis, changes });
        signed.vote(AdminVerdict::Approve, &self.cluster, &self.key);
        let result = within("a vote", self.client.command(&Command::Vote(signed))).await;
        match result.expect("an answer") {
            Ok(Response::Voted(standing)) => standing.status,
            Ok(other) => panic!("no vote: {other:?}"),
            Err(not_opened) => ProposalStatus::Refused(not_opened),
        }
    }

    async fn change(&self, change: Change) {
        let status = self.propose(change).await;
        assert!(matches!(status, ProposalStatus::Executed(_)), "{status:?}");
    }

    async fn member(&self, id: u16) -> ReplicaRef {
        let member =
            self.overview().await.configuration.member(ReplicaId(id)).expect("a member").clone();
        ReplicaRef { id: member.id, name: member.name, identity: member.identity }
    }

    async fn wait_for_members(&self, members: &[u16]) {
        until("the next epoch", async || {
            let overview = self.overview().await;
            !overview.is_ending
                && overview
                    .configuration
                    .members
                    .iter()
                    .map(|member| member.id.0)
                    .eq(members.iter().copied())
        })
        .await;
    }
}

fn set_parameters(to: Parameters) -> Change {
    Change::SetParameters { from: frequent_checkpoints(), to }
}

/// Starts a new replica. It joins in the place of another, if one is named.
async fn join(cluster: &mut Cluster, admin: &Admin, id: u16, replaces: Option<u16>) {
    let (port, admin_port) = quorate_config::ports::free(1)[0];
    let address = format!("127.0.0.1:{port}");
    let directory = cluster.layout.directory.join(format!("new-{id}"));
    let file = &cluster.layout.cluster;
    let (path, ReplicaRequest { id, address, identity, .. }) =
        config::init_replica(&directory, file, id, &address, admin_port, None).expect("new files");
    let replaces = match replaces {
        Some(old) => Some(admin.member(old).await),
        None => None,
    };
    let name = Name::numbered("replica", id.0);
    admin
        .change(Change::Admit { replica: ReplicaRef { id, name, identity }, address, replaces })
        .await;
    let node = NodeBuilder::load(&path).expect("a valid file and keys");
    cluster.start_node(usize::from(id.0), node).await;
}

fn node_file(cluster: &Cluster, id: usize) -> PathBuf {
    cluster.layout.directory.join(format!("new-{id}/config/cluster.toml"))
}

fn lists_members(path: &Path, members: &[u16]) -> bool {
    let file = config::ClusterFile::load(path).expect("a valid file");
    file.directory().expect("a valid file").replicas().keys().map(|id| &id.0).eq(members)
}

/// An administrator's machine may run no command for a year, and must then work in an emergency.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn client_without_an_id_finds_the_cluster_through_the_last_replica_of_its_old_file() {
    let mut cluster = Cluster::start(frequent_checkpoints()).await;
    let followed_path = cluster.layout.directory.join("old.toml");
    std::fs::copy(&cluster.layout.cluster, &followed_path).expect("a writable disk");
    let config = ClientConfig { id: ClientId::NONE, followed_path, ..cluster.client_config(1) };
    let admin = Admin::connect(&cluster).await;
    for (old, new) in [(0, 4), (1, 5)] {
        join(&mut cluster, &admin, new, Some(old)).await;
        admin.wait_for_members(&Vec::from_iter(old + 1..=new)).await;
        within("the old replica stops", cluster.take_node(usize::from(old)).ended()).await;
    }
    cluster.stop_replica(2).await;

    let builder = ClientBuilder::from_config(&config).expect("valid keys");
    let client = builder.timeout(TEST_TIMEOUT).connect().await.expect("replica 3 tells its ID");
    assert_eq!(client.id(), ClientId(1));
    KeyValueClient::new(client).put("key", "value").await.expect("three replicas run");
    until("a current file", async || lists_members(&config.followed_path, &[2, 3, 4, 5])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn idle_client_updates_its_own_file_and_works_without_one() {
    let mut cluster = Cluster::start(frequent_checkpoints()).await;
    let copy = cluster.layout.directory.join("idle.toml");
    std::fs::copy(&cluster.layout.cluster, &copy).expect("a writable disk");
    let with_file = |cluster_path| {
        let config = ClientConfig { followed_path: cluster_path, ..cluster.client_config(0) };
        connect(ClientBuilder::from_config(&config).expect("valid keys").timeout(TEST_TIMEOUT))
    };
    let _idle = with_file(copy.clone()).await;
    let unwritable = with_file("/proc/version".into()).await;
    let admin = Admin::connect(&cluster).await;
    join(&mut cluster, &admin, 4, Some(0)).await;
    let mut left = cluster.take_node(0);
    within("the old replica stops", left.ended()).await;
    drop(left);
    until("the file lists the new replica", async || lists_members(&copy, &[1, 2, 3, 4])).await;
    unwritable.put(b"key", b"value").await.expect("written");
}

async fn put_with_receipt(client: &KeyValueClient, key: &[u8]) -> Receipt {
    let put =
        client.txn().then(Action::put(key, b"day")).commit_with_receipt().await.expect("ordered");
    assert!(put.result.expect("written").has_matched);
    Receipt::from_bytes(&put.receipt.expect("a receipt")).expect("a receipt")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn all_replicas_are_replaced_while_clients_write() {
    let mut cluster = Cluster::start(frequent_checkpoints()).await;
    let writer = cluster.client(0).await;
    let early_receipt = put_with_receipt(&writer, b"first").await;
    let is_over = Arc::new(AtomicBool::new(false));
    let written = Arc::new(AtomicU64::new(0));
    let load = tokio::spawn({
        let is_over = Arc::clone(&is_over);
        let written = Arc::clone(&written);
        let writer = writer.clone();
        async move {
            while !is_over.load(Ordering::Relaxed) {
                let number = written.load(Ordering::Relaxed);
                writer.put(format!("k{number}").as_bytes(), b"v").await.expect("written");
                written.fetch_add(1, Ordering::Relaxed);
            }
        }
    });
    let admin = Admin::connect(&cluster).await;
    for (old, new) in [(0, 4), (1, 5), (2, 6), (3, 7)] {
        join(&mut cluster, &admin, new, Some(old)).await;
        let members: Vec<u16> = (old + 1..=new).collect();
        admin.wait_for_members(&members).await;
        let mut left = cluster.take_node(usize::from(old));
        let error = within("the old replica stops", left.ended()).await;
        assert!(matches!(error, NodeError::Removed(_)), "{error}");
    }
    is_over.store(true, Ordering::Relaxed);
    within("the last write", load).await.expect("all writes succeed");

    // Each process has kept its own file current, so all replicas can restart, and a new client
    // finds them.
    for id in 4..8 {
        until("a current file", async || lists_members(&node_file(&cluster, id), &[4, 5, 6, 7]))
            .await;
    }
    for id in 4..8 {
        cluster.stop_replica(id).await;
    }
    for id in 4..8 {
        let path = cluster.layout.directory.join(format!("new-{id}/config/replica.toml"));
        let node = NodeBuilder::load(path).expect("a valid file and keys");
        cluster.start_node(id, node).await;
    }
    let file = config::ClusterFile::load(&cluster.layout.cluster).expect("a valid file");
    writer.close().await;
    let late = cluster.client(0).await;
    let count = written.load(Ordering::Relaxed);
    assert!(count > 0);
    for number in 0..count {
        let found = late.get(format!("k{number}").as_bytes()).await.expect("an answer");
        let value = found.map(|found| found.value);
        assert_eq!(value, Some("v".into()), "write {number} is lost");
    }
    let late_receipt = put_with_receipt(&late, b"last").await;
    for genesis in [file.genesis().checked().expect("valid"), file.verified().expect("valid")] {
        let verifier = quorate_message::Verifier::new(genesis, quorate_core::crypto::Ed25519);
        for receipt in [&early_receipt, &late_receipt] {
            quorate_receipt::authenticate(&verifier, receipt).expect("valid for each file");
        }
    }
    let removed = cluster.node_builder(0).start().await;
    assert!(matches!(removed, Err(NodeError::Removed(_))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn cluster_grows_to_seven_and_shrinks_with_other_parameters() {
    let mut cluster = Cluster::start(frequent_checkpoints()).await;
    let client = cluster.client(0).await;
    client.put(b"a", b"1").await.expect("written");
    let admin = Admin::connect(&cluster).await;
    for id in 4..7 {
        join(&mut cluster, &admin, id, None).await;
        admin.wait_for_members(&(0..=id).collect::<Vec<_>>()).await;
    }
    // Seven replicas tolerate two.
    for id in [5, 6] {
        cluster.stop_replica(id).await;
    }
    client.put(b"b", b"2").await.expect("written");
    for id in [5, 6] {
        admin.change(Change::Remove(admin.member(id).await)).await;
    }
    admin.wait_for_members(&[0, 1, 2, 3, 4]).await;
    admin.change(Change::Remove(admin.member(1).await)).await;
    admin.wait_for_members(&[0, 2, 3, 4]).await;

    let parameters = Parameters { checkpoint_interval: 10, window: 40, ..frequent_checkpoints() };
    admin.change(set_parameters(parameters)).await;
    until("the next epoch", async || admin.overview().await.configuration.parameters == parameters)
        .await;
    for number in 0..50 {
        client.put(format!("k{number}").as_bytes(), b"v").await.expect("written");
    }
    let found = client.get(b"b").await.expect("an answer");
    assert_eq!(found.map(|found| found.value), Some("2".into()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn open_watch_ends_when_its_client_is_revoked() {
    let cluster = Cluster::start(frequent_checkpoints()).await;
    let admin = Admin::connect(&cluster).await;
    let writer = KeyValueClient::new(admin.client.clone());
    let builder = cluster.client_builder(0).timeout(std::time::Duration::from_secs(2));
    let revoked = connect(builder).await;
    let mut watch = revoked.watch_after(KeyRange::all(), 1);
    writer.put(b"key", b"public").await.expect("written");
    within("a change", watch.next()).await.expect("allowed");
    let revoke = async {
        let name = Name::numbered("client", 0_u64);
        let owner = Owner::Party(Name::numbered("admin", 0_u64));
        admin.change(Change::Client(ClientChange::Revoke { name, owner })).await;
        writer.put(b"key", b"secret").await.expect("written");
    };
    let (next, ()) = tokio::join!(within("the end of the watch", watch.next()), revoke);
    assert!(next.is_err_and(|error| !error.is_outage()), "no later change is told");
    until("a write fails for good", async || {
        revoked.put(b"key", b"").await.is_err_and(|error| !error.is_outage())
    })
    .await;
}

/// An outsider takes the addresses of stopped replicas, and claims that it does not know the
/// client's key.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn outsider_cannot_fake_a_revocation() {
    const CERTIFICATE_UNKNOWN: [u8; 7] = [21, 3, 3, 0, 2, 2, 46];
    let mut cluster = Cluster::start(frequent_checkpoints()).await;
    let client = cluster.client_with_short_timeout(0).await;
    until("a connection", async || client.get(b"key").await.is_ok()).await;
    let mut outsiders = tokio::task::JoinSet::new();
    for id in 0..4 {
        cluster.stop_replica(id).await;
        let address = cluster.config(id).listen_address().expect("an address");
        let listener = tokio::net::TcpListener::bind(address).await.expect("a free address");
        outsiders.spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let _ = stream.write_all(&CERTIFICATE_UNKNOWN).await;
                let _ = stream.read_to_end(&mut Vec::new()).await;
            }
        });
    }
    until("all addresses have refused the client", async || {
        let error = client.get(b"key").await.expect_err("no replica runs");
        assert!(error.is_outage(), "{error}");
        let Error::NoQuorum { missing } = error else { return false };
        format!("{missing:?}").matches("refused by the peer").count() == 4
    })
    .await;
}

/// They stop each time that they are started, so they write nothing of that epoch.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn replicas_stop_before_an_epoch_that_needs_a_newer_program() {
    let mut cluster = Cluster::start(frequent_checkpoints()).await;
    let admin = Admin::connect(&cluster).await;
    let parameters = Parameters { protocol_version: 5, ..frequent_checkpoints() };
    admin.change(set_parameters(parameters)).await;
    let mut stops = [0; 4];
    // A replica that lags can catch up only in the moments in which the others run.
    until("a quorum has stopped twice", async || {
        for (id, stops) in stops.iter_mut().enumerate() {
            let ended = cluster.kit.nodes_mut().get_mut(&(id as u16)).expect("it runs").ended();
            let Ok(error) = tokio::time::timeout(POLL_INTERVAL, ended).await else { continue };
            assert!(matches!(error, NodeError::Version(5)), "{error}");
            *stops += 1;
            let _ = cluster.take_node(id).stop().await;
            cluster.start_replica(id).await;
        }
        stops.iter().filter(|stops| **stops >= 2).count() >= 3
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_member_and_parameter_changes_are_refused() {
    let cluster = Cluster::start(frequent_checkpoints()).await;
    let admin = Admin::connect(&cluster).await;
    let first = admin.overview().await;
    let refused = ProposalStatus::Refused;
    let member = admin.member(1).await;
    assert_eq!(admin.propose(Change::Remove(member.clone())).await, refused(CommandRefusal::Size));
    let unknown = Change::Remove(ReplicaRef { id: ReplicaId(9), ..member });
    assert_eq!(admin.propose(unknown).await, refused(CommandRefusal::NotAMember(ReplicaId(9))));
    let bad = set_parameters(Parameters { window: 1, ..frequent_checkpoints() });
    assert_eq!(admin.propose(bad).await, refused(CommandRefusal::Parameters));
    // Old releases execute the switch itself, so it cannot set a parameter of its version (EP-21).
    let mut later = Parameters { protocol_version: 5, ..frequent_checkpoints() };
    later.added[0] = 3;
    assert_eq!(admin.propose(set_parameters(later)).await, refused(CommandRefusal::LaterParameter));
    let last = admin.overview().await;
    assert_eq!((last.configuration, last.is_ending), (first.configuration, false));
}
