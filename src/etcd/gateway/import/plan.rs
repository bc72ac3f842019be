//! The checks before the first write.

use crate::import::leases::{Conflict, Leases, for_each_lease};
use crate::import::order::Order;
use crate::import::pairs::{Entry, Pair};
use crate::import::writer::execute;
use crate::import::{ImportError, StoreComparison};
use quorate_client::internal::current_epoch;
use quorate_client::{Error, KeyValueClient};
use quorate_core::types::{ClientId, Span};
use quorate_core::wire::Blob;
use quorate_kv::capacity::{LEASE_BYTES, LeaseWeight, stored_bytes};
use quorate_kv::{
    KvOperation, KvOutcome, LeaseId, MAX_KEY_BYTES, REQUESTS_PREFIX, max_value_bytes,
};
use quorate_message::{Command, Parameters, Response};
use quorate_state::{Protection, Work};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum keys and leases whose problems a plan lists.
const MAX_PROBLEMS: usize = 1_000;

/// What an import would do.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    /// The differences that it would remove.
    pub comparison: StoreComparison,
    /// What etcd's keys count against `data_bytes`.
    pub bytes: u64,
    /// The leases with their TTLs.
    pub leases: BTreeMap<LeaseId, Span>,
    /// Those of the leases that the store has with another TTL.
    pub changed_leases: Vec<LeaseId>,
    /// Why etcd's data does not fit.
    pub problems: Vec<ImportProblem>,
    /// The number of further problems.
    pub unlisted_problems: u64,
}

/// Data in etcd that does not fit into the store.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ImportProblem {
    #[error("the key \"{}\" has {} bytes, but the limit is {MAX_KEY_BYTES}", key.escape_ascii(), key.len())]
    KeyTooLong { key: Blob },
    #[error(
        "the value of \"{}\" has {bytes} bytes, but the limit is {limit}: raise it with 'quorate config set result_bytes'",
        key.escape_ascii()
    )]
    ValueTooLarge { key: Blob, bytes: usize, limit: usize },
    #[error(
        "the {keys} keys of the lease {lease} are too many or too large to expire in one revision: raise the limit \
         with 'quorate config set operation_work'"
    )]
    LeaseTooHeavy { lease: LeaseId, keys: u64 },
    #[error(
        "the store has another lease with the ID {lease}, so one of both must be revoked or expire"
    )]
    LeaseInUse { lease: LeaseId },
    #[error(
        "there are {leases} leases, but the limit is {limit}: raise it with 'quorate config set leases'"
    )]
    TooManyLeases { leases: u64, limit: u64 },
    #[error(
        "the store would hold {bytes} bytes, but its limit is {limit}: raise it with 'quorate config set data_bytes'"
    )]
    Full { bytes: u64, limit: u64 },
    #[error(
        "the data has {bytes} bytes, but this client's quota is {limit}: use a client without --max-bytes"
    )]
    Quota { bytes: u64, limit: u64 },
    #[error(
        "the import could change the key \"{}\", which is under a policy: import other prefixes with --prefix",
        key.escape_ascii()
    )]
    Protected { key: Blob },
    #[error(
        "the key \"{}\" is under {REQUESTS_PREFIX}, where gateways show change requests: delete it in etcd",
        key.escape_ascii()
    )]
    Reserved { key: Blob },
}

impl ImportProblem {
    pub(super) fn of_entry(
        key: &[u8],
        entry: &Entry,
        parameters: &Parameters,
    ) -> Option<ImportProblem> {
        let bytes = entry.value.len();
        let limit = max_value_bytes(parameters.result_bytes);
        if key.len() > MAX_KEY_BYTES {
            return Some(ImportProblem::KeyTooLong { key: key.into() });
        }
        if key.starts_with(REQUESTS_PREFIX.as_bytes()) {
            return Some(ImportProblem::Reserved { key: key.into() });
        }
        (bytes > limit).then(|| ImportProblem::ValueTooLarge { key: key.into(), bytes, limit })
    }

    /// The key, if the problem is that of one key.
    pub fn key(&self) -> Option<&[u8]> {
        match self {
            ImportProblem::KeyTooLong { key }
            | ImportProblem::ValueTooLarge { key, .. }
            | ImportProblem::Protected { key }
            | ImportProblem::Reserved { key } => Some(key),
            _ => None,
        }
    }
}

/// The room in the store.
pub(super) struct Limits {
    used_bytes: u64,
    parameters: Parameters,
    quota: Option<u64>,
    policies: Vec<Protection>,
}

impl Limits {
    /// Asks the cluster. Fails unless the client has all rights.
    pub(super) async fn of(client: &KeyValueClient, id: ClientId) -> Result<Limits, ImportError> {
        let clients = client.client().clients().await?;
        let own =
            clients.iter().find(|(other, record)| *other == id && record.rights.are_unlimited());
        let quota = own.ok_or(ImportError::Rights)?.1.rights.max_bytes;
        let (_, KvOutcome::Size { data_bytes: used_bytes, .. }) =
            execute(client, KvOperation::Size).await?
        else {
            return Err(Error::Unreadable.into());
        };
        let parameters = current_epoch(client.client()).parameters;
        let Ok(Response::Policies(policies)) = client.client().command(&Command::Policies).await?
        else {
            return Err(Error::Unreadable.into());
        };
        Ok(Limits { used_bytes, parameters, quota, policies: policies.0 })
    }
}

/// A plan in the making.
pub(super) struct Survey {
    plan: Plan,
    limits: Limits,
    /// The bytes of the keys in the store that the import replaces or deletes, or that are equal.
    replaced_bytes: u64,
    /// The number and the weight of each lease's keys.
    leased: BTreeMap<LeaseId, (u64, LeaseWeight)>,
    order: Order,
}

impl Survey {
    pub(super) fn new(revision: u64, limits: Limits) -> Survey {
        let plan = Plan { comparison: StoreComparison::at(revision), ..Plan::default() };
        Survey { plan, limits, replaced_bytes: 0, leased: BTreeMap::new(), order: Order::default() }
    }

    pub(super) fn add(&mut self, pair: &Pair) {
        self.plan.comparison.add(pair);
        self.order.add(pair);
        // A policy could refuse our write in the middle of the import. That includes a key that is
        // equal in both stores, because we may have to create it again to correct its order.
        let is_protected =
            self.limits.policies.iter().any(|protection| pair.key.starts_with(&protection.prefix));
        self.plan.report(is_protected.then(|| ImportProblem::Protected { key: pair.key.clone() }));
        let bytes = |entry: &Entry| stored_bytes(&pair.key, entry.value.len(), entry.lease);
        self.replaced_bytes += pair.stored.as_ref().map_or(0, bytes);
        let Some(entry) = &pair.etcd else { return };
        self.plan.bytes += bytes(entry);
        self.plan.report(ImportProblem::of_entry(&pair.key, entry, &self.limits.parameters));
        if entry.lease != LeaseId::NONE {
            let (keys, weight) = self.leased.entry(entry.lease).or_default();
            *keys += 1;
            weight.add(&pair.key, entry.value.len());
        }
    }

    /// Checks the leases of the keys, the further leases in `ids`, and the totals.
    pub(super) async fn finish(
        self,
        mut ids: BTreeSet<LeaseId>,
        imported: &Leases,
    ) -> Result<Plan, ImportError> {
        let Survey { mut plan, limits, replaced_bytes, leased, mut order } = self;
        order.compare(&mut plan.comparison);
        let cap = Work::of_time(limits.parameters.operation_work);
        for (lease, (keys, weight)) in leased {
            plan.report(
                weight.exceeds_limit(cap).then_some(ImportProblem::LeaseTooHeavy { lease, keys }),
            );
            ids.insert(lease);
        }
        let leases = ids.len() as u64;
        if leases > limits.parameters.leases {
            plan.problems
                .push(ImportProblem::TooManyLeases { leases, limit: limits.parameters.leases });
            ids.clear();
        }
        let ids = Vec::from_iter(ids);
        for (lease, (ttl, conflict)) in for_each_lease(&ids, |id| imported.inspect(id)).await? {
            match conflict {
                Some(Conflict::Replaceable) => plan.changed_leases.push(lease),
                Some(Conflict::InUse) => plan.report(Some(ImportProblem::LeaseInUse { lease })),
                None => {}
            }
            plan.leases.insert(lease, ttl);
        }
        let bytes = limits.used_bytes.saturating_sub(replaced_bytes) + plan.bytes;
        if bytes > limits.parameters.data_bytes {
            plan.problems.push(ImportProblem::Full { bytes, limit: limits.parameters.data_bytes });
        }
        let bytes = plan.bytes + leases * LEASE_BYTES;
        if let Some(limit) = limits.quota.filter(|limit| bytes > *limit) {
            plan.problems.push(ImportProblem::Quota { bytes, limit });
        }
        Ok(plan)
    }
}

impl Plan {
    fn report(&mut self, problem: Option<ImportProblem>) {
        if self.problems.len() < MAX_PROBLEMS {
            self.problems.extend(problem);
        } else {
            self.unlisted_problems += u64::from(problem.is_some());
        }
    }
}
