//! Adds client requests, announcements of voting keys and timer reports to the pool of waiting
//! items, and puts them back there after a view change.

use crate::Replica;
use crate::mempool::Quota;
use crate::serve::clients;
use crate::serve::reads::Query;
use quorate_core::types::{ClientProcess, Digest, ReplicaId, Seq, Span, Timestamp};
use quorate_message::{BatchItem, DropReason, NextKey, Request, Signed, TimerReport, Verified};

impl Replica {
    /// Handles a request that the client sent itself.
    ///
    /// For operations that were already executed, the client gets the stored results again (CL-1).
    /// If any operation may still be executed, the request enters the pool, and a backup tells the
    /// primary about it, in case the primary has not received it (NC-2).
    pub(crate) fn on_request(
        &mut self,
        from: ClientProcess,
        request: Verified<Signed<Request>>,
    ) -> Result<(), DropReason> {
        let body = &request.body;

        // A signed request can be replayed by anybody. Only its own client may learn the stored
        // results.
        if body.client != from.client {
            return Err(DropReason::NotFromAuthor);
        }
        let open = self.core.executor.require_open(body);
        if open == Err(DropReason::UnknownClient) {
            // The client's key may be new, and unknown to us only because we are behind. So we
            // queue the refusal like a read, which waits until we have executed every batch that we
            // have sent a commit for (CL-12).
            let _ = self.on_query(from, Query::Refusal(body.key, body.first));
        }

        // Some or all of the request's operations may have been executed or have expired. The
        // client needs to hear about those even if nothing is left to execute, so we report them
        // before we return the error in `open`.
        clients::report_expiry(from, body.session, body.numbers(), &self.core, &mut self.out);
        clients::resend_results(from, body, &self.core, &mut self.out);
        open?;
        self.enqueue_item(BatchItem::Request(request.into_inner()), None)
    }

    /// Handles a request that a backup forwards (NC-2).
    pub(crate) fn on_relay(
        &mut self,
        from: ReplicaId,
        request: Verified<Signed<Request>>,
    ) -> Result<(), DropReason> {
        // Only the primary takes forwarded requests. If backups did, a faulty replica could make
        // them wait for a request that the primary never gets, and then blame the primary.
        if !self.core.agreement.views().is_primary() {
            return Err(DropReason::Unrequested);
        }
        self.core.executor.require_open(&request.body)?;
        self.enqueue_item(BatchItem::Request(request.into_inner()), Some(from))
    }

    /// Handles a replica's announcement of its voting key for the next epoch. The announcement is
    /// ordered like a client's request.
    pub(crate) fn on_next_key(
        &mut self,
        from: ReplicaId,
        next: Verified<Signed<NextKey>>,
    ) -> Result<(), DropReason> {
        // A replica is allowed to announce a lost disk only if a minimum interval has passed since
        // its previous loss. That interval is measured by the primary's clock. A backup's clock
        // might be ahead, so the backup subtracts the allowed clock skew from its own time.
        // Otherwise the backup could accept an announcement that a correct primary cannot order
        // yet, and then blame that primary for the delay (EP-6).
        let tolerance = if self.core.agreement.views().is_primary() {
            Span::ZERO
        } else {
            self.core.epoch.parameters.time_tolerance
        };
        let now = Timestamp(self.core.wall_clock.0.saturating_sub(tolerance.0));
        if !self.core.executor.accepts_next_key(&next.body, now) {
            return Err(DropReason::WrongNextKey);
        }
        self.enqueue_item(BatchItem::NextKey(next.into_inner()), Some(from))
    }

    /// Handles a replica's report that replicated timers, such as those of leases, have expired by
    /// its clock. The report is ordered like a client's request.
    pub(crate) fn on_timer_report(
        &mut self,
        from: ReplicaId,
        report: Verified<Signed<TimerReport>>,
    ) -> Result<(), DropReason> {
        if !self.core.executor.accepts_report(&report.body) {
            return Err(DropReason::WrongTimer);
        }
        self.enqueue_item(BatchItem::TimerReport(report.into_inner()), Some(from))
    }

    /// Adds a request or announcement to the pool, so that a primary can propose it.
    fn enqueue_item(&mut self, item: BatchItem, peer: Option<ReplicaId>) -> Result<(), DropReason> {
        // At the primary, each backup has a separate quota for the items that it forwards.
        // Otherwise a client could fill its own queue here to keep out a request that a backup is
        // waiting for, and the backup would blame the primary (NC-2).
        let quota = match peer {
            Some(backup) if self.core.agreement.views().is_primary() => Quota::ForwardedBy(backup),
            _ => Quota::Common,
        };
        if !self.mempool.add(item.clone(), quota, &self.core) {
            return Err(DropReason::Duplicate);
        }
        if self.is_awaiting_execution(&item) {
            self.mempool.mark_proposed(&item);
        }
        self.hasten_status();
        self.mempool.schedule_offer(&self.core);
        self.tick_offers();
        self.due.proposal = true;
        Ok(())
    }

    /// Whether an accepted batch that is not executed yet contains this item.
    fn is_awaiting_execution(&self, waiting: &BatchItem) -> bool {
        let mut batches = self
            .core
            .agreement
            .views()
            .accepted(self.executed().next())
            .filter_map(|(_, digest)| self.core.batches.get(digest));
        let key = waiting.key();
        batches.any(|batch| batch.contains(&key))
    }

    /// Marks the requests of a batch as proposed, to avoid proposing them twice.
    ///
    /// Batches that were already executed are ignored, because a request that was refused in such a
    /// batch may have to be proposed again.
    pub(crate) fn mark_proposed(&mut self, seq: Seq, digest: Digest) {
        if seq > self.executed()
            && let Some(batch) = self.core.batches.get(digest)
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
        let batches = open.filter_map(|(_, digest)| self.core.batches.get(*digest));
        for item in batches.flat_map(|batch| batch.items()) {
            if self.core.executor.is_open(item, self.core.wall_clock) {
                self.mempool.add(item.clone(), Quota::Common, &self.core);
            }
        }
    }
}
