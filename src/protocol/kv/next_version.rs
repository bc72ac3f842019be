//! The operation that the protocol version for tests adds. It shows how a real version would add
//! one (EP-21).

use crate::evaluate::{Changes, Evaluation};
use crate::{Action, KvOutcome, KvRefusal, LimitError, StoreSummary, history, operation};
use bincode::{Decode, Encode};
use quorate_core::format::TEST_VERSION;
use quorate_core::wire::{self, Blob, MAX_BYTES};
use quorate_state::{KeyRange, RawContext, RawSnapshot, Touched, versions};

/// The place of the parameter `append_bytes` among the added ones.
const APPEND_BYTES: usize = 0;

/// Appends bytes to the value of a key, which it creates if necessary.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Append {
    pub key: Blob,
    pub bytes: Blob,
}

impl Append {
    pub fn to_bytes(&self) -> Vec<u8> {
        versions::mark(TEST_VERSION, &wire::encode(self))
    }

    /// The state passes a marked operation on only after the cluster has switched to its version.
    pub(super) fn from_bytes(operation: &[u8]) -> Option<Append> {
        let (TEST_VERSION, rest) = versions::split_mark(operation)? else { return None };
        let append: Append = wire::decode(rest, MAX_BYTES).ok()?;
        operation::require_key(&append.key).is_ok().then_some(append)
    }

    pub(super) fn touches(&self) -> Vec<Touched> {
        let key = KeyRange::single(&self.key);
        vec![Touched::written(key.clone()), Touched::read(key)]
    }

    pub(super) fn evaluate(
        &self,
        summary: &StoreSummary,
        context: &RawContext,
        snapshot: &RawSnapshot<'_>,
    ) -> Result<(KvOutcome, Changes), KvRefusal> {
        let limit = context.added_parameters[APPEND_BYTES];
        if limit > 0 {
            LimitError::require_value(&self.bytes, limit.try_into().unwrap_or(usize::MAX))?;
        }
        let before = history::latest(snapshot, &self.key).map(|record| record.value.read());
        let value = [&before.unwrap_or_default()[..], &self.bytes].concat();
        let mut evaluation = Evaluation::new(snapshot, Some(context), summary.revision + 1);
        let outcome = evaluation.act(&Action::put(&self.key, &value))?;
        Ok((outcome, evaluation.finish(summary, context)?))
    }
}
