//! A genuine receipt answers a question only if the store really did, or held, what was asked.

use crate::receipts::Store;
use crate::support::{ANY_AGE, Cluster, ask, ask_at, client_key};
use quorate_core::name::Name;
use quorate_core::types::{ClientId, Seq, Timestamp};
use quorate_core::wire::{self, List};
use quorate_kv::{
    Action, Block, ChangeRequest, Compare, Consent, ConsentOperation, Content, Delete, Edit,
    Filter, HistoryQuery, KvOperation, KvOutcome, KvRefusal, KvResult, LeaseId, Put, Range,
    RequestStatus,
};
use quorate_message::{
    Command, CommandRefusal, CommandResult, ProposalStanding, ProposalStatus, Response,
};
use quorate_receipt::NotProvenError::{
    self, NoSuchChange, OtherKey, OtherKind, OtherParty, OtherState, Outdated, UnknownEnding,
    UnknownParty,
};
use quorate_receipt::OutdatedError::{EpochEnded, InFuture, Replaced, TooOld};
use quorate_receipt::{
    Expected, ExpectedValue, ProvedOperation, Question, QuestionKind, QuestionOptions,
    RequiredConsent, authenticate,
};
use quorate_state::{Denial, KeyRange, Policy, Protection, clients};
use std::time::Duration;

const REFUSAL: Question = Question::Refusal { party: None };

fn absence_of(key: &str) -> ExpectedValue {
    let consent = RequiredConsent::default();
    ExpectedValue { key: key.into(), value: Expected::Absent, consent, party: None }
}

fn value_of(key: &str, value: &str) -> ExpectedValue {
    ExpectedValue { value: Expected::Value(value.into()), ..absence_of(key) }
}

fn change(expected: ExpectedValue) -> Question {
    Question::Change { expected, revision: None }
}

fn state(expected: ExpectedValue) -> Question {
    Question::State { expected, max_age: ANY_AGE }
}

fn written(key: &str, value: &str) -> Question {
    change(value_of(key, value))
}

fn deleted(key: &str) -> Question {
    change(absence_of(key))
}

fn held(key: &str, value: &str) -> Question {
    state(value_of(key, value))
}

fn absent(key: &str) -> Question {
    state(absence_of(key))
}

fn name(text: &str) -> Name {
    text.parse().expect("a valid name")
}

/// Why the receipt does not prove what was asked; `None` if it does.
fn objection(receipt: &ProvedOperation, question: &Question) -> Option<NotProvenError> {
    ask(receipt, question).err()
}

#[track_caller]
fn sentence(receipt: &ProvedOperation, question: &Question) -> String {
    ask(receipt, question).expect("the receipt proves it").sentence().to_owned()
}

#[track_caller]
fn assert_other_kind(receipt: &ProvedOperation, question: &Question) {
    let objection = objection(receipt, question);
    assert!(matches!(objection, Some(OtherKind { .. })), "{question:?}: {objection:?}");
}

/// Executes an operation in a store where "a/1" is "refunded" and "a/2" is "open".
fn execute_bytes(operation: &[u8]) -> ProvedOperation {
    let mut store = Store::new(Cluster::new());
    let receipt = store.execute(operation, client_key());
    authenticate(&Cluster::new().verifier, &receipt).expect("a genuine receipt")
}

fn execute(operation: &KvOperation) -> ProvedOperation {
    execute_bytes(&operation.to_bytes())
}

/// The receipt that replicas would sign if the operation had this result.
fn with_result(operation: &[u8], result: Vec<u8>) -> ProvedOperation {
    let mut receipt = execute_bytes(operation);
    receipt.result = result.into();
    receipt
}

fn block(condition: Compare, then: Vec<Action>, otherwise: Vec<Action>) -> Block {
    Block { compares: vec![condition].into(), then: then.into(), otherwise: otherwise.into() }
}

#[track_caller]
fn assert_refusal(receipt: &ProvedOperation) {
    assert_other_kind(receipt, &Question::Operation);
    assert!(sentence(receipt, &REFUSAL).starts_with("The cluster REFUSED"));
}

#[test]
fn put_proves_only_its_key_and_value() {
    let put = execute(&KvOperation::put(b"b", b"paid"));
    assert_eq!(
        sentence(&put, &written("b", "paid")),
        r#"The key "b" was set to "paid" at 1970-01-01T00:00:04Z by the party acme (client "client-0") ALONE, but may have changed since."#
    );
    for other in [written("b", "pai"), written("c", "paid"), deleted("b")] {
        assert_eq!(objection(&put, &other), Some(NoSuchChange));
    }
    for (revision, expected) in [(5, None), (4, Some(NoSuchChange))] {
        let question =
            Question::Change { expected: value_of("b", "paid"), revision: Some(revision) };
        assert_eq!(objection(&put, &question), expected);
    }
    assert_other_kind(&put, &REFUSAL);
    assert_other_kind(&put, &held("b", "paid"));
}

#[test]
fn required_party_must_be_known_and_the_same() {
    let by = |party| change(ExpectedValue { party: Some(name(party)), ..value_of("b", "1") });
    let mut put = execute(&KvOperation::put(b"b", b"1"));
    assert_eq!(objection(&put, &by("acme")), None);
    let other = OtherParty { found: name("acme"), expected: name("bolt") };
    assert_eq!(objection(&put, &by("bolt")), Some(other));

    put.party = None;
    assert_eq!(objection(&put, &by("acme")), Some(UnknownParty { expected: name("acme") }));
}

#[test]
fn put_that_keeps_the_value_proves_no_value() {
    let put = Put { key: "a/1".into(), value: None, lease: None, returns_previous: true };
    let put = execute(&KvOperation::Do(Action::Put(put)));
    for question in [written("a/1", ""), written("a/1", "refunded"), deleted("a/1")] {
        assert_eq!(objection(&put, &question), Some(NoSuchChange));
    }
}

#[test]
fn delete_proves_only_the_keys_that_it_shows_to_have_existed() {
    let delete = |keys, returns_previous| Action::Delete(Delete { keys, returns_previous });
    for (action, key, is_proven) in [
        (delete(KeyRange::single(b"a/1"), false), "a/1", true),
        (delete(KeyRange::single(b"a/3"), false), "a/3", false),
        (delete(KeyRange::prefix(b"a/"), true), "a/1", true),
        (delete(KeyRange::prefix(b"a/"), true), "a/3", false),
        (delete(KeyRange::prefix(b"a/"), false), "a/1", false),
        // It deletes exactly one key, but not the one with which its range begins.
        (delete(KeyRange::between(b"a/11", b"b"), false), "a/11", false),
    ] {
        let actions = vec![Action::get(b"b"), action.clone()];
        let in_transaction = vec![block(Compare::absent(b"b"), actions, Vec::new())];
        for operation in [KvOperation::Do(action), KvOperation::Txn(in_transaction.into())] {
            let receipt = execute(&operation);
            assert_eq!(ask(&receipt, &deleted(key)).is_ok(), is_proven, "{operation:?}");
            assert_eq!(objection(&receipt, &written(key, "refunded")), Some(NoSuchChange));
        }
    }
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
    for question in [written("x", "else"), written("y", "else"), written("z", "then")] {
        assert_eq!(objection(&txn, &question), None, "{question:?}");
    }
    let skipped = written("skipped", "then");
    for question in [written("x", "then"), written("y", "then"), deleted("z"), skipped] {
        assert_eq!(objection(&txn, &question), Some(NoSuchChange), "{question:?}");
    }
    assert!(sentence(&txn, &Question::Operation).contains("FAILED"));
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
        assert_other_kind(&refused, &written("b", "1"));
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
    assert_eq!(objection(&list, &Question::Operation), None);
}

#[test]
fn dropped_result_proves_only_what_the_operation_alone_tells() {
    let dropped = |operation: &KvOperation, bytes| {
        let denial = Denial::ResultTooLarge { bytes, limit: 100 };
        with_result(&operation.to_bytes(), KvResult::Refused(KvRefusal::Denied(denial)).to_bytes())
    };
    let put = KvOperation::put(b"b", b"1");
    assert_eq!(objection(&dropped(&put, 1 << 20), &written("b", "1")), None);
    assert_other_kind(&dropped(&put, 1 << 20), &REFUSAL);

    let txn = KvOperation::compare_and_set(b"b", None, b"1");
    assert_eq!(objection(&dropped(&txn, 1 << 20), &written("b", "1")), Some(NoSuchChange));

    // A result of this size may have been a refusal.
    for question in [Question::Operation, REFUSAL, written("b", "1")] {
        assert_eq!(objection(&dropped(&put, 5_000), &question), Some(UnknownEnding));
    }
}

#[test]
fn get_proves_only_what_its_key_held() {
    let found = execute(&KvOperation::get(b"a/1"));
    let verdict = ask(&found, &held("a/1", "refunded")).expect("the true value");
    assert_eq!(verdict.sentence(), r#"The key "a/1" held "refunded" at 1970-01-01T00:00:04Z."#);
    assert_eq!(verdict.party, None, "acme has only read the key");
    for wrong in [held("a/1", "paid"), absent("a/1")] {
        assert_eq!(objection(&found, &wrong), Some(OtherState));
    }
    assert_other_kind(&found, &written("a/1", "refunded"));
    let refunded = || value_of("a/1", "refunded");
    assert_other_kind(&found, &state(ExpectedValue { party: Some(name("acme")), ..refunded() }));
    let consent = RequiredConsent::of([name("acme")], None);
    assert_other_kind(&found, &state(ExpectedValue { consent, ..refunded() }));

    let missing = execute(&KvOperation::get(b"b"));
    assert_eq!(objection(&missing, &absent("b")), None);
    assert_eq!(objection(&missing, &held("b", "")), Some(OtherState));
    assert_eq!(objection(&missing, &absent("a/1")), Some(OtherKey));
    assert_other_kind(&missing, &deleted("b"));
}

#[test]
fn maximum_age_holds_in_both_directions() {
    let history = execute(&KvOperation::History(HistoryQuery::of("a/2")));
    let max_age = Duration::from_secs(2);
    for question in [
        Question::State { expected: value_of("a/2", "open"), max_age },
        Question::History { key: "a/2".into(), max_age },
    ] {
        // The receipt is made at 4 seconds.
        let at = |micros| ask_at(&history, &question, Timestamp(micros)).err();
        assert!(matches!(at(1_999_999), Some(Outdated(InFuture { .. }))));
        assert_eq!(at(2_000_000), None);
        assert_eq!(at(6_000_000), None);
        assert!(matches!(at(6_000_001), Some(Outdated(TooOld { .. }))));

        // Whoever has the keys of an ended epoch can sign any time.
        let mut old = history.clone();
        old.epoch_end = Some(Seq(1_000));
        let objection = |receipt| ask_at(receipt, &question, Timestamp(4_000_000)).err();
        assert_eq!(objection(&old), Some(Outdated(EpochEnded)));
        let mut replaced = history.clone();
        replaced.is_cluster_replaced = true;
        assert_eq!(objection(&replaced), Some(Outdated(Replaced)));
    }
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
        assert_other_kind(&execute(operation), &absent("a/1"));
    }
}

/// A receipt of acme for a change request that writes "b". Of three other parties, 0 and 1 have
/// approved it in an earlier batch.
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
            let consent = RequiredConsent::of(Name::sequence("party", parties), None);
            let question = change(ExpectedValue { consent, ..value_of("b", "1") });
            let is_true = status == Executed(5) && parties <= 2;
            let verdict = ask(&change_request(status), &question);
            assert_eq!(verdict.is_ok(), is_true, "{status:?}, {question:?}");
        }
    }
}

/// HI-6: anyone who may read an executed request can get this receipt, long after its execution.
#[test]
fn repeated_approval_proves_neither_the_present_state_nor_its_sender_as_the_author() {
    let mut approval = change_request(RequestStatus::Executed(5));
    let consent = RequiredConsent::of(Name::sequence("party", 2), None);
    let agreed = ExpectedValue { consent, ..value_of("b", "1") };
    let by = |party| change(ExpectedValue { party: Some(name(party)), ..agreed.clone() });
    assert_other_kind(&approval, &state(agreed.clone()));
    assert!(ask(&approval, &by("acme")).is_err());

    let question = by("party-1");
    let verdict = ask(&approval, &question).expect("party 1 gave the last consent");
    assert_eq!(
        verdict.sentence(),
        r#"The key "b" was set to "1" at an unknown time with the consent of party-0 and party-1, but may have changed since."#
    );
    let proven = &serde_json::json!(verdict.report())["proven"];
    assert!(proven.get("party").is_none() && proven["read_by"]["party"] == "acme", "{proven}");

    // In the batch of the last consent, the receipt's time is that of the change.
    approval.seq = Seq(1);
    assert!(sentence(&approval, &question).contains(r#""1" at 1970-01-01T00:00:04Z with"#));
}

#[test]
fn sentence_tells_look_alike_keys_apart_and_has_one_line() {
    let key = format!("f\u{435}\u{435}\"\n{}", "x".repeat(70));
    let history = execute(&KvOperation::History(HistoryQuery::of(&key)));
    let quoted = format!(r#""f\xd0\xb5\xd0\xb5\"\n{}"... (77 bytes)"#, "x".repeat(57));
    assert!(sentence(&history, &Question::Operation).contains(&quoted));
}

/// An option that was ignored would let a receipt pass that the user did not want.
#[test]
fn each_combination_of_options_is_refused_or_has_its_own_meaning() {
    let mut accepted = Vec::new();
    for kind in QuestionKind::ALL {
        for options in 0..1 << 8 {
            let has = |option: u8| options & (1 << option) != 0;
            let options = QuestionOptions {
                key: has(0).then(|| "b".into()),
                value: has(1).then(|| "1".into()),
                is_absent: has(2),
                consent: has(3).then(|| vec![name("bolt"), name("cora")]),
                needed: has(7).then_some(1),
                party: has(4).then(|| name("acme")),
                revision: has(5).then_some(7),
                max_age: has(6).then_some(Duration::from_secs(1)),
            };
            if let Ok(question) = options.into_question(kind) {
                assert!(!accepted.contains(&question), "two sets of options mean {question:?}");
                accepted.push(question);
            }
        }
    }
    // A state has 18 forms, a change 24, a history 1, a refusal 2, an operation 1.
    assert_eq!(accepted.len(), 46);
}
