//! Damages the disks of any number of replicas at once (ST-10 to ST-13).
//!
//! A damaged replica stays correct, so all checks of safety apply to it. Progress needs a quorum
//! with its keys, and one correct replica with the data. Where damage has gone beyond that, we undo
//! it. The cluster must then recover, too, which shows that nobody has deleted damaged data.

use super::replicas::{DiskStatus, Membership, Node};
use super::{Host, Task, World};
use crate::disk::Outlook;
use quorate_core::types::{ReplicaId, Span};
use quorate_driver::Disk as _;
use quorate_message::{EpochProof, Verifier};
use quorate_replica::{LostProofs, RawDisk};
use quorate_storage::DiskOwner;
use std::sync::Arc;

/// Time between two attempts to get lost data.
const RETRY: Span = Span::milliseconds(300);

impl World {
    /// Damages a few files of each of these replicas, while they run or during a restart.
    pub(super) fn damage_disks(&mut self, replicas: &[ReplicaId], restarts: bool) {
        let hosts = Vec::from_iter(
            (0..self.nodes.len()).filter(|host| replicas.contains(&self.nodes[*host].id)),
        );
        for &host in &hosts {
            if restarts {
                self.kill(host, "damage");
            }
            for _ in 0..self.nodes[host].random.between(1, 3) {
                let Node { id, disk, random, .. } = &mut self.nodes[host];
                let id = *id;
                if let Some(place) = disk.damage_file(random) {
                    self.coverage.count(&format!("fault damage in {place}"));
                    self.log(|| format!("{id:?} has damage in {place}"));
                }
            }
            self.schedule_writes(host);
        }
        for host in hosts.into_iter().filter(|_| restarts) {
            self.start(host, false);
        }
    }

    /// Before a start, counts a replica as faulty if damage has taken a promise.
    pub(super) fn judge_damage(&mut self, host: Host) {
        let node = &self.nodes[host];
        let outlook =
            node.disk.outlook(DiskOwner { cluster: self.genesis.cluster(), replica: node.id });
        if node.disk.is_damaged() {
            self.coverage.count(&format!("fault start with damage: {outlook:?}"));
        }
        match outlook {
            Outlook::KeepsKey => {}
            _ if self.may_turn_faulty(host) => self.mark_data_lost(host),
            _ => node.disk.undo_damage(),
        }
    }

    /// Takes lost epoch proofs from a running peer. Returns whether the start can go on.
    pub(super) fn replace_lost_proofs(&mut self, host: Host, disk: &mut RawDisk) -> bool {
        let lost = LostProofs::of(disk, &self.genesis).expect("the genesis proves no epoch");
        let Some(lost) = lost else { return true };
        let known = lost.missing_after().expect("the genesis proves no epoch");
        let verifier = Verifier::for_epoch(Arc::clone(known), self.plan.signatures);
        let complete = self.reliable_nodes().find_map(|peer| {
            let proofs = peer.replica.as_ref()?.epoch_proofs().iter();
            let chain = verifier.chain(proofs.map(|proof| EpochProof::clone(proof)).collect());
            lost.clone().extend(chain.ok()?).filter(|lost| lost.missing_after().is_none())
        });
        let node = &mut self.nodes[host];
        let is_replaced = complete.is_some_and(|complete| {
            let mut added = complete.put_back(disk).into_iter();
            added.all(|(epoch, proof)| node.disk.add_epoch_proof(epoch, &proof).is_ok())
        });
        if is_replaced {
            self.coverage.count("event epoch proofs replaced");
        } else {
            node.disk.crash(&mut node.random);
            self.restart_after(host, RETRY);
        }
        is_replaced
    }

    /// Requires that a disk is as good as new once its storage says so.
    pub(super) fn check_repair(&mut self, host: Host) {
        let node = &mut self.nodes[host];
        if !node.disk.claims_repair() {
            return;
        }
        self.coverage.count("event disk repaired");
        self.checker.record_repair(&node.disk.durable_data());
        if let Some(lost) = node.disk.end_repair(&mut node.random)
            && node.disk_status == DiskStatus::Intact
        {
            self.checker.fail_lost_data(node.id, &format!("{lost}, after a repair"));
        }
    }

    /// After everything else has healed, undoes the damage if no correct replica has the data.
    pub(super) fn limit_damage(&mut self) {
        let damaged = Vec::from_iter(
            (0..self.nodes.len()).filter(|host| self.nodes[*host].disk.is_damaged()),
        );
        if damaged.is_empty() {
            return;
        }
        if self.has_latest_state() {
            return self.schedule_after(RETRY, Task::LimitDamage);
        }
        self.coverage.count("fault damage undone, nobody has the data");
        self.checker.expect_stable_primaries(Default::default());
        for host in damaged {
            self.kill(host, "its damage is undone");
            self.nodes[host].disk.undo_damage();
            self.start(host, false);
        }
    }

    /// Whether a correct member has reached the latest epoch and the latest certified checkpoint.
    fn has_latest_state(&self) -> bool {
        let running = self.nodes.iter().filter_map(|node| node.replica.as_ref());
        let certified = running.map(|replica| replica.highest_certified()).max();
        let epoch = self.nodes.iter().map(|node| node.latest_epoch).max();
        let members = self.reliable_nodes().filter(|node| node.membership == Membership::Member);
        members.filter_map(|node| node.replica.as_ref()).any(|replica| {
            Some(replica.epoch().number()) >= epoch && Some(replica.executed()) >= certified
        })
    }
}
