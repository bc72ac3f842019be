//! What a test has done to a replica, and whether the application has met its attacks.

use quorate_byzantine::{Behaviour, BehaviourKind};
use quorate_core::sync::{Mutex, ignore_poison};
use quorate_core::types::{ClientId, RequestNumber, Seq};
use quorate_core::wire::Blob;
use quorate_kv::KvOperation;
use quorate_message::{Command, ToClient};
use quorate_state::clients;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, MutexGuard};

/// The time during which one replica has one behaviour. It may span several restarts.
pub struct Attack {
    /// `None` for a behaviour that is not built in.
    pub(crate) kind: Option<BehaviourKind>,
    pub(crate) create: CreateBehaviour,
    deviations: AtomicU64,
    /// The deviations that happened while the replica was serving the application.
    met: AtomicU64,
}

pub(crate) type CreateBehaviour = Arc<dyn Fn() -> Box<dyn Behaviour> + Send + Sync>;

impl Attack {
    pub(crate) fn new(kind: Option<BehaviourKind>, create: CreateBehaviour) -> Arc<Attack> {
        Arc::new(Attack { kind, create, deviations: AtomicU64::new(0), met: AtomicU64::new(0) })
    }

    /// An attack with a built-in behaviour.
    pub fn of(kind: BehaviourKind) -> Arc<Attack> {
        Attack::new(Some(kind), Arc::new(kind.create))
    }

    pub(crate) fn count(&self, is_met: bool) {
        self.deviations.fetch_add(1, Ordering::Relaxed);
        self.met.fetch_add(is_met.into(), Ordering::Relaxed);
    }

    pub(crate) fn has_deviated(&self) -> bool {
        self.deviations.load(Ordering::Relaxed) > 0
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
    /// How many [`Suspension`]s exist.
    pub(crate) suspensions: usize,
    pub(crate) was_corrupt: bool,
    pub(crate) was_wiped: bool,
    pub(crate) is_paused: bool,
    pub(crate) is_killed: bool,
}

impl Faults {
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

/// Makes all attacks wait for as long as it exists. The testkit's own actions could use them up.
pub(crate) struct Suspension(Vec<Arc<Faults>>);

impl Suspension {
    pub(crate) fn of(all: &[Arc<Faults>]) -> Suspension {
        for faults in all {
            faults.change(|faults| faults.suspensions += 1);
        }
        Suspension(all.to_vec())
    }
}

impl Drop for Suspension {
    fn drop(&mut self) {
        for faults in &self.0 {
            faults.change(|faults| faults.suspensions -= 1);
        }
    }
}

/// Whether a replica is serving the application, as far as the requests that it sees can tell.
///
/// A deviation at any other time proves nothing about the application. For example, a primary that
/// equivocates over a test's set-up is replaced before the application has sent anything.
#[derive(Default)]
pub(crate) struct Audience {
    /// The first batch that can hold the application's latest request, while it is being served.
    serving_from: Option<Seq>,
    /// The unanswered reads that are only checks.
    checks: BTreeSet<(ClientId, RequestNumber)>,
}

impl Audience {
    pub(crate) fn is_application(&self) -> bool {
        self.serving_from.is_some()
    }

    /// Notes a request that is to be ordered, at a replica that has executed this far.
    pub(crate) fn on_request(&mut self, operations: &[Blob], executed: Seq) {
        if operations.iter().any(|operation| is_of_application(operation)) {
            self.serving_from = Some(executed.next());
        } else {
            // Until the application's request is executed, it may share a batch with this one.
            self.serving_from.take_if(|first| *first <= executed);
        }
    }

    pub(crate) fn on_read(&mut self, read: (ClientId, RequestNumber), query: &[u8], executed: Seq) {
        if is_of_application(query) {
            self.serving_from.get_or_insert(executed);
        } else {
            self.checks.insert(read);
        }
    }

    /// Whether a correct message to a client is meant for the application.
    pub(crate) fn on_answer(&mut self, client: ClientId, answer: &ToClient) -> bool {
        match answer {
            ToClient::ReadAnswer { number, .. } if self.checks.remove(&(client, *number)) => false,
            // A gateway follows the store by itself, but it passes the changes on.
            ToClient::Page(page) => !page.events.is_empty(),
            _ => self.is_application(),
        }
    }
}

/// Administrators send commands, and a gateway or a health check asks for the list of clients, the
/// revision or the size without any application. Everything else counts as the application's.
pub(crate) fn is_of_application(operation: &[u8]) -> bool {
    let is_check = matches!(
        KvOperation::from_bytes(operation),
        Ok(KvOperation::Revision | KvOperation::Size | KvOperation::CheckRead(_))
    );
    !(is_check || Command::is_one(operation) || clients::decode_query(operation).is_some())
}
