//! One operation of a ledger, as applications see it.

use crate::Event;
use crate::writers::Writers;
use quorate_core::types::ClientId;
use quorate_message::ExecutedOperation;
use quorate_service::Service;
use quorate_service::internal::{Call, decode_call};
use quorate_state::StepCause;
use std::fmt;
use std::sync::Arc;

/// An operation that the cluster has executed, or the expiry of a lease or a timer.
#[derive(Clone)]
pub struct LedgerOperation {
    executed: ExecutedOperation,
    pub(super) writers: Arc<Writers>,
    is_store: bool,
}

impl LedgerOperation {
    pub(super) fn new(executed: ExecutedOperation, writers: &Arc<Writers>, is_store: bool) -> Self {
        LedgerOperation { executed, writers: Arc::clone(writers), is_store }
    }

    /// An administrators' change can give keys to a client that has never sent anything.
    pub(super) fn may_need_new_names(&self) -> bool {
        self.executed.change.is_some() || self.sender().is_some_and(|id| !self.writers.knows(id))
    }

    fn sender(&self) -> Option<ClientId> {
        let StepCause::Request { client, .. } = self.executed.cause else { return None };
        Some(client)
    }

    /// The name of the client that sent the operation, or `None` for an expiry.
    pub fn client(&self) -> Option<String> {
        self.sender().map(|id| self.writers.name(Some(id)))
    }

    /// The party of that client, if it has one.
    pub fn party(&self) -> Option<String> {
        self.writers.party(self.sender()?).map(ToString::to_string)
    }

    /// The changes that it made to the key-value store, in the order of their keys.
    pub fn events(&self) -> Vec<Event> {
        let ExecutedOperation { cause, writes, .. } = &self.executed;
        let events = if self.is_store { quorate_kv::events_of(cause, writes) } else { Vec::new() };
        events.into_iter().map(|event| Event::new(event, &self.writers)).collect()
    }

    /// The operation of a service of your own, with what [`Service::apply`] returned. It is `None`
    /// for anything that never reached that method, such as a query or a denied request.
    pub fn call<S: Service>(&self) -> Option<Call<S>> {
        let StepCause::Request { operation, result, .. } = &self.executed.cause else {
            return None;
        };
        decode_call::<S>(operation, result)
    }

    /// Whether it changed any data, or the cluster itself.
    pub fn has_effect(&self) -> bool {
        self.executed.change.is_some() || !self.executed.writes.is_empty()
    }
}

impl fmt::Debug for LedgerOperation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut out = out.debug_struct("LedgerOperation");
        out.field("client", &self.client()).field("events", &self.events()).finish_non_exhaustive()
    }
}
