//! The client library: connections to all replicas, and a task that drives a [`Session`].
//!
//! A [`Client`] is cheap to clone, and any number of requests may be in progress on it. Dropping
//! a future ends the wait, not the request: the operation may still be executed.
//!
//! # Unknown outcomes
//!
//! [`Error::Unknown`] means that an operation may have been executed, or may still be. No later
//! answer comes. To find out, send two *ordered* reads, one after the other ([`ReadMode::Ordered`],
//! [`Client::read_ordered`]): if the operation was not executed before the second, it never will be.
//! No earlier request of this client may be open meanwhile, because a client never acknowledges past an
//! open request. If the request came from an earlier process, both processes must use the same session file, or
//! no file. Otherwise, delete the session file before the reads. Also delete a restored file.
//!
//! A quorum read does not settle it: the operation may be executed afterwards. No read settles a request from a
//! session file of an earlier cluster with the same genesis: only new keys of the client void that request.
//!
//! ```no_run
//! use quorate_client::{Access, Client, KeyValueClient};
//! use quorate_client::ClientConfig;
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let access = Access::load(&ClientConfig::load("client-0.toml".as_ref())?)?;
//! let client = KeyValueClient::new(Client::connect(access).await?);
//! client.put(b"greeting", b"hello").await?;
//! let got = client.get(b"greeting").await?;
//! assert_eq!(got.found.map(|found| found.value), Some("hello".into()));
//! # Ok(())
//! # }
//! ```

#![allow(clippy::disallowed_types, clippy::disallowed_methods, clippy::disallowed_macros)]

mod bundling;
mod callers;
mod config;
mod election;
mod error;
mod items;
mod key_value;
mod lease;
mod session_file;
mod survey;
mod task;
mod typed;
mod watch;

pub use config::ClientConfig;
pub use election::{Election, Leaders};
pub use error::{ConnectError, DisconnectedReplicas, Error};
pub use items::Items;
pub use key_value::{
    CasResult, GetResult, KeyValueClient, ListResult, ReadMode, ReadResult, Txn, TxnResult, Written,
};
pub use lease::Entry;
pub use lease::{Lease, Lock};
pub use session_file::SessionFileError;
pub use survey::{NoResponse, Responses, Survey, is_refused};
pub use typed::{CallError, TypedClient};
pub use watch::Watch;

use error::count_executed;
use quorate_config::ConfigError;
use quorate_core::crypto::{Ed25519, SecretKey};
use quorate_core::types::{ClientId, Instant, Nonce, ReplicaId};
use quorate_core::wire::{self, Blob};
use quorate_kv::KeyValue;
use quorate_message::{CommandResult, SignedCommand, ToClient};
use quorate_net as net;
use quorate_net::{Directory, Endpoint, Identity, PeerConnections};
use quorate_session::outcome::{
    Done, Freshness, ReadFailure, ReadResponse, ReceiptFailure, ReplicaResponses, TicketOutcome,
};
use quorate_session::receipt::Receipt;
use quorate_session::{Query, Session, Settings, Setup, Start};
use quorate_state::RawService;
use quorate_state::clients::{self, ClientRecord};
use session_file::SessionFile;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use task::{Command, Connections, Driver, Request};
use tokio::sync::{mpsc, oneshot};

/// Maximum requests that wait for the driver task.
const MAX_COMMANDS: usize = 1_024;

/// Maximum frames of replicas that wait for the driver task.
const MAX_FRAMES: usize = 1_024;

/// Identity, keys, cluster and settings of a client.
///
/// [`Access::load`] reads them from a configuration file. The fields can be changed before
/// [`Client::connect`].
pub struct Access {
    /// The client's id in the genesis.
    pub client: ClientId,
    /// The key that signs requests.
    pub signer: SecretKey,
    /// The TLS key.
    pub identity: Identity,
    /// The genesis and the addresses of the replicas.
    pub directory: Arc<Directory>,
    /// The file that stores the request numbers between runs. Without one, the client asks the
    /// replicas at each start.
    pub session_file: Option<PathBuf>,
    /// How long to wait if another process uses the session file.
    pub lock_timeout: Duration,
    /// The timeouts.
    pub settings: Settings,
    /// The limits of the connections.
    pub limits: net::Limits,
    /// The replicated service. It computes the answers of proved reads.
    pub service: Arc<dyn RawService>,
    /// Called with each message of a replica.
    pub observer: Option<AnswerObserver>,
}

/// Called with each message of a replica before the session checks it, for example to show which
/// replica is faulty. Do not rely on the content: a single replica may misbehave.
pub type AnswerObserver = Arc<dyn Fn(ReplicaId, &ToClient) + Send + Sync>;

impl Access {
    /// Creates the access of a client, with default settings and the key-value service.
    pub fn new(
        client: ClientId,
        signer: SecretKey,
        identity: Identity,
        directory: Arc<Directory>,
    ) -> Access {
        Access {
            client,
            signer,
            identity,
            directory,
            session_file: None,
            lock_timeout: Duration::from_secs(5),
            settings: Settings::default(),
            limits: net::Limits::default(),
            service: Arc::new(KeyValue),
            observer: None,
        }
    }
}

impl Access {
    /// Creates the access that a configuration file describes. Fails if a key cannot be loaded.
    pub fn load(config: &ClientConfig) -> Result<Access, ConfigError> {
        let keys = config.keys()?;
        let directory = Arc::clone(&config.directory);
        Ok(Access {
            session_file: Some(config.session.clone()),
            settings: config.settings,
            ..Access::new(config.id, keys.signer, keys.identity, directory)
        })
    }
}

/// A connected client of any service. For the key-value service, use [`KeyValueClient`].
///
/// Operations and results are bytes in the service's encoding.
///
/// ```no_run
/// use quorate_client::{Client, Error};
///
/// # async fn example(client: Client) -> Result<(), Error> {
/// let done = client.submit(vec!["first operation".into(), "second operation".into()]).await?;
/// println!("executed at {}: {} bytes of result", done[0].seq, done[0].result.len());
/// client.close().await;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Client {
    commands: mpsc::Sender<Command>,
    began: tokio::time::Instant,
    timeout: Duration,
}

impl Client {
    /// Starts a client on the current Tokio runtime, and connects it to all replicas.
    ///
    /// Does not wait for the connections: requests wait for them, until their timeout. Fails if
    /// the session file is in use or the TLS key is invalid.
    pub async fn connect(access: Access) -> Result<Client, ConnectError> {
        let genesis = Arc::clone(access.directory.genesis());
        let cluster = access.directory.cluster();
        let endpoint =
            Endpoint::new(Arc::clone(&access.directory), access.identity, access.limits)?;
        let (file, start) = match access.session_file {
            None => (None, Start::Lost),
            Some(path) => {
                let (client, timeout) = (access.client, access.lock_timeout);
                let open = move || SessionFile::open(&path, cluster, client, timeout);
                let opened = tokio::task::spawn_blocking(open).await;
                let (file, start) = opened.expect("opening a file does not panic")?;
                (Some(file), start)
            }
        };
        // After a full window of numbers without an execution, the replicas accept no further ones.
        let start = match start {
            Start::Continue { used, executed }
                if used.0.saturating_sub(executed.0) >= genesis.parameters.client_window =>
            {
                Start::Lost
            }
            other => other,
        };
        let setup = Setup {
            client: access.client,
            signer: Box::new(access.signer),
            genesis: Arc::clone(&genesis),
            service: access.service,
            scheme: Ed25519,
        };
        let nonce =
            Nonce(getrandom::u64().map_err(|error| ConnectError::Randomness(error.to_string()))?);
        let session = Session::new(Instant(0), setup, access.settings, start, nonce);

        let (sender, frames) = mpsc::channel(MAX_FRAMES);
        let connections =
            Connections { links: PeerConnections::default(), endpoint, frames: sender };
        connections.links.update_from_directory(&connections.endpoint, Some(&connections.frames));
        let (commands, receiver) = mpsc::channel(MAX_COMMANDS);
        let began = tokio::time::Instant::now();
        let timeout = Duration::from_micros(access.settings.timeout.0);
        let driver = Driver::new(session, file, connections, &genesis, began, access.observer);
        tokio::spawn(driver.run(receiver, frames));
        Ok(Client { commands, began, timeout })
    }

    /// Executes operations in order, with none between them. Returns the result of each.
    ///
    /// The operations form one request with one signature. The cluster may execute it in parts if
    /// it has no room for all results (CL-7).
    pub async fn submit(&self, operations: Vec<Blob>) -> Result<Vec<Done>, Error> {
        match self.send(Request::Submit(operations)).await? {
            TicketOutcome::Done(done) | TicketOutcome::Receipted { done, .. } => Ok(done),
            other => Err(error_of_submission(other)),
        }
    }

    /// Executes operations like [`Client::submit`], and requests a receipt for each (CL-11).
    ///
    /// The inner result tells why there are no receipts. The operations were executed anyway.
    pub async fn submit_with_receipts(
        &self,
        operations: Vec<Blob>,
    ) -> Result<(Vec<Done>, Result<Vec<Receipt>, ReceiptFailure>), Error> {
        match self.send(Request::SubmitWithReceipts(operations)).await? {
            TicketOutcome::Receipted { done, receipts } => Ok((done, receipts)),
            other => Err(error_of_submission(other)),
        }
    }

    /// Reads the latest data (RD-2). If the replicas do not agree in time, the read is ordered.
    ///
    /// The caller must make sure that the operation does not write.
    pub async fn read(&self, operation: Blob) -> Result<ReadResponse, Error> {
        answer_of(self.send(Request::Read(Query::Latest, operation)).await?)
    }

    /// Reads data that never changes, such as that of an earlier revision (RD-9).
    pub async fn read_past(&self, operation: Blob) -> Result<ReadResponse, Error> {
        answer_of(self.send(Request::Read(Query::Past, operation)).await?)
    }

    /// Asks each replica for its own state (RD-10). Fails without a quorum.
    pub async fn read_each(&self, operation: Blob) -> Result<ReplicaResponses, Error> {
        match self.send(Request::Read(Query::Each, operation)).await? {
            TicketOutcome::Each(answers) => Ok(answers),
            other => answer_of(other).and(Err(Error::Unreadable)),
        }
    }

    /// Sends a query that the replicas answer when the data has changed. None if it has not for some
    /// seconds.
    pub async fn wait(&self, operation: Blob) -> Result<Option<ReadResponse>, Error> {
        let request = Request::Read(Query::Change, operation);
        match self.send(request).await.and_then(answer_of) {
            Err(Error::NoQuorum { .. }) => Ok(None),
            answer => answer.map(Some),
        }
    }

    /// Reads the latest data by ordering the read like a write (RD-1).
    pub async fn read_ordered(&self, operation: Blob) -> Result<Done, Error> {
        let done = self.submit(vec![operation]).await?;
        done.into_iter().next().ok_or(Error::Unreadable)
    }

    /// Reads data of a recent checkpoint, with a proof from one replica (RD-6). Fails if no
    /// checkpoint is as recent as requested.
    pub async fn read_proved(
        &self,
        operation: Blob,
        freshness: Freshness,
    ) -> Result<ReadResponse, Error> {
        answer_of(self.send(Request::ReadProved(operation, freshness)).await?)
    }

    /// Executes a command of administrators (EP-10).
    ///
    /// A command without changes needs no signatures. It returns the present members.
    pub async fn command(&self, command: &SignedCommand) -> Result<CommandResult, Error> {
        let done = self.read_ordered(command.to_operation()).await?;
        wire::decode(&done.result, wire::MAX_BYTES).map_err(|_| Error::Unreadable)
    }

    /// All clients of the cluster, also revoked ones.
    pub async fn clients(&self) -> Result<Vec<(ClientId, ClientRecord)>, Error> {
        let mut clients: Vec<(ClientId, ClientRecord)> = Vec::new();
        loop {
            let from = clients.last().map_or(0, |(id, _)| id.0 + 1);
            let answer = self.read(clients::question(ClientId(from))).await?;
            let found = clients::decode_answer(&answer.result).ok_or(Error::Unreadable)?;
            if found.is_empty() {
                return Ok(clients);
            }
            clients.extend(found.0);
        }
    }

    /// Closes the client, and saves its request numbers to disk. Requests in progress fail with
    /// [`Error::Closed`].
    pub async fn close(self) {
        let (done, closed) = oneshot::channel();
        if self.commands.send(Command::Close(done)).await.is_ok() {
            // An error means that the driver has ended already.
            let _ = closed.await;
        }
    }

    async fn send(&self, request: Request) -> Result<TicketOutcome, Error> {
        let (answer, receiver) = oneshot::channel();
        let deadline = Instant(micros(self.began.elapsed() + self.timeout));
        let command = Command::Send { request, deadline, answer };
        self.commands.send(command).await.map_err(|_| Error::Closed)?;
        receiver.await.unwrap_or(Err(Error::Closed))
    }
}

/// Converts the outcome of a bundle that was not fully executed.
fn error_of_submission(outcome: TicketOutcome) -> Error {
    match outcome {
        TicketOutcome::Refused { reason, outcomes } if count_executed(&outcomes) == 0 => {
            Error::Refused(reason)
        }
        TicketOutcome::Refused { outcomes, .. } | TicketOutcome::Superseded { outcomes } => {
            Error::PartlyExecuted { outcomes }
        }
        TicketOutcome::Done(_)
        | TicketOutcome::Receipted { .. }
        | TicketOutcome::Unknown { .. }
        | TicketOutcome::NotSent
        | TicketOutcome::Read(_)
        | TicketOutcome::Each(_)
        | TicketOutcome::ReadFailure(_) => {
            unreachable!("a success, an outcome that the driver converts, or one of a read")
        }
    }
}

fn answer_of(outcome: TicketOutcome) -> Result<ReadResponse, Error> {
    match outcome {
        TicketOutcome::Read(answer) => Ok(answer),
        TicketOutcome::ReadFailure(ReadFailure::Refused(refusal)) => Err(Error::Refused(refusal)),
        TicketOutcome::ReadFailure(failure) => Err(Error::ReadFailure(failure)),
        TicketOutcome::Done(_)
        | TicketOutcome::Receipted { .. }
        | TicketOutcome::Refused { .. }
        | TicketOutcome::Superseded { .. }
        | TicketOutcome::Each(_)
        | TicketOutcome::Unknown { .. }
        | TicketOutcome::NotSent => unreachable!("reads have no outcomes of bundles"),
    }
}

fn micros(span: Duration) -> u64 {
    u64::try_from(span.as_micros()).unwrap_or(u64::MAX)
}
