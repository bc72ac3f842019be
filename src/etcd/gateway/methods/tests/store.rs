//! The data that each call finds, and what another client may do to it.

use quorate_core::name::Name;
use quorate_core::types::{ClientId, Span};
use quorate_core::wire::{self, Blob, List};
use quorate_kv::{
    Action, ChangeRequest, ConsentOperation, Edit, Item, KvOperation, KvOutcome, KvRefusal,
    KvResult, LeaseId, LeaseOperation, LimitError, Put, Range, model,
};
use quorate_message::{Command, CommandResult, Response};
use quorate_session::lease::enter_queue;
use quorate_state::{ClientRecord, KeyRange, Owner, Policy, Protection, clients};

/// The keys that calls write. The last one needs consent.
pub(super) const KEYS: [&str; 5] = ["a/1", "a/3", "b/1", "c", "joint/a"];

/// The revisions of the store before a call.
pub(super) const COMPACTED: u64 = 4;
pub(super) const HELD_SINCE: u64 = 7;
pub(super) const LATEST: u64 = 8;

/// A page of a list ends before this key.
const END_OF_PAGE: &[u8] = b"b";

const GATEWAY: ClientId = ClientId(0);
const OTHER: ClientId = ClientId(1);

/// All operations are in one batch, so that their results don't depend on how many went before.
const SEQ: u64 = 1;

#[derive(Clone)]
pub(super) struct Store {
    model: model::Store,
    time: Span,
}

/// All that a client can find out about a store.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Content {
    pub(super) revision: u64,
    pub(super) compacted: u64,
    pub(super) items: Vec<Item>,
    /// Each lease with its remaining time.
    pub(super) leases: Vec<(LeaseId, Span)>,
    pub(super) requests: Vec<ChangeRequest>,
}

/// What another client may do during a call.
pub(super) fn writes_of_others() -> Vec<KvOperation> {
    vec![
        KvOperation::Do(Action::put("a/1", "other")),
        KvOperation::Do(Action::put("b/2", "other")),
        KvOperation::delete(b"a/2"),
        KvOperation::delete(b"held/2"),
        enter_queue(b"held", LeaseId(2), b"other"),
        enter_queue(b"free", LeaseId(2), b"other"),
        KvOperation::Lease(LeaseOperation::Revoke(LeaseId(1))),
        KvOperation::Consent(ConsentOperation::Withdraw(2)),
        KvOperation::Consent(ConsentOperation::Approve(3)),
    ]
}

fn party(name: &str) -> Name {
    name.parse().expect("a valid name")
}

fn client_records() -> [ClientRecord; 2] {
    ["acme", "dune"].map(|name| ClientRecord {
        name: name.into(),
        owner: Owner::Party(party(name)),
        ..ClientRecord::default()
    })
}

fn policies() -> Vec<Protection> {
    let policy = Policy::Consent { needed: 2, parties: vec![party("acme"), party("dune")].into() };
    vec![Protection { prefix: "joint/".into(), policy, since: 1 }]
}

impl Store {
    pub(super) fn new() -> Store {
        let mut store = Store { model: model::Store::new(u64::MAX), time: Span(0) };
        store.model.parties.extend(["acme".to_owned(), "dune".to_owned()]);
        store.model.follow(&policies(), &client_records(), 0);

        let grant = |id| KvOperation::Lease(LeaseOperation::Grant(LeaseId(id), Span::seconds(60)));
        let put = |key: &str, lease| {
            let value = Some("old".into());
            let lease = Some(LeaseId(lease));
            let put = Put { key: key.into(), value, lease, returns_previous: false };
            KvOperation::Do(Action::Put(put))
        };
        let propose = |key: &str, value: &str| {
            KvOperation::Consent(ConsentOperation::Propose(vec![Edit::put(key, value)].into()))
        };
        let past = [
            (GATEWAY, grant(1)),
            (GATEWAY, grant(2)),
            (OTHER, put("a/1", 0)),
            (OTHER, put("a/2", 0)),
            (GATEWAY, put("a/3", 1)),
            (OTHER, put("b/1", 0)),
            (OTHER, put("b/2", 1)),
            (GATEWAY, enter_queue(b"held", LeaseId(2), b"old")),
            (OTHER, propose("joint/a", "old")),
            (GATEWAY, KvOperation::Consent(ConsentOperation::Approve(1))),
            // Request 2 waits for the gateway's party, and request 3 waits for the other one.
            (OTHER, propose("joint/a", "proposed")),
            (GATEWAY, propose("joint/b", "proposed")),
            (OTHER, KvOperation::Compact(COMPACTED)),
        ];
        for (client, operation) in past {
            let result = store.execute(client, &operation);
            assert!(matches!(result, KvResult::Done { .. }), "{operation:?}: {result:?}");
        }
        assert_eq!(store.revision(), LATEST);

        // Now a renewal changes the remaining time of its lease.
        store.time = Span::seconds(5);
        store
    }

    pub(super) fn revision(&self) -> u64 {
        self.model.revision_at(SEQ)
    }

    fn execute(&mut self, client: ClientId, operation: &KvOperation) -> KvResult {
        self.model.caller.id = client;
        self.model.execute(&operation.to_bytes(), self.time.0, SEQ)
    }

    pub(super) fn execute_for_other(&mut self, operation: &KvOperation) {
        self.execute(OTHER, operation);
    }

    /// Executes an operation of the gateway.
    pub(super) fn order(&mut self, operation: &KvOperation, has_large_results: bool) -> KvResult {
        let may_be_large = matches!(operation, KvOperation::Do(_) | KvOperation::Txn(_));
        if has_large_results
            && may_be_large
            && let KvResult::Done { outcome, .. } = self.clone().execute(GATEWAY, operation)
            && items_in(&outcome) > 1
        {
            return KvResult::Refused(KvRefusal::Limit(LimitError::Result { max: 1 }));
        }
        self.execute(GATEWAY, operation)
    }

    /// Answers a query of the gateway. A long list has several pages.
    pub(super) fn read(&mut self, query: &KvOperation) -> KvResult {
        assert!(query.is_read(), "{query:?} may write, so it must be ordered");
        let is_long = |range: &Range| {
            range.keys.contains(END_OF_PAGE)
                && *range.keys.from != *END_OF_PAGE
                && range.sort.is_none()
        };
        let range = match query {
            KvOperation::Do(Action::Range(range)) if is_long(range) => range,
            _ => return self.execute(GATEWAY, query),
        };
        let keys = KeyRange::between(&range.keys.from, END_OF_PAGE);
        let first_page = KvOperation::Do(Action::Range(Range { keys, ..range.clone() }));
        let mut result = self.execute(GATEWAY, &first_page);
        if let KvResult::Done { outcome: KvOutcome::Range { next, .. }, .. } = &mut result {
            next.get_or_insert(END_OF_PAGE.into());
        }
        result
    }

    /// The keys under a lock's name at a revision, even if that was compacted since.
    pub(super) fn queue_at(&self, name: &[u8], revision: u64) -> Vec<Item> {
        let mut queue: Vec<Item> = Vec::new();
        for event in self.model.events(&KeyRange::prefix([name, b"/"].concat()), 0, revision) {
            queue.retain(|item| item.key != event.key);
            queue.extend(event.item);
        }
        queue.sort_by_key(|item| item.created);
        queue
    }

    pub(super) fn content(&mut self) -> Content {
        let mut ask = |operation| match self.execute(GATEWAY, &operation) {
            KvResult::Done { outcome, .. } => outcome,
            KvResult::Refused(refusal) => panic!("{operation:?}: {refusal}"),
        };
        let KvOutcome::Leases(ids) = ask(KvOperation::Lease(LeaseOperation::List)) else {
            unreachable!("a list of leases returns leases")
        };
        let with_time = |id| match ask(KvOperation::Lease(LeaseOperation::Info(id))) {
            KvOutcome::Lease { remaining, .. } => (id, remaining),
            _ => unreachable!("a query of a lease returns it"),
        };
        let leases = ids.into_iter().map(with_time).collect();
        let KvOutcome::Requests(requests) = ask(KvOperation::Consent(ConsentOperation::List(0)))
        else {
            unreachable!("a list of requests returns requests")
        };
        Content {
            revision: self.revision(),
            compacted: self.model.retained_at(SEQ).0,
            items: self.model.at(SEQ).values().cloned().collect(),
            leases,
            requests: requests.0,
        }
    }
}

/// Answers what the replicas answer themselves, and don't pass to the store.
pub(super) fn answer_outside_store(operation: &[u8]) -> Option<Blob> {
    if operation == &Command::Policies.to_operation()[..] {
        let result: CommandResult = Ok(Response::Policies(policies().into()));
        return Some(wire::encode(&result).into());
    }
    let first = clients::decode_query(operation)?;
    let all = [GATEWAY, OTHER].into_iter().zip(client_records());
    Some(wire::encode(&all.filter(|(id, _)| *id >= first).collect::<List<_>>()).into())
}

fn items_in(outcome: &KvOutcome) -> usize {
    match outcome {
        KvOutcome::Range { items, .. } | KvOutcome::Deleted { previous: items, .. } => items.len(),
        KvOutcome::Put { previous } => previous.iter().count(),
        KvOutcome::Txn(blocks) => {
            blocks.iter().flat_map(|block| &block.outcomes).map(items_in).sum()
        }
        _ => 0,
    }
}
