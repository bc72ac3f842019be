//! The entries of governance in the replicated state.
//!
//! | name | value |
//! | --- | --- |
//! | `governance/admins` | the administrators |
//! | `governance/author/NAME` | the [`ProposerRecord`] of an administrator; it stays, so the name is not used again |
//! | `governance/proposal/NAME/SLOT` | one of a proposer's last proposals |
//! | `governance/changes` | the number of changes that needed enough administrators |
//! | `governance/change/SLOT` | one of the last of these |
//!
//! The module `staleness` describes two more entries.

use bincode::{Decode, Encode};
use quorate_core::Frozen;
use quorate_core::name::Name;
use quorate_core::types::{Span, Timestamp};
use quorate_core::wire::{self, Blob, Wire};
use quorate_message::proposal::KEPT_PROPOSALS;
use quorate_message::{
    Admins, ChangeRecord, CommandRefusal, ProposalId, ProposalStatus, SignedProposal,
};
use quorate_state::{Registry, State};

const ADMINS: Frozen<&str> = "governance/admins";

const CHANGES: Frozen<&str> = "governance/changes";

/// How many recent changes the state keeps, so that a replica that skips them in a state transfer
/// can still log them (GV-7).
const KEPT_CHANGES: Frozen<u64> = 64;

/// The rate limit of proposals: an administrator may submit one new proposal per interval of this
/// length, measured by the cluster's clock (GV-6).
const COST: Frozen<Span> = Span::seconds(1);

/// How many proposals an administrator may open in a burst, before the rate limit applies.
const BURST: Frozen<u64> = 100;

pub(super) fn decode<T: Wire>(value: &Blob) -> T {
    wire::decode(value, wire::MAX_BYTES).expect("only this module writes these entries")
}

/// A source of entries: either the registry that a command is changing, or a state between two
/// batches.
pub(super) trait Entries {
    fn entry(&self, name: &str) -> Option<Blob>;
}

impl Entries for Registry<'_> {
    fn entry(&self, name: &str) -> Option<Blob> {
        self.system(name.as_bytes())
    }
}

impl Entries for State {
    fn entry(&self, name: &str) -> Option<Blob> {
        self.system(name.as_bytes())
    }
}

pub(super) fn load<T: Wire>(entries: &impl Entries, name: &str) -> Option<T> {
    entries.entry(name).map(|value| decode(&value))
}

pub(super) fn store(registry: &mut Registry<'_>, name: &str, value: &impl Encode) {
    registry.set_system(name.as_bytes(), wire::encode(value).into());
}

/// Writes the first administrators.
pub(crate) fn begin(registry: &mut Registry<'_>, admins: &Admins) {
    set_admins(registry, admins);
    for name in &admins.names {
        ProposerRecord::NEW.store(registry, name);
    }
}

pub(super) fn admins(entries: &impl Entries) -> Admins {
    load(entries, ADMINS).unwrap_or_default()
}

pub(super) fn set_admins(registry: &mut Registry<'_>, admins: &Admins) {
    store(registry, ADMINS, admins);
    registry.set_parties(&admins.names);
}

/// Whether an administrator has or had this name.
pub(super) fn was_admin(registry: &Registry<'_>, name: &Name) -> bool {
    registry.system(author_entry(name).as_bytes()).is_some()
}

fn author_entry(name: &Name) -> String {
    format!("governance/author/{name}")
}

/// An administrator's next serial number for proposals, and the state of its rate limit.
#[derive(Encode, Decode)]
pub(super) struct ProposerRecord {
    pub(super) next_serial: u64,
    /// The agreed time at which this administrator's token bucket is full again. Each proposal
    /// moves it ahead by `COST`.
    paid_until: Timestamp,
}

impl ProposerRecord {
    pub(super) const NEW: ProposerRecord =
        ProposerRecord { next_serial: 1, paid_until: Timestamp(0) };

    pub(super) fn load(entries: &impl Entries, admin: &Name) -> ProposerRecord {
        load(entries, &author_entry(admin)).unwrap_or(ProposerRecord::NEW)
    }

    pub(super) fn store(&self, registry: &mut Registry<'_>, admin: &Name) {
        store(registry, &author_entry(admin), self);
    }

    /// Counts one proposal against the rate limit (GV-6).
    pub(super) fn pay(&mut self, time: Timestamp) -> Result<(), CommandRefusal> {
        let paid_until = Timestamp(self.paid_until.max(time).0.saturating_add(COST.0));
        match paid_until.distance(time).0.saturating_sub(COST.times(BURST).0) {
            0 => self.paid_until = paid_until,
            excess => return Err(CommandRefusal::RateLimited { retry_after: Span(excess) }),
        }
        Ok(())
    }
}

/// A proposal with its recorded votes, and its status after the last of them.
#[derive(Encode, Decode)]
pub(super) struct StoredProposal {
    pub(super) signed: SignedProposal,
    pub(super) status: ProposalStatus,
}

fn proposal_entry(id: &ProposalId) -> String {
    format!("governance/proposal/{}/{}", id.proposer, id.serial % KEPT_PROPOSALS)
}

impl StoredProposal {
    pub(super) fn load(entries: &impl Entries, id: &ProposalId) -> Option<StoredProposal> {
        let stored: StoredProposal = load(entries, &proposal_entry(id))?;
        (stored.signed.proposal.id == *id).then_some(stored)
    }

    pub(super) fn store(&self, registry: &mut Registry<'_>) {
        store(registry, &proposal_entry(&self.signed.proposal.id), self);
    }
}

/// Called when the cluster's clock is set back by `step` (TM-6). Moves the timestamps in the
/// administrators' token buckets back by the same step, so that no wait gets longer.
pub(crate) fn set_time_back(registry: &mut Registry<'_>, step: Span) {
    registry.update_system(b"governance/author/", |value| {
        let author: ProposerRecord = decode(value);
        wire::encode(&ProposerRecord { paid_until: author.paid_until.minus(step), ..author }).into()
    });
}

fn change_entry(index: u64) -> String {
    format!("governance/change/{}", index % KEPT_CHANGES)
}

/// Adds a change to the ring buffer of recent changes, overwriting the oldest one if it is full.
pub(super) fn keep_change(registry: &mut Registry<'_>, record: &ChangeRecord) {
    let kept: u64 = load(registry, CHANGES).unwrap_or(0);
    store(registry, &change_entry(kept), record);
    store(registry, CHANGES, &(kept + 1));
}

/// Returns the changes with a number above `number`, in order. The state keeps only the most recent
/// changes, so older ones are missing.
pub fn changes_after(state: &State, number: u64) -> Vec<ChangeRecord> {
    let mut kept: Vec<ChangeRecord> = (0..KEPT_CHANGES)
        .filter_map(|slot| state.system(change_entry(slot).as_bytes()))
        .map(|value| decode(&value))
        .collect();
    kept.retain(|record| record.applied.number > number);
    kept.sort_by_key(|record| record.applied.number);
    kept
}
