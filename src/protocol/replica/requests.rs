//! The way of requests, announcements and timer reports into the pool, and back into it after a view
//! change.

use crate::Replica;
use crate::mempool::Room;
use crate::observation::observe;
use crate::serve::clients;
use crate::serve::reads::Query;
use quorate_core::types::{ClientProcess, Digest, ReplicaId, Seq, Span, Timestamp};
use quorate_message::{BatchItem, NextKey, Reject, Request, Signed, TimerReport, Verified};

impl Replica {
    /// Handles a request that the client sent itself.
    ///
    /// Sends stored results of executed numbers (CL-1). If a number is open, the request enters the
    /// pool, and a backup offers it to the primary (NC-2).
    pub(crate) fn on_request(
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
        clients::report_expiry(from, body.session, body.numbers(), observe!(self), &mut self.out);
        clients::resend_results(from, body, observe!(self), &mut self.out);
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
        if !self.agreement.views().is_primary() {
            return Err(Reject::Unrequested);
        }
        self.executor.require_open(&request.body)?;
        self.enqueue_item(BatchItem::Request(request.into_inner()), Some(from))
    }

    /// Handles the announcement of a key. It is ordered like a client's request.
    pub(crate) fn on_next_key(
        &mut self,
        from: ReplicaId,
        next: Verified<Signed<NextKey>>,
    ) -> Result<(), Reject> {
        // A replica may report a lost disk only after a pause since its last one, and the primary's
        // clock judges that. A backup subtracts the clocks' tolerance. Otherwise it could wait for
        // an announcement that a correct primary cannot order yet, and depose it (EP-6).
        let tolerance = if self.agreement.views().is_primary() {
            Span::ZERO
        } else {
            self.epoch.parameters.time_tolerance
        };
        let now = Timestamp(self.now.wall.0.saturating_sub(tolerance.0));
        if !self.executor.accepts_next_key(&next.body, now) {
            return Err(Reject::WrongNextKey);
        }
        self.enqueue_item(BatchItem::NextKey(next.into_inner()), Some(from))
    }

    /// Handles a report of ended timers. It is ordered like a client's request.
    pub(crate) fn on_timer_report(
        &mut self,
        from: ReplicaId,
        report: Verified<Signed<TimerReport>>,
    ) -> Result<(), Reject> {
        if !self.executor.accepts_report(&report.body) {
            return Err(Reject::WrongTimer);
        }
        self.enqueue_item(BatchItem::TimerReport(report.into_inner()), Some(from))
    }

    /// Adds a request or announcement to the pool, and proposes it if this replica is the primary.
    fn enqueue_item(&mut self, item: BatchItem, peer: Option<ReplicaId>) -> Result<(), Reject> {
        // At the primary, each backup has room of its own for what it forwards. So a client that
        // fills its queue here cannot keep out a request for which a backup's timer runs (NC-2).
        let room = match peer {
            Some(backup) if self.agreement.views().is_primary() => Room::Of(backup),
            _ => Room::Common,
        };
        if !self.mempool.add(item.clone(), room, observe!(self)) {
            return Err(Reject::Duplicate);
        }
        if self.is_awaiting_execution(&item) {
            self.mempool.mark_proposed(&item);
        }
        self.hasten_status();
        self.mempool.schedule_offer(observe!(self));
        self.tick_offers();
        self.due.proposal = true;
        Ok(())
    }

    /// Whether an accepted batch that is not executed yet contains this item.
    fn is_awaiting_execution(&self, waiting: &BatchItem) -> bool {
        let mut batches = self
            .agreement
            .views()
            .accepted(self.executed().next())
            .filter_map(|(_, digest)| self.batches.get(digest));
        let key = waiting.key();
        batches.any(|batch| batch.contains(&key))
    }

    /// Marks the requests of a batch as proposed, to avoid proposing them twice.
    ///
    /// Executed batches are left out: a request that was refused there may be proposed again.
    pub(crate) fn mark_proposed(&mut self, seq: Seq, digest: Digest) {
        if seq > self.executed()
            && let Some(batch) = self.batches.get(digest)
        {
            for item in batch.items() {
                self.mempool.mark_proposed(item);
            }
        }
    }

    /// Puts the requests of undecided batches back into the pool.
    ///
    /// The next view may drop these batches. Then its primary must propose the requests again, and
    /// this replica must notice if it does not.
    pub(crate) fn requeue_requests(&mut self, undecided: &[(Seq, Digest)]) {
        let executed = self.executed();
        let open = undecided.iter().filter(|(seq, _)| *seq > executed);
        let batches = open.filter_map(|(_, digest)| self.batches.get(*digest));
        for item in batches.flat_map(|batch| batch.items()) {
            if self.executor.is_open(item, self.now.wall) {
                self.mempool.add(item.clone(), Room::Common, observe!(self));
            }
        }
    }
}
