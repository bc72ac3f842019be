//! The state for which a proposal was written, and the parts of that state on which it depends (GV-8).

use super::describe::quote;
use super::proposal::{Change, ChangeProposal};
use bincode::{Decode, Encode};
use quorate_core::crypto::ClusterId;
use quorate_core::name::Name;
use quorate_core::types::{Digest, ReplicaId};
use quorate_core::wire::Blob;
use std::fmt;

/// How many changes may follow the basis of a proposal. The state remembers no older basis.
pub const MAX_LATER_CHANGES: u64 = 256;

/// A point in the history of a cluster's changes. A proposal names the one at which it was written.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Basis {
    /// Counts the changes that can make a proposal stale.
    pub position: u64,
    /// The hash chain of all batches up to the last of these changes. A position alone could be named
    /// in advance, to collect approvals for a state that nobody has seen yet.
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
    /// Which replicas are members or admitted. That decides the quorum, and the share of each party.
    Members,
    /// The replica with this number, and its address.
    Replica(ReplicaId),
    /// The client with this name, or its absence.
    Client(Name),
    /// The policies of all keys with this prefix, or their absence.
    Policy(Blob),
}

impl Subject {
    /// Whether a change of one subject affects the other.
    pub fn overlaps(&self, other: &Subject) -> bool {
        match (self, other) {
            (Subject::Policy(one), Subject::Policy(other)) => {
                one.starts_with(other) || other.starts_with(one)
            }
            _ => self == other,
        }
    }
}

impl Change {
    /// What an approver of this change has judged, and what its execution changes.
    pub fn subjects(&self) -> Vec<Subject> {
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
            // The party would keep a replica that it got later, and a later policy could be left with
            // too few parties.
            Change::RemoveAdmin(_) => {
                vec![Subject::Admins, Subject::Members, Subject::Policy(Blob::default())]
            }
            Change::Client(change) => vec![Subject::Client(change.name().clone())],
            Change::SetPolicy { prefix, .. } => vec![Subject::Policy(prefix.clone())],
        }
    }
}

impl ChangeProposal {
    /// The subjects whose change makes this proposal stale.
    pub fn dependencies(&self) -> Vec<Subject> {
        let mut subjects = vec![Subject::Admins, Subject::Time];
        subjects.extend(self.changes.iter().flat_map(Change::subjects));
        subjects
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
        }?;
        write!(out, " since it was written")
    }
}
