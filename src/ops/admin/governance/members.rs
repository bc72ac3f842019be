//! The replicas of the current epoch, and those that join or leave.

use quorate_config::ClusterFile;
use quorate_core::crypto::PublicKey;
use quorate_core::name::Name;
use quorate_core::types::{Epoch, ReplicaId, Seq};
use quorate_message::{Contact, Member, Overview};
use serde::Serialize;
use std::collections::BTreeMap;

#[derive(Serialize)]
pub struct Membership {
    pub epoch: Epoch,
    pub start: Seq,
    pub members: Vec<ListedReplica>,
    /// Learners that have not copied the state yet.
    pub joining: Vec<JoiningReplica>,
    pub next_members: Vec<PlannedReplica>,
    pub is_ending: bool,
    pub end: Option<Seq>,
}

#[derive(Serialize)]
pub struct ListedReplica {
    pub id: ReplicaId,
    pub name: Name,
    /// None for a member that leaves.
    pub owner: Option<String>,
    pub address: String,
    pub tls_key: PublicKey,
}

#[derive(Serialize)]
pub struct JoiningReplica {
    #[serde(flatten)]
    pub replica: ListedReplica,
    pub replaces: Option<ReplicaId>,
}

#[derive(Serialize)]
pub struct PlannedReplica {
    #[serde(flatten)]
    pub replica: ListedReplica,
    pub has_announced_key: bool,
}

impl Membership {
    pub fn new(overview: &Overview, file: &ClusterFile) -> Membership {
        let owners = overview.next.iter().map(|next| (next.member.id, &next.owner));
        let owners = BTreeMap::from_iter(
            owners.chain(overview.learners.iter().map(|learner| (learner.id, &learner.owner))),
        );
        let list = |contact: Contact<'_>, name: &Name| ListedReplica {
            owner: owners.get(&contact.id).map(ToString::to_string),
            id: contact.id,
            name: name.clone(),
            address: address_of(&contact, file),
            tls_key: contact.identity,
        };
        let member = |member: &Member| list(member.contact(), &member.name);
        let joining = overview.learners.iter().map(|learner| JoiningReplica {
            replica: list(learner.contact(), &learner.name),
            replaces: learner.replaces,
        });
        let next = overview.next.iter().map(|next| PlannedReplica {
            replica: member(&next.member),
            has_announced_key: next.has_announced,
        });
        Membership {
            epoch: overview.configuration.epoch,
            start: overview.configuration.start,
            members: overview.configuration.members.iter().map(member).collect(),
            joining: joining.collect(),
            next_members: next.collect(),
            is_ending: overview.is_ending,
            end: overview.end,
        }
    }
}

/// The address of a replica. The state has none for a first replica that has not moved.
pub(super) fn address_of(contact: &Contact<'_>, file: &ClusterFile) -> String {
    match file.replicas.get(usize::from(contact.id.0)) {
        Some(first) if contact.address.is_empty() => first.address.clone(),
        _ => contact.address.escape_ascii().to_string(),
    }
}
