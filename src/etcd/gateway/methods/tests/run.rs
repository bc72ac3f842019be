//! Runs one call on a new gateway with a paused clock, and plays the cluster below it.

use super::caller;
use super::faults::{self, Fate, Fault, Plan, TIMEOUT, Told};
use super::requests::{Call, bytes};
use super::store::{Content, Store, answer_outside_store};
use crate::state_machine::Limits;
use crate::tasks::Driver;
use crate::{Gateway, GatewayOptions};
use quorate_client::internal::{Answer, Asked, Script};
use quorate_client::{DisconnectedReplicas, Error, KeyValueClient};
use quorate_core::crypto::SecretKey;
use quorate_core::name::Name;
use quorate_core::wire::Blob;
use quorate_kv::{Action, KvOperation, KvResult};
use quorate_message::{ActiveEpoch, ClientProfile, Genesis, Parameters};
use serde_json::{Value, json};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::mem::take;
use std::rc::Rc;
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::task::{LocalSet, spawn_local};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::Status;

const ROUND_TRIP: Duration = Duration::from_millis(2);

/// When the gateway has sent nothing for this long, it has done all that it will do. This is longer
/// than any of its timeouts.
const QUIET: Duration = Duration::from_secs(35);

/// Some calls poll the cluster, so only this many requests show that the gateway is still busy.
const MAX_REQUESTS: usize = 40;

static EPOCH: LazyLock<Arc<ActiveEpoch>> = LazyLock::new(|| {
    let keys = |seeds: std::ops::Range<u8>| {
        seeds.map(|seed| SecretKey::from_seed(&[seed; 32]).public()).collect()
    };
    let genesis = Genesis {
        name: b"test".to_vec().into(),
        replica_names: Name::sequence("replica", 4),
        client_profiles: ClientProfile::sequence(1),
        replicas: keys(0..4),
        identities: keys(4..8),
        admins: Default::default(),
        clients: keys(8..9),
        client_identities: keys(9..10),
        parameters: Parameters::default(),
        origin: None,
    };
    ActiveEpoch::first(genesis.checked().expect("a valid genesis"))
});

thread_local! {
    static STORE: Store = Store::new();
}

#[derive(Debug)]
pub(super) enum End {
    Answered,
    Failed(Status),
    HungUp,
    /// The caller was still waiting when all faults had healed, and gave up then.
    Open,
}

/// What the cluster has seen of a call.
#[derive(Default, Debug)]
pub(super) struct Record {
    pub(super) story: Vec<String>,
    /// The errors that the faults so far justify.
    pub(super) justified: Vec<Told>,
    /// The gateway's operations that have changed anything.
    pub(super) effects: Vec<KvOperation>,
    /// Whether the gateway has got the result of an operation that it had ordered.
    pub(super) has_ordered: bool,
    /// Whether an operation has taken effect, although the gateway never got its result.
    pub(super) has_unreported_write: bool,
    /// What the other client has done.
    pub(super) writes: Vec<KvOperation>,
    /// When each outage began, and when it ended.
    pub(super) outages: Vec<(Instant, Instant)>,
}

pub(super) struct Run {
    pub(super) answers: Vec<Value>,
    pub(super) end: End,
    pub(super) ended: Instant,
    /// The requests of the gateway, and the writes of the other client, before the call had ended.
    pub(super) requests: usize,
    pub(super) writes_before_end: usize,
    pub(super) record: Record,
    pub(super) store: Store,
    pub(super) content: Content,
}

struct Cluster {
    store: Store,
    has_large_results: bool,
    plan: Plan,
    requests: usize,
    failures: VecDeque<(Error, Fate)>,
    fate_in_outage: Fate,
    late: Vec<KvOperation>,
    /// Until when something is known to go on.
    busy_until: Instant,
    revision: watch::Sender<u64>,
    has_quorum: watch::Sender<bool>,
    hangs_up: Rc<Notify>,
    record: Record,
}

type Shared = Rc<RefCell<Cluster>>;

/// The content of the store after these writes, and without a call.
pub(super) fn content_after(writes: &[KvOperation]) -> Content {
    let mut store = STORE.with(Store::clone);
    for write in writes {
        store.execute_for_other(write);
    }
    store.content()
}

pub(super) fn run(call: &Call, plan: &Plan) -> Run {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_time().start_paused(true).build().expect("a runtime");
    LocalSet::new().block_on(&runtime, async {
        let (gateway, cluster) = start();
        if call.is_warm {
            warm_up(&gateway, call).await;
        }
        cluster.borrow_mut().begin(call, plan);
        if plan.begins_in_outage {
            begin_outage(&cluster, 3 * TIMEOUT, Fate::Late);
        }

        let hangs_up = Rc::clone(&cluster.borrow().hangs_up);
        let mut answers = Vec::new();
        let end = tokio::select! {
            biased;
            result = caller::call(&gateway, call, &mut answers) => {
                result.map_or_else(End::Failed, |()| End::Answered)
            }
            () = hangs_up.notified() => End::HungUp,
            () = heal(&cluster) => End::Open,
        };
        let ended = Instant::now();
        let requests = cluster.borrow().requests;
        let writes_before_end = cluster.borrow().record.writes.len();

        cluster.borrow_mut().record.story.push("the call has ended".to_owned());
        cluster.borrow_mut().stay_busy();
        heal(&cluster).await;
        let mut cluster = cluster.borrow_mut();
        let record = take(&mut cluster.record);
        let content = cluster.store.content();
        let store = cluster.store.clone();
        Run { answers, end, ended, requests, writes_before_end, record, store, content }
    })
}

fn start() -> (Gateway, Shared) {
    let (mut script, client) = Script::with_client(Arc::clone(&EPOCH), TIMEOUT);
    let client = KeyValueClient::new(client);
    let limits = Limits { timeout: TIMEOUT.into(), ..Limits::DEFAULT };
    let mut has_quorum = None;
    let driver = Driver::start(client.clone(), limits, |_, _, sender| {
        has_quorum = Some(sender);
        async {}
    });
    let options = GatewayOptions { has_consent: true, ..GatewayOptions::default() };
    let gateway = Gateway::with_driver(client, EPOCH.cluster(), options, driver);

    let store = STORE.with(Store::clone);
    let cluster = Rc::new(RefCell::new(Cluster {
        revision: watch::Sender::new(store.revision()),
        store,
        has_large_results: false,
        plan: Plan::default(),
        requests: 0,
        failures: VecDeque::new(),
        fate_in_outage: Fate::Lost,
        late: Vec::new(),
        busy_until: Instant::now(),
        has_quorum: has_quorum.expect("the driver has started"),
        hangs_up: Rc::default(),
        record: Record::default(),
    }));
    let serving = Rc::clone(&cluster);
    spawn_local(async move {
        while let Some((asked, answer)) = script.next().await {
            spawn_local(serve(Rc::clone(&serving), asked, answer));
        }
    });
    (gateway, cluster)
}

/// Lists the keys until the mirror has them.
async fn warm_up(gateway: &Gateway, like: &Call) {
    let request = json!({ "key": bytes("a/"), "range_end": bytes("c") });
    let list = Call { path: "/etcdserverpb.KV/Range", request, ..like.clone() };
    for _ in 0..3 {
        caller::call(gateway, &list, &mut Vec::new()).await.expect("there is no fault yet");
        sleep(Duration::from_millis(500)).await;
    }
}

/// Lets everything happen that is still planned or on its way, and waits for the gateway's reaction.
async fn heal(cluster: &Shared) {
    loop {
        let quiet = cluster.borrow().busy_until + QUIET;
        if Instant::now() < quiet {
            sleep_until(quiet).await;
            continue;
        }
        let mut cluster = cluster.borrow_mut();
        if !cluster.plan.writes.is_empty() {
            let (_, write) = cluster.plan.writes.remove(0);
            cluster.write_for_other(write);
        } else if let Some(operation) = cluster.late.pop() {
            cluster.record.story.push(format!("late: {operation:?}"));
            cluster.order_unreported(&operation);
        } else {
            return;
        }
        cluster.stay_busy();
    }
}

fn begin_outage(shared: &Shared, duration: Duration, fate: Fate) {
    let mut cluster = shared.borrow_mut();
    if !cluster.has_quorum.send_replace(false) {
        return;
    }
    let end = Instant::now() + duration;
    cluster.record.story.push(format!("an outage of {duration:?}"));
    cluster.record.outages.push((Instant::now(), end));
    cluster.fate_in_outage = fate;
    cluster.busy_until = end;
    let has_quorum = cluster.has_quorum.clone();
    spawn_local(async move {
        sleep_until(end).await;
        has_quorum.send_replace(true);
    });
}

async fn serve(cluster: Shared, asked: Asked, answer: Answer) {
    let mut has_quorum = cluster.borrow().has_quorum.subscribe();
    if let Asked::Change(after) = asked {
        let mut revision = cluster.borrow().revision.subscribe();
        let _ = revision.wait_for(|revision| *revision > after).await;
        let _ = has_quorum.wait_for(|has_quorum| *has_quorum).await;
        return answer(Ok(Blob::default()));
    }

    sleep(ROUND_TRIP).await;
    let outage = cluster.borrow_mut().begin_request();
    if let Some((duration, fate)) = outage {
        begin_outage(&cluster, duration, fate);
    }
    let is_in_time = timeout(TIMEOUT, has_quorum.wait_for(|has_quorum| *has_quorum)).await.is_ok();
    let result = cluster.borrow_mut().respond(&asked, is_in_time);
    sleep(ROUND_TRIP).await;
    answer(result);
}

impl Cluster {
    fn begin(&mut self, call: &Call, plan: &Plan) {
        self.has_large_results = call.has_large_results;
        self.plan = plan.clone();
        self.requests = 0;
        self.busy_until = Instant::now();
        self.record = Record::default();
    }

    fn stay_busy(&mut self) {
        self.busy_until = self.busy_until.max(Instant::now());
    }

    /// Carries out what is planned before the next request. Returns an outage that should begin.
    fn begin_request(&mut self) -> Option<(Duration, Fate)> {
        let number = self.requests;
        self.requests += 1;
        if number < MAX_REQUESTS {
            self.stay_busy();
        }

        while self.plan.writes.first().is_some_and(|(position, _)| *position <= number) {
            let (_, write) = self.plan.writes.remove(0);
            self.write_for_other(write);
        }
        let mut outage = None;
        let due = Vec::from_iter(self.plan.faults.extract_if(.., |(at, _)| *at == number));
        for (_, fault) in due {
            match fault {
                Fault::Fails(error, fate, count) => {
                    self.failures.extend(vec![(error, fate); count])
                }
                Fault::Outage(duration, fate) => outage = Some((duration, fate)),
                Fault::HangsUp => self.hangs_up.notify_one(),
                Fault::Compacts => {
                    self.write_for_other(KvOperation::Do(Action::put("unrelated", "")));
                    self.write_for_other(KvOperation::Compact(self.store.revision()));
                    self.record.justified.push(faults::COMPACTED);
                }
            }
        }
        outage
    }

    fn write_for_other(&mut self, write: KvOperation) {
        self.record.story.push(format!("another client: {write:?}"));
        self.store.execute_for_other(&write);
        self.revision.send_replace(self.store.revision());
        self.record.writes.push(write);
    }

    fn respond(&mut self, asked: &Asked, is_in_time: bool) -> Result<Blob, Error> {
        let (Asked::Order(bytes) | Asked::Read(bytes)) = asked else {
            unreachable!("a watch meets the faults when it orders its query")
        };
        let is_ordered = matches!(asked, Asked::Order(_));
        let outside_store = answer_outside_store(bytes);
        let operation = KvOperation::from_bytes(bytes).ok().filter(|_| outside_store.is_none());

        let missing = DisconnectedReplicas::default();
        let failure = match (is_in_time, is_ordered) {
            (true, _) => self.next_failure(operation.as_ref()),
            (false, true) => {
                Some((Error::Unknown { declined: None, missing }, self.fate_in_outage))
            }
            (false, false) => Some((Error::NoQuorum { missing }, Fate::Lost)),
        };
        if let Some((error, fate)) = failure {
            self.record.story.push(format!("{operation:?} fails with {error:?}, {fate:?}"));
            self.record.justified.push(faults::meaning_of(&error));
            match (operation.filter(|_| is_ordered), fate) {
                (Some(operation), Fate::Executed) => self.order_unreported(&operation),
                (Some(operation), Fate::Late) => self.late.push(operation),
                _ => {}
            }
            // A refusal is a result, which the client has to decode like any other.
            let Error::Refused(refusal) = error else { return Err(error) };
            return Ok(KvResult::Refused(refusal).to_bytes().into());
        }

        self.record.has_ordered |= is_ordered;
        let Some(operation) = operation else {
            return Ok(outside_store.expect("the gateway sends only what the cluster understands"));
        };
        let result = if is_ordered { self.order(&operation) } else { self.store.read(&operation) };
        let refusal = if let KvResult::Refused(refusal) = &result { Some(refusal) } else { None };
        self.record.story.push(format!("{operation:?} is answered, with the refusal {refusal:?}"));
        Ok(result.to_bytes().into())
    }

    /// `operation` is none if it doesn't reach the store, which therefore cannot refuse it.
    fn next_failure(&mut self, operation: Option<&KvOperation>) -> Option<(Error, Fate)> {
        self.failures.pop_front().filter(|(error, _)| match (error, operation) {
            (Error::Refused(refusal), Some(operation)) => {
                !operation.is_read() || faults::can_refuse_read(refusal)
            }
            (Error::Refused(_), None) => false,
            _ => true,
        })
    }

    fn order_unreported(&mut self, operation: &KvOperation) {
        let effects = self.record.effects.len();
        self.order(operation);
        self.record.has_unreported_write |= self.record.effects.len() > effects;
    }

    fn order(&mut self, operation: &KvOperation) -> KvResult {
        let before = (!operation.is_read()).then(|| self.store.content());
        let result = self.store.order(operation, self.has_large_results);
        if before.is_some_and(|before| before != self.store.content()) {
            self.record.effects.push(operation.clone());
        }
        self.revision.send_replace(self.store.revision());
        result
    }
}
