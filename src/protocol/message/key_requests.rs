//! Public keys that ask for a name. Each key signs the whole request, so nobody can register
//! another's keys, or take over a published request (GV-5).
//!
//! That proves possession, not origin. People authenticate a request by comparing its fingerprint.

use bincode::{Decode, Encode};
use quorate_core::crypto::{
    Check, ClusterId, PublicKey, Signature, Signer, SigningDomain, statement,
};
use quorate_core::name::Name;
use quorate_core::types::{Digest, ReplicaId};
use quorate_core::wire::{self, Blob};
use quorate_state::{Owner, Rights};

/// The domain of requests that are written before their cluster exists, or without its file.
const NO_CLUSTER: SigningDomain = SigningDomain(Digest([0; 32]));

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

/// A replica that asks to be admitted. Only its proposer checks the signature: the replica proves
/// to the cluster that it has the key when it connects.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct ReplicaRequest {
    pub id: ReplicaId,
    pub address: Blob,
    /// Its permanent TLS key.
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

/// It covers only what an admission contains, so that each approver can compare it.
pub(super) fn replica_fingerprint(id: ReplicaId, address: &Blob, identity: PublicKey) -> Digest {
    Digest::of_parts(&[b"quorate1 newrepl", &wire::encode(&(id, address, identity))])
}

/// The key of a new administrator, or the next key of an existing one. The key is its fingerprint.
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

/// The content of a party file (ID-7).
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct PartyRequest {
    /// The name of its administrator, its replica and its first client.
    pub name: Name,
    /// The address of its replica.
    pub address: Blob,
    /// The rights of its first client.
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
