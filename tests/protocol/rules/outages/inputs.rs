//! Draws what the parties find after an outage: current, old and damaged disks, and a backup.

use super::oracle::{Certified, Contents};
use super::run::{CHECKPOINT_INTERVAL, Run};
use quorate_core::random::Random;
use quorate_core::types::Seq;
use quorate_message::{EpochProof, LedgerRecord, PreparedCertificate, state_records};
use quorate_replica::{DiskSnapshot, Record};
use quorate_state::Tree;
use world::Disk;

pub struct File {
    pub is_disk: bool,
    pub records: Vec<LedgerRecord>,
}

#[derive(Default)]
pub struct Inputs {
    pub files: Vec<File>,
    pub proofs_in_cluster_file: Vec<EpochProof>,
    pub contents: Contents,
    /// How many of the disks are both current and intact.
    pub survivors: usize,
}

impl Inputs {
    pub fn draw(run: &Run, moment: usize, random: &mut Random) -> Inputs {
        let outage = &run.outages[moment];
        let proofs = outage.disks.iter().map(|disk| disk.raw().epoch_proofs);
        let all_proofs = proofs.max_by_key(Vec::len).expect("four disks");
        let mut inputs = Inputs::default();
        let damage_rate = *random.pick(&[0, 800, 1_000]).expect("a choice");
        let first = random.below(4);
        for id in (first..first + random.between(1, 4)).map(|id| id as usize % 4) {
            let age = if random.in_thousand(300) { random.below(30) as usize } else { 0 };
            let mut disk = run.outages[moment.saturating_sub(age)].disks[id].clone();
            extend_archive(&mut disk, run, Seq(random.between(0, outage.acknowledged.0)));
            if random.in_thousand(damage_rate) {
                for _ in 0..random.between(1, 4) {
                    damage(&mut disk, outage.acknowledged, random);
                }
            } else if age == 0 {
                inputs.survivors += 1;
            }
            inputs.add_disk(disk, if random.in_thousand(300) { &all_proofs } else { &[] });
        }
        if random.in_thousand(500) {
            let last = outage.acknowledged.0.saturating_sub(random.below(10));
            let checkpoint = random.between(0, last / CHECKPOINT_INTERVAL) * CHECKPOINT_INTERVAL;
            inputs.add_backup(run, Seq(checkpoint), Seq(last));
        }
        if random.in_thousand(300) {
            let starts = all_proofs.iter().map(|proof| proof.certificate.seq());
            inputs.contents.epoch_starts.extend(starts);
            inputs.proofs_in_cluster_file = all_proofs;
        }
        inputs
    }

    /// An old copy of one disk, and a current disk that has lost its states and most of what the
    /// copy covers. If possible, the copy has a batch that a view change has replaced. Independent
    /// damage would seldom join the batches of two views like this.
    pub fn draw_spliced(run: &Run, moment: usize, random: &mut Random) -> Inputs {
        let copies = Vec::from_iter(run.outages[..=moment].iter().flat_map(|outage| &outage.disks));
        let mut overruled = copies.clone();
        overruled.retain(|disk| prepared(disk).any(|batch| run.has_replaced(batch)));
        let old = *random.pick(&overruled).or(random.pick(&copies)).expect("a disk");
        let last_prepared = prepared(old).map(|batch| batch.seq().0).max().unwrap_or(0);
        let seam = Seq(last_prepared.saturating_sub(random.below(3)));
        let mut current = random.pick(&run.outages[moment].disks).expect("four disks").clone();
        extend_archive(&mut current, run, seam);
        current.states.clear();
        lose(&mut current, |record| record.seq().is_some_and(|seq| seq <= seam));
        if random.in_thousand(300) {
            damage(&mut current, run.outages[moment].acknowledged, random);
        }
        let mut inputs = Inputs::default();
        inputs.add_disk(old.clone(), &[]);
        inputs.add_disk(current, &[]);
        inputs
    }

    fn add_disk(&mut self, disk: Disk, foreign_proofs: &[EpochProof]) {
        let proofs = disk.raw().epoch_proofs;
        self.contents.add_disk(&disk, &[&proofs, foreign_proofs].concat());
        let snapshot =
            DiskSnapshot::new(disk.log, proofs, disk.states, foreign_proofs.to_vec(), disk.archive);
        let records = snapshot.expect("the disk is usable").records().collect();
        self.files.push(File { is_disk: true, records });
    }

    /// Adds a ledger that begins with the state of a checkpoint, or with the genesis.
    fn add_backup(&mut self, run: &Run, checkpoint: Seq, last: Seq) {
        let mut records = Vec::new();
        let parts = || state_records(run.states[&checkpoint].state().tree());
        for record in &run.ledger {
            match record {
                LedgerRecord::Decided(certificate, _) if certificate.seq() > last => break,
                LedgerRecord::Decided(certificate, batch) if certificate.seq() > checkpoint => {
                    records.push(record.clone());
                    self.contents.batches.entry(certificate.seq()).or_default().push(Certified {
                        is_decided: true,
                        view: certificate.view(),
                        digest: certificate.digest(),
                        batch: batch.clone(),
                    });
                }
                LedgerRecord::Checkpoint(certificate) if certificate.seq() == checkpoint => {
                    records.push(LedgerRecord::State(Some(certificate.clone())));
                    records.extend(parts());
                }
                LedgerRecord::Epoch(proof) => {
                    records.push(record.clone());
                    self.contents.epoch_starts.insert(proof.certificate.seq());
                    if proof.certificate.seq() == checkpoint {
                        records.push(LedgerRecord::State(None));
                        records.extend(parts());
                    }
                }
                _ => {}
            }
        }
        self.contents.states.insert(checkpoint);
        self.files.push(File { is_disk: false, records });
    }
}

fn prepared(disk: &Disk) -> impl Iterator<Item = &PreparedCertificate> {
    disk.log.iter().filter_map(|record| match record {
        Record::Prepared(certificate, _) => Some(certificate),
        _ => None,
    })
}

/// Unlike a disk in memory, a real one keeps decided batches from before its saved states.
fn extend_archive(disk: &mut Disk, run: &Run, first: Seq) {
    let Some(&saved) = disk.states.keys().next() else { return };
    for record in &run.ledger {
        if let LedgerRecord::Decided(certificate, batch) = record
            && (first..=saved).contains(&certificate.seq())
        {
            disk.archive.push(Record::Decided(certificate.clone(), batch.clone()));
        }
    }
}

/// Lost records are near the last acknowledged number, because older ones seldom matter.
fn damage(disk: &mut Disk, acknowledged: Seq, random: &mut Random) {
    let first = Seq(acknowledged.0.saturating_sub(random.below(8)));
    let numbers = first..first.plus(random.between(1, 3));
    let is_hit = |record: &Record| record.seq().is_some_and(|seq| numbers.contains(&seq));
    let is_decided = |record: &Record| matches!(record, Record::Decided(..));
    match random.below(9) {
        0 | 1 => disk.states.clear(),
        2 => drop(disk.states.pop_last()),
        3 => disk.states.values_mut().rev().take(1).for_each(|tree| *tree = Tree::new()),
        4 => lose(disk, is_hit),
        5 | 6 => lose(disk, |record| is_decided(record) && is_hit(record)),
        7 => lose(disk, |record| is_decided(record) && record.seq() >= Some(first)),
        // This is all that the storage rescues from a log that may have lost a promise (ST-11).
        _ => {
            disk.archive.append(&mut disk.log);
            lose(disk, |record| !matches!(record, Record::Decided(..) | Record::Stable(_)));
        }
    }
}

fn lose(disk: &mut Disk, is_lost: impl Fn(&Record) -> bool) {
    disk.log.retain(|record| !is_lost(record));
    disk.archive.retain(|record| !is_lost(record));
}
