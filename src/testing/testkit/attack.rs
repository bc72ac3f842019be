//! What a test has done to a replica, and whether the application has met its attacks.

use quorate_byzantine::{Behaviour, BehaviourKind};
use quorate_core::sync::{Mutex, ignore_poison};
use quorate_core::types::{Digest, Epoch, View};
use quorate_kv::KvOperation;
use quorate_message::{Batch, BatchItem, Command, Reply, Request, ToClient};
use quorate_state::{NumberStatus, State, clients};
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, MutexGuard};

/// The time during which one replica has one behaviour. It may span several restarts.
pub struct Attack {
    /// `None` for a behaviour that is not built in.
    pub(crate) kind: Option<BehaviourKind>,
    pub(crate) create: CreateBehaviour,
    /// The deviations that the application has met.
    met: AtomicU64,
}

pub(crate) type CreateBehaviour = Arc<dyn Fn() -> Box<dyn Behaviour> + Send + Sync>;

impl Attack {
    pub(crate) fn new(kind: Option<BehaviourKind>, create: CreateBehaviour) -> Arc<Attack> {
        Arc::new(Attack { kind, create, met: AtomicU64::new(0) })
    }

    /// An attack with a built-in behaviour.
    pub fn of(kind: BehaviourKind) -> Arc<Attack> {
        Attack::new(Some(kind), Arc::new(kind.create))
    }

    pub(crate) fn add_met(&self, deviations: u64) {
        self.met.fetch_add(deviations, Ordering::Relaxed);
    }

    pub(crate) fn met(&self) -> u64 {
        self.met.load(Ordering::Relaxed)
    }
}

/// The faults of one replica. The test changes them, and the replica's threads obey them.
#[derive(Default)]
pub struct Faults {
    current: Mutex<CurrentFaults>,
    changed: Condvar,
}

#[derive(Default)]
pub(crate) struct CurrentFaults {
    pub(crate) attack: Option<Arc<Attack>>,
    /// The attack waits while this is above zero.
    pub(crate) suspensions: usize,
    /// The view for which the replica is to call in its next step.
    pub(crate) complaint: Option<(Epoch, View)>,
    /// Whether there may be gateways, which ask for the revision without any application.
    pub(crate) has_gateways: bool,
    pub(crate) was_corrupt: bool,
    pub(crate) was_wiped: bool,
    pub(crate) is_paused: bool,
    pub(crate) is_killed: bool,
}

impl Faults {
    /// Prepares the faults of a replica that is a process of its own. `has_lied` says whether an
    /// earlier process of that replica was byzantine.
    pub fn of_process(has_lied: bool) -> Arc<Faults> {
        let current =
            CurrentFaults { has_gateways: true, was_corrupt: has_lied, ..Default::default() };
        Arc::new(Faults { current: Mutex::new(current), changed: Condvar::new() })
    }

    /// Begins an attack in place of the current one, or makes the replica honest again.
    pub fn set_attack(&self, attack: Option<Arc<Attack>>) {
        self.change(|faults| {
            faults.was_corrupt |= attack.is_some();
            faults.attack = attack;
        });
    }

    pub(crate) fn change(&self, change: impl FnOnce(&mut CurrentFaults)) {
        change(&mut self.current.lock());
        self.changed.notify_all();
    }

    pub(crate) fn current(&self) -> MutexGuard<'_, CurrentFaults> {
        self.current.lock()
    }

    /// Blocks a thread of the replica for as long as that is paused, and ends it if it is killed.
    pub(crate) fn obey(&self) -> MutexGuard<'_, CurrentFaults> {
        let is_frozen = |faults: &mut CurrentFaults| faults.is_paused && !faults.is_killed;
        let faults = ignore_poison(self.changed.wait_while(self.current.lock(), is_frozen));
        if faults.is_killed {
            // As in a crash, the replica gets no chance to finish its step or to sync its log.
            // Unlike a panic, this prints nothing.
            drop(faults);
            std::panic::resume_unwind(Box::new(()));
        }
        faults
    }
}

/// How many digests a replica remembers, to recognise the messages that concern the application.
const MAX_REMEMBERED: usize = 8_192;

/// Decides which of a replica's deviations the application has met.
///
/// A deviation counts if its message is about the application's operations or their batch, or if the
/// application is there both before and after it. One that comes earlier proves nothing: a primary
/// that equivocates over a test's set-up is replaced before the application has sent anything.
/// Neither does one that comes later.
#[derive(Default)]
pub(crate) struct Audience {
    has_gateways: bool,
    /// The digests of the application's latest operations, reads and batches.
    digests: VecDeque<Digest>,
    /// The application's latest request, until this replica has executed it.
    awaited: Option<Request>,
    /// The deviations since the application was last here, which will count if it comes back.
    /// `None` before its first request, and after an administrator's command.
    since_last_visit: Option<u64>,
    met: u64,
}

impl Audience {
    pub(crate) fn new(has_gateways: bool) -> Audience {
        Audience { has_gateways, ..Audience::default() }
    }

    /// Administrators send commands, and a health check asks for the list of clients or the size
    /// without any application. Everything else counts as the application's.
    pub(crate) fn is_of_application(&self, operation: &[u8]) -> bool {
        let is_check = match KvOperation::from_bytes(operation) {
            Ok(KvOperation::Revision) => self.has_gateways,
            Ok(KvOperation::Size | KvOperation::CheckRead(_)) => true,
            _ => false,
        };
        !(is_check || Command::is_one(operation) || clients::decode_query(operation).is_some())
    }

    pub(crate) fn has_sent(&self, request: &Request) -> bool {
        request.operations.iter().any(|operation| self.is_of_application(operation))
    }

    /// Returns how many deviations the application has met since the last call.
    pub(crate) fn take_met(&mut self) -> u64 {
        std::mem::take(&mut self.met)
    }

    /// Follows the replica's execution. This must come before each input.
    pub(crate) fn on_state(&mut self, state: &State) {
        self.awaited.take_if(|request| !is_open(request, state));
    }

    pub(crate) fn on_request(&mut self, request: &Request, state: &State) {
        // A late copy of an executed request says nothing about who is there now.
        if !is_open(request, state) {
            return;
        }
        if self.has_sent(request) {
            for (operation, digest) in request.operations.iter().zip(request.digests()) {
                if self.is_of_application(operation) {
                    self.remember(digest);
                }
            }
            self.awaited = Some(request.clone());
            self.on_visit();
        } else if self.awaited.is_none()
            && request.operations.iter().any(|bytes| Command::is_one(bytes))
        {
            self.since_last_visit = None;
        }
    }

    pub(crate) fn on_batch(&mut self, batch: &Batch, state: &State) {
        for item in batch.items() {
            if let BatchItem::Request(request) = item {
                self.on_request(&request.body, state);
            }
        }
        self.remember_batch(batch);
    }

    /// A primary may also propose a request that it has received before its attack began.
    pub(crate) fn remember_batch(&mut self, batch: &Batch) {
        let is_sent = |item: &BatchItem| matches!(item, BatchItem::Request(request) if self.has_sent(&request.body));
        if batch.items().iter().any(is_sent) {
            self.remember(batch.digest());
        }
    }

    pub(crate) fn on_read(&mut self, query: &[u8]) {
        if self.is_of_application(query) {
            self.remember(Digest::of(query));
            self.on_visit();
        }
    }

    /// Notes what a correct replica would tell a client, and whether this one has deviated from it.
    pub(crate) fn on_answer(&mut self, answer: &ToClient, is_deviation: bool) {
        let is_for_application = match answer {
            ToClient::Reply(Reply { operation, .. })
            | ToClient::Tentative(Reply { operation, .. }, _)
            | ToClient::ReadAnswer { operation, .. } => self.knows(*operation),
            // A gateway follows the store by itself, but it passes the changes on.
            ToClient::Page(page) => !page.events.is_empty(),
            ToClient::Receipt(..) | ToClient::Ledger(..) => true,
            // The other messages only help a client to reach the replicas.
            _ if is_deviation => return self.on_deviation(None),
            _ => false,
        };
        if is_for_application {
            self.met += u64::from(is_deviation);
            self.on_visit();
        }
    }

    /// Notes a deviation that is not an answer to a client. If it has changed a proposal or a vote,
    /// `batch` is the one that a correct replica would have named.
    pub(crate) fn on_deviation(&mut self, batch: Option<Digest>) {
        if self.awaited.is_some() || batch.is_some_and(|digest| self.knows(digest)) {
            self.met += 1;
        } else if let Some(deviations) = &mut self.since_last_visit {
            *deviations += 1;
        }
    }

    fn on_visit(&mut self) {
        self.met += self.since_last_visit.replace(0).unwrap_or(0);
    }

    fn knows(&self, digest: Digest) -> bool {
        self.digests.iter().rev().any(|known| *known == digest)
    }

    fn remember(&mut self, digest: Digest) {
        if self.digests.len() == MAX_REMEMBERED {
            self.digests.pop_front();
        }
        self.digests.push_back(digest);
    }
}

fn is_open(request: &Request, state: &State) -> bool {
    let status = |number| state.status(request.client, request.session, number);
    request.last().is_some_and(|last| status(last) == NumberStatus::Open)
}
