//! Work on whole states or on their copies, which would make the replica pause.
//!
//! All replicas reach a checkpoint at the same moment, so no quorum would hide such a pause from
//! the clients. A chore has snapshots of all that it needs, and any thread can do it.

use crate::Input;
use quorate_core::types::Seq;
use quorate_state::Tree;

/// Work that the host does on another thread. Chores may end in any order.
pub struct Chore(Box<dyn FnOnce() -> Option<Input> + Send>);

impl Chore {
    /// Does the work. Returns the input that tells the replica, if it waits for one.
    pub fn run(self) -> Option<Input> {
        (self.0)()
    }

    pub(crate) fn with_result(work: impl FnOnce() -> Input + Send + 'static) -> Chore {
        Chore(Box::new(move || Some(work())))
    }

    /// Computes the digests of a state. They stay in its nodes, which the replica's copy shares. So
    /// the result carries no digest, and cannot be mistaken for that of another state.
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

    /// Frees memory. An old state may be the last owner of millions of overwritten entries.
    pub(crate) fn free(garbage: impl Send + 'static) -> Chore {
        Chore(Box::new(move || {
            drop(garbage);
            None
        }))
    }
}
