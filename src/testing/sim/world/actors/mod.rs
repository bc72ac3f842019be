//! Lets anybody attempt anything: any client carries any votes on any change of any subject.
//!
//! A workload of entitled users never shows that a check of authority is missing. So the *actors*
//! have the keys of all administrators, and use them at random. All their signatures are valid.
//! They expect nothing and ignore all answers: the checker's model decides what must happen.
//!
//! Several actors send at the same moment, so a change often takes effect in the middle of a batch,
//! or of a request. Correct clients are subjects like all others.

mod draw;
#[cfg(test)]
mod tests;

use super::{Task, World};
use crate::checker::Replay;
use crate::plan::{Authority, Plan, Theme};
use draw::Draw;
use quorate_core::crypto::{ClusterId, PublicKey, SecretKey, Signer};
use quorate_core::model::{ModelSigner, Signatures};
use quorate_core::name::Name;
use quorate_core::random::Random;
use quorate_core::types::{
    ClientId, ClientProcess, Digest, Instant, ProcessId, RequestNumber, SessionId, Span,
};
use quorate_core::wire::Blob;
use quorate_kv::random_operations::{draw_history, draw_shared, draw_withdrawn};
use quorate_kv::{ConsentOperation, KvOperation};
use quorate_message::{
    Admins, ChangeProposal, ClientMessage, ClientProfile, Genesis, Request, Signed,
};
use std::collections::BTreeMap;
use std::rc::Rc;

/// The keys of the store on which actors work.
const SHARED_KEYS: &str = "p/";

/// How often the actors look whether their requests were executed.
const POLL: Span = Span::milliseconds(10);

/// After this time, the actors go on even if nothing was executed.
const PATIENCE: Span = Span::milliseconds(400);

/// Each actor has one process.
const PROCESS: ProcessId = ProcessId(0);

/// Creates keys, and keeps all of them.
pub(super) struct Keyring {
    signatures: Signatures,
    secrets: BTreeMap<PublicKey, [u8; 32]>,
}

impl Keyring {
    fn create(&mut self) -> Box<dyn Signer> {
        let secret = Digest::of(format!("actor's key {}", self.secrets.len()).as_bytes()).0;
        let key = SecretKey::from_seed(&secret).public();
        self.secrets.insert(key, secret);
        self.get(&key).expect("the key was just added")
    }

    fn pick(&self, random: &mut Random) -> Box<dyn Signer> {
        let key = self.secrets.keys().nth(random.below(self.secrets.len() as u64) as usize);
        key.and_then(|key| self.get(key)).expect("there is an administrator")
    }

    pub(super) fn get(&self, key: &PublicKey) -> Option<Box<dyn Signer>> {
        let secret = self.secrets.get(key)?;
        Some(match self.signatures {
            Signatures::Modelled => Box::new(ModelSigner(*key)),
            Signatures::Real => Box::new(SecretKey::from_seed(secret)),
        })
    }
}

pub(super) struct Actors {
    random: Random,
    pub(super) keyring: Keyring,
    /// The number of the first actor. All later clients are actors, too.
    first: u32,
    theme: Theme,
    rounds_left: u64,
    /// The last request number of each actor.
    numbers: BTreeMap<ClientId, u64>,
    /// All proposals that were written.
    proposals: Vec<ChangeProposal>,
    /// The time of the last round, and the length of the agreed history then.
    last_round: (Instant, u64),
}

impl Actors {
    pub(super) fn new(plan: &Plan, random: Random) -> Actors {
        Actors {
            random,
            keyring: Keyring { signatures: plan.signatures, secrets: BTreeMap::new() },
            first: plan.clients + plan.hostile.len() as u32,
            theme: plan.authority.map_or(Theme::Governance, |authority| authority.theme),
            rounds_left: plan.authority.map_or(0, |authority| authority.rounds),
            numbers: BTreeMap::new(),
            proposals: Vec::new(),
            last_round: (Instant(0), 0),
        }
    }

    pub(super) fn are_done(&self) -> bool {
        self.rounds_left == 0
    }

    /// Adds the parties and their actors to a genesis, and gives all clients random owners.
    ///
    /// Most parties have a client and a replica with their own name, as `init --parties` makes
    /// them.
    pub(super) fn found(&mut self, authority: Authority, genesis: &mut Genesis) {
        let keys = (0..authority.parties).map(|_| self.keyring.create().key()).collect();
        genesis.admins = Admins::numbered(keys, authority.needed);
        let parties = genesis.admins.names.clone();
        for (replica, party) in genesis.replica_names.0.iter_mut().zip(&parties) {
            if self.random.in_thousand(700) {
                *replica = party.clone();
            }
        }
        let any_owner = |random: &mut Random| {
            random.pick(&parties).filter(|_| random.in_thousand(850)).cloned()
        };
        for client in &mut genesis.client_profiles.0 {
            client.owner = any_owner(&mut self.random);
        }
        for index in 0..authority.actors {
            let party = parties.get(index).filter(|_| self.random.in_thousand(850)).cloned();
            genesis.clients.0.push(self.keyring.create().key());
            genesis.client_identities.0.push(self.keyring.create().key());
            genesis.client_profiles.0.push(ClientProfile {
                name: party.clone().unwrap_or(Name::numbered("actor", index as u64)),
                owner: party.or_else(|| any_owner(&mut self.random)),
                rights: draw::rights(&mut self.random, authority.theme),
            });
        }
    }

    fn draw_request(&mut self, model: &Replay, cluster: ClusterId) -> Signed<Request> {
        let (client, signer) = self.draw_actor(model);
        let operations = self.draw_actions(client, model, cluster);
        let used = self.numbers.entry(client).or_default();
        let acknowledged = *used;
        *used += operations.len() as u64;
        let request = Request {
            client,
            key: signer.key(),
            session: SessionId::first(PROCESS),
            first: RequestNumber(acknowledged + 1),
            acknowledged: RequestNumber(acknowledged),
            operations: operations.into(),
        };
        Signed::sign(request, &cluster, signer.as_ref())
    }

    /// Draws a client, and a key with which it signs: mostly one of its own, current or previous.
    fn draw_actor(&mut self, model: &Replay) -> (ClientId, Box<dyn Signer>) {
        let Actors { random, keyring, first, .. } = self;
        let records = model.client_records();
        let mut any_client =
            || random.between(u64::from(*first), records.len() as u64 - 1) as usize;
        let mut client = any_client();
        // Otherwise, revoked clients would soon get most of the turns.
        if records[client].is_revoked {
            client = any_client();
        }
        let own = random.pick(&records[client].keys).filter(|_| random.in_thousand(970));
        let signer = own.and_then(|keys| keyring.get(&keys.signing));
        (ClientId(client as u32), signer.unwrap_or_else(|| keyring.pick(random)))
    }

    /// Draws the operations of one request: some on shared keys, and at most one command (GV-1).
    fn draw_actions(&mut self, client: ClientId, model: &Replay, cluster: ClusterId) -> Vec<Blob> {
        let theme = self.theme;
        let Actors { random, keyring, proposals, .. } = self;
        let policies = model.policies();
        let (max_operations, with_command) = match theme {
            Theme::Governance => (2, 950),
            // Keys that are written first would keep their prefix from getting a policy.
            Theme::SharedRecords if policies.is_empty() => (0, 1_000),
            Theme::SharedRecords => (7, 120),
        };
        let revision = model.revision();
        let request = model.last_request();
        let mut operations = Vec::new();
        for _ in 0..random.between(0, max_operations) {
            let operation = if random.in_thousand(20) {
                draw_withdrawn(random, SHARED_KEYS)
            } else {
                draw_shared(random, SHARED_KEYS, revision, request)
            };
            operations.push(Blob::from(operation.to_bytes()));
        }
        let has_only_command = operations.is_empty();
        let has_room = operations.len() as u64 <= max_operations;
        if !has_only_command && has_room && random.in_thousand(500) {
            operations.push(draw_history(random, SHARED_KEYS, revision));
        }
        if has_only_command || random.in_thousand(with_command) {
            let place = random.below(operations.len() as u64 + 1) as usize;
            let mut draw = Draw {
                random,
                keyring,
                proposals,
                theme,
                cluster,
                overview: model.overview(),
                clients: model.client_records(),
                policies,
            };
            operations.insert(place, draw.command(client).to_operation());
        }
        operations
    }
}

impl World {
    pub(super) fn run_actors(&mut self) {
        self.schedule_after(POLL, Task::RunActors);
        self.follow_changed_clients();
        let (began, executed) = self.actors.last_round;
        let is_due = self.checker.executed() > executed || self.now >= began.plus(PATIENCE);
        if self.actors.are_done() || !is_due {
            return;
        }
        self.actors.rounds_left -= 1;
        self.actors.last_round = (self.now, self.checker.executed());
        for _ in 0..self.actors.random.between(1, 3) {
            self.act();
        }
    }

    fn act(&mut self) {
        let signed = self.actors.draw_request(self.checker.model(), self.genesis.cluster());
        let Request { client, first, .. } = signed.body;
        self.checker.record_request(&signed.body);
        let message = Rc::new(ClientMessage::Request(signed));
        let from = ClientProcess { client, process: PROCESS };
        for to in self.replicas() {
            self.send_to_replica(from, to, &message);
        }

        self.read_as_actor(from, first);
    }

    fn read_as_actor(&mut self, from: ClientProcess, number: RequestNumber) {
        let mut random = self.actors.random.fork();
        if random.in_thousand(200) {
            self.probe_with_read(from, number, SHARED_KEYS, &mut random);
        }
        if random.in_thousand(300) {
            let latest = self.checker.model().last_request();
            let reads = [ConsentOperation::List(0), ConsentOperation::Show(latest - latest % 4)];
            let read = KvOperation::Consent(random.pick(&reads).expect("two reads").clone());
            let operation = Blob::from(read.to_bytes());
            self.checker.record_query(&operation);
            let message = Rc::new(ClientMessage::Read(RequestNumber(self.order), operation));
            for to in self.replicas() {
                self.send_to_replica(from, to, &message);
            }
        }
        if random.in_thousand(30) {
            self.probe_with_stream(from, number, SHARED_KEYS, &mut random);
        }
    }
}
