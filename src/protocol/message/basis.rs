//! The state for which a proposal was written, and the parts of that state on which it depends
//! (GV-8).

use super::describe::quote;
use super::proposal::{Change, ChangeProposal, ClientChange};
use bincode::{Decode, Encode};
use quorate_core::crypto::ClusterId;
use quorate_core::name::Name;
use quorate_core::types::{Digest, ReplicaId};
use quorate_core::wire::Blob;
use quorate_state::{KeyRange, Policy, Rights};
use std::fmt;

/// How many changes may follow the basis of a proposal. The state remembers no older basis.
pub const MAX_LATER_CHANGES: u64 = 256;

/// A point in the history of a cluster's changes. A proposal names the one at which it was written.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Basis {
    /// Counts the changes that can make a proposal stale.
    pub position: u64,
    /// The hash chain of all batches up to the last of these changes. A position alone could be
    /// named in advance, to collect approvals for a state that nobody has seen yet.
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
    /// The agreed time, by which proposals expire. Only a correction changes it (TM-6).
    Time,
    Parameters,
    /// Which replicas are members or admitted. That decides the quorum, and the share of each
    /// party.
    Members,
    /// The replica with this number, and its address.
    Replica(ReplicaId),
    /// The client with this name, or its absence.
    Client(Name),
    /// The policies of all keys with this prefix, or their absence.
    Policy(Blob),
    /// The protection that the policy of this prefix gave. It ends when the policy is lifted or
    /// replaced.
    Protection(Blob),
    /// The need for this party's consent. It begins with each policy that names the party.
    Consent(Name),
    /// Who may write the keys that these rights cover. It changes when they are granted.
    Writers(Rights),
    /// Who holds this protected key, as far as administrators decide that.
    Key(Blob),
}

impl Change {
    /// What the execution of this change alters.
    pub fn subjects(&self) -> Vec<Subject> {
        let mut subjects = self.named_subjects();
        subjects.extend(self.granted_rights().cloned().map(Subject::Writers));
        subjects
    }

    /// The subjects that the change names itself.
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
            // The party would keep a replica that it got later.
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

    /// Whether an approver of this change has relied on a subject.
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
            // The policy may be all that made it safe to let this client write.
            Subject::Protection(prefix) => {
                self.granted_rights().is_some_and(|rights| may_write_under(rights, prefix))
            }
            // The approvers have judged the policy for fewer writers. Its end would expose the keys
            // to a new one. A consent policy would shut that writer out, and only the named parties
            // could lift it.
            Subject::Writers(rights) => {
                let Change::SetPolicy { prefix, from, to } = self else { return false };
                let concerns_writers = from.is_some() || matches!(to, Some(Policy::Consent { .. }));
                concerns_writers && may_write_under(rights, prefix)
            }
            // The policy could be left with too few parties. No other policy counts: the party
            // could have it executed to escape its removal.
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
    /// Whether a change of this subject makes the proposal stale.
    pub fn depends_on(&self, subject: &Subject) -> bool {
        matches!(subject, Subject::Admins | Subject::Time)
            || self.changes.iter().any(|change| change.depends_on(subject))
    }
}

/// Why the approvals of a proposal no longer count.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub enum Staleness {
    /// This is the first of its dependencies that has changed after its basis.
    Changed(Subject),
    /// Its basis is too old, or was never that of this cluster.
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
            Subject::Policy(prefix) => write!(out, "the policy of {} has changed", quote(prefix)),
            Subject::Protection(prefix) => {
                write!(out, "the policy of {} was lifted or replaced", quote(prefix))
            }
            Subject::Key(key) => write!(out, "the key {} was deleted or reassigned", quote(key)),
            Subject::Writers(_) => write!(out, "a client was allowed to write these keys"),
            Subject::Consent(party) => write!(out, "a consent policy that names {party} was set"),
        }?;
        write!(out, " since it was written")
    }
}
