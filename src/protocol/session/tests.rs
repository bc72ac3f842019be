//! Tests of a session with correct and faulty replicas.

mod callers;
mod delivery;
mod epochs;
mod numbers;
mod ordered;
mod queue;
mod random;
mod reads;
mod receipts;
mod situations;
mod tentative;
mod watches;

use super::*;
use quorate_core::crypto::{Ed25519, PublicKey, SecretKey};
use quorate_core::types::{
    ClientId, Digest, Epoch, Instant, Nonce, ProcessId, ReplicaId, RequestNumber, Seq, SessionId,
    Span, View,
};
use quorate_core::wire::{Blob, List};
use quorate_message::{
    ClientMessage, DropReason, Genesis, Parameters, Reply, ReplyOutcome, Request, ToClient,
};
use quorate_state::SessionRefusal;
use situations::Situation;
use std::sync::Arc;

const ME: ClientId = ClientId(0);
const NONCE: Nonce = Nonce(u64::MAX);
const SESSION: SessionId = SessionId::first(ProcessId(NONCE.0 as u128));

/// The number of the first read. Reads are numbered from the nonce.
const READ: RequestNumber = RequestNumber(NONCE.0);

const WINDOW: u64 = 8;
const BUNDLE: u64 = 4;
const BUNDLE_BYTES: u64 = 64;
const RESULT_BYTES: u64 = 256;

const SETTINGS: ClientSettings = ClientSettings {
    retry_interval: Span(100),
    max_retry_interval: Span(400),
    timeout: Span(10_000),
    read_timeout: Span(50),
};

/// A refusal after which the session signs the request again.
const NO_ROOM: SessionRefusal = SessionRefusal::TooMuchKept { bytes: 7, limit: 7 };

fn replica_key(number: u16) -> SecretKey {
    SecretKey::from_seed(&[u8::try_from(number).expect("few replicas"); 32])
}

fn client_key() -> SecretKey {
    SecretKey::from_seed(&[200; 32])
}

fn genesis(replicas: u16) -> Genesis {
    let parameters = Parameters {
        client_window: WINDOW,
        bundle_operations: BUNDLE,
        bundle_bytes: BUNDLE_BYTES,
        result_bytes: RESULT_BYTES,
        client_kept_bytes: 4 * RESULT_BYTES + quorate_state::REPLY_OVERHEAD,
        ..Parameters::default()
    };
    let keys: List<PublicKey> =
        (0..replicas).map(|replica| replica_key(replica).public()).collect();
    Genesis {
        name: List(b"test".to_vec()),
        replica_names: quorate_core::name::Name::sequence("replica", keys.len()),
        client_profiles: quorate_message::ClientProfile::sequence(1),
        replicas: keys.clone(),
        identities: keys,
        admins: Default::default(),
        clients: vec![client_key().public()].into(),
        client_identities: vec![client_key().public()].into(),
        parameters,
        origin: None,
    }
}

/// A session and its clock.
struct TestClient {
    session: Session<Ed25519>,
    now: Instant,
    situation: Situation,
}

impl TestClient {
    fn with_replicas(replicas: u16) -> TestClient {
        TestClient::with_settings(replicas, SETTINGS)
    }

    fn with_settings(replicas: u16, settings: ClientSettings) -> TestClient {
        TestClient::with_genesis(genesis(replicas), settings)
    }

    fn with_genesis(genesis: Genesis, settings: ClientSettings) -> TestClient {
        TestClient::with_verified(genesis.checked().expect("a valid genesis"), settings)
    }

    fn with_verified(
        genesis: Arc<quorate_message::VerifiedGenesis>,
        settings: ClientSettings,
    ) -> TestClient {
        let setup = Setup { client: ME, signer: Box::new(client_key()), genesis, scheme: Ed25519 };
        let now = Instant(1_000);
        let mut session = Session::new(setup, settings, SESSION.process);
        session.requests.begin_session(now, SESSION.valid_from);
        let situation = Situation::initial(session.epoch());
        let mut client = TestClient { session, now, situation };
        client.enter_situation();
        client
    }

    /// A client of four replicas, one of which may be faulty.
    fn new() -> TestClient {
        TestClient::with_replicas(4)
    }

    fn after_submitting(operations: &[&str]) -> TestClient {
        let mut client = TestClient::new();
        client.submit(operations);
        client
    }

    fn submit(&mut self, operations: &[&str]) -> Ticket {
        self.try_submit(operations).expect("within the limits")
    }

    fn try_submit(&mut self, operations: &[&str]) -> Result<Ticket, SubmitError> {
        let operations = operations.iter().map(|operation| Blob::from(*operation)).collect();
        self.session.submit(self.now, operations)
    }

    fn read(&mut self, operation: &str) -> Ticket {
        self.session.read(self.now, operation.into()).expect("within the limits")
    }

    fn primary(&self) -> ReplicaId {
        self.situation.role(self.session.primary())
    }

    fn note_sending(&mut self, replica: u16) {
        self.session.on_sending(self.now, self.situation.member(replica));
    }

    /// Delivers the same reply from each of these replicas.
    fn deliver_replies(&mut self, replicas: impl IntoIterator<Item = u16>, reply: &Reply) {
        for replica in replicas {
            let _ = self.deliver(replica, ToClient::Reply(reply.clone()));
        }
    }

    fn wait(&mut self, span: Span) {
        self.now = self.now.plus(span);
        self.session.on_tick(self.now);
    }

    /// Waits until the next deadline, and returns how long that took.
    fn wait_for_deadline(&mut self) -> Span {
        let next = self.session.next_deadline().expect("a timer runs");
        let span = next.since(self.now);
        self.wait(span);
        span
    }

    fn outcomes(&mut self) -> Vec<(Ticket, TicketOutcome)> {
        self.session.take_outcomes()
    }

    fn only_outcome(&mut self) -> (Ticket, TicketOutcome) {
        let mut outcomes = self.outcomes();
        assert_eq!(outcomes.len(), 1, "{outcomes:?}");
        outcomes.remove(0)
    }

    /// Takes the outgoing messages, and answers the markers among them with these waiting requests.
    fn answer_markers(&mut self, waiting: &[u64]) {
        for outgoing in self.outgoing() {
            if let (Recipient::One(to), ClientMessage::Marker(sent, _)) = outgoing {
                let waiting = waiting.iter().copied().map(RequestNumber).collect();
                assert_eq!(self.deliver(to.0, ToClient::Marker(sent, waiting)), Ok(()));
            }
        }
    }

    /// Takes the outgoing requests and their recipients.
    fn requests(&mut self) -> Vec<(Recipient, Request)> {
        let outgoing = self.outgoing();
        let requests = outgoing.into_iter().filter_map(|(to, message)| match message {
            ClientMessage::Request(request) => Some((to, request.body)),
            _ => None,
        });
        requests.collect()
    }
}

fn executed(number: u64, seq: u64, operation: &str, result: &str) -> Reply {
    Reply {
        client: ME,
        number: RequestNumber(number),
        view: View(0),
        seq: Seq(seq),
        operation: SESSION.digest_of(&client_key().public(), operation.as_bytes()),
        outcome: ReplyOutcome::Executed(result.into()),
    }
}

fn refused(number: u64, seq: u64, operation: &str, refusal: SessionRefusal) -> Reply {
    Reply { outcome: ReplyOutcome::Refused(refusal), ..executed(number, seq, operation, "") }
}

/// An answer to the first read.
fn read_answer(operation: &str, result: Blob, changed: u64) -> ToClient {
    let operation = Digest::of(operation.as_bytes());
    let changed = Seq(changed);
    ToClient::ReadAnswer { number: READ, epoch: Epoch::FIRST, operation, result, changed }
}

fn expired(number: u64) -> ToClient {
    ToClient::Refused(Epoch::FIRST, RequestNumber(number), SessionRefusal::Expired)
}

fn done(seq: u64, result: &str) -> Done {
    Done { seq: Seq(seq), result: result.into() }
}
