//! Tests of policies and change requests (PO).

use super::*;
use crate::model::Caller;
use quorate_core::name::Name;
use quorate_state::{
    Base, ClientRecord, Owner, Policy, PolicyRefusal, Protection, Registry, Right, Rights,
};

pub(super) const ACME: u32 = 0;
pub(super) const ACME_TOO: u32 = 1;
pub(super) const BOLT: u32 = 2;
pub(super) const CORA: u32 = 3;
pub(super) const DUNE: u32 = 4;
pub(super) const NOBODY: u32 = 5;

pub(super) fn name(text: &str) -> Name {
    text.parse().expect("a name")
}

pub(super) fn rights(prefix: &str, write: bool) -> Rights {
    let right = Right { keys: KeyRange::prefix(prefix.as_bytes()), read: true, write };
    Rights { keys: vec![right].into(), ..Rights::default() }
}

pub(super) fn consent(needed: u16) -> Policy {
    Policy::Consent { needed, parties: ["acme", "bolt", "cora"].map(name).to_vec().into() }
}

/// A store whose clients have all rights at first. Each operation has a batch of its own.
pub(super) struct Parties {
    pub(super) state: State,
    seq: u64,
    /// While this is set, operations and commands join the last batch instead.
    continues_batch: bool,
    pub(super) stopped_time: Option<Timestamp>,
    clients: Vec<ClientRecord>,
}

impl Parties {
    pub(super) fn new() -> Parties {
        let owners =
            ["acme", "acme", "bolt", "cora", "dune"].map(|party| Owner::Party(name(party)));
        let record = |(id, owner)| ClientRecord {
            name: Name::numbered("client", id).to_blob(),
            owner,
            ..Default::default()
        };
        let clients =
            Vec::from_iter((0_u32..).zip(owners.into_iter().chain([Owner::Nobody])).map(record));
        let mut state = state();
        for (id, record) in (0..).zip(&clients) {
            state.set_client(ClientId(id), record.clone(), Seq(0));
        }
        Parties { state, seq: 0, continues_batch: false, stopped_time: None, clients }
    }

    pub(super) fn with(policy: Policy) -> Parties {
        let mut store = Parties::new();
        store.protect("p/", policy).expect("an empty prefix");
        store
    }

    /// Seconds pass between batches, so no client is in debt, unless the time is stopped.
    fn next(&mut self) -> Moment {
        self.seq += u64::from(!self.continues_batch);
        let time = self.stopped_time.unwrap_or(Timestamp(self.seq * 10_000_000));
        Moment { seq: Seq(self.seq), time }
    }

    pub(super) fn command<T>(&mut self, change: impl FnOnce(&mut Registry<'_>) -> T) -> T {
        let at = self.next();
        let mut result = None;
        self.state.with_registry(at, |registry| result = Some(change(registry)));
        result.expect("it was called")
    }

    pub(super) fn protect(&mut self, prefix: &str, policy: Policy) -> Result<(), PolicyRefusal> {
        let new = Protection {
            prefix: prefix.into(),
            policy,
            since: self.seq + u64::from(!self.continues_batch),
        };
        self.command(|registry| registry.set_policy(&new))
    }

    pub(super) fn set_rights(&mut self, client: u32, rights: Rights) {
        self.clients[client as usize].rights = rights.clone();
        self.command(|registry| registry.set_rights(ClientId(client), rights))
            .expect("valid rights");
    }

    /// Continues as a restored cluster, at revision 1,000.
    pub(super) fn restore(&mut self) {
        let base =
            Base::new(&KeyValue, self.state.tree().clone(), self.clients.clone(), Some(1_000));
        let base = Base::from_tree(base.into_tree()).expect("a valid base");
        self.state = State::on_base(Arc::new(KeyValue), RequestLimits::default(), base);
    }

    fn result(&mut self, client: u32, operation: &KvOperation) -> KvResult {
        let at = self.next();
        let (result, _) =
            self.state.apply_without_session(&at, ClientId(client), &operation.to_bytes());
        KvResult::from_bytes(&result).expect("a valid result")
    }

    pub(super) fn run(
        &mut self,
        client: u32,
        operation: &KvOperation,
    ) -> Result<KvOutcome, KvRefusal> {
        match self.result(client, operation) {
            KvResult::Done { outcome, .. } => Ok(outcome),
            KvResult::Refused(refusal) => Err(refusal),
        }
    }

    pub(super) fn put(&mut self, client: u32, key: &str, value: &str) -> Result<(), KvRefusal> {
        self.run(client, &KvOperation::put(key.as_bytes(), value.as_bytes())).map(drop)
    }

    pub(super) fn value(&mut self, key: &str) -> Option<Blob> {
        self.result(NOBODY, &KvOperation::get(key.as_bytes()))
            .items()
            .first()
            .map(|item| item.value.clone())
    }

    fn decide(
        &mut self,
        client: u32,
        operation: ConsentOperation,
    ) -> Result<ChangeRequest, KvRefusal> {
        match self.run(client, &KvOperation::Consent(operation))? {
            KvOutcome::Request(request, _) => Ok(*request),
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn try_propose(&mut self, client: u32, edits: &[Edit]) -> Result<u64, KvRefusal> {
        self.decide(client, ConsentOperation::Propose(edits.to_vec().into()))
            .map(|request| request.number)
    }

    pub(super) fn propose(&mut self, client: u32, edit: Edit) -> u64 {
        self.try_propose(client, &[edit]).expect("a valid request")
    }

    pub(super) fn approve(&mut self, client: u32, number: u64) -> Result<&'static str, KvRefusal> {
        self.decide(client, ConsentOperation::Approve(number)).map(|request| request.status.name())
    }

    pub(super) fn withdraw(&mut self, client: u32, number: u64) -> Result<&'static str, KvRefusal> {
        self.decide(client, ConsentOperation::Withdraw(number)).map(|request| request.status.name())
    }

    /// acme and bolt make an edit.
    pub(super) fn agree(&mut self, edit: Edit) {
        let number = self.propose(ACME, edit);
        assert_eq!(self.approve(BOLT, number), Ok("executed"));
    }
}

fn closed<T>(number: u64, status: RequestStatus) -> Result<T, KvRefusal> {
    Err(PolicyError::Closed { number, status }.into())
}

/// All kinds of operations that change the existing key `p/a`.
fn changes_of_key() -> Vec<KvOperation> {
    let delete = |keys| Action::Delete(Delete { keys, returns_previous: false });
    let touch = Put { key: "p/a".into(), value: None, lease: None, returns_previous: false };
    let actions = [
        Action::put(b"p/a", b"1"),
        Action::delete(b"p/a"),
        delete(KeyRange::all()),
        Action::Put(touch),
    ];
    let in_all_forms = |action: Action| {
        let nested = vec![
            always(&[Action::get(b"a"), Action::Nested(1)]),
            always(std::slice::from_ref(&action)),
        ];
        [KvOperation::Do(action), KvOperation::Txn(nested.into())]
    };
    actions.into_iter().flat_map(in_all_forms).collect()
}

/// PO-2
#[test]
fn no_operation_of_a_client_with_all_rights_changes_a_protected_key() {
    let key = Blob::from("p/a");
    let owner = Owner::Party(name("acme"));
    for (policy, error) in [
        (Policy::WriteOnce, PolicyError::WriteOnce { key: key.clone() }),
        (Policy::Owned, PolicyError::Owned { key: key.clone(), owner }),
        (consent(2), PolicyError::NeedsConsent { key }),
    ] {
        let mut store = Parties::with(policy);
        store.protect("b/", Policy::Owned).expect("another prefix");
        if store.put(ACME, "p/a", "0").is_err() {
            store.agree(Edit::put(b"p/a", b"0"));
        }
        for key in ["a", "b/1", "c", "p", "p0"] {
            store.put(BOLT, key, "free").expect("no policy forbids it");
        }
        for operation in changes_of_key() {
            assert_eq!(store.run(BOLT, &operation), Err(error.clone().into()), "{operation:?}");
        }
        assert_eq!((store.value("p/a"), store.value("a")), (Some("0".into()), Some("free".into())));
    }
}

/// PO-2
#[test]
fn owned_key_belongs_to_the_party_until_it_is_deleted() {
    let mut store = Parties::with(Policy::Owned);
    assert_eq!(
        store.put(NOBODY, "p/a", ""),
        Err(PolicyError::NoParty { key: "p/a".into() }.into())
    );
    assert_eq!(
        [ACME, ACME_TOO, BOLT].map(|client| store.put(client, "p/a", "").is_ok()),
        [true, true, false]
    );
    store.command(|registry| registry.revoke(ClientId(ACME_TOO)));
    assert!(
        store.put(BOLT, "p/a", "").is_err()
            && store.run(ACME, &KvOperation::delete(b"p/a")).is_ok()
    );
    assert_eq!([BOLT, ACME].map(|client| store.put(client, "p/a", "").is_ok()), [true, false]);
}

/// PO-2
#[test]
fn no_key_can_pose_as_a_request() {
    let mut store = Parties::new();
    assert_eq!(store.put(CORA, "/quorate/consent/1", "approve"), Err(PolicyError::Reserved.into()));
    store.put(CORA, "/quorate/consent", "").expect("a key beside the prefix");
}

/// PO-2
#[test]
fn protected_key_gets_no_lease() {
    let mut store = Parties::with(Policy::WriteOnce);
    let [grant, _, put, ..] = &operations::move_between_leases("p/")[..] else {
        panic!("six operations")
    };
    store.run(ACME, grant).expect("a lease");
    assert_eq!(store.run(ACME, put), Err(PolicyError::Lease { key: "p/a".into() }.into()));
}

/// PO-2
#[test]
fn policy_covers_long_keys_and_prefixes_that_end_with_the_last_byte() {
    let long = vec![b'p'; 256];
    for prefix in [&long[..], b"a\xff", b"\0"] {
        let mut store = Parties::new();
        let new = Protection { prefix: prefix.into(), policy: consent(2), since: 1 };
        store.command(|registry| registry.set_policy(&new)).expect("a valid prefix");
        for rest in [&b""[..], b"\0", &[0xff; 900]] {
            assert!(store.run(ACME, &KvOperation::put(&[prefix, rest].concat(), b"")).is_err());
        }
        let end = new.keys().until.expect("an end");
        assert!(store.run(ACME, &KvOperation::put(&end, b"")).is_ok());
    }
}

/// PO-1
#[test]
fn policy_needs_an_empty_prefix_of_its_own() {
    let mut store = Parties::with(consent(2));
    for prefix in ["p", "p/a"] {
        assert_eq!(store.protect(prefix, Policy::Owned), Err(PolicyRefusal::Overlap("p/".into())));
    }
    assert_eq!(store.protect("", Policy::Owned), Err(PolicyRefusal::Prefix));
    assert_eq!(store.protect("q/", consent(4)), Err(PolicyRefusal::Parties));
    assert_eq!(store.protect("q/", consent(0)), Err(PolicyRefusal::Parties));
    store.put(ACME, "q/planted", "").expect("no policy");
    assert_eq!(store.protect("q/", Policy::WriteOnce), Err(PolicyRefusal::NotEmpty));
    store.agree(Edit::put(b"p/a", b""));
    assert_eq!(store.protect("p/", Policy::Owned), Err(PolicyRefusal::NotEmpty));
    assert_eq!(store.protect("p/", consent(3)), Ok(()));
}

/// PO-3
#[test]
fn each_named_party_counts_once() {
    let mut store = Parties::with(consent(2));
    let number = store.propose(ACME, Edit::put(b"p/a", b"1"));
    assert_eq!(
        [ACME, ACME_TOO].map(|client| store.approve(client, number)),
        [Ok("open"), Ok("open")]
    );
    for outsider in [DUNE, NOBODY] {
        assert_eq!(store.approve(outsider, number), Err(PolicyError::NotNamed.into()));
    }
    for lacking in [rights("p/", false), rights("p/a", true)] {
        store.set_rights(CORA, lacking);
        assert!(matches!(
            store.approve(CORA, number),
            Err(KvRefusal::Denied(Denial::Forbidden { .. }))
        ));
    }
    assert_eq!(
        store.run(CORA, &KvOperation::Consent(ConsentOperation::List(0))),
        Ok(KvOutcome::Requests(List::default()))
    );
    assert_eq!(store.value("p/a"), None);
    assert_eq!(
        (store.approve(BOLT, number), store.value("p/a")),
        (Ok("executed"), Some("1".into()))
    );
}

/// PO-3
#[test]
fn request_cannot_reach_beyond_its_policy() {
    let mut store = Parties::with(consent(1));
    store.protect("q/", consent(3)).expect("another prefix");
    for other in ["q/a", "a", "z"] {
        let edits = [Edit::put(b"p/a", b""), Edit::put(other.as_bytes(), b"")];
        assert_eq!(
            store.try_propose(ACME, &edits),
            Err(PolicyError::NoConsentPolicy { key: other.into() }.into())
        );
    }
}

/// PO-3
#[test]
fn consent_is_not_replayed_after_a_key_was_created_and_deleted() {
    let mut store = Parties::with(consent(2));
    let waiting = store.propose(CORA, Edit::put(b"p/a", b"old"));
    store.agree(Edit::put(b"p/a", b"new"));
    store.agree(Edit::delete(b"p/a"));
    assert_eq!(store.approve(BOLT, waiting), closed(waiting, RequestStatus::Stale));
    assert_eq!((store.approve(CORA, waiting + 1), store.value("p/a")), (Ok("executed"), None));
}

/// PO-3
#[test]
fn withdrawal_is_final() {
    let mut store = Parties::with(consent(2));
    let number = store.propose(ACME, Edit::put(b"p/a", b""));
    assert_eq!(store.withdraw(BOLT, number), Ok("open"));
    assert_eq!(store.approve(BOLT, number), Err(PolicyError::Withdrawn { number }.into()));
    assert_eq!(store.withdraw(CORA, number), Ok("rejected"));
    let number = store.propose(ACME, Edit::put(b"p/a", b""));
    assert_eq!(store.withdraw(ACME_TOO, number), Ok("withdrawn"));
    assert_eq!(store.approve(BOLT, number), closed(number, RequestStatus::Withdrawn));
}

/// PO-4
#[test]
fn consent_lapses_with_a_change_of_its_client() {
    let mut store = Parties::with(consent(3));
    let number = store.propose(BOLT, Edit::put(b"p/a", b""));
    assert_eq!(store.approve(ACME_TOO, number), Ok("open"));
    store.command(|registry| registry.revoke(ClientId(ACME_TOO)));
    assert_eq!(store.approve(CORA, number), Ok("open"));
    store.set_rights(BOLT, rights("p/", true));
    store.set_rights(BOLT, Rights::default());
    assert_eq!(store.approve(ACME, number), closed(number, RequestStatus::Superseded));
}

/// PO-4
#[test]
fn request_does_not_return_with_its_policy() {
    let mut store = Parties::with(consent(2));
    let number = store.propose(ACME, Edit::put(b"p/a", b""));
    store.command(|registry| registry.lift_policy(b"p/")).expect("lifting is never refused");
    store.protect("p/", consent(2)).expect("an empty prefix");
    assert_eq!(store.approve(BOLT, number), closed(number, RequestStatus::Superseded));
}

/// PO-5
#[test]
fn party_displaces_only_its_own_closed_requests() {
    let mut store = Parties::with(consent(2));
    let others = store.propose(BOLT, Edit::put(b"p/a", b""));
    store.withdraw(BOLT, others).expect("its own");
    let own =
        Vec::from_iter((0..MAX_REQUESTS).map(|_| store.propose(ACME, Edit::put(b"p/a", b""))));
    assert_eq!(
        store.try_propose(ACME_TOO, &[Edit::put(b"p/b", b"")]),
        Err(PolicyError::TooManyRequests.into())
    );
    store.withdraw(ACME, own[7]).expect("its own");
    store.propose(ACME, Edit::put(b"p/b", b""));
    let is_kept = [others, own[0], own[7]]
        .map(|number| store.decide(CORA, ConsentOperation::Show(number)).is_ok());
    assert_eq!(is_kept, [true, true, false]);
}

/// RS-3
#[test]
fn restore_keeps_policies_and_drops_requests() {
    let mut store = Parties::with(consent(2));
    let number = store.propose(ACME, Edit::put(b"p/a", b""));
    store.restore();
    assert_eq!(store.approve(BOLT, number), Err(PolicyError::NoRequest { number }.into()));
    assert!(store.put(ACME, "p/a", "").is_err());
    assert_eq!(store.propose(ACME, Edit::put(b"p/a", b"")), 1_001);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    #[test]
    fn policies_match_model(seed: u64) {
        let mut store = Parties::new();
        let mut model = Model::new(RequestLimits::default().history_bytes);
        let random = &mut Random::new(seed);
        let policies = [Policy::WriteOnce, Policy::Owned, consent(1), consent(2), consent(2), consent(3)];
        model.follow(&[], &store.clients, 0);
        for step in 0..150 {
            // Consents are compared with changes of rights and policies by their batches.
            store.continues_batch = step > 0 && random.in_thousand(700);
            let client = u32::try_from(random.below(6)).expect("a small number");
            match if step == 0 { 0 } else { random.below(70) } {
                0 => _ = store.protect("b", random.pick(&policies).expect("a policy").clone()),
                1 if random.in_thousand(300) => _ = store.command(|registry| registry.lift_policy(b"b")),
                2 => store.set_rights(client, rights(if random.in_thousand(700) { "" } else { "b" }, true)),
                _ => {}
            }
            model.follow(&store.state.policies(), &store.clients, store.seq);
            let latest = StoreSummary::of(&RawSnapshot::new(store.state.tree())).revision;
            let operation = operations::draw_shared(random, "", latest, model.last_request());
            let has_all_rights = store.clients[client as usize].rights.are_unlimited();
            if has_all_rights || matches!(operation, KvOperation::Consent(_)) {
                model.caller = Caller { id: ClientId(client), has_all_rights, may_write: true, quota: None };
                let result = store.result(client, &operation);
                let expected = model.execute(&operation.to_bytes(), store.seq * 10_000_000, store.seq);
                prop_assert_eq!(result, expected, "{:?}", operation);
            }
        }
    }
}
