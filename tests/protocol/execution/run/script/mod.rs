//! Records the run of a new protocol version. The script expects nothing: other tests say whether a
//! result is right, and the run only keeps it from changing.
//!
//! Execution checks no signatures, so all are zero, which keeps the file small.

mod boundaries;
mod epochs;
mod governance;
mod key_history;
mod policies;
mod store;

use super::step::{Input, Output, Player, Step};
use quorate_core::crypto::{PublicKey, Signature};
use quorate_core::name::Name;
use quorate_core::random::Random;
use quorate_core::types::{ClientId, RequestNumber, Span, Timestamp};
use quorate_core::wire::{Blob, List};
use quorate_kv::{KvOperation, StoreSummary};
use quorate_message::{
    Admins, Batch, BatchItem, ClientProfile, Genesis, Parameters, Request, Signed,
};
use quorate_state::versions::KEY_HISTORY;
use quorate_state::{KeyRange, RawSnapshot, Right, Rights, State};
use std::collections::BTreeMap;
use world::{Cluster, SESSION, client_key};

const PARTIES: [&str; 4] = ["acme", "bolt", "cora", "dune"];

// The first clients. `genesis` has their parties and rights.
const ACME: ClientId = ClientId(0);
const BOLT: ClientId = ClientId(1);
const CORA: ClientId = ClientId(2);
const DUNE: ClientId = ClientId(3);
const WITH_QUOTA: ClientId = ClientId(4);
const WITH_RATE: ClientId = ClientId(5);
const READER: ClientId = ClientId(6);
const NO_PARTY: ClientId = ClientId(7);
const CLIENTS: [ClientId; 8] = [ACME, BOLT, CORA, DUNE, WITH_QUOTA, WITH_RATE, READER, NO_PARTY];

const UNSIGNED: Signature = Signature([0; 64]);

/// The usual time between two batches. It repays most debts.
const PACE: Span = Span::seconds(10);

pub fn record(version: u16) -> List<Step> {
    let mut run = Recorder::default();
    let mut random = Random::new(1);
    if version >= KEY_HISTORY {
        key_history::record(&mut run, &mut random);
    }

    // The run of version 3 has the other rules. They need not be repeated while it is replayed.
    if version > 3 && crate::OLDEST == 3 {
        return run.steps.into();
    }
    store::record(&mut run, &mut random);
    policies::record(&mut run, &mut random);
    governance::record(&mut run);
    epochs::record(&mut run);
    boundaries::record(&mut run);
    run.steps.into()
}

fn name(text: &str) -> Name {
    text.parse().expect("a name")
}

fn any_of<T: Copy>(random: &mut Random, choices: &[T]) -> T {
    *random.pick(choices).expect("there is a choice")
}

fn limited_rights(write: bool) -> Rights {
    let right = Right { keys: KeyRange::between(b"a", b"z"), read: true, write };
    Rights { keys: vec![right].into(), ..Rights::default() }
}

fn parameters() -> Parameters {
    let protocol_version = crate::OLDEST;
    Parameters { protocol_version, checkpoint_interval: 4, window: 8, ..Parameters::default() }
}

/// Four parties, of which two must approve a change.
fn genesis(parameters: Parameters) -> Genesis {
    let client = |client, owner: Option<&str>, rights| ClientProfile {
        name: name(client),
        owner: owner.map(name),
        rights,
    };
    let clients = vec![
        client("acme", Some("acme"), Rights::default()),
        client("bolt", Some("bolt"), limited_rights(true)),
        client("cora", Some("cora"), Rights::default()),
        client("dune", Some("dune"), limited_rights(true)),
        client("quota", Some("bolt"), Rights { max_bytes: Some(900), ..limited_rights(true) }),
        client("rate", Some("acme"), Rights { max_rate: Some(1), ..limited_rights(true) }),
        client("reader", Some("dune"), limited_rights(false)),
        client("no-party", None, Rights::default()),
    ];
    let names = List::from_iter(PARTIES.map(name));
    let keys = (100..104).map(|seed| client_key(seed).public()).collect();
    Genesis {
        replica_names: names.clone(),
        admins: Admins { names, keys, needed: 2 },
        client_profiles: clients.into(),
        ..Genesis::clone(&Cluster::new(4, CLIENTS.len() as u32, parameters).genesis)
    }
}

fn item(body: Request) -> BatchItem {
    BatchItem::Request(Signed { body, signature: UNSIGNED })
}

#[derive(Default)]
struct Recorder {
    player: Player,
    steps: Vec<Step>,
    title: &'static str,
    time: Timestamp,
    /// The time between two batches.
    pace: Span,
    /// The last request number of each client.
    numbers: BTreeMap<ClientId, u64>,
    created_keys: u32,
}

impl Recorder {
    fn add(&mut self, input: Input) {
        let outputs = self.player.play(&input).into();
        self.steps.push(Step { title: self.title.to_owned(), input, outputs });
    }

    /// Begins a part of the script, with a cluster of its own.
    fn start(&mut self, title: &'static str, parameters: Parameters) {
        self.title = title;
        self.time = Timestamp(Span::seconds(1_800_000_000).0);
        self.pace = PACE;
        self.numbers.clear();
        self.add(Input::Start(genesis(parameters).into()));
    }

    fn state(&self) -> &State {
        self.player.executor().state()
    }

    fn revision(&self) -> u64 {
        StoreSummary::of(&RawSnapshot::new(self.state().tree())).revision
    }

    fn last_outputs(&self) -> &[Output] {
        &self.steps.last().expect("the run has begun").outputs
    }

    fn new_key(&mut self) -> PublicKey {
        self.created_keys += 1;
        client_key(1_000 + self.created_keys).public()
    }

    fn wait(&mut self, span: Span) {
        self.time.0 += span.0;
    }

    fn batch(&mut self, items: impl IntoIterator<Item = BatchItem>) {
        let has_checkpoint = matches!(self.last_outputs().last(), Some(Output::Checkpoint(_)));
        if has_checkpoint && self.player.executor().executed().0.is_multiple_of(3) {
            self.add(Input::Restart);
        }
        self.wait(self.pace);
        self.add(Input::Batch(Some(Batch::new(self.time, Vec::from_iter(items)))));
    }

    /// The next request of a client, with its first key. It acknowledges all earlier ones.
    fn request(&mut self, client: ClientId, operations: Vec<Blob>) -> Request {
        let last = self.numbers.entry(client).or_default();
        let acknowledged = *last;
        *last += operations.len() as u64;
        Request {
            client,
            key: client_key(client.0).public(),
            session: SESSION,
            first: RequestNumber(acknowledged + 1),
            acknowledged: RequestNumber(acknowledged),
            operations: operations.into_iter().collect(),
        }
    }

    fn bundle(
        &mut self,
        client: ClientId,
        operations: impl IntoIterator<Item = KvOperation>,
    ) -> Request {
        let encoded = operations.into_iter().map(|operation| operation.to_bytes().into());
        self.request(client, encoded.collect())
    }

    /// Executes a batch with one request.
    fn send(&mut self, client: ClientId, operations: impl IntoIterator<Item = KvOperation>) {
        let request = self.bundle(client, operations);
        self.batch([item(request)]);
    }

    fn send_bytes(&mut self, client: ClientId, operation: Blob) {
        let request = self.request(client, vec![operation]);
        self.batch([item(request)]);
    }

    /// Executes a batch with a request for each operation, and sends its reads as queries, too.
    fn send_each(&mut self, operations: impl IntoIterator<Item = (ClientId, KvOperation)>) {
        let mut items = Vec::new();
        for (client, operation) in operations {
            if operation.is_read() {
                self.query(client, &operation);
            }
            items.push(item(self.bundle(client, [operation])));
        }
        self.batch(items);
    }

    fn send_from_all(&mut self, operation: &KvOperation) {
        self.send_each(CLIENTS.map(|client| (client, operation.clone())));
    }

    fn query(&mut self, client: ClientId, operation: &KvOperation) {
        self.add(Input::Query(client, operation.to_bytes().into()));
    }
}
