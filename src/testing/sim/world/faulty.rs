//! Keeps the number of faulty replicas at `f` or below.
//!
//! A replica is faulty from the moment in which it becomes byzantine or its disk loses data. It
//! counts until all correct replicas have begun an epoch that lists its new voting key (EP-4). A
//! further fault is postponed until then. A faulty replica also counts after it has left the
//! cluster: clients may still trust it for a while (EP-14).

#![expect(clippy::disallowed_methods, reason = "byzantine replicas sign without the vote guard")]

use super::replicas::{DiskStatus, Membership, Node};
use super::{Host, Task, World};
use crate::plan::{Event, Fault};
use crate::recording::Participant;
use quorate_byzantine::{
    AlternatingBehaviour, Behaviour, BehaviourKind, ByzantineReplica, behaviours,
};
use quorate_core::crypto::Signer;
use quorate_core::types::{Instant, ReplicaId, Span};
use quorate_message::ActiveEpoch;
use std::collections::VecDeque;
use std::sync::Arc;

/// Time after which a postponed fault is tried again.
const TRY_AGAIN: Span = Span::milliseconds(2);

/// Maximum time for which healing waits until a repaired replica counts as correct.
const MAX_MOVE: Span = Span::seconds(5);

/// Operations that each client adds after a fault has moved.
const OPERATIONS_AFTER_MOVE: u64 = 3;

impl World {
    /// Makes a replica byzantine. It knows its current voting key, and the latest messages that it
    /// sent and received.
    pub(super) fn turn_byzantine(&mut self, host: Host, names: &[&'static str]) {
        let id = self.nodes[host].id;
        let roles: Vec<BehaviourKind> =
            behaviours().into_iter().filter(|role| names.contains(&role.name)).collect();
        // Twins count as faulty already, but both follow the protocol.
        let is_twin = self.plan.twins == Some(id);
        if roles.is_empty() || is_twin || self.nodes[host].byzantine.is_some() {
            return;
        }
        for role in &roles {
            self.coverage.count(&format!("behaviour {}", role.name));
        }
        let behaviours = roles.iter().map(|role| (role.create)()).collect();
        let behaviour = AlternatingBehaviour::new(behaviours, self.plan.behaviour_period);
        self.give_behaviour(host, Box::new(behaviour), &names.join(", "));
    }

    pub(super) fn give_behaviour(&mut self, host: Host, behaviour: Box<dyn Behaviour>, name: &str) {
        let id = self.nodes[host].id;
        let identity: Arc<dyn Signer> =
            Arc::from(self.plan.signatures.signer(self.identity_index(id)));
        let node = &mut self.nodes[host];
        let mut byzantine = ByzantineReplica {
            postponed: Vec::new(),
            id,
            epoch: ActiveEpoch::first(Arc::clone(&self.genesis)),
            signer: Arc::clone(&identity),
            identity,
            random: node.random.fork(),
            sent: Vec::new(),
            received: VecDeque::new(),
            collusion: Arc::clone(&self.collusion),
            view_change_timeout: self.plan.settings.view_change_timeout,
            now: self.now,
            wakes_at: Instant(0),
        };
        if let Some(replica) = &node.replica {
            byzantine.begin_epoch(replica.epoch(), replica.vote_signer());
        }
        for packet in node.sent.drain(..) {
            byzantine.remember(&packet.message);
        }
        for packet in node.received.drain(..) {
            byzantine.receive(packet.message.clone());
        }
        node.byzantine = Some((byzantine, behaviour));
        self.record_note(Participant::Replica(id), || format!("byzantine: {name}"));
        self.checker.mark_byzantine(id);
        self.record_faulty(id);
    }

    /// Replaces a byzantine replica by a correct one with an empty disk and a new voting key.
    pub(super) fn repair(&mut self, host: Host) {
        let Some((byzantine, _)) = self.nodes[host].byzantine.take() else { return };
        byzantine.collusion().leave(byzantine.id);
        self.kill(host, "repair");
        self.checker.mark_repaired(byzantine.id);
        self.start(host, true);
    }

    /// Begins to move a fault to this host. Without a faulty replica, another one loses its data
    /// first.
    pub(super) fn move_fault(&mut self, to: Host, behaviours: &[&'static str]) {
        let is_candidate = |host: &Host| {
            let node = &self.nodes[*host];
            let is_other = *host != to && self.plan.twins != Some(node.id);
            is_other && node.membership == Membership::Member && self.may_turn_faulty(*host)
        };
        let candidates = (to..self.nodes.len()).chain(0..to).filter(is_candidate);
        let Some(repaired) = candidates.max_by_key(|host| self.is_faulty(&self.nodes[*host]))
        else {
            return;
        };
        if self.nodes[repaired].byzantine.is_some() {
            self.repair(repaired);
        } else {
            self.kill(repaired, "the operator sets its data aside");
            self.start(repaired, true);
        }
        self.moves_until = self.now.plus(MAX_MOVE);
        let next = Fault::TurnByzantine(self.nodes[to].id, behaviours.to_vec());
        self.finish_move(repaired, Box::new(next));
    }

    /// Injects the next fault as soon as the repaired replica counts as correct.
    pub(super) fn finish_move(&mut self, repaired: Host, next: Box<Fault>) {
        if self.healed.is_some() {
            return;
        }
        if self.is_faulty(&self.nodes[repaired]) {
            return self.schedule_after(TRY_AGAIN, Task::FinishMove { repaired, next });
        }
        self.moves_until = self.now;
        self.inject(&next);
        self.keep_busy();
        for client in &mut self.clients {
            client.left += OPERATIONS_AFTER_MOVE;
        }
    }

    /// Records that a replica has become faulty, and whether another one was faulty and is correct
    /// again.
    fn record_faulty(&mut self, id: ReplicaId) {
        if self.nodes.iter().any(|node| node.renewed_in.is_some() && !self.is_faulty(node)) {
            self.coverage.count_once("run a fault that moved");
        }
        self.trigger(Event::TurnsFaulty, id);
    }

    /// Marks a replica's disk as damaged. Its votes are not checked until it votes in a later
    /// epoch.
    pub(super) fn mark_data_lost(&mut self, host: Host) {
        let node = &mut self.nodes[host];
        node.disk_status = DiskStatus::LostData(node.latest_epoch);
        if self.plan.control.is_none() {
            self.checker.exempt(node.id);
        }
        let id = node.id;
        self.record_faulty(id);
    }

    /// Records the epoch of a replica. In a new epoch, a correct replica is reliable again if it
    /// may vote: it needs no data of previous epochs.
    pub(super) fn follow_epoch(&mut self, host: Host) {
        self.follow_members(host);
        let node = &mut self.nodes[host];
        let Some(replica) = &node.replica else { return };
        let epoch = replica.epoch().number();
        node.latest_epoch = node.latest_epoch.max(epoch);
        if let Some((byzantine, _)) = &mut node.byzantine {
            return byzantine.begin_epoch(replica.epoch(), replica.vote_signer());
        }
        let DiskStatus::LostData(lost) = &mut node.disk_status else { return };
        if node.disk.ignores_syncs() {
            *lost = node.latest_epoch;
        } else if epoch > *lost && replica.vote_signer().is_some() {
            node.disk_status = DiskStatus::Intact;
            node.renewed_in = Some(epoch);
            self.checker.end_exemption(node.id, epoch);
            self.coverage.count("event reliable again");
        }
    }

    /// Whether a replica counts as faulty now (M-4, EP-4).
    fn is_faulty(&self, node: &Node) -> bool {
        let epoch_of = |node: &Node| node.replica.as_ref().map(|replica| replica.epoch().number());
        let is_behind = |other: &Node| {
            other.membership == Membership::Member
                && !self.is_unreliable(other)
                && epoch_of(other) < node.renewed_in
        };
        self.is_unreliable(node) || (node.renewed_in.is_some() && self.nodes.iter().any(is_behind))
    }

    fn is_unreliable(&self, node: &Node) -> bool {
        node.byzantine.is_some()
            || self.plan.twins == Some(node.id)
            || node.disk_status != DiskStatus::Intact
    }

    /// Whether a replica may become faulty without exceeding `f`.
    pub(super) fn may_turn_faulty(&self, host: Host) -> bool {
        let others = self.nodes.iter().filter(|node| node.id != self.nodes[host].id);
        let faulty = others.filter(|node| self.is_faulty(node)).count();
        self.plan.control.is_some() || faulty < self.plan.max_faulty()
    }

    /// Tries a fault again later.
    pub(super) fn postpone(&mut self, fault: &Fault) {
        self.schedule_after(TRY_AGAIN, Task::InjectFault { fault: Box::new(fault.clone()) });
    }
}
