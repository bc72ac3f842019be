//! A cluster on fast links, in which the first `f` replicas and one client try to delay a put.
//!
//! The hostile replicas run the ordinary code, and an [`Attack`] changes what they send and receive.

use quorate_core::types::{Instant, ReplicaId, Seq, Span};
use quorate_message::{Parameters, PeerMessage};
use quorate_replica::{Record, ReplicaSettings};
use std::collections::BTreeSet;
use std::mem::take;
use world::{Cluster, Flight, Signatures, World};

pub const LATENCY: Span = Span::milliseconds(1);

pub const HOSTILE_CLIENT: u32 = 0;
pub const HONEST_CLIENT: u32 = 1;

pub trait Attack {
    /// Sees each message just before it arrives, and returns whether it does. An attack must not
    /// change or drop a message between correct replicas.
    fn lets_pass(&mut self, flight: &mut Flight, world: &mut World, hostile: &[ReplicaId]) -> bool;

    /// Lets the hostile replicas send further messages, once in each [`LATENCY`].
    fn act(&mut self, world: &mut World, hostile: &[ReplicaId]);
}

pub struct Scene<A> {
    pub world: World,
    pub hostile: Vec<ReplicaId>,
    pub attack: Option<A>,
    /// The number of each client's latest request.
    numbers: [u64; 2],
}

impl<A: Attack> Scene<A> {
    pub fn new(size: u16, parameters: Parameters, settings: ReplicaSettings) -> Scene<A> {
        let signatures = Signatures::Modelled { forgeable: Vec::new() };
        let cluster = Cluster::with_signatures(size, 2, parameters, signatures);
        let mut world = World::of(cluster, settings);

        // Real replicas do not send their statuses at the same moment.
        for id in world.ids() {
            world.restart(id);
            world.pass(Span::milliseconds(42));
        }
        world.hold(|_| true);
        let hostile = world.ids().take(world.epoch.committee().faults()).collect();
        Scene { world, hostile, numbers: [0; 2], attack: None }
    }

    /// Ends the attack, so that one of another kind can follow.
    pub fn for_next_attack<B>(self) -> Scene<B> {
        Scene { world: self.world, hostile: self.hostile, numbers: self.numbers, attack: None }
    }

    pub fn pass(&mut self, span: Span) {
        let end = self.world.now.plus(span);
        while self.world.now < end {
            self.world.deliver_all();
            let on_the_way = take(&mut self.world.held);
            self.world.pass(LATENCY);
            for mut flight in on_the_way {
                let lets_pass =
                    |attack: &mut A| attack.lets_pass(&mut flight, &mut self.world, &self.hostile);
                if self.attack.as_mut().is_none_or(lets_pass) {
                    self.world.arrive(flight);
                }
            }
            if let Some(attack) = &mut self.attack {
                attack.act(&mut self.world, &self.hostile);
            }
            self.world.history.clear();
        }
    }

    pub fn next_number(&mut self, client: u32) -> u64 {
        let number = &mut self.numbers[client as usize];
        *number += 1;
        *number
    }

    /// Sends a client's next put to all replicas, and returns its number.
    pub fn put(&mut self, client: u32) -> u64 {
        let number = self.next_number(client);
        self.world.submit_to_all(&self.world.write(client, number));
        number
    }

    pub fn order_up_to(&mut self, last: Seq, pause: Span) {
        let began = self.world.now;
        while self.world.replica(0).executed() < last {
            assert!(self.world.now.since(began) < Span::seconds(60), "{last:?} is not reached");
            self.put(HOSTILE_CLIENT);
            self.pass(pause);
        }
    }

    /// Returns when `W` correct replicas have answered a put. Earlier replies do not count.
    pub fn await_honest_put(&mut self, number: u64) -> Instant {
        let began = self.world.now;
        let mut repliers = BTreeSet::new();
        while repliers.len() <= self.hostile.len() {
            assert!(self.world.now.since(began) < Span::seconds(100), "the put has no end");
            self.world.to_clients.clear();
            self.pass(LATENCY);
            let replies = self.world.replies(HONEST_CLIENT, number).into_iter();
            repliers.extend(replies.map(|(by, _)| by).filter(|by| !self.hostile.contains(by)));
        }
        self.world.now
    }
}

/// Returns the first such commit certificate in a replica's log, as a message without the batch.
pub fn logged_decision(
    world: &World,
    id: ReplicaId,
    is_meant: impl Fn(Seq) -> bool,
) -> Option<PeerMessage> {
    world.node(id).disk.log.iter().find_map(|record| match record {
        Record::Decided(certificate, _) if is_meant(certificate.seq()) => {
            Some(PeerMessage::Decided(certificate.clone(), None))
        }
        _ => None,
    })
}
