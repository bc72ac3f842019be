//! The promises of the client's `Ledger`, whatever happens between its queries.
//!
//! Scripted replicas reveal a random history bit by bit. They delete its beginning, answer late, and
//! go away, and one of them lies. Meanwhile, the caller stops waiting at any moment, or starts again.
//!
//! 1. The caller gets each true batch once and in order, unless it is told of a gap.
//! 2. There is a gap only if the correct replicas have deleted the batch, and it is an event only
//!    where the documentation says so.
//! 3. Every other error is an outage, after which the same ledger goes on.
//! 4. The directory is a valid ledger at all times.

use super::history::History;
use quorate_client::scripted::{LedgerQuestion, Script, block_on, one_in, one_of};
use quorate_client::{Client, Error, Ledger, LedgerError, LedgerEvent};
use quorate_core::random::Random;
use quorate_core::types::ReplicaId;
use quorate_kv::KeyValue;
use quorate_ledger::{LedgerAudit, LedgerRecord};
use quorate_message::{ActiveEpoch, LEDGER_PART_BYTES, LedgerQuery, LedgerResponse};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use tokio::sync::mpsc;
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

const LIAR: ReplicaId = ReplicaId(3);

/// What the runs must have reached.
const CASES: [&str; 6] =
    ["batch", "gap", "refused gap", "outage", "cancelled download", "reopened"];

struct Replicas {
    history: History,
    executed: usize,
    /// The correct replicas lack the batches up to this checkpoint, and all earlier states.
    deleted: usize,
    are_up: bool,
    delays: &'static [u64],
    /// Whether the last query was for a part of a state.
    is_downloading: bool,
    random: Random,
}

impl Replicas {
    fn stable(&self) -> usize {
        let steps = &self.history.steps[..=self.executed];
        steps.iter().rposition(|step| step.checkpoint.is_some()).unwrap_or(0)
    }

    fn move_on(&mut self) {
        let end = self.history.steps.len() - 1;
        match self.random.below(20) {
            0..=2 => self.executed = end.min(self.executed + self.random.between(1, 6) as usize),
            3..=4 => self.deleted = self.stable(),
            5 => self.are_up = false,
            6..=7 => self.are_up = true,
            _ => {}
        }
    }

    fn heal(&mut self) {
        self.executed = self.history.steps.len() - 1;
        self.are_up = true;
        self.delays = &[1];
    }

    fn records_at(&self, seq: usize) -> impl Iterator<Item = LedgerRecord> {
        let step = &self.history.steps[seq];
        let checkpoint = step.checkpoint.iter().map(|(certificate, _)| certificate.clone());
        let records = step.record.clone().into_iter();
        let records = records.chain(checkpoint.map(LedgerRecord::Checkpoint));
        records.chain(step.end_of_epoch.clone().map(LedgerRecord::Epoch))
    }

    fn truth(&mut self, query: &LedgerQuery) -> LedgerResponse {
        let steps = &self.history.steps[..=self.executed];
        let records = match query {
            LedgerQuery::Batches { after, .. } if (after.0 as usize) < self.deleted => {
                return LedgerResponse::Gone;
            }
            LedgerQuery::Batches { after, certified, .. } => {
                let last = self.executed.min((after.0 + self.random.between(1, 5)) as usize);
                (certified.0 as usize..=last).flat_map(|seq| self.records_at(seq)).collect()
            }
            LedgerQuery::State(epoch) => {
                let proofs = steps.iter().filter_map(|step| step.end_of_epoch.clone());
                let stable = &steps[self.stable()];
                let checkpoint =
                    stable.checkpoint.as_ref().filter(|_| stable.end_of_epoch.is_none());
                let state = LedgerRecord::State(checkpoint.map(|(signed, _)| signed.clone()));
                proofs.skip(epoch.0 as usize).map(LedgerRecord::Epoch).chain([state]).collect()
            }
            LedgerQuery::Part(seq, _) if (seq.0 as usize) < self.deleted => {
                return LedgerResponse::Gone;
            }
            LedgerQuery::Part(seq, path) => {
                let (_, tree) = steps[seq.0 as usize].checkpoint.as_ref().expect("a checkpoint");
                let part = tree.part(path, LEDGER_PART_BYTES).expect("a subtree");
                vec![LedgerRecord::Part(path.clone(), part)]
            }
        };
        LedgerResponse::Records(records.into())
    }

    fn lie(&mut self, query: &LedgerQuery) -> Option<LedgerResponse> {
        let any = self.random.between(0, self.executed as u64) as usize;
        match self.random.below(6) {
            0 => None,
            1 => Some(LedgerResponse::Gone),
            2 => Some(LedgerResponse::Forbidden),
            3 => Some(LedgerResponse::Records(self.records_at(any).collect())),
            4 => {
                let LedgerResponse::Records(mut records) = self.truth(query) else { return None };
                for record in &mut records.0 {
                    if let LedgerRecord::Decided(_, batch) = record {
                        *batch = None;
                    }
                }
                Some(LedgerResponse::Records(records))
            }
            _ => Some(self.truth(query)),
        }
    }

    fn answer(&mut self, (to, query, reply): LedgerQuestion) {
        self.is_downloading = matches!(query, LedgerQuery::Part(..));
        let response = if to == LIAR { self.lie(&query) } else { Some(self.truth(&query)) };
        let response = response.filter(|_| self.are_up);
        let delay = Duration::from_millis(one_of(&mut self.random, self.delays));
        spawn_local(async move {
            let Some(response) = response else { return std::future::pending().await };
            sleep(delay).await;
            drop(reply.send(response));
        });
    }
}

fn connect(replicas: &Rc<RefCell<Replicas>>) -> Client {
    let genesis = Arc::clone(&replicas.borrow().history.cluster.genesis);
    let (mut script, client) = Script::with_client_in(ActiveEpoch::first(genesis));
    let (sender, mut questions) = mpsc::unbounded_channel();
    script.ledger = Some(sender);
    let replicas = Rc::clone(replicas);
    spawn_local(async move {
        loop {
            tokio::select! {
                biased;
                Some(question) = questions.recv() => replicas.borrow_mut().answer(question),
                asked = script.next() => {
                    let Some((_, answer)) = asked else { return };
                    let outage = Error::NoQuorum { missing: Default::default() };
                    answer(if replicas.borrow().are_up { Ok("".into()) } else { Err(outage) });
                }
            }
        }
    });
    client
}

struct Caller<'a> {
    client: Client,
    directory: &'a Path,
    ledger: Option<Ledger>,
    /// The last number that it has been told of.
    processed: u64,
    allows_gaps: bool,
    reached: &'a mut BTreeSet<&'static str>,
}

impl Caller<'_> {
    fn open(&mut self) {
        self.ledger = None;
        let ledger = Ledger::open(&self.client, self.directory).expect("a valid directory");
        self.ledger = Some(ledger.after(self.processed).allow_gaps(self.allows_gaps));
    }

    async fn take_next(&mut self, patience: Duration, replicas: &RefCell<Replicas>) {
        let next = timeout(patience, self.ledger.as_mut().expect("it is open").next()).await;
        let replicas = replicas.borrow();
        let is_deleted = self.processed < replicas.deleted as u64
            || (self.processed == 0 && replicas.history.base.is_some());
        let case = match next {
            Err(_) if replicas.is_downloading => "cancelled download",
            Err(_) => return,
            Ok(Ok(Some(LedgerEvent::Batch { seq, time, .. }))) => {
                assert_eq!(seq, self.processed + 1);
                if replicas.history.has_time(seq as usize) {
                    let agreed = replicas.history.steps[seq as usize].time;
                    assert_eq!(time, UNIX_EPOCH + Duration::from_micros(agreed.0));
                }
                self.processed = seq;
                "batch"
            }
            Ok(Ok(Some(LedgerEvent::Gap { after, seq }))) => {
                assert!(is_deleted && after == self.processed && after < seq, "{after} to {seq}");
                assert!(self.allows_gaps || after == 0, "the gap after {after} is no error");
                self.processed = seq;
                "gap"
            }
            Ok(Err(LedgerError::Gap { after })) => {
                assert!(is_deleted && after == self.processed && after > 0 && !self.allows_gaps);
                self.allows_gaps = true;
                self.open();
                "refused gap"
            }
            Ok(Err(error)) if error.is_outage() => "outage",
            Ok(other) => panic!("after {}, the ledger returns {other:?}", self.processed),
        };
        self.reached.insert(case);
    }

    /// Returns how far the directory reaches.
    fn verify_directory(&mut self, history: &History) -> u64 {
        self.ledger.as_mut().expect("it is open").sync().expect("a writable directory");
        let genesis = Arc::clone(&history.cluster.genesis);
        let audit = LedgerAudit::ledger(self.directory, genesis, Arc::new(KeyValue));
        let mut audit = audit.expect("a ledger");
        while audit.next_event().expect("a valid record").is_some() {}
        audit.replay().reached().0
    }
}

async fn run(seed: u64, reached: &mut BTreeSet<&'static str>) {
    let random = &mut Random::new(seed);
    let history = History::draw(random);
    let end = history.steps.len() - 1;
    let replicas = Rc::new(RefCell::new(Replicas {
        history,
        executed: 0,
        deleted: 0,
        are_up: true,
        delays: one_of(random, &[&[1][..], &[1, 40], &[1, 40, 700, 4_000]]),
        is_downloading: false,
        random: Random::new(!seed),
    }));
    let directory = tempfile::tempdir().expect("a directory");
    let mut caller = Caller {
        client: connect(&replicas),
        directory: directory.path(),
        ledger: None,
        processed: 0,
        allows_gaps: one_in(random, 2),
        reached,
    };
    caller.open();
    for _ in 0..60 {
        replicas.borrow_mut().move_on();
        if one_in(random, 20) {
            assert!(caller.verify_directory(&replicas.borrow().history) >= caller.processed);
            caller.open();
            caller.reached.insert("reopened");
        }
        let patience = Duration::from_millis(one_of(random, &[0, 2, 30, 60, 600, 12_000]));
        caller.take_next(patience, &replicas).await;
    }

    replicas.borrow_mut().heal();
    for _ in 0..2 * end {
        if caller.processed < end as u64 {
            caller.take_next(Duration::from_secs(60), &replicas).await;
        }
    }
    assert_eq!(caller.processed, end as u64, "the ledger doesn't catch up");
    assert_eq!(caller.verify_directory(&replicas.borrow().history), end as u64);
}

#[test]
fn ledger_returns_each_batch_once_whenever_its_caller_stops_waiting() {
    let mut reached = BTreeSet::new();
    for seed in super::seeds(0..16) {
        println!("seed {seed}");
        block_on(run(seed, &mut reached));
    }
    assert_eq!(reached, BTreeSet::from(CASES));
}
