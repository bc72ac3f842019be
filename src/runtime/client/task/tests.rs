mod outages;

use super::calls::Waiting;
use super::{ClientTask, Connections};
use crate::callers::Call;
use crate::callers::Receipts;
use crate::error::Error;
use quorate_core::crypto::Ed25519;
use quorate_core::crypto::{PublicKey, SecretKey};
use quorate_core::types::{ClientId, Epoch, Instant, ReplicaId, RequestNumber, Span};
use quorate_core::types::{Nonce, ProcessId, Seq, SessionId, View};
use quorate_core::wire::List;
use quorate_core::wire::{self, Blob};
use quorate_message::{Genesis, Parameters, Reply, ReplyOutcome, ToClient, VerifiedGenesis};
use quorate_net::{ConnectionLimits, Directory, Identity, PeerConnection, Principal};
use quorate_net::{ConnectionState, DisconnectCause, Disconnection, Endpoint, PeerConnections};
use quorate_session::Session;
use quorate_session::outcome::Done;
use quorate_session::{ClientSettings, Setup};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

const PROCESS: ProcessId = ProcessId(7);

fn key(seed: u8) -> SecretKey {
    SecretKey::from_seed(&[seed; 32])
}

fn genesis() -> Arc<VerifiedGenesis> {
    let replicas: List<PublicKey> = (0..4).map(|replica| key(replica).public()).collect();
    let genesis = Genesis {
        name: b"test".to_vec().into(),
        replica_names: quorate_core::name::Name::sequence("replica", 4),
        client_profiles: quorate_message::ClientProfile::sequence(1),
        replicas,
        identities: (20..24).map(|replica| key(replica).public()).collect(),
        admins: Default::default(),
        clients: vec![key(9).public()].into(),
        client_identities: vec![key(30).public()].into(),
        parameters: Parameters::default(),
        origin: None,
    };
    genesis.checked().expect("a valid genesis")
}

fn session(genesis: &Arc<VerifiedGenesis>) -> Session<Ed25519> {
    let setup = Setup {
        client: ClientId(0),
        signer: Box::new(key(9)),
        genesis: Arc::clone(genesis),
        scheme: Ed25519,
    };
    Session::new(setup, ClientSettings::default(), PROCESS)
}

/// Four replicas, none of them connected.
fn connections() -> Connections {
    let tls_key = key(30);
    let directory = Directory::new(genesis(), vec!["127.0.0.1:1".to_owned(); 4]);
    let identity = Identity::new(Principal::Client(ClientId(0)), tls_key);
    let endpoint =
        Endpoint::new(directory.expect("valid members"), identity, ConnectionLimits::default());
    Connections {
        peers: Arc::new(PeerConnections::idle((0..4).map(ReplicaId))),
        endpoint: endpoint.expect("a listed key"),
        recipient: quorate_net::FrameSink::new(mpsc::channel(1).0, wire::MAX_BYTES),
    }
}

fn task(connections: Connections) -> ClientTask {
    let genesis = genesis();
    // The task's time stands still until `began`, so no bundle becomes due on a slow machine.
    let began = tokio::time::Instant::now() + Duration::from_secs(3_600);
    ClientTask::new(session(&genesis), connections, began, None)
}

fn connected_task() -> ClientTask {
    let connections = connections();
    connections.peers.for_each(PeerConnection::set_connected);
    task_with_session(connections)
}

fn task_with_session(connections: Connections) -> ClientTask {
    let mut task = task(connections);
    // The session starts so late that it is never idle in a test.
    let ticket = task.session.submit(LATER, vec![Blob::from("x")]).expect("within the limits");
    for replica in (0..3).map(ReplicaId) {
        let nonce = Nonce(8);
        let epoch = Epoch::FIRST;
        let view = View(0);
        let answer = ToClient::Session { nonce, epoch, executed: Seq(0), bound: Seq(0), view };
        task.session.on_message(LATER, replica, answer).expect("the query is open");
    }
    task.session.abandon(LATER, ticket);
    task.session.take_outgoing();
    task
}

/// The retry and the deadline are due in one step, as after a suspended machine wakes up.
#[tokio::test]
async fn request_reported_as_not_sent_is_never_sent() {
    let mut task = task_with_session(connections());
    let mut answer = submit(&mut task);
    task.session.on_tick(LATER.plus(Span::seconds(60)));
    task.advance();
    let received = answer.try_recv();
    assert!(matches!(received, Ok(Err(Error::NotSent { .. }))), "{received:?}");
    task.session.on_tick(LATER.plus(Span::seconds(120)));
    task.advance();
    for peer in task.connections.peers.all() {
        assert_eq!(peer.outbox().depth().0, 0, "a message waits for a connection");
    }
}

#[tokio::test]
async fn refusals_fail_a_request_only_if_no_quorum_is_left() {
    assert!(is_failed_by_refusals(3, 1, 0));
    assert!(!is_failed_by_refusals(2, 2, 0), "one may be faulty, and one behind");
    assert!(!is_failed_by_refusals(3, 0, 1), "three may have been replaced");
    assert!(!is_failed_by_refusals(3, 3, 0), "a quorum of later members may be restarting");
    assert!(is_failed_by_refusals(4, 2, 0));
}

#[tokio::test]
async fn refusals_of_replaced_replicas_do_not_turn_an_outage_into_a_revocation() {
    let error_at_deadline = |unreachable| {
        let peers = peers_in_states(3, unreachable, 0);
        task(Connections { peers, ..connections() }).error_of_unknown(None)
    };
    assert!(matches!(error_at_deadline(3), Error::NotSent { .. }));
    assert!(matches!(error_at_deadline(1), Error::NotAuthorised(_)));
}

#[tokio::test]
async fn write_that_was_sent_stays_unknown_whatever_becomes_of_the_connections() {
    for refused in 0..=4 {
        let mut task = connected_task();
        let why = Disconnection::new(DisconnectCause::Ended, "any reason");
        let peers = peers_in_states(0, 0, 4);
        peers.for_each(PeerConnection::set_connected);
        peers.for_each(|peer| match peer.to().0 < refused {
            true => peer.set_disconnected(ConnectionState::KeyRefused(why.clone())),
            false => peer.set_disconnected(ConnectionState::Unreachable(why.clone())),
        });
        task.connections.peers = peers;
        assert!(task.error_of_unknown(None).may_have_taken_effect(), "{refused} refuse the key");
    }
}

/// Creates the given number of connections in each state.
fn peers_in_states(refused: u16, unreachable: u16, dialing: u16) -> Arc<PeerConnections> {
    let peers = PeerConnections::idle((0..refused + unreachable + dialing).map(ReplicaId));
    let why = Disconnection::new(DisconnectCause::Ended, "any reason");
    peers.for_each(|peer| {
        if peer.to().0 < refused {
            peer.set_disconnected(ConnectionState::KeyRefused(why.clone()));
        } else if peer.to().0 < refused + unreachable {
            peer.set_disconnected(ConnectionState::Unreachable(why.clone()));
        }
    });
    Arc::new(peers)
}

/// Whether a request fails at once, with this many connections in each state.
fn is_failed_by_refusals(refused: u16, unreachable: u16, dialing: u16) -> bool {
    let mut task = task(connections());
    let mut answer = submit(&mut task);
    task.connections.peers = peers_in_states(refused, unreachable, dialing);
    task.check_refusals();
    matches!(answer.try_recv(), Ok(Err(Error::NotAuthorised(_))))
}

type Receiver<T> = oneshot::Receiver<Result<T, Error>>;

/// A time that the task does not reach in a test.
const LATER: Instant = Instant(1 << 40);

fn submit(task: &mut ClientTask) -> Receiver<Vec<Done>> {
    let (reply, receiver) = oneshot::channel();
    let call = Call::Submit(vec![Blob::from("x")], reply);
    task.submit(task.clock.now(), Waiting { call, deadline: LATER.plus(Span::seconds(30)) });
    task.advance();
    receiver
}

fn submit_with_receipts(task: &mut ClientTask) -> Receiver<(Vec<Done>, Receipts)> {
    let (reply, receiver) = oneshot::channel();
    let call = Call::SubmitWithReceipts(vec![Blob::from("x")], reply);
    task.calls.waiting.push_back(Waiting { call, deadline: Instant(u64::MAX) });
    task.advance();
    receiver
}

/// Delivers the replies of `W` replicas about a number.
fn deliver_replies(task: &mut ClientTask, number: u64) {
    for replica in (0..2).map(ReplicaId) {
        let reply = Reply {
            client: ClientId(0),
            number: RequestNumber(number),
            view: View(0),
            seq: Seq(number),
            operation: SessionId::first(PROCESS).digest_of(&key(9).public(), b"x"),
            outcome: ReplyOutcome::Executed(Blob::from("fine")),
        };
        task.session
            .on_message(LATER, replica, ToClient::Reply(reply))
            .expect("the operation is open");
    }
    task.advance();
}

fn sent_to_primary(task: &ClientTask) -> usize {
    task.connections.peers.to(ReplicaId(0)).expect("a member").outbox().depth().0
}

#[tokio::test]
async fn waiting_operations_are_sent_when_the_bundle_in_progress_ends() {
    let mut task = connected_task();
    let mut first = submit(&mut task);
    let mut others = [submit(&mut task), submit(&mut task)];
    assert_eq!(sent_to_primary(&task), 1, "the others wait");
    deliver_replies(&mut task, 2);
    assert!(matches!(first.try_recv(), Ok(Ok(_))));
    assert_eq!(sent_to_primary(&task), 2, "the others form one bundle");
    deliver_replies(&mut task, 3);
    deliver_replies(&mut task, 4);
    for other in &mut others {
        assert!(matches!(other.try_recv(), Ok(Ok(_))));
    }
    assert_eq!(task.deadline(), None);
}

#[tokio::test]
async fn requests_with_receipts_are_not_bundled_and_delay_no_others() {
    let mut task = connected_task();
    for _ in 0..8 {
        drop(submit_with_receipts(&mut task));
    }
    assert_eq!(sent_to_primary(&task), 8);
    drop(submit(&mut task));
    assert_eq!(sent_to_primary(&task), 9);
}
