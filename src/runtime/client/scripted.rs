//! A client whose answers come from a test, and not from replicas.
//!
//! Everything above the client's task is real. So a test of the code on top of a client can make
//! any request fail in any way, without sockets and with a paused clock.

use crate::callers::{Call, ReplyTo};
use crate::task::{Command, Waiting};
use crate::{Client, Error};
use quorate_core::sync::Mutex;
use quorate_core::types::{ClientId, Seq};
use quorate_core::wire::Blob;
use quorate_message::ActiveEpoch;
use quorate_session::{
    Done, ReadResponse, ReadSource, ReceiptFailure, ReplicaResponses, WatchProgress,
};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{mpsc, watch};

/// What the client wants from the cluster.
#[derive(Clone, Debug)]
pub enum Asked {
    /// The result of an operation that is ordered.
    Order(Blob),
    /// The result of a query.
    Read(Blob),
    /// To be told when the store has passed this revision. The answer's bytes are ignored, and the
    /// watch then orders a query for its events.
    Change(u64),
}

/// Takes the answer to what was [`Asked`].
pub type Answer = Box<dyn FnOnce(Result<Blob, Error>) + Send>;

/// The test's end of a scripted client.
pub struct Script {
    commands: mpsc::Receiver<Command>,
    data: mpsc::Receiver<Waiting>,
}

impl Script {
    /// Creates client 0 of a cluster. Its requests wait for the test, whatever its timeout is.
    pub fn with_client(epoch: Arc<ActiveEpoch>, timeout: Duration) -> (Script, Client) {
        let (commands, command_receiver) = mpsc::channel(1);
        let (data, data_receiver) = mpsc::channel(1);
        let client = Client {
            id: ClientId(0),
            commands,
            data,
            began: tokio::time::Instant::now(),
            timeout,
            service: None,
            epoch: Arc::new(Mutex::new(epoch)),
            wrong_answers: Arc::default(),
            writers: Arc::default(),
            leases: Arc::default(),
            offences: watch::channel(Default::default()).1,
            peers: Weak::new(),
            endpoint: None,
            cluster_path: None,
        };
        (Script { commands: command_receiver, data: data_receiver }, client)
    }

    /// Waits for the client's next request. None once all clones of the client are dropped.
    pub async fn next(&mut self) -> Option<(Asked, Answer)> {
        let command = loop {
            let command = tokio::select! {
                biased;
                command = self.commands.recv() => command?,
                waiting = self.data.recv() => Command::Call(waiting?),
            };
            let Command::EpochProofs(reply) = command else { break command };
            let _ = reply.send(Vec::new());
        };

        let done = |result| vec![Done { seq: Seq(1), result }];
        Some(match command {
            Command::Call(Waiting { call: Call::Submit(operations, reply), .. }) => {
                (order(operations), answer(reply, done))
            }
            Command::Call(Waiting {
                call: Call::SubmitWithReceipts(operations, reply), ..
            }) => {
                let without_receipt = move |result| (done(result), Err(ReceiptFailure::TooLate));
                (order(operations), answer(reply, without_receipt))
            }
            Command::Call(Waiting { call: Call::Read(_, query, reply), .. }) => {
                let how = ReadSource::Quorum { changed: Seq(1) };
                (Asked::Read(query), answer(reply, |result| ReadResponse { result, how }))
            }
            Command::Call(Waiting { call: Call::ReadEach(_, query, reply), .. }) => {
                (Asked::Read(query), answer(reply, ReplicaResponses::unanimous))
            }
            Command::Watch(subscription, reply) => {
                let asked = Asked::Change(subscription.from.through);
                (asked, answer(reply, |_| WatchProgress::Refused))
            }
            _ => panic!("a scripted client only orders, reads and watches"),
        })
    }
}

fn order(operations: Vec<Blob>) -> Asked {
    let [operation] = operations.try_into().expect("a scripted client sends no bundles");
    Asked::Order(operation)
}

fn answer<T: Send + 'static>(
    reply: ReplyTo<T>,
    convert: impl FnOnce(Blob) -> T + Send + 'static,
) -> Answer {
    Box::new(move |result| drop(reply.send(result.map(convert))))
}
