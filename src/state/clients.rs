//! The clients of the cluster. They are part of the replicated state, so that all replicas agree on who
//! may send requests (CM-1).

use super::denial::Denial;
use super::namespace::{SYSTEM, key_in};
use super::rights::{MAX_RANGES, Rights, Touched};
use super::tree::{KeyRange, Tree};
use super::work::{ITEM, Meter, Work};
use bincode::{Decode, Encode};
use quorate_core::crypto::PublicKey;
use quorate_core::types::{ClientId, MAX_CLIENTS, Seq, Span, Timestamp};
use quorate_core::wire::{self, Blob, List, MAX_BYTES};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum bytes of a client's name.
pub const MAX_NAME_BYTES: usize = 64;

/// The clients that only administrators can add, after managers have added all others.
const RESERVED_CLIENTS: usize = 1_000;

/// The price of comparing the keys of an operation with one range of the client's rights.
const RIGHT: Work = Work(10);

/// The prefix of the clients' entries.
const CLIENTS: &[u8] = b"service/client/";

/// The prefix of the entries that name the client with a name or key.
const OWNERS: &[u8] = b"service/client-of/";

/// The entry with the number of the next client.
const NEXT: &[u8] = b"service/next-client";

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
    fn are_valid(&self, time: Timestamp) -> bool {
        self.until.is_none_or(|until| time <= until)
    }
}

/// What the replicas know about a client.
#[derive(Clone, PartialEq, Eq, Debug, Default, Encode, Decode)]
pub struct ClientRecord {
    /// Its name, which no other client has.
    pub name: Blob,
    /// Its current keys, and perhaps the previous ones.
    pub keys: List<ClientKeys>,
    /// What it may do.
    pub rights: Rights,
    /// Whether it was revoked. The record stays, so that no other client gets its number.
    pub is_revoked: bool,
}

impl ClientRecord {
    /// The keys of the entries that show to whom the name and the keys belong.
    fn owned(&self) -> BTreeSet<Vec<u8>> {
        let name = Some(&self.name).filter(|name| !self.is_revoked && !name.is_empty());
        let name = name.map(|name| key_in(SYSTEM, &[OWNERS, b"name/", name]));
        let keys = self.keys.iter().flat_map(|keys| [keys.signing, keys.tls]);
        keys.map(|key| owner_key(&key)).chain(name).collect()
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

    /// Whether a request that this key signed is the client's.
    pub fn signs_with(&self, key: &PublicKey, time: Timestamp) -> bool {
        self.keys.iter().any(|keys| keys.signing == *key && keys.are_valid(time))
    }
}

/// A change of the clients. It takes effect with the next operation.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub enum ClientChange {
    /// Adds a client. Its number is the lowest that no client ever had.
    Add(ClientRecord),
    /// Replaces the keys of a client. The previous ones remain valid for this time.
    ReplaceKeys(ClientId, PublicKey, PublicKey, Span),
    /// Replaces the rights of a client.
    SetRights(ClientId, Rights),
    /// Revokes a client for ever. Its sessions are deleted.
    Revoke(ClientId),
}

/// Why the clients cannot be changed.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode, thiserror::Error)]
pub enum ClientRefusal {
    /// There is no such client, or it was revoked.
    #[error("client {0} does not exist, or was revoked")]
    Unknown(ClientId),
    /// The name is taken or malformed.
    #[error("a client's name needs 1 to 64 letters, digits, '-', '_' or '.', and must be unique")]
    Name,
    /// A key is weak or taken.
    #[error("a client's keys must be valid, and must not belong to another client")]
    Key,
    /// The rights have too many ranges.
    #[error(
        "the rights of a client have at most {MAX_RANGES} ranges of keys, 16 KiB, and a rate above 0"
    )]
    Rights,
    /// A client would revoke itself.
    #[error("a client cannot revoke itself: use the configuration of another one")]
    Own,
    /// The cluster has too many clients.
    #[error(
        "the cluster has had {MAX_CLIENTS} clients, which is the maximum; the last {RESERVED_CLIENTS} \
         need an administrator"
    )]
    Full,
}

/// The clients as some changes leave them. The changes are written together.
#[derive(Clone)]
pub struct Clients<'a> {
    tree: &'a Tree,
    time: Timestamp,
    changed: BTreeMap<ClientId, ClientRecord>,
}

/// The record of a client.
pub(super) fn client_in(tree: &Tree, client: ClientId) -> Option<ClientRecord> {
    tree.get(&client_key(client)).map(|entry| decode(&entry.value))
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
    entries.map(|(key, entry)| (id_in(key), decode(&entry.value)))
}

/// When a client was last added, changed or revoked.
pub(super) fn last_change(tree: &Tree) -> Seq {
    tree.last_change(&all_clients())
}

/// A read-only operation that begins with these bytes asks for clients.
const QUESTION: &[u8; 16] = b"quorate1 clients";

/// Bytes after which an answer lists no more clients. So an answer takes no longer than a plain put (WK-2).
const ENOUGH_BYTES: usize = 8 << 10;

/// Maximum keys of a client: the current ones, and previous ones that are still valid.
const MAX_KEYS: usize = 4;

/// Encodes the question for the clients from a number on. Any client may ask.
pub fn question(from: ClientId) -> Blob {
    [&QUESTION[..], &from.0.to_be_bytes()].concat().into()
}

/// The first client that a [`question`] asks for. None if the operation is not one.
pub fn decode_question(operation: &[u8]) -> Option<ClientId> {
    Some(ClientId(u32::from_be_bytes(operation.strip_prefix(QUESTION)?.try_into().ok()?)))
}

/// Decodes the answer to [`question`]. It may list only the next clients. After the last one, it is empty.
pub fn decode_answer(answer: &[u8]) -> Option<List<(ClientId, ClientRecord)>> {
    wire::decode(answer, MAX_BYTES).ok()
}

/// Answers a question for clients. None if the operation is not one.
pub(super) fn answer(tree: &Tree, operation: &[u8]) -> Option<Vec<u8>> {
    let range = KeyRange { from: client_key(decode_question(operation)?).into(), ..all_clients() };
    let mut bytes = 0;
    let found = tree.range(&range).take_while(|(_, entry)| {
        let is_listed = bytes < ENOUGH_BYTES;
        bytes += entry.value.len();
        is_listed
    });
    let found = found.map(|(key, entry)| (id_in(key), decode(&entry.value)));
    Some(wire::encode(&found.collect::<List<_>>()))
}

pub(super) fn put_client(tree: &mut Tree, client: ClientId, record: &ClientRecord, seq: Seq) {
    let before = client_in(tree, client).map(|before| before.owned()).unwrap_or_default();
    let after = record.owned();
    for key in before.difference(&after) {
        // The same command may have given it to another client.
        if tree.get(key).is_some_and(|owner| id_in(&owner.value) == client) {
            tree.remove(key, seq);
        }
    }
    let id = || Blob::from(client.0.to_be_bytes().to_vec());
    after.iter().for_each(|key| drop(tree.put(key, id(), seq)));
    if client >= next_client(tree) {
        let next = client.0 + 1;
        tree.put(&key_in(SYSTEM, &[NEXT]), next.to_be_bytes().to_vec().into(), seq);
    }
    tree.put(&client_key(client), wire::encode(record).into(), seq);
}

/// The lowest number that no client ever had.
fn next_client(tree: &Tree) -> ClientId {
    tree.get(&key_in(SYSTEM, &[NEXT])).map_or(ClientId(0), |entry| id_in(&entry.value))
}

fn owner_key(key: &PublicKey) -> Vec<u8> {
    key_in(SYSTEM, &[OWNERS, b"key/", &key.0])
}

fn all_clients() -> KeyRange {
    KeyRange::prefix(&key_in(SYSTEM, &[CLIENTS]))
}

fn client_key(client: ClientId) -> Vec<u8> {
    key_in(SYSTEM, &[CLIENTS, &client.0.to_be_bytes()])
}

/// The number at the end of a key or value.
fn id_in(bytes: &[u8]) -> ClientId {
    let id = bytes.last_chunk().expect("only this module writes these entries");
    ClientId(u32::from_be_bytes(*id))
}

fn decode(value: &[u8]) -> ClientRecord {
    wire::decode(value, MAX_BYTES).expect("only this module writes clients")
}

impl<'a> Clients<'a> {
    pub(super) fn new(tree: &'a Tree, time: Timestamp) -> Clients<'a> {
        Clients { tree, time, changed: BTreeMap::new() }
    }

    /// The record of a client.
    pub fn get(&self, client: ClientId) -> Option<ClientRecord> {
        self.changed.get(&client).cloned().or_else(|| client_in(self.tree, client))
    }

    /// Whether a client has any of these names and keys.
    fn are_owned(&self, wanted: &BTreeSet<Vec<u8>>) -> bool {
        let is_unchanged = |id: ClientId| !self.changed.contains_key(&id);
        let has_owner = |key: &Vec<u8>| {
            self.tree.get(key).is_some_and(|owner| is_unchanged(id_in(&owner.value)))
        };
        wanted.iter().any(has_owner)
            || self.changed.values().any(|record| !record.owned().is_disjoint(wanted))
    }

    /// Makes a change. Administrators can add clients when managers cannot any more.
    pub fn apply(&mut self, change: &ClientChange, by_admins: bool) -> Result<(), ClientRefusal> {
        let (client, record) = match change {
            ClientChange::Add(new) => {
                let last = self.changed.last_key_value().map_or(0, |(id, _)| id.0 + 1);
                let id = next_client(self.tree).0.max(last);
                let reserved = if by_admins { 0 } else { RESERVED_CLIENTS };
                if id as usize >= MAX_CLIENTS - reserved {
                    return Err(ClientRefusal::Full);
                }
                let is_allowed = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_.".contains(byte);
                let is_valid = (1..=MAX_NAME_BYTES).contains(&new.name.len())
                    && new.name.iter().all(is_allowed);
                let name = ClientRecord { name: new.name.clone(), ..ClientRecord::default() };
                if !is_valid || self.are_owned(&name.owned()) {
                    return Err(ClientRefusal::Name);
                }
                let [keys] = new.keys[..] else { return Err(ClientRefusal::Key) };
                self.require_free(&keys)?;
                (ClientId(id), ClientRecord { is_revoked: false, ..new.clone() })
            }
            ClientChange::ReplaceKeys(client, signing, tls, overlap) => {
                let mut record = self.present(*client)?;
                let keys = ClientKeys { signing: *signing, tls: *tls, until: None };
                self.require_free(&keys)?;
                // The agreed time may lag. So keys that must not remain valid are removed.
                let until = Timestamp(self.time.0.saturating_add(overlap.0));
                let former = |keys: &ClientKeys| ClientKeys {
                    until: Some(keys.until.map_or(until, |earlier| earlier.min(until))),
                    ..*keys
                };
                let former = record.keys.iter().map(former);
                let former = former.filter(|keys| overlap.0 > 0 && keys.are_valid(self.time));
                record.keys = std::iter::once(keys).chain(former).take(MAX_KEYS).collect();
                (*client, record)
            }
            ClientChange::SetRights(client, rights) => {
                (*client, ClientRecord { rights: rights.clone(), ..self.present(*client)? })
            }
            ClientChange::Revoke(client) => {
                let ClientRecord { name, rights, .. } = self.present(*client)?;
                // The quota still slows down the expiry of its leases (WK-3).
                let rights = Rights { max_bytes: rights.max_bytes, ..Rights::default() };
                (*client, ClientRecord { name, keys: List::default(), rights, is_revoked: true })
            }
        };
        if !record.rights.are_valid() {
            return Err(ClientRefusal::Rights);
        }
        self.changed.insert(client, record);
        Ok(())
    }

    fn present(&self, client: ClientId) -> Result<ClientRecord, ClientRefusal> {
        let record = self.get(client).filter(|record| !record.is_revoked);
        record.ok_or(ClientRefusal::Unknown(client))
    }

    /// Requires valid keys that no client has.
    fn require_free(&self, new: &ClientKeys) -> Result<(), ClientRefusal> {
        let ClientKeys { signing, tls, until } = *new;
        let are_valid = signing.listed().is_ok() && tls.listed().is_ok() && until.is_none();
        if signing == tls
            || !are_valid
            || self.are_owned(&[signing, tls].iter().map(owner_key).collect())
        {
            return Err(ClientRefusal::Key);
        }
        Ok(())
    }

    /// The changed clients.
    pub fn changed(&self) -> impl Iterator<Item = ClientId> {
        self.changed.keys().copied()
    }

    pub(super) fn into_changed(self) -> BTreeMap<ClientId, ClientRecord> {
        self.changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// WK-3
    #[test]
    fn revoked_client_keeps_only_its_quota() {
        let (mut tree, client) = (Tree::new(), ClientId(0));
        let quota = Rights { max_bytes: Some(9), ..Rights::default() };
        let rights = Rights { is_manager: true, ..quota.clone() };
        put_client(&mut tree, client, &ClientRecord { rights, ..ClientRecord::default() }, Seq(0));
        let mut clients = Clients::new(&tree, Timestamp(0));
        assert_eq!(clients.apply(&ClientChange::Revoke(client), true), Ok(()));
        assert_eq!(clients.get(client).map(|record| record.rights), Some(quota));
    }
}
