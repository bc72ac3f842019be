//! Receipts of each kind of operation, each with the statement that is true of it.

use crate::support::{
    Cluster, SIGNERS, ask, client_key, judge_all_changes, key, one_line, proven_text,
};
use quorate_core::crypto::PublicKey;
use quorate_core::model::ModelSigner;
use quorate_core::types::{
    ClientId, Digest, ProcessId, RequestNumber, Seq, SessionId, Span, Timestamp,
};
use quorate_core::wire::{self, Blob, List};
use quorate_kv::{
    Action, Block, Compare, Content, Delete, Field, Filter, KeyValue, KvOperation, LeaseId,
    LeaseOperation, Put, Range, Sort, WatchQuery,
};
use quorate_message as message;
use quorate_message::{
    AdminVerdict, Admins, Change, ChangeProposal, Command, CommandRefusal, CommandResult,
    Configuration, Overview, ProposalId, Request, Response, Signed, SignedProposal,
};
use quorate_receipt::{Question, Receipt, Report, authenticate};
use quorate_state::{
    ClientRecord, ExecutionOutcome, KeyRange, Moment, RequestLimits, RequestRef, Rights, State,
    clients,
};
use std::sync::Arc;

const SESSION: SessionId = SessionId::first(ProcessId(7));

/// A store at revision 4, whose client 0 asks for receipts.
pub struct Store {
    cluster: Cluster,
    state: State,
    client: ClientId,
    executed: u64,
    /// What the replicas answer to admin commands.
    command_result: CommandResult,
}

const REFUNDED: &str = r#"key: "a/1" value: "refunded" create revision: 2 mod revision: 3 version: 2 lease: none written by client: 0"#;
const PAID: &str = r#"key: "a/1" value: "paid" create revision: 2 mod revision: 2 version: 1 lease: none written by client: 0"#;
const OPEN: &str = r#"key: "a/2" value: "open" create revision: 4 mod revision: 4 version: 1 lease: none written by client: 0"#;

impl Store {
    pub fn new(cluster: Cluster) -> Store {
        let state =
            State::genesis(Arc::new(KeyValue), RequestLimits::default(), [0, 1].map(ClientId));
        let command_result = Err(CommandRefusal::Size);
        let mut store = Store { cluster, state, client: ClientId(0), executed: 0, command_result };
        for (key, value) in [("a/1", "paid"), ("a/1", "refunded"), ("a/2", "open")] {
            store.execute(
                &KvOperation::put(key.as_bytes(), value.as_bytes()).to_bytes(),
                client_key(),
            );
        }
        store
    }

    /// Executes an operation in a batch of its own, one second after the previous one.
    pub fn execute(&mut self, operation: &[u8], key: PublicKey) -> Receipt {
        self.executed += 1;
        let client = self.client;
        let first = RequestNumber(self.executed);
        let seq = Seq(200 + self.executed);
        let acknowledged = RequestNumber(self.executed - 1);
        let operations = vec![Blob::from(operation)];
        let at = Moment { seq, time: Timestamp(self.executed * 1_000_000) };
        let request = RequestRef {
            client,
            key,
            session: SESSION,
            first,
            acknowledged,
            operations: &operations.clone().into(),
        };
        let executed = self.state.execute_with(&at, request, |operation, _| {
            Command::from_operation(operation).map(|_| wire::encode(&self.command_result))
        });
        let ExecutionOutcome::Executed(kept) = &executed[0].outcome else { panic!("{executed:?}") };
        let operation = kept.operation;
        let result = Digest::of(&kept.result);
        let owner = quorate_state::Owner::Party("acme".parse().expect("a name"));
        let body = |by| message::ReceiptBody {
            client,
            names: message::ClientNames::new(format!("client-{client}").as_bytes(), &owner),
            number: first,
            seq,
            time: at.time,
            operation,
            result,
            by,
        };
        let votes = SIGNERS.map(|by| self.cluster.sign(by, body(by)));
        let epoch = &self.cluster.epoch;
        let certificate = votes[0].body.certify(epoch.committee(), &votes);
        let request = Request {
            client,
            key,
            session: SESSION,
            first,
            acknowledged,
            operations: operations.into(),
        };
        Receipt {
            cluster: epoch.cluster(),
            genesis_details: epoch.genesis().details(),
            request: Signed::sign(request, &epoch.cluster(), &ModelSigner(key)),
            result: kept.result.clone(),
            epoch_proofs: self.cluster.epoch_proofs.clone(),
            certificate: certificate.expect("a quorum").into_inner(),
        }
    }

    fn verify(&self, file: &[u8]) -> Option<Report> {
        let receipt =
            authenticate(&self.cluster.verifier, &Receipt::from_bytes(file).ok()?).ok()?;
        let questions = [Question::Operation, Question::Refusal { party: None }];
        let verdict = questions.iter().find_map(|question| ask(&receipt, question).ok())?;
        Some(verdict.report().clone())
    }

    /// Executes an operation. No change of its receipt may print anything but these texts.
    fn check_bytes(&mut self, operation: &[u8], operation_text: &str, result_text: &str) {
        let file = self.execute(operation, client_key()).to_bytes();
        let expected = one_line(&format!(
            r#"cluster: {} executed as client: 0 client name: "client-0" party: "acme" signing key: {}
            session: "{SESSION}" request number: {} sequence number: {}
            agreed time: 1970-01-01T00:00:{:02}Z operation: {operation_text} result: {result_text}
            attested by the replicas: - "replica-0" - "replica-1" - "replica-3" ids of these replicas: 0, 1, 3
            signed in epoch: {} is cluster restored: no"#,
            self.cluster.id(),
            client_key(),
            self.executed,
            200 + self.executed,
            self.executed,
            self.cluster.epoch_proofs.len(),
        ));
        let judge = |report: &Report| assert_eq!(proven_text(report), expected);
        judge_all_changes(&file, |file| self.verify(file), judge);
    }

    fn check(&mut self, operation: KvOperation, operation_text: &str, result_text: &str) {
        self.check_bytes(&operation.to_bytes(), operation_text, result_text);
    }
}

fn get(range: &str, revision: &str, returns: &str) -> String {
    format!(
        "type: get range: {range} at revision: {revision} returns: {returns} limit: none counts all: no \
         filter: none sort: by key"
    )
}

fn read(range: Range) -> KvOperation {
    KvOperation::Do(Action::Range(range))
}

fn page(text: &str) -> String {
    format!("type: range {text} truncated before key: not truncated store revision: 4")
}

#[test]
#[ignore = "slow without optimization"]
fn changed_receipt_of_read_is_invalid_or_true() {
    let mut store = Store::new(Cluster::new());
    let one = Range::of(KeyRange::single(b"a/1"));
    let range = r#"key: "a/1""#;
    store.check(
        read(one.clone()),
        &get(range, "latest", "keys and values"),
        &page(&format!("count: 1 items: - {REFUNDED}")),
    );
    store.check(
        KvOperation::get(b"b"),
        &get(r#"key: "b""#, "latest", "keys and values"),
        &page("count: 0 items: none"),
    );
    store.check(
        read(Range { content: Content::Count, ..one.clone() }),
        &get(range, "latest", "count only"),
        &page("count: 1"),
    );
    store.check(
        read(Range { content: Content::Keys, ..one.clone() }),
        &get(range, "latest", "keys only"),
        &page(
            r#"count: 1 items without values: - key: "a/1" create revision: 2 mod revision: 3
        version: 2 lease: none written by client: 0"#,
        ),
    );
    store.check(
        read(Range { revision: 2, ..one }),
        &get(range, "2", "keys and values"),
        &page(&format!("as of revision: 2 count: 1 items: - {PAID}")),
    );
}

#[test]
#[ignore = "slow without optimization"]
fn changed_receipt_of_list_is_invalid_or_true() {
    let mut store = Store::new(Cluster::new());
    let list = r#"type: get range: from: "a/" until excluding: "a0" at revision: latest
        returns: keys and values"#;
    let all = Range::of(KeyRange::prefix(b"a/"));
    store.check(
        read(Range { limit: 1, ..all.clone() }),
        &format!("{list} limit: 1 counts all: no filter: none sort: by key"),
        &format!(
            r#"type: range count at least: 1 items: - {REFUNDED} truncated before key: "a/2"
        store revision: 4"#
        ),
    );
    let filter = Some(Filter { modified: (4, 9), created: (1, 8) });
    let sort = Some(Sort { by: Field::Modified, is_descending: true });
    store.check(
        read(Range { filter, sort, counts_all: true, ..all }),
        &format!(
            "{list} limit: none counts all: yes filter: min mod revision: 4 max mod revision: 9
            min create revision: 1 max create revision: 8 sort: by: mod revision descending: yes"
        ),
        &page(&format!("only keys that match the filter: yes count ignoring filter and limit: 2 items: - {OPEN}")),
    );
    store.check(
        KvOperation::Watch(WatchQuery { keys: KeyRange::all(), after: 2, until: 3, skip: 0 }),
        r#"type: watch range: from: "" until excluding: no end after revision: 2 through revision: 3
        skip events: 0"#,
        &format!(
            r#"type: events events: - revision: 3 key: "a/1" item: {REFUNDED} previous: {PAID}
        changed by client: 0 complete through revision: 3 store revision: 4"#
        ),
    );
    store.check(
        KvOperation::Watch(WatchQuery { keys: KeyRange::all(), after: 2, until: 3, skip: 1 }),
        r#"type: watch range: from: "" until excluding: no end after revision: 2 through revision: 3
        skip events: 1"#,
        "type: events events: none first events omitted up to: 1 through revision: 3 store revision: 4",
    );
}

#[test]
fn changed_receipt_of_write_is_invalid_or_true() {
    let mut store = Store::new(Cluster::new());
    let keep = |key: &str| {
        let put = Put { key: key.into(), value: None, lease: None, returns_previous: true };
        KvOperation::Do(Action::Put(put))
    };
    let kept = "value: unchanged lease: unchanged returns previous: yes keeps value: yes";
    store.check(
        keep("a/1"),
        &format!(r#"type: put key: "a/1" {kept}"#),
        &format!("type: written previous: {REFUNDED} store revision: 5"),
    );
    store.check(
        keep("b"),
        &format!(r#"type: put key: "b" {kept}"#),
        r#"type: refused reason: key not found key: "b""#,
    );
    store.check(
        KvOperation::Do(Action::Delete(Delete {
            keys: KeyRange::single(b"a/2"),
            returns_previous: true,
        })),
        r#"type: delete range: key: "a/2" returns previous: yes"#,
        &format!("type: deleted count: 1 previous: - {OPEN} store revision: 6"),
    );
    store.check(
        KvOperation::Compact(3),
        "type: compact before revision: 3",
        "type: done store revision: 6",
    );
    store.check(KvOperation::Revision, "type: get revision", "type: done store revision: 6");
    store.check(
        KvOperation::RaiseRevision(6),
        "type: raise revision to at least: 6",
        "type: done store revision: 6",
    );
    store.check_bytes(
        b"?",
        r#"type: unknown bytes: "?""#,
        "type: refused reason: malformed operation",
    );
}

#[test]
fn changed_receipt_with_epoch_proof_is_invalid_or_true() {
    Store::new(Cluster::in_second_epoch()).check(
        KvOperation::put(b"b", b"new"),
        r#"type: put key: "b" value: "new" lease: none returns previous: no"#,
        "type: written store revision: 5",
    );
}

/// The second executed block is block 2: its result must be read with that block's action.
#[test]
fn changed_receipt_of_transaction_is_invalid_or_true() {
    let count =
        Action::Range(Range { content: Content::Count, ..Range::of(KeyRange::single(b"a/1")) });
    let only = |action| Block { then: vec![action].into(), ..Block::default() };
    let outer = Block {
        compares: vec![Compare::value(b"a/1", b"paid")].into(),
        then: vec![Action::Nested(1)].into(),
        otherwise: vec![Action::delete(b"a/2"), Action::Nested(2)].into(),
    };
    let [get, count_text] =
        ["keys and values", "count only"].map(|returns| get(r#"key: "a/1""#, "latest", returns));
    Store::new(Cluster::new()).check(
        KvOperation::Txn(vec![outer, only(Action::get(b"a/1")), only(count)].into()),
        &format!(
            r#"type: txn blocks:
            - block: 0 if: - range: key: "a/1" field: value relation: = operand: "paid"
              then: - type: nested txn block: 1
              else: - type: delete range: key: "a/2" returns previous: no - type: nested txn block: 2
            - block: 1 if: none then: - {get} else: none
            - block: 2 if: none then: - {count_text} else: none"#
        ),
        "type: txn executed blocks:
        - block: 0 branch: else results: - type: deleted count: 1 - type: nested txn block: 2
        - block: 2 branch: then results: - type: range count: 1 truncated before key: not truncated
        store revision: 5",
    );
}

#[test]
#[ignore = "slow without optimization"]
fn changed_receipt_of_lease_is_invalid_or_true() {
    let mut store = Store::new(Cluster::new());
    store.check(
        KvOperation::Lease(LeaseOperation::Grant(LeaseId(42), Span::milliseconds(9_500))),
        "type: lease grant lease: 2a ttl: 9.5s",
        "type: lease granted ttl: 9.5s remaining: 9.5s store revision: 4",
    );
    let put = Put {
        key: "b".into(),
        value: Some("".into()),
        lease: Some(LeaseId(42)),
        returns_previous: false,
    };
    store.check(
        KvOperation::Do(Action::Put(put)),
        r#"type: put key: "b" value: "" lease: 2a returns previous: no"#,
        "type: written store revision: 5",
    );
    let cases = [
        (
            LeaseOperation::Info(LeaseId(42)),
            "info lease: 2a",
            r#"lease ttl: 9.5s remaining: 7.5s first keys: - key: "b" store revision: 5"#,
        ),
        (LeaseOperation::List, "list", "leases visible to client: - 2a store revision: 5"),
        (
            LeaseOperation::KeepAlive(LeaseId(42)),
            "keep-alive lease: 2a",
            "lease renewed ttl: 9.5s remaining: 9.5s store revision: 5",
        ),
        (
            LeaseOperation::Revoke(LeaseId(42)),
            "revoke lease: 2a",
            r#"lease revoked ttl: 9.5s remaining: 8.5s first keys: - key: "b" store revision: 6"#,
        ),
    ];
    for (operation, text, result) in cases {
        store.check(
            KvOperation::Lease(operation),
            &format!("type: lease {text}"),
            &format!("type: {result}"),
        );
    }
}

#[test]
#[ignore = "slow without optimization"]
fn changed_receipt_of_admin_operation_is_invalid_or_true() {
    let mut store = Store::new(Cluster::new());
    let admins = Admins::numbered(vec![key(13)].into(), 1);
    let id = ProposalId { proposer: admins.names[0].clone(), serial: 7 };
    let changes = vec![Change::SetNeeded(2)].into();
    let proposal = ChangeProposal {
        id,
        expires: Timestamp(0),
        admins: admins.clone(),
        basis: quorate_message::Basis::first(&store.cluster.epoch.cluster()),
        changes,
    };
    let digest = proposal.digest();
    let mut signed = SignedProposal::new(proposal);
    signed.vote(AdminVerdict::Approve, &store.cluster.epoch.cluster(), &ModelSigner(key(13)));
    let command = Command::Vote(signed);
    store.check_bytes(
        &command.to_operation(),
        &format!(
            r#"type: vote proposal: "admin-0/7" digest: {digest} expires: 1970-01-01T00:00:00Z
            claimed admins: names: - "admin-0" keys: - {} needed: 1 basis: position: 0 chain: {}
            changes: - "require 2 approvals for each proposal" approvals: - "admin-0" withdrawals: none"#,
            key(13),
            store.cluster.epoch.cluster().0,
        ),
        r#"type: refused reason: "a cluster must have 4 to 100 replicas""#,
    );
    store.check_bytes(
        &clients::query(ClientId(1)),
        "type: client list from client: 1",
        r#"type: clients first clients: - client: 1 record: name: "" owner: "nobody" keys: none rights: keys:
        - keys: from: "" until excluding: no end read: yes write: yes max rate: none
        max bytes: none is revoked: no"#,
    );
    let size = store.state.reader().statistics();
    store.check(
        KvOperation::Size,
        "type: get size",
        &format!(
            "type: size compacted before revision: none data bytes: {} history bytes: {} leases: 0
            store revision: 4",
            size[2].1, size[3].1,
        ),
    );
    store.command_result = Ok(Response::Overview(Box::new(Overview {
        configuration: Configuration::clone(&store.cluster.epoch),
        next: List::default(),
        learners: List::default(),
        next_parameters: store.cluster.epoch.parameters,
        is_ending: false,
        end: None,
        time: Timestamp(0),
        admins,
        basis: quorate_message::Basis::first(&store.cluster.epoch.cluster()),
        next_serials: vec![1].into(),
    })));
    let file = store.execute(&command.to_operation(), client_key()).to_bytes();
    let genuine = store.verify(&file).expect("a valid receipt");
    assert!(proven_text(&genuine).contains("result: type: members overview: configuration:"));
    judge_all_changes(&file, |file| store.verify(file), |report| assert_eq!(*report, genuine));
}

#[test]
fn changed_receipt_of_denial_is_invalid_or_true() {
    let mut store = Store::new(Cluster::new());
    // A dropped result of a refusal's size would get no verdict at all.
    store.execute(&KvOperation::put(b"a/2", &[0; 70_000]).to_bytes(), client_key());
    store.state.set_limits(RequestLimits { result_bytes: 40, ..RequestLimits::default() }, Seq(1));
    let delete = Delete { keys: KeyRange::single(b"a/2"), returns_previous: true };
    let delete = KvOperation::Do(Action::Delete(delete));
    let text = r#"type: delete range: key: "a/2" returns previous: yes"#;
    store.check(
        delete.clone(),
        text,
        "type: executed, result too large bytes: 70087 limit bytes: 40",
    );
    store.state.set_limits(RequestLimits::default(), Seq(2));
    let rights = Rights { keys: List::default(), ..Rights::default() };
    store.state.set_client(ClientId(0), ClientRecord { rights, ..Default::default() }, Seq(2));
    let denied = r#"type: refused reason: permission denied access: write range: key: "a/2""#;
    store.check(delete, text, denied);
}

/// CL-11
#[test]
fn names_are_proven_for_a_client_and_key_that_the_genesis_does_not_list() {
    let mut store = Store::new(Cluster::new());
    store.client = ClientId(1);
    let file = store.execute(&KvOperation::put(b"iou", b"1000").to_bytes(), key(11)).to_bytes();
    let json = serde_json::json!(store.verify(&file).expect("a valid receipt"));
    assert!(
        json["proven"]["client_name"] == "client-1" && json["proven"]["party"] == "acme",
        "{json}"
    );
}

/// CL-11
#[test]
fn copy_of_the_request_that_another_key_signed_is_invalid() {
    let mut store = Store::new(Cluster::new());
    let mut receipt = store.execute(&KvOperation::Revision.to_bytes(), client_key());
    let copy = Request { key: key(11), ..receipt.request.body };
    receipt.request = Signed::sign(copy, &store.cluster.epoch.cluster(), &ModelSigner(key(11)));
    assert_eq!(store.verify(&receipt.to_bytes()), None);
}

#[test]
fn receipt_with_key_that_anybody_can_sign_for_is_invalid() {
    let mut store = Store::new(Cluster::new());
    let file = store.execute(&KvOperation::Revision.to_bytes(), PublicKey([0; 32])).to_bytes();
    assert_eq!(store.verify(&file), None);
}

#[test]
fn hostile_bytes_are_shown_whole_and_cannot_pose_as_output() {
    let mut store = Store::new(Cluster::new());
    let value = format!("\"\n\nNOT proven:\x1b[2J\u{9b}\u{202e}{}client name: x", " ".repeat(200));
    let put = KvOperation::put(b"\xff\r", value.as_bytes());
    let file = store.execute(&put.to_bytes(), client_key()).to_bytes();
    let report = store.verify(&file).expect("a valid receipt");
    let escaped = value.as_bytes().escape_ascii();
    let expected = format!(r#"key: "\xff\r" value: "{escaped}" lease: none"#);
    assert!(proven_text(&report).replace(r#"" ""#, "").contains(&expected), "{report}");
    let text = report.to_string();
    assert!(text.lines().skip(1).all(|line| line.len() <= 80), "{text}");
    assert_eq!(text.lines().filter(|line| line.ends_with("roven:")).count(), 2, "{text}");
    let operation = &serde_json::json!(report)["proven"]["operation"];
    assert!(
        operation["key"].is_null() && operation["key_hex"] == "ff0d" && operation["value"] == value
    );
}
