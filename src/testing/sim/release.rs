//! Two releases of the service, which disagree about two operations.
//!
//! The old release refuses these as unreadable, and the new one executes them. No other operation
//! sees the difference, so the checker's one model judges all other results of both releases.

use quorate_core::types::ClientId;
use quorate_kv::{KeyValue, KvRefusal, KvResult};
use quorate_state::stream::{Position, Topic, TopicChanges};
use quorate_state::{
    Denial, KeyRange, Owner, RawContext, RawData, RawService, RawSnapshot, Touched,
};
use std::sync::Arc;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Release {
    #[default]
    Old,
    New,
}

impl Release {
    pub(crate) fn other(self) -> Release {
        match self {
            Release::Old => Release::New,
            Release::New => Release::Old,
        }
    }

    pub(crate) fn service(self) -> Arc<dyn RawService> {
        match self {
            Release::Old => Arc::new(KeyValue),
            Release::New => Arc::new(NewKeyValue),
        }
    }
}

/// An operation about which the releases disagree.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Disputed {
    /// The states differ for good.
    Write,
    /// The states differ only while the session keeps the result.
    Read,
}

impl Disputed {
    pub(crate) fn operation(self) -> &'static [u8] {
        match self {
            Disputed::Write => b"disputed write",
            Disputed::Read => b"disputed read",
        }
    }

    pub(crate) fn of(operation: &[u8]) -> Option<Disputed> {
        [Disputed::Write, Disputed::Read].into_iter().find(|kind| kind.operation() == operation)
    }

    /// The result in the new release. It is as long as the old one, because sessions count bytes.
    pub(crate) fn new_result() -> Vec<u8> {
        vec![b'!'; KvResult::Refused(KvRefusal::Unreadable).to_bytes().len()]
    }
}

/// Runs with two releases have no policies and no restores, so their methods are left out.
struct NewKeyValue;

impl RawService for NewKeyValue {
    fn apply(&self, context: &RawContext, operation: &[u8], data: &mut RawData<'_>) -> Vec<u8> {
        let Some(disputed) = Disputed::of(operation) else {
            return KeyValue.apply(context, operation, data);
        };
        if disputed == Disputed::Write {
            data.put(format!("disputed {}", context.seq.0).as_bytes(), "written");
        }
        Disputed::new_result()
    }

    fn query(&self, client: ClientId, operation: &[u8], data: &RawSnapshot<'_>) -> Vec<u8> {
        KeyValue.query(client, operation, data)
    }

    fn touches(&self, client: ClientId, owner: &Owner, operation: &[u8]) -> Vec<Touched> {
        KeyValue.touches(client, owner, operation)
    }

    fn is_renewal(&self, operation: &[u8]) -> bool {
        KeyValue.is_renewal(operation)
    }

    fn awaits(&self, operation: &[u8], data: &RawSnapshot<'_>) -> Option<Vec<KeyRange>> {
        KeyValue.awaits(operation, data)
    }

    fn changes(
        &self,
        topic: &Topic,
        from: Position,
        max_bytes: u64,
        data: &RawSnapshot<'_>,
    ) -> Option<TopicChanges> {
        KeyValue.changes(topic, from, max_bytes, data)
    }

    fn timer_ended(&self, context: &RawContext, timer: u64, data: &mut RawData<'_>) {
        KeyValue.timer_ended(context, timer, data);
    }

    fn revision(&self, data: &RawSnapshot<'_>) -> Option<u64> {
        KeyValue.revision(data)
    }

    fn refusal(&self, denial: Denial) -> Vec<u8> {
        KeyValue.refusal(denial)
    }
}
