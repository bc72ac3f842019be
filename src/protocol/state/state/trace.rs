//! Records what the state executes, for auditors. Replicas do not use it.
//!
//! A step is recorded where the operation is applied, and its writes are those that the tree saw.
//! So no rule of sessions, rights or a service is repeated here.

use super::State;
use crate::clients::client_in;
use crate::namespace::DATA;
use crate::tree::TreeValue;
use quorate_core::crypto::PublicKey;
use quorate_core::types::{ClientId, RequestNumber, SessionId};
use quorate_core::wire::Blob;
use std::collections::BTreeMap;

/// An operation or a timer expiry that was executed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ExecutionStep {
    pub cause: StepCause,
    /// The keys of the service's data that were written or deleted, in ascending order.
    pub writes: Vec<KeyWrite>,
}

/// What caused an [`ExecutionStep`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum StepCause {
    /// A client's operation. Its result may be a refusal by the service.
    Request {
        client: ClientId,
        name: Blob,
        /// The key that signed the request. It was valid for the client then.
        key: PublicKey,
        session: SessionId,
        number: RequestNumber,
        operation: Blob,
        result: Blob,
    },
    /// The expiry of a timer, such as a lease. Its owner is the client that first started it.
    Expiry { timer: u64, owner: ClientId, owner_name: Blob },
}

impl StepCause {
    /// The name of the client that sent the request, or that owned the timer.
    pub fn client_name(&self) -> &Blob {
        match self {
            StepCause::Request { name, .. } | StepCause::Expiry { owner_name: name, .. } => name,
        }
    }
}

/// The change of one key of the service's data.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyWrite {
    pub key: Blob,
    /// None if the key did not exist.
    pub previous: Option<Blob>,
    /// None if the key was deleted.
    pub value: Option<Blob>,
}

impl State {
    /// Records steps from now on. The caller must take them, with [`State::take_steps`].
    pub fn start_trace(&mut self) {
        self.trace.get_or_insert_default();
    }

    /// The steps since the last call.
    pub fn take_steps(&mut self) -> Vec<ExecutionStep> {
        self.trace.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Records a step that made the changes from index `first` on. `cause` gets the name of
    /// `client`.
    pub(super) fn record_step(
        &mut self,
        first: usize,
        client: ClientId,
        cause: impl FnOnce(Blob) -> StepCause,
    ) {
        let Some(trace) = &mut self.trace else { return };
        let mut before = BTreeMap::new();
        for change in self.changes[first..].iter().filter(|change| change.key[0] == DATA) {
            before.entry(&change.key).or_insert(&change.previous);
        }
        let writes = before.into_iter().map(|(key, previous)| KeyWrite {
            key: key[1..].into(),
            previous: previous.as_ref().map(TreeValue::to_blob),
            value: self.tree.get(key).map(|entry| entry.value.to_blob()),
        });
        let writes =
            writes.filter(|write| write.previous.is_some() || write.value.is_some()).collect();
        let name = client_in(&self.tree, client).map(|record| record.name);
        trace.push(ExecutionStep { cause: cause(name.unwrap_or_default()), writes });
    }
}
