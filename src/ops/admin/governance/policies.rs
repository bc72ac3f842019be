//! The policies on prefixes, and the changes of them.

use super::planner::Planned;
use super::rights::with_right;
use super::{ArgumentError, GovernanceError, Planner, RefusedError};
use quorate_core::hex::hex;
use quorate_core::name::Name;
use quorate_core::quote;
use quorate_core::wire::{self, Blob, List};
use quorate_message::{Change, ClientChange, CommandRefusal, describe};
use quorate_state::policy::{MAX_AMENDMENTS, require_settable};
use quorate_state::{
    Amendment, ClientRecord, ClientRefusal, KeyRange, Policy, PolicyRefusal, Protection, Right,
};
use serde::Serialize;
use std::collections::BTreeSet;

/// Leaves room in a command for the administrators and their votes.
const MAX_AMENDMENTS_BYTES: usize = 32 << 10;

/// A policy, for the command line, the console and the gateway.
#[derive(Clone, Serialize)]
pub struct ListedPolicy {
    /// None unless it is UTF-8.
    prefix: Option<String>,
    prefix_hex: String,
    policy: &'static str,
    /// Only a consent policy has a number of needed consents.
    needed: Option<u16>,
    parties: Vec<Name>,
    since_change: u64,
    /// The prefix and the policy, safe to print.
    #[serde(skip)]
    pub text: [String; 2],
}

impl ListedPolicy {
    #[deny(clippy::wildcard_enum_match_arm)]
    pub fn new(Protection { prefix, policy, since }: &Protection) -> ListedPolicy {
        let (kind, needed) = match policy {
            Policy::WriteOnce => ("write-once", None),
            Policy::Owned => ("owned", None),
            Policy::Consent { needed, .. } => ("consent", Some(*needed)),
            Policy::Program { .. } => ("program", None),
            _ => quorate_core::unknown_variant(),
        };
        ListedPolicy {
            prefix: str::from_utf8(prefix).ok().map(str::to_owned),
            prefix_hex: hex(prefix),
            policy: kind,
            needed,
            parties: policy.parties().to_vec(),
            since_change: *since,
            text: [quote::word(prefix), describe::policy(policy)],
        }
    }
}

/// The client that has the name of its party. An administrator of a trial cluster may have none.
pub fn own_client<'a>(party: &Name, clients: &'a [ClientRecord]) -> Option<&'a ClientRecord> {
    clients.iter().find(|client| {
        !client.is_revoked && client.is_party_client() && client.owner.party() == Some(party)
    })
}

/// Refuses keys that the cluster would not amend, before a proposal gathers approvals in vain.
pub fn require_amendable(current: &[Protection], keys: &[Blob]) -> Result<(), GovernanceError> {
    if keys.len() > MAX_AMENDMENTS || BTreeSet::from_iter(keys).len() < keys.len() {
        return Err(CommandRefusal::from(PolicyRefusal::Amendments).into());
    }
    let is_amendable = |key: &Blob| {
        let protection = current.iter().find(|protection| key.starts_with(&protection.prefix));
        protection.is_some_and(|protection| protection.policy.allows_amendments())
    };
    match keys.iter().find(|key| !is_amendable(key)) {
        Some(key) => Err(CommandRefusal::from(PolicyRefusal::NotAmendable(key.clone())).into()),
        None => Ok(()),
    }
}

impl Planner<'_> {
    /// Deletes or reassigns protected keys.
    pub fn amend_keys(&self, amendments: List<Amendment>) -> Planned {
        if wire::size(&amendments) > MAX_AMENDMENTS_BYTES {
            return Err(ArgumentError::AmendmentsTooLarge(MAX_AMENDMENTS_BYTES).into());
        }
        let change = Change::AmendKeys(amendments);
        self.require_parties(change.new_holders())?;
        Ok(vec![change])
    }

    /// Sets a policy, and lets the own client of each of these parties read and write its keys.
    ///
    /// Both take effect together. With the rights first, a party could put a key alone before the
    /// policy protects it. Other clients of a party get nothing, because with these rights they
    /// could consent in its name.
    pub fn set_policy_for(
        &self,
        current: &[Protection],
        prefix: Blob,
        policy: Policy,
        parties: &[Name],
        clients: &[ClientRecord],
    ) -> Planned {
        let right = Right { keys: KeyRange::prefix(&prefix), read: true, write: true };
        self.require_parties(parties)?;
        let mut grants = Vec::new();
        for party in parties {
            if let Some(record) = own_client(party, clients) {
                let from = record.rights.clone();
                let to = with_right(&from, right.clone());
                if !to.are_valid() {
                    return Err(CommandRefusal::from(ClientRefusal::Rights).into());
                }
                if to != from {
                    let name = party.clone();
                    grants.push(Change::Client(ClientChange::SetRights { name, from, to }));
                }
            }
        }
        let is_set = current.iter().any(|set| set.prefix == prefix && set.policy == policy);
        if is_set && !grants.is_empty() {
            return Ok(grants);
        }
        Ok([self.change_policy(current, prefix, Some(policy))?, grants].concat())
    }

    /// Sets or lifts the policy of a prefix. Refuses what the cluster would, before it gathers
    /// approvals in vain.
    pub fn change_policy(
        &self,
        current: &[Protection],
        prefix: Blob,
        to: Option<Policy>,
    ) -> Planned {
        let from = current
            .iter()
            .find(|protection| protection.prefix == prefix)
            .map(|protection| protection.policy.clone());
        match &to {
            None if from.is_none() => return Err(RefusedError::NoPolicy(prefix).into()),
            _ if from == to => return Err(ArgumentError::SamePolicy.into()),
            None => {}
            Some(policy) => {
                require_settable(&prefix, policy, current.iter().cloned())
                    .map_err(CommandRefusal::from)?;
                self.require_parties(policy.parties())?;
            }
        }
        Ok(vec![Change::SetPolicy { prefix, from, to }])
    }

    fn require_parties<'a>(
        &self,
        names: impl IntoIterator<Item = &'a Name>,
    ) -> Result<(), ArgumentError> {
        let unknown = names.into_iter().find(|name| !self.overview.admins.names.contains(name));
        unknown.map_or(Ok(()), |name| Err(ArgumentError::UnknownParty(name.clone())))
    }
}
