//! Random callers share a real task, whose replicas stop answering for a while.
//!
//! The model of the session knows nothing of the channels before it, in which callers wait while its
//! queue is full. So we judge each caller here, too: by its result, and by when it returns.

use super::*;
use crate::Client;
use crate::task::Channels;
use crate::tests::scripted::{Script, block_on, one_of};
use quorate_core::random::Random;
use quorate_core::types::Digest;
use quorate_message::ClientMessage;
use quorate_net::ReceivedFrame;
use quorate_session::{MAX_READS, MAX_WAITING_OPERATIONS};
use quorate_state::SessionRefusal;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use tokio::sync::watch;
use tokio::task::{JoinSet, spawn_local};
use tokio::time::{self, sleep};

const TIMEOUT: Duration = Duration::from_secs(2);
const TOLERANCE: Duration = Duration::from_millis(5);
const CHANNEL: usize = 8;

#[derive(Clone, Copy, PartialEq, Debug)]
enum Method {
    Write,
    /// A write that is small enough for the lane of lease renewals.
    Renew,
    WriteWithReceipt,
    Read,
}

#[derive(Default)]
struct Replicas {
    /// Whether they have no room for results. Otherwise, an outage only delays the messages.
    are_full: bool,
    /// The number under which each operation has arrived.
    numbers: BTreeMap<Blob, u64>,
}

/// The beginning of an ordered read that is to settle the outcome of the operation behind it.
const SETTLE: &[u8] = b"settle ";

#[test]
fn each_call_ends_with_its_own_result_or_at_its_own_timeout() {
    for seed in 0..20 {
        block_on(run(&mut Random::new(seed), None));
    }
}

#[test]
fn calls_end_in_time_although_the_session_has_no_room_for_them() {
    let beyond = 300 + CHANNEL;
    let writes = (Method::Write, MAX_WAITING_OPERATIONS as usize + beyond);
    for flood in [writes, (Method::Read, MAX_READS + beyond)] {
        block_on(run(&mut Random::new(0), Some(flood)));
    }
}

async fn run(random: &mut Random, flood: Option<(Method, usize)>) {
    let (is_up, replicas, client) = start();
    call(client.clone(), Method::Write, operation(Method::Write, 0)).await.expect("all is well");

    let are_full = flood.is_none() && random.below(3) == 0;
    replicas.borrow_mut().are_full = are_full;
    is_up.send_replace(are_full);
    let outage =
        if flood.is_some() { 3 * TIMEOUT } else { TIMEOUT * one_of(random, &[1, 2, 4]) / 2 };
    let end = time::Instant::now() + outage;
    let healing = Rc::clone(&replicas);
    spawn_local(async move {
        time::sleep_until(end).await;
        healing.borrow_mut().are_full = false;
        is_up.send_replace(true);
    });

    let mut callers = JoinSet::new();
    let mut count = 0;
    let methods = [Method::Write, Method::Renew, Method::WriteWithReceipt, Method::Read];
    for burst in 0..12 {
        let usual = (one_of(random, &methods), random.between(1, 6) as usize);
        let (method, size) = flood.filter(|_| burst == 2).unwrap_or(usual);
        for _ in 0..size {
            count += 1;
            callers.spawn_local(judge_call(client.clone(), method, operation(method, count), end));
        }

        // These callers go away, which must not disturb the others.
        let impatient =
            call(client.clone(), Method::Write, operation(Method::Write, u64::MAX - burst));
        spawn_local(time::timeout(Duration::from_millis(random.below(1_500)), impatient));
        sleep(Duration::from_millis(one_of(random, &[0, 3, 200, 700]))).await;
    }
    let unsent = callers.join_all().await;

    time::sleep_until(end + TIMEOUT / 2).await;
    for number in 1..=20 {
        let later = operation(Method::Write, count + number);
        call(client.clone(), Method::Write, later).await.expect("the outage leaves no trace");
    }
    for operation in unsent.into_iter().flatten() {
        assert!(!replicas.borrow().numbers.contains_key(&operation), "{operation:?} was not sent");
    }
}

fn operation(method: Method, number: u64) -> Blob {
    let width = if method == Method::Write { 40 } else { 0 };
    format!("{number:.<width$}").as_str().into()
}

/// The replicas return each operation as its result.
async fn call(client: Client, method: Method, operation: Blob) -> Result<Blob, Error> {
    Ok(match method {
        Method::Write | Method::Renew => client.submit_one(operation).await?.result,
        Method::WriteWithReceipt => client.submit_with_receipt(operation).await?.0.result,
        Method::Read => client.read(operation).await?.result,
    })
}

/// Returns the operation if the caller is told that it was not sent.
async fn judge_call(
    client: Client,
    method: Method,
    operation: Blob,
    end_of_outage: time::Instant,
) -> Option<Blob> {
    let deadline = time::Instant::now() + TIMEOUT;
    let result =
        time::timeout_at(deadline + TOLERANCE, call(client.clone(), method, operation.clone()))
            .await;
    let error = match result.unwrap_or_else(|_| panic!("{method:?} misses its timeout")) {
        Ok(result) => {
            assert_eq!(result, operation);
            return None;
        }
        Err(error) => error,
    };
    assert!(time::Instant::now() + TOLERANCE >= deadline, "{method:?} fails early: {error}");

    // Requests with receipts get none here, so they hold the window until their own deadlines.
    assert!(deadline <= end_of_outage + TIMEOUT, "{method:?} fails after the outage: {error}");
    match (method, error) {
        (Method::Read, Error::NoQuorum { .. }) => None,
        (Method::Read, other) => panic!("a read fails with {other}"),
        (_, Error::NotSent { .. }) => Some(operation),
        (_, Error::Unknown { .. }) => {
            let read = Blob::from([SETTLE, &operation[..]].concat());
            let answer = client.read_ordered(read.clone()).await;
            assert!(answer.is_err() || answer.is_ok_and(|answer| answer.result == read));
            None
        }
        (_, other) => panic!("a write fails with {other}"),
    }
}

/// Starts a task and its replicas, which answer while the returned switch is on.
fn start() -> (watch::Sender<bool>, Rc<RefCell<Replicas>>, Client) {
    let connections = connections();
    connections.peers.for_each(PeerConnection::set_connected);
    let peers = connections.peers.all();
    let (commands, command_receiver) = mpsc::channel(CHANNEL);
    let (data, data_receiver) = mpsc::channel(CHANNEL);
    let (answers, frames) = mpsc::channel(CHANNEL);
    let (_, scripted) = Script::with_client();
    let client = Client { commands, data, timeout: TIMEOUT, ..scripted };
    let mut task = ClientTask::new(session(&genesis()), connections, client.began, None);

    // Otherwise the task would open real connections to the members.
    task.members.is_confirmed = true;
    task.spawn(Channels { commands: command_receiver, data: data_receiver, frames });

    let is_up = watch::Sender::new(true);
    let replicas = Rc::default();
    spawn_local(serve(peers, is_up.subscribe(), Rc::clone(&replicas), answers));
    (is_up, replicas, client)
}

/// All replicas answer what the primary receives.
async fn serve(
    peers: Vec<Arc<PeerConnection>>,
    mut is_up: watch::Receiver<bool>,
    replicas: Rc<RefCell<Replicas>>,
    answers: mpsc::Sender<ReceivedFrame>,
) {
    loop {
        let pieces = peers[0].outbox().take().await;
        let _ = is_up.wait_for(|is_up| *is_up).await;
        sleep(Duration::from_millis(1)).await;
        for piece in pieces {
            let message = wire::decode(piece.bytes(), wire::MAX_BYTES).expect("a whole message");
            let replies = answers_to(message, &mut replicas.borrow_mut());
            for answer in replies {
                for peer in &peers {
                    let tls_key = key(20 + peer.to().0 as u8).public();
                    let frame = peer.received(tls_key, Ok(wire::encode(&answer).into()), 1).await;
                    answers.send(frame).await.expect("the task runs");
                }
            }
        }
    }
}

fn answers_to(message: ClientMessage, replicas: &mut Replicas) -> Vec<ToClient> {
    let epoch = Epoch::FIRST;
    match message {
        ClientMessage::Session(nonce) => {
            vec![ToClient::Session { nonce, epoch, executed: Seq(1), bound: Seq(0), view: View(0) }]
        }
        ClientMessage::Read(number, result) => {
            let operation = Digest::of(&result);
            vec![ToClient::ReadAnswer { number, epoch, operation, result, changed: Seq(1) }]
        }
        ClientMessage::Request(request) => {
            let request = request.body;
            let numbered = request.numbers().zip(request.digests()).zip(request.operations.iter());
            let reply = |((number, digest), operation): ((u64, Digest), &Blob)| {
                let first = *replicas.numbers.entry(operation.clone()).or_insert(number);
                let unknown = operation.strip_prefix(SETTLE);
                let unknown =
                    unknown.and_then(|unknown| replicas.numbers.get(&Blob::from(unknown)));
                let outcome = if replicas.are_full {
                    ReplyOutcome::Refused(SessionRefusal::TooMuchKept { bytes: 1, limit: 1 })
                } else if first != number {
                    ReplyOutcome::Executed("executed twice".into())
                } else if unknown.is_some_and(|unknown| *unknown > request.acknowledged.0) {
                    ReplyOutcome::Executed("the unknown outcome is not settled".into())
                } else {
                    ReplyOutcome::Executed(operation.clone())
                };
                let seq = Seq(number);
                let number = RequestNumber(number);
                ToClient::Reply(Reply {
                    client: ClientId(0),
                    number,
                    view: View(0),
                    seq,
                    operation: digest,
                    outcome,
                })
            };
            numbered.map(reply).collect()
        }
        _ => Vec::new(),
    }
}
