//! Drives [`States`] alone through random histories, with a disk that is slow, full or damaged.
//!
//! Each number is a checkpoint here. The test keeps its own account of what a start would find on
//! the disk, and checks each output against that.

use super::{Output, Stage, States};
use crate::Save;
use quorate_core::crypto::{PublicKey, SigningDomain};
use quorate_core::invariants::{Inspection, Scale};
use quorate_core::model::ModelSigner;
use quorate_core::random::Random;
use quorate_core::types::{Committee, Digest, ReplicaId, Seq};
use quorate_core::wire::Blob;
use quorate_message::{Checkpoint, CheckpointCertificate, Verified};
use quorate_state::Tree;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

const WINDOW: u64 = 4;

/// The stable state is saved after this many batches.
const SAVING_LIMIT: u64 = 3;

/// The limits that the simulator would apply to this window.
const SCALE: Scale = Scale {
    replicas: 4,
    clients: 0,
    epochs: 0,
    window: 4,
    checkpoints: 7,
    client_window: 0,
    bundle_bytes: 0,
};

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Lineage {
    #[default]
    Right,
    /// It descends from a batch that was executed wrongly.
    Wrong,
}

fn state(seq: Seq, lineage: Lineage) -> Tree {
    let mut tree = Tree::new();
    tree.put(&[lineage as u8], Blob::from(seq.0.to_le_bytes().to_vec()), seq);
    tree
}

fn right_digest(seq: Seq) -> Digest {
    state(seq, Lineage::Right).digest()
}

fn certificate(seq: Seq) -> Verified<CheckpointCertificate> {
    let digest = right_digest(seq);
    let votes = [1, 2, 3].map(|id| {
        let vote = Checkpoint { seq, digest, by: ReplicaId(id) };
        Verified::sign(vote, SigningDomain(Digest::default()), &ModelSigner(PublicKey([0; 32])))
    });
    let committee = Committee::new(4).expect("at least four");
    CheckpointCertificate::new(committee, seq, digest, votes.iter()).expect("a quorum")
}

#[derive(Default)]
struct Disk {
    states: BTreeMap<Seq, Lineage>,
    /// The executed batches of this epoch.
    log: BTreeSet<Seq>,
    queue: VecDeque<Save>,
    is_full: bool,
}

/// The rest of the replica, and its cluster.
#[derive(Default)]
struct Host {
    states: States,
    disk: Disk,
    hashing: Vec<Seq>,
    transfer: Option<Seq>,
    executed: Seq,
    lineage: Lineage,
    stable: Seq,
    epoch_start: Seq,
    epoch_length: u64,
    /// The latest checkpoint that the peers have certified.
    certified: Seq,
}

type Event = fn(&mut Host);

/// Without faults, these are enough to catch up.
const WORK: [Event; 7] = [
    Host::advance_cluster,
    Host::hear_from_peers,
    Host::execute,
    Host::hash,
    Host::write,
    Host::begin_transfer,
    Host::finish_transfer,
];

const FAULTS: [Event; 8] = [
    |host| host.disk.is_full = !host.disk.is_full,
    |host| host.lineage = Lineage::Wrong,
    // A later write erases the difference.
    |host| host.lineage = Lineage::Right,
    |host| host.states.on_wrong_value(),
    |host| host.states.on_log_damaged(host.stable),
    Host::restart,
    |host| {
        host.disk.states.pop_last();
        host.restart();
    },
    |host| {
        host.disk.log.remove(&host.stable);
        host.restart();
    },
];

impl Host {
    fn epoch_end(&self) -> Seq {
        self.epoch_start.plus(self.epoch_length)
    }

    // Events.

    fn advance_cluster(&mut self) {
        self.certified = self.certified.next();
    }

    fn hear_from_peers(&mut self) {
        if self.certified <= self.epoch_end() {
            self.states.on_certificate(certificate(self.certified));
        } else if self.executed == self.epoch_end() && !self.states.is_diverged() {
            self.states.on_certificate(certificate(self.executed));
        } else {
            self.begin_epoch(Seq(self.certified.0 - self.certified.0 % self.epoch_length));
        }
    }

    fn begin_epoch(&mut self, start: Seq) {
        self.epoch_start = start;
        self.stable = start;
        self.disk.log.clear();
        self.states.on_epoch_proof(&certificate(start));
        self.states.begin_epoch(start, WINDOW);
        if self.executed < start || self.states.is_diverged() {
            self.transfer = Some(start);
        }
    }

    fn execute(&mut self) {
        let seq = self.executed.next();
        let window = self.stable.next()..=self.stable.plus(WINDOW).min(self.epoch_end());
        if !window.contains(&seq) || self.states.is_diverged() {
            return;
        }
        self.executed = seq;
        self.transfer.take_if(|target| *target <= seq);
        self.disk.log.insert(seq);
        self.states.on_executed(1);
        self.states.on_checkpoint(seq, state(seq, self.lineage), Some(self.epoch_end()));
    }

    /// The latest state finishes first, so the other reports come late.
    fn hash(&mut self) {
        if let Some(seq) = self.hashing.pop() {
            self.states.on_hashed(seq);
        }
    }

    fn write(&mut self) {
        if self.disk.is_full {
            return self.states.on_no_room();
        }
        let Some(Save { seq, digest, .. }) = self.disk.queue.pop_front() else { return };
        let lineage = if digest == right_digest(seq) { Lineage::Right } else { Lineage::Wrong };
        self.disk.states.retain(|saved, _| *saved < seq);
        self.disk.states.insert(seq, lineage);
        self.states.on_saved(seq, digest);
    }

    fn begin_transfer(&mut self) {
        let target = self.states.highest_certified();
        if self.states.may_fetch_state() && target > self.executed {
            self.transfer.get_or_insert(target);
        }
    }

    fn finish_transfer(&mut self) {
        let Some(seq) = self.transfer.take() else { return };
        assert!(seq >= self.stable, "to save {seq:?} would delete the stable state");
        self.executed = seq;
        self.lineage = Lineage::Right;
        self.states.on_fetched(certificate(seq), state(seq, self.lineage), Some(self.epoch_end()));
    }

    fn restart(&mut self) {
        self.disk.queue.clear();
        self.hashing.clear();
        self.executed = Seq::GENESIS;
        self.lineage = Lineage::Right;
        self.states = States::new(SAVING_LIMIT);
        self.states.begin_epoch(self.epoch_start, WINDOW);
        if self.stable > self.epoch_start {
            self.states.restore_stable(certificate(self.stable));
        }
        let first = self.disk.states.keys().copied().rfind(|saved| *saved <= self.stable);
        for (seq, lineage) in self.disk.states.clone().split_off(&first.unwrap_or_default()) {
            if seq > self.stable {
                self.replay_up_to(seq);
            }
            if !self.states.restore_saved(seq, state(seq, lineage), Some(self.epoch_end())) {
                break;
            }
            self.executed = seq;
            self.lineage = lineage;
        }
        self.replay_up_to(Seq(u64::MAX));
        self.transfer = (self.executed < self.stable).then_some(self.stable);
        self.states.check_restored(certificate(self.stable));
        self.states.on_started(Some(self.epoch_end()));
    }

    fn replay_up_to(&mut self, last: Seq) {
        while self.executed < last && self.disk.log.contains(&self.executed.next()) {
            self.executed = self.executed.next();
            self.states.on_executed(1);
            self.states.restore_replayed(self.executed, state(self.executed, self.lineage));
        }
    }

    // Outputs, and what must hold for them.

    fn run(&mut self, event: Event) {
        event(self);
        self.take_outputs();
        if let Some(last) = self.states.take_last_certificate() {
            assert!(self.disk.states.contains_key(&last.seq()), "the last state is saved itself");
            self.begin_epoch(last.seq());
            self.take_outputs();
        }
        self.disk.queue.extend(self.states.take_due_save(SAVING_LIMIT));
        assert_eq!(Inspection::of(&self.states, SCALE), Ok(()));
        assert!(!self.states.is_stuck());
    }

    fn take_outputs(&mut self) {
        while let Some(output) = self.states.poll() {
            match output {
                Output::Hash(seq, _) => self.hashing.push(seq),
                Output::Save(save) if save.is_fetched => self.disk.queue = VecDeque::from([save]),
                Output::Save(save) => self.disk.queue.push_back(save),
                Output::Vote => {
                    for seq in self.states.at_stage(Stage::Durable).filter(|seq| *seq > self.stable)
                    {
                        assert!(self.reproduces(seq), "{seq:?} may be signed");
                    }
                }
                Output::MakeStable(certificate) => {
                    self.stable = certificate.seq();
                    assert!(self.reproduces(self.stable), "{:?} is stable", self.stable);
                    assert_eq!(self.states.digest(self.stable), Some(certificate.digest()));
                }
                Output::Diverged { certificate, own } => {
                    assert_ne!(own, certificate.digest());
                    self.transfer = self.transfer.max(Some(certificate.seq()));
                }
                Output::WrongValue => self.transfer = None,
                Output::FetchLatest => {
                    let latest = self.states.highest_certified();
                    self.transfer = self.transfer.or((latest > Seq::GENESIS).then_some(latest));
                }
                Output::Compact => self.compact(),
                Output::Free(_) => {}
            }
        }
    }

    fn compact(&mut self) {
        let first = self.states.saved_and_certified();
        self.disk.states.retain(|seq, _| *seq >= first);
        self.disk.log.retain(|seq| *seq > first);
    }

    /// Whether a start would reach a number, from the latest saved state up to it.
    fn reproduces(&self, seq: Seq) -> bool {
        let saved = self.disk.states.keys().copied().rfind(|saved| *saved <= seq);
        let saved = saved.unwrap_or(Seq::GENESIS);

        // The next epoch's log will not lead to the last state of this one.
        if seq == self.epoch_end() {
            return saved == seq;
        }
        (saved.0 + 1..=seq.0).all(|number| self.disk.log.contains(&Seq(number)))
    }
}

/// Gives each event a rate of its own. So in some histories, the disk or execution is always slow.
fn draw_events(random: &mut Random) -> Vec<Event> {
    let mut events = Vec::new();
    for event in WORK {
        events.extend(vec![event; 1 << random.below(7)]);
    }
    events.extend(FAULTS.into_iter().filter(|_| random.in_thousand(300)));
    events
}

fn run_history(seed: u64) {
    let mut random = Random::new(seed);
    let mut host = Host { epoch_length: (2 * WINDOW) << random.below(6), ..Host::default() };
    host.run(Host::restart);
    let events = draw_events(&mut random);
    for _ in 0..1_000 {
        host.run(*random.pick(&events).expect("there is work"));
    }

    host.disk.is_full = false;
    let goal = host.certified.plus(WINDOW);
    for event in WORK.repeat(20) {
        host.run(event);
    }
    assert!(host.stable >= goal && host.states.last_durable() >= goal);
    assert!(host.lineage == Lineage::Right);
}

#[test]
fn only_reproducible_states_are_signed_and_memory_is_bounded_and_the_replica_catches_up() {
    for seed in 0..500 {
        assert!(std::panic::catch_unwind(|| run_history(seed)).is_ok(), "with seed {seed}");
    }
}

#[test]
fn state_that_is_right_again_does_not_become_stable_before_the_fetched_one() {
    let mut host = Host { epoch_length: 2 * WINDOW, ..Host::default() };
    host.run(Host::restart);
    for lineage in [Lineage::Wrong, Lineage::Right] {
        host.lineage = lineage;
        for event in [Host::execute, Host::hash, Host::write] {
            host.run(event);
        }
    }
    for _ in 0..2 {
        host.run(Host::advance_cluster);
        host.run(Host::hear_from_peers);
    }
    assert_eq!(host.transfer, Some(Seq(1)));
    assert_eq!(host.stable, Seq::GENESIS);
}
