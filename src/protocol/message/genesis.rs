//! The genesis: the replicas, the clients, and the parameters that all replicas share.
//!
//! All nodes have the same genesis. Its digest is the id of the cluster.

use super::admins::Admins;
use super::drop_reason::DropReason;
use super::epoch::{ActiveEpoch, EpochProof, VerifiedEpochProof};
use super::origin::Origin;
use super::parameters::Parameters;
use super::verify::Verifier;
use bincode::{Decode, Encode};
use quorate_core::crypto::{BadKey, ClusterId, PublicKey, Scheme};
use quorate_core::name::Name;
use quorate_core::types::{ClientId, Committee, Digest, Epoch, MAX_CLIENTS, ReplicaId};
use quorate_core::wire::{self, Blob, List};
use quorate_pbft::{CheckpointCertificate, Verified};
use quorate_state::Rights;
use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::Arc;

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
    /// Two of the initial clients have the same ID, or one of them has no ID.
    #[error("each first client needs its own id")]
    ClientIds,
    /// The rights of a client exceed the limits.
    #[error("client {0} has too many rights: the maximum is 64 ranges")]
    Rights(Name),
    /// The list of administrators is invalid.
    #[error(
        "the administrators need distinct names and valid keys, at most 16, and `approvals` \
         must be from 1 to their number"
    )]
    Admins,
    /// The parameters contradict each other.
    #[error("{0}")]
    Parameters(&'static str),
}

/// The name, owner and rights of an initial client, that is, a client that the genesis lists.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct ClientProfile {
    pub name: Name,
    /// The administrator that owns the client (CM-6). If no administrator has this name, the client
    /// has no owner.
    pub owner: Option<Name>,
    pub rights: Rights,
}

impl ClientProfile {
    /// Clients with the names `client-0`, `client-1` and so on, which may read and write
    /// everything. They belong to `admin-0`.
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
    /// The replicas' identity keys, by replica number. They sign the voting keys of later epochs.
    pub identities: List<PublicKey>,
    /// The replicas' names, by replica number.
    pub replica_names: List<Name>,
    /// The signing keys of the initial clients, in the order of [`Genesis::client_ids`].
    pub clients: List<PublicKey>,
    /// The TLS keys of the initial clients.
    pub client_identities: List<PublicKey>,
    /// The names, owners and rights of the initial clients.
    pub client_profiles: List<ClientProfile>,
    /// The initial administrators.
    pub admins: Admins,
    /// The shared parameters.
    pub parameters: Parameters,
    /// The restored state with which the cluster starts, if it does not start empty.
    pub origin: Option<Origin>,
}

impl Genesis {
    /// The id of the cluster (ID-2).
    ///
    /// The id hashes the replicas' voting keys and names together with a digest of everything else.
    /// A verifier of receipts can therefore recompute the id from the keys and names that it uses,
    /// without understanding the rest of the genesis.
    pub fn cluster(&self) -> ClusterId {
        let keys = wire::encode(&self.replicas);
        let names = wire::encode(&self.replica_names);
        let details = self.digest_details();
        ClusterId(Digest::of_parts(&[b"quorate1 genesis", &keys, &names, &details.0]))
    }

    /// The digest of everything but the replicas' voting keys and names.
    fn digest_details(&self) -> Digest {
        let Genesis {
            name,
            replicas: _,
            identities,
            replica_names: _,
            clients,
            client_identities,
            client_profiles,
            admins,
            parameters,
            origin,
        } = self;
        let clients = (clients, client_identities, client_profiles);
        let details = wire::encode(&(name, identities, clients, admins, parameters, origin));
        Digest::of_parts(&[b"quorate1 details", &details])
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
        if !self.parameters.exist_in(self.parameters.protocol_version) {
            return Err(BadGenesis::Parameters("a parameter belongs to a later protocol version"));
        }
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
        let replicas = &self.replica_names;
        let clients = &self.client_profiles;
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

/// The root of a process's trust: a valid genesis, and the later epochs that its cluster file
/// proves (EP-9).
///
/// Replicas and clients start in the latest of these epochs, and every verifier refuses what
/// contradicts them. Created by [`Genesis::checked`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VerifiedGenesis {
    genesis: Genesis,
    committee: Committee,
    cluster: ClusterId,
    details: Digest,
    /// The cluster file's epoch proofs from epoch 1 on, each with the encoded configuration that it
    /// proves.
    proven: Vec<(Arc<EpochProof>, Verified<CheckpointCertificate>, Blob)>,
}

impl Genesis {
    /// Checks the genesis, and computes the cluster id once.
    pub fn checked(self) -> Result<Arc<VerifiedGenesis>, BadGenesis> {
        let committee = self.check()?;
        let cluster = self.cluster();
        let details = self.digest_details();
        let proven = Vec::new();
        Ok(Arc::new(VerifiedGenesis { genesis: self, committee, cluster, details, proven }))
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

    /// The digest of everything in the genesis except the replicas' voting keys and names. The
    /// cluster id is a hash of those keys and names and this digest.
    pub fn details(&self) -> Digest {
        self.details
    }

    /// Verifies the epoch proofs of a cluster file, from epoch 1 on.
    pub fn with_epoch_proofs(
        self: &Arc<Self>,
        epoch_proofs: Vec<EpochProof>,
        scheme: impl Scheme,
    ) -> Result<Arc<VerifiedGenesis>, DropReason> {
        let chain = Verifier::new(Arc::clone(self), scheme).chain(epoch_proofs)?;
        let proven = chain.into_iter().map(|link| {
            let record = link.epoch_proof.proved_record().expect("it was just verified");
            (link.epoch_proof, link.certificate, record)
        });
        Ok(Arc::new(VerifiedGenesis { proven: proven.collect(), ..VerifiedGenesis::clone(self) }))
    }

    /// The epochs that the cluster file proves, from epoch 1 on.
    pub fn proven_epochs(self: &Arc<Self>) -> Vec<VerifiedEpochProof> {
        let mut epoch = ActiveEpoch::first(Arc::clone(self));
        let follow = |(epoch_proof, certificate, record): (_, _, Blob)| {
            epoch = epoch.followed_by(&record).expect("the chain was verified");
            VerifiedEpochProof { epoch_proof, certificate, epoch: Arc::clone(&epoch) }
        };
        self.proven.iter().cloned().map(follow).collect()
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
