//! Whole clusters under random schedules, with lost and late messages, view changes and crashes.
//!
//! An equivocating replica is a pair of **twins**: two agreements with one key, of which each knows
//! nothing of the other's votes.

use super::{batch, deliver, epoch, options};
use crate::{Agreement, AgreementOptions, EpochContext, Event, Message, Output, Record};
use quorate_core::random::Random;
use quorate_core::types::{Digest, ReplicaId, Seq, View};
use std::collections::BTreeMap;

const SEEDS: u64 = 24;
const ROUNDS: usize = 60;

#[test]
fn four_replicas_agree_beside_an_equivocating_one() {
    require_agreement(4, 1);
}

#[test]
fn seven_replicas_agree_beside_two_equivocating_ones() {
    require_agreement(7, 2);
}

/// A control: the schedules are hard enough to find a fork.
#[test]
fn two_equivocating_replicas_of_four_can_fork() {
    assert!((0..SEEDS).any(|seed| Cluster::new(4, 2, seed).run().has_forked));
}

/// A control: the crashes come at moments at which the log matters.
#[test]
fn replicas_that_lose_their_prepared_certificates_can_fork() {
    let forgetful = |seed| Cluster { loses_certificates: true, ..Cluster::new(4, 1, seed) };
    assert!((0..SEEDS).any(|seed| forgetful(seed).run().has_forked));
}

fn require_agreement(replicas: u16, equivocating: u16) {
    let mut decisions = 0;
    for seed in 0..SEEDS {
        let cluster = Cluster::new(replicas, equivocating, seed).run();
        assert!(!cluster.has_forked, "seed {seed}");
        decisions += cluster.decided.len() as u64;
    }
    assert!(decisions > 3 * SEEDS, "only {decisions} batches were decided");
}

struct Node {
    options: AgreementOptions,
    agreement: Agreement,
    log: Vec<Record>,
    /// A crash keeps only so many records.
    synced: usize,
    is_in_first_half: bool,
}

struct Cluster {
    epoch: EpochContext,
    nodes: Vec<Node>,
    /// Each with its sender and its recipient.
    in_flight: Vec<(usize, usize, Message)>,
    random: Random,
    highest_view: View,
    decided: BTreeMap<Seq, Digest>,
    has_forked: bool,
    loses_certificates: bool,
}

impl Cluster {
    fn new(replicas: u16, equivocating: u16, seed: u64) -> Cluster {
        let epoch = EpochContext { window: 8, ..epoch(replicas) };
        let start = |id| {
            let options = AgreementOptions { reservation: 2, ..options(ReplicaId(id)) };
            let mut agreement = Agreement::new(&epoch, options.clone());
            agreement.begin_voting(None);
            Node { options, agreement, log: Vec::new(), synced: 0, is_in_first_half: true }
        };
        Cluster {
            nodes: (0..replicas).chain(0..equivocating).map(start).collect(),
            epoch,
            in_flight: Vec::new(),
            random: Random::new(seed),
            highest_view: View::FIRST,
            decided: BTreeMap::new(),
            has_forked: false,
            loses_certificates: false,
        }
    }

    fn run(mut self) -> Cluster {
        for _ in 0..ROUNDS {
            let is_split = self.random.in_thousand(600);
            let times_out = self.random.in_thousand(150);
            if times_out {
                self.highest_view = self.highest_view.next();
            }
            for index in 0..self.nodes.len() {
                self.nodes[index].is_in_first_half = !is_split || self.random.in_thousand(500);
                if times_out && self.random.in_thousand(900) {
                    self.nodes[index].agreement.start_view_change(self.highest_view);
                }
                self.lead(index);
                self.drain(index);
                if self.random.in_thousand(60) {
                    self.crash(index);
                }
            }
            self.deliver_within_halves();
        }
        self
    }

    /// Does what a primary would do, if this node is one.
    fn lead(&mut self, index: usize) {
        let agreement = &mut self.nodes[index].agreement;
        let authors = Vec::from_iter(agreement.new_view_candidates().map(|signed| signed.body.by));
        if !agreement.send_new_view(&authors)
            && let Some(seq) = agreement.next_seq(Seq::GENESIS)
        {
            agreement.propose(seq, batch(self.random.any()));
        }
    }

    fn crash(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        node.log.truncate(node.synced);
        if self.loses_certificates {
            node.log.retain(|record| !matches!(record, Record::Prepared(_)));
        }
        node.agreement = Agreement::restart(&self.epoch, node.options.clone(), node.log.clone());
        for (_, digest) in Vec::from_iter(node.agreement.views().accepted(Seq::GENESIS)) {
            node.agreement.on_batch(digest);
        }
        node.agreement.begin_voting(None);
        self.drain(index);
    }

    /// Delivers messages in any order. Those between the halves wait for a later round.
    fn deliver_within_halves(&mut self) {
        let mut late = Vec::new();
        while !self.in_flight.is_empty() {
            let next = self.random.below(self.in_flight.len() as u64) as usize;
            let (from, to, message) = self.in_flight.swap_remove(next);
            if self.nodes[from].is_in_first_half != self.nodes[to].is_in_first_half {
                late.push((from, to, message));
            } else if self.random.in_thousand(970) {
                let _ = deliver(&mut self.nodes[to].agreement, message);
                self.drain(to);
            }
        }
        self.in_flight = late;
    }

    /// Carries out the outputs of a node, and syncs no more than they demand.
    fn drain(&mut self, index: usize) {
        while let Some(output) = self.nodes[index].agreement.poll() {
            let node = &mut self.nodes[index];
            match output {
                Output::Persist(record) => node.log.push(record),
                Output::SendNow(vote) => self.broadcast(index, &vote.into()),
                Output::SendAfterSync(message) => {
                    node.synced = node.log.len();
                    self.broadcast(index, &message);
                }
                Output::ConfirmAfterSync(view, up_to) => {
                    node.synced = node.log.len();
                    node.agreement.on_reserved(view, up_to);
                }
                Output::Event(Event::Accepted(proposal)) => {
                    node.agreement.on_batch(proposal.body.digest)
                }
                Output::Event(Event::Decided(seq, digest)) => {
                    self.has_forked |= *self.decided.entry(seq).or_insert(digest) != digest;
                }
                Output::Event(Event::Equivocation(evidence)) => {
                    let copies =
                        self.nodes.iter().filter(|node| node.options.id == evidence.accused());
                    assert!(copies.count() == 2 || self.loses_certificates, "{evidence:?}");
                }
                Output::Event(_) => {}
            }
        }
    }

    fn broadcast(&mut self, from: usize, message: &Message) {
        let others = (0..self.nodes.len()).filter(|to| *to != from);
        self.in_flight.extend(others.map(|to| (from, to, message.clone())));
    }
}
