//! Requests to register public keys for a client, replica, administrator or party. Each key signs
//! the whole request, so nobody can register someone else's keys, or reuse a published request
//! under another name (GV-5).
//!
//! The signatures prove that the requester holds the keys, but not who the requester is. People
//! authenticate a request by comparing its fingerprint.

use bincode::{Decode, Encode};
use quorate_core::Frozen;
use quorate_core::crypto::{
    Check, ClusterId, PublicKey, Signature, Signer, SigningDomain, statement,
};
use quorate_core::name::Name;
use quorate_core::types::{Digest, ReplicaId};
use quorate_core::wire::{self, Blob};
use quorate_state::{Owner, Rights};

/// The signing domain for requests that cannot name a cluster id, because they are written before
/// the cluster exists or without access to its cluster file.
const NO_CLUSTER: Frozen<SigningDomain> = SigningDomain(Digest([0; 32]));

const UNSIGNED: Signature = Signature([0; 64]);

fn checks(statement: &[u8], keys: &[PublicKey], proofs: &[Signature]) -> Vec<Check> {
    let check = |(key, signature): (&PublicKey, &Signature)| Check {
        key: *key,
        statement: statement.to_vec(),
        signature: *signature,
    };
    keys.iter().zip(proofs).map(check).collect()
}

/// The keys of a new client, or the next keys of an existing one.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct ClientRequest {
    pub name: Name,
    pub owner: Owner,
    /// The signing key and the TLS key.
    pub keys: [PublicKey; 2],
    pub proofs: [Signature; 2],
}

impl ClientRequest {
    /// Signs a request with the signing key and the TLS key.
    pub fn new(name: Name, owner: Owner, cluster: &ClusterId, signers: [&dyn Signer; 2]) -> Self {
        let keys = signers.map(Signer::key);
        let request = ClientRequest { name, owner, keys, proofs: [UNSIGNED; 2] };
        let statement = request.statement(cluster);
        ClientRequest { proofs: signers.map(|signer| signer.sign(&statement)), ..request }
    }

    fn statement(&self, cluster: &ClusterId) -> Vec<u8> {
        statement(b"quorate1 newclnt", cluster, &(&self.name, &self.owner, self.keys))
    }

    /// The signatures that must be valid.
    pub fn checks(&self, cluster: &ClusterId) -> Vec<Check> {
        checks(&self.statement(cluster), &self.keys, &self.proofs)
    }

    pub fn fingerprint(&self) -> Digest {
        Digest::of_parts(&[
            b"quorate1 newclnt",
            &wire::encode(&(&self.name, &self.owner, self.keys)),
        ])
    }
}

/// A request to admit a new replica. Only the administrator who proposes the admission checks the
/// signature, because the replica proves to the cluster that it holds the key when it connects.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct ReplicaRequest {
    pub id: ReplicaId,
    pub address: Blob,
    /// The replica's permanent TLS key.
    pub identity: PublicKey,
    pub proof: Signature,
}

impl ReplicaRequest {
    pub fn new(id: ReplicaId, address: Blob, cluster: &ClusterId, signer: &dyn Signer) -> Self {
        let request = ReplicaRequest { id, address, identity: signer.key(), proof: UNSIGNED };
        ReplicaRequest { proof: signer.sign(&request.statement(cluster)), ..request }
    }

    fn statement(&self, cluster: &ClusterId) -> Vec<u8> {
        statement(b"quorate1 newrepl", cluster, &self.fingerprint())
    }

    /// The signatures that must be valid.
    pub fn checks(&self, cluster: &ClusterId) -> Vec<Check> {
        checks(&self.statement(cluster), &[self.identity], &[self.proof])
    }

    pub fn fingerprint(&self) -> Digest {
        replica_fingerprint(self.id, &self.address, self.identity)
    }
}

/// The fingerprint of a replica's request. It covers only fields that also appear in the proposal
/// to admit the replica, so that each approver can recompute and compare it.
pub(super) fn replica_fingerprint(id: ReplicaId, address: &Blob, identity: PublicKey) -> Digest {
    Digest::of_parts(&[b"quorate1 newrepl", &wire::encode(&(id, address, identity))])
}

/// The key of a new administrator, or the next key of an existing one. This request has no separate
/// fingerprint, because people compare the key itself.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct AdminRequest {
    pub name: Name,
    pub key: PublicKey,
    pub proof: Signature,
}

impl AdminRequest {
    pub fn new(name: Name, signer: &dyn Signer) -> AdminRequest {
        let request = AdminRequest { name, key: signer.key(), proof: UNSIGNED };
        AdminRequest { proof: signer.sign(&request.statement()), ..request }
    }

    fn statement(&self) -> Vec<u8> {
        statement(b"quorate1 newadmn", NO_CLUSTER, &(&self.name, self.key))
    }

    /// The signatures that must be valid.
    pub fn checks(&self) -> Vec<Check> {
        checks(&self.statement(), &[self.key], &[self.proof])
    }
}

/// One value for each key of a party.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub struct PartyKeys<T> {
    /// The replica's first voting key.
    pub voting: T,
    pub replica_tls: T,
    pub admin: T,
    pub client_signing: T,
    pub client_tls: T,
}

impl<T> PartyKeys<T> {
    pub fn map<U>(self, convert: impl FnMut(T) -> U) -> PartyKeys<U> {
        let [voting, replica_tls, admin, client_signing, client_tls] =
            self.into_array().map(convert);
        PartyKeys { voting, replica_tls, admin, client_signing, client_tls }
    }

    fn into_array(self) -> [T; 5] {
        [self.voting, self.replica_tls, self.admin, self.client_signing, self.client_tls]
    }
}

/// The content of a party file, in which an organisation that wants to take part in a cluster
/// publishes its name and public keys (ID-7).
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct PartyRequest {
    /// The party's name, which its administrator, its replica and its first client all share.
    pub name: Name,
    /// The address of the party's replica.
    pub address: Blob,
    /// The rights of the party's first client.
    pub rights: Rights,
    pub keys: PartyKeys<PublicKey>,
    pub proofs: PartyKeys<Signature>,
}

impl PartyRequest {
    /// A request whose keys have not signed yet.
    pub fn unsigned(
        name: Name,
        address: Blob,
        rights: Rights,
        keys: PartyKeys<PublicKey>,
    ) -> PartyRequest {
        PartyRequest { name, address, rights, keys, proofs: keys.map(|_| UNSIGNED) }
    }

    /// The bytes that each key signs.
    pub fn statement(&self) -> Vec<u8> {
        statement(b"quorate1 party__", NO_CLUSTER, &self.fingerprint())
    }

    /// The signatures that must be valid.
    pub fn checks(&self) -> Vec<Check> {
        checks(&self.statement(), &self.keys.into_array(), &self.proofs.into_array())
    }

    pub fn fingerprint(&self) -> Digest {
        let content = wire::encode(&(&self.name, &self.address, &self.rights, self.keys));
        Digest::of_parts(&[b"quorate1 party__", &content])
    }
}
