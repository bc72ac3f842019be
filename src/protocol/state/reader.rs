//! Snapshots of the state, for answers that are computed later or on another thread.

use super::clients;
use super::data::{RawSnapshot, data_range};
use super::limits::RequestLimits;
use super::session::{Kept, Session};
use super::stream::{Position, Topic, TopicChanges};
use super::tree::{KeyRange, Tree};
use super::versions::require_version;
use super::work::{CAP, FREE_WORK, Meter, Work};
use super::{Denial, Owner, QueryOutput, RawService, Touched};
use quorate_core::types::{ClientId, RequestNumber, Seq};
use std::sync::Arc;

/// A snapshot of the service's data.
#[derive(Clone)]
pub struct Reader {
    service: Arc<dyn RawService>,
    limits: RequestLimits,
    tree: Tree,
}

impl Reader {
    pub(super) fn new(service: Arc<dyn RawService>, limits: RequestLimits, tree: Tree) -> Reader {
        Reader { service, limits, tree }
    }

    /// The tree of the whole state.
    pub fn tree(&self) -> &Tree {
        &self.tree
    }

    /// Answers a read-only operation (RD-2).
    pub fn query(&self, client: ClientId, operation: &[u8]) -> QueryOutput {
        self.query_within(CAP, client, operation).unwrap_or_else(|| {
            // This refusal says nothing about the data, so refusals at different moments may match.
            let changed = clients::change_of(&self.tree, client);
            let result = self.service.refusal(Denial::TooMuchWork { cap: CAP.time() });
            QueryOutput { result, changed, work: CAP }
        })
    }

    /// Like [`Reader::query`], but gives up if that is more work than the [`FREE_WORK`].
    pub fn query_if_cheap(&self, client: ClientId, operation: &[u8]) -> Option<QueryOutput> {
        self.query_within(FREE_WORK, client, operation)
    }

    fn query_within(&self, cap: Work, client: ClientId, operation: &[u8]) -> Option<QueryOutput> {
        let meter = Meter::with_limits(cap, &self.limits);
        meter.run(|| {
            let (result, changed) = self.answer(&meter, client, operation);
            meter.count_bytes(result.len());
            QueryOutput { result, changed, work: meter.spent() }
        })
    }

    /// Returns the result of a query, and when its data last changed.
    fn answer(&self, meter: &Meter, client: ClientId, operation: &[u8]) -> (Vec<u8>, Seq) {
        let bytes = operation.len() as u64;
        let limit = self.limits.operation_bytes;
        if bytes > limit {
            return (self.service.refusal(Denial::QueryTooLarge { bytes, limit }), Seq::GENESIS);
        }
        if let Some(result) = clients::answer(&self.tree, operation) {
            return (result, clients::last_change(&self.tree));
        }
        // The answer depends on the client's rights, too. So answers before and after a change of
        // them never match.
        let record_changed = clients::change_of(&self.tree, client);
        if let Err(denial) = self.admit(meter, client, operation) {
            return (self.service.refusal(denial), record_changed);
        }
        let view = RawSnapshot::metered(&self.tree, meter);
        let result = self.service.query(client, operation, &view);
        (self.limits.bounded(result, &*self.service), view.changed().max(record_changed))
    }

    /// Numbers about the service's data, for operators.
    pub fn statistics(&self) -> Vec<(&'static str, u64)> {
        self.service.statistics(&RawSnapshot::new(&self.tree))
    }

    /// See [`RawService::party_usage`].
    pub fn party_usage(&self) -> Option<Vec<(Owner, u64)>> {
        self.service.party_usage(&RawSnapshot::new(&self.tree))
    }

    /// The ranges of the tree whose changes a query waits for. None if it can be answered now.
    ///
    /// Also returns the work of finding that out.
    pub fn awaits(&self, client: ClientId, operation: &[u8]) -> (Option<Vec<KeyRange>>, Work) {
        let meter = Meter::new(CAP);
        let ranges = meter.run(|| {
            self.admit(&meter, client, operation).ok()?;
            self.service.awaits(operation, &RawSnapshot::metered(&self.tree, &meter))
        });
        (ranges.flatten().map(|ranges| ranges.iter().map(data_range).collect()), meter.spent())
    }

    /// The next events of a watch, with the awaited keys as ranges of the tree, and their work
    /// (RD-8). There are no changes if the client may not read the keys, or the service refuses.
    /// None if the work exceeds the cap.
    pub fn changes(
        &self,
        cap: Work,
        client: ClientId,
        topic: &Topic,
        from: Position,
        max_bytes: u64,
    ) -> Option<(Option<TopicChanges>, Work)> {
        let meter = Meter::new(cap);
        let changes = meter.run(|| {
            self.require(&meter, client, |_| vec![Touched::read(topic.keys.clone())]).ok()?;
            let data = RawSnapshot::metered(&self.tree, &meter);
            let changes = self.service.changes(topic, from, max_bytes, &data)?;
            meter.count_bytes(changes.events.iter().map(|(_, event)| event.len()).sum());
            let awaited = changes.awaited.map(|ranges| ranges.iter().map(data_range).collect());
            Some(TopicChanges { awaited, ..changes })
        })?;
        Some((changes, meter.spent()))
    }

    /// Counts the bytes of a query, and requires the client's rights to read what it reads.
    fn admit(&self, meter: &Meter, client: ClientId, operation: &[u8]) -> Result<(), Denial> {
        meter.count_bytes(operation.len());
        require_version(operation, self.limits.protocol_version)?;
        self.require(meter, client, |owner| self.service.touches(client, owner, operation))
    }

    fn require(
        &self,
        meter: &Meter,
        client: ClientId,
        touched: impl FnOnce(&Owner) -> Vec<Touched>,
    ) -> Result<(), Denial> {
        let record = clients::client_in(&self.tree, client).filter(|record| !record.is_revoked);
        let record = record.ok_or(Denial::Unlisted)?;
        record.require(meter, || touched(&record.owner))
    }
}

/// A snapshot of the replies stored for one session.
#[derive(Clone)]
pub struct Replies {
    pub(super) session: Option<Session>,
    pub(super) tree: Tree,
}

impl Replies {
    /// The stored reply for a request number.
    pub fn get(&self, number: RequestNumber) -> Option<Kept> {
        self.session.as_ref()?.kept(&self.tree, number)
    }
}
