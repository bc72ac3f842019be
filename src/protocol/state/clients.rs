//! The clients of the cluster. They are part of the replicated state, so that all replicas agree on
//! who may send requests (CM-1).

use super::denial::Denial;
use super::namespace::{SYSTEM, key_in};
use super::rights::{Rights, Touched};
use super::tree::{KeyRange, Tree};
use super::work::{ITEM, Meter, Work};
use bincode::{Decode, Encode};
use quorate_core::Frozen;
use quorate_core::crypto::PublicKey;
use quorate_core::name::Name;
use quorate_core::types::{ClientId, Seq, Timestamp};
use quorate_core::wire::{self, Blob, List, MAX_BYTES};
use std::collections::BTreeSet;

/// The price of comparing the keys of an operation with one range of the client's rights.
const RIGHT: Frozen<Work> = Work(10);

/// Maximum keys of a client: the current ones, and previous ones that are still valid.
pub const MAX_KEYS: Frozen<usize> = 4;

/// The prefix of the clients' entries.
const CLIENTS: Frozen<&[u8]> = b"service/client/";

/// The prefix of the entries that find clients by name, key or owner.
const INDEX: Frozen<&[u8]> = b"service/client-of/";

/// The entry with the number of the next client.
const NEXT: Frozen<&[u8]> = b"service/next-client";

/// The keys of a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub struct ClientKeys {
    /// Signs requests.
    pub signing: PublicKey,
    /// Identifies the client's connections.
    pub tls: PublicKey,
    /// The time until which the keys are valid, if others have replaced them.
    pub until: Option<Timestamp>,
}

impl ClientKeys {
    pub(super) fn are_valid(&self, time: Timestamp) -> bool {
        self.until.is_none_or(|until| time <= until)
    }
}

/// Who alone may replace a client's keys (CM-6).
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Encode, Decode)]
pub enum Owner {
    /// A first client for which the genesis names no administrator.
    #[default]
    Nobody,
    /// The administrator with this name.
    Party(Name),
}

impl Owner {
    pub fn party(&self) -> Option<&Name> {
        match self {
            Owner::Nobody => None,
            Owner::Party(name) => Some(name),
        }
    }
}

impl std::fmt::Display for Owner {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Owner::Nobody => write!(out, "nobody"),
            Owner::Party(name) => write!(out, "{name}"),
        }
    }
}

/// What the replicas know about a client.
#[derive(Clone, PartialEq, Eq, Debug, Default, Encode, Decode)]
pub struct ClientRecord {
    /// Its name, which no other client has or had.
    pub name: Blob,
    /// It never changes.
    pub owner: Owner,
    /// Its current keys, and perhaps the previous ones.
    pub keys: List<ClientKeys>,
    /// What it may do.
    pub rights: Rights,
    /// Whether it was revoked. The record stays, so that no other client gets its number.
    pub is_revoked: bool,
}

impl ClientRecord {
    /// The keys of the entries that lead to this client. Those of its name stay when it is revoked.
    fn index_keys(&self) -> BTreeSet<Vec<u8>> {
        let keys = self.keys.iter().flat_map(|keys| [keys.signing, keys.tls]);
        let by_owner = [by_owner(&self.owner), self.name.to_vec()].concat();
        let named = (!self.name.is_empty()).then(|| [by_name(&self.name), by_owner]);
        keys.map(|key| by_key(&key.0)).chain(named.into_iter().flatten()).collect()
    }

    /// Requires the rights to all keys that an operation touches.
    pub(super) fn require(
        &self,
        meter: &Meter,
        touched: impl FnOnce() -> Vec<Touched>,
    ) -> Result<(), Denial> {
        if self.rights.are_unlimited() {
            return Ok(());
        }
        let touched = touched();
        meter.count(
            ITEM.plus(RIGHT.times(self.rights.keys.len() as u64)).times(touched.len() as u64),
        );
        match touched.into_iter().find(|touched| !self.rights.allow(touched)) {
            None => Ok(()),
            Some(Touched { keys, is_written }) => {
                Err(Denial::Forbidden { keys, is_write: is_written })
            }
        }
    }

    /// The record after a revocation.
    pub fn revoked(self) -> ClientRecord {
        let rights = Rights { keys: List::default(), ..Rights::default() };
        ClientRecord { keys: List::default(), rights, is_revoked: true, ..self }
    }

    /// Whether this is the client that has its party's name. It is revoked only with the party
    /// (CM-11).
    pub fn is_party_client(&self) -> bool {
        matches!(&self.owner, Owner::Party(party) if party.as_str().as_bytes() == &*self.name)
    }

    /// Whether this signing key is the client's newest one.
    pub fn is_current_key(&self, key: &PublicKey) -> bool {
        self.keys.first().is_some_and(|current| current.signing == *key)
    }

    /// Whether a request that this key signed is the client's.
    pub fn signs_with(&self, key: &PublicKey, time: Timestamp) -> bool {
        self.keys.iter().any(|keys| keys.signing == *key && keys.are_valid(time))
    }
}

/// The record of a client.
pub(super) fn client_in(tree: &Tree, client: ClientId) -> Option<ClientRecord> {
    tree.get(&client_key(client)).map(|entry| decode(&entry.value.whole()))
}

/// When the record of a client last changed.
pub(super) fn change_of(tree: &Tree, client: ClientId) -> Seq {
    tree.get(&client_key(client)).map_or(Seq::GENESIS, |entry| entry.changed)
}

/// The clients whose records changed after a number, in ascending order.
pub(super) fn clients_since(
    tree: &Tree,
    seq: Option<Seq>,
) -> impl Iterator<Item = (ClientId, ClientRecord)> {
    let entries = match seq {
        None => tree.range(&all_clients()),
        Some(seq) => tree.range(&all_clients()).changed_after(seq),
    };
    entries.map(|(key, entry)| (id_in(key), decode(&entry.value.whole())))
}

/// When a client was last added, changed or revoked.
pub(super) fn last_change(tree: &Tree) -> Seq {
    tree.last_change(&all_clients())
}

/// A read-only operation that begins with these bytes asks for clients.
const QUERY: Frozen<&[u8; 16]> = b"quorate1 clients";

/// Bytes after which an answer lists no more clients. So an answer takes no longer than a plain put
/// (WK-2).
const ENOUGH_BYTES: Frozen<usize> = 8 << 10;

/// Encodes the query for the clients from a number on. Any client may ask.
pub fn query(from: ClientId) -> Blob {
    [&QUERY[..], &from.0.to_be_bytes()].concat().into()
}

/// The first client that a [`query`] asks for. None if the operation is not one.
pub fn decode_query(operation: &[u8]) -> Option<ClientId> {
    Some(ClientId(u32::from_be_bytes(operation.strip_prefix(QUERY)?.try_into().ok()?)))
}

/// Decodes the answer to [`query`]. It may list only the next clients. After the last one, it is
/// empty.
pub fn decode_answer(answer: &[u8]) -> Option<List<(ClientId, ClientRecord)>> {
    wire::decode(answer, MAX_BYTES).ok()
}

/// Answers a query for clients. None if the operation is not one.
pub(super) fn answer(tree: &Tree, operation: &[u8]) -> Option<Vec<u8>> {
    let range = KeyRange { from: client_key(decode_query(operation)?).into(), ..all_clients() };
    let mut bytes = 0;
    let found = tree.range(&range).take_while(|(_, entry)| {
        let is_listed = bytes < ENOUGH_BYTES;
        bytes += entry.value.len();
        is_listed
    });
    let found = found.map(|(key, entry)| (id_in(key), decode(&entry.value.whole())));
    Some(wire::encode(&found.collect::<List<_>>()))
}

pub(super) fn put_client(tree: &mut Tree, client: ClientId, record: &ClientRecord, seq: Seq) {
    let before = client_in(tree, client).map(|before| before.index_keys()).unwrap_or_default();
    let after = record.index_keys();
    for key in before.difference(&after) {
        // The same command may have given this key to another client.
        if tree.get(key).is_some_and(|owner| id_in(&owner.value.whole()) == client) {
            tree.remove(key, seq);
        }
    }
    let id = || Blob::from(client.0.to_be_bytes().to_vec());
    for key in &after {
        drop(tree.put(key, id(), seq));
    }
    if client >= next_client(tree) {
        let next = client.0 + 1;
        tree.put(&key_in(SYSTEM, &[NEXT]), next.to_be_bytes().to_vec().into(), seq);
    }
    tree.put(&client_key(client), wire::encode(record).into(), seq);
}

/// The lowest number that no client ever had.
pub(super) fn next_client(tree: &Tree) -> ClientId {
    tree.get(&key_in(SYSTEM, &[NEXT])).map_or(ClientId(0), |entry| id_in(&entry.value.whole()))
}

pub(super) fn by_key(key: &[u8]) -> Vec<u8> {
    key_in(SYSTEM, &[INDEX, b"key/", key])
}

pub(super) fn by_name(name: &[u8]) -> Vec<u8> {
    key_in(SYSTEM, &[INDEX, b"name/", name])
}

/// The prefix of the entries of an owner's clients. No encoding is a prefix of another.
pub(super) fn by_owner(owner: &Owner) -> Vec<u8> {
    key_in(SYSTEM, &[INDEX, b"owner/", &wire::encode(owner)])
}

fn all_clients() -> KeyRange {
    KeyRange::prefix(key_in(SYSTEM, &[CLIENTS]))
}

pub(super) fn client_key(client: ClientId) -> Vec<u8> {
    key_in(SYSTEM, &[CLIENTS, &client.0.to_be_bytes()])
}

/// The number at the end of a key or value.
pub(super) fn id_in(bytes: &[u8]) -> ClientId {
    let id = bytes.last_chunk().expect("only this module writes these entries");
    ClientId(u32::from_be_bytes(*id))
}

pub(super) fn decode(value: &[u8]) -> ClientRecord {
    wire::decode(value, MAX_BYTES).expect("only this module writes clients")
}
