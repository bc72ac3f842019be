//! The client of any service: operations and results are bytes.

use super::abuse::Offences;
use super::callers::{Call, ReplyTo};
use super::error::Error;
use super::health;
use super::lease::{self, OpenLeases};
use super::subscriptions::Subscription;
use super::task::{Command, Waiting};
use super::writers::Writers;
use quorate_core::sync::Mutex;
use quorate_core::types::{ClientId, Instant, Span};
use quorate_core::wire::{self, Blob};
use quorate_message::batch::Lane;
use quorate_message::{ActiveEpoch, Command as ClusterCommand, CommandRefusal, CommandResult};
use quorate_net::PeerConnections;
use quorate_receipt::Receipt;
use quorate_session::{
    Done, Query, ReadResponse, ReadSource, ReceiptFailure, ReplicaResponses, WatchProgress,
    WrongAnswers,
};
use quorate_state::RawService;
use quorate_state::clients::{self, ClientRecord};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};

/// A session with a cluster: the connections to all replicas, and the requests in progress.
///
/// Wrap it in a [`KeyValueClient`](crate::KeyValueClient), or in a
/// [`TypedClient`](crate::TypedClient) for a service of your own.
#[derive(Clone)]
pub struct Client {
    pub(super) id: ClientId,
    pub(super) commands: mpsc::Sender<Command>,
    pub(super) data: mpsc::Sender<Waiting>,
    pub(super) began: tokio::time::Instant,
    /// The clock of the leases. Tests replace it.
    pub(super) uptime: fn() -> Instant,
    pub(super) timeout: Duration,
    /// The service with which a `Ledger` re-executes the cluster's batches in order to verify them.
    /// `None` stands for the key-value store.
    #[cfg_attr(not(feature = "ledger"), allow(dead_code))]
    pub(super) service: Option<Arc<dyn RawService>>,
    pub(super) epoch: Arc<Mutex<Arc<ActiveEpoch>>>,
    pub(super) wrong_answers: Arc<Mutex<WrongAnswers>>,
    pub(super) writers: Arc<Mutex<Arc<Writers>>>,
    pub(super) leases: Arc<Mutex<OpenLeases>>,
    pub(super) offences: watch::Receiver<Offences>,
    /// The connections to the replicas. The reference is weak because the background task owns
    /// them.
    pub(super) peers: Weak<PeerConnections>,
    /// Opens further connections, over which the replicas report their status.
    pub(super) endpoint: Option<quorate_net::Endpoint>,
    /// The path of the cluster file. If the cluster was restored from a snapshot, a ledger looks
    /// for its initial state, `base.state`, in the same directory.
    #[cfg_attr(not(feature = "ledger"), allow(dead_code))]
    pub(super) cluster_path: Option<Arc<Path>>,
}

quorate_core::debug_as_name!(Client);

impl Client {
    /// Closes the client and all its clones. Requests in progress fail with [`Error::Closed`].
    ///
    /// First, this revokes the client's leases, and thereby releases its locks, so that the next
    /// holder need not wait for them to expire. That includes the leases that you have just
    /// dropped. If the cluster does not answer within three seconds, they are left to expire.
    pub async fn close(self) {
        lease::revoke_all(&self).await;
        let (done, closed) = oneshot::channel();
        if self.commands.send(Command::Close(done)).await.is_ok() {
            // An error means that the task has ended already.
            let _ = closed.await;
        }
    }

    /// How many wrong answers each replica has given to this client and its clones, by the
    /// replica's name, which is usually that of its party. The other replicas outvoted these
    /// answers, so the client never returned them. Replicas that gave no wrong answer are not
    /// listed.
    ///
    /// This assumes that all Quorate releases in the cluster execute requests in the same way. If
    /// they don't, the replicas split into groups with different results, and this method lists the
    /// group that answered later, even if its result was the right one.
    ///
    /// A request returns as soon as enough replicas agree, so this method first waits up to 50 ms
    /// for the remaining answers to the last request. The client's other requests pause meanwhile.
    ///
    /// A listed replica is faulty, but you cannot prove that to others, because answers are not
    /// signed. An empty map does not show that all replicas are correct. It misses:
    ///
    /// - an answer that comes after the wait, or after the client has forgotten its request;
    /// - an answer that a correct replica might give, such as an old value, a refusal, or the
    ///   tentative result of a write that is not committed yet;
    /// - any answer to [`TypedClient::query`](crate::TypedClient::query) that was not ordered,
    ///   because the client cannot tell a wrong one from an old one;
    /// - a replica that is silent, or lies only to others.
    ///
    /// In a test, repeat the request until the liar is listed.
    pub async fn wrong_answers(&self) -> BTreeMap<String, u64> {
        health::await_late_answers(self).await;
        let epoch = health::current_epoch(self);
        let name =
            |id| epoch.member(id).map_or_else(|| id.to_string(), |member| member.name.to_string());
        health::wrong_answers(self).into_iter().map(|(id, count)| (name(id), count)).collect()
    }

    /// Waits until a watch has made progress, however long that takes. If the caller drops this
    /// future, any events that were already handed to the future are lost.
    pub(super) async fn progress(&self, of: Arc<Subscription>) -> Result<WatchProgress, Error> {
        self.send(&self.commands, |_, reply| Command::Watch(of, reply)).await
    }

    async fn call<T>(&self, call: impl FnOnce(ReplyTo<T>) -> Call) -> Result<T, Error> {
        self.send(&self.commands, |deadline, reply| {
            Command::Call(Waiting { call: call(reply), deadline })
        })
        .await
    }

    async fn call_in<T>(
        &self,
        lane: Lane,
        call: impl FnOnce(ReplyTo<T>) -> Call,
    ) -> Result<T, Error> {
        if lane == Lane::Control {
            return self.call(call).await;
        }
        self.send(&self.data, |deadline, reply| Waiting { call: call(reply), deadline }).await
    }

    async fn send<M, T>(
        &self,
        channel: &mpsc::Sender<M>,
        message: impl FnOnce(Instant, ReplyTo<T>) -> M,
    ) -> Result<T, Error> {
        let (reply, receiver) = oneshot::channel();
        let deadline = Instant(Span::from(self.began.elapsed() + self.timeout).0);
        channel.send(message(deadline, reply)).await.map_err(|_| Error::Closed)?;
        receiver.await.unwrap_or(Err(Error::Closed))
    }
}

/// Operations and results as bytes in the service's encoding, and admin commands.
#[doc(hidden)]
impl Client {
    /// The ID that the configuration names, or that the replicas have told this client.
    pub fn id(&self) -> ClientId {
        self.id
    }

    /// Executes operations in order, with no operation of another request between them. Returns the
    /// result of each.
    ///
    /// The operations form one request with one signature, but not a transaction. If the cluster
    /// has no room to store all their results, it may execute only the first ones and refuse the
    /// rest for now (CL-7).
    pub async fn submit(&self, operations: Vec<Blob>) -> Result<Vec<Done>, Error> {
        self.call_in(Lane::of(&operations), |reply| Call::Submit(operations, reply)).await
    }

    /// Executes one operation.
    pub async fn submit_one(&self, operation: Blob) -> Result<Done, Error> {
        self.submit(vec![operation]).await?.pop().ok_or(Error::Unreadable)
    }

    /// Executes operations like [`Client::submit`], and requests a receipt for each (CL-11).
    ///
    /// If the inner result is an error, the operations were executed, but their receipts could not
    /// be obtained.
    pub async fn submit_with_receipts(
        &self,
        operations: Vec<Blob>,
    ) -> Result<(Vec<Done>, Result<Vec<Receipt>, ReceiptFailure>), Error> {
        self.call(|reply| Call::SubmitWithReceipts(operations, reply)).await
    }

    /// Executes one operation, and requests its receipt.
    pub(crate) async fn submit_with_receipt(
        &self,
        operation: Blob,
    ) -> Result<(Done, Result<Receipt, ReceiptFailure>), Error> {
        let (mut done, receipts) = self.submit_with_receipts(vec![operation]).await?;
        let receipt = receipts.map(|mut receipts| receipts.pop()).transpose();
        done.pop().zip(receipt).ok_or(Error::Unreadable)
    }

    /// Reads the latest data from a quorum of replicas (RD-2). If the replicas do not agree in
    /// time, the client falls back to ordering the read like a write.
    ///
    /// The operation must not write.
    pub async fn read(&self, operation: Blob) -> Result<ReadResponse, Error> {
        self.call(|reply| Call::Read(Query::Latest, operation, reply)).await
    }

    /// Reads the latest data by ordering the read like a write (RD-1).
    ///
    /// The operation must not write: a timeout is reported as [`Error::NoQuorum`], not as an
    /// unknown outcome. For writes, use [`Client::submit_one`].
    pub async fn read_ordered(&self, operation: Blob) -> Result<ReadResponse, Error> {
        let Done { seq, result } = self.order_read(operation).await?;
        Ok(ReadResponse { result, how: ReadSource::Ordered { seq } })
    }

    pub(crate) async fn order_read(&self, operation: Blob) -> Result<Done, Error> {
        let lane = Lane::of(std::slice::from_ref(&operation));
        let done = self.call_in(lane, |reply| Call::OrderRead(operation, reply)).await;
        done.map_err(Error::of_read)?.pop().ok_or(Error::Unreadable)
    }

    /// Reads data that never changes, such as that of an earlier revision (RD-9).
    pub async fn read_past(&self, operation: Blob) -> Result<ReadResponse, Error> {
        self.call(|reply| Call::Read(Query::Past, operation, reply)).await
    }

    /// Returns each replica's own answer to a read, without requiring the answers to match. Fails
    /// unless a quorum responds.
    pub async fn read_each(&self, operation: Blob) -> Result<ReplicaResponses, Error> {
        self.call(|reply| Call::ReadEach(Query::Each, operation, reply)).await
    }

    /// Like [`Client::read_each`], but returns as soon as there are enough responses to determine
    /// the latest revision (RD-10).
    pub async fn check_revision(&self, operation: Blob) -> Result<ReplicaResponses, Error> {
        self.call(|reply| Call::ReadEach(Query::Revision, operation, reply)).await
    }

    /// Executes an administrative command (GV-1). A request can hold only one command, so wait for
    /// each result before sending the next command.
    pub async fn command(&self, command: &ClusterCommand) -> Result<CommandResult, Error> {
        /// Queries for a proposal or for the policies are rate-limited (WK-2). We retry a refused
        /// query for at most this long in total.
        const MAX_WAIT: Duration = Duration::from_secs(10);
        let deadline = tokio::time::Instant::now() + MAX_WAIT;
        loop {
            let done = self.submit_one(command.to_operation()).await?;
            let result =
                wire::decode(&done.result, wire::MAX_BYTES).map_err(|_| Error::Unreadable)?;
            let (
                ClusterCommand::Show(_) | ClusterCommand::Policies,
                Err(CommandRefusal::RateLimited { retry_after }),
            ) = (command, &result)
            else {
                return Ok(result);
            };
            let wait = Duration::from_micros(retry_after.0);
            if wait >= deadline.saturating_duration_since(tokio::time::Instant::now()) {
                return Ok(result);
            }
            tokio::time::sleep(wait).await;
        }
    }

    /// Reads this client's own entry in the cluster's list of clients.
    pub async fn own_record(&self) -> Result<Option<ClientRecord>, Error> {
        let answer = self.read(clients::query(self.id)).await?;
        let found = clients::decode_answer(&answer.result).ok_or(Error::Unreadable)?;
        Ok(found.into_iter().find(|(id, _)| *id == self.id).map(|(_, record)| record))
    }

    /// Lists all clients of the cluster, including revoked clients.
    pub async fn clients(&self) -> Result<Vec<(ClientId, ClientRecord)>, Error> {
        let mut clients: Vec<(ClientId, ClientRecord)> = Vec::new();
        loop {
            let from = clients.last().map_or(0, |(id, _)| id.0 + 1);
            let found = self.clients_from(ClientId(from)).await?;
            if found.is_empty() {
                return Ok(clients);
            }
            clients.extend(found);
        }
    }

    /// Reads one page of the list of clients, beginning at the ID `first`.
    pub(crate) async fn clients_from(
        &self,
        first: ClientId,
    ) -> Result<Vec<(ClientId, ClientRecord)>, Error> {
        let answer = self.read(clients::query(first)).await?;
        Ok(clients::decode_answer(&answer.result).ok_or(Error::Unreadable)?.0)
    }
}
