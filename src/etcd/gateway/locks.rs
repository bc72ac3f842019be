//! Locks and elections. Their keys are those of etcd's own client libraries: `NAME/LEASE`.

use super::api::v3electionpb as el;
use super::api::v3electionpb::election_server::Election;
use super::api::v3lockpb as lock;
use super::api::v3lockpb::lock_server::Lock;
use super::convert::{key_value, signed};
use super::feed::{Missing, PAUSE};
use super::kv::AnswerStream;
use super::lease::new_lease;
use super::outage::Effect;
use super::{Gateway, errors};
use bytes::Bytes;
use quorate_client::Error;
use quorate_client::internal::QueueEntry;
use quorate_core::sync::Mutex;
use quorate_core::types::Span;
use quorate_kv::{
    Action, Compare, Item, KvOperation, KvOutcome, LeaseId, LeaseOperation, Put, Range, Relation,
    Target,
};
use quorate_session::lease::{Place, is_in_queue, queue};
use quorate_state::KeyRange;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use tokio::sync::{Mutex as AsyncMutex, mpsc, oneshot};
use tonic::codegen::tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status};

/// Maximum attempts to leave a queue. The cluster may refuse some of them because of the client's
/// maximum rate.
const MAX_ATTEMPTS: u32 = 100;

/// Leaders that wait for the client.
const MAX_LEADERS: usize = 4;

/// The requests for a lock that take turns.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Group {
    /// Those with this lease share a key. One that is given up could otherwise delete the key of
    /// the next.
    Lease(i64),
    /// Those that read the queue for the first time. Each read scans the whole queue, and the
    /// replicas would not keep up with thousands together.
    Arriving,
    /// Those that read it again. One of them may hold the lock now, so it must not wait for all
    /// arrivals.
    Woken,
}

/// The turns in use, by the name of the lock.
#[derive(Default)]
pub(super) struct Queues(Mutex<BTreeMap<(Bytes, Group), Weak<Turn>>>);

/// The turn of a request.
type Turn = AsyncMutex<()>;

impl Queues {
    fn of(&self, name: &Bytes, group: Group) -> Arc<Turn> {
        let mut queues = self.0.lock();
        queues.retain(|_, queue| queue.strong_count() > 0);
        let place = queues.entry((name.clone(), group)).or_default();
        place.upgrade().unwrap_or_else(|| {
            let queue = Arc::default();
            *place = Arc::downgrade(&queue);
            queue
        })
    }
}

/// The key was created at this revision.
fn was_created(key: &[u8], revision: u64) -> Compare {
    let target = Target::Created(revision);
    let relation = Relation::Equal;
    Compare { keys: KeyRange::single(key), target, relation }
}

fn revision_of(leader: &el::LeaderKey) -> u64 {
    u64::try_from(leader.rev).unwrap_or(0)
}

fn no_leader_key() -> Status {
    Status::unknown("\"leader\" field must be provided")
}

/// etcd's lock and election services pass the errors of its store on without their codes.
fn without_code(status: Status) -> Status {
    match status.code() {
        Code::NotFound | Code::InvalidArgument => Status::unknown(status.message()),
        _ => status,
    }
}

fn not_leader() -> Status {
    Status::unknown("election: not leader")
}

impl Gateway {
    /// The lease of a request. Without one, a new lease ends a minute later, if the lock is not
    /// released.
    async fn lease_or_new(&self, lease: i64) -> Result<i64, Status> {
        if lease != 0 {
            return Ok(lease);
        }
        let id = new_lease()?;
        let ttl = Span::seconds(60);
        let grant = LeaseOperation::Grant(LeaseId(id.cast_unsigned()), ttl);
        self.unless_overdue(self.execute(KvOperation::Lease(grant))).await?.map(|_| id)
    }

    /// Creates a key for a lease under a name, and waits until it leads. Returns the key, and the
    /// revision at which it was created. If the client gives up, the key leaves the queue, so that
    /// others need not wait.
    async fn lead(
        &self,
        name: Bytes,
        lease: i64,
        value: Bytes,
        effect: Effect,
    ) -> Result<(Vec<u8>, u64), Status> {
        let (sender, leads) = oneshot::channel();
        let gateway = self.clone();
        tokio::spawn(async move {
            let mut sender = sender;
            let client = &gateway.0.client;
            let queue = gateway.0.queues.of(&name, Group::Lease(lease));
            let enter = async {
                let turn = tokio::select! {
                    turn = queue.lock() => turn,
                    () = sender.closed() => return Err(errors::timeout()),
                };
                let write = || client.enter_queue(&name, LeaseId(lease.cast_unsigned()), &value);
                let entry = errors::patiently(write).await.map_err(|error| errors::of(&error))?;
                Ok((turn, entry))
            };
            let (_turn, entry) = match gateway.unless_overdue(enter).await.flatten() {
                Ok(entered) => entered,
                Err(status) => {
                    // An error means that the client does not wait any more.
                    let _ = sender.send(Err(status));
                    return;
                }
            };
            // A waiter whose call ends leaves the queue below. One that was told its turn keeps its
            // key.
            effect.set_possible(false);
            let leads = tokio::select! {
                leads = gateway.await_turn(&name, &entry) => leads,
                () = sender.closed() => Err(errors::timeout()),
            };
            effect.set_possible(true);
            let has_failed = leads.is_err();
            let is_gone = sender.send(leads.map(|created| (entry.key.clone(), created))).is_err();
            if has_failed || is_gone {
                gateway.leave(&name, &entry).await;
            }
        });
        leads.await.unwrap_or_else(|_| Err(errors::timeout())).map_err(without_code)
    }

    /// Deletes a key from a queue after its request was given up. If that fails for long, it ends
    /// with its lease.
    async fn leave(&self, name: &[u8], entry: &QueueEntry) {
        for _ in 0..MAX_ATTEMPTS {
            if self.try_to_leave(name, entry).await == Ok(true) {
                return;
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Deletes a key, unless it may be a lock that another request with the same lease has got.
    /// Returns whether there is nothing left to do.
    async fn try_to_leave(&self, name: &[u8], entry: &QueueEntry) -> Result<bool, Error> {
        let client = &self.0.client;
        // Each request writes the key. So no other one relies on it if it has not changed since.
        let mut unused = client.txn().when(Compare::modified(&entry.key, entry.revision));
        if !entry.is_new {
            // An earlier request may have got the lock, but not as long as another key is before
            // this one.
            match client.place_in_queue(name, entry).await? {
                Place::Behind { key, created, .. } => {
                    unused = unused.when(was_created(&key, created))
                }
                Place::First { .. } | Place::Nowhere => return Ok(true),
            }
        }
        let left = unused.then(Action::delete(&entry.key)).commit().await?;
        Ok(entry.is_new || left.has_matched)
    }

    /// Deletes a key that leads. A deletion that is executed late does not match a lock that was
    /// taken again. Returns none if the key does not exist, or was created at another revision.
    async fn release(&self, key: &[u8], created: Option<u64>) -> Result<Option<u64>, Error> {
        let client = &self.0.client;
        loop {
            let found = client.get(key).await?.found;
            let Some(item) = found.filter(|item| created.is_none_or(|at| at == item.created))
            else {
                return Ok(None);
            };
            let unchanged = client.txn().when(Compare::modified(key, item.modified));
            let released = unchanged.then(Action::delete(key)).commit().await?;
            if released.has_matched {
                return Ok(Some(released.at.revision));
            }
        }
    }

    async fn await_turn(&self, name: &Bytes, entry: &QueueEntry) -> Result<u64, Status> {
        let mut group = Group::Arriving;
        loop {
            let readers = self.0.queues.of(name, std::mem::replace(&mut group, Group::Woken));
            let turn = readers.lock().await;
            let place = errors::patiently(|| self.0.client.place_in_queue(name, entry)).await;
            drop(turn);
            match place.map_err(|error| errors::of(&error))? {
                Place::First { created } => return Ok(created),
                Place::Behind { key, revision, .. } => {
                    self.await_change(&KeyRange::single(&key), revision).await?;
                }
                Place::Nowhere => return Err(Status::unknown("mutex: session is expired")),
            }
        }
    }

    /// Waits until one of these keys changes after a revision, or is deleted. May return earlier.
    async fn await_change(&self, keys: &KeyRange, revision: u64) -> Result<(), Status> {
        let feed = self.0.feeds.of(keys, revision).await.map_err(|error| errors::of(&error))?;
        let inbox = Arc::default();
        let mut subscription = feed.subscribe(keys.clone(), revision + 1, &inbox, 0);
        loop {
            inbox.take().await;
            match subscription.changes() {
                Ok(found) if found.changes.is_empty() => subscription.advance(found.through),
                Ok(_) | Err(Missing::Old) => return Ok(()),
                Err(Missing::Forbidden) => return Err(errors::permission_denied()),
            }
        }
    }

    /// The current leader of an election: the key under its name that was created first.
    async fn leader_of(&self, name: &[u8]) -> Result<(u64, Option<Item>), Error> {
        let first = Range { limit: 1, ..queue(name) };
        let mut revision = 0;
        // Other keys may have the same beginning.
        for range in [first, queue(name)] {
            let found = self.0.client.execute(KvOperation::Do(Action::Range(range))).await?;
            let (at, KvOutcome::Range { items, .. }) = found else { return Err(Error::Unreadable) };
            let is_empty = items.is_empty();
            let leader = items.into_iter().find(|item| is_in_queue(name, item));
            if leader.is_some() || is_empty {
                return Ok((at.revision, leader));
            }
            revision = at.revision;
        }
        Ok((revision, None))
    }

    /// Executes an action if this is still the key of the leader. Returns the revision.
    async fn as_leader(
        &self,
        leader: Option<el::LeaderKey>,
        action: Action,
    ) -> Result<u64, Status> {
        let leader = leader.ok_or_else(no_leader_key)?;
        let created = was_created(&leader.key, revision_of(&leader));
        let commit = || self.0.client.txn().when(created.clone()).then(action.clone()).commit();
        let done = errors::patiently(commit).await.map_err(|error| errors::of(&error))?;
        if done.has_matched { Ok(done.at.revision) } else { Err(not_leader()) }
    }
}

#[tonic::async_trait]
impl Lock for Gateway {
    async fn lock(
        &self,
        request: Request<lock::LockRequest>,
    ) -> Result<Response<lock::LockResponse>, Status> {
        let effect = Effect::of(&request);
        let lock::LockRequest { name, lease } = request.into_inner();
        let lease = self.lease_or_new(lease).await?;
        let (key, created) = self.lead(name, lease, Bytes::new(), effect).await?;
        // A read at this revision shows what the previous holder has written.
        let revision = self.0.revisions.latest().await.unwrap_or(created);
        Ok(Response::new(lock::LockResponse { header: self.header(revision), key: key.into() }))
    }

    async fn unlock(
        &self,
        request: Request<lock::UnlockRequest>,
    ) -> Result<Response<lock::UnlockResponse>, Status> {
        let released = errors::patiently(|| self.release(&request.get_ref().key, None))
            .await
            .map_err(|error| without_code(errors::of(&error)))?;
        let revision = released.unwrap_or_else(|| self.highest_revision());
        Ok(Response::new(lock::UnlockResponse { header: self.header(revision) }))
    }
}

#[tonic::async_trait]
impl Election for Gateway {
    type ObserveStream = AnswerStream<el::LeaderResponse>;

    async fn campaign(
        &self,
        request: Request<el::CampaignRequest>,
    ) -> Result<Response<el::CampaignResponse>, Status> {
        let effect = Effect::of(&request);
        let el::CampaignRequest { name, lease, value } = request.into_inner();
        let lease = self.lease_or_new(lease).await?;
        let (key, rev) = self.lead(name.clone(), lease, value, effect).await?;
        let leader = Some(el::LeaderKey { name, key: key.into(), rev: signed(rev), lease });
        let header = self.header(self.highest_revision().max(rev));
        Ok(Response::new(el::CampaignResponse { header, leader }))
    }

    async fn proclaim(
        &self,
        request: Request<el::ProclaimRequest>,
    ) -> Result<Response<el::ProclaimResponse>, Status> {
        let el::ProclaimRequest { leader, value } = request.into_inner();
        let key = leader.as_ref().map(|leader| leader.key[..].into()).unwrap_or_default();
        let value = Some(value[..].into());
        let put = Action::Put(Put { key, value, lease: None, returns_previous: false });
        let revision = self.as_leader(leader, put).await?;
        Ok(Response::new(el::ProclaimResponse { header: self.header(revision) }))
    }

    async fn leader(
        &self,
        request: Request<el::LeaderRequest>,
    ) -> Result<Response<el::LeaderResponse>, Status> {
        let found = errors::patiently(|| self.leader_of(&request.get_ref().name)).await;
        let (revision, leader) = found.map_err(|error| errors::of(&error))?;
        let leader = leader.ok_or_else(|| Status::unknown("election: no leader"))?;
        let header = self.header(revision);
        let kv = Some(key_value(leader));
        Ok(Response::new(el::LeaderResponse { header, kv }))
    }

    /// Sends the leader, and again after each change of it.
    async fn observe(
        &self,
        request: Request<el::LeaderRequest>,
    ) -> Result<Response<Self::ObserveStream>, Status> {
        let (answers, receiver) = mpsc::channel(MAX_LEADERS);
        let gateway = self.clone();
        let name = request.into_inner().name;
        tokio::spawn(async move {
            if let Err(status) = gateway.send_leaders(&name, &answers).await {
                // An error means that the client does not wait any more.
                let _ = answers.send(Err(status)).await;
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }

    async fn resign(
        &self,
        request: Request<el::ResignRequest>,
    ) -> Result<Response<el::ResignResponse>, Status> {
        let leader = request.into_inner().leader.ok_or_else(no_leader_key)?;
        let released = errors::patiently(|| self.release(&leader.key, Some(revision_of(&leader))))
            .await
            .map_err(|error| errors::of(&error))?;
        let revision = released.unwrap_or_else(|| self.highest_revision());
        Ok(Response::new(el::ResignResponse { header: self.header(revision) }))
    }
}

impl Gateway {
    async fn send_leaders(
        &self,
        name: &[u8],
        answers: &mpsc::Sender<Result<el::LeaderResponse, Status>>,
    ) -> Result<(), Status> {
        let mut known = None;
        while !answers.is_closed() {
            let (revision, leader) = match errors::patiently(|| self.leader_of(name)).await {
                Err(error @ Error::Service(_)) => return Err(errors::of(&error)),
                Err(_) => {
                    tokio::time::sleep(PAUSE).await;
                    continue;
                }
                Ok(found) => found,
            };
            if let Some(leader) = leader.filter(|leader| known != Some(leader.modified)) {
                known = Some(leader.modified);
                let header = self.header(revision);
                let kv = Some(key_value(leader));
                if answers.send(Ok(el::LeaderResponse { header, kv })).await.is_err() {
                    return Ok(());
                }
            }
            let keys = KeyRange::prefix([name, b"/"].concat());
            tokio::select! {
                changed = self.await_change(&keys, revision) => changed?,
                () = answers.closed() => return Ok(()),
            }
        }
        Ok(())
    }
}
