//! Takes the place of the client's task, and of its machine's clock.

use super::TIMEOUT;
use crate::callers::{Call, ReplyTo};
use crate::subscriptions::Subscription;
use crate::task::{Command, Waiting};
use crate::{Client, Error};
use quorate_core::crypto::SecretKey;
use quorate_core::name::Name;
use quorate_core::sync::Mutex;
use quorate_core::types::{ClientId, Instant, ReplicaId, Seq, Span};
use quorate_core::wire::Blob;
use quorate_kv::{KvOutcome, KvRefusal, KvResult, WatchQuery};
use quorate_message::{
    ActiveEpoch, ClientProfile, Genesis, LedgerQuery, LedgerResponse, Parameters,
};
use quorate_session::{
    Done, Query, ReadResponse, ReadSource, ReceiptFailure, ReplicaResponses, WatchProgress,
};
use quorate_state::Denial;
use quorate_state::stream::Position;
use std::cell::Cell;
use std::sync::{Arc, LazyLock, Weak};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};

/// The epoch of the scripted cluster.
pub static EPOCH: LazyLock<Arc<ActiveEpoch>> = LazyLock::new(|| {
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
    /// When the scripted client was created, and how long its machine has slept since.
    static CLOCK: Cell<Option<(tokio::time::Instant, Duration)>> = Cell::default();
}

/// The time since the scripted client was created, including the time that its machine has slept.
pub(super) fn elapsed() -> Span {
    let (began, slept) = CLOCK.get().expect("there is a scripted client");
    Span::from(began.elapsed() + slept)
}

/// Lets time pass while the timers stand still.
pub(super) fn suspend(duration: Duration) {
    CLOCK.set(CLOCK.get().map(|(began, slept)| (began, slept + duration)));
}

/// What the client wants from the cluster.
#[derive(Clone, PartialEq, Debug)]
pub enum Asked {
    /// The result of an operation that is ordered.
    Order(Blob),
    /// The result of a query.
    Read(Blob),
    /// The next events of a watch. Any other answer than those refuses the stream, and the watch
    /// then orders a query for its events.
    Events(WatchQuery),
}

/// Takes the answer to what was [`Asked`].
pub type Answer = Box<dyn FnOnce(Result<Blob, Error>) + Send>;

/// A query of a ledger for one replica, and the way back.
pub type LedgerQuestion = (ReplicaId, LedgerQuery, oneshot::Sender<LedgerResponse>);

/// The test's end of a scripted client.
pub struct Script {
    commands: mpsc::Receiver<Command>,
    data: mpsc::Receiver<Waiting>,
    /// Whether a liar and a lagging replica answer first. They report the revision before the latest,
    /// and refuse reads at a revision.
    pub has_laggards: bool,
    /// Where the queries of a ledger go.
    pub ledger: Option<mpsc::UnboundedSender<LedgerQuestion>>,
    /// How far each watch has been answered.
    positions: Vec<(Weak<Subscription>, Arc<Mutex<Position>>)>,
}

impl Script {
    /// Creates client 0 of a cluster. Its requests wait for the test, whatever its timeout is.
    pub fn with_client() -> (Script, Client) {
        Script::with_client_in(Arc::clone(&EPOCH))
    }

    /// Like [`Script::with_client`], for another cluster.
    pub fn with_client_in(epoch: Arc<ActiveEpoch>) -> (Script, Client) {
        CLOCK.set(Some((tokio::time::Instant::now(), Duration::ZERO)));
        let (commands, command_receiver) = mpsc::channel(1);
        let (data, data_receiver) = mpsc::channel(1);
        let client = Client {
            id: ClientId(0),
            commands,
            data,
            began: tokio::time::Instant::now(),
            uptime: || Instant(elapsed().0),
            timeout: TIMEOUT,
            service: None,
            epoch: Arc::new(Mutex::new(epoch)),
            wrong_answers: Arc::default(),
            writers: Arc::default(),
            leases: Arc::default(),
            offences: watch::channel(Default::default()).1,
            peers: Weak::new(),
            endpoint: None,
            cluster_path: None,
        };
        (
            Script {
                commands: command_receiver,
                data: data_receiver,
                has_laggards: false,
                ledger: None,
                positions: Vec::new(),
            },
            client,
        )
    }

    /// Waits for the client's next request. None once the client is closed or dropped.
    pub async fn next(&mut self) -> Option<(Asked, Answer)> {
        let command = loop {
            let command = tokio::select! {
                biased;
                command = self.commands.recv() => command?,
                waiting = self.data.recv() => Command::Call(waiting?),
            };
            match command {
                Command::EpochProofs(reply) => drop(reply.send(Vec::new())),
                Command::Ledger(to, query, reply) => {
                    let ledger = self.ledger.as_ref().expect("the test expects a ledger");
                    drop(ledger.send((to, query, reply)));
                }
                Command::AwaitLateAnswers(_) | Command::ReportForgery(_) => {}
                Command::Close(_) => return None,
                command => break command,
            }
        };

        let done = |result| vec![Done { seq: Seq(1), result }];
        Some(match command {
            Command::Call(Waiting { call: Call::Submit(operations, reply), .. }) => {
                (order(operations), answer(reply, done))
            }
            Command::Call(Waiting { call: Call::OrderRead(read, reply), .. }) => {
                (order(vec![read]), answer(reply, done))
            }
            Command::Call(Waiting {
                call: Call::SubmitWithReceipts(operations, reply), ..
            }) => {
                let without_receipt = move |result| (done(result), Err(ReceiptFailure::TooLate));
                (order(operations), answer(reply, without_receipt))
            }
            Command::Call(Waiting { call: Call::Read(kind, query, reply), .. }) => {
                let how = ReadSource::Quorum { changed: Seq(1) };
                let refusal =
                    (self.has_laggards && kind == Query::Past).then(|| false_refusal(&query));
                let respond = move |result| ReadResponse { result: refusal.unwrap_or(result), how };
                (Asked::Read(query), answer(reply, respond))
            }
            Command::Call(Waiting { call: Call::ReadEach(_, query, reply), .. }) => {
                let responses =
                    if self.has_laggards { with_laggards } else { ReplicaResponses::unanimous };
                (Asked::Read(query), answer(reply, responses))
            }
            Command::Watch(subscription, reply) => self.watch(&subscription, reply),
            _ => panic!("a scripted client only orders, reads and watches"),
        })
    }

    /// Like the session, we continue after the last answer, whether or not the caller has taken it.
    fn watch(
        &mut self,
        subscription: &Arc<Subscription>,
        reply: ReplyTo<WatchProgress>,
    ) -> (Asked, Answer) {
        let handle = Arc::downgrade(subscription);
        let known = self.positions.iter().find(|(known, _)| known.ptr_eq(&handle));
        let position = match known {
            Some((_, position)) => Arc::clone(position),
            None => {
                let position = Arc::new(Mutex::new(subscription.from));
                self.positions.push((handle, Arc::clone(&position)));
                position
            }
        };
        let from = *position.lock();
        let keys = subscription.topic.keys.clone();
        let query = WatchQuery { keys, after: from.through, until: 0, skip: from.events };

        let progress = move |result: Blob| {
            let Ok(KvResult::Done { outcome: KvOutcome::Events { events, through }, .. }) =
                KvResult::from_bytes(&result)
            else {
                return WatchProgress::Refused;
            };
            let reached = from.after_page(events.iter().map(|event| event.revision), through);
            *position.lock() = reached;
            WatchProgress::Events(
                events.iter().map(|event| quorate_core::wire::encode(event).into()).collect(),
                reached,
            )
        };
        (Asked::Events(query), answer(reply, progress))
    }
}

/// The lagging replica lacks the revision, or a new right.
fn false_refusal(query: &[u8]) -> Blob {
    let refusals = [KvRefusal::Future, KvRefusal::Denied(Denial::Unlisted)];
    KvResult::Refused(refusals[query.len() % 2].clone()).to_bytes().into()
}

fn with_laggards(result: Blob) -> ReplicaResponses {
    let Ok(KvResult::Done { revision, outcome }) = KvResult::from_bytes(&result) else {
        return ReplicaResponses::unanimous(result);
    };
    let earlier = Blob::from(KvResult::Done { revision: revision - 1, outcome }.to_bytes());
    ReplicaResponses::of_three([result, earlier.clone(), earlier])
}

fn order(operations: Vec<Blob>) -> Asked {
    let [operation] = operations.try_into().expect("a scripted client sends no bundles");
    Asked::Order(operation)
}

fn answer<T: Send + 'static>(
    reply: ReplyTo<T>,
    convert: impl FnOnce(Blob) -> T + Send + 'static,
) -> Answer {
    Box::new(move |result| drop(reply.send(result.map(convert))))
}
