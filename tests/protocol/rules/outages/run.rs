//! Runs a cluster on a bad network, and copies its disks between any two messages.

use super::history;
use quorate_core::random::Random;
use quorate_core::types::{ReplicaId, Seq, Span};
use quorate_execution::Executor;
use quorate_kv::KeyValue;
use quorate_message::{Basis, Change, LedgerRecord, Parameters, PeerMessage, PreparedCertificate};
use quorate_replica::ReplicaSettings;
use std::collections::BTreeMap;
use std::sync::Arc;
use world::{Cluster, Disk, Flight, R0, World};

const ROUNDS: u64 = 7;
pub const CHECKPOINT_INTERVAL: u64 = 4;

/// What would be left if all replicas stopped at one moment.
pub struct Outage {
    pub disks: Vec<Disk>,
    /// A quorum has executed all batches up to here, so clients may have their results.
    pub acknowledged: Seq,
}

pub struct Run {
    /// The cluster in its first epoch.
    pub cluster: Cluster,
    pub outages: Vec<Outage>,
    /// What the cluster has decided in the end.
    pub ledger: Vec<LedgerRecord>,
    /// The true state after each number.
    pub states: BTreeMap<Seq, Executor>,
}

/// What the network does during one round.
#[derive(Clone, Copy)]
enum Fault {
    Isolated(ReplicaId),
    /// The others change the view without this replica, and so replace what it has prepared.
    PreparesAlone(ReplicaId),
    DecidesAlone(ReplicaId),
    NoCheckpointsFor(ReplicaId),
    /// The next view fills these numbers with null batches.
    NoEvenNumbers,
}

impl Fault {
    fn draw(random: &mut Random) -> Fault {
        let id = ReplicaId(random.below(4) as u16);
        match random.below(6) {
            0 => Fault::Isolated(id),
            1 | 2 => Fault::PreparesAlone(id),
            3 => Fault::DecidesAlone(id),
            4 => Fault::NoCheckpointsFor(id),
            _ => Fault::NoEvenNumbers,
        }
    }

    /// Votes are lost only in the given view, so that the next one makes progress.
    fn loses(self, Flight { from, to, message, .. }: &Flight, view: u64) -> bool {
        use PeerMessage::{Checkpoint, Commit, EpochProofs, Prepare, Stable, ViewChange};
        match (self, message) {
            (Fault::Isolated(id), _) => *from == id || *to == id,
            (Fault::PreparesAlone(id), Prepare(vote)) => (*to == id) != (vote.body.view.0 == view),
            (Fault::PreparesAlone(id), ViewChange(..)) => *from == id,
            (Fault::DecidesAlone(id), Commit(vote)) => *to != id && vote.body.view.0 == view,
            (Fault::NoCheckpointsFor(id), Checkpoint(_) | Stable(_) | EpochProofs(_)) => *to == id,
            (Fault::NoEvenNumbers, Prepare(vote)) => {
                vote.body.view.0 == view && vote.body.seq.0.is_multiple_of(2)
            }
            _ => false,
        }
    }
}

impl Run {
    pub fn draw(random: &mut Random) -> Run {
        let parameters = Parameters {
            checkpoint_interval: CHECKPOINT_INTERVAL,
            window: 2 * CHECKPOINT_INTERVAL,
            batch_items: 1,
            ..Parameters::default()
        };
        let cluster = history::cluster(parameters);
        let settings = ReplicaSettings { eager_batches: u64::MAX, ..ReplicaSettings::default() };
        let mut world = World::of(cluster.clone(), settings);
        for node in &mut world.nodes {
            node.keeps_whole_log = random.in_thousand(500);
        }

        world.hold(|_| true);
        let mut outages = Vec::new();
        let mut operations = draw_operations(&cluster, random).into_iter();
        for round in 0..ROUNDS {
            for (number, operation) in (3 * round + 1..=3 * round + 3).zip(&mut operations) {
                world.submit_to_all(&world.request(0, number, 0, &[&operation]));
            }
            play_round(&mut world, &mut outages, random);
        }
        world.release();
        world.pass(Span::seconds(2));
        world.wait("all replicas catch up", |world| world.have_all_executed(1));

        let ledger = world.ledger(R0);
        let mut state = Executor::genesis(&cluster.genesis, Arc::new(KeyValue));
        let mut states = BTreeMap::from([(Seq::GENESIS, state.clone())]);
        for record in &ledger {
            if let LedgerRecord::Decided(certificate, batch) = record {
                state.execute(certificate.digest(), batch.as_ref());
                states.insert(certificate.seq(), state.clone());
            }
        }
        Run { cluster, outages, ledger, states }
    }

    pub fn has_replaced(&self, prepared: &PreparedCertificate) -> bool {
        self.ledger.iter().any(|record| match record {
            LedgerRecord::Decided(decided, _) => {
                decided.seq() == prepared.seq() && decided.digest() != prepared.digest()
            }
            _ => false,
        })
    }
}

/// Draws three operations for each round. One of them ends the epoch.
///
/// They are drawn for the first state, so a command is refused if an earlier one had its subject.
fn draw_operations(cluster: &Cluster, random: &mut Random) -> Vec<Vec<u8>> {
    let first = Executor::genesis(&cluster.genesis, Arc::new(KeyValue));
    let end_of_epoch = random.between(2, 8);
    let mut serials = 1..;
    let draw = |number| {
        let change = if number == end_of_epoch {
            let from = cluster.epoch.parameters;
            let to = Parameters { batch_bytes: from.batch_bytes + 1, ..from };
            Change::SetParameters { from, to }
        } else if random.in_thousand(250) {
            history::draw_change(cluster, first.state(), random)
        } else {
            return history::draw_operation(first.state(), 1, random).to_bytes();
        };
        let basis = Basis::first(&cluster.genesis.cluster());
        history::approved(cluster, basis, serials.next().expect("there is no end"), change)
    };
    (1..=3 * ROUNDS).map(draw).collect()
}

fn play_round(world: &mut World, outages: &mut Vec<Outage>, random: &mut Random) {
    let fault = Fault::draw(random);
    let view = world.views().into_iter().max().expect("replicas run").0;
    let slow_disk = ReplicaId(random.below(4) as u16);
    world.node_mut(slow_disk).holds_saves = true;
    for _ in 0..random.between(4, 10) {
        world.pass(Span::milliseconds(250));
        while !world.held.is_empty() {
            let flight = world.held.remove(0);
            if fault.loses(&flight, view) {
                continue;
            }
            let to = flight.to;
            let records = world.node(to).disk.log.len();
            world.arrive(flight);
            world.deliver_all();
            if world.node(to).disk.log.len() != records && random.in_thousand(100) {
                let mut executed = world.executed();
                executed.sort_unstable();
                let disks = world.nodes.iter().map(|node| node.disk.clone()).collect();
                outages.push(Outage { disks, acknowledged: Seq(executed[1]) });
            }
        }
    }
    world.release_saves(slow_disk);
}
