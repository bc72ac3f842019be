//! Epochs: each is one PBFT instance with voting keys of its own (EP).
//!
//! An epoch ends at a checkpoint, and the state at that checkpoint holds the [`Configuration`] of
//! the next epoch. The checkpoint's certificate, together with a Merkle proof of that entry, is
//! therefore an [`EpochProof`] that leads from one epoch to the next. All epoch proofs since the
//! genesis form the **chain**.
//!
//! Clients and verifiers must be able to follow the chain even into protocol versions that they do
//! not know (EP-22). A later version may therefore only append fields to the configuration's
//! **record**, which is its encoding in the state.

use super::genesis::VerifiedGenesis;
use super::parameters::Parameters;
use super::version;
use bincode::{Decode, Encode};
use quorate_core::Frozen;
use quorate_core::crypto::{ClusterId, PublicKey, SigningDomain};
use quorate_core::name::Name;
use quorate_core::types::{Committee, Digest, Epoch, ReplicaId, Seq};
use quorate_core::wire::{self, Blob, List};
use quorate_pbft::{CheckpointCertificate, EpochContext, Verified};
use quorate_state::KeyRange;
use quorate_state::state::system_key;
use quorate_state::tree::Proof;
use std::ops::Deref;
use std::sync::Arc;

/// The key of the configuration in the protocol's part of the state.
pub const CONFIGURATION: Frozen<&[u8]> = b"configuration";

/// The key of the protocol's own data in the state.
pub const PROTOCOL: Frozen<&[u8]> = b"protocol";

/// The first protocol version in which a configuration's record (its bytes in the state) may have
/// further fields after the encoded [`Configuration`].
const FIRST_WITH_FURTHER_FIELDS: Frozen<u16> = 4;

/// A member of an epoch.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Member {
    /// The number of the replica.
    pub id: ReplicaId,
    /// The replica's name (ID-6).
    pub name: Name,
    /// The replica's permanent key, which authenticates its connections and signs the announcements
    /// of its voting keys.
    pub identity: PublicKey,
    /// The voting key.
    pub key: PublicKey,
    /// The address, `host:port`. Empty if the cluster file lists it.
    pub address: Blob,
}

/// How other replicas and clients reach a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Contact<'a> {
    /// The number of the replica.
    pub id: ReplicaId,
    /// The identity key.
    pub identity: PublicKey,
    /// The address, `host:port`. Empty if the cluster file lists it.
    pub address: &'a Blob,
}

impl Member {
    /// How to reach the member.
    pub fn contact(&self) -> Contact<'_> {
        Contact { id: self.id, identity: self.identity, address: &self.address }
    }
}

/// The members and rules of an epoch (EP-17).
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Configuration {
    /// The number of the epoch.
    pub epoch: Epoch,
    /// The id of the epoch before. For epoch 0, the id of the cluster.
    pub previous: SigningDomain,
    /// The checkpoint with which the epoch begins, which is the last sequence number of the
    /// previous epoch.
    pub start: Seq,
    /// The members, in ascending order of their numbers.
    pub members: List<Member>,
    /// The primary of view 0.
    pub primary: ReplicaId,
    /// The shared parameters.
    pub parameters: Parameters,
}

impl Configuration {
    /// The configuration of epoch 0.
    pub fn first(genesis: &VerifiedGenesis) -> Configuration {
        let keys = genesis.replicas.iter().zip(&genesis.identities);
        let members = (0..).map(ReplicaId).zip(keys).map(|(id, (key, identity))| Member {
            id,
            name: genesis.replica_names[usize::from(id.0)].clone(),
            identity: *identity,
            key: *key,
            address: Blob::default(),
        });
        Configuration {
            epoch: Epoch::FIRST,
            previous: genesis.cluster().domain(),
            start: Seq::GENESIS,
            members: members.collect(),
            primary: ReplicaId(0),
            parameters: genesis.parameters,
        }
    }

    /// Decodes a configuration from its record, which is its encoding in the replicated state.
    /// Fields that a later protocol version has appended are ignored.
    pub fn from_record(record: &[u8]) -> Option<Configuration> {
        let configuration: Configuration = wire::decode_beginning(record).ok()?;
        let is_whole = wire::size(&configuration) == record.len();
        let may_have_more = configuration.parameters.protocol_version >= FIRST_WITH_FURTHER_FIELDS;
        (is_whole || may_have_more).then_some(configuration)
    }

    /// Whether the epoch has a later protocol version than this process supports.
    pub fn has_later_version(&self) -> bool {
        self.parameters.protocol_version > version::LATEST
    }

    /// The id of the epoch. Votes are signed for it, so that they are invalid in all other epochs.
    ///
    /// The id of epoch 0 is that of the cluster. The id of a later epoch is a hash of the whole
    /// encoded configuration, `record`, including any appended fields that we cannot read.
    pub fn id_with(&self, record: &[u8]) -> SigningDomain {
        if self.epoch == Epoch::FIRST {
            return self.previous;
        }
        SigningDomain(Digest::of_parts(&[b"quorate1 epoch__", record]))
    }

    /// The member with this number.
    pub fn member(&self, replica: ReplicaId) -> Option<&Member> {
        let index = self.members.binary_search_by_key(&replica, |member| member.id).ok()?;
        self.members.get(index)
    }

    /// The names of the given replicas, leaving out any that are not members.
    pub fn names_of(&self, replicas: impl IntoIterator<Item = ReplicaId>) -> Vec<Name> {
        replicas.into_iter().filter_map(|id| Some(self.member(id)?.name.clone())).collect()
    }

    /// A label for a replica in text for people. It includes the replica's name if the replica is a
    /// member.
    pub fn label(&self, replica: ReplicaId) -> String {
        let member = self.member(replica);
        member.map_or_else(|| format!("replica {replica}"), |member| member.name.label(replica))
    }

    /// The committee that the members form, or `None` if there are too few or too many of them.
    pub fn committee(&self) -> Option<Committee> {
        Committee::of(self.members.iter().map(|member| member.id))?.led_by(self.primary)
    }

    /// Whether a checkpoint is taken at this sequence number. Checkpoint intervals are counted from
    /// the start of the epoch.
    pub fn is_checkpoint(&self, seq: Seq) -> bool {
        seq >= self.start && self.checkpoint_from(seq) == seq
    }

    /// The first checkpoint at or above this sequence number of the epoch.
    pub fn checkpoint_from(&self, seq: Seq) -> Seq {
        let distance = seq.0.saturating_sub(self.start.0);
        self.start.plus(distance.next_multiple_of(self.parameters.checkpoint_interval))
    }
}

/// An epoch as seen by its members: the configuration, and the values that follow from it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ActiveEpoch {
    genesis: Arc<VerifiedGenesis>,
    configuration: Configuration,
    context: EpochContext,
    /// The members of the previous epoch that are not members of this one.
    former: Vec<Member>,
}

impl ActiveEpoch {
    /// Epoch 0 of a cluster.
    pub fn first(genesis: Arc<VerifiedGenesis>) -> Arc<ActiveEpoch> {
        let configuration = Configuration::first(&genesis);
        let id = genesis.cluster().domain();
        let first = ActiveEpoch::new(genesis, configuration, id);
        Arc::new(first.expect("a checked genesis has valid members"))
    }

    fn new(
        genesis: Arc<VerifiedGenesis>,
        configuration: Configuration,
        id: SigningDomain,
    ) -> Option<ActiveEpoch> {
        let committee = configuration.committee()?;

        // A protocol version that is newer than ours may allow other parameter values, so we cannot
        // check them. We rely on the quorum that has signed the epoch's proof instead.
        if !configuration.has_later_version() {
            configuration.parameters.check().ok()?;
        }
        let end = genesis.proof_after(configuration.epoch).map(|proof| &proof.certificate);
        let parameters = &configuration.parameters;
        let context = EpochContext {
            committee,
            voting_keys: configuration
                .members
                .iter()
                .map(|member| (member.id, member.key))
                .collect(),
            domain: id,
            start: configuration.start,
            window: parameters.window,
            checkpoint_interval: (!configuration.has_later_version())
                .then_some(parameters.checkpoint_interval),
            proven_end: end.map(|end| (end.seq(), end.digest())),
        };
        Some(ActiveEpoch { genesis, configuration, context, former: Vec::new() })
    }

    /// Decodes `record` as a configuration and returns its epoch, provided that this epoch directly
    /// follows `self`.
    pub fn followed_by(&self, record: &[u8]) -> Option<Arc<ActiveEpoch>> {
        let next = Configuration::from_record(record)?;

        // Each configuration names the id of the one before, so the ids form a hash chain back to
        // the genesis.
        let follows = next.epoch == self.number().next()
            && next.previous == self.id()
            && next.start > self.start;
        if !follows {
            return None;
        }
        let id = next.id_with(record);
        let mut next = ActiveEpoch::new(Arc::clone(&self.genesis), next, id)?;
        let has_left = |member: &&Member| next.member(member.id).is_none();
        next.former = self.members.iter().filter(has_left).cloned().collect();
        Some(Arc::new(next))
    }

    /// The number of the epoch.
    pub fn number(&self) -> Epoch {
        self.configuration.epoch
    }

    /// The id of the epoch, for which votes are signed.
    pub fn id(&self) -> SigningDomain {
        self.context.domain
    }

    /// What PBFT's checks need to know about this epoch.
    pub fn context(&self) -> &EpochContext {
        &self.context
    }

    /// The checkpoint with which the epoch begins.
    pub fn start(&self) -> Seq {
        self.configuration.start
    }

    /// The last sequence number of the epoch, if the cluster file proves that the epoch has ended.
    pub fn proven_end(&self) -> Option<Seq> {
        self.context.proven_end.map(|(seq, _)| seq)
    }

    /// The id of the cluster, which the signatures of clients cover.
    pub fn cluster(&self) -> ClusterId {
        self.genesis.cluster()
    }

    /// The committee of this epoch. Which member is the primary of a given view differs from epoch
    /// to epoch.
    pub fn committee(&self) -> Committee {
        self.context.committee
    }

    /// The voting key of a replica.
    pub fn voting_key(&self, replica: ReplicaId) -> Option<PublicKey> {
        self.configuration.member(replica).map(|member| member.key)
    }

    /// All voting keys, in the order of the replicas.
    pub fn voting_keys(&self) -> Vec<PublicKey> {
        self.configuration.members.iter().map(|member| member.key).collect()
    }

    /// The members of the previous epoch that are not members of this one. They may still need the
    /// epoch proofs to learn that they have left.
    pub fn former_members(&self) -> &[Member] {
        &self.former
    }

    /// The genesis of the cluster.
    pub fn genesis(&self) -> &Arc<VerifiedGenesis> {
        &self.genesis
    }
}

impl AsRef<EpochContext> for ActiveEpoch {
    fn as_ref(&self) -> &EpochContext {
        &self.context
    }
}

impl AsRef<ActiveEpoch> for ActiveEpoch {
    fn as_ref(&self) -> &ActiveEpoch {
        self
    }
}

impl Deref for ActiveEpoch {
    type Target = Configuration;
    fn deref(&self) -> &Configuration {
        &self.configuration
    }
}

/// Proves the configuration of an epoch to anyone who knows the configuration of the previous
/// epoch.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct EpochProof {
    /// The certificate of the checkpoint at which the epoch before ended, signed in that epoch.
    pub certificate: CheckpointCertificate,
    /// A Merkle proof that the state at that checkpoint contains the new configuration.
    pub configuration: Proof,
}

impl EpochProof {
    /// Whether a certificate is for the same checkpoint and state. Its signers may differ.
    pub fn has_checkpoint(&self, other: &CheckpointCertificate) -> bool {
        self.certificate.seq() == other.seq() && self.certificate.digest() == other.digest()
    }

    /// The configuration in the state that the certificate names. The caller verifies the
    /// certificate.
    pub fn proved_configuration(&self) -> Option<Configuration> {
        Configuration::from_record(&self.proved_record()?)
    }

    /// The encoded configuration in the state that the certificate names, or `None` if the Merkle
    /// proof is invalid. The caller verifies the certificate.
    pub fn proved_record(&self) -> Option<Blob> {
        let range = KeyRange::single(system_key(CONFIGURATION));
        let entries = self.configuration.verify(self.certificate.digest(), &range).ok()?;
        let (_, record, _) = entries.first()?;
        Some(Blob::clone(record))
    }
}

/// A verified epoch proof, and the epoch that it proves.
#[derive(Clone, Debug)]
pub struct VerifiedEpochProof {
    pub epoch_proof: Arc<EpochProof>,
    /// The proof's certificate of the checkpoint with which the epoch begins.
    pub certificate: Verified<CheckpointCertificate>,
    /// The epoch that begins with the epoch proof's checkpoint.
    pub epoch: Arc<ActiveEpoch>,
}
