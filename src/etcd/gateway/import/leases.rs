//! The imported leases. Their holders still renew them in etcd, so the import renews them in the
//! store while it runs.
//!
//! Applications may choose lease IDs. So an ID may also be in use in the store, and etcd may grant
//! it again.

use crate::import::etcd::Etcd;
use crate::import::writer::{Writer, execute};
use crate::import::{ImportError, ImportProblem};
use futures_util::future::try_join_all;
use quorate_client::{Error, KeyRange, KeyValueClient};
use quorate_core::sync::Mutex;
use quorate_core::types::Span;
use quorate_core::wire::Blob;
use quorate_kv::{KvOperation, KvOutcome, KvRefusal, LeaseId, LeaseOperation, MIN_TTL};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

/// The TTL that we give a lease which has already ended in etcd, although the revision that we copy
/// still has its keys. It is short, so that those keys expire soon after the import.
const ENDED_TTL: Span = Span::seconds(10);

/// Time between two searches for leases that need a renewal.
const TICK: Duration = Duration::from_millis(100);

/// Maximum leases with a request in progress.
const MAX_IN_PROGRESS: usize = 256;

/// The TTL of each lease, and when to renew it.
type Held = Mutex<BTreeMap<LeaseId, (Span, Instant)>>;

pub(super) struct Leases {
    etcd: Etcd,
    keys: KeyRange,
    client: KeyValueClient,
    held: Arc<Held>,
    /// Dropping this stops the renewals.
    _task: JoinSet<()>,
}

/// Why the store's lease with some ID cannot stand for etcd's.
#[derive(Clone, Copy)]
pub(super) enum Conflict {
    /// It has another TTL, and no keys outside the prefix.
    Replaceable,
    /// It has keys outside the prefix.
    InUse,
}

/// A lease in the store.
struct Stored {
    ttl: Span,
    /// Its keys with and without the prefix.
    inside: Vec<Blob>,
    outside: Vec<Blob>,
}

/// Makes a request for each lease, several at a time.
pub(super) async fn for_each_lease<T, E, F: Future<Output = Result<T, E>>>(
    leases: &[LeaseId],
    request: impl Fn(LeaseId) -> F,
) -> Result<BTreeMap<LeaseId, T>, E> {
    let mut results = BTreeMap::new();
    for chunk in leases.chunks(MAX_IN_PROGRESS) {
        let responses = try_join_all(chunk.iter().copied().map(&request)).await?;
        results.extend(chunk.iter().copied().zip(responses));
    }
    Ok(results)
}

fn next_renewal(ttl: Span) -> Instant {
    Instant::now() + Duration::from(ttl) / 4
}

impl Leases {
    pub(super) fn new(etcd: Etcd, client: KeyValueClient, keys: KeyRange) -> Leases {
        let held = Arc::<Held>::default();
        let mut task = JoinSet::new();
        task.spawn(keep_alive(client.clone(), Arc::clone(&held)));
        Leases { etcd, keys, client, held, _task: task }
    }

    /// The TTL that a lease of etcd gets in the store, and whether a lease in the store is in its
    /// way.
    pub(super) async fn inspect(
        &self,
        lease: LeaseId,
    ) -> Result<(Span, Option<Conflict>), ImportError> {
        let ttl = self.ttl_in_etcd(lease).await?;
        let Some(stored) = self.stored(LeaseOperation::Info(lease)).await?.map(|(_, info)| info)
        else {
            return Ok((ttl.unwrap_or(ENDED_TTL), None));
        };
        let ttl = ttl.unwrap_or(stored.ttl);
        if stored.outside.is_empty() {
            return Ok((ttl, (ttl != stored.ttl).then_some(Conflict::Replaceable)));
        }
        // The import of another prefix may have copied the same lease.
        let in_etcd = self.etcd.keys_of(lease).await?;
        let is_in_etcd = |key: &Blob| in_etcd.iter().any(|other| other[..] == key[..]);
        let is_same = ttl == stored.ttl && stored.outside.iter().any(is_in_etcd);
        Ok((ttl, (!is_same).then_some(Conflict::InUse)))
    }

    /// Grants these leases unless they exist, and renews them from now on.
    pub(super) async fn hold(&self, leases: &BTreeMap<LeaseId, Span>) -> Result<(), ImportError> {
        let due = leases.iter().map(|(lease, ttl)| (*lease, (*ttl, next_renewal(*ttl))));
        self.held.lock().extend(due);
        let leases: Vec<LeaseId> = leases.keys().copied().collect();
        Ok(renew_all(&self.client, &self.held, &leases).await?)
    }

    /// Holds a lease of etcd, unless it is held already.
    pub(super) async fn require(&self, lease: LeaseId) -> Result<(), ImportError> {
        if self.held.lock().contains_key(&lease) {
            return Ok(());
        }
        let (ttl, conflict) = self.inspect(lease).await?;
        if conflict.is_some() {
            return Err(ImportError::Limit(ImportProblem::LeaseInUse { lease }));
        }
        grant(&self.client, lease, ttl).await?;
        self.held.lock().insert(lease, (ttl, next_renewal(ttl)));
        Ok(())
    }

    pub(super) fn held(&self) -> Vec<LeaseId> {
        self.held.lock().keys().copied().collect()
    }

    /// The held leases that have ended in etcd, each with its new TTL if the ID was granted again.
    pub(super) async fn find_ended(&self) -> Result<BTreeMap<LeaseId, Option<Span>>, ImportError> {
        let mut ttls = for_each_lease(&self.held(), |lease| self.ttl_in_etcd(lease)).await?;
        let held = self.held.lock();
        ttls.retain(|lease, ttl| held.get(lease).map(|(ttl, _)| *ttl) != *ttl);
        Ok(ttls)
    }

    /// Stops renewing a lease, and deletes its keys with the prefix. Revokes it unless it has other
    /// keys.
    ///
    /// This may delete a key that etcd has since moved to another lease, but copying that change
    /// will write the key again. Returns the revisions in which keys were deleted.
    pub(super) async fn remove(
        &self,
        lease: LeaseId,
        mut writer: Writer,
    ) -> Result<Vec<u64>, ImportError> {
        self.held.lock().remove(&lease);
        let Some((_, stored)) = self.stored(LeaseOperation::Info(lease)).await? else {
            return Ok(Vec::new());
        };
        if !stored.outside.is_empty() {
            for key in stored.inside {
                writer.delete(&key).await?;
            }
            return writer.finish().await;
        }
        let Some((revision, mut revoked)) = self.stored(LeaseOperation::Revoke(lease)).await?
        else {
            return Ok(Vec::new());
        };
        match revoked.outside.pop() {
            Some(key) => Err(ImportError::AttachedLate { lease, key }),
            None if revoked.inside.is_empty() => Ok(Vec::new()),
            None => Ok(vec![revision]),
        }
    }

    /// Renews all leases for the last time, so that none expires earlier than in etcd. Returns
    /// their number.
    pub(super) async fn release(&self) -> Result<u64, ImportError> {
        let all = self.held();
        renew_all(&self.client, &self.held, &all).await?;
        Ok(all.len() as u64)
    }

    /// The TTL as the store would grant it. None if the lease has ended.
    async fn ttl_in_etcd(&self, lease: LeaseId) -> Result<Option<Span>, ImportError> {
        Ok(self.etcd.granted_ttl(lease).await?.map(|ttl| ttl.max(MIN_TTL)))
    }

    /// Executes an operation. Returns the revision and the lease, if that exists.
    async fn stored(&self, operation: LeaseOperation) -> Result<Option<(u64, Stored)>, Error> {
        match execute(&self.client, KvOperation::Lease(operation)).await {
            Ok((at, KvOutcome::Lease { ttl, keys, .. })) => {
                let (inside, outside) =
                    keys.iter().cloned().partition(|key| self.keys.contains(key));
                Ok(Some((at.revision, Stored { ttl, inside, outside })))
            }
            Ok(_) => Err(Error::Unreadable),
            Err(Error::Refused(KvRefusal::NoLease { .. })) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

async fn keep_alive(client: KeyValueClient, held: Arc<Held>) {
    loop {
        sleep(TICK).await;
        let now = Instant::now();
        let mut due = Vec::new();
        for (lease, (ttl, at)) in held.lock().iter_mut().filter(|(_, (_, at))| *at <= now) {
            *at = next_renewal(*ttl);
            due.push(*lease);
        }
        // The next renewal may succeed. If a lease expires, the final comparison or the conflict
        // detector notices it.
        let _ = renew_all(&client, &held, &due).await;
    }
}

async fn renew_all(client: &KeyValueClient, held: &Held, leases: &[LeaseId]) -> Result<(), Error> {
    for_each_lease(leases, |lease| renew(client, held, lease)).await.map(drop)
}

/// Renews a lease, or grants it if it does not exist and is still held.
async fn renew(client: &KeyValueClient, held: &Held, lease: LeaseId) -> Result<(), Error> {
    match execute(client, KvOperation::Lease(LeaseOperation::KeepAlive(lease))).await {
        Err(Error::Refused(KvRefusal::NoLease { .. })) => {}
        renewed => return renewed.map(drop),
    }
    let Some((ttl, _)) = held.lock().get(&lease).copied() else { return Ok(()) };
    grant(client, lease, ttl).await
}

/// Grants a lease, or renews it if it exists.
async fn grant(client: &KeyValueClient, lease: LeaseId, ttl: Span) -> Result<(), Error> {
    match execute(client, KvOperation::Lease(LeaseOperation::Grant(lease, ttl))).await {
        Err(Error::Refused(KvRefusal::LeaseExists { .. })) => {
            execute(client, KvOperation::Lease(LeaseOperation::KeepAlive(lease))).await.map(drop)
        }
        granted => granted.map(drop),
    }
}
