//! A genuine file meets an expectation only if the store really did, or held, what is expected.

use crate::receipts::Store;
use crate::support::{Cluster, client_key};
use quorate_core::name::Name;
use quorate_core::types::{ClientId, Seq, Timestamp};
use quorate_core::wire::{self, Blob, List};
use quorate_kv::{
    Action, Block, ChangeRequest, Compare, Consent, ConsentOperation, Content, Delete, Edit,
    Filter, HistoryQuery, KvOperation, KvOutcome, KvRefusal, KvResult, LeaseId, Put, Range,
    RequestStatus,
};
use quorate_message::{
    Command, CommandRefusal, CommandResult, ProposalStanding, ProposalStatus, Response,
};
use quorate_receipt::ProvedOperation;
use quorate_receipt::{Expectation, ExpectationOptions, UnexpectedError};
use quorate_state::{Denial, KeyRange, Policy, Protection, clients};

fn value(key: &str, value: &str) -> Expectation {
    Expectation::Change { key: key.into(), value: Some(value.into()), consent: Vec::new() }
}

fn absence(key: &str) -> Expectation {
    Expectation::Change { key: key.into(), value: None, consent: Vec::new() }
}

fn content(key: &str, value: Option<Blob>) -> Expectation {
    Expectation::Read { key: key.into(), value }
}

/// Executes an operation in a store where "a/1" is "refunded" and "a/2" is "open".
fn execute_bytes(operation: &[u8]) -> ProvedOperation {
    let mut store = Store::new(Cluster::new());
    let file = store.execute(operation, client_key()).to_bytes();
    quorate_receipt::verify(&Cluster::new().verifier, &file).expect("a genuine receipt")
}

fn execute(operation: &KvOperation) -> ProvedOperation {
    execute_bytes(&operation.to_bytes())
}

/// The statement that replicas would sign if the operation had this result.
fn with_result(operation: &[u8], result: Vec<u8>) -> ProvedOperation {
    let mut receipt = execute_bytes(operation);
    receipt.result = result.into();
    receipt
}

fn block(condition: Compare, then: Vec<Action>, otherwise: Vec<Action>) -> Block {
    Block { compares: vec![condition].into(), then: then.into(), otherwise: otherwise.into() }
}

#[track_caller]
fn assert_refusal(statement: &ProvedOperation) {
    let verdict = statement.require(&Expectation::Success);
    assert!(matches!(verdict, Err(UnexpectedError::Refused { .. })), "{verdict:?}");
    assert_eq!(statement.require(&Expectation::Refusal), Ok(()));
    assert!(statement.to_string().starts_with("The receipt proves that the operation was REFUSED"));
}

#[test]
fn put_proves_only_its_key_and_value() {
    let put = execute(&KvOperation::put(b"b", b"paid"));
    assert_eq!(put.require(&value("b", "paid")), Ok(()));
    assert_eq!(put.require(&value("b", "pai")), Err(UnexpectedError::OtherChange));
    assert_eq!(put.require(&value("c", "paid")), Err(UnexpectedError::KeyNotChanged));
    assert_eq!(put.require(&absence("b")), Err(UnexpectedError::OtherChange));
    assert_eq!(put.require(&Expectation::Refusal), Err(UnexpectedError::NotRefused));
}

#[test]
fn put_that_keeps_the_value_proves_no_value() {
    let put = Put { key: "a/1".into(), value: None, lease: None, returns_previous: true };
    let put = execute(&KvOperation::Do(Action::Put(put)));
    for expected in [value("a/1", ""), value("a/1", "refunded"), absence("a/1")] {
        assert_eq!(put.require(&expected), Err(UnexpectedError::OtherChange));
    }
}

#[test]
fn delete_proves_the_absence_of_its_range() {
    let delete = Delete { keys: KeyRange::prefix(b"a/"), returns_previous: true };
    let delete = execute(&KvOperation::Do(Action::Delete(delete)));
    assert_eq!(delete.require(&absence("a/1")), Ok(()));
    assert_eq!(delete.require(&absence("a0")), Err(UnexpectedError::KeyNotChanged));
    assert_eq!(delete.require(&value("a/1", "refunded")), Err(UnexpectedError::OtherChange));
}

#[test]
fn read_proves_no_write() {
    let read = execute(&KvOperation::get(b"a/1"));
    assert_eq!(read.require(&Expectation::Success), Ok(()));
    assert_eq!(read.require(&value("a/1", "refunded")), Err(UnexpectedError::OnlyRead));
}

#[test]
fn transaction_proves_only_the_branches_that_ran() {
    let put = |key: &str, value: &str| Action::put(key.as_bytes(), value.as_bytes());
    // The store enters the blocks in the order 0, 3, 4, 2.
    let blocks = vec![
        block(
            Compare::absent(b"a/1"),
            vec![put("x", "then"), Action::Nested(1)],
            vec![put("x", "else"), Action::Nested(3), Action::Nested(2)],
        ),
        block(Compare::exists(b"a/1"), vec![put("skipped", "then")], vec![put("skipped", "else")]),
        block(Compare::absent(b"a/1"), vec![put("y", "then")], vec![put("y", "else")]),
        block(Compare::exists(b"a/1"), vec![Action::Nested(4)], Vec::new()),
        block(Compare::exists(b"a/1"), vec![put("z", "then")], vec![Action::delete(b"z")]),
    ];
    let txn = execute(&KvOperation::Txn(blocks.into()));
    for expected in [value("x", "else"), value("y", "else"), value("z", "then")] {
        assert_eq!(txn.require(&expected), Ok(()), "{expected:?}");
    }
    for expected in [value("x", "then"), value("y", "then"), absence("z")] {
        assert_eq!(txn.require(&expected), Err(UnexpectedError::OtherChange), "{expected:?}");
    }
    assert_eq!(txn.require(&value("skipped", "then")), Err(UnexpectedError::KeyNotChanged));
    assert!(txn.report().verdict().contains("FAILED"));
}

#[test]
fn refused_write_proves_only_a_refusal() {
    let lease = Some(LeaseId(7));
    let put = Put { key: "b".into(), value: Some("1".into()), lease, returns_previous: false };
    let twice = vec![Action::put(b"b", b"1"), Action::put(b"b", b"2")];
    let twice = vec![block(Compare::absent(b"b"), twice, Vec::new())];
    for operation in [KvOperation::Do(Action::Put(put)), KvOperation::Txn(twice.into())] {
        let refused = execute(&operation);
        assert_refusal(&refused);
        assert!(refused.require(&value("b", "1")).is_err());
    }
}

#[test]
fn refusals_of_commands_and_of_other_services_are_refusals() {
    let command = Command::Overview.to_operation();
    assert_refusal(&execute_bytes(&command));

    let status = ProposalStatus::Refused(CommandRefusal::Size);
    let vote: CommandResult =
        Ok(Response::Voted(ProposalStanding { status, approvers: List::default() }));
    assert_refusal(&with_result(&command, wire::encode(&vote)));

    let denied_by_service = wire::encode(&(1_u8, 0_u32, Denial::Unlisted));
    assert_refusal(&with_result(b"\0deposit", denied_by_service));
}

/// Its result begins with the count 1, which looks like the tag of a refusal.
#[test]
fn list_of_one_client_is_no_refusal() {
    let list = execute_bytes(&clients::query(ClientId(1)));
    assert_eq!(list.result.first(), Some(&1));
    assert_eq!(list.require(&Expectation::Success), Ok(()));
}

#[test]
fn dropped_result_proves_only_what_the_operation_alone_tells() {
    let dropped = |operation: &KvOperation, bytes| {
        let denial = Denial::ResultTooLarge { bytes, limit: 100 };
        with_result(&operation.to_bytes(), KvResult::Refused(KvRefusal::Denied(denial)).to_bytes())
    };
    let put = KvOperation::put(b"b", b"1");
    assert_eq!(dropped(&put, 1 << 20).require(&value("b", "1")), Ok(()));
    let verdict = dropped(&put, 1 << 20).require(&Expectation::Refusal);
    assert_eq!(verdict, Err(UnexpectedError::NotRefused));

    let txn = KvOperation::compare_and_set(b"b", None, b"1");
    let verdict = dropped(&txn, 1 << 20).require(&value("b", "1"));
    assert_eq!(verdict, Err(UnexpectedError::ResultDropped));

    // A result of this size may have been a refusal.
    for expected in [Expectation::Success, Expectation::Refusal, value("b", "1")] {
        assert_eq!(dropped(&put, 5_000).require(&expected), Err(UnexpectedError::UnknownEnding));
    }
}

#[test]
fn read_proves_only_what_its_key_held() {
    let found = execute(&KvOperation::get(b"a/1"));
    assert_eq!(found.require(&content("a/1", Some("refunded".into()))), Ok(()));
    for wrong in [Some("paid".into()), None] {
        assert_eq!(found.require(&content("a/1", wrong)), Err(UnexpectedError::OtherContent));
    }

    let missing = execute(&KvOperation::get(b"b"));
    assert_eq!(missing.require(&content("b", None)), Ok(()));
    assert_eq!(missing.require(&content("b", Some("".into()))), Err(UnexpectedError::OtherContent));
    assert_eq!(missing.require(&content("a/1", None)), Err(UnexpectedError::OtherKey));
    assert_eq!(missing.require(&absence("b")), Err(UnexpectedError::OnlyRead));
}

#[test]
fn only_a_plain_get_proves_a_read() {
    let plain = || Range::of(KeyRange::single(b"a/1"));
    let ranges = [
        Range { revision: 2, ..plain() },
        Range { limit: 1, ..plain() },
        Range { content: Content::Keys, ..plain() },
        Range { content: Content::Count, ..plain() },
        Range { filter: Some(Filter { modified: (9, 9), created: (9, 9) }), ..plain() },
        Range::of(KeyRange::between(b"a/1", b"a/1")),
    ];
    let skipped = block(Compare::absent(b"a/1"), vec![Action::get(b"a/1")], Vec::new());
    let others = [KvOperation::delete(b"a/1"), KvOperation::Txn(vec![skipped].into())];
    for operation in ranges.map(Action::Range).map(KvOperation::Do).iter().chain(&others) {
        let verdict = execute(operation).require(&content("a/1", None));
        assert_eq!(verdict, Err(UnexpectedError::NotRead), "{operation:?}");
    }
}

/// The statement about a change request that writes "b". Of three parties, 0 and 1 have approved
/// it.
fn change_request(status: RequestStatus) -> ProvedOperation {
    let parties = Name::sequence("party", 3);
    let consent = |party: &Name| Consent { party: party.clone(), client: ClientId(0), seq: Seq(1) };
    let request = ChangeRequest {
        number: 1,
        proposer: parties[0].clone(),
        consents: parties[..2].iter().map(consent).collect(),
        protection: Protection {
            prefix: "b".into(),
            policy: Policy::Consent { needed: 2, parties },
            since: 1,
        },
        time: Timestamp(1),
        first_key: "b".into(),
        key_count: 1,
        status,
        withdrawn: List::default(),
    };
    let outcome = KvOutcome::Request(Box::new(request), vec![Edit::put(b"b", b"1")].into());
    let operation = KvOperation::Consent(ConsentOperation::Approve(1));
    with_result(&operation.to_bytes(), KvResult::Done { revision: 5, outcome }.to_bytes())
}

#[test]
fn change_request_proves_only_an_executed_change_and_its_own_consents() {
    use RequestStatus::{Executed, Open, Rejected, Stale, Superseded, Withdrawn};
    for status in [Open, Executed(5), Withdrawn, Rejected, Stale, Superseded] {
        for parties in 0..=3 {
            let consent = Name::sequence("party", parties).0;
            let expected =
                Expectation::Change { key: "b".into(), value: Some("1".into()), consent };
            let is_true = status == Executed(5) && parties <= 2;
            let verdict = change_request(status).require(&expected);
            assert_eq!(verdict.is_ok(), is_true, "{status:?}, {expected:?}");
        }
    }
}

/// HI-6: the caller of the library would take the receipt's client for the writer.
#[test]
fn reader_of_a_history_cannot_pose_as_the_writer() {
    let history = execute(&KvOperation::History(HistoryQuery::of("a/2")));
    assert_eq!(history.require(&content("a/2", Some("open".into()))), Ok(()));
    assert_eq!(history.require(&value("a/2", "open")), Err(UnexpectedError::OnlyRead));
}

/// An option that was ignored would let a receipt pass that the user did not want.
#[test]
fn each_combination_of_options_is_refused_or_has_its_own_meaning() {
    let mut accepted = Vec::new();
    for options in 0..1 << 7 {
        let has = |option: u8| options & (1 << option) != 0;
        accepted.extend(Expectation::try_from(ExpectationOptions {
            revision: has(6).then_some(7),
            call: Default::default(),
            key: has(0).then(|| "b".into()),
            value: has(1).then(|| "1".into()),
            consent: has(2).then(|| Name::sequence("party", 1).0),
            is_absent: has(3),
            is_read: has(4),
            is_refusal: has(5),
        }));
    }
    let with_consent = |value: Option<&str>| {
        let consent = Name::sequence("party", 1).0;
        Expectation::Change { key: "b".into(), value: value.map(Blob::from), consent }
    };
    let at_revision = |value: Option<&str>, parties| Expectation::ChangeAt {
        revision: 7,
        key: "b".into(),
        value: value.map(Blob::from),
        consent: Name::sequence("party", parties).0,
    };
    let meanings = [
        Expectation::Success,
        Expectation::ChangeOrHistory { key: "b".into(), value: Some("1".into()) },
        with_consent(Some("1")),
        Expectation::ChangeOrHistory { key: "b".into(), value: None },
        with_consent(None),
        content("b", Some("1".into())),
        content("b", None),
        Expectation::Refusal,
        at_revision(Some("1"), 0),
        at_revision(Some("1"), 1),
        at_revision(None, 0),
        at_revision(None, 1),
    ];
    assert_eq!(accepted, meanings);
}
