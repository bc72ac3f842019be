//! Says who has which power in a cluster: for its founders, for the approvers of a proposal, and in
//! the console.

use super::{QueryError, queries, warnings};
use comfy_table::{Table, presets::NOTHING};
use quorate_client::Client;
use quorate_config::ClusterFile;
use quorate_core::name::Name;
use quorate_core::quote;
use quorate_core::size::Size;
use quorate_core::types::{Committee, ReplicaId};
use quorate_core::wire::Blob;
use quorate_message::{Change, ChangeProposal, ClientChange, Parameters, ReplicaRef, describe};
use quorate_state::{ClientRecord, KeyRange, Owner, Protection, Rights};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// Maximum clients that the text names in one line. A proposal's own clients also have a warning
/// each.
const MAX_NAMED: usize = 12;

/// What gives parties power.
#[derive(Clone, Debug)]
pub struct Powers {
    parties: Vec<Name>,
    /// The owner of each member.
    members: BTreeMap<ReplicaId, Owner>,
    admitted: BTreeMap<ReplicaId, Admission>,
    /// The clients that were not revoked, by name.
    clients: BTreeMap<Blob, (Owner, Rights)>,
    policies: BTreeMap<Blob, Protection>,
    parameters: Parameters,
}

/// A replica that may join. Its owner decides when, and whether at all.
#[derive(Clone, Debug)]
struct Admission {
    owner: Owner,
    /// The member that leaves when it joins.
    replaces: Option<ReplicaId>,
}

#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Consequences {
    /// The replicas once all admitted ones have joined.
    replicas: Vec<OwnedReplicas>,
    tolerated_faults: usize,
    /// The clients that may write keys without their party's prefix, `NAME/`.
    outside_writers: Vec<OutsideWriter>,
    party_quota_bytes: u64,
    #[serde(skip)]
    has_admissions: bool,
    #[serde(skip)]
    store_bytes: u64,
    #[serde(skip)]
    pub warnings: Vec<String>,
}

#[derive(Clone, PartialEq, Debug, Serialize)]
struct OwnedReplicas {
    owner: String,
    count: usize,
    /// Whether the owner is a party that has left.
    #[serde(skip)]
    is_removed: bool,
}

#[derive(Clone, PartialEq, Debug, Serialize)]
struct OutsideWriter {
    client: String,
    owner: String,
    has_quota: bool,
}

impl Powers {
    /// The powers with which a cluster starts. `clients` include restored ones.
    pub fn at_start(
        file: &ClusterFile,
        clients: &[ClientRecord],
        policies: Vec<Protection>,
    ) -> Powers {
        let owners = file.replicas.iter().map(|replica| file.admins.owner_of(&replica.name));
        Powers {
            parties: file.admins.names.to_vec(),
            members: (0..).map(ReplicaId).zip(owners).collect(),
            admitted: BTreeMap::new(),
            clients: by_name(clients.iter().cloned()),
            policies: policies
                .into_iter()
                .map(|protection| (protection.prefix.clone(), protection))
                .collect(),
            parameters: file.parameters,
        }
    }

    /// Queries the current powers.
    pub async fn fetch(client: &Client) -> Result<Powers, QueryError> {
        let overview = queries::overview(client).await?;
        let policies = queries::policies(client).await?;
        let members = overview.next.into_iter().map(|next| (next.member.id, next.owner));
        let admitted = overview.learners.into_iter().map(|learner| {
            (learner.id, Admission { owner: learner.owner, replaces: learner.replaces })
        });
        Ok(Powers {
            parties: overview.admins.names.0,
            members: members.collect(),
            admitted: admitted.collect(),
            clients: by_name(client.clients().await?.into_iter().map(|(_, record)| record)),
            policies: policies
                .into_iter()
                .map(|protection| (protection.prefix.clone(), protection))
                .collect(),
            parameters: overview.next_parameters,
        })
    }

    /// The powers if a proposal is executed now.
    pub fn after(&self, proposal: &ChangeProposal) -> Powers {
        let mut powers = self.clone();
        for change in &proposal.changes {
            powers.apply(change, &proposal.id.proposer);
        }
        // The removal of a party cancels its admissions, also those of the same proposal.
        let is_current = |party: &Name| powers.parties.contains(party);
        powers.admitted.retain(|_, admission| admission.owner.party().is_none_or(is_current));
        powers
    }

    fn apply(&mut self, change: &Change, proposer: &Name) {
        let mut admit = |id, owner: &Name, replaces: &Option<ReplicaRef>| {
            let replaces = replaces.as_ref().map(|old| old.id);
            self.admitted.insert(id, Admission { owner: Owner::Party(owner.clone()), replaces });
        };
        match change {
            Change::Admit { replica, replaces, .. } => admit(replica.id, proposer, replaces),
            Change::AddParty { party, replica, replaces } => {
                admit(*replica, &party.name, replaces);
                let client = (Owner::Party(party.name.clone()), party.rights.clone());
                self.clients.insert(party.name.to_blob(), client);
                self.parties.push(party.name.clone());
            }
            Change::Remove(replica) => {
                self.members.remove(&replica.id);
                self.admitted.remove(&replica.id);
            }
            Change::SetAdmin(request) if self.parties.contains(&request.name) => {}
            Change::SetAdmin(request) => self.parties.push(request.name.clone()),
            Change::RemoveAdmin(name) => {
                self.parties.retain(|party| party != name);
                self.clients.retain(|_, (owner, _)| owner.party() != Some(name));
            }
            Change::Client(ClientChange::Add { request, rights }) => {
                self.clients
                    .insert(request.name.to_blob(), (request.owner.clone(), rights.clone()));
            }
            Change::Client(ClientChange::SetRights { name, to, .. }) => {
                self.clients.entry(name.to_blob()).and_modify(|(_, rights)| *rights = to.clone());
            }
            Change::Client(ClientChange::Revoke { name, .. }) => {
                _ = self.clients.remove(&name.to_blob())
            }
            Change::SetPolicy { prefix, to: Some(policy), .. } => {
                let new = Protection { prefix: prefix.clone(), policy: policy.clone(), since: 0 };
                self.policies.insert(prefix.clone(), new);
            }
            Change::SetPolicy { prefix, to: None, .. } => _ = self.policies.remove(prefix),
            Change::SetParameters { to, .. } => self.parameters = *to,
            Change::Move(..)
            | Change::SetNeeded(_)
            | Change::AmendKeys(_)
            | Change::Client(ClientChange::Rotate { .. }) => {}
        }
    }

    /// Points out each member that a proposal takes from another party than the proposer, unless that
    /// party leaves.
    pub(super) fn describe_displaced_replicas(&self, proposal: &ChangeProposal) -> Vec<String> {
        let staying = self.after(proposal).parties;
        let describe = |change: &Change| {
            let (Change::Admit { replaces: Some(old), .. }
            | Change::AddParty { replaces: Some(old), .. }
            | Change::Remove(old)) = change
            else {
                return None;
            };
            let party = self.members.get(&old.id)?.party()?;
            let is_displaced = *party != proposal.id.proposer && staying.contains(party);
            is_displaced.then(|| format!("{party} stays a party, but LOSES its replica {}", old.id))
        };
        proposal.changes.iter().filter_map(describe).collect()
    }

    pub fn policies(&self) -> impl Iterator<Item = &Protection> {
        self.policies.values()
    }

    /// The owner of a client that was not revoked.
    pub(super) fn owner_of(&self, client: &Name) -> Option<&Owner> {
        self.clients.get(&client.to_blob()).map(|(owner, _)| owner)
    }

    pub fn consequences(&self) -> Consequences {
        let counts = self.count_replicas(|_| true);
        let tolerated_faults = tolerated_faults(counts.values().sum());
        let outside =
            self.clients.iter().filter(|(_, (owner, rights))| writes_outside(owner, rights)).map(
                |(name, (owner, rights))| OutsideWriter {
                    client: name.escape_ascii().to_string(),
                    owner: owner.to_string(),
                    has_quota: rights.use_party_quota(),
                },
            );
        let mut warnings = self.describe_dominance();
        warnings.extend(self.describe_large_quotas(tolerated_faults));
        warnings.extend(self.describe_frozen_prefixes());
        warnings.extend(self.describe_policies_of_removed_parties());
        for Protection { prefix, policy, .. } in self.policies() {
            warnings.extend(warnings::of_single_party(prefix, policy, &self.parties));
        }
        let owned = |(owner, count): (Owner, usize)| OwnedReplicas {
            owner: owner.to_string(),
            count,
            is_removed: owner.party().is_some_and(|party| !self.parties.contains(party)),
        };
        Consequences {
            replicas: counts.into_iter().map(owned).collect(),
            tolerated_faults,
            outside_writers: outside.collect(),
            party_quota_bytes: self.parameters.party_quota(),
            has_admissions: !self.admitted.is_empty(),
            store_bytes: self.parameters.data_bytes,
            warnings,
        }
    }

    /// The members of each owner after some of the learners have joined.
    fn count_replicas(&self, joins: impl Fn(&Admission) -> bool) -> BTreeMap<Owner, usize> {
        let mut members = self.members.clone();
        for (id, admission) in self.admitted.iter().filter(|(_, admission)| joins(admission)) {
            if let Some(replaced) = admission.replaces {
                members.remove(&replaced);
            }
            members.insert(*id, admission.owner.clone());
        }
        let parties = self.parties.iter().cloned().map(Owner::Party);
        let mut counts = BTreeMap::from_iter(parties.map(|owner| (owner, 0)));
        for owner in members.into_values() {
            *counts.entry(owner).or_default() += 1;
        }
        counts
    }

    fn describe_dominance(&self) -> Vec<String> {
        // A cluster with one administrator makes no promise to others, so it needs no warning.
        if self.parties.len() <= 1 {
            return Vec::new();
        }
        // A removed party keeps its members until their successors have joined.
        let mut owners = BTreeSet::from_iter(self.members.values());
        owners.extend(self.admitted.values().map(|admission| &admission.owner));
        owners.into_iter().filter_map(|owner| self.describe_largest_share(owner)).collect()
    }

    /// A party has the most power when its own learners have joined, and no others.
    fn describe_largest_share(&self, owner: &Owner) -> Option<String> {
        let party = owner.party()?;
        let counts = self.count_replicas(|admission| admission.owner == *owner);
        let count = *counts.get(owner)?;
        let size = counts.values().sum();
        let tolerated = tolerated_faults(size);
        if count <= tolerated {
            return None;
        }
        let others_may_join = self.admitted.values().any(|admission| admission.owner != *owner);
        let condition =
            if others_may_join { " until the admitted replicas of other parties join" } else { "" };
        Some(format!(
            "{party} has {count} of the {size} replicas{condition}, but only {tolerated} may be faulty: \
             the others must trust it"
        ))
    }

    /// A quota reserves nothing. So the store must hold those of the faulty parties, and one more.
    fn describe_large_quotas(&self, tolerated: usize) -> Option<String> {
        let faulty = tolerated.min(self.parties.len().saturating_sub(1)) as u64;
        let percent = self.parameters.party_percent;
        let safe_percent = 100 / (faulty + 1);
        if percent <= safe_percent {
            return None;
        }
        let taken = percent.saturating_mul(faulty).min(100);
        let who = if faulty == 1 { "one party".into() } else { format!("{faulty} parties") };
        Some(format!(
            "{who} can fill {taken}% of the store, and so stop the writes of others before they reach their \
             quota: set party_percent to at most {safe_percent}"
        ))
    }

    /// A policy keeps the name of a party that leaves, and does not admit the party's successor.
    fn describe_policies_of_removed_parties(&self) -> impl Iterator<Item = String> {
        let mut prefixes: BTreeMap<&Name, Vec<String>> = BTreeMap::new();
        for Protection { prefix, policy, .. } in self.policies() {
            for party in policy.parties().iter().filter(|party| !self.parties.contains(party)) {
                prefixes.entry(party).or_default().push(quote::brief_word(prefix));
            }
        }
        prefixes.into_iter().map(|(party, prefixes)| {
            format!(
                "{party} can no longer consent, but is still named in the policies of {}. No other party \
                 takes its place by itself: propose each of these policies again, with 'quorate policy set'",
                prefixes.join(", ")
            )
        })
    }

    fn describe_frozen_prefixes(&self) -> impl Iterator<Item = String> {
        let frozen =
            self.policies().filter(|protection| !protection.policy.is_met_by(&self.parties));
        frozen.map(|Protection { prefix, policy, .. }| {
            format!(
                "too few parties are left for the {}, so neither the keys under {} nor that policy can ever change",
                describe::policy(policy),
                quote::brief_word(prefix)
            )
        })
    }
}

fn tolerated_faults(replicas: usize) -> usize {
    u16::try_from(replicas).ok().and_then(Committee::new).map_or(0, Committee::faults)
}

fn by_name(clients: impl Iterator<Item = ClientRecord>) -> BTreeMap<Blob, (Owner, Rights)> {
    let valid = clients.filter(|client| !client.is_revoked);
    valid.map(|client| (client.name, (client.owner, client.rights))).collect()
}

/// Whether a client may write keys without its party's prefix.
pub(super) fn writes_outside(owner: &Owner, rights: &Rights) -> bool {
    let own = owner.party().map(|party| KeyRange::prefix(format!("{party}/").as_bytes()));
    let mut written = rights.keys.iter().filter(|right| right.write && !right.keys.is_empty());
    written.any(|right| !own.as_ref().is_some_and(|own| own.covers(&right.keys)))
}

impl Consequences {
    /// The columns of [`Consequences::rows`].
    pub const COLUMNS: [&str; 3] = ["Party", "Replicas", "Clients that write outside its prefix"];

    /// One row for each owner of a replica, or of a client that may write outside its party's
    /// prefix.
    pub fn rows(&self) -> Vec<[String; 3]> {
        let mut counts =
            BTreeMap::from_iter(self.outside_writers.iter().map(|writer| (&writer.owner, 0)));
        counts.extend(self.replicas.iter().map(|owned| (&owned.owner, owned.count)));
        let row = |(owner, count): (&String, usize)| {
            let clients = self.outside_writers.iter().filter(|writer| writer.owner == *owner);
            [owner.clone(), count.to_string(), name_clients(clients.collect())]
        };
        counts.into_iter().map(row).collect()
    }

    /// The facts that hold for all parties, one sentence each.
    pub fn notes(&self) -> Vec<String> {
        let replicas: usize = self.replicas.iter().map(|owned| owned.count).sum();
        let condition =
            if self.has_admissions { ", once all admitted replicas have joined" } else { "" };
        let mut notes = vec![
            format!(
                "{} of the {replicas} replicas may be faulty{condition}.",
                self.tolerated_faults
            ),
            format!(
                "A party's quota is {} of the store's {}.",
                Size(self.party_quota_bytes),
                Size(self.store_bytes)
            ),
        ];
        for OwnedReplicas { owner, .. } in self.replicas.iter().filter(|owned| owned.is_removed) {
            notes.push(format!("{owner} is no longer a party, but its replicas still vote."));
        }
        notes
    }
}

fn name_clients(mut clients: Vec<&OutsideWriter>) -> String {
    // Those without a quota come first, so that others cannot push them out of the list.
    clients.sort_by_key(|writer| writer.has_quota);
    let name = |writer: &&OutsideWriter| {
        let remark = if writer.has_quota { "" } else { " (no quota: can fill the store)" };
        format!("{}{remark}", writer.client)
    };
    let names = Vec::from_iter(clients.iter().map(name));
    match names.split_at_checked(MAX_NAMED) {
        _ if names.is_empty() => "-".into(),
        Some((first, rest)) if !rest.is_empty() => {
            format!("{}, and {} more: see 'quorate client list'", first.join(", "), rest.len())
        }
        _ => names.join(", "),
    }
}

impl fmt::Display for Consequences {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut table = Table::new();
        table.load_style(NOTHING).set_header(Consequences::COLUMNS.map(str::to_uppercase));
        table.add_rows(self.rows());
        // The table has a margin of its own.
        table.trim_fmt().lines().try_for_each(|row| writeln!(out, " {row}"))?;
        self.notes().iter().try_for_each(|note| writeln!(out, "  {note}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::types::{Digest, Timestamp};
    use quorate_message::{Admins, Basis, ProposalId};

    fn name(text: &str) -> Name {
        text.parse().expect("a name")
    }

    /// Each entry is the owner of one replica.
    fn powers(members: &[&str], admitted: &[&str]) -> Powers {
        let parties = BTreeSet::from_iter(members.iter().chain(admitted).copied());
        let owner = |party: &&str| Owner::Party(name(party));
        let admissions =
            admitted.iter().map(owner).map(|owner| Admission { owner, replaces: None });
        Powers {
            parties: parties.into_iter().map(name).collect(),
            members: (0..).map(ReplicaId).zip(members.iter().map(owner)).collect(),
            admitted: (50..).map(ReplicaId).zip(admissions).collect(),
            clients: BTreeMap::new(),
            policies: BTreeMap::new(),
            parameters: Parameters::default(),
        }
    }

    #[test]
    fn learners_of_others_do_not_hide_a_party_with_too_many() {
        let members = ["acme", "bolt", "cora", "dune"];
        assert_eq!(powers(&members, &["echo", "fern"]).consequences().warnings, [""; 0]);
        let warnings = powers(&members, &["echo", "fern", "cora"]).consequences().warnings;
        assert_eq!(warnings.len(), 1, "{warnings:?}");
        assert!(warnings[0].starts_with("cora has 2 of the 5 replicas until"), "{warnings:?}");
    }

    #[test]
    fn approvers_are_told_that_a_removed_party_keeps_its_replica() {
        let mut powers = powers(&["acme", "bolt", "cora", "dune"], &[]);
        assert!(!powers.consequences().to_string().contains("no longer"));
        powers.apply(&Change::RemoveAdmin(name("dune")), &name("acme"));
        assert!(powers.consequences().to_string().contains("dune is no longer a party"));
    }

    #[test]
    fn admissions_of_a_removed_party_are_not_counted() {
        let before = powers(&["acme", "bolt", "cora", "dune", "cora"], &["echo", "fern"]);
        let removal = ChangeProposal {
            id: ProposalId { proposer: name("acme"), serial: 1 },
            expires: Timestamp(0),
            admins: Admins::default(),
            basis: Basis { position: 0, chain: Digest::default() },
            changes: vec![Change::RemoveAdmin(name("echo"))].into(),
        };
        let consequences = before.after(&removal).consequences();
        let counts =
            consequences.rows().into_iter().map(|[party, count, _]| format!("{party} {count}"));
        assert_eq!(Vec::from_iter(counts), ["acme 1", "bolt 1", "cora 2", "dune 1", "fern 1"]);
        assert_eq!(consequences.tolerated_faults, 1);
    }
}
