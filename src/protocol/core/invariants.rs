//! Lets the simulator check the memory and the bookkeeping of a replica or a client (LI-1).
//!
//! A collection that nobody counts can grow without limit, and a count that is kept incrementally
//! can drift. Either takes far longer than a simulated run to do harm. So each component states,
//! beside its fields, how large they may be and what they must add up to. It lists them with
//! [`fields!`](crate::fields), so a new field does not compile until it is accounted for.
//!
//! A total hides the excess of one sender, because `f` liars may never reach it. And a count does not
//! show an entry that has outlived its view, epoch or session. So the checks also bound
//! [each sender](Inspection::each_sender), and look at the entries.

use crate::types::{Committee, ReplicaId};
use std::collections::BTreeMap;
use std::fmt::Debug;

/// A component that can check its own fields.
pub trait Invariants {
    fn check_invariants(&self, inspection: &mut Inspection);
}

/// The numbers from which the limits follow. The simulator takes them from its own model.
#[derive(Clone, Copy, Debug)]
pub struct Scale {
    /// Members, and replicas that may join or have left.
    pub replicas: usize,
    pub clients: usize,
    /// The epochs that have begun.
    pub epochs: usize,
    /// The sequence numbers that may be in progress.
    pub window: usize,
    /// The checkpoints in and around a window.
    pub checkpoints: usize,
    /// The operations of a client that may be in progress.
    pub client_window: usize,
    /// The largest request of a client.
    pub bundle_bytes: usize,
}

/// One check of a component and its parts. It keeps the first problem that is found.
pub struct Inspection {
    pub scale: Scale,
    /// The members of the current epoch. The outermost component sets them.
    pub members: Option<Committee>,
    problem: Option<String>,
}

impl Inspection {
    /// Checks a component, and returns the first problem.
    pub fn of(component: &impl Invariants, scale: Scale) -> Result<(), String> {
        let mut inspection = Inspection { scale, members: None, problem: None };
        component.check_invariants(&mut inspection);
        inspection.problem.map_or(Ok(()), Err)
    }

    pub fn at_most(&mut self, what: &str, count: usize, limit: usize) {
        if count > limit {
            self.problem.get_or_insert(format!("holds {count} {what}; the limit is {limit}"));
        }
    }

    /// Limits the entries of each sender. `senders` has one item for each entry.
    pub fn each_sender<S: Ord>(
        &mut self,
        what: &str,
        senders: impl Iterator<Item = S>,
        limit: usize,
    ) {
        let mut senders: Vec<S> = senders.collect();
        senders.sort_unstable();
        let most = senders.chunk_by(PartialEq::eq).map(<[S]>::len).max();
        self.at_most(what, most.unwrap_or(0), limit);
    }

    /// Requires that each entry is from a member of the current epoch.
    pub fn only_members<'a>(
        &mut self,
        what: &str,
        senders: impl IntoIterator<Item = &'a ReplicaId>,
    ) {
        let members = self.members.expect("the outermost component has set them");
        if let Some(stranger) = senders.into_iter().find(|sender| !members.has(**sender)) {
            self.problem.get_or_insert(format!("holds {what} of {stranger:?}, which is no member"));
        }
    }

    /// Requires that a component's copy of the committee is that of the current epoch.
    pub fn is_current(&mut self, what: &str, committee: Committee) {
        self.recounted(what, Some(committee), self.members);
    }

    /// Limits a collection that may also name replicas of other epochs.
    pub fn one_per_replica(&mut self, what: &str, count: usize) {
        self.at_most(what, count, self.scale.replicas);
    }

    /// Compares a count or an index that is kept incrementally with one that was just computed.
    pub fn recounted<T: PartialEq + Debug>(&mut self, what: &str, kept: T, actual: T) {
        if kept != actual {
            self.problem
                .get_or_insert(format!("has {kept:?} as {what}; a recount gives {actual:?}"));
        }
    }

    pub fn holds(&mut self, claim: &str, holds: bool) {
        if !holds {
            self.problem.get_or_insert(format!("breaks the rule that {claim}"));
        }
    }
}

impl<T: Invariants> Invariants for Option<T> {
    fn check_invariants(&self, inspection: &mut Inspection) {
        if let Some(component) = self {
            component.check_invariants(inspection);
        }
    }
}

impl<K, T: Invariants> Invariants for BTreeMap<K, T> {
    fn check_invariants(&self, inspection: &mut Inspection) {
        for component in self.values() {
            component.check_invariants(inspection);
        }
    }
}

/// Compiles only for a type that owns no memory.
pub fn is_fixed<T: Copy>(_: &T) {}

/// Takes a struct apart, and does not compile unless each field is in one of these groups:
///
/// - `counted`: collections. They become variables, and the caller states their limits.
/// - `nested`: components, which check their own invariants.
/// - `single`: one message, key or configuration, whose size the verifier or the caller limits.
/// - `fixed`: values that own no memory.
#[macro_export]
macro_rules! fields {
    ($inspection:ident, $value:expr => $type:ident {
        $(counted: $($counted:ident),+;)?
        $(nested: $($nested:ident),+;)?
        $(single: $($single:ident),+;)?
        $(fixed: $($fixed:ident),+;)?
    }) => {
        let $type { $($($counted,)+)? $($($nested,)+)? $($($single: _,)+)? $($($fixed,)+)? } = $value;
        $($($crate::invariants::Invariants::check_invariants($nested, $inspection);)+)?
        $($($crate::invariants::is_fixed($fixed);)+)?
    };
}
