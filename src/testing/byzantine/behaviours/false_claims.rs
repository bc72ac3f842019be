//! False claims about other replicas and clients: lost disks, leases, requests and evidence.

use super::numbers::false_number;
use super::{ByzantineReplica, Outbound};
use quorate_core::types::{Digest, ReplicaId, Seq, Timestamp};
use quorate_core::wire::Blob;
use quorate_kv::{KvOperation, LeaseOperation};
use quorate_message::{
    Batch, BatchItem, Commit, Evidence, FutureTime, NextKey, PeerMessage, PrePrepare, Prepare,
    Signed, TimerReport,
};
use std::collections::BTreeMap;

fn random_other_replica(sender: &mut ByzantineReplica) -> ReplicaId {
    let members = sender.committee().replicas();
    let step = sender.random.between(1, members.len() as u64 - 1);
    // The members after the sender, then those before it.
    let (before, after): (Vec<ReplicaId>, Vec<ReplicaId>) =
        members.filter(|id| *id != sender.id).partition(|id| *id < sender.id);
    let mut others = after.into_iter().chain(before);
    others.nth(usize::try_from(step - 1).unwrap_or(0)).unwrap_or(sender.id)
}

/// Claims that it has lost its disk, which ends an epoch. Its claims about others are forged.
///
/// Sends the claims with its statuses, and as primary proposes forged ones.
pub(super) fn end_epochs(Outbound { sender, message, .. }: Outbound) -> Vec<PeerMessage> {
    match &message {
        PeerMessage::Status(_) if sender.random.in_thousand(300) => {
            let own = sender.id;
            let other = random_other_replica(sender);
            let claims = [own, other].into_iter().filter_map(|of| lost_disk(sender, of));
            claims.map(PeerMessage::NextKey).chain([message.clone()]).collect()
        }
        PeerMessage::Propose(proposal, Some(batch))
            if sender.is_me(proposal.body.by) && sender.random.in_thousand(100) =>
        {
            let other = random_other_replica(sender);
            let forged = lost_disk(sender, other).map(BatchItem::NextKey);
            let batch = Batch::new(batch.time(), forged.into_iter().collect());
            let body = PrePrepare { digest: batch.digest(), ..proposal.body };
            vec![PeerMessage::Propose(sender.sign(body), Some(batch))]
        }
        _ => vec![message],
    }
}

/// Announces a key in the name of a replica, because of a lost disk.
///
/// The key is the one that the replica announced as planned, or that of another replica.
fn lost_disk(sender: &mut ByzantineReplica, replica: ReplicaId) -> Option<Signed<NextKey>> {
    let messages = sender.sent.iter().chain(&sender.received);
    let announced = messages.rev().find_map(|message| match message {
        PeerMessage::NextKey(next) if next.body.replica == replica => Some(next.body.key),
        _ => None,
    });
    let listed = sender.epoch.voting_key(replica)?;
    let other = random_other_replica(sender);
    let unknown = sender.epoch.voting_key(other)?;
    let replaces = if sender.random.in_thousand(500) { listed } else { announced? };
    let key = announced.unwrap_or(unknown);
    let identity = sender.epoch.member(replica)?.identity;
    Some(sender.sign(NextKey { replica, identity, replaces, key, disk_was_lost: true }))
}

/// Sends with each status a report that all recently started timers have ended, and that the agreed
/// time is in the future.
pub(super) fn end_leases(Outbound { sender, message, .. }: Outbound) -> Vec<PeerMessage> {
    let (PeerMessage::Status(_), Some(own)) = (&message, sender.epoch.member(sender.id)) else {
        return vec![message];
    };
    let started: BTreeMap<u64, Seq> =
        sender.received.iter().chain(&sender.sent).flat_map(started_timers).collect();
    if started.is_empty() {
        return vec![message];
    }
    let mut ended = Vec::from_iter(started);
    for (_, start) in &mut ended {
        if sender.random.in_thousand(200) {
            start.0 = false_number(&mut sender.random, start.0);
        }
    }
    let ended = ended.into();
    let future_time = sender.received.iter().rev().find_map(|message| match message {
        PeerMessage::Propose(_, Some(batch)) => {
            Some(FutureTime { time: batch.time(), corrections: 0 })
        }
        _ => None,
    });
    let report = TimerReport { replica: sender.id, identity: own.identity, ended, future_time };
    vec![PeerMessage::TimerReport(sender.sign(report)), message]
}

/// Reports timers and announces keys for other replicas, with its own identity key as theirs.
///
/// These signatures are valid. Only the replicated state knows that the key has no such authority.
/// So as the primary, it also puts the claims into its batches.
pub(super) fn speak_for_others(Outbound { sender, message, .. }: Outbound) -> Vec<PeerMessage> {
    match &message {
        PeerMessage::Status(_) if sender.random.in_thousand(200) => {
            let choice = sender.random.any();
            let claims = claims_for_others(sender, Timestamp(0), choice);
            let relayed = claims.into_iter().map(|claim| match claim {
                BatchItem::Request(request) => PeerMessage::Relay(request),
                BatchItem::NextKey(next) => PeerMessage::NextKey(next),
                BatchItem::TimerReport(report) => PeerMessage::TimerReport(report),
            });
            relayed.chain([message.clone()]).collect()
        }
        PeerMessage::Propose(proposal, Some(batch)) if sender.is_me(proposal.body.by) => {
            // All recipients must get the same batch.
            let choice = u64::from(batch.digest().0[0]);
            let claims = claims_for_others(sender, batch.time(), choice);
            let items = batch
                .items()
                .iter()
                .cloned()
                .chain(claims)
                .take(sender.epoch.parameters.batch_items as usize)
                .collect();
            let batch = Batch::new(batch.time(), items);
            let body = PrePrepare { digest: batch.digest(), ..proposal.body };
            vec![PeerMessage::Propose(sender.sign(body), Some(batch))]
        }
        _ => vec![message],
    }
}

/// Either a report or an announcement for each member, and for one replica that is none.
fn claims_for_others(sender: &ByzantineReplica, time: Timestamp, choice: u64) -> Vec<BatchItem> {
    let started: BTreeMap<u64, Seq> = sender.sent.iter().flat_map(started_timers).collect();
    let identity = sender.identity.key();
    let claim = |replica| {
        if choice.is_multiple_of(2) {
            let ended = started.clone().into_iter().collect();
            let future_time = Some(FutureTime { time, corrections: 0 });
            return BatchItem::TimerReport(sender.sign(TimerReport {
                replica,
                identity,
                ended,
                future_time,
            }));
        }
        let replaces = sender.epoch.voting_key(replica).unwrap_or(identity);
        let disk_was_lost = choice % 4 == 1;
        BatchItem::NextKey(sender.sign(NextKey {
            replica,
            identity,
            replaces,
            key: identity,
            disk_was_lost,
        }))
    };
    let stranger = ReplicaId(sender.committee().size() as u16);
    let others =
        sender.committee().replicas().filter(|replica| ![sender.id, stranger].contains(replica));
    others.chain([stranger]).map(claim).collect()
}

/// The leases that a proposal grants or renews, each with the number of the proposal.
fn started_timers(message: &PeerMessage) -> Vec<(u64, Seq)> {
    let PeerMessage::Propose(proposal, Some(batch)) = message else { return Vec::new() };
    let operations = batch.items().iter().flat_map(|item| match item {
        BatchItem::Request(request) => &request.body.operations[..],
        BatchItem::NextKey(_) | BatchItem::TimerReport(_) => &[],
    });
    let started = operations.filter_map(|operation| match KvOperation::from_bytes(operation) {
        Ok(KvOperation::Lease(LeaseOperation::Grant(id, _) | LeaseOperation::KeepAlive(id))) => {
            Some((id.0, proposal.body.seq))
        }
        _ => None,
    });
    started.collect()
}

/// Forwards a forged request before some of the true ones.
pub(super) fn forge_relayed_request(
    Outbound { sender, message, .. }: Outbound,
) -> Vec<PeerMessage> {
    match &message {
        PeerMessage::Relay(request) if sender.random.in_thousand(500) => {
            let mut other = request.clone();
            other.body.operations = vec![Blob::from("a misquotation")].into();
            vec![PeerMessage::Relay(other), message]
        }
        _ => vec![message],
    }
}

/// Sends invalid evidence against other replicas.
pub(super) fn forge_evidence(Outbound { sender, message, .. }: Outbound) -> Vec<PeerMessage> {
    let mut messages = Vec::new();
    match &message {
        // Two votes in another replica's name, with its own signature.
        PeerMessage::Prepare(vote) if sender.random.in_thousand(100) => {
            let by = random_other_replica(sender);
            let first = sender.sign(Prepare { by, ..vote.body });
            let digest = Digest::of(&vote.body.digest.0);
            let other = sender.sign(Prepare { digest, by, ..vote.body });
            messages.push(PeerMessage::Evidence(Evidence::Prepare(first, other)));
        }
        // A true message of another replica, and a forged one.
        PeerMessage::Commit(_) if sender.random.in_thousand(300) => {
            let latest = sender.received.iter().rev().take(8).cloned().collect::<Vec<_>>();
            messages.extend(
                sender.random.pick(&latest).and_then(|message| half_forged(sender, message)),
            );
        }
        // True proposals of other replicas that do not conflict.
        PeerMessage::ViewChange(view_change) => {
            let certificates = &view_change.body.prepared;
            let mut proposals: Vec<&Signed<PrePrepare>> =
                certificates.iter().map(|certificate| certificate.proposal()).collect();
            let earlier = sender.sent.iter().filter_map(|message| match message {
                PeerMessage::ViewChange(view_change) => Some(&view_change.body.prepared),
                _ => None,
            });
            proposals.extend(
                earlier.flat_map(|list| list.iter()).map(|certificate| certificate.proposal()),
            );
            for proposal in &proposals {
                let others = proposals.iter().filter(|other| {
                    other.body.by == proposal.body.by && other.body != proposal.body
                });
                let pairs = others.map(|other| ((*proposal).clone(), (*other).clone()));
                messages.extend(pairs.take(1).map(|(first, other)| {
                    PeerMessage::Evidence(Evidence::PrePrepare(first, other))
                }));
            }
            messages.truncate(4);
        }
        _ => {}
    }
    messages.push(message);
    messages
}

/// Combines a true message with a forged one for the same view and number.
fn half_forged(sender: &ByzantineReplica, message: &PeerMessage) -> Option<PeerMessage> {
    let other = |digest: Digest| Digest::of(&digest.0);
    let evidence = match message {
        PeerMessage::Propose(proposal, _) => {
            let forged = PrePrepare { digest: other(proposal.body.digest), ..proposal.body };
            Evidence::PrePrepare(proposal.clone(), sender.sign(forged))
        }
        PeerMessage::Prepare(vote) => {
            let forged = Prepare { digest: other(vote.body.digest), ..vote.body };
            Evidence::Prepare(vote.clone(), sender.sign(forged))
        }
        PeerMessage::Commit(vote) => {
            let forged = Commit { digest: other(vote.body.digest), ..vote.body };
            Evidence::Commit(sender.sign(forged), vote.clone())
        }
        _ => return None,
    };
    Some(PeerMessage::Evidence(evidence))
}
