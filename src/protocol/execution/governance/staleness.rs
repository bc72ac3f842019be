//! Makes an approval valid only for the state that its approver saw (GV-8).
//!
//! Comparing values is not enough, because a policy that was lifted and set again looks unchanged.
//! So the state keeps a short log of *what* was changed, its **subjects**. Each proposal names its
//! **basis**: the entry that was the latest when the proposal was written. The proposal is
//! **stale** as soon as a later entry has a subject on which it depends. The log drops its oldest
//! entries first, and a proposal whose basis is gone is stale too, so a stale proposal never
//! becomes valid again.
//!
//! | name | value |
//! | --- | --- |
//! | `governance/basis` | the latest [`Basis`] |
//! | `governance/history/SLOT` | one of the last entries |

use super::entries::{Entries, load, store};
use bincode::{Decode, Encode};
use quorate_core::Frozen;
use quorate_core::crypto::ClusterId;
use quorate_core::types::Digest;
use quorate_core::wire::List;
use quorate_message::basis::MAX_LATER_CHANGES;
use quorate_message::{Basis, ChangeProposal, Staleness, Subject};
use quorate_state::{Registry, State};

const LATEST: Frozen<&str> = "governance/basis";

#[derive(Encode, Decode)]
struct Entry {
    /// Identifies this entry in the log of changes. A proposal that is written while this is the
    /// latest entry names it as its basis.
    basis: Basis,
    changed: List<Subject>,
}

fn entry_name(position: u64) -> String {
    format!("governance/history/{}", position % (MAX_LATER_CHANGES + 1))
}

fn append(registry: &mut Registry<'_>, entry: &Entry) {
    store(registry, &entry_name(entry.basis.position), entry);
    store(registry, LATEST, &entry.basis);
}

/// Starts the log of governance changes in a new or restored cluster.
pub(crate) fn begin(registry: &mut Registry<'_>, cluster: &ClusterId) {
    append(registry, &Entry { basis: Basis::first(cluster), changed: List::default() });
}

pub(super) fn latest(entries: &impl Entries) -> Basis {
    load(entries, LATEST).expect("the first state has a basis")
}

/// Returns the latest point in this state's log of changes. A new proposal names that point as its
/// basis, so that replicas can tell what has changed since it was written.
pub fn basis_of(state: &State) -> Basis {
    latest(state)
}

/// Records that these subjects (parts of the state, such as the membership) have changed. Every
/// earlier proposal that depends on one of them becomes stale and can no longer be executed, even
/// if it has not been submitted yet. `chain` is the hash chain up to the current batch.
pub(crate) fn record(registry: &mut Registry<'_>, chain: Digest, changed: List<Subject>) {
    let position = latest(registry).position + 1;
    append(registry, &Entry { basis: Basis { position, chain }, changed });
}

/// Requires that nothing on which a proposal depends has changed after its basis, which is the
/// point in the log of changes at which the proposal was written.
pub(super) fn require_fresh(
    entries: &impl Entries,
    proposal: &ChangeProposal,
) -> Result<(), Staleness> {
    let entry_at = |position| load::<Entry>(entries, &entry_name(position));
    let basis = proposal.basis;
    if entry_at(basis.position).is_none_or(|entry| entry.basis != basis) {
        return Err(Staleness::UnknownBasis);
    }
    let is_dependency = |changed: &Subject| proposal.depends_on(changed);
    for position in basis.position + 1..=latest(entries).position {
        let entry = entry_at(position).expect("the oldest entry is replaced first");
        if let Some(subject) = entry.changed.into_iter().find(is_dependency) {
            return Err(Staleness::Changed(subject));
        }
    }
    Ok(())
}
