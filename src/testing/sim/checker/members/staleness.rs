//! Model of stale proposals (GV-8). It keeps whole changes, and compares them in pairs.

use quorate_core::name::Name;
use quorate_core::types::{Digest, ReplicaId};
use quorate_core::wire::Blob;
use quorate_message::{Basis, Change, ChangeProposal, ClientChange, Staleness, Subject};
use quorate_state::{KeyRange, Policy, Rights};

/// Something that may make proposals stale.
#[derive(Clone, Debug)]
pub(super) enum Event {
    Approved(Vec<Change>),
    Joined,
    TimeSetBack,
}

#[derive(Clone, Debug)]
pub(super) struct ChangeLog {
    /// The hash chain that includes the current batch.
    pub(super) chain: Digest,
    /// The first basis, and that after each event.
    bases: Vec<Basis>,
    events: Vec<Event>,
}

impl ChangeLog {
    pub(super) fn new(chain: Digest) -> ChangeLog {
        ChangeLog { chain, bases: vec![Basis { position: 0, chain }], events: Vec::new() }
    }

    pub(super) fn push(&mut self, event: Event) {
        self.events.push(event);
        self.bases.push(Basis { position: self.events.len() as u64, chain: self.chain });
    }

    pub(super) fn latest(&self) -> Basis {
        self.bases[self.events.len()]
    }

    pub(super) fn staleness(&self, proposal: &ChangeProposal) -> Option<Staleness> {
        let seen = self.bases.iter().position(|basis| *basis == proposal.basis);
        let Some(seen) = seen.filter(|seen| self.events.len() - seen <= 256) else {
            return Some(Staleness::UnknownBasis);
        };
        let waiting = &proposal.changes;
        let conflict_with = |event: &Event| match event {
            Event::Approved(changes) => changes.iter().find_map(|done| conflict(done, waiting)),
            Event::Joined => waiting.iter().any(counts_members).then_some(Subject::Members),
            Event::TimeSetBack => Some(Subject::Time),
        };
        self.events[seen..].iter().find_map(conflict_with).map(Staleness::Changed)
    }
}

fn counts_members(change: &Change) -> bool {
    matches!(
        change,
        Change::Admit { .. } | Change::AddParty { .. } | Change::Remove(_) | Change::RemoveAdmin(_)
    )
}

/// The replicas that a change admits, replaces, removes or moves.
fn replicas_in(change: &Change) -> Vec<ReplicaId> {
    let named = match change {
        Change::Admit { replica, replaces, .. } => [Some(replica), replaces.as_ref()],
        Change::AddParty { replaces, .. } => [None, replaces.as_ref()],
        Change::Remove(replica) | Change::Move(replica, _) => [Some(replica), None],
        _ => [None, None],
    };
    named.into_iter().flatten().map(|replica| replica.id).collect()
}

/// What an executed change has altered for a waiting proposal.
fn conflict(done: &Change, waiting: &[Change]) -> Option<Subject> {
    match done {
        Change::AddParty { .. }
        | Change::SetAdmin(_)
        | Change::RemoveAdmin(_)
        | Change::SetNeeded(_) => Some(Subject::Admins),
        Change::Admit { .. } | Change::Remove(_) if waiting.iter().any(counts_members) => {
            Some(Subject::Members)
        }
        Change::Admit { .. } | Change::Remove(_) | Change::Move(..) => {
            let is_named = |id: &_| waiting.iter().any(|change| replicas_in(change).contains(id));
            replicas_in(done).into_iter().find(is_named).map(Subject::Replica)
        }
        Change::SetParameters { .. } => {
            let sets_parameters = |change: &_| matches!(change, &Change::SetParameters { .. });
            waiting.iter().any(sets_parameters).then_some(Subject::Parameters)
        }
        Change::Client(client) => conflict_of_client(done, client.name(), waiting),
        Change::SetPolicy { prefix, from, to } => {
            conflict_of_policy(prefix, from.is_some(), to.as_ref(), waiting)
        }
        Change::AmendKeys(_) => {
            let is_waiting =
                |key: &&Blob| waiting.iter().flat_map(keys_in).any(|other| other == *key);
            keys_in(done).into_iter().find(is_waiting).cloned().map(Subject::Key)
        }
    }
}

/// The keys that a change deletes or reassigns.
fn keys_in(change: &Change) -> Vec<&Blob> {
    let Change::AmendKeys(amendments) = change else { return Vec::new() };
    amendments.iter().map(|amendment| &amendment.key).collect()
}

fn conflict_of_client(done: &Change, name: &Name, waiting: &[Change]) -> Option<Subject> {
    if waiting.iter().any(|change| matches!(change, Change::Client(other) if other.name() == name))
    {
        return Some(Subject::Client(name.clone()));
    }
    let concerns_writer = |change: &Change| match change {
        Change::SetPolicy { prefix, from: Some(_), .. }
        | Change::SetPolicy { prefix, to: Some(Policy::Consent { .. }), .. } => {
            lets_write(done, prefix)
        }
        _ => false,
    };
    let granted = rights_in(done).filter(|_| waiting.iter().any(concerns_writer));
    granted.cloned().map(Subject::Writers)
}

fn conflict_of_policy(
    prefix: &Blob,
    had_policy: bool,
    policy: Option<&Policy>,
    waiting: &[Change],
) -> Option<Subject> {
    let overlaps = |change: &Change| match change {
        Change::SetPolicy { prefix: other, .. } => {
            prefix.starts_with(other) || other.starts_with(prefix)
        }
        _ => keys_in(change).iter().any(|key| key.starts_with(prefix)),
    };
    if waiting.iter().any(overlaps) {
        return Some(Subject::Policy(prefix.clone()));
    }
    if had_policy && waiting.iter().any(|change| lets_write(change, prefix)) {
        return Some(Subject::Protection(prefix.clone()));
    }
    let is_removed = |party: &&Name| waiting.contains(&Change::RemoveAdmin((*party).clone()));
    policy?.parties().iter().find(is_removed).cloned().map(Subject::Consent)
}

/// The rights that a change grants.
fn rights_in(change: &Change) -> Option<&Rights> {
    match change {
        Change::Client(
            ClientChange::Add { rights, .. } | ClientChange::SetRights { to: rights, .. },
        ) => Some(rights),
        Change::AddParty { party, .. } => Some(&party.rights),
        _ => None,
    }
}

/// Whether a change lets a client write a key with this prefix.
fn lets_write(change: &Change, prefix: &[u8]) -> bool {
    let Some(rights) = rights_in(change) else { return false };
    let reaches_prefix = |keys: &KeyRange| keys.contains(prefix) || keys.from.starts_with(prefix);
    rights
        .keys
        .iter()
        .any(|right| right.write && !right.keys.is_empty() && reaches_prefix(&right.keys))
}
