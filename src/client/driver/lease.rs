//! Leases that are renewed in the background, and locks.

use super::error::Error;
use super::{KeyValueClient, Written};
use crate::service::KeyRange;
use crate::service::kv::{
    Action, Block, Compare, Content, Field, Item, KvOperation, KvRefusal, LeaseOperation, Outcome,
    Put, Range, Sort,
};
use crate::types::Span;
use crate::wire::Blob;
use rustix::time::{ClockId, clock_gettime};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// Pause before a repetition, after too few replicas have answered.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A lease. It is renewed until it is dropped or revoked. See [`KeyValueClient::grant`].
///
/// Keys that are [attached](Lease::put) to the lease are deleted when it ends. When it is dropped, it is revoked
/// in the background; if that fails, it ends by itself.
///
/// ```no_run
/// # async fn example(client: quorate::client::KeyValueClient) -> Result<(), quorate::client::Error> {
/// let lease = client.grant(std::time::Duration::from_secs(15)).await?;
/// lease.put(b"hosts/7", b"10.0.0.7:8080").await?;
/// lease.lost().await;
/// println!("the key may be deleted now");
/// # Ok(()) }
/// ```
pub struct Lease {
    client: KeyValueClient,
    id: u64,
    ttl: Duration,
    /// When the last successful renewal was sent, by a clock that also runs while the machine sleeps.
    renewed: watch::Receiver<Option<Duration>>,
    task: JoinHandle<()>,
    is_revoked: bool,
}

/// Maximum time until this process notices that the machine has slept. Timers stand still meanwhile.
const MAX_SLEEP: Duration = Duration::from_secs(1);

/// The time since the machine was started. It also runs while the machine sleeps.
fn uptime() -> Duration {
    let now = clock_gettime(ClockId::Boottime);
    let seconds = u64::try_from(now.tv_sec).unwrap_or_default();
    Duration::new(seconds, u32::try_from(now.tv_nsec).unwrap_or_default())
}

impl Lease {
    pub(super) async fn grant(client: &KeyValueClient, ttl: Duration) -> Result<Lease, Error> {
        let id = getrandom::u64().map_err(|_| Error::Closed)?.max(1);
        let sent = uptime();
        let span = Span(u64::try_from(ttl.as_micros()).unwrap_or(u64::MAX));
        let granted = client.lease(LeaseOperation::Grant(id, span)).await?;
        let ttl = Duration::from_micros(granted.0.0);
        let (sender, renewed) = watch::channel(Some(sent));
        let task = tokio::spawn(renew(client.clone(), id, ttl, sender));
        Ok(Lease { client: client.clone(), id, ttl, renewed, task, is_revoked: false })
    }

    /// The number of the lease.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Whether the cluster cannot have ended the lease yet.
    ///
    /// Check this before you act on what the lease protects. A process that is stopped right after the
    /// check does not notice it: only a [fencing token](Lock::token) protects against that.
    pub fn is_held(&self) -> bool {
        let renewed = *self.renewed.borrow();
        renewed.is_some_and(|renewed| uptime().saturating_sub(renewed) < self.ttl)
    }

    /// Waits until the lease may have ended.
    pub async fn lost(&self) {
        let mut renewed = self.renewed.clone();
        while self.is_held() {
            let left = renewed
                .borrow()
                .map_or(Duration::ZERO, |renewed| (renewed + self.ttl).saturating_sub(uptime()));
            // The renewal may have ended with the client.
            let _ = tokio::time::timeout(left.min(MAX_SLEEP), renewed.changed()).await;
        }
    }

    /// Writes a key that is deleted when the lease ends.
    pub async fn put(&self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        let put = Action::Put(self.attached(key, value));
        self.client.execute(KvOperation::Do(put)).await.map(|_| ())
    }

    /// A write that attaches a key to the lease, for a transaction.
    pub fn attached(&self, key: &[u8], value: &[u8]) -> Put {
        let (key, value, lease) = (key.into(), Some(value.into()), Some(self.id));
        Put { key, value, lease, returns_previous: false }
    }

    /// Ends the lease, and deletes its keys.
    pub async fn revoke(mut self) -> Result<(), Error> {
        self.is_revoked = true;
        self.task.abort();
        self.client.lease(LeaseOperation::Revoke(self.id)).await.map(|_| ())
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.task.abort();
        // Otherwise, others would wait for a lock that nobody wants any more.
        if !self.is_revoked
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let (client, id) = (self.client.clone(), self.id);
            runtime.spawn(async move { client.lease(LeaseOperation::Revoke(id)).await });
        }
    }
}

/// Renews a lease three times in its time to live, and more often after a failure.
async fn renew(
    client: KeyValueClient,
    id: u64,
    ttl: Duration,
    renewed: watch::Sender<Option<Duration>>,
) {
    let mut last = renewed.borrow().unwrap_or_default();
    let mut next = last + ttl / 3;
    loop {
        while uptime() < next {
            tokio::time::sleep(next.saturating_sub(uptime()).min(MAX_SLEEP)).await;
        }
        let sent = uptime();
        if sent.saturating_sub(last) >= ttl {
            // The lease may have ended, and another client may have taken its number.
            renewed.send_replace(None);
            return;
        }
        match client.lease(LeaseOperation::KeepAlive(id)).await {
            Ok(_) => {
                renewed.send_replace(Some(sent));
                (last, next) = (sent, sent + ttl / 3);
            }
            Err(
                Error::Service(KvRefusal::NoLease { .. } | KvRefusal::OtherLease { .. })
                | Error::Closed,
            ) => {
                renewed.send_replace(None);
                return;
            }
            Err(_) => next = uptime() + ttl / 20,
        }
    }
}

/// A lock that this client holds. See [`KeyValueClient::lock`].
///
/// ```no_run
/// # async fn example(client: quorate::client::KeyValueClient) -> Result<(), quorate::client::Error> {
/// let lock = client.lock(b"backup", b"host-1", std::time::Duration::from_secs(15)).await?;
/// println!("the fencing token is {}", lock.token());
/// lock.unlock().await?;
/// # Ok(()) }
/// ```
pub struct Lock {
    lease: Lease,
    key: Vec<u8>,
    token: u64,
}

impl KeyValueClient {
    /// Repeats an operation until a quorum answers. The repetition must be harmless.
    async fn execute_persistently(
        &self,
        operation: &KvOperation,
    ) -> Result<(Written, Outcome), Error> {
        loop {
            match self.execute(operation.clone()).await {
                Err(error) if error.is_outage() => tokio::time::sleep(RETRY_PAUSE).await,
                other => return other,
            }
        }
    }

    /// Creates a key for a lease under a name, or writes it again if it exists. So each call has a revision of
    /// its own.
    pub(crate) async fn enter_queue(
        &self,
        name: &[u8],
        lease: u64,
        value: &[u8],
    ) -> Result<Entry, Error> {
        let key = [name, format!("/{lease:x}").as_bytes()].concat();
        let put = Put {
            key: key[..].into(),
            value: Some(value.into()),
            lease: Some(lease),
            returns_previous: false,
        };
        let again = Put { lease: None, ..put.clone() };
        let create = Block {
            compares: vec![Compare::absent(&key)].into(),
            then: vec![Action::Put(put)].into(),
            otherwise: vec![Action::Put(again)].into(),
        };
        let (at, created) =
            self.execute_persistently(&KvOperation::Txn(vec![create].into())).await?;
        let Outcome::Txn(blocks) = created else { return Err(Error::Unreadable) };
        let is_new = blocks.iter().any(|block| block.has_matched);
        Ok(Entry { key, revision: at.revision, is_new })
    }

    /// Tells where a key stands among those under its name: the one that was created first leads.
    pub(crate) async fn place_in_queue(&self, name: &[u8], key: &[u8]) -> Result<Place, Error> {
        let range = Range { content: Content::Keys, ..queue(name) };
        let all = KvOperation::Do(Action::Range(range));
        let (at, outcome) = self.execute_persistently(&all).await?;
        let Outcome::Range { items, .. } = outcome else { return Err(Error::Unreadable) };
        let mut before = None;
        for item in items.iter().filter(|item| is_in_queue(name, item)) {
            if *item.key != *key {
                before = Some(item);
                continue;
            }
            return Ok(before.map_or(Place::First { created: item.created }, |before| {
                let (key, created) = (before.key.clone(), before.created);
                Place::Behind { key, created, revision: at.revision }
            }));
        }
        Ok(Place::Nowhere)
    }

    /// Waits until a key changes after a revision, or is deleted. May return earlier.
    async fn await_change(&self, key: &[u8], revision: u64) -> Result<(), Error> {
        match self.watch_after(KeyRange::single(key), revision).next().await {
            // Without the history, only the queue itself tells.
            Ok(_) | Err(Error::Service(KvRefusal::Compacted | KvRefusal::TooMuch)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Creates a key for a lease under a name, and waits until it leads. Returns the key, and the revision at
    /// which it was created.
    async fn lead(&self, name: &[u8], lease: u64, value: &[u8]) -> Result<(Vec<u8>, u64), Error> {
        let Entry { key, .. } = self.enter_queue(name, lease, value).await?;
        loop {
            match self.place_in_queue(name, &key).await? {
                Place::First { created } => return Ok((key, created)),
                Place::Behind { key, revision, .. } => self.await_change(&key, revision).await?,
                Place::Nowhere => return Err(Error::Service(KvRefusal::NoLease { lease })),
            }
        }
    }
}

/// All keys under a name, the first one created first.
pub(crate) fn queue(name: &[u8]) -> Range {
    let sort = Some(Sort { by: Field::Created, is_descending: false });
    Range { sort, ..Range::of(KeyRange::prefix(&[name, b"/"].concat())) }
}

/// Whether an item is an entry in the queue for a lock. Other keys may have the same beginning.
pub(crate) fn is_in_queue(name: &[u8], item: &Item) -> bool {
    let suffix = item.key.strip_prefix(name).and_then(|rest| rest.strip_prefix(b"/"));
    item.lease != 0 && suffix == Some(format!("{:x}", item.lease).as_bytes())
}

/// A key in a queue, as one call has written it.
#[cfg_attr(
    not(feature = "gateway"),
    expect(dead_code, reason = "only the gateway reads all fields")
)]
pub(crate) struct Entry {
    pub(crate) key: Vec<u8>,
    /// The revision of that write.
    pub(crate) revision: u64,
    /// Whether the key did not exist before.
    pub(crate) is_new: bool,
}

/// The place of a key in a queue.
#[cfg_attr(
    not(feature = "gateway"),
    expect(dead_code, reason = "only the gateway reads all fields")
)]
pub(crate) enum Place {
    /// It leads.
    First {
        /// The revision at which it was created.
        created: u64,
    },
    /// Another key is before it.
    Behind {
        /// The key before it.
        key: Blob,
        /// The revision at which that key was created.
        created: u64,
        /// The revision at which that was so.
        revision: u64,
    },
    /// It does not exist any more.
    Nowhere,
}

impl Lock {
    pub(crate) async fn acquire(lease: Lease, name: &[u8], value: &[u8]) -> Result<Lock, Error> {
        let client = lease.client.clone();
        let (key, token) = tokio::select! {
            acquired = client.lead(name, lease.id, value) => acquired?,
            () = lease.lost() => {
                return Err(Error::Service(KvRefusal::NoLease { lease: lease.id }));
            }
        };
        Ok(Lock { lease, key, token })
    }

    /// The fencing token: it is higher than that of every earlier holder.
    ///
    /// Send it with each request to the resource that the lock protects. The resource must refuse a token
    /// that is lower than the highest it has seen.
    pub fn token(&self) -> u64 {
        self.token
    }

    /// Waits until another client may hold the lock: its lease is lost, or a client has removed its key.
    pub async fn lost(&self) {
        let removed = async {
            // Without an answer, the lease alone decides.
            while self.await_removal().await.is_err() {
                tokio::time::sleep(MAX_SLEEP).await;
            }
        };
        tokio::select! {
            () = removed => {}
            () = self.lease.lost() => {}
        }
    }

    /// Waits until the key of this holder is deleted, or detached from the lease.
    async fn await_removal(&self) -> Result<(), Error> {
        let Lease { client, id, .. } = &self.lease;
        let mut changes = client.watch(KeyRange::single(&self.key)).await?;
        let is_own = |item: Item| (item.created, item.lease) == (self.token, *id);
        while client.get(&self.key).await?.found.is_some_and(is_own) {
            changes.next().await?;
        }
        Ok(())
    }

    /// The lease of the lock. If it is lost, another client may hold the lock.
    pub fn lease(&self) -> &Lease {
        &self.lease
    }

    /// The key that represents this holder. Write it only with [`Lease::put`]: it counts as long as it belongs to
    /// the lease.
    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// Releases the lock.
    pub async fn unlock(self) -> Result<(), Error> {
        self.lease.revoke().await
    }
}
