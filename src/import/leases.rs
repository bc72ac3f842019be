//! The imported leases. Their holders still renew them in etcd, so the import renews them in the store while it runs.

use crate::etcd::Etcd;
use crate::writer::execute;
use crate::{ImportError, Problem};
use quorate_client::{Error, KeyValueClient, KvRefusal};
use quorate_core::sync::Mutex;
use quorate_core::types::Span;
use quorate_kv::{KvOperation, KvOutcome, LeaseOperation};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

/// The TTL of a lease that has ended in etcd since the revision of its keys. They expire soon after the import.
const ENDED_TTL: Span = Span::seconds(10);

/// Time between two searches for leases that need a renewal.
const TICK: Duration = Duration::from_millis(100);

/// Maximum leases that are granted or renewed at the same time.
const MAX_IN_PROGRESS: usize = 256;

/// The TTL of each lease, and when to renew it.
type Held = Mutex<BTreeMap<u64, (Span, Instant)>>;

pub(crate) struct Leases {
    client: KeyValueClient,
    held: Arc<Held>,
    /// Dropping this stops the renewals.
    _task: JoinSet<()>,
}

/// The TTL that a lease of etcd gets in the store.
pub(crate) async fn ttl_for(etcd: &Etcd, lease: u64) -> Result<Span, ImportError> {
    Ok(etcd.granted_ttl(lease).await?.unwrap_or(ENDED_TTL))
}

fn next_renewal(ttl: Span) -> Instant {
    Instant::now() + Duration::from(ttl) / 4
}

impl Leases {
    pub(crate) fn new(client: KeyValueClient) -> Leases {
        let (held, mut task) = (Arc::<Held>::default(), JoinSet::new());
        task.spawn(keep_alive(client.clone(), Arc::clone(&held)));
        Leases { client, held, _task: task }
    }

    /// Grants these leases unless they exist, and renews them from now on.
    pub(crate) async fn hold(&self, leases: &BTreeMap<u64, Span>) -> Result<(), ImportError> {
        let due = leases.iter().map(|(lease, ttl)| (*lease, (*ttl, next_renewal(*ttl))));
        self.held.lock().extend(due);
        let leases: Vec<u64> = leases.keys().copied().collect();
        Ok(renew_all(&self.client, &self.held, &leases).await?)
    }

    /// Holds a lease of etcd, unless it is held already.
    pub(crate) async fn require(&self, etcd: &Etcd, lease: u64) -> Result<(), ImportError> {
        if self.held.lock().contains_key(&lease) {
            return Ok(());
        }
        let ttl = ttl_for(etcd, lease).await?;
        if let Some(problem) = Problem::of_ttl(lease, ttl) {
            return Err(ImportError::Limit(problem));
        }
        self.hold(&BTreeMap::from([(lease, ttl)])).await
    }

    /// Revokes the leases that have ended in etcd. If `adopts_all`, also holds those that are new there.
    ///
    /// A revocation may delete a key that etcd has moved to another lease. That change is still to be copied.
    /// Returns the revisions in which it deleted keys.
    pub(crate) async fn mirror(
        &self,
        etcd: &Etcd,
        adopts_all: bool,
    ) -> Result<Vec<u64>, ImportError> {
        let mut revisions = Vec::new();
        let Some(listed) = etcd.leases().await? else { return Ok(revisions) };
        let mut ended: Vec<u64> = self.held.lock().keys().copied().collect();
        ended.retain(|lease| !listed.contains(lease));
        for lease in ended {
            self.held.lock().remove(&lease);
            match execute(&self.client, KvOperation::Lease(LeaseOperation::Revoke(lease))).await {
                Ok((at, KvOutcome::Lease { keys, .. })) if !keys.is_empty() => {
                    revisions.push(at.revision)
                }
                Ok(_) | Err(Error::Service(KvRefusal::NoLease { .. })) => {}
                Err(error) => return Err(error.into()),
            }
        }
        for lease in listed.into_iter().filter(|_| adopts_all) {
            self.require(etcd, lease).await?;
        }
        Ok(revisions)
    }

    /// Renews all leases for the last time, so that none expires earlier than in etcd. Returns their number.
    pub(crate) async fn release(&self) -> Result<u64, ImportError> {
        let all: Vec<u64> = self.held.lock().keys().copied().collect();
        renew_all(&self.client, &self.held, &all).await?;
        Ok(all.len() as u64)
    }
}

async fn keep_alive(client: KeyValueClient, held: Arc<Held>) {
    loop {
        sleep(TICK).await;
        let (now, mut due) = (Instant::now(), Vec::new());
        for (lease, (ttl, at)) in held.lock().iter_mut().filter(|(_, (_, at))| *at <= now) {
            *at = next_renewal(*ttl);
            due.push(*lease);
        }
        // The next renewal may succeed. If a lease expires, the final comparison or the guard notices it.
        let _ = renew_all(&client, &held, &due).await;
    }
}

async fn renew_all(client: &KeyValueClient, held: &Arc<Held>, leases: &[u64]) -> Result<(), Error> {
    for chunk in leases.chunks(MAX_IN_PROGRESS) {
        let renewals = chunk.iter().map(|lease| renew(client.clone(), Arc::clone(held), *lease));
        renewals.collect::<JoinSet<_>>().join_all().await.into_iter().collect::<Result<(), _>>()?;
    }
    Ok(())
}

/// Renews a lease, or grants it if it does not exist and is still held.
async fn renew(client: KeyValueClient, held: Arc<Held>, lease: u64) -> Result<(), Error> {
    match execute(&client, KvOperation::Lease(LeaseOperation::KeepAlive(lease))).await {
        Err(Error::Service(KvRefusal::NoLease { .. })) => {}
        renewed => return renewed.map(drop),
    }
    let Some((ttl, _)) = held.lock().get(&lease).copied() else { return Ok(()) };
    match execute(&client, KvOperation::Lease(LeaseOperation::Grant(lease, ttl))).await {
        Err(Error::Service(KvRefusal::LeaseExists { .. })) => Ok(()),
        granted => granted.map(drop),
    }
}
