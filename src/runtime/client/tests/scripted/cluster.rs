//! Plays the cluster below a scripted client.

use super::faults::{Fate, Fault, Plan, can_refuse_read};
use super::script::{self, Answer, Asked, Script};
use super::store::{Store, answer_outside_store};
use crate::{DisconnectedReplicas, Error};
use quorate_core::wire::Blob;
use quorate_kv::{Action, KvOperation, KvResult, LeaseOperation, WatchQuery};
use std::cell::{Ref, RefCell, RefMut};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::task::{JoinSet, LocalSet, spawn_local};
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// The timeout of the scripted client.
pub const TIMEOUT: Duration = Duration::from_secs(10);

const ONE_WAY: Duration = Duration::from_millis(2);

/// Some calls poll the cluster, so only this many requests show that the client is still busy.
const MAX_REQUESTS: usize = 40;

/// Runs a test with a paused clock.
pub fn block_on<T>(test: impl Future<Output = T>) -> T {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_time().start_paused(true).build().expect("a runtime");
    LocalSet::new().block_on(&runtime, test)
}

/// An operation of the client that the store has executed.
#[derive(Debug)]
pub struct Execution {
    pub operation: KvOperation,
    /// The revision of the store before it.
    pub before: u64,
    pub result: KvResult,
    /// Whether the client gets the result.
    pub is_reported: bool,
}

/// What the cluster has seen since [`Cluster::begin`].
#[derive(Default, Debug)]
pub struct Record {
    pub story: Vec<String>,
    /// The requests that have reached the cluster.
    pub requests: usize,
    /// The operations that the client wanted to have ordered, and when it sent them.
    pub sent: Vec<(Instant, KvOperation)>,
    pub executed: Vec<Execution>,
    /// The errors that the faults so far justify.
    pub failures: Vec<Error>,
    /// The refusals that the store itself has given.
    pub refusals: Vec<Error>,
    /// The client's operations that have changed anything.
    pub effects: Vec<KvOperation>,
    /// Whether the client has got the result of an operation that it had ordered.
    pub has_ordered: bool,
    /// Whether an operation has taken effect, although the client never got its result.
    pub has_unreported_write: bool,
    pub has_compacted: bool,
    pub was_suspended: bool,
    /// What the other client has done.
    pub writes: Vec<KvOperation>,
    /// When each outage began, and when it ended.
    pub outages: Vec<(Instant, Instant)>,
}

type Observer = Box<dyn Fn(&Store)>;

struct State {
    store: Store,
    plan: Plan,
    record: Record,
    failures: VecDeque<(Error, Fate)>,
    fate_in_outage: Fate,
    refuses_stream: bool,
    late: Vec<KvOperation>,
    /// The time until which the cluster is known to be busy. `heal` waits beyond this time.
    busy_until: Instant,
    revision: watch::Sender<u64>,
    has_quorum: watch::Sender<bool>,
    hangs_up: Rc<Notify>,
    observers: Vec<Observer>,
}

/// A handle of the cluster.
#[derive(Clone)]
pub struct Cluster(Rc<RefCell<State>>);

impl Cluster {
    /// Serves a client until that is closed or dropped. `has_quorum` learns of the outages.
    pub fn start(mut script: Script, has_quorum: watch::Sender<bool>) -> Cluster {
        let store = Store::default();
        let cluster = Cluster(Rc::new(RefCell::new(State {
            revision: watch::Sender::new(store.revision()),
            store,
            plan: Plan::default(),
            record: Record::default(),
            failures: VecDeque::new(),
            fate_in_outage: Fate::Lost,
            refuses_stream: false,
            late: Vec::new(),
            busy_until: Instant::now(),
            has_quorum,
            hangs_up: Rc::default(),
            observers: Vec::new(),
        })));
        let serving = cluster.clone();
        spawn_local(async move {
            let mut requests = JoinSet::new();
            while let Some((asked, answer)) = script.next().await {
                requests.spawn_local(serving.clone().serve(asked, answer));
            }
        });
        cluster
    }

    /// Begins a new record, and counts the plan's requests from here.
    pub fn begin(&self, plan: &Plan) {
        let mut state = self.0.borrow_mut();
        state.plan = plan.clone();
        state.busy_until = Instant::now();
        state.record = Record::default();
        if plan.begins_in_outage {
            state.begin_outage(3 * TIMEOUT, Fate::Late);
        }
    }

    pub fn store(&self) -> RefMut<'_, Store> {
        RefMut::map(self.0.borrow_mut(), |state| &mut state.store)
    }

    pub fn record(&self) -> Ref<'_, Record> {
        Ref::map(self.0.borrow(), |state| &state.record)
    }

    pub fn take_record(&self) -> Record {
        std::mem::take(&mut self.0.borrow_mut().record)
    }

    /// Adds a step of the test to the story. The client may react to it.
    pub fn note(&self, step: &str) {
        let mut state = self.0.borrow_mut();
        state.tell(step.to_owned());
        state.stay_busy(Duration::ZERO);
    }

    pub fn write_for_other(&self, write: KvOperation) {
        let mut state = self.0.borrow_mut();
        state.write_for_other(write);
        state.stay_busy(Duration::ZERO);
    }

    /// Calls `observer` whenever a request arrives, or the store changes.
    pub fn observe(&self, observer: impl Fn(&Store) + 'static) {
        self.0.borrow_mut().observers.push(Box::new(observer));
    }

    /// Ends each new lease at the earliest moment that the protocol allows. Without this, the
    /// store's clock stands still, so that the results of two runs can be compared.
    pub fn let_leases_expire(&self) {
        self.store().follow_clock();
        let cluster = self.clone();
        spawn_local(async move {
            loop {
                let pause = cluster.store().until_next_expiry().unwrap_or(Duration::MAX);
                sleep(pause.min(Duration::from_secs(1))).await;
                cluster.0.borrow_mut().after_change();
            }
        });
    }

    /// Waits until the plan wants the caller to give up.
    pub async fn hang_up(&self) {
        let hangs_up = Rc::clone(&self.0.borrow().hangs_up);
        hangs_up.notified().await;
    }

    /// Lets everything happen that is still planned or on its way, and returns once the client has
    /// been `quiet` for so long.
    pub async fn heal(&self, quiet: Duration) {
        loop {
            let end = self.0.borrow().busy_until + quiet;
            if Instant::now() < end {
                sleep_until(end).await;
                continue;
            }
            let mut state = self.0.borrow_mut();
            if !state.plan.writes.is_empty() {
                let (_, write) = state.plan.writes.remove(0);
                state.write_for_other(write);
            } else if let Some(operation) = state.late.pop() {
                state.tell(format!("late: {operation:?}"));
                state.order(&operation, false);
            } else {
                return;
            }
            state.stay_busy(Duration::ZERO);
        }
    }

    async fn serve(self, asked: Asked, answer: Answer) {
        let mut has_quorum = self.0.borrow().has_quorum.subscribe();
        match &asked {
            Asked::Events(query) => {
                let mut revision = self.0.borrow().revision.subscribe();
                let _ = revision.wait_for(|revision| *revision > query.after).await;
                let _ = has_quorum.wait_for(|has_quorum| *has_quorum).await;
                if !self.0.borrow().plan.has_streams {
                    return answer(Ok(Blob::default()));
                }
            }
            Asked::Order(bytes) => {
                let sent = KvOperation::from_bytes(bytes).ok().map(|sent| (Instant::now(), sent));
                self.0.borrow_mut().record.sent.extend(sent);
            }
            Asked::Read(_) => {}
        }

        sleep(ONE_WAY).await;
        let delays = self.0.borrow_mut().begin_request(&asked);
        sleep(delays.request).await;
        let patience = TIMEOUT - delays.request;
        let is_in_time =
            timeout(patience, has_quorum.wait_for(|has_quorum| *has_quorum)).await.is_ok();
        let result = self.0.borrow_mut().respond(&asked, is_in_time);
        if !delays.answer.is_zero() || !delays.suspension.is_zero() {
            self.0.borrow_mut().overtake_answer(&delays);
        }
        sleep(ONE_WAY + delays.answer).await;
        answer(result);
    }
}

/// How long the faults hold up one request.
#[derive(Default)]
struct Delays {
    request: Duration,
    answer: Duration,
    suspension: Duration,
}

impl State {
    fn tell(&mut self, line: String) {
        self.record.story.push(format!("{}: {line}", script::elapsed()));
    }

    fn stay_busy(&mut self, duration: Duration) {
        self.busy_until = self.busy_until.max(Instant::now() + duration);
    }

    fn after_change(&mut self) {
        self.store.expire_leases();
        let latest = self.store.revision();
        self.revision.send_if_modified(|known| std::mem::replace(known, latest) != latest);
        for observer in &self.observers {
            observer(&self.store);
        }
    }

    fn begin_outage(&mut self, duration: Duration, fate: Fate) {
        if !self.has_quorum.send_replace(false) {
            return;
        }
        let end = Instant::now() + duration;
        self.tell(format!("an outage of {duration:?}"));
        self.record.outages.push((Instant::now(), end));
        self.fate_in_outage = fate;
        self.stay_busy(duration);
        let has_quorum = self.has_quorum.clone();
        spawn_local(async move {
            sleep_until(end).await;
            has_quorum.send_replace(true);
        });
    }

    /// Carries out what is planned before the next request.
    fn begin_request(&mut self, asked: &Asked) -> Delays {
        let number = self.record.requests;
        self.record.requests += 1;
        let is_renewal = matches!(asked, Asked::Order(bytes) if matches!(
            KvOperation::from_bytes(bytes),
            Ok(KvOperation::Lease(LeaseOperation::KeepAlive(_)))
        ));
        if number < MAX_REQUESTS && !is_renewal {
            self.stay_busy(Duration::ZERO);
        }
        self.after_change();

        while self.plan.writes.first().is_some_and(|(position, _)| *position <= number) {
            let (_, write) = self.plan.writes.remove(0);
            self.write_for_other(write);
        }
        let mut delays = Delays::default();
        let due = Vec::from_iter(self.plan.faults.extract_if(.., |(at, _)| *at == number));
        for (_, fault) in due {
            match fault {
                Fault::Fails(error, fate, count) => {
                    self.failures.extend(vec![(error, fate); count])
                }
                Fault::Outage(duration, fate) => self.begin_outage(duration, fate),
                Fault::HangsUp => self.hangs_up.notify_one(),
                Fault::Compacts => {
                    self.write_for_other(KvOperation::Do(Action::put("unrelated", "")));
                    self.write_for_other(KvOperation::Compact(self.store.revision()));
                    self.record.has_compacted = true;
                }
                Fault::DelaysRequest(duration) => delays.request = duration,
                Fault::DelaysAnswer(duration) => delays.answer = duration,
                Fault::RefusesStream => self.refuses_stream = true,
                Fault::Suspends(duration) => delays.suspension = duration,
            }
            self.stay_busy(delays.request + delays.answer);
        }
        delays
    }

    /// The store moves on while an answer is on its way.
    fn overtake_answer(&mut self, delays: &Delays) {
        self.tell(format!(
            "the answer takes {:?}, and the machine sleeps for {:?}",
            delays.answer, delays.suspension
        ));
        self.record.was_suspended |= !delays.suspension.is_zero();
        script::suspend(delays.suspension);
        self.stay_busy(delays.answer);
        self.after_change();
        if !self.plan.writes.is_empty() {
            let (_, write) = self.plan.writes.remove(0);
            self.write_for_other(write);
        }
    }

    fn write_for_other(&mut self, write: KvOperation) {
        self.tell(format!("another client: {write:?}"));
        self.store.execute_for_other(&write);
        self.record.writes.push(write);
        self.after_change();
    }

    fn respond(&mut self, asked: &Asked, is_in_time: bool) -> Result<Blob, Error> {
        let bytes = match asked {
            Asked::Order(bytes) | Asked::Read(bytes) => bytes,
            Asked::Events(query) => return Ok(self.stream(query)),
        };
        let is_ordered = matches!(asked, Asked::Order(_));
        let outside_store = answer_outside_store(bytes);
        let operation = KvOperation::from_bytes(bytes).ok().filter(|_| outside_store.is_none());

        let missing = DisconnectedReplicas::default();
        let failure = match is_in_time {
            true => self.next_failure(operation.as_ref()),
            false => Some((Error::Unknown { declined: None, missing }, self.fate_in_outage)),
        };
        if let Some((error, fate)) = failure {
            let error = if is_ordered { error } else { error.of_read() };
            self.tell(format!("{operation:?} fails with {error:?}, {fate:?}"));
            let may_write = operation.as_ref().is_none_or(KvOperation::may_write);
            self.record.failures.push(if may_write {
                error.clone()
            } else {
                error.clone().of_read()
            });
            self.stay_busy(Duration::ZERO);
            match (operation.filter(|_| is_ordered), fate) {
                (Some(operation), Fate::Executed) => drop(self.order(&operation, false)),
                (Some(operation), Fate::Late) => self.late.push(operation),
                _ => {}
            }
            // A refusal is a result, which the client has to decode like any other.
            let Error::Refused(refusal) = error else { return Err(error) };
            return Ok(KvResult::Refused(refusal).to_bytes().into());
        }

        self.record.has_ordered |= is_ordered;
        let Some(operation) = operation else {
            self.tell("the replicas answer a query of their own".to_owned());
            return Ok(outside_store.expect("the client sends only what the cluster understands"));
        };
        let result =
            if is_ordered { self.order(&operation, true) } else { self.store.read(&operation) };
        let refusal = if let KvResult::Refused(refusal) = &result { Some(refusal) } else { None };
        self.tell(format!("{operation:?} is answered, with the refusal {refusal:?}"));
        self.record.refusals.extend(refusal.cloned().map(Error::Refused));
        Ok(result.to_bytes().into())
    }

    /// A stream reports no errors. If a failure is planned, we refuse the stream, and the watch
    /// then meets the failure in its ordered query.
    fn stream(&mut self, query: &WatchQuery) -> Blob {
        if std::mem::take(&mut self.refuses_stream) || !self.failures.is_empty() {
            self.tell(format!("the stream of {query:?} is refused"));
            return Blob::default();
        }
        self.tell(format!("{query:?} is streamed"));
        self.store.order(&KvOperation::Watch(query.clone())).to_bytes().into()
    }

    /// `operation` is none if it doesn't reach the store, which therefore cannot refuse it.
    fn next_failure(&mut self, operation: Option<&KvOperation>) -> Option<(Error, Fate)> {
        self.failures.pop_front().filter(|(error, _)| match (error, operation) {
            (Error::Refused(refusal), Some(operation)) => {
                !operation.is_read() || can_refuse_read(refusal)
            }
            (Error::Refused(_), None) => false,
            _ => true,
        })
    }

    fn order(&mut self, operation: &KvOperation, is_reported: bool) -> KvResult {
        self.after_change();
        let before = self.store.revision();
        let content = (!operation.is_read()).then(|| self.store.content());
        let result = self.store.order(operation);
        if content.is_some_and(|content| content != self.store.content()) {
            self.record.effects.push(operation.clone());
            self.record.has_unreported_write |= !is_reported;
        }
        let operation = operation.clone();
        self.record.executed.push(Execution {
            operation,
            before,
            result: result.clone(),
            is_reported,
        });
        self.after_change();
        result
    }
}
