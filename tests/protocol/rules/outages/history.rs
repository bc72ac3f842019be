//! Draws what a cluster does: operations and administrators' commands, over so few keys and
//! clients that they collide.

use crate::commands::{key, name, request, signed};
use quorate_core::crypto::SecretKey;
use quorate_core::name::Name;
use quorate_core::random::Random;
use quorate_core::types::{ClientId, RequestNumber, Span, Timestamp};
use quorate_core::wire;
use quorate_execution::Executor;
use quorate_kv::{
    ConsentOperation, Edit, KeyValue, KvOperation, LeaseId, LeaseOperation, StoreSummary,
    random_operations,
};
use quorate_message::{
    ActiveEpoch, AdminVerdict, Admins, Basis, Batch, BatchItem, Change, ChangeProposal,
    ClientChange, ClientRequest, Command, CommandResult, Genesis, LedgerRecord, Overview,
    Parameters, ProposalId, ReplyOutcome, Response,
};
use quorate_state::{KeyRange, NumberStatus, Owner, Policy, RawSnapshot, Right, Rights, State};
use std::sync::Arc;
use world::solo::SESSION;
use world::{Cluster, START_TIME, Signatures, client_key};

/// The prefix that may get a policy. Four of the six keys that operations use have it.
const PROTECTED: &str = "b";

/// The seeds of the keys that clients get later. Each takes the next seed for its TLS key.
const NEW_KEYS: std::ops::Range<u8> = 120..160;

/// The keys whose signatures are real, although the others are only modelled: those in commands.
fn modelled_signatures() -> Signatures {
    let keys = admin_keys().into_iter().chain(NEW_KEYS.map(key));
    Signatures::Modelled { forgeable: keys.map(|key| key.public()).collect() }
}

fn admin_keys() -> [SecretKey; 2] {
    [client_key(99), client_key(98)]
}

/// A cluster with two parties, which have two clients each.
pub fn cluster(parameters: Parameters) -> Cluster {
    let first = Cluster::with_signatures(4, 4, parameters, modelled_signatures());
    let mut genesis = Genesis::clone(&first.genesis);
    genesis.admins = Admins::numbered(admin_keys().iter().map(SecretKey::public).collect(), 2);
    for (profile, owner) in genesis.client_profiles.0.iter_mut().zip([0, 1, 0, 1]) {
        profile.owner = Some(genesis.admins.names[owner].clone());
    }
    first.in_epoch(&ActiveEpoch::first(genesis.checked().expect("a valid genesis")))
}

/// A proposal that both administrators have approved.
pub fn approved(cluster: &Cluster, basis: Basis, serial: u64, change: Change) -> Vec<u8> {
    let proposal = ChangeProposal {
        id: ProposalId { proposer: name("admin-0"), serial },
        expires: Timestamp(START_TIME.0 + Span::seconds(86_400).0),
        admins: cluster.genesis.admins.clone(),
        basis,
        changes: vec![change].into(),
    };
    let [one, other] = &admin_keys();
    signed(cluster, &proposal, AdminVerdict::Approve, &[one, other]).to_operation().to_vec()
}

pub fn draw_operation(state: &State, requests: u64, random: &mut Random) -> KvOperation {
    let latest = StoreSummary::of(&RawSnapshot::new(state.tree())).revision;
    let has_consent =
        state.policies().iter().any(|protection| !protection.policy.parties().is_empty());
    match random.below(8) {
        0 => {
            let ttl = Span::seconds(random.between(2, 9));
            KvOperation::Lease(LeaseOperation::Grant(LeaseId(random.between(5, 7)), ttl))
        }
        1 | 2 => KvOperation::put(&random_operations::draw_key(random, ""), &[random.any() as u8]),
        3 if has_consent => {
            let edit = Edit::put(PROTECTED, [random.any() as u8]);
            KvOperation::Consent(ConsentOperation::Propose(vec![edit].into()))
        }
        4 | 5 if has_consent => KvOperation::Consent(ConsentOperation::Approve(requests)),
        _ => random_operations::draw_shared(random, "", latest, requests),
    }
}

/// Client 0 is never changed, because it sends the commands.
pub fn draw_change(cluster: &Cluster, state: &State, random: &mut Random) -> Change {
    let clients = Vec::from_iter(state.clients_since(None).map(|(_, record)| record));
    let client = random.pick(&clients[1..]).expect("there are several clients");
    let name = name(str::from_utf8(&client.name).expect("a name is text"));
    let owner = client.owner.clone();
    let new_keys = |name: Name, owner: Owner, random: &mut Random| {
        let seed = NEW_KEYS.start + 2 * random.below(NEW_KEYS.len() as u64 / 2) as u8;

        Box::new(ClientRequest::new(
            name,
            owner,
            &cluster.genesis.cluster(),
            [&key(seed), &key(seed + 1)],
        ))
    };
    Change::Client(match random.below(12) {
        0 => ClientChange::Revoke { name, owner },
        1 => {
            let name = Name::numbered("client", clients.len() as u64);
            ClientChange::Add {
                request: new_keys(name, owner, random),
                rights: draw_rights(random),
            }
        }
        2..=4 => {
            let overlap = Span::seconds(*random.pick(&[0, 5, 3_600]).expect("a choice"));
            ClientChange::Rotate { request: new_keys(name, owner, random), overlap }
        }
        5 => return draw_policy(cluster, state, random),
        _ => ClientChange::SetRights { name, from: client.rights.clone(), to: draw_rights(random) },
    })
}

fn draw_policy(cluster: &Cluster, state: &State, random: &mut Random) -> Change {
    let consent =
        |needed| Policy::Consent { needed, parties: cluster.genesis.admins.names.clone() };
    let choices = [Policy::WriteOnce, Policy::Owned, consent(1), consent(2), consent(2)];
    let from = state.policies().pop().map(|protection| protection.policy);
    let to = random.pick(&choices).cloned().filter(|_| from.is_none() || random.in_thousand(500));
    Change::SetPolicy { prefix: PROTECTED.into(), from, to }
}

/// Rights begin and end at these keys.
pub const BOUNDS: [&str; 5] = ["", "a", "b", "ba", "c"];

fn draw_rights(random: &mut Random) -> Rights {
    let right = |random: &mut Random| {
        let from = random.below(BOUNDS.len() as u64) as usize;
        let until = BOUNDS.get(from + 1 + random.below(5) as usize).map(|&bound| bound.into());
        let access = [(true, true), (true, true), (true, false), (false, true)];
        let (read, write) = *random.pick(&access).expect("a choice");
        Right { keys: KeyRange { from: BOUNDS[from].into(), until }, read, write }
    };
    let keys = match random.below(5) {
        0 | 1 => Rights::default().keys,
        count => (1..count).map(|_| right(random)).collect(),
    };
    let max_rate = random.in_thousand(400).then(|| 1_000 * random.between(1, 3) as u32);
    let max_bytes = random.in_thousand(400).then(|| 100_000 * random.between(1, 3));
    Rights { keys, max_rate, max_bytes }
}

/// A history without a network, in which each step is drawn for the state that it will meet.
pub struct History {
    pub cluster: Cluster,
    pub ledger: Vec<LedgerRecord>,
    /// The state after each number.
    pub states: Vec<Executor>,
    /// The number of the latest change request, about.
    requests: u64,
}

impl History {
    pub fn draw(batches: u64, random: &mut Random) -> History {
        let cluster = cluster(Parameters::default());
        let states = vec![Executor::genesis(&cluster.genesis, Arc::new(KeyValue))];
        let mut history = History { cluster, ledger: Vec::new(), states, requests: 0 };
        for seq in 1..=batches {
            let item = history.draw_item(seq, random);
            let batch = Batch::new(time_of(seq), vec![item]);
            let mut executor = history.latest().clone();
            executor.execute(batch.digest(), Some(&batch));
            history.states.push(executor);
            history.requests =
                history.requests.max(super::content::last_request(history.latest().state()));

            let certificate = history.cluster.any_committed(0, seq, batch.digest());
            history.ledger.push(LedgerRecord::Decided(certificate, Some(batch)));
        }
        history
    }

    fn latest(&self) -> &Executor {
        self.states.last().expect("there is a first state")
    }

    fn draw_item(&self, seq: u64, random: &mut Random) -> BatchItem {
        let state = self.latest().state();
        let timers =
            Vec::from_iter(state.timers_since(None).map(|(id, timer)| (id, timer.started)));
        let change = match random.below(12) {
            // A policy can only be set while its prefix is empty.
            _ if seq == 1 => draw_policy(&self.cluster, state, random),
            0..=3 => draw_change(&self.cluster, state, random),
            4 if !timers.is_empty() => {
                let replica = random.below(4) as u16;
                return BatchItem::TimerReport(self.cluster.timer_report(replica, &timers[..1]));
            }
            _ => {
                let operation = draw_operation(state, self.requests, random).to_bytes();
                let client = ClientId(random.below(4) as u32);
                let has_first_key = state
                    .client(client)
                    .is_some_and(|record| record.is_current_key(&client_key(client.0).public()));
                return self.request(if has_first_key { client } else { ClientId(0) }, &operation);
            }
        };
        let Overview { basis, next_serials, .. } = self.overview(seq);
        self.request(ClientId(0), &approved(&self.cluster, basis, next_serials[0], change))
    }

    fn request(&self, client: ClientId, operation: &[u8]) -> BatchItem {
        let status = |number| self.latest().state().status(client, SESSION, RequestNumber(number));
        let number = (1..).find(|number| status(*number) == NumberStatus::Open).expect("a number");
        let body = request(&self.cluster, client, &client_key(client.0), number, operation).body;
        BatchItem::Request(self.cluster.sign(body))
    }

    /// Asks a copy of the state, so that the history doesn't consist of such questions.
    fn overview(&self, seq: u64) -> Overview {
        let question = self.request(ClientId(0), &Command::Overview.to_operation());
        let batch = Batch::new(time_of(seq), vec![question]);
        let mut executor = self.latest().clone();
        let answer = executor.execute(batch.digest(), Some(&batch)).answers.remove(0);
        let ReplyOutcome::Executed(result) = answer.outcome else { panic!("{answer:?}") };
        match wire::decode::<CommandResult>(&result, wire::MAX_BYTES) {
            Ok(Ok(Response::Overview(overview))) => *overview,
            other => panic!("{other:?}"),
        }
    }
}

/// Each batch is a second after the one before.
pub fn time_of(seq: u64) -> Timestamp {
    Timestamp(START_TIME.0 + Span::seconds(seq).0)
}
