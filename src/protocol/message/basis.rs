//! The state for which a proposal was written, and the parts of that state on which it depends
//! (GV-8).

use super::proposal::{Change, ChangeProposal, ClientChange};
use bincode::{Decode, Encode};
use quorate_core::Frozen;
use quorate_core::crypto::ClusterId;
use quorate_core::name::Name;
use quorate_core::quote;
use quorate_core::types::{Digest, ReplicaId};
use quorate_core::wire::Blob;
use quorate_state::{KeyRange, Policy, Rights};
use std::fmt;

/// A proposal becomes stale, and can no longer be executed, once more than this many changes to the
/// cluster were made after it was written. The replicated state remembers only this many changes,
/// so it cannot tell whether the changes that it has forgotten affect the proposal.
pub const MAX_LATER_CHANGES: Frozen<u64> = 256;

/// A point in the history of a cluster's changes. Each proposal names the point at which it was
/// written, so that replicas can tell what has changed since then.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Basis {
    /// The number of changes so far, counting only those that can make a proposal stale.
    pub position: u64,
    /// The hash chain of all batches up to the latest such change. Unlike the position, the hash
    /// cannot be predicted, so nobody can collect approvals in advance for a future state.
    pub chain: Digest,
}

impl Basis {
    /// The basis of a cluster before its first change.
    pub fn first(cluster: &ClusterId) -> Basis {
        Basis { position: 0, chain: cluster.0 }
    }
}

/// A part of the state that proposals change, or depend on.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub enum Subject {
    /// The administrators, their keys, and how many must approve.
    Admins,
    /// The cluster's clock, which decides when proposals expire. It counts as changed only when the
    /// replicas set it back to correct an error (TM-6).
    Time,
    Parameters,
    /// The set of replicas that are members or have been admitted. It determines the size of a
    /// quorum, and how many of the votes each party controls.
    Members,
    /// The replica with this number, and its address.
    Replica(ReplicaId),
    /// The client with this name, or its absence.
    Client(Name),
    /// The policies of all keys with this prefix, or their absence.
    Policy(Blob),
    /// The protection that an existing policy gives to the keys with this prefix. It changes when
    /// the policy is lifted or replaced, but not when the prefix gets its first policy.
    Protection(Blob),
    /// This party's role in consent policies, which require named parties to approve each write. It
    /// counts as changed whenever a policy that names the party is set.
    Consent(Name),
    /// The set of clients that may write the keys that these rights cover. It changes when the
    /// rights are granted to a client.
    Writers(Rights),
    /// Which party holds this protected key. Only an amendment by the administrators counts as a
    /// change, and ordinary writes do not.
    Key(Blob),
}

impl Change {
    /// The parts of the state that executing this change alters.
    pub fn subjects(&self) -> Vec<Subject> {
        let mut subjects = self.named_subjects();
        subjects.extend(self.granted_rights().cloned().map(Subject::Writers));
        subjects
    }

    /// The parts of the state that the change alters directly. This leaves out `Subject::Writers`,
    /// which `subjects` adds for a change that grants rights to a client.
    fn named_subjects(&self) -> Vec<Subject> {
        match self {
            Change::Admit { replica, replaces, .. } => {
                let mut subjects = vec![Subject::Members, Subject::Replica(replica.id)];
                subjects.extend(replaces.as_ref().map(|old| Subject::Replica(old.id)));
                subjects
            }
            Change::Remove(replica) => vec![Subject::Members, Subject::Replica(replica.id)],
            Change::Move(replica, _) => vec![Subject::Replica(replica.id)],
            Change::SetParameters { .. } => vec![Subject::Parameters],
            Change::AddParty { replaces, .. } => {
                let mut subjects = vec![Subject::Admins, Subject::Members];
                subjects.extend(replaces.as_ref().map(|old| Subject::Replica(old.id)));
                subjects
            }
            Change::SetAdmin(_) | Change::SetNeeded(_) => vec![Subject::Admins],
            // Removing a party depends on the members, too. Otherwise the party would keep a
            // replica that it gained after the proposal was written.
            Change::RemoveAdmin(_) => vec![Subject::Admins, Subject::Members],
            Change::Client(change) => vec![Subject::Client(change.name().clone())],
            Change::SetPolicy { prefix, from, to } => {
                let mut subjects = vec![Subject::Policy(prefix.clone())];
                if from.is_some() {
                    subjects.push(Subject::Protection(prefix.clone()));
                }
                let parties = to.iter().flat_map(Policy::parties);
                subjects.extend(parties.cloned().map(Subject::Consent));
                subjects
            }
            Change::AmendKeys(amendments) => {
                amendments.iter().map(|amendment| Subject::Key(amendment.key.clone())).collect()
            }
        }
    }

    /// Whether the approvers of this change have relied on this part of the state, so that their
    /// approvals must stop counting if it changes.
    fn depends_on(&self, subject: &Subject) -> bool {
        match subject {
            Subject::Policy(other) => match self {
                Change::SetPolicy { prefix, .. } => {
                    prefix.starts_with(other) || other.starts_with(prefix)
                }
                Change::AmendKeys(amendments) => {
                    amendments.iter().any(|amendment| amendment.key.starts_with(other))
                }
                _ => false,
            },
            // The approvers might have agreed to let a client write these keys only because a
            // policy protected the keys. Once that policy is lifted or replaced, the grant may be
            // unsafe.
            Subject::Protection(prefix) => {
                self.granted_rights().is_some_and(|rights| may_write_under(rights, prefix))
            }
            // A client was granted these rights after the policy change was proposed, so the
            // approvers did not know of this new writer. That matters in two cases:
            //
            // - Lifting or replacing a policy would expose the keys to the new writer.
            // - Setting a consent policy, under which named parties must approve each write, would
            //   shut the new writer out. Only those parties could undo that.
            Subject::Writers(rights) => {
                let Change::SetPolicy { prefix, from, to } = self else { return false };
                let concerns_writers = from.is_some() || matches!(to, Some(Policy::Consent { .. }));
                concerns_writers && may_write_under(rights, prefix)
            }
            // A consent policy, which requires named parties to approve each write, has been set
            // and names this party. Removing the party could leave too few parties to approve, so a
            // proposal to remove the party becomes stale. Other policy changes don't have this
            // effect, because the party could otherwise use them to escape its removal.
            Subject::Consent(party) => matches!(self, Change::RemoveAdmin(name) if name == party),
            _ => self.named_subjects().contains(subject),
        }
    }

    fn granted_rights(&self) -> Option<&Rights> {
        match self {
            Change::AddParty { party, .. } => Some(&party.rights),
            Change::Client(ClientChange::Add { rights, .. }) => Some(rights),
            Change::Client(ClientChange::SetRights { to, .. }) => Some(to),
            _ => None,
        }
    }
}

/// Whether these rights allow writing at least one key with this prefix.
fn may_write_under(rights: &Rights, prefix: &[u8]) -> bool {
    let protected = KeyRange::prefix(prefix);
    let overlaps = |keys: &KeyRange| {
        let first_common = prefix.max(&keys.from[..]);
        keys.contains(first_common) && protected.contains(first_common)
    };
    rights.keys.iter().any(|right| right.write && overlaps(&right.keys))
}

impl ChangeProposal {
    /// Whether a change to this part of the state makes the proposal stale, so that its approvals
    /// no longer count.
    pub fn depends_on(&self, subject: &Subject) -> bool {
        matches!(subject, Subject::Admins | Subject::Time)
            || self.changes.iter().any(|change| change.depends_on(subject))
    }
}

/// Why the approvals of a proposal no longer count.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub enum Staleness {
    /// Something that the proposal depends on has changed since it was written. The value is the
    /// first such part of the state.
    Changed(Subject),
    /// The proposal was written for a state that is too many changes ago, or that this cluster
    /// never had.
    UnknownBasis,
}

impl fmt::Display for Staleness {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Staleness::Changed(subject) = self else {
            return write!(
                out,
                "it was written more than {MAX_LATER_CHANGES} changes ago, or for a state that this cluster never had"
            );
        };
        match subject {
            Subject::Admins => write!(out, "the administrators have changed"),
            Subject::Time => write!(out, "the agreed time was corrected"),
            Subject::Parameters => write!(out, "the parameters have changed"),
            Subject::Members => write!(out, "a replica was admitted, has joined or was removed"),
            Subject::Replica(id) => write!(out, "replica {id} was changed"),
            Subject::Client(name) => write!(out, "client {name} was changed"),
            Subject::Policy(prefix) => {
                write!(out, "the policy of {} has changed", quote::word(prefix))
            }
            Subject::Protection(prefix) => {
                write!(out, "the policy of {} was lifted or replaced", quote::word(prefix))
            }
            Subject::Key(key) => {
                write!(out, "the key {} was deleted or reassigned", quote::word(key))
            }
            Subject::Writers(_) => write!(out, "a client was allowed to write these keys"),
            Subject::Consent(party) => write!(out, "a consent policy that names {party} was set"),
        }?;
        write!(out, " since it was written")
    }
}
