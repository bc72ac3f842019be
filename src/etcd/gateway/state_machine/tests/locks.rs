//! What the calls of locks and elections may be told, and which keys they may change.

use super::Choices;
use super::cluster::{Cluster, LONG_OUTAGE, Mark};
use crate::convert::key_value;
use crate::errors;
use crate::state_machine::{Answer, Call, CallId, Reply};
use bytes::Bytes;
use quorate_client::Error;
use quorate_client::internal::QueueEntry;
use quorate_core::random::Random;
use quorate_core::types::{Instant, Span};
use quorate_kv::{Item, KvOperation, LeaseId, LeaseOperation, Range};
use quorate_session::lease::{enter_queue, key_in_queue};
use quorate_state::KeyRange;
use std::collections::{BTreeMap, BTreeSet};

pub(super) const PREFIX: &str = "lock";
const NAMES: [&str; 4] = ["lock", "lock", "lock", "lock2"];
const LEASES: [LeaseId; 3] = [LeaseId(1), LeaseId(2), LeaseId(3)];
const UNKNOWN_LEASE: LeaseId = LeaseId(9);

/// Of all keys under `NAME/`, the one that was created first.
fn leader(name: &[u8], revision: u64, cluster: &Cluster) -> Option<Item> {
    let keys = KeyRange::prefix([name, b"/"].concat());
    cluster.items(Range { revision, ..Range::of(keys) }).into_iter().min_by_key(|item| item.created)
}

pub(super) fn any_call(cluster: &Cluster, random: &mut Random) -> Call {
    let name = Bytes::from(random.one_of(&NAMES));
    let value = Bytes::from(random.below(1_000).to_string());
    let lease = if random.one_in(30) { UNKNOWN_LEASE } else { random.one_of(&LEASES) };

    // The caller may have led some time ago.
    let revision = cluster.now().latest.saturating_sub(random.one_of(&[0, 0, 3, 10]));
    let led = leader(&name, revision, cluster).map(|item| (item.key.to_vec().into(), item.created));
    match (random.below(16), led) {
        (0, _) => Call::Leader { name },
        (1, _) => Call::Observe { name },
        (2..4, Some((key, created))) => Call::Proclaim { key, created, value },
        (4..9, Some((key, created))) => {
            Call::Release { key, created: random.one_in(2).then_some(created) }
        }
        _ => Call::Lead { name, lease, value },
    }
}

struct LockCall {
    call: Call,
    began: Mark,
    /// The latest revision when its caller hung up.
    ended: Option<u64>,
    /// Its key in a queue, until its caller knows that it leads.
    entry: Option<QueueEntry>,
    is_queued: bool,
    last_reply: Instant,
    /// When the last leader that it was told had been modified.
    observed: u64,
}

/// A key of a queue is known by the revision of its creation.
#[derive(Default)]
pub(super) struct Locks {
    /// All calls, including those that have ended, because their requests may still be executed.
    calls: BTreeMap<CallId, LockCall>,
    /// The keys whose owners were told that they lead.
    held: BTreeSet<u64>,
    /// Those that somebody waits for at another gateway.
    awaited_elsewhere: BTreeSet<u64>,
}

fn grant(lease: LeaseId, cluster: &mut Cluster) {
    let grant = LeaseOperation::Grant(lease, Span::seconds(60));
    cluster.execute(&KvOperation::Lease(grant)).expect("the lease is new");
}

impl Locks {
    pub(super) fn new(cluster: &mut Cluster) -> Locks {
        for lease in LEASES {
            grant(lease, cluster);
        }
        Locks::default()
    }

    /// What applications do at other gateways, even with the same leases.
    pub(super) fn act_elsewhere(&mut self, cluster: &mut Cluster, random: &mut Random) {
        let name = random.one_of(&NAMES).as_bytes();
        let lease = random.one_of(&LEASES);
        let key = key_in_queue(name, lease);
        let other = [name, b"/other"].concat();
        let operation = match random.below(20) {
            0 => KvOperation::put(&other, b"of another recipe"),
            1..3 => KvOperation::delete(&other),
            3 if cluster.item(&key, 0).is_some() => KvOperation::put(&key, b"without its lease"),
            3..6 => KvOperation::Lease(LeaseOperation::Revoke(lease)),
            6..13 => KvOperation::delete(&key),
            _ => enter_queue(name, lease, b"elsewhere"),
        };
        narrate!("after revision {}, another client does {operation:?}", cluster.now().latest);
        cluster.execute(&operation).expect("it is valid");
        match operation {
            KvOperation::Lease(_) => grant(lease, cluster),
            KvOperation::Txn(_) => {
                self.awaited_elsewhere.extend(cluster.item(&key, 0).map(|item| item.created))
            }
            _ => {}
        }
    }

    pub(super) fn begin(&mut self, id: CallId, call: Call, cluster: &Cluster) {
        let began = cluster.mark();
        let call = LockCall {
            call,
            began,
            ended: None,
            entry: None,
            is_queued: false,
            last_reply: cluster.now().time,
            observed: 0,
        };
        self.calls.insert(id, call);
    }

    pub(super) fn end(&mut self, id: CallId, cluster: &Cluster) {
        self.calls.get_mut(&id).expect("it has begun").ended = Some(cluster.now().latest);
    }

    pub(super) fn on_reply(&mut self, id: CallId, reply: &Result<Reply, Error>, now: Instant) {
        let Some(call) = self.calls.get_mut(&id) else { return };
        call.last_reply = now;
        if let Ok(Reply::Entered(entry)) = reply {
            call.entry = Some(entry.clone());
        }
    }

    /// A lease may end at any time, so no answer is certain. But what the gateway knew before an outage
    /// is certainly too old.
    pub(super) fn on_wake(&self, id: CallId, now: Instant) {
        let call = &self.calls[&id];
        let is_old = now.since(call.last_reply) >= LONG_OUTAGE;
        require!(
            !(call.entry.is_some() && is_old),
            "{id:?} is answered without a new look at its queue"
        );
    }

    /// Judges what the cluster has just changed for a call.
    pub(super) fn on_writes_of(&self, id: CallId, before: u64, cluster: &Cluster) {
        for event in cluster.events(&KeyRange::all(), before, cluster.now().latest) {
            let LockCall { call, ended, .. } = &self.calls[&id];
            let is_allowed = match (call, &event.previous, &event.item) {
                (Call::Lead { lease, value, .. }, old, Some(new)) => {
                    let lease = old.as_ref().map_or(*lease, |old| old.lease);
                    new.lease == lease && *new.value == **value
                }
                (Call::Lead { name, .. }, Some(deleted), None) => {
                    let has_led = leader(name, before, cluster).as_ref() == Some(deleted);
                    let is_held_elsewhere =
                        has_led && self.awaited_elsewhere.contains(&deleted.created);
                    !self.held.contains(&deleted.created)
                        && !is_held_elsewhere
                        && !self.is_awaited(deleted, id)
                }
                // A late release must not end a lock that was taken again.
                (Call::Release { created, .. }, Some(deleted), None) => {
                    created.is_none_or(|created| created == deleted.created)
                        && ended.is_none_or(|ended| deleted.modified <= ended)
                }
                (Call::Proclaim { created, .. }, Some(old), Some(new)) => {
                    old.created == *created && new.lease == old.lease
                }
                _ => false,
            };
            require!(is_allowed, "{call:?} must not cause {event:?}");
        }
    }

    /// Whether a later request at this gateway has written the key, and still needs it.
    fn is_awaited(&self, item: &Item, after: CallId) -> bool {
        let later = self.calls.range(after..).skip(1).map(|(_, call)| call);
        let mut entries = later.filter(|call| call.ended.is_none()).flat_map(|call| &call.entry);
        entries.any(|entry| *entry.key == *item.key && entry.revision >= item.created)
    }

    /// Returns whether more answers follow.
    pub(super) fn on_answer(&mut self, id: CallId, answer: Answer, cluster: &Cluster) -> bool {
        let call = self.calls.get_mut(&id).expect("it has begun");
        require!(call.may_be_told(&answer, cluster), "{:?} is told {answer:?}", call.call);
        match answer {
            Answer::Queued => call.is_queued = true,
            Answer::Leader(_, leader) if matches!(call.call, Call::Observe { .. }) => {
                call.observed = leader.mod_revision.cast_unsigned()
            }
            Answer::Leads { created, .. } => {
                call.entry = None;
                self.held.insert(created);
                return false;
            }
            _ => return false,
        }
        true
    }

    pub(super) fn at_rest(&mut self, cluster: &Cluster) {
        for (id, call) in &mut self.calls {
            match (&call.call, call.ended) {
                (Call::Lead { name, lease, .. }, None) => {
                    // As in etcd, a waiter may notice the loss of its own key only when it is next.
                    let is_behind = leader(name, 0, cluster)
                        .is_some_and(|first| *first.key != *key_in_queue(name, *lease));
                    require!(is_behind, "{id:?} waits for nobody");
                }
                (Call::Lead { name, .. }, Some(_)) => {
                    let Some(entry) = call.entry.take() else { continue };
                    let left =
                        cluster.item(&entry.key, 0).filter(|item| item.modified == entry.revision);
                    let may_be_held = !entry.is_new && left == leader(name, 0, cluster);
                    require!(left.is_none() || may_be_held, "{id:?} has left its key behind");
                }
                (Call::Observe { name }, None) => {
                    let is_told = leader(name, 0, cluster)
                        .is_none_or(|first| first.modified == call.observed);
                    require!(is_told, "{id:?} is not told the latest leader");
                }
                (_, ended) => require!(ended.is_some(), "{id:?} does not end"),
            }
        }
    }
}

impl LockCall {
    fn may_be_told(&self, answer: &Answer, cluster: &Cluster) -> bool {
        let began = cluster.at(self.began).latest;
        match (&self.call, answer) {
            (Call::Lead { .. }, Answer::Queued) => self.entry.is_some() && !self.is_queued,
            (Call::Lead { name, lease, .. }, Answer::Leads { key, created, revision }) => {
                // Applications use the revision as a fencing token, so the key must lead right then.
                let first = leader(name, *revision, cluster);
                self.is_queued
                    && *revision > began
                    && **key == *key_in_queue(name, *lease)
                    && first.is_some_and(|first| *first.key == **key && first.created == *created)
            }
            (Call::Leader { name } | Call::Observe { name }, Answer::Leader(revision, told)) => {
                let first = leader(name, *revision, cluster)
                    .filter(|first| first.modified != self.observed);
                *revision >= began && first.map(key_value).as_ref() == Some(told)
            }
            (Call::Release { key, created }, Answer::Done(_)) => {
                self.was_gone(key, *created, cluster)
            }
            (Call::Proclaim { key, value, .. }, Answer::Done(revision)) => {
                *revision > began
                    && cluster.item(key, *revision).is_some_and(|item| *item.value == **value)
            }
            (_, Answer::Failed(status)) => self.may_fail_with(status.message(), cluster),
            _ => false,
        }
    }

    fn may_fail_with(&self, error: &str, cluster: &Cluster) -> bool {
        let outlasts_outages = self.is_queued || matches!(self.call, Call::Observe { .. });
        match (&self.call, error) {
            (Call::Lead { lease, .. }, "etcdserver: requested lease not found") => {
                *lease == UNKNOWN_LEASE
            }
            (Call::Lead { .. }, "mutex: session is expired") => {
                self.entry.as_ref().is_some_and(|entry| {
                    (entry.revision..=cluster.now().latest)
                        .any(|then| cluster.item(&entry.key, then).is_none())
                })
            }
            (Call::Proclaim { key, created, .. }, "election: not leader") => {
                self.was_gone(key, Some(*created), cluster)
            }
            (Call::Leader { name }, "election: no leader") => {
                self.revisions(cluster).any(|then| leader(name, then, cluster).is_none())
            }
            _ if outlasts_outages && error == errors::timeout().message() => false,
            _ => cluster.explains(error, None, self.began),
        }
    }

    /// Whether a key was missing at some time during the call, or was another one of that name.
    fn was_gone(&self, key: &[u8], created: Option<u64>, cluster: &Cluster) -> bool {
        let is_another = |item: Item| created.is_some_and(|created| created != item.created);
        self.revisions(cluster).any(|then| cluster.item(key, then).is_none_or(is_another))
    }

    fn revisions(&self, cluster: &Cluster) -> impl Iterator<Item = u64> {
        cluster.at(self.began).latest..=cluster.now().latest
    }
}
