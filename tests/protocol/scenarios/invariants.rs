//! Checks the invariants of a scenario, without the replica's own code.

use quorate_core::types::{ClientId, Digest, ReplicaId, Seq, View};
use quorate_core::wire::{self, Blob};
use quorate_kv::{Action, KeyValue, KvOperation, KvResult, Put};
use quorate_message::{Batch, BatchItem, PeerMessage, Request};
use quorate_replica::Notice;
use quorate_state::RawService;
use std::collections::{BTreeMap, BTreeSet};
use world::World;
use world::show;

/// Checks all invariants, and returns the number of executed batches.
///
/// `disk_changes` has the number of notices when a replica's disk was last lost or replaced.
pub fn check(
    world: &World,
    faulty: &BTreeSet<ReplicaId>,
    disk_changes: &BTreeMap<ReplicaId, usize>,
) -> Result<usize, String> {
    let correct: Vec<ReplicaId> = world.ids().filter(|id| !faulty.contains(id)).collect();
    let executed = check_agreement(world, &correct)?;
    for id in &correct {
        let from = disk_changes.get(id).copied().unwrap_or(0);
        check_no_rollback(*id, &world.notices[from..])?;
        let Some(replica) = &world.node(*id).replica else { continue };
        let mut evidence = replica.evidence().iter();
        if let Some(found) = evidence.find(|found| !faulty.contains(&found.accused())) {
            return Err(format!("{id:?} has evidence against a correct replica: {found:?}"));
        }
    }
    check_signatures(world, faulty)?;
    check_exactly_once(world, &correct, &executed)?;
    Ok(executed.len())
}

/// Checks that replicas decide and execute the same batches, and have the same states. Returns the
/// executed batches.
fn check_agreement(world: &World, correct: &[ReplicaId]) -> Result<BTreeMap<Seq, Digest>, String> {
    let [mut executed, mut decided, mut stable, mut states] = [(); 4].map(|()| BTreeMap::new());
    for id in correct {
        for notice in world.notices_of(*id) {
            let (map, seq, digest) = match notice {
                Notice::Executed(seq, digest) => (&mut executed, seq, digest),
                Notice::Decided(seq, digest, _) => (&mut decided, seq, digest),
                Notice::Stable(seq, digest) => (&mut stable, seq, digest),
                _ => continue,
            };
            if *map.entry(*seq).or_insert(*digest) != *digest {
                return Err(format!("{id:?} disagrees at {seq}"));
            }
        }
        let Some(replica) = &world.node(*id).replica else { continue };
        let digest = replica.state().digest();
        if *states.entry(replica.executed()).or_insert(digest) != digest {
            return Err(format!("{id:?} has another state at {}", replica.executed()));
        }
    }
    Ok(executed)
}

/// Checks that the stable checkpoints of a replica never decrease, nor its views in one epoch.
fn check_no_rollback(id: ReplicaId, notices: &[(ReplicaId, Notice)]) -> Result<(), String> {
    let mut view = None;
    let mut stable = None;
    for (_, notice) in notices.iter().filter(|(by, _)| *by == id) {
        let is_higher = match notice {
            Notice::Entered(entered) => view.replace(*entered) < Some(*entered),
            Notice::Stable(seq, _) => stable.replace(*seq) < Some(*seq),
            Notice::BeganEpoch(..) => {
                view = None;
                true
            }
            _ => true,
        };
        if !is_higher {
            return Err(format!("{id:?} went back: {notice:?}"));
        }
    }
    Ok(())
}

/// Checks that no correct replica signed two conflicting messages.
fn check_signatures(world: &World, faulty: &BTreeSet<ReplicaId>) -> Result<(), String> {
    let mut signed = BTreeMap::new();
    for flight in world.history.iter().filter(|flight| !flight.crafted) {
        macro_rules! place {
            ($vote:ident, $view:expr, $seq:expr) => {
                ($vote.body.by, $view, $seq, wire::encode(&$vote.body))
            };
        }
        let (by, view, seq, body) = match &flight.message {
            PeerMessage::Propose(vote, _) => place!(vote, vote.body.view, vote.body.seq),
            PeerMessage::Prepare(vote) => place!(vote, vote.body.view, vote.body.seq),
            PeerMessage::Commit(vote) => place!(vote, vote.body.view, vote.body.seq),
            PeerMessage::Checkpoint(vote) => place!(vote, View(0), vote.body.seq),
            PeerMessage::ViewChange(vote) => place!(vote, vote.body.view, Seq(0)),
            PeerMessage::NewView(vote) => place!(vote, vote.body.view, Seq(0)),
            _ => continue,
        };
        let place = (by, flight.epoch, show::kind(&flight.message), view, seq);
        if !faulty.contains(&by) && *signed.entry(place).or_insert(body.clone()) != body {
            return Err(format!("{:?} signed two bodies: {place:?}", by));
        }
    }
    Ok(())
}

/// Checks that the data follows from the executed batches, with each number of each client
/// executed once.
fn check_exactly_once(
    world: &World,
    correct: &[ReplicaId],
    executed: &BTreeMap<Seq, Digest>,
) -> Result<(), String> {
    let window = world.genesis.parameters.client_window;
    let mut values: BTreeMap<Blob, Blob> = BTreeMap::new();
    let mut used: BTreeSet<(ClientId, u64)> = BTreeSet::new();
    let mut floors: BTreeMap<ClientId, u64> = BTreeMap::new();
    let last = executed.len() as u64;
    for seq in 1..=last {
        let Some(digest) = executed.get(&Seq(seq)) else { return Ok(()) };
        for item in world.batches.get(digest).map_or(&[][..], Batch::items) {
            let BatchItem::Request(request) = item else { continue };
            let Request { client, first, acknowledged, operations, .. } = &request.body;
            let floor = floors.entry(*client).or_default();
            *floor = (*floor).max(acknowledged.0);
            for (number, operation) in (first.0..=u64::MAX).zip(operations) {
                let is_open = number > *floor && number - *floor <= window;
                if !is_open || !used.insert((*client, number)) {
                    continue;
                }
                match KvOperation::from_bytes(operation) {
                    Ok(KvOperation::Do(Action::Put(Put { key, value, .. }))) => {
                        values.insert(key, value.unwrap_or_default());
                    }
                    Ok(KvOperation::Do(Action::Delete(delete))) => {
                        values.remove(&delete.keys.from);
                    }
                    _ => {}
                }
            }
        }
    }
    for id in correct {
        let Some(replica) = &world.node(*id).replica else { continue };
        if replica.executed() != Seq(last) || replica.is_diverged() {
            continue;
        }
        let data = quorate_state::RawSnapshot::new(replica.state().tree());
        for (key, value) in &values {
            let found = KeyValue.query(ClientId(0), &KvOperation::get(key).to_bytes(), &data);
            let found = KvResult::from_bytes(&found).expect("a result");
            if found.items().first().map(|item| &item.value) != Some(value) {
                return Err(format!("{id:?} has another value under {}", show::text(key)));
            }
        }
    }
    Ok(())
}
