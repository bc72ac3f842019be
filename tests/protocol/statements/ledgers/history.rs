//! Draws what a cluster does, and writes down what that has really done to its keys.
//!
//! The truth comes from comparing the keys before and after each request, and from our own list of
//! who has approved what. So it shares no code with the audit, which reads the execution's trace.

use quorate_core::name::Name;
use quorate_core::random::Random;
use quorate_core::types::{ClientId, Seq, Span, Timestamp};
use quorate_core::wire::{self, Blob};
use quorate_execution::Executor;
use quorate_kv::{
    Action, Block, ConsentOperation, Delete, Edit, Item, KeyValue, KvOperation, KvOutcome,
    KvResult, LeaseId, LeaseOperation, Put, StoreSummary, items_in,
};
use quorate_message::batch::NULL;
use quorate_message::epoch::CONFIGURATION;
use quorate_message::{
    ActiveEpoch, AdminVerdict, Admins, Batch, BatchItem, Change, ChangeProposal,
    CheckpointCertificate, Command, CommandResult, EpochProof, Genesis, LedgerRecord, Origin,
    Parameters, ProposalId, ReplyOutcome, Response, SignedProposal,
};
use quorate_state::state::system_key;
use quorate_state::{Amendment, Base, KeyRange, Owner, Policy, RawSnapshot, Reassignment, Tree};
use std::collections::BTreeMap;
use std::sync::Arc;
use world::{Cluster, START_TIME, client_key};

pub const PARTIES: u32 = 4;

/// The first three may be under a policy. The others are just outside their prefix.
const KEYS: [&str; 5] = ["p/", "p/a", "p/ab", "p", "q/p/a"];
const PROTECTED: &str = "p/";

const LEASE: LeaseId = LeaseId(7);

pub fn party(id: u32) -> Name {
    Name::numbered("party", id)
}

#[derive(Clone, Debug)]
pub struct TrueChange {
    pub key: Blob,
    pub value: Option<Blob>,
    /// Empty unless a change request has made it.
    pub consent: Vec<Name>,
    /// Whether every later state has that consent on record (HI-3).
    pub is_permanent: bool,
}

/// What happened at one sequence number. Number 0 is the first state.
pub struct Step {
    pub time: Timestamp,
    pub record: Option<LedgerRecord>,
    pub changes: Vec<TrueChange>,
    /// The change that gave each key the value that it has afterwards.
    pub keys: BTreeMap<Blob, TrueChange>,
    pub checkpoint: Option<(CheckpointCertificate, Tree)>,
    pub end_of_epoch: Option<EpochProof>,
}

pub struct History {
    pub cluster: Cluster,
    pub steps: Vec<Step>,
    /// The first state of a restored cluster.
    pub base: Option<Tree>,
    executor: Executor,
    /// The last request number of each client.
    numbers: BTreeMap<u32, u64>,
    /// Who has consented to each change request so far.
    approvers: BTreeMap<u64, Vec<Name>>,
    /// The leases, amendments and so on that have changed a key.
    pub causes: Vec<&'static str>,
}

fn any_of<T: Copy>(random: &mut Random, choices: &[T]) -> T {
    *random.pick(choices).expect("there is a choice")
}

fn items_of(executor: &Executor) -> BTreeMap<Blob, Item> {
    let items = items_in(&KeyRange::all(), &RawSnapshot::new(executor.state().tree()));
    items.into_iter().map(|item| (item.key.clone(), item)).collect()
}

impl History {
    pub fn draw(random: &mut Random) -> History {
        let protocol_version = if random.in_thousand(200) { 3 } else { 4 };
        let parameters = Parameters {
            protocol_version,
            checkpoint_interval: 4,
            window: 8,
            ..Parameters::default()
        };
        let mut genesis = Genesis::clone(&Cluster::new(4, PARTIES + 1, parameters).genesis);
        let keys = (0..PARTIES).map(|id| client_key(90 + id).public()).collect();
        genesis.admins = Admins { names: (0..PARTIES).map(party).collect(), keys, needed: 3 };
        // The last client belongs to no party.
        for (id, profile) in (0..).zip(&mut genesis.client_profiles.0) {
            profile.owner = (id < PARTIES).then(|| party(id));
        }
        let mut history = History::start(genesis, None, BTreeMap::new(), START_TIME);
        if random.in_thousand(850) {
            history.set_policy(Some(draw_consent(random)));
        }
        if random.in_thousand(300) {
            history.grow(8, random);
            history = history.restore();
        }
        history.grow(20, random);
        history
    }

    fn start(
        genesis: Genesis,
        base: Option<Base>,
        keys: BTreeMap<Blob, TrueChange>,
        time: Timestamp,
    ) -> History {
        let genesis = genesis.checked().expect("a valid genesis");
        let executor = match base.clone() {
            Some(base) => Executor::on_base(&genesis, Arc::new(KeyValue), base).expect("it fits"),
            None => Executor::genesis(&genesis, Arc::new(KeyValue)),
        };
        let first = Step {
            time,
            record: None,
            changes: Vec::new(),
            keys,
            checkpoint: None,
            end_of_epoch: None,
        };
        History {
            cluster: Cluster::of(4).in_epoch(&ActiveEpoch::first(genesis)),
            steps: vec![first],
            base: base.map(Base::into_tree),
            executor,
            numbers: BTreeMap::new(),
            approvers: BTreeMap::new(),
            causes: Vec::new(),
        }
    }

    fn restore(self) -> History {
        let state = self.executor.state();
        let clients = state.clients_since(None).map(|(_, record)| record).collect();
        let base = Base::new(&KeyValue, state.tree().clone(), clients, Some(self.revision() + 100));
        let mut genesis = Genesis::clone(&self.cluster.genesis);
        genesis.parameters = self.executor.configuration().parameters;
        genesis.origin = Some(Origin {
            cluster: genesis.cluster(),
            seq: self.executor.executed(),
            base: base.digest(),
            client_ids: vec![ClientId(PARTIES + 1)].into(),
        });
        // The old clients keep their keys, and the founders add one.
        genesis.clients = vec![client_key(80).public()].into();
        genesis.client_identities = genesis.clients.clone();
        genesis.client_profiles.0.truncate(1);
        genesis.client_profiles.0[0].name = Name::numbered("founder", 0_u32);
        History::start(genesis, Some(base), self.last().keys.clone(), self.last().time)
    }

    pub fn last(&self) -> &Step {
        self.steps.last().expect("there is a first state")
    }

    /// Whether the cluster has agreed on any time by this number. The null batch has none.
    pub fn has_time(&self, seq: usize) -> bool {
        self.steps[..=seq]
            .iter()
            .any(|step| matches!(step.record, Some(LedgerRecord::Decided(_, Some(_)))))
    }

    fn revision(&self) -> u64 {
        StoreSummary::of(&RawSnapshot::new(self.executor.state().tree())).revision
    }

    fn policy(&self) -> Option<Policy> {
        self.executor.state().policies().pop().map(|protection| protection.policy)
    }

    fn grow(&mut self, batches: usize, random: &mut Random) {
        while self.steps.len() <= batches {
            match (random.below(24), self.policy()) {
                (0, _) => self.end_epoch(),
                (1, _) => self.decide(None),
                (2, _) => self.send(&[(0, KvOperation::Compact(self.revision()))]),
                (3, Some(Policy::Consent { .. })) => self.set_policy(None),
                (4..=5, Some(Policy::Consent { .. })) | (3..=6, None) => {
                    self.set_policy(Some(draw_consent(random)))
                }
                (7, None) => self.set_policy(Some(Policy::Owned)),
                (3..=12, Some(Policy::Owned)) => self.amend(random),
                (6..=18, Some(Policy::Consent { .. })) => self.change_by_consent(random),
                (8..=11 | 19, _) => self.use_lease(random),
                _ => {
                    let operations = (0..random.between(1, 3)).map(|_| draw_write(random));
                    self.send(&Vec::from_iter(operations));
                }
            }
        }
    }

    /// Any party may propose and approve, so some requests are refused or stay open.
    fn change_by_consent(&mut self, random: &mut Random) {
        let mut edits = Vec::new();
        for key in &KEYS[..3] {
            if random.in_thousand(450) {
                let deletes =
                    self.last().keys.contains_key(&Blob::from(*key)) && random.in_thousand(400);
                let value = (!deletes).then(|| draw_value(random));
                edits.push(Edit { key: (*key).into(), value, replaces: None });
            }
        }
        let proposer = random.below(PARTIES.into()) as u32;
        self.send(&[(proposer, KvOperation::Consent(ConsentOperation::Propose(edits.into())))]);
        let latest = self.approvers.keys().next_back().copied().unwrap_or_default();
        let approve =
            |id: u32| (id % PARTIES, KvOperation::Consent(ConsentOperation::Approve(latest)));
        let first = proposer + random.below(3) as u32;
        self.send(&Vec::from_iter((first..first + 3).map(approve)));
    }

    fn use_lease(&mut self, random: &mut Random) {
        let grant = KvOperation::Lease(LeaseOperation::Grant(LEASE, Span::seconds(5)));
        let key = any_of(random, &KEYS).into();
        let put = Put {
            key,
            value: Some(draw_value(random)),
            lease: Some(LEASE),
            returns_previous: false,
        };
        self.send(&[(0, grant), (0, KvOperation::Do(Action::Put(put)))]);
        match random.below(3) {
            0 => self.send(&[(0, KvOperation::Lease(LeaseOperation::Revoke(LEASE)))]),
            1 => {
                let timers = self.executor.state().timers_since(None);
                let ended = Vec::from_iter(timers.map(|(id, timer)| (id, timer.started)));
                let report = |id| BatchItem::TimerReport(self.cluster.timer_report(id, &ended));
                if !ended.is_empty() {
                    self.decide(Some((0..3).map(report).collect()));
                }
            }
            _ => {}
        }
    }

    fn amend(&mut self, random: &mut Random) {
        let key = any_of(random, &KEYS[..3]);
        self.send(&[(1, KvOperation::put(key.as_bytes(), b"owned"))]);
        let heir = Reassignment { party: party(2), value: draw_value(random) };
        let reassignment = random.in_thousand(500).then_some(heir);
        let amendment = Amendment { key: key.into(), holder: Owner::Party(party(1)), reassignment };
        self.enact(Change::AmendKeys(vec![amendment].into()));
    }

    /// The cluster refuses a first policy for a prefix that has keys.
    fn set_policy(&mut self, to: Option<Policy>) {
        if self.policy().is_none() && self.last().keys.keys().any(|key| key.starts_with(b"p/")) {
            self.send(&[(3, KvOperation::Do(delete_prefix(PROTECTED)))]);
        }
        self.enact(Change::SetPolicy { prefix: PROTECTED.into(), from: self.policy(), to });
    }

    /// This also switches a cluster from protocol version 3 to 4.
    fn end_epoch(&mut self) {
        let from = self.executor.configuration().parameters;
        let to = Parameters { protocol_version: 4, batch_items: from.batch_items - 1, ..from };
        self.enact(Change::SetParameters { from, to });
        let keys = (0..4_u16).map(|id| BatchItem::NextKey(self.cluster.next_key(id, 0)));
        self.decide(Some(keys.collect()));
        while self.executor.agreed().next_epoch.end().is_some() {
            self.decide(None);
        }
    }

    fn enact(&mut self, change: Change) {
        // We ask a copy of the state, so that the history doesn't consist of such questions.
        let question =
            Batch::new(self.last().time, vec![self.request(0, &Command::Overview.to_operation())]);
        let answer =
            self.executor.clone().execute(question.digest(), Some(&question)).answers.remove(0);
        let ReplyOutcome::Executed(result) = answer.outcome else { panic!("{answer:?}") };
        let Ok(Ok(Response::Overview(overview))) =
            wire::decode::<CommandResult>(&result, wire::MAX_BYTES)
        else {
            panic!("there is no overview")
        };
        let mut signed = SignedProposal::new(ChangeProposal {
            id: ProposalId { proposer: party(0), serial: overview.next_serials[0] },
            expires: Timestamp(self.last().time.0 + Span::seconds(3_600).0),
            admins: overview.admins,
            basis: overview.basis,
            changes: vec![change].into(),
        });
        for id in 0..PARTIES {
            let cluster = self.cluster.genesis.cluster();
            signed
                .vote(AdminVerdict::Approve, &cluster, &client_key(90 + id))
                .expect("a listed key");
        }
        let request = self.request(0, &Command::Vote(signed).to_operation());
        self.decide(Some(vec![request]));
    }

    fn request(&mut self, client: u32, operation: &[u8]) -> BatchItem {
        let number = self.numbers.entry(client).or_default();
        *number += 1;
        BatchItem::Request(self.cluster.request(client, *number, *number - 1, &[operation]))
    }

    fn send(&mut self, operations: &[(u32, KvOperation)]) {
        let requests = operations
            .iter()
            .map(|(client, operation)| self.request(*client, &operation.to_bytes()));
        let requests = requests.collect();
        self.decide(Some(requests));
    }

    /// Executes a batch with these items, or the null batch.
    fn decide(&mut self, items: Option<Vec<BatchItem>>) {
        let time = Timestamp(self.last().time.0 + Span::seconds(10).0);
        let changes = self.find_changes(items.as_deref().unwrap_or_default(), time);
        let mut keys = self.last().keys.clone();
        for change in &changes {
            match change.value {
                Some(_) => keys.insert(change.key.clone(), change.clone()),
                None => keys.remove(&change.key),
            };
        }

        let seq = self.steps.len() as u64;
        let batch = items.map(|items| Batch::new(time, items));
        let digest = batch.as_ref().map_or(NULL, Batch::digest);
        let outcome = self.executor.execute(digest, batch.as_ref());
        let time = if batch.is_some() { time } else { self.last().time };
        let record = Some(LedgerRecord::Decided(self.cluster.any_committed(0, seq, digest), batch));
        let checkpoint =
            outcome.checkpoint.map(|tree| (self.cluster.any_stable(seq, tree.digest()), tree));
        let configuration = self.executor.configuration();
        let end_of_epoch = checkpoint.as_ref().filter(|_| configuration.start == Seq(seq)).map(
            |(certificate, tree)| {
                let next = self.cluster.epoch.followed_by(&wire::encode(configuration));
                self.cluster = self.cluster.in_epoch(&next.expect("the next epoch"));
                let configuration = tree.prove(&KeyRange::single(system_key(CONFIGURATION)));
                EpochProof { certificate: certificate.clone(), configuration }
            },
        );
        self.steps.push(Step { time, record, changes, keys, checkpoint, end_of_epoch });
    }

    /// Executes each beginning of the batch on a copy, to see changes that a later item undoes.
    fn find_changes(&mut self, items: &[BatchItem], time: Timestamp) -> Vec<TrueChange> {
        let mut changes = Vec::new();
        let mut before = items_of(&self.executor);
        for (index, item) in items.iter().enumerate() {
            let batch = Batch::new(time, items[..=index].to_vec());
            let mut copy = self.executor.clone();
            let answer = copy.execute(batch.digest(), Some(&batch)).answers.pop();
            let (cause, consent) = self.note_cause(item, answer.map(|answer| answer.outcome));
            let is_permanent =
                consent.len() > 1 && self.executor.configuration().parameters.protocol_version > 3;
            let after = items_of(&copy);
            for key in KEYS.map(Blob::from) {
                if before.get(&key) != after.get(&key) {
                    let value = after.get(&key).map(|item| item.value.clone());
                    changes.push(TrueChange { key, value, consent: consent.clone(), is_permanent });
                    self.causes.push(cause);
                }
            }
            before = after;
        }
        changes
    }

    /// What kind of item this is, and who has consented to it if it concerns a change request.
    fn note_cause(
        &mut self,
        item: &BatchItem,
        outcome: Option<ReplyOutcome>,
    ) -> (&'static str, Vec<Name>) {
        let (BatchItem::Request(request), Some(ReplyOutcome::Executed(result))) = (item, outcome)
        else {
            return ("an expiry", Vec::new());
        };
        let cause = match (
            KvOperation::from_bytes(&request.body.operations[0]),
            KvResult::from_bytes(&result),
        ) {
            (Ok(_), Ok(KvResult::Done { outcome: KvOutcome::Request(open, _), .. })) => {
                let approvers = self.approvers.entry(open.number).or_default();
                let sender = party(request.body.client.0);
                if !approvers.contains(&sender) {
                    approvers.push(sender);
                }
                return ("a change request", approvers.clone());
            }
            (Ok(KvOperation::Lease(_)), _) => "a revocation",
            (Ok(KvOperation::Txn(_)), _) => "a transaction",
            (Ok(_), _) => "a write",
            (Err(_), _) => "an amendment",
        };
        (cause, Vec::new())
    }
}

fn draw_consent(random: &mut Random) -> Policy {
    let left_out = random.below(u64::from(PARTIES) + 1) as u32;
    let parties = (0..PARTIES).filter(|id| *id != left_out).map(party).collect();
    Policy::Consent { needed: any_of(random, &[1, 2, 2, 2, 2, 3]), parties }
}

/// There are few values, so that some writes repeat the one that a key has.
fn draw_value(random: &mut Random) -> Blob {
    any_of(random, &["", "yes", "no"]).into()
}

fn delete_prefix(prefix: &str) -> Action {
    Action::Delete(Delete { keys: KeyRange::prefix(prefix), returns_previous: false })
}

fn draw_write(random: &mut Random) -> (u32, KvOperation) {
    let key = any_of(random, &KEYS);
    let operation = match random.below(6) {
        0 => KvOperation::delete(key.as_bytes()),
        1 => KvOperation::Do(delete_prefix(key)),
        2 => {
            let then = vec![Action::put("p", "first"), Action::put(KEYS[1], "second")].into();
            KvOperation::Txn(vec![Block { then, ..Block::default() }].into())
        }
        _ => KvOperation::put(key.as_bytes(), &draw_value(random)),
    };
    (random.below(u64::from(PARTIES) + 1) as u32, operation)
}
