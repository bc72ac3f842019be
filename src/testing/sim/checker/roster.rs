//! Which replicas are correct, and since when. Only their behaviour is checked.

use super::Checker;
use quorate_core::crypto::PublicKey;
use quorate_core::types::{Epoch, ReplicaId};
use quorate_message::Genesis;
use std::collections::{BTreeMap, BTreeSet};

/// Which replicas are held to the rules.
pub(super) struct Roster {
    /// Identity keys of all replicas, also of later members.
    pub(super) identities: BTreeMap<PublicKey, ReplicaId>,
    /// Replicas that run the unmodified protocol now.
    pub(super) honest: BTreeSet<ReplicaId>,
    /// Replicas that are or were byzantine: they may have signed anything.
    pub(super) faulty: BTreeSet<ReplicaId>,
    /// Repaired ones among them, with the first epoch that lists their new key (M-4).
    pub(super) repaired: BTreeMap<ReplicaId, Epoch>,
    /// Replicas that lost data, with the first epoch whose votes are checked again. None until that
    /// epoch begins.
    pub(super) exempted: BTreeMap<ReplicaId, Option<Epoch>>,
}

impl Roster {
    pub(super) fn new(genesis: &Genesis, honest: BTreeSet<ReplicaId>) -> Roster {
        let ids = || (0u16..).map(ReplicaId).take(genesis.replicas.len());
        Roster {
            identities: genesis.identities.iter().copied().zip(ids()).collect(),
            faulty: ids().filter(|id| !honest.contains(id)).collect(),
            honest,
            repaired: BTreeMap::new(),
            exempted: BTreeMap::new(),
        }
    }

    /// Whether a replica may have signed anything with its voting key of an epoch.
    pub(super) fn may_sign_anything(&self, id: ReplicaId, epoch: Epoch) -> bool {
        self.faulty.contains(&id) && self.repaired.get(&id).is_none_or(|since| epoch < *since)
    }

    /// Whether the replica's disk may have lost data that the current epoch needs.
    pub(super) fn may_lack_data(&self, id: ReplicaId) -> bool {
        self.exempted.get(&id) == Some(&None)
    }

    /// Whether a replica's votes in this epoch are checked.
    pub(super) fn is_accountable(&self, by: ReplicaId, epoch: Epoch) -> bool {
        let first = self.exempted.get(&by).copied().unwrap_or(Some(Epoch::FIRST));
        self.honest.contains(&by) && first.is_some_and(|first| epoch >= first)
    }
}

impl Checker {
    /// Adds a correct replica that may join the cluster.
    pub fn add_replica(&mut self, id: ReplicaId, identity: PublicKey) {
        self.roster.identities.insert(identity, id);
        self.roster.honest.insert(id);
    }

    /// Marks a replica as byzantine: it may sign anything from now on.
    pub fn mark_byzantine(&mut self, id: ReplicaId) {
        self.roster.honest.remove(&id);
        self.roster.faulty.insert(id);
        self.roster.repaired.remove(&id);
        self.exempt(id);
        self.inspections.observations.remove(&id);
        self.primaries.forget(id);
    }

    /// Marks a byzantine replica as repaired. Its earlier votes remain unchecked.
    pub fn mark_repaired(&mut self, id: ReplicaId) {
        self.roster.honest.insert(id);
    }

    /// Stops checking a replica's votes, because its disk lost data.
    pub fn exempt(&mut self, id: ReplicaId) {
        self.roster.exempted.insert(id, None);
        self.durability.promises.remove(&id);
        self.durability.unexposed.remove(&id);
        self.durability.shown_evidence.remove(&id);
    }

    /// Checks a replica's votes again from this epoch on.
    pub fn end_exemption(&mut self, id: ReplicaId, epoch: Epoch) {
        self.roster.exempted.insert(id, Some(epoch));
        if self.roster.honest.contains(&id) {
            self.roster.repaired.entry(id).or_insert(epoch);
        }
        self.durability.shown_evidence.remove(&id);
        // While it waited for the epoch, the replica answered no reads.
        let executed = self.decisions.executed.get(&id).map_or(0, |seq| seq.0);
        self.decisions.highest_executed.insert(id, executed);
    }
}
