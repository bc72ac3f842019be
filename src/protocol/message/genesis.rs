//! The genesis: the replicas, the clients, and the parameters that all replicas share.
//!
//! All nodes have the same genesis. Its digest is the id of the cluster.

use super::admins::Admins;
use super::epoch::{ActiveEpoch, Configuration, EpochProof, VerifiedEpochProof};
use super::origin::Origin;
use super::reject::Reject;
use super::verify::Verifier;
use super::version;
use bincode::{Decode, Encode};
use quorate_core::crypto::{BadKey, ClusterId, PublicKey, Scheme};
use quorate_core::name::Name;
use quorate_core::types::{ClientId, Committee, Digest, Epoch, MAX_CLIENTS, ReplicaId, Span};
use quorate_core::wire::{self, List};
use quorate_state::{REPLY_OVERHEAD, Rights};
use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::Arc;

/// Maximum bytes of a new-view. Evidence with two of them must fit into one message.
const MAX_NEW_VIEW_BYTES: u64 = (wire::MAX_BYTES as u64 - (64 << 10)) / 2;

/// Approximate size of a part of the state in bytes. A single large value may exceed it.
pub const PART_BYTES: u64 = 256 << 10;

/// Bytes reserved for all fields of a message but the largest.
const SLACK_BYTES: u64 = 64 << 10;

/// Bytes of an encoded [`ReplicaId`].
const VOTER_BYTES: u64 = 2;

/// Bytes of a signed pre-prepare: view, number, digest, voter and signature.
const PROPOSAL_BYTES: u64 = 8 + 8 + 32 + VOTER_BYTES + 64;

/// Bytes of an encoded [`super::Endorsement`].
const ENDORSEMENT_BYTES: u64 = VOTER_BYTES + 64;

/// Protocol parameters that must be equal on all replicas.
///
/// Settings that may differ between replicas are in the replica's `Settings`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Parameters {
    /// The version of messages, rules and the state. Programs may support several.
    pub protocol_version: u16,
    /// `K`: sequence numbers between two checkpoints.
    pub checkpoint_interval: u64,
    /// `L`: sequence numbers above the stable checkpoint that may be in progress.
    pub window: u64,
    /// Maximum items in a batch.
    pub batch_items: u64,
    /// Maximum bytes of a batch.
    pub batch_bytes: u64,
    /// Maximum operations in a request.
    pub bundle_operations: u64,
    /// Maximum bytes of all operations in a request.
    pub bundle_bytes: u64,
    /// Request numbers above the acknowledged one that a session may use (CL-4).
    pub client_window: u64,
    /// Maximum bytes of results stored for a session until it acknowledges them (CL-8).
    pub client_kept_bytes: u64,
    /// Maximum sessions of a client (CL-15).
    pub client_sessions: u64,
    /// Maximum bytes of one result.
    pub result_bytes: u64,
    /// Maximum bytes of the service's data.
    pub data_bytes: u64,
    /// Bytes of earlier versions of the data, above which the oldest are deleted.
    pub history_bytes: u64,
    /// Maximum difference between a proposed time and a backup's clock (NC-6).
    pub time_tolerance: Span,
    /// Minimum time between two epochs that end because the same replica lost its disk (EP-6).
    pub recovery_spacing: Span,
}

impl Default for Parameters {
    fn default() -> Parameters {
        Parameters {
            protocol_version: version::DEFAULT,
            checkpoint_interval: 128,
            window: 512,
            batch_items: 512,
            batch_bytes: 4 << 20,
            bundle_operations: 256,
            bundle_bytes: 2 << 20,
            client_window: 512,
            client_kept_bytes: 4 << 20,
            client_sessions: 1_024,
            result_bytes: (1 << 20) + (64 << 10),
            data_bytes: 2 << 30,
            history_bytes: 256 << 20,
            time_tolerance: Span::seconds(10),
            recovery_spacing: Span::seconds(600),
        }
    }
}

/// Why a genesis is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadGenesis {
    /// Too few or too many replicas.
    #[error("the genesis lists {0} replicas, but a cluster must have 4 to 100")]
    Replicas(usize),
    /// Too many clients.
    #[error("the genesis lists {0} clients, but the maximum is {MAX_CLIENTS}")]
    Clients(usize),
    /// A replica's key is unsafe.
    #[error("invalid key of replica {0}: {1}")]
    ReplicaKey(ReplicaId, BadKey),
    /// A client's key is unsafe.
    #[error("invalid key of client {0}: {1}")]
    ClientKey(ClientId, BadKey),
    /// Two members have the same key.
    #[error("the key {0} is listed twice: each replica and client needs its own key")]
    DuplicateKey(PublicKey),
    /// The numbers of names and keys differ.
    #[error("each replica and client needs exactly one name")]
    Names,
    /// Two replicas, or two clients, have the same name.
    #[error(
        "the name {0} is listed twice: each replica needs its own name, and so does each client"
    )]
    DuplicateName(Name),
    /// Two first clients have the same number, or one has none.
    #[error("each first client needs its own id")]
    ClientIds,
    /// The rights of a client exceed the limits.
    #[error("client {0} has too many rights: the maximum is 64 ranges")]
    Rights(Name),
    /// The list of administrators is invalid.
    #[error(
        "the administrators need distinct names and valid keys, at most 16, and `admin_signatures` \
         must be from 1 to their number"
    )]
    Admins,
    /// The parameters contradict each other.
    #[error("{0}")]
    Parameters(&'static str),
}

/// The name, owner and rights of a first client.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct ClientProfile {
    pub name: Name,
    /// The administrator that owns it (CM-6). Any other name means nobody.
    pub owner: Option<Name>,
    pub rights: Rights,
}

impl ClientProfile {
    /// Clients with the names `client-0`, `client-1` and so on, which may read and write everything.
    /// They belong to `admin-0`.
    pub fn sequence(count: usize) -> List<ClientProfile> {
        let names = Name::sequence("client", count).into_iter();
        let owner = Some(Name::numbered("admin", 0_u64));
        names
            .map(|name| ClientProfile { name, owner: owner.clone(), rights: Rights::default() })
            .collect()
    }
}

/// The members and parameters of a cluster.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Genesis {
    /// Arbitrary bytes that distinguish clusters with the same members.
    pub name: List<u8>,
    /// The replicas' voting keys for epoch 0, by replica number.
    pub replicas: List<PublicKey>,
    /// The replicas' permanent keys, by replica number. They sign the voting keys of later epochs.
    pub identities: List<PublicKey>,
    /// The replicas' names, by replica number.
    pub replica_names: List<Name>,
    /// The signing keys of the first clients, in the order of [`Genesis::client_ids`].
    pub clients: List<PublicKey>,
    /// Their TLS keys.
    pub client_identities: List<PublicKey>,
    /// Their names and rights.
    pub client_profiles: List<ClientProfile>,
    /// The first administrators.
    pub admins: Admins,
    /// The shared parameters.
    pub parameters: Parameters,
    /// The restored state with which the cluster starts, if it does not start empty.
    pub origin: Option<Origin>,
}

impl Genesis {
    /// The id of the cluster.
    pub fn cluster(&self) -> ClusterId {
        let Genesis {
            name,
            replicas,
            identities,
            replica_names,
            clients,
            client_identities,
            client_profiles,
            admins,
            parameters,
            origin,
        } = self;
        let replicas = (replicas, identities, replica_names);
        let clients = (clients, client_identities, client_profiles);
        let members = wire::encode(&(name, replicas, clients, admins, parameters));
        let origin = origin.as_ref().map(wire::encode).unwrap_or_default();
        ClusterId(Digest::of_parts(&[b"quorate1 genesis", &members, &origin]))
    }

    /// Checks the members, the keys and the parameters.
    pub fn check(&self) -> Result<Committee, BadGenesis> {
        let committee = self.check_members()?;
        self.check_keys()?;
        self.check_names_and_rights()?;
        if !self.admins.are_valid() {
            return Err(BadGenesis::Admins);
        }
        self.parameters.check_for(committee)?;
        Ok(committee)
    }

    fn check_members(&self) -> Result<Committee, BadGenesis> {
        if self.clients.len() > MAX_CLIENTS {
            return Err(BadGenesis::Clients(self.clients.len()));
        }
        let ids = self.client_ids();
        if ids.len() != self.clients.len() || BTreeSet::from_iter(&ids).len() != ids.len() {
            return Err(BadGenesis::ClientIds);
        }
        u16::try_from(self.replicas.len())
            .ok()
            .and_then(Committee::new)
            .ok_or(BadGenesis::Replicas(self.replicas.len()))
    }

    fn check_names_and_rights(&self) -> Result<(), BadGenesis> {
        let (replicas, clients) = (&self.replica_names, &self.client_profiles);
        if (replicas.len(), clients.len()) != (self.replicas.len(), self.clients.len()) {
            return Err(BadGenesis::Names);
        }
        let client_names = clients.iter().map(|client| ("client", &client.name));
        let mut names = replicas.iter().map(|name| ("replica", name)).chain(client_names);
        let mut seen = BTreeSet::new();
        if let Some((_, name)) = names.find(|entry| !seen.insert(*entry)) {
            return Err(BadGenesis::DuplicateName(name.clone()));
        }
        match clients.iter().find(|client| !client.rights.are_valid()) {
            Some(client) => Err(BadGenesis::Rights(client.name.clone())),
            None => Ok(()),
        }
    }

    fn check_keys(&self) -> Result<(), BadGenesis> {
        if self.identities.len() != self.replicas.len() {
            return Err(BadGenesis::Replicas(self.identities.len()));
        }
        if self.client_identities.len() != self.clients.len() {
            return Err(BadGenesis::Clients(self.client_identities.len()));
        }
        let keys = (0..).map(ReplicaId).zip(&self.replicas);
        for (id, key) in keys.chain((0..).map(ReplicaId).zip(&self.identities)) {
            key.listed().map_err(|reason| BadGenesis::ReplicaKey(id, reason))?;
        }
        let clients = self.client_ids().into_iter();
        let keys = clients.clone().zip(&self.clients).chain(clients.zip(&self.client_identities));
        for (id, key) in keys {
            key.listed().map_err(|reason| BadGenesis::ClientKey(id, reason))?;
        }
        let mut seen = BTreeSet::new();
        match self.replicas.iter().chain(&self.clients).find(|key| !seen.insert(**key)) {
            Some(key) => Err(BadGenesis::DuplicateKey(*key)),
            None => Ok(()),
        }
    }
}

/// The root of a process's trust: a valid genesis, and the later epochs that its cluster file proves (EP-9).
///
/// Replicas and sessions start in the latest of these epochs, and every verifier refuses what contradicts them.
/// Created by [`Genesis::checked`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VerifiedGenesis {
    genesis: Genesis,
    committee: Committee,
    cluster: ClusterId,
    /// From epoch 1 on.
    proven: Vec<(Arc<EpochProof>, Configuration)>,
}

impl Genesis {
    /// Checks the genesis, and computes the cluster id once.
    pub fn checked(self) -> Result<Arc<VerifiedGenesis>, BadGenesis> {
        let committee = self.check()?;
        let cluster = self.cluster();
        Ok(Arc::new(VerifiedGenesis { genesis: self, committee, cluster, proven: Vec::new() }))
    }
}

impl VerifiedGenesis {
    /// The size of the cluster and its quorums.
    pub fn committee(&self) -> Committee {
        self.committee
    }

    /// The id of the cluster.
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Verifies the epoch proofs of a cluster file, from epoch 1 on.
    pub fn with_epoch_proofs(
        self: &Arc<Self>,
        epoch_proofs: Vec<EpochProof>,
        scheme: impl Scheme,
    ) -> Result<Arc<VerifiedGenesis>, Reject> {
        let chain = Verifier::new(Arc::clone(self), scheme).chain(epoch_proofs)?;
        let proven = chain.into_iter().map(|it| (it.epoch_proof, Configuration::clone(&it.epoch)));
        Ok(Arc::new(VerifiedGenesis { proven: proven.collect(), ..VerifiedGenesis::clone(self) }))
    }

    /// The epochs that the cluster file proves, from epoch 1 on.
    pub fn proven_epochs(self: &Arc<Self>) -> Vec<VerifiedEpochProof> {
        let mut epoch = ActiveEpoch::first(Arc::clone(self));
        let follow = |(epoch_proof, next): &(Arc<EpochProof>, Configuration)| {
            epoch = epoch.followed_by(next.clone()).expect("the chain was verified");
            VerifiedEpochProof { epoch_proof: Arc::clone(epoch_proof), epoch: Arc::clone(&epoch) }
        };
        self.proven.iter().map(follow).collect()
    }

    /// The latest epoch that the cluster file proves.
    pub fn latest_epoch(self: &Arc<Self>) -> Arc<ActiveEpoch> {
        let last = self.proven_epochs().pop();
        last.map_or_else(|| ActiveEpoch::first(Arc::clone(self)), |last| last.epoch)
    }

    /// The cluster file's proof of the epoch after this one.
    pub(super) fn proof_after(&self, epoch: Epoch) -> Option<&EpochProof> {
        Some(&self.proven.get(usize::try_from(epoch.0).ok()?)?.0)
    }
}

impl Deref for VerifiedGenesis {
    type Target = Genesis;
    fn deref(&self) -> &Genesis {
        &self.genesis
    }
}

impl Parameters {
    /// An upper bound for the bytes of an encoded request.
    fn max_request_bytes(&self) -> u64 {
        let operations = self.bundle_operations.saturating_mul(16);
        self.bundle_bytes.saturating_add(operations).saturating_add(256)
    }

    /// Maximum bytes of a new-view: `Q` view-changes with a prepared certificate for every number
    /// of the window, and a pre-prepare for each.
    pub fn max_new_view_bytes(&self, committee: Committee) -> u64 {
        let quorum = committee.quorum() as u64;
        let prepared = PROPOSAL_BYTES + 8 + (quorum - 1) * ENDORSEMENT_BYTES;
        let stable = 8 + 32 + 8 + quorum * ENDORSEMENT_BYTES;
        let window = |bytes: u64| self.window.saturating_mul(bytes);
        let view_change = window(prepared).saturating_add(8 + VOTER_BYTES + 1 + stable + 8 + 64);
        let view_changes = quorum.saturating_mul(view_change);
        let rest = window(PROPOSAL_BYTES).saturating_add(8 + VOTER_BYTES + 8 + 8 + 64);
        view_changes.saturating_add(rest)
    }

    /// Maximum bytes of evidence, which two conflicting new-views reach.
    pub fn max_evidence_bytes(&self, committee: Committee) -> u64 {
        self.max_new_view_bytes(committee).saturating_mul(2).saturating_add(SLACK_BYTES)
    }

    /// Maximum bytes of a message between correct replicas.
    ///
    /// The largest is evidence, or a batch or state part with a large value and a certificate.
    pub fn max_peer_message_bytes(&self, committee: Committee) -> u64 {
        let largest = self.batch_bytes.max(self.result_bytes).saturating_add(PART_BYTES);
        let certificate = committee.quorum() as u64 * ENDORSEMENT_BYTES;
        let largest = largest.saturating_add(certificate).saturating_add(SLACK_BYTES);
        largest.max(self.max_evidence_bytes(committee)).min(wire::MAX_BYTES as u64)
    }

    /// Checks that the parameters are consistent, and allowed for these members.
    pub fn check_for(&self, committee: Committee) -> Result<(), BadGenesis> {
        self.check()?;
        if self.max_new_view_bytes(committee) <= MAX_NEW_VIEW_BYTES {
            Ok(())
        } else {
            Err(BadGenesis::Parameters(
                "the window is too large for this number of replicas: a new-view could exceed the \
                 maximum message size. Reduce the window or the number of replicas",
            ))
        }
    }

    /// Whether this program supports the protocol version.
    pub fn are_supported(&self) -> bool {
        version::is_supported(self.protocol_version)
    }

    /// Whether these may follow the parameters of the epoch before. All requests and results that
    /// were allowed must stay allowed, because clients rely on these limits.
    pub fn may_follow(&self, before: &Parameters) -> bool {
        self.protocol_version >= before.protocol_version
            && self.bundle_operations >= before.bundle_operations
            && self.bundle_bytes >= before.bundle_bytes
            && self.client_window >= before.client_window
            && self.client_kept_bytes >= before.client_kept_bytes
            && self.client_sessions >= before.client_sessions
            && self.result_bytes >= before.result_bytes
    }

    /// Checks that the parameters are consistent.
    pub fn check(&self) -> Result<(), BadGenesis> {
        let rules = [
            (self.checkpoint_interval >= 1, "the checkpoint interval must be at least 1"),
            (
                self.window >= self.checkpoint_interval.saturating_mul(2),
                "the window must be at least two checkpoint intervals",
            ),
            // A view change verifies a certificate for each number of the window.
            (self.window <= 4_096, "the window must be at most 4096"),
            // These two can never be lowered.
            (self.client_window <= 1 << 20, "the client window must be at most 1048576"),
            (
                (1..=1 << 16).contains(&self.client_sessions),
                "a client must have 1 to 65536 sessions",
            ),
            (self.batch_items >= 1, "the maximum number of items in a batch must be at least 1"),
            (
                self.bundle_operations >= 1,
                "the maximum number of operations in a request must be at least 1",
            ),
            (
                self.bundle_operations <= self.client_window,
                "the maximum number of operations in a request must not exceed the client window",
            ),
            (
                self.max_request_bytes() <= self.batch_bytes,
                "the largest request must fit into a batch",
            ),
            (self.batch_bytes <= 32 << 20, "the maximum size of a batch must be at most 32 MiB"),
            (self.bundle_bytes >= 1, "the maximum size of a request must be at least 1 byte"),
            (self.result_bytes >= 1, "the maximum size of a result must be at least 1 byte"),
            (self.result_bytes <= 32 << 20, "the maximum size of a result must be at most 32 MiB"),
            (
                self.result_bytes.saturating_add(REPLY_OVERHEAD) <= self.client_kept_bytes,
                "the stored results of a session must have room for the largest result and 1 KiB",
            ),
            // Otherwise, backups would accept no batch, and no command could undo it.
            (
                self.time_tolerance >= Span::milliseconds(100),
                "the time tolerance must be at least 100 ms",
            ),
        ];
        match rules.iter().find(|(holds, _)| !holds) {
            Some((_, message)) => Err(BadGenesis::Parameters(message)),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fault D3.
    #[test]
    fn absurd_parameters_are_refused_without_overflow() {
        let absurd: [fn(&mut Parameters); 10] = [
            |parameters| parameters.client_sessions = 0,
            |parameters| parameters.client_window = (1 << 20) + 1,
            |parameters| parameters.checkpoint_interval = u64::MAX,
            |parameters| parameters.window = 4_097,
            |parameters| parameters.bundle_bytes = u64::MAX,
            |parameters| {
                parameters.bundle_operations = u64::MAX;
                parameters.client_window = u64::MAX;
            },
            |parameters| parameters.batch_bytes = u64::MAX,
            |parameters| parameters.result_bytes = u64::MAX,
            |parameters| parameters.checkpoint_interval = 0,
            |parameters| parameters.time_tolerance = Span::ZERO,
        ];
        assert_eq!(Parameters::default().check(), Ok(()));
        for change in absurd {
            let mut parameters = Parameters::default();
            change(&mut parameters);
            assert!(matches!(parameters.check(), Err(BadGenesis::Parameters(_))), "{parameters:?}");
        }
    }

    fn fits(replicas: u16, window: u64) -> bool {
        let committee = Committee::new(replicas).expect("a valid number of replicas");
        let parameters = Parameters { window, ..Parameters::default() };
        parameters.max_new_view_bytes(committee) <= MAX_NEW_VIEW_BYTES
    }

    /// Fault D1: a frame's claimed size cannot reserve more memory than correct replicas need.
    #[test]
    fn max_message_size_follows_from_parameters() {
        let max_mib = |replicas, parameters: Parameters| {
            let committee = Committee::new(replicas).expect("a valid number of replicas");
            parameters.max_peer_message_bytes(committee) >> 20
        };
        let small =
            Parameters { batch_bytes: 1 << 20, result_bytes: 1 << 10, ..Parameters::default() };
        assert_eq!(max_mib(4, Parameters::default()), 4);
        assert_eq!(max_mib(4, small), 1);
        assert_eq!(max_mib(31, Parameters::default()), 29, "two new-views");
    }

    #[test]
    fn refuses_window_for_which_new_view_exceeds_message_size() {
        assert!(fits(4, 512));
        assert!(fits(31, 512));
        assert!(!fits(100, 512));
        assert!(fits(100, 64));
        assert!(fits(4, 4_096));
    }
}
