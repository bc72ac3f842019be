//! Breaks each invariant on purpose. The checker must notice it.

use super::ledger::{Claim, digest_of};
use super::members::id_of;
use super::*;
use crate::history::Action;
use quorate_core::crypto::{PublicKey, SecretKey};
use quorate_core::model::{Model, ModelSigner};
use quorate_core::types::{Instant, Nonce, ProcessId, RequestNumber, SessionId, View};
use quorate_core::wire::List;
use quorate_kv::{KvOperation, KvOutcome, KvResult};
use quorate_message::{
    Admins, Change, Checkpoint, CheckpointCertificate, Command, CommandRefusal, Commit,
    Configuration, Genesis, NewView, NextKey, Parameters, PrePrepare, Prepare, Reply, ReplyOutcome,
    SignedCommand, ToClient, VerifiedClientMessage, Verifier, ViewChange,
};
use quorate_replica::Record;
use quorate_replica::To;
use quorate_replica::ViewChangeReason;
use quorate_session::{Done, TicketOutcome};
use quorate_state::{Refusal, Tree};

const A: Digest = Digest([1; 32]);
const B: Digest = Digest([2; 32]);

const PROCESS: ClientProcess = ClientProcess { client: ClientId(0), process: ProcessId(1) };

/// Seed of the administrator's key.
const ADMIN: u8 = 9;

fn genesis() -> Genesis {
    let key = |seed: u8| SecretKey::from_seed(&[seed; 32]).public();
    Genesis {
        name: b"checked".to_vec().into(),
        replica_names: quorate_core::name::Name::sequence("replica", 4),
        client_profiles: quorate_message::ClientProfile::sequence(2),
        replicas: (1..5).map(key).collect(),
        identities: (1..5).map(key).collect(),
        admins: Admins::numbered(vec![key(ADMIN)].into(), 1),
        clients: (5..7).map(key).collect(),
        client_identities: (5..7).map(key).collect(),
        parameters: Parameters {
            checkpoint_interval: 4,
            window: 8,
            batch_items: 2,
            client_window: 64,
            bundle_operations: 8,
            ..Parameters::default()
        },
    }
}

/// Checker of four replicas. The last one is byzantine.
fn checker() -> Checker {
    let honest = (0..3).map(ReplicaId).collect();
    Checker::new(&genesis(), honest, Box::new(Model))
}

fn r(id: u16) -> ReplicaId {
    ReplicaId(id)
}

fn sign<T: Body>(body: T) -> Signed<T> {
    let genesis = genesis();
    let key = match body.author() {
        quorate_message::Author::Replica(id) => genesis.replicas[usize::from(id.0)],
        quorate_message::Author::Client(id) => genesis.clients[id.0 as usize],
    };
    Signed::sign(body, &genesis.cluster(), &ModelSigner(key))
}

fn prepare(by: u16, view: u64, seq: u64, digest: Digest) -> PeerMessage {
    let by = r(by);
    PeerMessage::Prepare(sign(Prepare { view: View(view), seq: Seq(seq), digest, by }))
}

fn commit(by: u16, view: u64, seq: u64, digest: Digest) -> PeerMessage {
    let by = r(by);
    PeerMessage::Commit(sign(Commit { view: View(view), seq: Seq(seq), digest, by }))
}

fn view_change(by: u16, view: u64) -> Signed<ViewChange> {
    let (view, by) = (View(view), r(by));
    sign(ViewChange { view, by, stable: None, prepared: List::default() })
}

fn put(first: u64) -> Signed<Request> {
    let operation = KvOperation::put(b"key", b"value");
    let operations: List<Blob> = vec![Blob::from(operation.to_bytes())].into();
    let (client, first) = (ClientId(0), RequestNumber(first));
    let (session, acknowledged) = (SessionId::first(PROCESS.process), RequestNumber(0));
    let key = genesis().clients[0];
    sign(Request { client, key, session, first, acknowledged, operations })
}

fn batch(items: Vec<Item>) -> Batch {
    Batch::new(Timestamp(1_000), items)
}

fn propose(batch: &Batch) -> PeerMessage {
    let body = PrePrepare { view: View(0), seq: Seq(1), digest: batch.digest(), by: r(0) };
    PeerMessage::Propose(sign(body), Some(batch.clone()))
}

/// Executes a batch with a put of client 0.
fn execute_put(checker: &mut Checker) -> Batch {
    let request = put(1);
    checker.record_request(&request.body);
    sign_put(checker, &request.body);
    let batch = batch(vec![Item::Request(request)]);
    checker.record_batch(&propose(&batch));
    checker.record_decision(r(0), Seq(1), batch.digest());
    checker.check_execution(r(0), Seq(1), batch.digest());
    batch
}

/// A correct process submits and signs a request.
fn sign_put(checker: &mut Checker, request: &Request) {
    let ticket = Ticket::Submitted(request.first, request.first);
    checker.record_submission(request.process(), ticket, request.operations.to_vec());
    checker.check_signed_once(request);
}

fn restart(checker: &mut Checker, id: u16, executed: u64) {
    let epoch = ActiveEpoch::first(genesis().checked().expect("a valid genesis"));
    checker.record_restart(r(id), Seq(executed), &epoch);
}

fn record_signed(checker: &mut Checker, message: &PeerMessage) {
    votes_in(Epoch::FIRST, message).iter().for_each(|vote| checker.ledger.record_signed(vote));
}

/// Shows the checker a message among the effects of a replica's step.
fn sign_as_step(checker: &mut Checker, id: u16, message: PeerMessage) {
    let outgoing = Outgoing::Peer(To::Everyone, Epoch::FIRST, Box::new(message));
    checker.record_votes(r(id), [&outgoing].into_iter());
}

/// Records a message as signed and sent.
fn record_sent(checker: &mut Checker, message: &PeerMessage) {
    record_signed(checker, message);
    for vote in votes_in(Epoch::FIRST, message) {
        checker.ledger.record_sent(&vote).expect("no conflicting vote");
    }
}

fn send(checker: &mut Checker, from: u16, message: &PeerMessage, records: &[Record]) {
    let states = BTreeMap::new();
    let records = records.iter().collect();
    let on_disk = || OnDisk { records, states: &states, lost_state: false };
    checker.check_sent(r(from), Epoch::FIRST, message, on_disk);
}

fn prepare_record(message: &PeerMessage) -> Record {
    match message {
        PeerMessage::Prepare(vote) => Record::Prepare(vote.clone()),
        other => panic!("{other:?} is not a prepare"),
    }
}

fn new_view(view_changes: Vec<Signed<ViewChange>>, proposed: Vec<Digest>) -> NewView {
    let (view, by) = (View(1), r(1));
    let proposals = (1..).map(Seq).zip(proposed);
    let pre_prepares =
        proposals.map(|(seq, digest)| sign(PrePrepare { view, seq, digest, by })).collect();
    NewView { view, by, view_changes: view_changes.into(), pre_prepares }
}

fn view_changes_of(checker: &mut Checker, ids: &[u16]) -> Vec<Signed<ViewChange>> {
    let view_changes: Vec<_> = ids.iter().map(|id| view_change(*id, 1)).collect();
    for view_change in &view_changes {
        record_signed(checker, &PeerMessage::ViewChange(view_change.clone()));
    }
    view_changes
}

fn claim(members: &[u16]) -> Claim {
    let members = members.iter().map(|id| r(*id)).collect();
    Claim { content: (Epoch::FIRST, VoteKind::Commit, 0, 1, A), members }
}

fn reply(result: &str) -> ToClient {
    ToClient::Reply(Reply {
        client: ClientId(0),
        number: RequestNumber(1),
        view: View(0),
        seq: Seq(1),
        operation: replay::name(&put(1).body, &put(1).body.operations[0]),
        outcome: ReplyOutcome::Executed(Blob::from(result)),
    })
}

fn put_result() -> KvResult {
    KvResult::Done { revision: 2, outcome: KvOutcome::Put { previous: None } }
}

/// The answer to a query that finds nothing.
fn nothing() -> KvResult {
    let outcome = KvOutcome::Range { items: List::default(), count: 0, next: None };
    KvResult::Done { revision: 0, outcome }
}

/// Client 0 submits the put of [`execute_put`] and accepts its result.
fn accept_put_result(checker: &mut Checker) {
    accept_put_result_of(checker, &[0, 1]);
}

/// The same, after replies of these replicas.
fn accept_put_result_of(checker: &mut Checker, senders: &[u16]) {
    let inbox = checker.inboxes.entry(PROCESS).or_default();
    inbox.confirmed_until.insert(Epoch::FIRST, Instant(1));
    let ToClient::Reply(mut correct) = reply("") else { unreachable!() };
    correct.outcome = ReplyOutcome::Executed(put_result().to_bytes().into());
    for from in senders {
        checker.record_delivery(PROCESS, r(*from), &ToClient::Reply(correct.clone()));
    }
    let ticket = Ticket::Submitted(RequestNumber(1), RequestNumber(1));
    checker.record_submission(PROCESS, ticket, put(1).body.operations.to_vec());
    let result = put_result().to_bytes().into();
    let done = vec![Done { seq: Seq(1), result }];
    checker.check_outcome(PROCESS, ticket, &TicketOutcome::Done(done));
}

/// Replica 0 receives a quorum read, and answers it at this number.
fn ask_and_answer(checker: &mut Checker, executed: u64) {
    let read = VerifiedClientMessage::Read(RequestNumber(1), Blob::default());
    checker.record_question(r(0), PROCESS, &read);
    checker.check_read_position(r(0), executed, Question(PROCESS, RequestNumber(1)));
}

fn evidence(by: u16, other: Digest) -> Evidence {
    let vote = |digest| sign(Prepare { view: View(0), seq: Seq(1), digest, by: r(by) });
    Evidence::Prepare(vote(A), vote(other))
}

/// Log record of a stable checkpoint.
fn stable_at(seq: u64) -> Record {
    let genesis = genesis().checked().expect("a valid genesis");
    let committee = genesis.committee();
    let verifier = Verifier::new(genesis, Model);
    let votes = [0, 1, 2].map(|id| {
        let vote = Checkpoint { seq: Seq(seq), digest: A, by: r(id) };
        verifier.signed(sign(vote)).expect("a valid signature")
    });
    let certificate = CheckpointCertificate::new(committee, Seq(seq), A, &votes);
    Record::Stable(certificate.expect("a quorum").into_inner())
}

/// Voting key of a replica in epoch 1.
fn key_in_second_epoch(replica: u16) -> PublicKey {
    SecretKey::from_seed(&[10 + replica as u8; 32]).public()
}

fn next_key(replica: u16, disk_was_lost: bool) -> Signed<NextKey> {
    let replaces = genesis().replicas[usize::from(replica)];
    let identity = genesis().identities[usize::from(replica)];
    let key = key_in_second_epoch(replica);
    sign(NextKey { replica: r(replica), identity, replaces, key, disk_was_lost })
}

/// Executes the announcements of all replicas in two batches, and then null batches up to a
/// number. Replica 3 may have lost its disk.
fn execute_next_keys(checker: &mut Checker, disk_was_lost: bool, up_to: u64) {
    execute_then_next_keys(checker, Vec::new(), disk_was_lost, up_to);
}

/// Executes a request with a command of the administrator, and the announcements of all replicas.
fn execute_command(checker: &mut Checker, change: Change, up_to: u64) {
    let command = Command { after: Digest::default(), changes: vec![change].into() };
    let admin = SecretKey::from_seed(&[ADMIN; 32]).public();
    let signature = command.sign(&genesis().cluster(), &ModelSigner(admin));
    let signed = SignedCommand { command, signatures: vec![(admin, signature)].into() };
    let body = Request { operations: vec![signed.to_operation()].into(), ..put(1).body };
    checker.record_request(&body);
    execute_then_next_keys(checker, vec![Item::Request(sign(body))], false, up_to);
}

fn execute_then_next_keys(
    checker: &mut Checker,
    first: Vec<Item>,
    disk_was_lost: bool,
    up_to: u64,
) {
    let announced = [(0, false), (1, false), (2, false), (3, disk_was_lost)]
        .map(|(replica, lost)| next_key(replica, lost));
    announced.iter().for_each(|next| checker.record_next_key(&next.body));
    let items: Vec<Item> = first.into_iter().chain(announced.map(Item::NextKey)).collect();
    let mut digests = Vec::new();
    for items in items.chunks(2) {
        let batch = batch(items.to_vec());
        checker.record_batch(&propose(&batch));
        digests.push(batch.digest());
    }
    let digests = digests.into_iter().chain(std::iter::repeat(NULL));
    for (seq, digest) in (1..=up_to).map(Seq).zip(digests) {
        checker.record_decision(r(0), seq, digest);
        checker.check_execution(r(0), seq, digest);
    }
}

/// A change of the checkpoint interval and the window.
fn set_window() -> Change {
    let parameters = genesis().parameters;
    Change::SetParameters(Parameters { checkpoint_interval: 3, window: 6, ..parameters })
}

/// Epoch 1 as it follows from the announcements in [`execute_next_keys`].
fn second_epoch() -> EpochFacts {
    second_epoch_from(12, key_in_second_epoch)
}

fn second_epoch_from(start: u64, key: impl Fn(u16) -> PublicKey) -> EpochFacts {
    let first = Replay::new(&genesis()).epoch(Epoch::FIRST).expect("epoch 0 has begun").clone();
    let mut configuration = Configuration {
        epoch: Epoch(1),
        previous: genesis().cluster().domain(),
        start: Seq(start),
        primary: ReplicaId(1),
        ..first
    };
    for (id, member) in (0..).zip(&mut configuration.members.0) {
        member.key = key(id);
    }
    EpochFacts { id: id_of(&configuration), configuration }
}

/// A backup in view 0 that waits for a request, at this time.
fn waiting(seconds: u64) -> Observation {
    let instant = Instant(0).plus(Span::seconds(seconds));
    Observation {
        instant,
        waits: true,
        view_change_timeout: Span::seconds(1),
        ..Observation::default()
    }
}

type Violate = fn(&mut Checker);

/// Violations, each with the invariant that the checker must report.
const VIOLATIONS: &[(&str, Invariant, Violate)] = &[
    ("two decisions for one number", Invariant::Agreement, |checker| {
        checker.record_decision(r(0), Seq(1), A);
        checker.record_decision(r(1), Seq(1), B);
    }),
    ("a possible second decision", Invariant::Agreement, |checker| {
        record_sent(checker, &commit(0, 0, 1, A));
        checker.record_decision(r(1), Seq(1), B);
        checker.check_second_quorum(r(0), 0, 0);
        assert!(checker.violation.is_none(), "one correct replica may stay in an old view");
        checker.check_second_quorum(r(2), 0, 0);
    }),
    ("a lease that ends too early", Invariant::Time, |checker| {
        checker.require_lease(100, Instant(0));
    }),
    ("two states at one number", Invariant::Agreement, |checker| {
        checker.check_state(r(0), Seq(4), A);
        checker.check_state(r(1), Seq(4), B);
    }),
    ("a diverged replica", Invariant::Agreement, |checker| {
        checker.check_notice(r(0), &Notice::Diverged { seq: Seq(4), certified: A, own: B });
    }),
    ("an unsigned request", Invariant::Validity, |checker| {
        let batch = batch(vec![Item::Request(put(1))]);
        checker.record_batch(&propose(&batch));
        checker.check_batch(r(0), Epoch::FIRST, batch.digest());
    }),
    ("a request with a wrong signature", Invariant::Validity, |checker| {
        let mut request = put(1);
        checker.record_request(&request.body);
        request.signature.0[0] ^= 1;
        let batch = batch(vec![Item::Request(request)]);
        checker.record_batch(&propose(&batch));
        checker.check_batch(r(0), Epoch::FIRST, batch.digest());
    }),
    ("a batch that no replica sent", Invariant::Validity, |checker| {
        checker.check_batch(r(0), Epoch::FIRST, A);
    }),
    ("a batch with a repeated request", Invariant::Validity, |checker| {
        let request = put(1);
        checker.record_request(&request.body);
        let batch = batch(vec![Item::Request(request.clone()), Item::Request(request)]);
        checker.record_batch(&propose(&batch));
        checker.check_batch(r(0), Epoch::FIRST, batch.digest());
    }),
    ("a batch with too many items", Invariant::Validity, |checker| {
        let requests: Vec<_> = (1..4).map(put).collect();
        requests.iter().for_each(|request| checker.record_request(&request.body));
        let batch = batch(requests.into_iter().map(Item::Request).collect());
        checker.record_batch(&propose(&batch));
        checker.check_batch(r(0), Epoch::FIRST, batch.digest());
    }),
    ("a voting key that the replica did not announce", Invariant::Validity, |checker| {
        let batch = batch(vec![Item::NextKey(next_key(1, true))]);
        checker.record_batch(&propose(&batch));
        checker.check_batch(r(1), Epoch::FIRST, batch.digest());
    }),
    ("a request executed twice", Invariant::Validity, |checker| {
        execute_put(checker);
        let mut summary = checker.replay.summary(1).cloned().expect("executed");
        summary.sessions[0].1.clear();
        checker.latest_clock = Timestamp(1_000);
        checker.check_summary(r(0), 1, &summary);
    }),
    ("wrong data", Invariant::Validity, |checker| {
        execute_put(checker);
        checker.compare_content(r(0), 1, &nothing().to_bytes());
    }),
    ("two conflicting votes", Invariant::Honesty, |checker| {
        checker.checked.extend([A, B]);
        let (first, second) = (prepare(1, 0, 1, A), prepare(1, 0, 1, B));
        let records = [prepare_record(&first), prepare_record(&second)];
        send(checker, 1, &first, &records);
        send(checker, 1, &second, &records);
    }),
    ("a new vote after a view-change", Invariant::Honesty, |checker| {
        sign_as_step(checker, 1, PeerMessage::ViewChange(view_change(1, 1)));
        sign_as_step(checker, 1, prepare(1, 0, 1, A));
    }),
    ("a new vote after a sent view-change and a restart", Invariant::Honesty, |checker| {
        let left = PeerMessage::ViewChange(view_change(1, 1));
        sign_as_step(checker, 1, left.clone());
        record_sent(checker, &left);
        restart(checker, 1, 0);
        sign_as_step(checker, 1, prepare(1, 0, 1, A));
    }),
    ("a view-change without the certificate of a commit", Invariant::Honesty, |checker| {
        votes_in(Epoch::FIRST, &commit(1, 0, 1, A)).iter().for_each(|vote| {
            checker.ledger.record_sent(vote).expect("no conflicting vote");
        });
        let left = view_change(1, 1);
        let records = [Record::ViewChange(left.clone())];
        send(checker, 1, &PeerMessage::ViewChange(left), &records);
    }),
    ("a rollback reported for an intact disk", Invariant::Honesty, |checker| {
        checker.check_notice(r(0), &Notice::RolledBack);
    }),
    ("a decision with too few commits", Invariant::Certificates, |checker| {
        record_signed(checker, &commit(0, 0, 1, A));
        checker.check_commit_quorum(r(0), 0, 1, A);
    }),
    ("an unsigned stable checkpoint", Invariant::Certificates, |checker| {
        checker.check_checkpoint_quorum(r(0), 4, A);
    }),
    ("a view with too few view-changes", Invariant::Certificates, |checker| {
        view_changes_of(checker, &[0]);
        checker.check_view_change_quorum(r(0), 1);
    }),
    ("a certificate with too few members", Invariant::Certificates, |checker| {
        (0..3).for_each(|id| record_signed(checker, &commit(id, 0, 1, A)));
        checker.check_claim(r(0), &claim(&[0, 1]), 3);
    }),
    ("a certificate with a repeated member", Invariant::Certificates, |checker| {
        (0..3).for_each(|id| record_signed(checker, &commit(id, 0, 1, A)));
        checker.check_claim(r(0), &claim(&[0, 1, 1]), 3);
    }),
    ("a certificate with a member that did not sign", Invariant::Certificates, |checker| {
        (0..2).for_each(|id| record_signed(checker, &commit(id, 0, 1, A)));
        checker.check_claim(r(0), &claim(&[0, 1, 2]), 3);
    }),
    ("a certificate with an unlisted member", Invariant::Certificates, |checker| {
        (0..2).for_each(|id| record_signed(checker, &commit(id, 0, 1, A)));
        checker.check_claim(r(0), &claim(&[0, 1, 9]), 3);
    }),
    ("a new-view with too few view-changes", Invariant::Certificates, |checker| {
        let view_changes = view_changes_of(checker, &[0, 1]);
        checker.check_new_view(r(0), Epoch::FIRST, &new_view(view_changes, vec![]));
    }),
    ("a new-view with an unsigned view-change", Invariant::Certificates, |checker| {
        let mut view_changes = view_changes_of(checker, &[0, 1]);
        view_changes.push(view_change(2, 1));
        checker.check_new_view(r(0), Epoch::FIRST, &new_view(view_changes, vec![]));
    }),
    ("a new-view with a wrong batch", Invariant::Certificates, |checker| {
        let view_changes = view_changes_of(checker, &[0, 1, 2]);
        checker.check_new_view(r(0), Epoch::FIRST, &new_view(view_changes, vec![A]));
    }),
    ("two configurations of an epoch", Invariant::Agreement, |checker| {
        checker.check_epoch(r(0), Epoch(1), second_epoch());
        checker.check_epoch(r(2), Epoch(1), EpochFacts { id: SigningDomain(B), ..second_epoch() });
    }),
    ("an epoch that begins without a lost disk", Invariant::Validity, |checker| {
        execute_next_keys(checker, false, 12);
        checker.check_epoch(r(0), Epoch(1), second_epoch());
    }),
    ("an epoch that begins too early", Invariant::Validity, |checker| {
        execute_next_keys(checker, true, 12);
        checker.check_epoch(r(0), Epoch(1), second_epoch_from(8, key_in_second_epoch));
    }),
    ("an epoch without an announced key", Invariant::Validity, |checker| {
        execute_next_keys(checker, true, 12);
        let old_key = |id| genesis().replicas[usize::from(id)];
        checker.check_epoch(r(0), Epoch(1), second_epoch_from(12, old_key));
    }),
    ("an epoch without the commanded parameters", Invariant::Validity, |checker| {
        execute_command(checker, set_window(), 12);
        checker.check_epoch(r(0), Epoch(1), second_epoch());
    }),
    ("an epoch with a removed member", Invariant::Validity, |checker| {
        let mut facts = second_epoch();
        facts.configuration.members.0.pop();
        facts.id = id_of(&facts.configuration);
        execute_next_keys(checker, true, 12);
        checker.check_epoch(r(0), Epoch(1), facts);
    }),
    ("a vote for a number after the end of its epoch", Invariant::Honesty, |checker| {
        execute_next_keys(checker, true, 2);
        let votes = votes_in(Epoch::FIRST, &prepare(2, 0, 13, A));
        checker.check_epoch_of_vote(&votes[0], Epoch::FIRST);
    }),
    ("a vote in an epoch that has ended", Invariant::Honesty, |checker| {
        let votes = votes_in(Epoch::FIRST, &prepare(2, 0, 1, A));
        checker.check_epoch_of_vote(&votes[0], Epoch(1));
    }),
    ("a start in an earlier epoch than that of a vote", Invariant::Durability, |checker| {
        let votes = votes_in(Epoch(1), &prepare(2, 0, 13, A));
        checker.record_epoch_of_sent(&votes[0]);
        checker.check_restored_epoch(r(2));
    }),
    ("a vote after only one start answer", Invariant::Certificates, |checker| {
        checker.record_start_answer(r(1), r(0));
        checker.check_start_answers(r(1));
    }),
    ("a vote that is not written", Invariant::Durability, |checker| {
        let said = Outgoing::Peer(To::Everyone, Epoch::FIRST, Box::new(prepare(1, 0, 1, A)));
        checker.check_votes_written(r(1), [&said].into_iter(), &[], Epoch::FIRST);
    }),
    ("a vote reservation above the window", Invariant::Bounds, |checker| {
        checker.check_reserved_range(r(1), 0, 8, (0, 9));
    }),
    ("a vote reservation in another view", Invariant::Bounds, |checker| {
        checker.check_reserved_range(r(1), 0, 8, (1, 8));
    }),
    ("a primary that gives up its view without a reservation", Invariant::Progress, |checker| {
        checker.check_reserved_range(r(0), 0, 8, (0, 4));
        checker.record_observation(r(0), Observation { executed: 4, ..Observation::default() });
        checker.check_abdication(r(0), 0);
    }),
    ("a backup that gives up a view as its primary", Invariant::Progress, |checker| {
        checker.check_reserved_range(r(1), 0, 8, (0, 4));
        checker.check_abdication(r(1), 0);
    }),
    ("a backup that follows a primary which stays", Invariant::FalseAccusation, |checker| {
        checker.check_complaint(r(1), 0, 1, ViewChangeReason::PrimaryResigned);
    }),
    ("a replica that joins the faulty ones alone", Invariant::FalseAccusation, |checker| {
        checker.check_complaint(r(1), 0, 1, ViewChangeReason::Joined);
    }),
    ("a replica that leaves its view alone", Invariant::Certificates, |checker| {
        checker.check_complaint(r(1), 0, 1, ViewChangeReason::NothingExecuted);
        checker.check_complaint_quorum(r(1), 1);
    }),
    ("a term without an end", Invariant::Progress, |checker| {
        for seconds in 0..200 {
            let seen = Observation { executed: seconds, is_content: true, ..waiting(seconds) };
            checker.check_term(r(1), &seen);
        }
    }),
    ("a replica that ignores a rolled-back disk", Invariant::Honesty, |checker| {
        let votes = votes_in(Epoch::FIRST, &prepare(1, 0, 1, A));
        checker.fail_ignored_rollback(r(1), &votes[0]);
    }),
    ("evidence lost at a restart", Invariant::Durability, |checker| {
        send(checker, 1, &PeerMessage::Evidence(evidence(3, B)), &[]);
        checker.check_restored_evidence(r(1), &[]);
    }),
    ("a sent vote that is not on disk", Invariant::Durability, |checker| {
        checker.checked.insert(A);
        send(checker, 1, &prepare(1, 0, 1, A), &[]);
    }),
    ("a sent commit whose certificate is not on disk", Invariant::Durability, |checker| {
        send(checker, 1, &commit(1, 0, 1, A), &[prepare_record(&prepare(1, 0, 1, A))]);
    }),
    ("a sent vote whose new-view is not on disk", Invariant::Durability, |checker| {
        checker.checked.insert(A);
        let vote = prepare(2, 1, 1, A);
        send(checker, 2, &vote, &[prepare_record(&vote)]);
    }),
    ("a sent view-change that is not on disk", Invariant::Durability, |checker| {
        send(checker, 1, &PeerMessage::ViewChange(view_change(1, 1)), &[]);
    }),
    ("a sent checkpoint whose state is not on disk", Invariant::Durability, |checker| {
        let body = Checkpoint { seq: Seq(4), digest: A, by: r(1) };
        let vote = sign(body);
        let records = [Record::Checkpoint(vote.clone())];
        send(checker, 1, &PeerMessage::Checkpoint(vote), &records);
    }),
    ("a skipped sequence number", Invariant::Monotony, |checker| {
        checker.check_execution(r(0), Seq(2), NULL);
    }),
    ("a decreasing view", Invariant::Monotony, |checker| {
        checker.record_observation(r(0), Observation { view: 2, ..Observation::default() });
        checker.record_observation(r(0), Observation { view: 1, ..Observation::default() });
    }),
    ("a decreasing stable checkpoint", Invariant::Monotony, |checker| {
        checker.record_observation(r(0), Observation { stable: 8, ..Observation::default() });
        checker.record_observation(r(0), Observation { stable: 4, ..Observation::default() });
    }),
    ("a wrong agreed time", Invariant::Time, |checker| {
        execute_put(checker);
        checker.latest_clock = Timestamp(1_000);
        let mut summary = checker.replay.summary(1).cloned().expect("executed");
        summary.time.0 += 1;
        checker.check_summary(r(0), 1, &summary);
    }),
    ("an agreed time ahead of all clocks", Invariant::Time, |checker| {
        checker.cluster.tolerance = 10;
        checker.latest_clock = Timestamp(500);
        execute_put(checker);
        let summary = checker.replay.summary(1).cloned().expect("executed");
        checker.check_summary(r(0), 1, &summary);
    }),
    ("a wrong reply", Invariant::Clients, |checker| {
        execute_put(checker);
        checker.check_answer(r(0), 1, PROCESS, &reply("a lie"));
    }),
    ("a result of another session accepted by a client", Invariant::Clients, |checker| {
        execute_put(checker);
        let mut again = put(2).body;
        again.session.born = Seq(2);
        sign_put(checker, &again);
        accept_put_result(checker);
    }),
    ("an operation signed for a second session", Invariant::Clients, |checker| {
        execute_put(checker);
        let mut again = put(1).body;
        again.session.born = Seq(2);
        checker.check_signed_once(&again);
    }),
    ("an operation signed for a second number", Invariant::Clients, |checker| {
        execute_put(checker);
        checker.check_signed_once(&put(2).body);
    }),
    ("an operation executed twice", Invariant::Validity, |checker| {
        execute_put(checker);
        checker.replay.executions.entry(PROCESS).or_default().push((1, 0));
        checker.check_executed_once();
    }),
    ("a false report of an expiry", Invariant::Clients, |checker| {
        execute_put(checker);
        let expired = ToClient::Refused(Epoch::FIRST, RequestNumber(1), Refusal::Expired);
        checker.check_answer(r(0), 1, PROCESS, &expired);
    }),
    ("a result older than its request", Invariant::Clients, |checker| {
        execute_put(checker);
        checker.highest_learned = 1;
        accept_put_result(checker);
    }),
    ("one result accepted for two operations", Invariant::Clients, |checker| {
        execute_put(checker);
        accept_put_result(checker);
        assert_eq!(checker.violation, None);
        checker.highest_learned = 0;
        accept_put_result(checker);
    }),
    ("a correct result from one member and an outsider", Invariant::Clients, |checker| {
        execute_put(checker);
        accept_put_result_of(checker, &[0, 9]);
    }),
    ("a verified prepare of the primary", Invariant::Certificates, |checker| {
        checker.check_verified(r(2), Epoch::FIRST, &prepare(1, 0, 1, A));
        assert_eq!(checker.violation, None);
        checker.check_verified(r(2), Epoch::FIRST, &prepare(0, 0, 1, A));
    }),
    ("a compaction that loses a sent vote", Invariant::Durability, |checker| {
        checker.checked.insert(A);
        let (vote, states) = (prepare(1, 0, 1, A), BTreeMap::new());
        send(checker, 1, &vote, &[prepare_record(&vote)]);
        checker.record_compaction(r(1));
        assert_eq!(checker.violation, None);
        checker.check_promises(r(1), || OnDisk {
            records: vec![],
            states: &states,
            lost_state: false,
        });
    }),
    ("a wrong read", Invariant::Clients, |checker| {
        execute_put(checker);
        let get = Blob::from(KvOperation::get(b"key").to_bytes());
        let read = Ticket::Read(RequestNumber(1));
        checker.record_submission(PROCESS, read, vec![get.clone()]);
        let result = Blob::from(nothing().to_bytes());
        let answer = ToClient::ReadAnswer {
            number: RequestNumber(1),
            epoch: Epoch::FIRST,
            operation: Digest::of(&get),
            result,
            changed: Seq(0),
        };
        checker.check_answer(r(0), 1, PROCESS, &answer);
    }),
    ("a read answered by a replica that may not vote", Invariant::Clients, |checker| {
        checker.check_may_answer_reads(r(0), 4, false);
    }),
    ("a read answered from an older state than before", Invariant::Clients, |checker| {
        checker.record_executed(r(0), 8);
        restart(checker, 0, 4);
        checker.check_may_answer_reads(r(0), 4, true);
    }),
    ("a read answered before a decided batch is executed", Invariant::Clients, |checker| {
        (0..2).for_each(|id| record_sent(checker, &commit(id, 0, 5, A)));
        ask_and_answer(checker, 4);
    }),
    ("a wrong bound for born", Invariant::Clients, |checker| {
        execute_put(checker);
        let (executed, bound) = (Seq(1), Seq(1));
        let (nonce, epoch, view) = (Nonce(1), Epoch::FIRST, View(0));
        let answer = ToClient::Session { nonce, epoch, executed, bound, view };
        checker.check_answer(r(0), 1, PROCESS, &answer);
    }),
    ("a wrong result accepted by a client", Invariant::Clients, |checker| {
        execute_put(checker);
        let ticket = Ticket::Submitted(RequestNumber(1), RequestNumber(1));
        let operations = put(1).body.operations.to_vec();
        checker.record_submission(PROCESS, ticket, operations);
        let done = Done { seq: Seq(1), result: Blob::from("a lie") };
        checker.check_outcome(PROCESS, ticket, &TicketOutcome::Done(vec![done]));
    }),
    ("a history that is not linearizable", Invariant::Clients, |checker| {
        let seen = Action::Get(Some(Some(Blob::from("never written"))));
        let event = Event { action: seen, asked: Instant(0), answered: Some(Instant(1)) };
        checker.histories.insert(Blob::from("key"), vec![event]);
        checker.judge_histories();
    }),
    ("too many slots", Invariant::Bounds, |checker| {
        let held = quorate_replica::MemoryUsage { slots: 9, ..Default::default() };
        checker.record_observation(r(0), Observation { held, ..Observation::default() });
    }),
    ("too many vote guard entries", Invariant::Bounds, |checker| {
        let held = quorate_replica::MemoryUsage { signed_votes: 100, ..Default::default() };
        checker.record_observation(
            r(0),
            Observation { held, may_vote: true, ..Observation::default() },
        );
    }),
    ("a vote above the window", Invariant::Bounds, |checker| {
        votes_in(Epoch::FIRST, &prepare(1, 0, 9, A))
            .iter()
            .for_each(|vote| checker.check_window(vote));
    }),
    ("a log that is not truncated", Invariant::Bounds, |checker| {
        checker.checked.insert(A);
        let stable = stable_at(12);
        let old = (1..8).flat_map(|seq| (0..3).map(move |view| prepare(1, view, seq, A)));
        let records = old.map(|vote| prepare_record(&vote));
        let records: Vec<Record> = records.chain([stable]).collect();
        send(checker, 1, &prepare(1, 0, 1, A), &records);
    }),
    ("a backup that never suspects an idle primary", Invariant::Progress, |checker| {
        (0..30).for_each(|seconds| checker.check_wait(r(1), &waiting(seconds)));
    }),
    ("a working primary that is suspected", Invariant::Progress, |checker| {
        checker.expect_stable_primaries([r(0), r(1), r(2)].into());
        (0..3).for_each(|id| checker.record_entered_view(r(id), 4));
        checker.check_complaint(r(2), 4, 5, ViewChangeReason::NothingExecuted);
    }),
    ("a correct primary accused of a proven fault", Invariant::FalseAccusation, |checker| {
        checker.check_complaint(r(2), 4, 5, ViewChangeReason::ProvenFaulty);
    }),
    (
        "a proven-faulty primary left although it must be kept",
        Invariant::FalseAccusation,
        |checker| {
            checker.allow_faulty_primaries();
            checker.check_complaint(r(2), 3, 4, ViewChangeReason::ProvenFaulty);
        },
    ),
    ("a skipped correct primary", Invariant::FalseAccusation, |checker| {
        checker.check_complaint(r(2), 3, 5, ViewChangeReason::NothingExecuted);
    }),
    ("a client without an answer", Invariant::Progress, |checker| {
        checker.fail_progress("c0 waits".to_string());
    }),
    ("evidence against a correct replica", Invariant::FalseAccusation, |checker| {
        checker.check_evidence(r(0), &evidence(1, B));
    }),
    ("evidence without a conflict", Invariant::FalseAccusation, |checker| {
        checker.check_evidence(r(0), &evidence(3, A));
    }),
    ("evidence with a wrong signature", Invariant::FalseAccusation, |checker| {
        let Evidence::Prepare(first, mut second) = evidence(3, B) else { return };
        second.signature.0[0] ^= 1;
        checker.check_evidence(r(0), &Evidence::Prepare(first, second));
    }),
];

#[test]
fn reports_each_violation() {
    let mut reported = BTreeSet::new();
    for (name, invariant, violate) in VIOLATIONS {
        let mut checker = checker();
        violate(&mut checker);
        let seen = checker.violation.unwrap_or_else(|| panic!("{name}: not reported"));
        assert_eq!(seen.invariant, *invariant, "{name}: reported as {seen}");
        reported.insert(*invariant);
    }
    assert_eq!(reported, BTreeSet::from(Invariant::ALL), "an invariant has no violation here");
}

#[test]
fn reports_nothing_for_correct_behaviour() {
    let mut checker = checker();
    let batch = execute_put(&mut checker);
    checker.latest_clock = Timestamp(1_000);
    let summary = checker.replay.summary(1).cloned().expect("executed");
    checker.check_summary(r(0), 1, &summary);
    let true_result = put_result().to_bytes();
    let ToClient::Reply(mut correct) = reply("") else { unreachable!() };
    correct.outcome = ReplyOutcome::Executed(true_result.into());
    checker.check_answer(r(0), 1, PROCESS, &ToClient::Reply(correct));
    let vote = prepare(1, 0, 1, batch.digest());
    send(&mut checker, 1, &vote, &[prepare_record(&vote)]);
    send(&mut checker, 1, &vote, &[prepare_record(&vote)]);
    (0..2).for_each(|id| record_signed(&mut checker, &commit(id, 0, 1, A)));
    checker.check_commit_quorum(r(0), 0, 1, A);
    checker.check_claim(r(0), &claim(&[0, 1, 3]), 3);
    let view_changes = view_changes_of(&mut checker, &[0, 1, 2]);
    checker.check_new_view(r(0), Epoch::FIRST, &new_view(view_changes, vec![]));
    checker.check_view_change_quorum(r(0), 1);
    checker.check_evidence(r(0), &evidence(3, B));
    [0, 2].into_iter().for_each(|id| checker.record_start_answer(r(1), r(id)));
    checker.check_start_answers(r(1));
    checker.check_may_answer_reads(r(0), 1, true);
    record_sent(&mut checker, &commit(0, 0, 2, A));
    record_signed(&mut checker, &commit(1, 0, 2, A));
    let read = VerifiedClientMessage::Read(RequestNumber(1), Blob::default());
    checker.record_question(r(0), PROCESS, &read);
    record_sent(&mut checker, &commit(1, 0, 2, A));
    checker.check_read_position(r(0), 1, Question(PROCESS, RequestNumber(1)));
    assert_eq!(checker.violation, None);
}

/// VC-4 forbids signing, not sending. The sync of the new-view fails, but its record survives.
#[test]
fn accepts_new_view_that_is_first_sent_after_a_later_view_change() {
    let mut checker = checker();
    let (entered, left) = (sign(new_view(Vec::new(), vec![NULL])), view_change(1, 2));
    let records = [Record::NewView(entered.clone()), Record::ViewChange(left.clone())];
    sign_as_step(&mut checker, 1, PeerMessage::NewView(entered.clone()));
    restart(&mut checker, 1, 0);
    for message in [PeerMessage::ViewChange(left), PeerMessage::NewView(entered)] {
        sign_as_step(&mut checker, 1, message.clone());
        send(&mut checker, 1, &message, &records);
    }
    assert_eq!(checker.violation, None);
}

#[test]
fn accepts_vote_after_view_change_that_a_crash_lost() {
    let mut checker = checker();
    sign_as_step(&mut checker, 1, PeerMessage::ViewChange(view_change(1, 1)));
    restart(&mut checker, 1, 0);
    sign_as_step(&mut checker, 1, prepare(1, 0, 1, A));
    assert_eq!(checker.violation, None);
}

#[test]
fn accepts_epoch_after_lost_disk() {
    let mut checker = checker();
    execute_next_keys(&mut checker, true, 12);
    checker.check_epoch(r(0), Epoch(1), second_epoch());
    checker.check_epoch(r(2), Epoch(1), second_epoch());
    // The members sign the first checkpoint again.
    let first = Checkpoint { seq: Seq(12), digest: A, by: r(2) };
    let votes = votes_in(Epoch(1), &PeerMessage::Checkpoint(sign(first)));
    checker.check_epoch_of_vote(&votes[0], Epoch(1));
    assert_eq!(checker.violation, None);
}

#[test]
fn parameters_change_with_next_epoch() {
    let mut checker = checker();
    execute_command(&mut checker, set_window(), 12);
    let mut facts = second_epoch();
    let parameters = &mut facts.configuration.parameters;
    (parameters.checkpoint_interval, parameters.window) = (3, 6);
    facts.id = id_of(&facts.configuration);
    checker.check_epoch(r(0), Epoch(1), facts);
    assert_eq!(checker.violation, None);
    assert_eq!((checker.window(Epoch::FIRST), checker.window(Epoch(1))), (8, 6));
}

#[test]
fn command_without_administrator_has_no_effect() {
    let mut members = members::Members::new(&genesis());
    let command = Command { after: Digest::default(), changes: vec![set_window()].into() };
    let result =
        members.execute(&SignedCommand { command, signatures: List::default() }, ClientId(0), 1);
    assert_eq!(result, Err(CommandRefusal::Signatures { needed: 1, found: 0 }));
    (1..20).for_each(|seq| members.end_batch(seq, 1 << 40));
    assert_eq!(members.present().epoch, Epoch::FIRST);
}

#[test]
fn accepts_suspicion_of_faulty_or_unentered_primary() {
    let mut checker = checker();
    // The wait begins again after an execution, and after a restart.
    for seconds in 0..30 {
        checker.check_wait(r(1), &Observation { executed: seconds, ..waiting(seconds) });
        restart(&mut checker, 2, 0);
        checker.check_wait(r(2), &waiting(seconds));
    }
    // Reliable replicas may leave a byzantine primary, or a view that not all have entered.
    checker.expect_stable_primaries([r(0), r(1), r(2)].into());
    (0..3).for_each(|id| checker.record_entered_view(r(id), 3));
    checker.check_complaint(r(1), 3, 4, ViewChangeReason::NothingExecuted);
    (0..2).for_each(|id| checker.record_entered_view(r(id), 4));
    checker.check_complaint(r(0), 4, 5, ViewChangeReason::NothingExecuted);
    assert_eq!(checker.violation, None);
}

/// Replica 0 decides with its own commit, a sent one of replica 1 and that of the byzantine
/// replica.
fn decide_with_own_commit(checker: &mut Checker) -> Digest {
    let batch = execute_put(checker);
    let digest = batch.digest();
    checker.record_decision_in_view(r(0), 0, Seq(1), digest);
    votes_in(Epoch::FIRST, &commit(1, 0, 1, digest)).iter().for_each(|vote| {
        checker.ledger.record_signed(vote);
        checker.ledger.record_sent(vote).expect("no conflicting vote");
    });
    record_signed(checker, &commit(0, 0, 1, digest));
    digest
}

#[test]
fn crash_undoes_decision_that_no_disk_supports() {
    let states = BTreeMap::new();
    let empty = OnDisk { records: vec![], states: &states, lost_state: false };
    let mut lost = checker();
    decide_with_own_commit(&mut lost);
    lost.record_crash(r(0), &empty);
    assert_eq!(lost.replay.executed(), 0);
    lost.record_decision(r(1), Seq(1), NULL);
    assert_eq!(lost.violation, None, "a decision without a durable commit was kept");

    let mut kept = checker();
    let digest = decide_with_own_commit(&mut kept);
    let stable = stable_at(4);
    let on_disk = OnDisk { records: vec![&stable], states: &states, lost_state: false };
    kept.record_crash(r(0), &on_disk);
    assert_eq!(
        kept.decided.get(&Seq(1)),
        Some(&digest),
        "a decision below a stable checkpoint was undone"
    );
    kept.record_decision_in_view(r(0), 1, Seq(1), digest);
    kept.record_crash(r(0), &empty);
    assert_eq!(kept.decided.get(&Seq(1)), Some(&digest), "a final decision was undone");

    let mut shared = checker();
    let digest = decide_with_own_commit(&mut shared);
    shared.record_decision_in_view(r(1), 0, Seq(1), digest);
    shared.record_crash(r(0), &empty);
    assert_eq!(
        shared.decided.get(&Seq(1)),
        Some(&digest),
        "a decision that another replica knows was undone"
    );
    assert_eq!(shared.replay.executed(), 1);
}

#[test]
fn accepts_checkpoint_vote_with_saved_state() {
    let mut checker = checker();
    let tree = Tree::new();
    let body = Checkpoint { seq: Seq(4), digest: tree.digest(), by: r(1) };
    let vote = sign(body);
    let record = Record::Checkpoint(vote.clone());
    let states = BTreeMap::from([(Seq(4), tree)]);
    let on_disk = || OnDisk { records: vec![&record], states: &states, lost_state: false };
    checker.check_sent(r(1), Epoch::FIRST, &PeerMessage::Checkpoint(vote), on_disk);
    assert_eq!(checker.violation, None);
}

#[test]
fn checks_votes_again_in_later_epoch() {
    let mut checker = checker();
    checker.exempt(r(1));
    checker.checked.insert(A);
    send(&mut checker, 1, &prepare(1, 0, 1, A), &[]);
    assert_eq!(checker.violation, None);
    checker.end_exemption(r(1), Epoch::FIRST);
    send(&mut checker, 1, &prepare(1, 0, 2, A), &[]);
    let seen = checker.violation.map(|violation| violation.invariant);
    assert_eq!(seen, Some(Invariant::Durability));
}

#[test]
fn numbers_executed_without_voting_key_do_not_delay_reads() {
    let mut checker = checker();
    checker.exempt(r(1));
    checker.record_executed(r(1), 8);
    restart(&mut checker, 1, 4);
    checker.end_exemption(r(1), Epoch::FIRST);
    checker.check_may_answer_reads(r(1), 4, true);
    assert_eq!(checker.violation, None);
    checker.check_may_answer_reads(r(1), 3, true);
    assert!(checker.violation.is_some());
}

#[test]
fn view_changes_with_different_content_have_different_digests() {
    assert_ne!(digest_of(&view_change(1, 1).body), digest_of(&view_change(1, 2).body));
    assert_eq!(digest_of(&view_change(1, 1).body), digest_of(&view_change(1, 1).body));
}
