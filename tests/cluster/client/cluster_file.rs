//! What a process believes of its cluster file (EP-9).

use crate::support::{
    Cluster, TEST_TIMEOUT, cluster_of_processes, expect_exit, frequent_checkpoints,
    replace_in_file, start_processes, until,
};
use quorate_client::internal::Survey;
use quorate_config::{ClusterFile, FileFollower, keys};
use quorate_core::crypto::SecretKey;
use quorate_core::types::{Epoch, ReplicaId};
use quorate_core::wire;
use quorate_message::epoch::CONFIGURATION;
use quorate_message::{
    ActiveEpoch, Checkpoint, CheckpointCertificate, Configuration, EpochProof, Member, Parameters,
    Verified, version,
};
use quorate_state::state::system_key;
use quorate_state::{KeyRange, Tree};
use std::fs;
use std::sync::Arc;

/// Epochs that a test signs itself. All have the first voting keys, and end at their first
/// checkpoint.
#[derive(Clone)]
struct Chain {
    latest: Arc<ActiveEpoch>,
    proofs: Vec<EpochProof>,
}

impl Chain {
    fn of(cluster: &Cluster) -> Chain {
        let file = load(cluster);
        Chain { latest: file.verified().expect("valid").latest_epoch(), proofs: file.epoch_proofs }
    }

    fn extend(&self, signers: &Cluster, change: impl FnOnce(&mut Configuration)) -> Chain {
        let Chain { latest, mut proofs } = self.clone();
        let seq = latest.start().plus(latest.parameters.checkpoint_interval);
        let mut next = Configuration::clone(&latest);
        next.epoch = latest.number().next();
        next.previous = latest.id();
        next.start = seq;
        change(&mut next);
        let mut state = Tree::new();
        let entry = system_key(CONFIGURATION);
        state.put(&entry, wire::encode(&next).into(), seq);
        let digest = state.digest();
        let votes = [0, 1, 2].map(|id: u16| {
            let vote = Checkpoint { seq, digest, by: ReplicaId(id) };
            Verified::sign(vote, latest.id(), &signers.voting_key(id.into()))
        });
        let certificate = CheckpointCertificate::new(latest.committee(), seq, digest, &votes)
            .expect("a quorum")
            .into_inner();
        proofs.push(EpochProof {
            certificate,
            configuration: state.prove(&KeyRange::single(&entry)),
        });
        Chain {
            latest: latest.followed_by(&wire::encode(&next)).expect("a valid configuration"),
            proofs,
        }
    }

    fn save(self, cluster: &Cluster) {
        let file = ClusterFile { epoch_proofs: self.proofs, ..load(cluster) };
        fs::write(&cluster.layout.cluster, file.to_text()).expect("a writable disk");
    }
}

fn load(cluster: &Cluster) -> ClusterFile {
    ClusterFile::load(&cluster.layout.cluster).expect("a valid file")
}

fn new_key() -> SecretKey {
    keys::generate().expect("randomness")
}

/// The new members do not run.
fn replace_all(next: &mut Configuration) {
    next.primary = ReplicaId(4);
    for member in &mut next.members.0 {
        member.id.0 += 4;
        member.identity = new_key().public();
        member.address = "127.0.0.1:1".into();
    }
}

#[test]
fn outsider_cannot_add_members_to_a_cluster_file() {
    let [cluster, outsider] = [(); 2].map(|()| Cluster::create_files(frequent_checkpoints()));
    let unsigned = format!(
        "epoch = 1000000\n{}\n[[joined]]\nid = 3\naddress = 'evil.example:1'\ntls_key = '{}'",
        load(&cluster).to_text(),
        new_key().public()
    );
    let join = "member new --dir new --cluster config/cluster.toml --id 9 --address host:1";
    Chain::of(&cluster).extend(&outsider, replace_all).save(&cluster);
    assert!(expect_exit(&cluster.layout, 7, join).contains("epoch proofs are invalid"));
    fs::write(&cluster.layout.cluster, unsigned).expect("a writable disk");
    assert!(expect_exit(&cluster.layout, 7, join).contains("is invalid at line"));
}

/// The founders have kept their keys, and continue epoch 0.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_founders_cannot_pose_as_the_cluster() {
    let (cluster, founders) = cluster_of_processes(frequent_checkpoints());
    let writer = cluster.client(0).await;
    for _ in 0..frequent_checkpoints().checkpoint_interval {
        writer.put(b"debt", b"0").await.expect("written");
    }
    founders.expect(0, "put debt 0 --receipt forged.receipt");
    founders.expect(0, "ledger follow forged.ledger --once");
    founders.expect(0, "snapshot save forged.snapshot");
    Chain::of(&cluster).extend(&cluster, replace_all).save(&cluster);

    let survey = Survey::new(cluster.client_builder(0), TEST_TIMEOUT).expect("a valid key");
    assert!(survey.statuses().await.into_keys().eq((4..8).map(ReplicaId)));
    let client = cluster.client_with_short_timeout(0).await;
    let error = client.get(b"debt").await.expect_err("no member runs").to_string();
    assert!(error.contains("replica 7"), "{error}");
    for kind in ["receipt", "ledger", "snapshot"] {
        let mut verify = format!("{kind} verify forged.{kind} --config config/client-0.toml");
        if kind == "receipt" {
            verify += " --question operation";
        }
        let error = expect_exit(&cluster.layout, 4, &verify);
        assert!(error.contains("ContradictsClusterFile"), "{error}");
    }
    let join = "member new --dir new --cluster config/cluster.toml --id 4 --address host:1";
    assert!(expect_exit(&cluster.layout, 7, join).contains("another member with the number 4"));
}

#[test]
fn shared_cluster_file_only_gains_epochs() {
    let cluster = Cluster::create_files(frequent_checkpoints());
    let moved = |chain: &Chain, address: &str| {
        chain.extend(&cluster, |next| next.members.0[2].address = address.into())
    };
    let first = Chain::of(&cluster);
    let follow = |chain: Chain| {
        let mut follower = FileFollower::new(&cluster.layout.cluster, Arc::clone(&first.latest));
        follower.follow(&chain.latest, chain.proofs)
    };
    let earlier = moved(&first, "earlier:1");
    follow(moved(&earlier, "later:1")).expect("a writable file");
    assert!(follow(moved(&moved(&earlier, "fork:1"), "fork:2")).is_err());
    follow(earlier).expect("nothing to write");
    assert_eq!(Chain::of(&cluster).latest.number(), Epoch(2));
    assert_eq!(cluster.config(2).address, "later:1");
}

#[test]
fn swapped_cluster_file_is_refused() {
    let cluster = Cluster::create_files(frequent_checkpoints());
    let mut file = load(&cluster);
    for replica in &mut file.replicas[1..] {
        replica.key = new_key().public();
    }
    fs::write(&cluster.layout.cluster, file.to_text()).expect("a writable disk");
    for line in ["status --config config/client-0.toml", "node --config config/replica-0.toml"] {
        assert!(expect_exit(&cluster.layout, 7, line).contains("`cluster_id` is"));
    }
}

/// EP-15: no release supports version 0.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn binary_need_not_support_the_version_of_the_founding() {
    let mut cluster =
        Cluster::create_files(Parameters { protocol_version: 0, ..frequent_checkpoints() });
    let with_first_file =
        Survey::new(cluster.client_builder(0), TEST_TIMEOUT).expect("a valid key");
    let switch = |next: &mut Configuration| next.parameters.protocol_version = version::LATEST;
    Chain::of(&cluster).extend(&cluster, switch).save(&cluster);
    cluster.start_replica(0).await;
    until("the client learns of the switch", async || {
        let response = with_first_file.statuses().await.remove(&ReplicaId(0)).expect("a member");
        assert!(
            !response.as_ref().is_err_and(|error| error.why.contains("versions")),
            "{response:?}"
        );
        with_first_file.epoch().number() == Epoch(1)
    })
    .await;
}

/// Two chains of the same length, as former founders can sign them.
fn forked_chains(cluster: &Cluster) -> [Chain; 2] {
    [(); 2].map(|()| Chain::of(cluster).extend(cluster, replace_all))
}

#[test]
fn commands_print_the_id_that_tells_forks_apart() {
    let cluster = Cluster::create_files(frequent_checkpoints());
    for (id, chain) in (8..).zip(forked_chains(&cluster)) {
        let epoch = chain.latest.id().0.to_string();
        chain.save(&cluster);
        let new = format!("member new --dir new-{id} --id {id} --address host:1 --cluster");
        for command in ["config check", &new] {
            let shown = expect_exit(&cluster.layout, 0, &format!("{command} config/cluster.toml"));
            assert!(shown.contains(&epoch), "{shown}");
        }
    }
}

/// Any user of the host can take these locks.
#[test]
fn readers_cannot_keep_a_cluster_file_old() {
    let cluster = Cluster::create_files(frequent_checkpoints());
    let path = &cluster.layout.cluster;
    let [chain, _] = forked_chains(&cluster);
    let locks =
        [path.clone(), path.with_file_name("")].map(|path| fs::File::open(path).expect("readable"));
    for file in &locks {
        file.lock_shared().expect("a lock");
    }
    quorate_config::install_epochs(path, cluster.layout.id, chain.proofs.clone()).expect("saved");
    assert!(ClusterFile::load(path).expect("a valid file").epoch_proofs == chain.proofs);
}

#[test]
#[ignore = "needs root, to give a file to another user"]
fn root_gives_away_no_file_that_was_moved_to_the_name_of_the_lock() {
    use std::os::unix::fs::{MetadataExt, chown};
    let cluster = Cluster::create_files(frequent_checkpoints());
    let path = &cluster.layout.cluster;
    let [chain, _] = forked_chains(&cluster);
    let lock = path.with_extension("lock");
    chown(path, Some(5001), None).expect("root");
    fs::write(&lock, "a key of root").expect("a writable disk");
    quorate_config::install_epochs(path, cluster.layout.id, chain.proofs.clone()).expect("saved");
    assert_eq!(lock.metadata().expect("it exists").uid(), 0);
}

#[test]
fn join_and_volume_install_later_epochs_but_no_fork() {
    let cluster = Cluster::create_files(frequent_checkpoints());
    let layout = &cluster.layout;
    let first = Chain::of(&cluster);
    let [real, fork] = forked_chains(&cluster);
    expect_exit(layout, 0, "party new hugo --address host:1 --dir hugo");
    for (directory, command) in
        [("hugo", "party join --replica 9"), ("volume", "volume prepare --cluster")]
    {
        let install = |chain: &Chain, code| {
            chain.clone().save(&cluster);
            expect_exit(layout, code, &format!("{command} config/cluster.toml --dir {directory}"))
        };
        let directory = layout.directory.join(directory);
        fs::create_dir_all(directory.join("data/log")).expect("a writable disk");
        install(&first, 0);
        for given in [&real, &first] {
            let shown = install(given, 0);
            let file =
                ClusterFile::load(&directory.join("config/cluster.toml")).expect("a valid file");
            assert!(file.epoch_proofs == real.proofs, "{command}");
            assert!(shown.contains(&real.latest.id().0.to_string()), "{shown}");
        }
        assert!(install(&fork, 4).contains("two histories"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backups_of_an_ended_epoch_are_marked() {
    let cluster = Cluster::create_files(Parameters::recommended());
    let founders = start_processes(&cluster, &[0, 1, 2]);
    let layout = &cluster.layout;
    cluster.client(0).await.put(b"debt", b"0").await.expect("written");
    founders.expect(0, "ledger follow ledger --once");
    founders.expect(0, "snapshot save snapshot");
    Chain::of(&cluster).extend(&cluster, replace_all).save(&cluster);
    let files = "--cluster config/cluster.toml --config config/client-0.toml";
    let run = |line| expect_exit(layout, 0, &format!("{line} {files}"));
    let refusal = expect_exit(layout, 4, &format!("snapshot restore --dir new snapshot {files}"));
    assert!(refusal.contains("leave out decided batches"), "{refusal}");
    let restored = run("snapshot restore --dir new snapshot --until-seq 1");
    assert!(restored.contains("the cluster file proves that an epoch began"), "{restored}");
    assert!(
        restored.to_lowercase().contains("has ended") && !restored.contains("were decided"),
        "{restored}"
    );
    for shown in [run("ledger verify ledger"), run("snapshot verify snapshot")] {
        assert!(
            shown.contains("have since replaced") && !shown.contains("were decided"),
            "{shown}"
        );
    }
}

#[test]
fn local_address_overrides_that_of_any_epoch() {
    let cluster = Cluster::create_files(frequent_checkpoints());
    let layout = &cluster.layout;
    let move_two = |next: &mut Configuration| {
        next.members.0[2].address = "proven:2".into();
        next.members.0[3].address = "proven:3".into();
    };
    let chain = Chain::of(&cluster).extend(&cluster, move_two);
    let epoch = Arc::clone(&chain.latest);
    chain.save(&cluster);
    for path in [&layout.replicas[3], &layout.clients[0]] {
        replace_in_file(path, "[settings]", "[addresses]\n3 = \"local:3\"\n[settings]");
    }
    let replica = cluster.config(3);
    assert_eq!(replica.address, "local:3");
    let client = cluster.client_config(0);
    let sibling = client.load_sibling(&layout.clients[1]).expect("a valid file");
    assert_eq!(sibling.directory.addresses()[3], "proven:3");
    for directory in [replica.directory, client.directory] {
        assert_eq!(directory.addresses()[2..], ["proven:2", "local:3"]);
        // A running process does this whenever it learns of the members.
        directory.set_replicas(epoch.members.iter().map(Member::contact), &epoch);
        assert_eq!(directory.addresses()[2..], ["proven:2", "local:3"]);
    }
}

/// EP-13: a supervisor must not start it again.
#[test]
fn replica_that_was_removed_in_an_earlier_epoch_exits_successfully() {
    let cluster = Cluster::create_files(frequent_checkpoints());
    let replace = |next: &mut Configuration| {
        let last = &mut next.members.0[3];
        last.id = ReplicaId(4);
        last.identity = new_key().public();
        last.address = "host:1".into();
    };
    Chain::of(&cluster).extend(&cluster, replace).extend(&cluster, |_| ()).save(&cluster);
    expect_exit(&cluster.layout, 0, "node --config config/replica-3.toml");
}
