//! Background work on entire states, such as hashing or freeing them, which would stall the replica
//! if it ran on the main thread.
//!
//! All replicas reach a checkpoint at the same moment, so they would all stall together, and
//! clients would notice. A chore owns snapshots of everything that it needs, so any thread can run
//! it.

use crate::Input;
use quorate_core::types::Seq;
use quorate_state::Tree;

/// Work that the host does on another thread. Chores may end in any order.
pub struct Chore(Box<dyn FnOnce() -> Option<Input> + Send>);

impl Chore {
    /// Does the work. If the replica waits for a result, returns the input that reports it.
    pub fn run(self) -> Option<Input> {
        (self.0)()
    }

    pub(crate) fn with_result(work: impl FnOnce() -> Input + Send + 'static) -> Chore {
        Chore(Box::new(move || Some(work())))
    }

    /// Computes the digests of a state. The digests are cached in the tree's nodes, which the
    /// replica's own copy shares, so the result need not include a digest. Leaving it out is also
    /// safer: if the replica has replaced the state meanwhile, it could mistake the old state's
    /// digest for that of the new state.
    pub(crate) fn hash(seq: Seq, tree: Tree) -> Chore {
        Chore::with_result(move || {
            tree.digest();
            Input::Hashed(seq)
        })
    }

    /// Estimates the memory that an old state does not share with a later one.
    pub(crate) fn measure(seq: Seq, old: Tree, later: Tree) -> Chore {
        Chore::with_result(move || Input::Measured(seq, old.bytes_changed_in(&later)))
    }

    /// Drops a value in the background. This can take long, because an old state may be the last
    /// owner of millions of entries that have since been overwritten.
    pub(crate) fn free(garbage: impl Send + 'static) -> Chore {
        Chore(Box::new(move || {
            drop(garbage);
            None
        }))
    }
}
