//! The policies on prefixes, and the changes of them.

use super::planner::Planned;
use super::rights::with_right;
use super::{ArgumentError, Planner, RefusedError};
use quorate_core::hex::hex;
use quorate_core::name::Name;
use quorate_core::wire::Blob;
use quorate_message::{Change, ClientChange, CommandRefusal, describe};
use quorate_state::policy::require_settable;
use quorate_state::{
    ClientRecord, ClientRefusal, KeyRange, Policy, PolicyRefusal, Protection, Right,
};
use serde::Serialize;

/// A policy, for the command line, the console and the gateway.
#[derive(Clone, Serialize)]
pub struct ListedPolicy {
    /// None unless it is UTF-8.
    prefix: Option<String>,
    prefix_hex: String,
    policy: &'static str,
    /// Only a consent policy has these.
    needed: Option<u16>,
    parties: Vec<Name>,
    since_change: u64,
    /// The prefix and the policy, safe to print.
    #[serde(skip)]
    pub text: [String; 2],
}

impl ListedPolicy {
    pub fn new(Protection { prefix, policy, since }: &Protection) -> ListedPolicy {
        let (kind, needed) = match policy {
            Policy::WriteOnce => ("write-once", None),
            Policy::Owned => ("owned", None),
            Policy::Consent { needed, .. } => ("consent", Some(*needed)),
        };
        ListedPolicy {
            prefix: str::from_utf8(prefix).ok().map(str::to_owned),
            prefix_hex: hex(prefix),
            policy: kind,
            needed,
            parties: policy.parties().to_vec(),
            since_change: *since,
            text: [describe::quote(prefix), describe::policy(policy)],
        }
    }
}

/// The client that has the name of its party. An administrator of a trial cluster may have none.
pub fn own_client<'a>(party: &Name, clients: &'a [ClientRecord]) -> Option<&'a ClientRecord> {
    clients.iter().find(|client| {
        !client.is_revoked && client.is_party_client() && client.owner.party() == Some(party)
    })
}

impl Planner<'_> {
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
        let mut grants = Vec::new();
        for party in parties {
            if !self.overview.admins.names.contains(party) {
                return Err(CommandRefusal::from(PolicyRefusal::Parties).into());
            }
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
                if !policy.parties().iter().all(|party| self.overview.admins.names.contains(party))
                {
                    return Err(CommandRefusal::from(PolicyRefusal::Parties).into());
                }
            }
        }
        Ok(vec![Change::SetPolicy { prefix, from, to }])
    }
}
