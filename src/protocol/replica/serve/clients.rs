//! Messages of clients: requests, reads and receipts.

use super::deferred::DeferredAnswer;
use super::reads::Query;
use crate::Replica;
use crate::mempool::Room;
use crate::observation::observe;
use quorate_core::types::{
    ClientId, ClientProcess, Digest, Instant, Nonce, ReplicaId, RequestNumber, SessionId,
};
use quorate_message::transport::MAX_OFFERED;
use quorate_message::{
    BatchItem, ClientNames, ReceiptBody, Reject, Reply, ReplyOutcome, Request, Signed, ToClient,
    Verified, VerifiedClientMessage,
};
use quorate_state::tree::KeyRange;
use quorate_state::{Kept, NumberStatus, Refusal, Touched};
use std::ops::RangeInclusive;

impl Replica {
    pub(crate) fn on_client(
        &mut self,
        from: ClientProcess,
        message: VerifiedClientMessage,
    ) -> Result<(), Reject> {
        match message {
            VerifiedClientMessage::Request(request) => self.on_request(from, request),
            VerifiedClientMessage::Read(number, operation) => {
                self.on_query(from, Query::Read(number, operation))
            }
            VerifiedClientMessage::Grant(grant) => self.on_grant(from, grant),
            VerifiedClientMessage::CancelWatch(watch) => {
                self.on_cancel_watch(from, watch);
                Ok(())
            }
            VerifiedClientMessage::Session(nonce) => {
                self.on_session_query(from, nonce);
                Ok(())
            }
            VerifiedClientMessage::Receipt(session, number) => {
                self.on_receipt(from, session, number)
            }
            VerifiedClientMessage::EpochProofs(epoch) => self.on_client_epoch_proofs(from, epoch),
            VerifiedClientMessage::Confirm(nonce) => self.on_confirm(from, nonce),
            VerifiedClientMessage::Marker(sent, session) => {
                self.on_client_marker(from, sent, session);
                Ok(())
            }
            VerifiedClientMessage::Ledger(nonce, query) => {
                self.on_ledger_query(from, nonce, query);
                Ok(())
            }
        }
    }

    /// Handles a request that the client sent itself.
    ///
    /// Sends stored results of executed numbers (CL-1). If a number is open, the request enters the
    /// pool, and a backup offers it to the primary (NC-2).
    fn on_request(
        &mut self,
        from: ClientProcess,
        request: Verified<Signed<Request>>,
    ) -> Result<(), Reject> {
        let body = &request.body;

        // A signed request can be replayed by anybody. Only its own client may learn the stored
        // results.
        if body.client != from.client {
            return Err(Reject::NotFromAuthor);
        }
        let open = self.executor.require_open(body);
        if open == Err(Reject::UnknownClient) {
            // We may only be behind, and not know a new key yet. So the refusal waits for the read
            // barrier, like a read (CL-12).
            let _ = self.on_query(from, Query::Refusal(body.key, body.first));
        }

        // A request may be executed in part, so these come before we reject one that has nothing
        // left to execute.
        self.report_expiry(from, body.session, body.numbers());
        self.resend_results(from, body);
        open?;
        self.enqueue_item(BatchItem::Request(request.into_inner()), None)
    }

    /// Handles a request that a backup forwards (NC-2).
    pub(crate) fn on_relay(
        &mut self,
        from: ReplicaId,
        request: Verified<Signed<Request>>,
    ) -> Result<(), Reject> {
        // A faulty replica could otherwise start timers for requests that the primary never gets.
        if !self.views.is_primary() {
            return Err(Reject::Unrequested);
        }
        self.executor.require_open(&request.body)?;
        self.enqueue_item(BatchItem::Request(request.into_inner()), Some(from))
    }

    /// Adds a request or announcement to the pool, and proposes it if this replica is the primary.
    pub(crate) fn enqueue_item(
        &mut self,
        item: BatchItem,
        peer: Option<ReplicaId>,
    ) -> Result<(), Reject> {
        // At the primary, each backup has room of its own for what it forwards. So a client that
        // fills its queue here cannot keep out a request for which a backup's timer runs (NC-2).
        let room = match peer {
            Some(backup) if self.views.is_primary() => Room::Of(backup),
            _ => Room::Common,
        };
        if !self.mempool.add(item.clone(), room, observe!(self)) {
            return Err(Reject::Duplicate);
        }
        if self.is_awaiting_execution(&item) {
            self.mempool.mark_proposed(&item);
        }
        self.peers.hasten_status(self.now.instant, self.settings.status_interval);
        self.mempool.schedule_offer(observe!(self));
        self.tick_offers();
        self.propose();
        Ok(())
    }

    /// Tells a process which of its requests wait here, after all answers to its earlier messages
    /// (TR-2).
    fn on_client_marker(&mut self, from: ClientProcess, sent: Instant, session: SessionId) {
        let waiting =
            self.mempool.pool().waiting_of((from.client, session)).take(MAX_OFFERED).collect();
        self.out.defer_answer(DeferredAnswer::to_client(from, move || {
            vec![ToClient::Marker(sent, waiting)]
        }));
    }

    /// Tells a client process how far this replica has executed, so that it can name a new session
    /// (CL-16).
    ///
    /// A session is named after a recent number, `born`, and sessions at or below the client's
    /// floor count as expired. `bound` keeps the new one well above the floor, so that the next
    /// eviction does not end it. This answer needs no read barrier: an old number can only make the
    /// process ask again.
    fn on_session_query(&mut self, from: ClientProcess, nonce: Nonce) {
        let executed = self.executed();
        let floor = self.executor.state().floor(from.client);
        let bound = floor.plus(executed.since(floor) / 2);
        let epoch = self.epoch.number();
        let view = self.views.for_clients();
        self.out.reply(from, ToClient::Session { nonce, epoch, executed, bound, view });
    }

    /// Tells a process the highest of these numbers that is acknowledged or expired (CL-12). If the
    /// process still needs such a number, it has not acknowledged it.
    fn report_expiry(
        &mut self,
        to: ClientProcess,
        session: SessionId,
        numbers: RangeInclusive<u64>,
    ) {
        let highest = self.executor.state().acknowledged(to.client, session).0.min(*numbers.end());
        if numbers.contains(&highest) {
            let epoch = self.epoch.number();
            let highest = RequestNumber(highest);
            self.out.reply(to, ToClient::Refused(epoch, highest, Refusal::Expired));
        }
    }

    /// Sends the stored results of the request's executed numbers again.
    fn resend_results(&mut self, to: ClientProcess, body: &Request) {
        let client = body.client;
        let session = body.session;
        let view = self.views.for_clients();
        let state = self.executor.state();
        let numbers = body.numbers().map(RequestNumber);
        let is_executed = |number| state.status(client, session, number) == NumberStatus::Executed;

        // A replica that lost its disk sends no results; see `send_replies`.
        if self.awaits_next_epoch() || !numbers.clone().any(is_executed) {
            return;
        }
        let results = state.replies(client, session);
        self.out.defer_answer(DeferredAnswer::to_client(to, move || {
            let stored = numbers.filter_map(|number| Some((number, results.get(number)?)));
            let reply = |(number, kept): (RequestNumber, Kept)| {
                let seq = kept.seq;
                let operation = kept.operation;
                let outcome = ReplyOutcome::Executed(kept.result);
                ToClient::Reply(Reply { client, number, view, seq, operation, outcome })
            };
            stored.map(reply).collect()
        }));
    }

    pub(super) fn may_read_all(&self, client: ClientId) -> bool {
        let all = Touched::read(KeyRange::all());
        self.executor.state().client(client).is_some_and(|client| client.rights.allow(&all))
    }

    /// Signs a receipt for a stored result (CL-11).
    ///
    /// A decided operation stays executed, so no later event can contradict a receipt. A replica
    /// that may not vote, or whose state has diverged, signs none.
    fn on_receipt(
        &mut self,
        from: ClientProcess,
        session: SessionId,
        number: RequestNumber,
    ) -> Result<(), Reject> {
        self.report_expiry(from, session, number.0..=number.0);
        let state = self.executor.state();
        let is_stored = state.status(from.client, session, number) == NumberStatus::Executed;
        let is_ready = is_stored && self.may_vote() && !self.checkpoints.diverged;
        let Some(record) = state.client(from.client).filter(|_| is_ready) else {
            self.out.reply(from, ToClient::NotReady(number));
            return Err(Reject::NotReady);
        };
        let results = state.replies(from.client, session);
        let by = self.id;
        let epoch = self.epoch.number();
        let signer = self.vote_guard.receipt_signer();
        self.out.defer_answer(DeferredAnswer::to_client(from, move || {
            let Some(stored) = results.get(number) else { return Vec::new() };
            let receipt = ReceiptBody {
                client: from.client,
                names: ClientNames::new(&record.name, &record.owner),
                number,
                seq: stored.seq,
                time: stored.time,
                operation: stored.operation,
                result: Digest::of(&stored.result),
                by,
            };
            vec![ToClient::Receipt(epoch, Box::new(signer.receipt(receipt)))]
        }));
        Ok(())
    }
}
