use super::*;
use quorate_core::crypto::{ClusterId, PublicKey};
use quorate_core::model::ModelSigner;
use quorate_core::types::{ReplicaId, View};
use quorate_message::{Prepare, Signed};

const CLUSTER: ClusterId = ClusterId(Digest([7; 32]));

fn vote(seq: u64) -> Record {
    let by = ReplicaId(1);
    let body = Prepare { view: View(0), seq: Seq(seq), digest: Digest::default(), by };
    Record::Prepare(Signed::sign(body, &CLUSTER, &ModelSigner(PublicKey([1; 32]))))
}

fn start(disk: &mut Disk) -> Option<String> {
    let identity = DiskOwner { cluster: CLUSTER, replica: ReplicaId(1) };
    let found =
        disk.open(identity, false, Box::new(drop)).unwrap_or_else(|error| panic!("{error}"));
    disk.adopt(&found)
}

/// CP-5: a transfer replaces a diverged state by one with the same number. Simulated replicas never
/// diverge.
fn save_diverged_state(disk: &mut Disk, mut tree: Tree, seq: Seq) {
    for key in 0..9u64 {
        _ = tree.put(&key.to_be_bytes(), vec![2; 9_000].into(), seq);
    }
    disk.save(Save { seq, digest: tree.digest(), tree, is_fetched: false, is_stable: false });
    disk.work(Worker::States);
}

/// Runs a random operation of a replica, or a random fault.
fn step(disk: &mut Disk, tree: &mut Tree, seq: u64, random: &mut Random) {
    let saved = disk.durable.states.keys().next_back().copied();
    match random.below(12) {
        0..=3 => {
            let records: Vec<_> = (0..random.below(6)).map(|more| vote(seq + more)).collect();
            disk.append(None, &records).expect("the log takes records");
        }
        4 => {
            let head = vec![Record::Epoch(Epoch(seq), Digest::default())];
            let compaction =
                saved.map(|below| Compaction { below, saved: below, begins_epoch: false, head });
            disk.append(compaction, &[vote(seq)]).expect("the log takes records");
        }
        5..=7 => drop(disk.sync()),
        8 | 9 => {
            if random.in_thousand(100) {
                save_diverged_state(disk, tree.clone(), Seq(seq));
            }
            let value = vec![1; 1 + random.below(9_000) as usize];
            tree.put(&random.below(9).to_le_bytes(), value.into(), Seq(seq));
            disk.save(Save {
                seq: Seq(seq),
                digest: tree.digest(),
                tree: tree.clone(),
                is_fetched: false,
                is_stable: false,
            });
        }
        10 => disk.work(Worker::States),
        _ => {
            match random.below(4) {
                0 => disk.fail(random),
                1 => disk.fill(true, random),
                _ => {}
            }
            let _ = disk.sync();
            disk.work(Worker::States);
            disk.crash(random);
            disk.stop_failing();
            disk.fill(false, random);
            assert_eq!(start(disk), None, "durable data was lost");
        }
    }
}

/// S1, S5, S7, S8, S9, S13.
#[test]
fn every_start_finds_all_durable_data() {
    for seed in 0..200 {
        let mut random = Random::new(seed);
        let mut disk = Disk::new(&mut random);
        let mut tree = Tree::new();
        assert_eq!(start(&mut disk), None);
        for seq in 1..60 {
            step(&mut disk, &mut tree, seq, &mut random);
        }
    }
}

/// After a failed sync of a name, a later sync may succeed without storing it.
#[test]
fn directory_whose_name_was_not_synced_is_created_again() {
    for seed in 0..100 {
        let mut random = Random::new(seed);
        let mut disk = Disk::new(&mut random);
        disk.files.fail_sync(Some(seed % 4));
        drop(disk.open(
            DiskOwner { cluster: CLUSTER, replica: ReplicaId(1) },
            false,
            Box::new(drop),
        ));
        disk.stop_failing();
        assert_eq!(start(&mut disk), None);
        disk.append(None, &[vote(1)]).expect("the log takes records");
        disk.sync().expect("the disk works");
        disk.crash(&mut random);
        assert_eq!(start(&mut disk), None, "durable data was lost with seed {seed}");
    }
}

#[test]
fn disk_that_ignores_syncs_loses_data_at_crash() {
    let mut random = Random::new(1);
    let mut disk = Disk::new(&mut random);
    start(&mut disk);
    disk.append(None, &[vote(1)]).expect("the log takes records");
    disk.sync().expect("the disk works");
    disk.ignore_syncs(true);
    disk.append(None, &[vote(2)]).expect("the log takes records");
    disk.sync().expect("the disk reports success");
    assert!(disk.durable_data().has(&vote(2)));
    let mut copy = disk.copy(&mut random);
    disk.crash(&mut random);
    assert!(start(&mut copy).is_some());
    assert_eq!(start(&mut disk), None, "the loss is known since the crash");
    for disk in [copy, disk] {
        assert!(disk.durable_data().has(&vote(1)) && !disk.durable_data().has(&vote(2)));
    }
}
