//! The data that each call finds, and what another client may do to it.

use super::script;
use quorate_core::name::Name;
use quorate_core::types::{ClientId, Epoch, ReplicaId, Seq, Span};
use quorate_core::wire::{self, Blob, List};
use quorate_kv::{
    Action, ChangeRequest, ConsentOperation, Edit, Event, Item, KvOperation, KvOutcome, KvRefusal,
    KvResult, LeaseId, LeaseOperation, LimitError, Put, Range, model,
};
use quorate_message::{Command, CommandResult, Response};
use quorate_session::lease::enter_queue;
use quorate_state::{ClientRecord, KeyRange, Owner, Policy, Protection, clients};
use std::collections::BTreeMap;
use std::time::Duration;

/// The keys that calls write. The last one needs consent.
pub const KEYS: [&str; 5] = ["a/1", "a/3", "b/1", "c", "joint/a"];

/// The revisions of the store before a call.
pub const COMPACTED: u64 = 4;
pub const HELD_SINCE: u64 = 7;
pub const LATEST: u64 = 8;

/// A page of a list ends before this key.
const END_OF_PAGE: &[u8] = b"b";

const CLIENT: ClientId = ClientId(0);
const OTHER: ClientId = ClientId(1);

/// A further client of the scripted client's party.
const COLLEAGUE: ClientId = ClientId(2);

/// All operations are in one batch, so that their results don't depend on how many went before.
const SEQ: u64 = 1;

/// The store's time when a test begins.
const BEGINNING: Span = Span::seconds(5);

#[derive(Clone)]
pub struct Store {
    model: model::Store,
    time: Span,
    /// Whether the store refuses results with several items.
    pub has_large_results: bool,
    /// Whether a page has only one item or event.
    pub has_small_pages: bool,
    /// The end of each lease that was granted while the clock was running. `None` if the clock
    /// stands still.
    expiries: Option<BTreeMap<LeaseId, Span>>,
}

impl Default for Store {
    fn default() -> Store {
        thread_local! {
            static INITIAL: Store = Store::new();
        }
        INITIAL.with(Store::clone)
    }
}

/// All that a client can find out about a store.
#[derive(Clone, PartialEq, Debug)]
pub struct Content {
    pub revision: u64,
    pub compacted: u64,
    pub items: Vec<Item>,
    /// Each lease with its remaining time.
    pub leases: Vec<(LeaseId, Span)>,
    pub requests: Vec<ChangeRequest>,
}

/// What another client may do during a call.
pub fn writes_of_others() -> Vec<KvOperation> {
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

fn client_records() -> [ClientRecord; 3] {
    ["acme", "dune", "acme"].map(|name| ClientRecord {
        name: name.into(),
        owner: Owner::Party(party(name)),
        ..ClientRecord::default()
    })
}

fn policies() -> Vec<Protection> {
    let of_all = |prefix: &str, parties: &[&str]| {
        let needed = parties.len() as _;
        let policy =
            Policy::Consent { needed, parties: parties.iter().copied().map(party).collect() };
        Protection { prefix: prefix.into(), policy, since: 1 }
    };
    vec![of_all("joint/", &["acme", "dune"]), of_all("trio/", &["acme", "dune", "fern"])]
}

impl Store {
    fn new() -> Store {
        let mut store = Store {
            model: model::Store::new(u64::MAX),
            time: Span(0),
            has_large_results: false,
            has_small_pages: false,
            expiries: None,
        };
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
            (CLIENT, grant(1)),
            (CLIENT, grant(2)),
            (OTHER, put("a/1", 0)),
            (OTHER, put("a/2", 0)),
            (CLIENT, put("a/3", 1)),
            (OTHER, put("b/1", 0)),
            (OTHER, put("b/2", 1)),
            (CLIENT, enter_queue(b"held", LeaseId(2), b"old")),
            (OTHER, propose("joint/a", "old")),
            (CLIENT, KvOperation::Consent(ConsentOperation::Approve(1))),
            // Request 2 waits for the client's party, and request 3 waits for the other one.
            (OTHER, propose("joint/a", "proposed")),
            (CLIENT, propose("joint/b", "proposed")),
            (OTHER, KvOperation::Compact(COMPACTED)),
        ];
        for (client, operation) in past {
            let result = store.execute(client, &operation);
            assert!(matches!(result, KvResult::Done { .. }), "{operation:?}: {result:?}");
        }
        assert_eq!(store.revision(), LATEST);

        // Now a renewal changes the remaining time of its lease.
        store.time = BEGINNING;
        store
    }

    pub fn revision(&self) -> u64 {
        self.model.revision_at(SEQ)
    }

    fn execute(&mut self, client: ClientId, operation: &KvOperation) -> KvResult {
        self.model.caller.id = client;
        let mut result = self.model.execute(&operation.to_bytes(), self.time.0, SEQ);
        if self.has_small_pages && client == CLIENT {
            shorten_page(operation, &mut result);
        }
        result
    }

    pub(super) fn follow_clock(&mut self) {
        self.expiries = Some(BTreeMap::new());
    }

    pub(super) fn until_next_expiry(&self) -> Option<Duration> {
        let end = self.expiries.as_ref()?.values().min()?;
        Some(Span(end.0 - self.time.0).into())
    }

    pub(super) fn expire_leases(&mut self) {
        let Some(expiries) = &mut self.expiries else { return };
        self.time = BEGINNING.plus(script::elapsed());
        expiries.retain(|LeaseId(id), end| {
            if *end <= self.time {
                self.model.report_timers(ReplicaId(0), &[(*id, Seq(SEQ))], Epoch::FIRST, 1, SEQ);
            }
            *end > self.time
        });
    }

    pub fn has_lease(&self, lease: LeaseId) -> bool {
        self.model.has_lease(lease)
    }

    pub fn execute_for_other(&mut self, operation: &KvOperation) {
        self.execute(OTHER, operation);
    }

    pub fn approve_for_colleague(&mut self, request: u64) {
        self.execute(COLLEAGUE, &KvOperation::Consent(ConsentOperation::Approve(request)));
    }

    /// Revokes the client `COLLEAGUE`, so that its consents lapse.
    pub fn revoke_colleague(&mut self) {
        let mut records = client_records();
        records[COLLEAGUE.0 as usize].is_revoked = true;
        self.model.follow(&policies(), &records, SEQ);
    }

    /// Executes an operation of the scripted client.
    pub fn order(&mut self, operation: &KvOperation) -> KvResult {
        let may_be_large = matches!(operation, KvOperation::Do(_) | KvOperation::Txn(_));
        if self.has_large_results
            && may_be_large
            && let KvResult::Done { outcome, .. } = self.clone().execute(CLIENT, operation)
            && items_in(&outcome) > 1
        {
            return KvResult::Refused(KvRefusal::Limit(LimitError::Result { max: 1 }));
        }
        let result = self.execute(CLIENT, operation);
        if let KvOperation::Lease(LeaseOperation::Grant(id, _) | LeaseOperation::KeepAlive(id)) =
            operation
            && let KvResult::Done { outcome: KvOutcome::Lease { ttl, .. }, .. } = &result
            && let Some(expiries) = &mut self.expiries
        {
            expiries.insert(*id, self.time.plus(*ttl));
        }
        result
    }

    /// Answers a query of the scripted client. A long list has several pages.
    pub fn read(&mut self, query: &KvOperation) -> KvResult {
        assert!(query.is_read(), "{query:?} may write, so it must be ordered");
        let is_long = |range: &Range| {
            range.keys.contains(END_OF_PAGE)
                && *range.keys.from != *END_OF_PAGE
                && range.sort.is_none()
        };
        let range = match query {
            KvOperation::Do(Action::Range(range)) if is_long(range) => range,
            _ => return self.execute(CLIENT, query),
        };
        let keys = KeyRange::between(&range.keys.from, END_OF_PAGE);
        let first_page = KvOperation::Do(Action::Range(Range { keys, ..range.clone() }));
        let mut result = self.execute(CLIENT, &first_page);
        if let KvResult::Done { outcome: KvOutcome::Range { next, .. }, .. } = &mut result {
            next.get_or_insert(END_OF_PAGE.into());
        }
        result
    }

    /// The keys under a lock's name at a revision, even if that was compacted since.
    pub fn queue_at(&self, name: &[u8], revision: u64) -> Vec<Item> {
        let mut queue = self.items_at(&KeyRange::prefix([name, b"/"].concat()), revision);
        queue.sort_by_key(|item| item.created);
        queue
    }

    /// The keys of a range at a revision, even if that was compacted since.
    pub fn items_at(&self, keys: &KeyRange, revision: u64) -> Vec<Item> {
        if revision == self.revision() {
            let all = self.model.at(SEQ).values();
            return all.filter(|item| keys.contains(&item.key)).cloned().collect();
        }
        let events = self.model.events(keys, 0, revision).into_iter();
        let items = BTreeMap::from_iter(events.map(|event| (event.key, event.item)));
        items.into_values().flatten().collect()
    }

    /// All changes of a range after a revision, even if they were compacted since.
    pub fn events_after(&self, keys: &KeyRange, after: u64) -> Vec<Event> {
        self.model.events(keys, after, self.revision())
    }

    pub fn content(&mut self) -> Content {
        let mut ask = |operation| match self.execute(CLIENT, &operation) {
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
    let all = [CLIENT, OTHER, COLLEAGUE].into_iter().zip(client_records());
    Some(wire::encode(&all.filter(|(id, _)| *id >= first).collect::<List<_>>()).into())
}

/// Keeps only the first event or item, as if they were all large.
fn shorten_page(operation: &KvOperation, result: &mut KvResult) {
    let KvResult::Done { outcome, .. } = result else { return };
    match (operation, outcome) {
        (_, KvOutcome::Events { events, through }) if events.len() > 1 => {
            *through = events[1].revision - 1;
            events.0.truncate(1);
        }
        (
            KvOperation::Do(Action::Range(Range { sort: None, .. })),
            KvOutcome::Range { items, next, .. },
        ) if items.len() > 1 => {
            *next = Some(items[1].key.clone());
            items.0.truncate(1);
        }
        _ => {}
    }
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
