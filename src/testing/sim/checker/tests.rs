//! Breaks each invariant on purpose. The checker must notice it.

mod violations;

use self::violations::VIOLATIONS;
use super::answers::Query;
use super::inspection::Observation;
use super::ledger::{Claim, VoteKind, digest_of, votes_in};
use super::members::id_of;
use super::*;
use crate::linearizability::Action;
use quorate_core::crypto::{PublicKey, SecretKey};
use quorate_core::model::{Model, ModelSigner};
use quorate_core::types::{ClientProcess, Digest, Span, Timestamp};
use quorate_core::types::{Instant, Nonce, ProcessId, RequestNumber, SessionId, View};
use quorate_core::wire::List;
use quorate_kv::{KvOperation, KvOutcome, KvResult};
use quorate_message::batch::NULL;
use quorate_message::{
    AdminVerdict, Admins, Change, ChangeProposal, Checkpoint, CheckpointCertificate, Command,
    Commit, Configuration, Genesis, NewView, NextKey, Parameters, PrePrepare, Prepare, ProposalId,
    Reply, ReplyOutcome, SignedProposal, ToClient, VerifiedClientMessage, Verifier, ViewChange,
};
use quorate_message::{Batch, BatchItem, Body, Evidence, PeerMessage, Request, Signed};
use quorate_replica::Record;
use quorate_replica::To;
use quorate_replica::ViewChangeReason;
use quorate_replica::{Notice, Outgoing};
use quorate_session::Ticket;
use quorate_session::{Done, TicketOutcome};
use quorate_state::{SessionRefusal, Tree};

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
        origin: None,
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
    let view = View(view);
    let by = r(by);
    sign(ViewChange { view, by, stable: None, prepared: List::default() })
}

fn put(first: u64) -> Signed<Request> {
    let operation = KvOperation::put(b"key", b"value");
    let operations = vec![Blob::from(operation.to_bytes())].into();
    let client = ClientId(0);
    let first = RequestNumber(first);
    let session = SessionId::first(PROCESS.process);
    let acknowledged = RequestNumber(0);
    let key = genesis().clients[0];
    sign(Request { client, key, session, first, acknowledged, operations })
}

fn batch(items: Vec<BatchItem>) -> Batch {
    Batch::new(Timestamp(1_000), items)
}

fn propose(batch: &Batch) -> PeerMessage {
    let body = PrePrepare { view: View(0), seq: Seq(1), digest: batch.digest(), by: r(0) };
    PeerMessage::Propose(sign(body), Some(batch.clone()))
}

/// Lets a replica accept a proposed batch of these items.
fn accept_batch(checker: &mut Checker, id: u16, items: Vec<BatchItem>) {
    let batch = batch(items);
    checker.record_batch(&propose(&batch));
    checker.check_batch(r(id), Epoch::FIRST, batch.digest());
}

/// Executes a batch with a put of client 0.
fn execute_put(checker: &mut Checker) -> Batch {
    let request = put(1);
    checker.record_request(&request.body);
    sign_put(checker, &request.body);
    let batch = batch(vec![BatchItem::Request(request)]);
    checker.record_batch(&propose(&batch));
    checker.record_decision(r(0), Seq(1), batch.digest());
    checker.check_execution(r(0), Seq(1), batch.digest());
    batch
}

/// A correct process submits and signs a request.
fn sign_put(checker: &mut Checker, request: &Request) {
    let ticket = Ticket::Submitted(request.first.0);
    checker.record_submission(request.process(), ticket, request.operations.to_vec());
    checker.record_numbers(request.process(), ticket, request.numbers(), request.first.0);
    checker.check_signed_once(request);
}

fn restart(checker: &mut Checker, id: u16, executed: u64) {
    let epoch = ActiveEpoch::first(genesis().checked().expect("a valid genesis"));
    checker.record_restart(r(id), Seq(executed), &epoch);
}

fn record_signed(checker: &mut Checker, message: &PeerMessage) {
    for vote in &votes_in(Epoch::FIRST, message) {
        checker.ledger.record_signed(vote);
    }
}

/// Records that these replicas have signed the commit that `claim` is about.
fn record_commits(checker: &mut Checker, ids: std::ops::Range<u16>) {
    for id in ids {
        record_signed(checker, &commit(id, 0, 1, A));
    }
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
    checker.check_sent(r(from), Epoch::FIRST, message, || OnDisk::of_log(records));
}

fn prepare_record(message: &PeerMessage) -> Record {
    match message {
        PeerMessage::Prepare(vote) => Record::Prepare(vote.clone()),
        other => panic!("{other:?} is not a prepare"),
    }
}

fn new_view(view_changes: Vec<Signed<ViewChange>>, proposed: Vec<Digest>) -> NewView {
    let view = View(1);
    let by = r(1);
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

fn reply(result: impl Into<Blob>) -> ToClient {
    ToClient::Reply(Reply {
        client: ClientId(0),
        number: RequestNumber(1),
        view: View(0),
        seq: Seq(1),
        operation: replay::name(&put(1).body, &put(1).body.operations[0]),
        outcome: ReplyOutcome::Executed(result.into()),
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
    let inbox = checker.traffic.inboxes.entry(PROCESS).or_default();
    inbox.confirmed_until.insert(Epoch::FIRST, Instant(1));
    for from in senders {
        checker.record_delivery(PROCESS, r(*from), &reply(put_result().to_bytes()));
    }
    let ticket = Ticket::Submitted(1);
    checker.record_submission(PROCESS, ticket, put(1).body.operations.to_vec());
    let result = put_result().to_bytes().into();
    let done = vec![Done { seq: Seq(1), result }];
    checker.check_outcome(PROCESS, ticket, &TicketOutcome::Done(done));
}

/// Replica 0 receives a quorum read, and answers it at this number.
fn ask_and_answer(checker: &mut Checker, executed: u64) {
    let read = VerifiedClientMessage::Read(RequestNumber(1), Blob::default());
    checker.record_client_query(r(0), PROCESS, &read);
    checker.check_read_position(r(0), executed, Query(PROCESS, RequestNumber(1)));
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
        verifier.verify(sign(vote)).expect("a valid signature")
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

/// The first proposal of the administrator, without votes.
fn proposal_of(change: Change) -> SignedProposal {
    let admins = genesis().admins;
    let id = ProposalId { proposer: admins.names[0].clone(), serial: 1 };
    let expires = quorate_core::types::Timestamp(1 << 40);
    let changes = vec![change].into();
    let basis = quorate_message::Basis::first(&genesis().cluster());
    SignedProposal::new(ChangeProposal { id, expires, admins, basis, changes })
}

/// Executes a request with a command of the administrator, and the announcements of all replicas.
fn execute_command(checker: &mut Checker, change: Change, up_to: u64) {
    let mut signed = proposal_of(change);
    let admin = SecretKey::from_seed(&[ADMIN; 32]).public();
    signed.vote(AdminVerdict::Approve, &genesis().cluster(), &ModelSigner(admin));
    let body =
        Request { operations: vec![Command::Vote(signed).to_operation()].into(), ..put(1).body };
    checker.record_request(&body);
    execute_then_next_keys(checker, vec![BatchItem::Request(sign(body))], false, up_to);
}

fn execute_then_next_keys(
    checker: &mut Checker,
    first: Vec<BatchItem>,
    disk_was_lost: bool,
    up_to: u64,
) {
    let announced = [(0, false), (1, false), (2, false), (3, disk_was_lost)]
        .map(|(replica, lost)| next_key(replica, lost));
    for next in &announced {
        checker.record_next_key(&next.body);
    }
    let items: Vec<BatchItem> =
        first.into_iter().chain(announced.map(BatchItem::NextKey)).collect();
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
    let to = Parameters { checkpoint_interval: 3, window: 6, ..parameters };
    Change::SetParameters { from: parameters, to }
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
    checker.inspections.latest_clock = Timestamp(1_000);
    let summary = checker.replay.summary(1).cloned().expect("executed");
    checker.check_summary(r(0), 1, &summary);
    checker.check_answer(r(0), 1, PROCESS, &reply(put_result().to_bytes()));
    let vote = prepare(1, 0, 1, batch.digest());
    send(&mut checker, 1, &vote, &[prepare_record(&vote)]);
    send(&mut checker, 1, &vote, &[prepare_record(&vote)]);
    record_commits(&mut checker, 0..2);
    checker.check_commit_quorum(r(0), 0, 1, A);
    checker.check_claim(r(0), &claim(&[0, 1, 3]), 3);
    let view_changes = view_changes_of(&mut checker, &[0, 1, 2]);
    checker.check_new_view(r(0), Epoch::FIRST, &new_view(view_changes, vec![]));
    checker.check_view_change_quorum(r(0), 1);
    checker.check_evidence(r(0), &evidence(3, B));
    for id in [0, 2] {
        checker.record_start_answer(r(1), r(id));
    }
    checker.check_start_answers(r(1));
    checker.check_may_answer_reads(r(0), 1, true);
    record_sent(&mut checker, &commit(0, 0, 2, A));
    record_signed(&mut checker, &commit(1, 0, 2, A));
    let read = VerifiedClientMessage::Read(RequestNumber(1), Blob::default());
    checker.record_client_query(r(0), PROCESS, &read);
    record_sent(&mut checker, &commit(1, 0, 2, A));
    checker.check_read_position(r(0), 1, Query(PROCESS, RequestNumber(1)));
    assert_eq!(checker.violation, None);
}

/// SC-4: a backup does not time a request whose client is in debt.
#[test]
fn expects_a_complaint_only_after_the_hold_of_a_client() {
    let mut checker = checker();
    checker.replay.members.clients_mut().pay_at_least(ClientId(0), Span::seconds(21).0);

    for seconds in 0..=20 {
        checker.check_wait(r(1), &waiting(seconds));
    }
    assert_eq!(checker.violation, None);

    for seconds in 21..40 {
        checker.check_wait(r(1), &waiting(seconds));
    }
    assert_eq!(checker.violation.map(|seen| seen.invariant), Some(Invariant::Progress));
}

/// VC-4 forbids signing, not sending. The sync of the new-view fails, but its record survives.
#[test]
fn accepts_new_view_that_is_first_sent_after_a_later_view_change() {
    let mut checker = checker();
    let entered = sign(new_view(Vec::new(), vec![NULL]));
    let left = view_change(1, 2);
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
    parameters.checkpoint_interval = 3;
    parameters.window = 6;
    facts.id = id_of(&facts.configuration);
    checker.check_epoch(r(0), Epoch(1), facts);
    assert_eq!(checker.violation, None);
    assert_eq!((checker.window(Epoch::FIRST), checker.window(Epoch(1))), (8, 6));
}

#[test]
fn command_without_administrator_has_no_effect() {
    let mut members = members::Members::new(&genesis());
    let store = &quorate_kv::model::Store::new(0);
    let at =
        members::Occasion { client: ClientId(0), key: PublicKey([0; 32]), seq: 1, time: 1, store };
    let result = members.execute(&Command::Vote(proposal_of(set_window())), at);
    assert_eq!(result, Err(quorate_message::CommandRefusal::NotOpened));
    for seq in 1..20 {
        members.end_batch(seq, 1 << 40);
    }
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
    for id in 0..3 {
        checker.record_entered_view(r(id), 3);
    }
    checker.check_complaint(r(1), 3, 4, ViewChangeReason::Silence);
    for id in 0..2 {
        checker.record_entered_view(r(id), 4);
    }
    checker.check_complaint(r(0), 4, 5, ViewChangeReason::Silence);
    assert_eq!(checker.violation, None);
}

/// Replica 0 decides with its own commit, a sent one of replica 1 and that of the byzantine
/// replica.
fn decide_with_own_commit(checker: &mut Checker) -> Digest {
    let batch = execute_put(checker);
    let digest = batch.digest();
    checker.record_decision_in_view(r(0), 0, Seq(1), digest);
    record_sent(checker, &commit(1, 0, 1, digest));
    record_signed(checker, &commit(0, 0, 1, digest));
    digest
}

#[test]
fn crash_undoes_decision_that_no_disk_supports() {
    let empty = OnDisk::of_log(&[]);
    let mut lost = checker();
    decide_with_own_commit(&mut lost);
    lost.record_crash(r(0), &empty);
    assert_eq!(lost.replay.executed(), 0);
    lost.record_decision(r(1), Seq(1), NULL);
    assert_eq!(lost.violation, None, "a decision without a durable commit was kept");

    let mut kept = checker();
    let digest = decide_with_own_commit(&mut kept);
    kept.record_crash(r(0), &OnDisk::of_log(&[stable_at(4)]));
    assert_eq!(
        kept.decisions.digests.get(&Seq(1)),
        Some(&digest),
        "a decision below a stable checkpoint was undone"
    );
    kept.record_decision_in_view(r(0), 1, Seq(1), digest);
    kept.record_crash(r(0), &empty);
    assert_eq!(kept.decisions.digests.get(&Seq(1)), Some(&digest), "a final decision was undone");

    let mut shared = checker();
    let digest = decide_with_own_commit(&mut shared);
    shared.record_decision_in_view(r(1), 0, Seq(1), digest);
    shared.record_crash(r(0), &empty);
    assert_eq!(
        shared.decisions.digests.get(&Seq(1)),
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
    let records = [Record::Checkpoint(vote.clone())];
    let states = BTreeMap::from([(Seq(4), tree)]);
    let on_disk = || OnDisk { states: &states, ..OnDisk::of_log(&records) };
    checker.check_sent(r(1), Epoch::FIRST, &PeerMessage::Checkpoint(vote), on_disk);
    assert_eq!(checker.violation, None);
}

/// ST-12: a crash has kept the first vote from leaving, and its state was damaged afterwards.
#[test]
fn only_checkpoint_votes_from_before_a_repair_may_lack_their_state() {
    let mut checker = checker();
    let digest = Tree::new().digest();
    let [before, after] = [4, 8].map(|seq| sign(Checkpoint { seq: Seq(seq), digest, by: r(1) }));
    let records = [before.clone(), after.clone()].map(Record::Checkpoint);
    checker.record_repair(&OnDisk { lost_state: true, ..OnDisk::of_log(&records[..1]) });

    send(&mut checker, 1, &PeerMessage::Checkpoint(before), &records);
    assert_eq!(checker.violation, None);
    send(&mut checker, 1, &PeerMessage::Checkpoint(after), &records);
    assert_eq!(checker.violation.map(|seen| seen.invariant), Some(Invariant::Durability));
}

#[test]
fn checks_votes_again_in_later_epoch() {
    let mut checker = checker();
    checker.exempt(r(1));
    checker.contents.checked.insert(A);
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

/// EV-1: a compacted log does not repeat large evidence. The node keeps that in a file.
#[test]
fn accepts_that_a_restart_forgets_only_large_evidence() {
    for (proposals, may_forget) in [(2, false), (1_000, true)] {
        let mut checker = checker();
        let [first, second] = [proposals, 1].map(|count| {
            Box::new(sign(NewView { by: r(3), ..new_view(Vec::new(), vec![NULL; count]) }))
        });
        send(&mut checker, 1, &PeerMessage::Evidence(Evidence::NewView(first, second)), &[]);
        assert!(checker.violation.is_none());
        checker.check_restored_evidence(r(1), &[]);
        assert_eq!(checker.violation.is_none(), may_forget);
    }
}

#[test]
fn description_of_a_violation_fits_on_a_screen() {
    let mut checker = checker();
    checker.fail(Invariant::Durability, "µ".repeat(50_000));
    assert!(checker.violation.expect("a violation").to_string().chars().count() < 2_100);
}
