//! Leases that are renewed in the background, and locks.

use crate::error::RETRY_PAUSE;
use crate::raw::ReadMode;
use crate::{Action, Client, Compare, Error, KeyValueClient, Written};
use quorate_core::types::{Instant, Span};
use quorate_kv::{
    Content, Item, KvOperation, KvOutcome, KvRefusal, LeaseId, LeaseOperation, Put, Range,
};
use quorate_session::lease::{
    LeaseTime, QueuePosition, Renewal, enter_queue, key_in_queue, newest_in_queue, queue,
};
use quorate_state::KeyRange;
use rustix::time::clock_gettime;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// While waiting for a lock, a client reads the whole queue of waiters if the queue has at most
/// this many keys. Such a small read is so cheap that it does not count against the client's rate
/// limit for expensive operations (WK-2).
const SHORT_QUEUE: u32 = 32;

/// How long closing a client waits for its leases to be revoked. A program that is told to stop
/// should not hang in an outage, and the leases will expire anyway.
const PATIENCE_AT_CLOSE: Duration = Duration::from_secs(3);

impl KeyValueClient {
    /// Creates a lease, and renews it in the background.
    ///
    /// The lease expires `ttl` after its last renewal, or up to a few seconds later. The minimum
    /// `ttl` is 2 seconds. Use 10 seconds or more if the lease should survive the failure of a
    /// replica.
    pub async fn grant(&self, ttl: Duration) -> Result<Lease, Error> {
        let id = LeaseId(getrandom::u64().map_err(|_| Error::Closed)?.max(1));
        let sent = self.now();
        let (published, time) = watch::channel(LeaseTime::new(sent));
        self.client.leases.lock().add(id, published.clone())?;

        // The lease may be granted even if we never see the answer, or our caller stops waiting for
        // it. So the value that revokes the lease on drop has to exist before we ask.
        let renewals = JoinSet::new();
        let mut lease = Lease { client: self.clone(), id, time, renewals, is_revoked: false };
        let (ttl, ..) = self.lease(LeaseOperation::Grant(id, Span::from(ttl))).await?;
        published.send_modify(|time| time.on_answer(self.now(), sent, Renewal::Confirmed(ttl)));
        lease.renewals.spawn(renew(self.clone(), id, published));
        Ok(lease)
    }

    /// Waits for the lock called `name`, and acquires it. Only one client at a time can hold a lock
    /// of that name. The lock is held through a new lease with the given `ttl`, and is lost if that
    /// lease ends. Other clients can read `value` to learn who holds the lock.
    ///
    /// ```no_run
    /// use quorate_client::{Error, KeyValueClient};
    /// use std::time::Duration;
    ///
    /// async fn lead(client: &KeyValueClient) -> Result<(), Error> {
    ///     let lock = client.lock("leader", "host-1", Duration::from_secs(15)).await?;
    ///     tokio::select! {
    ///         () = lock.lost() => println!("another host may lead now"),
    ///         () = work(lock.token()) => lock.unlock().await?,
    ///     }
    ///     Ok(())
    /// }
    /// # async fn work(_: u64) {}
    /// ```
    pub async fn lock(
        &self,
        name: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<Lock, Error> {
        Lock::acquire(self.grant(ttl).await?, name.as_ref(), value.as_ref()).await
    }
}

/// The leases that a client and its clones have asked for, and have not yet revoked.
#[derive(Default)]
pub(crate) struct OpenLeases {
    times: BTreeMap<LeaseId, watch::Sender<LeaseTime>>,
    /// Whether the client is closing, and therefore refuses new leases. A task that loses its lock
    /// through the closing will try to take it again at once, and that new lease would outlive the
    /// client.
    is_closing: bool,
}

impl OpenLeases {
    fn add(&mut self, id: LeaseId, time: watch::Sender<LeaseTime>) -> Result<(), Error> {
        if self.is_closing {
            return Err(Error::Closed);
        }
        self.times.insert(id, time);
        Ok(())
    }

    fn close(&mut self) -> Vec<LeaseId> {
        self.is_closing = true;
        self.times.keys().copied().collect()
    }
}

pub(crate) async fn revoke_all(client: &Client) {
    let open = client.leases.lock().close();
    let revoke = |id| revoke(KeyValueClient::new(client.clone()), id);
    let revocations = JoinSet::from_iter(open.into_iter().map(revoke));
    let _ = tokio::time::timeout(PATIENCE_AT_CLOSE, revocations.join_all()).await;
}

async fn revoke(client: KeyValueClient, id: LeaseId) -> Result<(), Error> {
    // Another task may still hold the lease. It has to see the loss before anybody else can take
    // its lock.
    let leases = &client.client.leases;
    if let Some(time) = leases.lock().times.get(&id) {
        time.send_modify(|time| time.on_answer(client.now(), client.now(), Renewal::Ended));
    }
    let revoked = client.lease(LeaseOperation::Revoke(id)).await;
    leases.lock().times.remove(&id);
    revoked.map(drop)
}

/// A lease. It is renewed until it is dropped or revoked. See [`KeyValueClient::grant`].
///
/// Keys that are [attached](Lease::put) to the lease are deleted when it ends. Dropping this value
/// revokes the lease in the background, and [closing the client](Client::close) waits for that. If
/// the revocation fails, the lease expires on its own.
///
/// ```no_run
/// # async fn example(client: quorate_client::KeyValueClient) -> Result<(), quorate_client::Error> {
/// let lease = client.grant(std::time::Duration::from_secs(15)).await?;
/// lease.put("hosts/7", "10.0.0.7:8080").await?;
/// lease.lost().await;
/// println!("the key may be deleted now");
/// # Ok(()) }
/// ```
pub struct Lease {
    client: KeyValueClient,
    id: LeaseId,
    time: watch::Receiver<LeaseTime>,
    renewals: JoinSet<()>,
    is_revoked: bool,
}

quorate_core::debug_as_name!(Lease);

/// Maximum time to sleep before looking at the clock again. Timers stand still while the machine is
/// suspended, so with a long timer we would notice too late that a lease has expired.
const MAX_SLEEP: Duration = Duration::from_secs(1);

/// The time since the machine was started. It also runs while the machine sleeps.
pub(crate) fn uptime() -> Instant {
    let now = clock_gettime(quorate_os::UPTIME_CLOCK);
    let seconds = Span::seconds(u64::try_from(now.tv_sec).unwrap_or_default());
    Instant(seconds.0).plus(Span(u64::try_from(now.tv_nsec / 1_000).unwrap_or_default()))
}

impl KeyValueClient {
    fn now(&self) -> Instant {
        (self.client.uptime)()
    }

    /// How long to sleep before checking again whether `time` has been reached.
    fn pause_before(&self, time: Instant) -> Duration {
        Duration::from(time.since(self.now())).min(MAX_SLEEP)
    }
}

impl Lease {
    /// The ID of the lease.
    pub fn id(&self) -> u64 {
        self.id.0
    }

    /// Whether the lease is certain not to have expired yet. After returning `false`, this may
    /// return `true` again if a late answer confirms a renewal.
    ///
    /// Check this before you act on whatever the lease protects. The lease can still expire if your
    /// process is paused right after the check. Only a [fencing token](Lock::token) protects
    /// against that.
    pub fn is_held(&self) -> bool {
        self.time.borrow().is_held(self.client.now())
    }

    /// Waits until the lease may have ended.
    pub async fn lost(&self) {
        let mut time = self.time.clone();
        while self.is_held() {
            let pause = self.client.pause_before(time.borrow().held_until());
            if let Ok(Err(_)) = tokio::time::timeout(pause, time.changed()).await {
                // The renewal task has ended, for example because the client's runtime was shut
                // down. `changed` now returns at once, so we sleep to avoid a busy loop.
                tokio::time::sleep(pause).await;
            }
        }
    }

    /// Writes a key that is deleted when the lease ends.
    pub async fn put(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<Written, Error> {
        self.client.write(KvOperation::Do(self.attached(key, value).0)).await
    }

    /// Like [`Lease::put`], as an action of a transaction.
    pub fn attached(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Action {
        let key = key.as_ref().into();
        let value = Some(value.as_ref().into());
        let lease = Some(self.id);
        Action(quorate_kv::Action::Put(Put { key, value, lease, returns_previous: false }))
    }

    /// Ends the lease, and deletes its keys.
    pub async fn revoke(mut self) -> Result<(), Error> {
        self.renewals.abort_all();
        let revoked = revoke(self.client.clone(), self.id).await;
        self.is_revoked = true;
        revoked
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        // We revoke the lease, because other clients would otherwise have to wait for it to expire
        // before they could take its lock.
        if !self.is_revoked
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(revoke(self.client.clone(), self.id));
        }
    }
}

/// Keeps renewing a lease until the lease might have ended. After each answer, it publishes how
/// long the lease is certain to last.
async fn renew(client: KeyValueClient, id: LeaseId, published: watch::Sender<LeaseTime>) {
    let mut unanswered = JoinSet::new();
    loop {
        let now = client.now();
        // We keep no copy of the time, because closing the client ends the lease from outside.
        if published.send_if_modified(|time| now >= time.next_renewal() && time.begin_renewal(now))
        {
            let client = client.clone();
            unanswered.spawn(async move { (now, renew_once(&client, id).await) });
        }
        let time = *published.borrow();
        tokio::select! {
            Some(Ok((sent, renewal))) = unanswered.join_next() => {
                published.send_modify(|time| time.on_answer(client.now(), sent, renewal));
            }
            () = tokio::time::sleep(client.pause_before(time.next_renewal())), if time.is_held(now) => {}
            else => return,
        }
    }
}

async fn renew_once(client: &KeyValueClient, id: LeaseId) -> Renewal {
    match client.lease(LeaseOperation::KeepAlive(id)).await {
        Ok((ttl, ..)) => Renewal::Confirmed(ttl),
        Err(
            Error::Refused(KvRefusal::NoLease { .. } | KvRefusal::OtherLease { .. })
            | Error::Closed,
        ) => Renewal::Ended,
        Err(_) => Renewal::Unknown,
    }
}

/// A lock that this client holds. See [`KeyValueClient::lock`].
///
/// ```no_run
/// # async fn example(client: quorate_client::KeyValueClient) -> Result<(), quorate_client::Error> {
/// let lock = client.lock("backup", "host-1", std::time::Duration::from_secs(15)).await?;
/// println!("the fencing token is {}", lock.token());
/// lock.unlock().await?;
/// # Ok(()) }
/// ```
pub struct Lock {
    lease: Lease,
    key: Vec<u8>,
    token: u64,
}

quorate_core::debug_as_name!(Lock);

impl KeyValueClient {
    /// Joins the queue of waiters for the lock `name`, by writing a key that is attached to
    /// `lease`.
    ///
    /// An attempt whose outcome is unknown may still be executed, even after a later attempt's key
    /// was deleted. So only a caller that ends the lease together with the lock may try again.
    #[doc(hidden)]
    pub async fn enter_queue(
        &self,
        name: &[u8],
        lease: LeaseId,
        value: &[u8],
    ) -> Result<QueueEntry, Error> {
        let (at, created) = self.execute(enter_queue(name, lease, value)).await?;
        let KvOutcome::Txn(blocks) = created else { return Err(Error::Unreadable) };
        let is_new = blocks.iter().any(|block| block.has_matched);
        Ok(QueueEntry { key: key_in_queue(name, lease), revision: at.revision, is_new })
    }

    /// Finds an entry's place in the queue for the lock `name`. The key that was created first
    /// holds the lock.
    #[doc(hidden)]
    pub async fn place_in_queue(
        &self,
        name: &[u8],
        entry: &QueueEntry,
    ) -> Result<QueuePosition, Error> {
        loop {
            match self.read_place(name, entry).await {
                Err(Error::Refused(KvRefusal::Compacted)) => {}
                Err(error) if error.is_outage() => tokio::time::sleep(RETRY_PAUSE).await,
                place => return place,
            }
        }
    }

    async fn read_place(&self, name: &[u8], entry: &QueueEntry) -> Result<QueuePosition, Error> {
        // We read at a fixed revision, because the place names that revision, and a gateway's
        // callers use it as a fencing token. Such a read also never needs consensus (RD-9), however
        // often the queue changes.
        let revision = self.revision().await?;
        let read = |range| {
            self.range(Range { revision, content: Content::Keys, ..range }, ReadMode::Quorum)
        };

        let mut head = read(Range { limit: SHORT_QUEUE, sort: None, ..queue(name) }).await?.found;
        if head.next.is_none() {
            head.items.sort_by_key(|item| item.created);
            return Ok(QueuePosition::of(&entry.key, &head.items, revision));
        }
        let newest = read(newest_in_queue(name, entry.revision)).await?.found;
        match QueuePosition::among_newest(&entry.key, newest.items, newest.next.is_some(), revision)
        {
            Some(place) => Ok(place),
            None => {
                Ok(QueuePosition::of(&entry.key, &read(queue(name)).await?.found.items, revision))
            }
        }
    }

    /// Waits until the key is changed or deleted after `revision`. This might also return without a
    /// change, so the caller has to check again.
    async fn await_change(&self, key: &[u8], revision: u64) -> Result<(), Error> {
        match self.watch_after(KeyRange::single(key), revision).next().await {
            // If the history was compacted, we can't tell whether the key has changed. We return
            // anyway, so that the caller reads the queue again.
            Ok(_) | Err(Error::Refused(KvRefusal::Compacted)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Joins the queue for the lock `name` with a key attached to `lease`, and waits until that key
    /// is first. Returns the key, and the revision at which it was created.
    async fn lead(
        &self,
        name: &[u8],
        lease: LeaseId,
        value: &[u8],
    ) -> Result<(Vec<u8>, u64), Error> {
        let entry = loop {
            match self.enter_queue(name, lease, value).await {
                Err(error) if error.is_outage() => tokio::time::sleep(RETRY_PAUSE).await,
                entry => break entry?,
            }
        };
        loop {
            match self.place_in_queue(name, &entry).await? {
                QueuePosition::First { created, .. } => return Ok((entry.key, created)),
                QueuePosition::Behind { key, revision, .. } => {
                    self.await_change(&key, revision).await?
                }
                QueuePosition::Nowhere => return Err(Error::Refused(KvRefusal::NoLease { lease })),
            }
        }
    }
}

/// A waiter's key in the queue for a lock, as written by `KeyValueClient::enter_queue`.
#[derive(Clone, Debug)]
pub struct QueueEntry {
    /// The key.
    pub key: Vec<u8>,
    /// The revision of the store after the key was written.
    pub revision: u64,
    /// Whether the key did not exist before.
    pub is_new: bool,
}

impl Lock {
    /// Waits for the lock of this name, with an existing lease.
    #[doc(hidden)]
    pub async fn acquire(lease: Lease, name: &[u8], value: &[u8]) -> Result<Lock, Error> {
        let client = lease.client.clone();
        let acquired = tokio::select! {
            acquired = client.lead(name, lease.id, value) => Some(acquired?),
            () = lease.lost() => None,
        };
        // The process may have been paused since the queue was read, and the lease may have expired
        // meanwhile, so we check it again.
        let Some((key, token)) = acquired.filter(|_| lease.is_held()) else {
            return Err(Error::Refused(KvRefusal::NoLease { lease: lease.id }));
        };
        Ok(Lock { lease, key, token })
    }

    /// The fencing token: it is higher than that of every earlier holder.
    ///
    /// Send it with each request to the resource that the lock protects. The resource must refuse a
    /// token that is lower than the highest it has seen.
    pub fn token(&self) -> u64 {
        self.token
    }

    /// A condition with which a transaction takes effect only while this client holds the lock.
    ///
    /// ```no_run
    /// # use quorate_client::{Action, Error, KeyValueClient, Lock};
    /// # async fn example(client: KeyValueClient, lock: Lock) -> Result<(), Error> {
    /// let written = client.txn().when(lock.is_owner()).then(Action::put("plan", "A")).commit().await?;
    /// assert!(written.has_matched, "the lock was lost");
    /// # Ok(()) }
    /// ```
    pub fn is_owner(&self) -> Compare {
        Compare::created(&self.key, self.token)
    }

    /// Waits until this client can no longer be sure that it holds the lock. That happens if the
    /// lock's lease might have expired, or if some client has removed the lock's key.
    pub async fn lost(&self) {
        let removed = async {
            // If the cluster does not answer, we keep retrying. The other branch below still
            // notices when the lease may have expired.
            while self.await_removal().await.is_err() {
                tokio::time::sleep(MAX_SLEEP).await;
            }
        };
        tokio::select! {
            () = removed => {}
            () = self.lease.lost() => {}
        }
    }

    /// Waits until the key of this holder is deleted.
    async fn await_removal(&self) -> Result<(), Error> {
        let client = &self.lease.client;
        let mut changes = client.watch(KeyRange::single(&self.key)).await?;
        let is_own = |item: Item| item.created == self.token;
        while client.raw_get(&self.key, None).await?.is_some_and(is_own) {
            changes.next().await?;
        }
        Ok(())
    }

    /// The lease through which the lock is held. Once the lease is lost, another client might hold
    /// the lock.
    pub fn lease(&self) -> &Lease {
        &self.lease
    }

    /// The key that represents this holder of the lock. To change its value, use only
    /// [`Lease::put`], because a key without the lease would hold the lock for ever if this
    /// process died.
    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// Releases the lock.
    pub async fn unlock(self) -> Result<(), Error> {
        // A plain write may have detached the key, which would then outlive the lease.
        let client = self.lease.client.clone();
        let deletion = client.txn().when(self.is_owner()).then(Action::delete(&self.key)).commit();
        let (revoked, deleted) = tokio::join!(self.lease.revoke(), deletion);
        revoked.and(deleted.map(|_| ()))
    }
}
