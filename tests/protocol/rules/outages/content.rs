//! What a restored cluster must contain, according to RS-3 to RS-5 and HI-5.
//!
//! The data is compared through the answers that clients get, so these checks share no code with
//! the restore.

use super::Reached;
use super::history::BOUNDS;
use crate::commands::{key, name, party};
use quorate_core::name::Name;
use quorate_core::random::Random;
use quorate_core::types::{ClientId, Seq, Timestamp};
use quorate_execution::Executor;
use quorate_kv::{
    Action, ChangeCause, ChangeRequest, ConsentOperation, Edit, HistoryQuery, KeyValue,
    KvOperation, KvOutcome, KvRefusal, KvResult, LeaseOperation, Range, RecordedChange,
    StoreSummary,
};
use quorate_ledger::restore::{LaterChange, Restored};
use quorate_message::origin::number_clients;
use quorate_message::{Admins, ClientProfile, Genesis, Origin};
use quorate_state::{
    Base, ClientRecord, KeyRange, Moment, Owner, Protection, RawSnapshot, RequestLimits, Rights,
    State, Touched,
};
use std::sync::Arc;

/// A copy of a state, with a further client that may read everything.
struct Inspector(State);

impl Inspector {
    const CLIENT: ClientId = ClientId(1_000);
    const NOW: Moment = Moment { seq: Seq(1_000_000), time: Timestamp(u64::MAX / 2) };

    fn of(state: &State) -> Inspector {
        let mut state = state.clone();
        let record = ClientRecord { owner: party("admin-0"), ..ClientRecord::default() };
        state.set_client(Inspector::CLIENT, record, Inspector::NOW.seq);
        Inspector(state)
    }

    fn of_base(base: &Base) -> Inspector {
        let mut state = State::on_base(Arc::new(KeyValue), RequestLimits::default(), base.clone());
        for (id, record) in (0..).map(ClientId).zip(base.clients()) {
            state.set_client(id, record.clone(), Seq::GENESIS);
        }
        Inspector::of(&state)
    }

    fn try_ask(&mut self, operation: KvOperation) -> Result<KvOutcome, KvRefusal> {
        let bytes = operation.to_bytes();
        let (result, _) = self.0.apply_without_session(&Inspector::NOW, Inspector::CLIENT, &bytes);
        match KvResult::from_bytes(&result).expect("a valid result") {
            KvResult::Done { outcome, .. } => Ok(outcome),
            KvResult::Refused(refusal) => Err(refusal),
        }
    }

    fn ask(&mut self, operation: KvOperation) -> KvOutcome {
        self.try_ask(operation).expect("the inspector may ask that")
    }

    fn items_at(&mut self, revision: u64) -> Result<KvOutcome, KvRefusal> {
        self.try_ask(KvOperation::Do(Action::Range(Range {
            revision,
            ..Range::of(KeyRange::all())
        })))
    }

    /// Each lease with its TTL and its keys.
    fn leases(&mut self) -> Vec<KvOutcome> {
        let KvOutcome::Leases(ids) = self.ask(KvOperation::Lease(LeaseOperation::List)) else {
            unreachable!("a list of leases returns leases")
        };
        ids.into_iter().map(|id| self.ask(KvOperation::Lease(LeaseOperation::Info(id)))).collect()
    }

    fn requests(&mut self) -> Vec<ChangeRequest> {
        match self.ask(KvOperation::Consent(ConsentOperation::List(0))) {
            KvOutcome::Requests(requests) => requests.0,
            _ => unreachable!("a list of requests returns requests"),
        }
    }

    /// The changes that leave permanent entries: those to which several parties have consented.
    fn consents(&mut self) -> Vec<RecordedChange> {
        let mut all = Vec::new();
        for key in ["b", "ba", "b\0", "b\0\0"] {
            let query = HistoryQuery { key: key.into(), until: 0, limit: 100 };
            let KvOutcome::History(page) = self.ask(KvOperation::History(query)) else {
                unreachable!("a query of the history returns a page")
            };
            let consents = page.changes().filter(|change| matches!(&change.cause, ChangeCause::Consent(parties) if parties.len() > 1));
            // The value of a compacted change may be known only by its digest.
            all.extend(consents.map(|change| RecordedChange {
                value: None,
                is_restored: false,
                ..change.clone()
            }));
        }
        all
    }
}

pub fn last_request(state: &State) -> u64 {
    Inspector::of(state).requests().last().map_or(0, |request| request.number)
}

fn revision_of(state: &State) -> u64 {
    StoreSummary::of(&RawSnapshot::new(state.tree())).revision
}

/// `at_stop` is the state that was restored, and `at_end` is the last one that the inputs reach.
pub fn assert_base(
    restored: &Restored,
    at_stop: &Executor,
    at_end: &Executor,
    reached: &mut Reached,
) {
    assert_eq!(restored.time, at_stop.agreed().time);
    assert_eq!(restored.parameters, at_stop.configuration().parameters);

    // Reading the file refuses all entries that no base may have, such as sessions and proposals.
    let mut file = Vec::new();
    restored.base.write(&mut file).expect("there is memory");
    let base = Base::read(&file[..], restored.base.digest()).expect("a valid base");
    assert_eq!(base.clients(), restored.base.clients());
    let tree = restored.base.clone().into_tree();
    assert!(tree.range(&KeyRange::all()).all(|(_, entry)| entry.changed == Seq::GENESIS));

    let highest = revision_of(at_end.state());
    assert_eq!(restored.revisions, Some((highest, highest + super::MARGIN)));
    assert_data(&base, at_stop.state(), highest + super::MARGIN, reached);

    let without_change = |protection| Protection { since: 0, ..protection };
    let policies = at_stop.state().policies();
    assert_eq!(base.policies(), Vec::from_iter(policies.iter().cloned().map(without_change)));
    let has_later_policies = reached.note("later policy", policies != at_end.state().policies());
    assert_eq!(restored.has_later_policies, has_later_policies);

    assert_eq!(base.clients().len(), at_stop.state().clients_since(None).count());
    let records = at_stop.state().clients_since(None).zip(at_end.state().clients_since(None));
    for (client, ((id, earlier), (_, later))) in base.clients().iter().zip(records) {
        let of_client = restored.later_changes.iter().filter(|(changed, _)| *changed == id);
        let reported = Vec::from_iter(of_client.map(|(_, change)| *change));
        assert_client(client, &earlier, &later, &reported, reached);
    }
}

/// RS-3, HI-5
fn assert_data(base: &Base, at_stop: &State, revision: u64, reached: &mut Reached) {
    let mut old = Inspector::of(at_stop);
    let mut new = Inspector::of_base(base);
    assert_eq!(revision_of(&new.0), revision);
    assert_eq!(new.items_at(0), old.items_at(0));
    assert_eq!(new.items_at(revision - 1), Err(KvRefusal::Compacted));
    assert_eq!(StoreSummary::of(&base.data()).history_bytes, 0);
    assert_eq!(new.leases(), old.leases());
    assert_eq!(new.consents(), old.consents());
    assert_eq!(new.requests(), []);
    // The old cluster may have given out later numbers, and a late approval must not fit a new request.
    let proposal = ConsentOperation::Propose(vec![Edit::put("b", "")].into());
    if let Ok(KvOutcome::Request(request, _)) = new.try_ask(KvOperation::Consent(proposal)) {
        assert!(request.number > revision, "{request:?}");
        reached.note("a first change request", old.requests().is_empty());
    }
    reached.note("permanent entries", !old.consents().is_empty());
    reached.note("change requests", !old.requests().is_empty());

    let running = |state: &State| {
        Vec::from_iter(state.timers_since(None).map(|(id, timer)| (id, timer.owner, timer.span)))
    };
    assert_eq!(running(&new.0), running(at_stop));
    for (_, timer) in new.0.timers_since(None) {
        assert!(timer.started == Seq::GENESIS && timer.reports.is_empty(), "{timer:?}");
    }
    let is_reported = at_stop.timers_since(None).any(|(_, timer)| !timer.reports.is_empty());
    reached.note("a timer with reports", is_reported);
}

/// What these rights allow: each key that rights can tell apart, and then the leases of others.
fn allowed_by(rights: &Rights) -> Vec<bool> {
    let keys = BOUNDS.map(KeyRange::single).into_iter();
    let touches = keys.flat_map(|keys| [Touched::read(keys.clone()), Touched::written(keys)]);
    touches.map(|touched| rights.allow(&touched)).chain([rights.are_unlimited()]).collect()
}

/// RS-4
fn assert_client(
    client: &ClientRecord,
    earlier: &ClientRecord,
    later: &ClientRecord,
    reported: &[LaterChange],
    reached: &mut Reached,
) {
    assert_eq!((&client.name, &client.owner), (&earlier.name, &earlier.owner));
    assert_eq!(client.is_revoked, later.is_revoked);
    assert_eq!(client.keys, later.keys);
    let both = allowed_by(&earlier.rights).into_iter().zip(allowed_by(&later.rights));
    let common = Vec::from_iter(both.map(|(earlier, later)| earlier && later));
    assert_eq!(allowed_by(&client.rights), common, "{earlier:?} and {later:?}");
    if later.is_revoked {
        let is_news = reached.note("later revocation", !earlier.is_revoked);
        return assert_eq!(reported, Vec::from_iter(is_news.then_some(LaterChange::Revoked)));
    }

    let rate = |client: &ClientRecord| client.rights.max_rate.unwrap_or(u32::MAX);
    let bytes = |client: &ClientRecord| client.rights.max_bytes.unwrap_or(u64::MAX);
    assert_eq!(rate(client), rate(earlier).min(rate(later)));
    assert_eq!(bytes(client), bytes(earlier).min(bytes(later)));

    let has_new_keys = earlier.keys != later.keys;
    let has_lost_rights = client.rights != earlier.rights;
    let expected = [
        has_new_keys.then_some(LaterChange::KeysReplaced),
        has_lost_rights.then_some(LaterChange::RightsLowered),
    ];
    assert_eq!(reported, Vec::from_iter(expected.into_iter().flatten()));
    reached.note("later keys and lower rights", has_new_keys && has_lost_rights);
    reached.note("later keys with an overlap", has_new_keys && later.keys.len() > 1);
    reached.note(
        "rights both gained and lost",
        ![&earlier.rights, &later.rights].map(allowed_by).contains(&common),
    );
}

/// RS-5: founds a cluster on the base, with random parties and first clients.
pub fn assert_founding(old: &Genesis, base: &Base, random: &mut Random, reached: &mut Reached) {
    let choices: [&[&str]; 5] = [
        &["admin-0", "admin-1"],
        &["admin-0", "other"],
        &["admin-1", "other"],
        &["admin-0"],
        &["other"],
    ];
    let parties =
        Vec::from_iter(random.pick(&choices).expect("a choice").iter().copied().map(name));
    let first_name =
        name(random.pick(&["client-1", "client-2", "client-3", "new"]).expect("a choice"));
    let first_owner = random.pick(&parties).expect("a party").clone();

    let client_ids = number_clients([&first_name], base.clients());
    let origin = Origin { cluster: old.cluster(), seq: Seq(1), base: base.digest(), client_ids };
    let profile = ClientProfile {
        name: first_name.clone(),
        owner: Some(first_owner.clone()),
        rights: Rights::default(),
    };
    let admin_keys = (200..).map(|seed| key(seed).public()).take(parties.len()).collect();
    let genesis = Genesis {
        admins: Admins {
            names: parties.clone().into(),
            keys: admin_keys,
            needed: parties.len() as u16,
        },
        clients: vec![key(210).public()].into(),
        client_identities: vec![key(211).public()].into(),
        client_profiles: vec![profile].into(),
        origin: Some(origin),
        ..old.clone()
    };
    let (_, first) = genesis.first_clients().next().expect("it has one");
    let expected = clients_after_founding(base, &parties, first);
    reached.note("a founder's client is refused", expected.is_none());

    let genesis = genesis.checked().expect("a valid genesis");
    let founded = Executor::on_base(&genesis, Arc::new(KeyValue), base.clone()).ok();
    let clients = founded.map(|founded| {
        Vec::from_iter(founded.state().clients_since(None).map(|(_, client)| client))
    });
    assert_eq!(clients, expected);
}

/// None if the founder's client conflicts with a restored one.
fn clients_after_founding(
    base: &Base,
    parties: &[Name],
    first: ClientRecord,
) -> Option<Vec<ClientRecord>> {
    let has_heir = parties.len() == 1 && base.policies().is_empty();
    let mut clients = base.clients().to_vec();
    for client in clients.iter_mut().filter(|client| !client.is_revoked) {
        if has_heir {
            client.owner = Owner::Party(parties[0].clone());
        } else if !parties.iter().any(|party| client.owner.party() == Some(party)) {
            *client = client.clone().revoked();
        }
    }

    let Some(namesake) = clients.iter_mut().find(|client| client.name == first.name) else {
        clients.push(first);
        return Some(clients);
    };
    if namesake.owner != first.owner && !has_heir {
        return None;
    }
    if namesake.is_revoked {
        *namesake = first;
    } else {
        namesake.keys = first.keys.iter().chain(&namesake.keys).take(4).copied().collect();
    }
    Some(clients)
}
