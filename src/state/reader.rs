//! Snapshots of the state, for answers that are computed later or on another thread.

use super::clients;
use super::data::{Snapshot, data_range};
use super::limits::Limits;
use super::session::{Kept, Session};
use super::tree::{KeyRange, Tree};
use super::{Denial, QueryOutput, RawService};
use quorate_core::types::{ClientId, RequestNumber, Seq};
use std::sync::Arc;

/// A snapshot of the service's data.
#[derive(Clone)]
pub struct Reader {
    service: Arc<dyn RawService>,
    limits: Limits,
    tree: Tree,
}

impl Reader {
    pub(super) fn new(service: Arc<dyn RawService>, limits: Limits, tree: Tree) -> Reader {
        Reader { service, limits, tree }
    }

    /// The tree of the whole state.
    pub fn tree(&self) -> &Tree {
        &self.tree
    }

    /// Answers a read-only operation (RD-2).
    pub fn query(&self, client: ClientId, operation: &[u8]) -> QueryOutput {
        let bytes = operation.len() as u64;
        let limit = self.limits.operation_bytes;
        if bytes > limit {
            let result = self.service.refusal(Denial::QueryTooLarge { bytes, limit });
            return QueryOutput { result, changed: Seq::GENESIS };
        }
        if let Some(result) = clients::answer(&self.tree, operation) {
            return QueryOutput { result, changed: clients::last_change(&self.tree) };
        }
        // The answer depends on the client's rights, too. So answers before and after a change of them
        // never match.
        let record_changed = clients::change_of(&self.tree, client);
        if let Err(denial) = self.require_rights(client, operation) {
            return QueryOutput { result: self.service.refusal(denial), changed: record_changed };
        }
        let view = Snapshot::new(&self.tree);
        let result = self.service.query(client, operation, &view);
        let result = self.limits.bounded(result, &*self.service);
        QueryOutput { result, changed: view.changed().max(record_changed) }
    }

    /// Numbers about the service's data, for operators.
    pub fn statistics(&self) -> Vec<(&'static str, u64)> {
        self.service.statistics(&Snapshot::new(&self.tree))
    }

    /// The ranges of the tree whose changes a query waits for. None if it can be answered now.
    ///
    /// Also returns the number of entries that were read to find that out.
    pub fn awaits(&self, client: ClientId, operation: &[u8]) -> (Option<Vec<KeyRange>>, u64) {
        let view = Snapshot::new(&self.tree);
        let is_allowed = self.require_rights(client, operation).is_ok();
        let ranges = is_allowed.then(|| self.service.awaits(operation, &view)).flatten();
        (ranges.map(|ranges| ranges.iter().map(data_range).collect()), view.work())
    }

    /// Requires the client's rights to read what a query reads.
    pub fn require_rights(&self, client: ClientId, operation: &[u8]) -> Result<(), Denial> {
        let record = clients::client_in(&self.tree, client).filter(|record| !record.is_revoked);
        let record = record.ok_or(Denial::Unlisted)?;
        record.require(|| self.service.touches(client, operation))
    }

    /// The keys of the tree that prove the answer; none if the operation cannot be proved.
    pub fn proved_range(&self, operation: &[u8]) -> Option<KeyRange> {
        let range = self.service.proved_range(operation, &Snapshot::new(&self.tree))?;
        Some(data_range(&range))
    }

    /// Whether the operation reads little, with a value of at most `max_bytes`.
    pub fn reads_little(&self, operation: &[u8], max_bytes: usize) -> bool {
        self.service.is_cheap(operation, &Snapshot::new(&self.tree), max_bytes)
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
