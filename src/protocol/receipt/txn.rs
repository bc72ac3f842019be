//! The operation of a receipt as typed actions and outcomes, for applications.

use crate::file::ProvedOperation;
use quorate_kv::{Action, BlockOutcome, Compare, KvOperation, KvOutcome, KvRefusal, KvResult};

/// A transaction that the store executed. A single put, get or delete is one without conditions.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ProvedTxn {
    /// The conditions.
    pub compares: Vec<Compare>,
    /// Whether all conditions held.
    pub has_matched: bool,
    /// Only the actions that were executed: those of `then`, or those of `otherwise`.
    pub actions: Vec<Action>,
    /// The outcome of each action.
    pub outcomes: Vec<KvOutcome>,
    /// The revision of the store afterwards.
    pub revision: u64,
}

/// Why a valid receipt shows no executed transaction.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NoTxnError {
    /// The operation had no effect.
    #[error("the receipt proves that the store refused the operation: {0}")]
    Refused(KvRefusal),
    /// For example, a lease grant, a nested transaction or a change of the cluster.
    #[error("the receipt is for another kind of operation: the verdict's text shows which")]
    OtherOperation,
}

impl ProvedOperation {
    /// Decodes the operation and its result, for a cluster that runs the key-value store.
    pub fn txn(&self) -> Result<ProvedTxn, NoTxnError> {
        match (KvOperation::from_bytes(&self.operation), KvResult::from_bytes(&self.result)) {
            (Ok(operation), Ok(KvResult::Done { revision, outcome })) => {
                executed_txn(operation, outcome, revision).ok_or(NoTxnError::OtherOperation)
            }
            (Ok(_), Ok(KvResult::Refused(refusal))) => Err(NoTxnError::Refused(refusal)),
            (Err(_), _) | (_, Err(_)) => Err(NoTxnError::OtherOperation),
        }
    }
}

fn executed_txn(operation: KvOperation, outcome: KvOutcome, revision: u64) -> Option<ProvedTxn> {
    let (compares, has_matched, actions, outcomes) = match (operation, outcome) {
        (KvOperation::Do(action), outcome) => (Vec::new(), true, vec![action], vec![outcome]),
        (KvOperation::Txn(blocks), KvOutcome::Txn(results)) => {
            let [block] = <[_; 1]>::try_from(blocks.0).ok()?;
            let BlockOutcome { has_matched, outcomes } = results.into_iter().next()?;
            let actions = if has_matched { block.then } else { block.otherwise };
            (block.compares.0, has_matched, actions.0, outcomes.0)
        }
        _ => return None,
    };
    Some(ProvedTxn { compares, has_matched, actions, outcomes, revision })
}
