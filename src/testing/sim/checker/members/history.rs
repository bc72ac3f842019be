//! Model of stale proposals (GV-8). It keeps whole changes, and compares them in pairs.

use quorate_core::types::Digest;
use quorate_message::{Basis, Change, ChangeProposal, ClientChange, Staleness, Subject};
use quorate_state::{KeyRange, Policy, Rights};

/// Something that may make proposals stale.
#[derive(Debug)]
pub(super) enum Event {
    Approved(Vec<Change>),
    Joined,
    TimeSetBack,
}

#[derive(Debug)]
pub(super) struct History {
    /// The hash chain that includes the current batch.
    pub(super) chain: Digest,
    /// The first basis, and that after each event.
    bases: Vec<Basis>,
    events: Vec<Event>,
}

impl History {
    pub(super) fn new(chain: Digest) -> History {
        History { chain, bases: vec![Basis { position: 0, chain }], events: Vec::new() }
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
    matches!(change, Change::Admit { .. } | Change::Remove(_) | Change::RemoveAdmin(_))
}

/// What an executed change has altered for a waiting proposal. Simulations protect one prefix, and move no replica.
fn conflict(done: &Change, waiting: &[Change]) -> Option<Subject> {
    if matches!(done, Change::SetAdmin(_) | Change::RemoveAdmin(_) | Change::SetNeeded(_)) {
        return Some(Subject::Admins);
    }
    if let Change::SetPolicy { prefix, from, to } = done {
        if waiting.iter().any(|change| matches!(change, Change::SetPolicy { .. })) {
            return Some(Subject::Policy(prefix.clone()));
        }
        if from.is_some() && waiting.iter().any(|change| lets_write(change, prefix)) {
            return Some(Subject::Protection(prefix.clone()));
        }
        let Some(Policy::Consent { parties, .. }) = to else { return None };
        let removed =
            parties.iter().find(|party| waiting.contains(&Change::RemoveAdmin((*party).clone())));
        return removed.cloned().map(Subject::Consent);
    }
    let same_subject = waiting.iter().find_map(|waiting| match (done, waiting) {
        _ if counts_members(done) && counts_members(waiting) => Some(Subject::Members),
        (Change::SetParameters { .. }, Change::SetParameters { .. }) => Some(Subject::Parameters),
        (Change::Client(one), Change::Client(other)) if one.name() == other.name() => {
            Some(Subject::Client(one.name().clone()))
        }
        _ => None,
    });
    let concerns_writer = |change: &Change| match change {
        Change::SetPolicy { prefix, from: Some(_), .. }
        | Change::SetPolicy { prefix, to: Some(Policy::Consent { .. }), .. } => {
            lets_write(done, prefix)
        }
        _ => false,
    };
    let granted = rights_in(done).filter(|_| waiting.iter().any(concerns_writer));
    same_subject.or(granted.cloned().map(Subject::Writers))
}

/// The rights that a change grants. Simulations add no party.
fn rights_in(change: &Change) -> Option<&Rights> {
    match change {
        Change::Client(
            ClientChange::Add { rights, .. } | ClientChange::SetRights { to: rights, .. },
        ) => Some(rights),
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
