//! Damage at more than `f` replicas at once, which they repair without an operator (ST-10 to
//! ST-14).

use crate::support::{
    Cluster, ReplicaProcesses, TEST_TIMEOUT, frequent_checkpoints, start_processes, status_of,
    until,
};
use quorate_client::KeyValueClient;
use quorate_testkit::internal::admin;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

const ALL: [u16; 4] = [0, 1, 2, 3];

/// The values before this one are in a saved state. The later ones are only in the log.
const FIRST_LOGGED: u32 = 10;
const VALUES: u32 = 40;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn three_stopped_replicas_get_their_data_back_from_the_fourth() {
    let mut scenario = Scenario::begin().await;
    scenario.processes.kill_all();
    scenario.damage_value(0, "log", FIRST_LOGGED);
    scenario.damage_value(1, "values", 0);
    flip(&scenario.data(2).join("states.redb"), 0);

    // Only a peer has the epoch proof now.
    fs::write(&scenario.cluster.layout.cluster, &scenario.first_cluster_file).expect("writable");
    for id in 0..3 {
        fs::remove_file(scenario.data(id).join("links/epoch-1")).expect("it exists");
    }
    scenario.start(&ALL);
    for id in 0..3 {
        scenario.wait_for_repairs(id, 2).await;
    }

    scenario.processes.kill_all();
    scenario.start(&[0, 1, 2]);
    scenario.assert_intact().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn four_running_replicas_repair_every_kind_of_file() {
    let mut scenario = Scenario::begin().await;
    for id in ALL {
        // No repair must replace a file while we look for a value in it.
        scenario.processes.pause(id);
        scenario.damage_value(id, "log", FIRST_LOGGED);
        scenario.damage_value(id, "log", VALUES - 1);
        scenario.damage_value(id, "values", 0);
        flip(&scenario.data(id).join("states.redb"), 0);
        for name in ["voting-keys", "log/manifest", "links/epoch-1"] {
            fs::remove_file(scenario.data(id).join(name)).expect("it exists");
        }
        scenario.processes.resume(id);
    }
    for id in ALL {
        scenario.wait_for_repairs(id, 4).await;
    }
    let status = scenario.processes.run(&["status"]).stdout;
    assert!(String::from_utf8_lossy(&status).contains("has found damaged files"));
    let (_, metrics) = admin::get(scenario.processes.admin(0), "/metrics").expect("it runs");
    assert!(!metrics.contains("quorate_disk_repairs_total 0"), "{metrics}");

    scenario.processes.kill_all();
    scenario.start(&ALL);
    scenario.assert_intact().await;
}

/// ST-14
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn wrong_value_with_a_right_checksum_is_a_divergence() {
    let mut scenario = Scenario::begin().await;
    scenario.processes.kill(0);
    let packs = scenario.damage_value(0, "values", 0);
    packs.iter().for_each(|pack| renew_checksums(pack));
    scenario.start(&[0]);
    scenario.wait_for_repairs(0, 1).await;
    assert!(status_of(&scenario.processes, 0).await.diverged_at.is_some());
    assert!(!packs.iter().any(|pack| pack.exists()));

    scenario.processes.kill_all();
    scenario.start(&[0, 1, 2]);
    scenario.assert_intact().await;
}

/// A cluster in its second epoch, so that its disks have every kind of file.
struct Scenario {
    cluster: Cluster,
    processes: ReplicaProcesses,
    client: KeyValueClient,
    first_cluster_file: Vec<u8>,
}

impl Scenario {
    async fn begin() -> Scenario {
        let cluster = Cluster::create_files(frequent_checkpoints());
        let testing = "[testing]\nsegment_bytes = 65536\nscrub_interval = \"100ms\"\n[storage]";
        cluster.edit_replica_configs("[storage]", testing);
        let first_cluster_file = fs::read(&cluster.layout.cluster).expect("it exists");
        let processes = start_processes(&cluster, &ALL);
        let client = cluster.client(1).await;
        for number in 0..VALUES {
            if number == FIRST_LOGGED {
                processes.expect(0, "config set batch_items=500 --admin-key keys/admin-0.key");
            }
            let seq = client.put(&number.to_be_bytes(), &value(number)).await.expect("written").seq;

            // A replica that fell behind would fetch a state, and not log the value.
            for id in ALL {
                until("the replica keeps up", async || {
                    let status = status_of(&processes, id).await;
                    status.is_voting() && status.stable + 8 > seq && status.executed >= seq
                })
                .await;
            }
        }
        Scenario { cluster, processes, client, first_cluster_file }
    }

    fn data(&self, id: u16) -> PathBuf {
        self.cluster.config(usize::from(id)).data
    }

    /// Flips a bit in each copy of a value. Returns the files.
    fn damage_value(&self, id: u16, directory: &str, number: u32) -> Vec<PathBuf> {
        let value = value(number);
        let mut damaged = Vec::new();
        for entry in fs::read_dir(self.data(id).join(directory)).expect("it exists") {
            let path = entry.expect("a name").path();
            let bytes = fs::read(&path).unwrap_or_default();
            for (at, _) in
                bytes.windows(value.len()).enumerate().filter(|(_, found)| *found == value)
            {
                flip(&path, at as u64);
                damaged.push(path.clone());
            }
        }
        damaged
    }

    fn start(&mut self, ids: &[u16]) {
        self.processes.start_each(ids);
        for &id in ids {
            self.processes.wait_ready(id, TEST_TIMEOUT).expect("the replica votes");
        }
    }

    /// Waits until a whole pass of the scrub has left nothing to repair.
    async fn wait_for_repairs(&self, id: u16, at_least: u64) {
        let disk = async || status_of(&self.processes, id).await.disk;
        until("the replica has repaired its files", async || disk().await.repairs >= at_least)
            .await;
        let scrubs = disk().await.scrubs;
        until("the replica has checked them again", async || {
            let disk = disk().await;
            disk.scrubs >= scrubs + 2 && disk.unrepaired == 0
        })
        .await;
    }

    async fn assert_intact(&self) {
        for number in 0..VALUES {
            let item = self.client.get(&number.to_be_bytes()).await.expect("a quorum runs");
            assert_eq!(*item.expect("the key exists").value, *value(number));
        }
        self.client.put(b"after", b"the repair").await.expect("written");
        for id in 0..3 {
            let status = status_of(&self.processes, id).await;
            assert_eq!(status.epoch, 1, "no replica has needed a new key");
            assert_eq!(status.disk.unrepaired + status.disk.repairs, 0, "the repairs were durable");
        }
    }
}

/// It is large enough to be stored in a file of values.
fn value(number: u32) -> Vec<u8> {
    format!("value {number:04};").repeat(200).into_bytes()
}

/// Changes one bit in place, as a disk would.
fn flip(path: &Path, at: u64) {
    let file = fs::File::options().read(true).write(true).open(path).expect("it exists");
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).expect("it is that long");
    file.write_all_at(&[byte[0] ^ 1], at).expect("a writable disk");
}

/// Makes a file of values look as if it had been written with its present content.
fn renew_checksums(pack: &Path) {
    let name = pack.file_stem().expect("a name").to_string_lossy();
    let number = u32::from_str_radix(&name, 16).expect("a number");
    let mut bytes = fs::read(pack).expect("it exists");
    let mut rest = &mut bytes[..];
    while let Some((checksum, stored)) = rest.split_first_chunk_mut::<4>() {
        let length = u32::from_le_bytes(stored[32..36].try_into().expect("four bytes"));
        let (covered, later) = stored.split_at_mut(36 + length as usize);
        let mut hasher = crc32fast::Hasher::new_with_initial(number);
        hasher.update(covered);
        *checksum = hasher.finalize().to_le_bytes();
        rest = later;
    }
    fs::write(pack, bytes).expect("a writable disk");
}
