//! A draft of the clients, the policies and the protocol's own entries, which a command changes.

use super::clients::{
    self, ClientKeys, ClientRecord, MAX_KEYS, Owner, client_in, id_in, put_client,
};
use super::data::{RawData, TreeChange};
use super::policy::{self, Amendment, MAX_AMENDMENTS, Policy, PolicyRefusal, Protection};
use super::rights::{MAX_RANGES, Rights};
use super::state::{Moment, protocol_key, system_key};
use super::tree::{KeyRange, Tree};
use super::work::Meter;
use super::{RawContext, RawService, RawSnapshot};
use bincode::{Decode, Encode};
use quorate_core::crypto::PublicKey;
use quorate_core::name::Name;
use quorate_core::types::{ClientId, MAX_CLIENTS, Span, Timestamp};
use quorate_core::wire::{self, Blob};
use std::borrow::Cow;
use std::collections::BTreeSet;

/// Why the clients cannot be changed, whoever asks.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode, thiserror::Error)]
pub enum ClientRefusal {
    #[error("this client does not exist, or was revoked: see 'quorate client list'")]
    Unknown,
    #[error(
        "a client or an administrator has or had this name, and names are never reused: choose another"
    )]
    NameUsed,
    #[error(
        "the keys are invalid, or a client already has them: create others with 'quorate client new'"
    )]
    Key,
    #[error(
        "the rights of a client have at most {MAX_RANGES} ranges of keys and 16 KiB, and a rate above 0"
    )]
    Rights,
    #[error("the cluster has had {MAX_CLIENTS} clients, which is the maximum")]
    Full,
}

/// The clients and the protocol's entries as a command leaves them. To undo changes, keep a clone.
///
/// It enforces what holds for all clients. The caller decides who may make a change.
#[derive(Clone)]
pub struct Registry<'a> {
    service: &'a dyn RawService,
    tree: Cow<'a, Tree>,
    context: &'a RawContext,
    changed: BTreeSet<ClientId>,
    changed_data: Vec<TreeChange>,
    /// How long the sender must wait because of its debt (WK-2).
    retry_after: Span,
    /// Whether the sender pays for the command.
    pub(super) is_charged: bool,
}

/// What the state adopts from a [`Registry`].
pub(super) struct RegistryChanges {
    pub(super) tree: Tree,
    pub(super) clients: BTreeSet<ClientId>,
    /// The changes of the service's data, of which watches and auditors must learn.
    pub(super) data: Vec<TreeChange>,
}

impl<'a> Registry<'a> {
    pub(super) fn new(
        service: &'a dyn RawService,
        tree: &'a Tree,
        context: &'a RawContext,
        retry_after: Span,
    ) -> Registry<'a> {
        Registry {
            service,
            tree: Cow::Borrowed(tree),
            context,
            changed: BTreeSet::new(),
            changed_data: Vec::new(),
            retry_after,
            is_charged: false,
        }
    }

    /// None if nothing was written.
    pub(super) fn finish(self) -> Option<RegistryChanges> {
        let Cow::Owned(tree) = self.tree else { return None };
        Some(RegistryChanges { tree, clients: self.changed, data: self.changed_data })
    }

    /// Makes the sender pay for the command as for an operation (WK-2). If it is in debt, returns
    /// how long it must wait.
    pub fn charge_sender(&mut self) -> Result<(), Span> {
        self.is_charged = self.retry_after == Span::ZERO;
        if self.is_charged { Ok(()) } else { Err(self.retry_after) }
    }

    /// The batch that executes the command.
    pub fn moment(&self) -> Moment {
        Moment { seq: self.context.seq, time: self.context.time }
    }

    /// Like [`State::system`](crate::State::system).
    pub fn system(&self, name: &[u8]) -> Option<Blob> {
        self.tree.get(&system_key(name)).map(|entry| entry.value.to_blob())
    }

    /// Like [`State::set_system`](crate::State::set_system).
    pub fn set_system(&mut self, name: &[u8], value: Blob) {
        self.tree.to_mut().put(&protocol_key(name), value, self.context.seq);
    }

    /// Replaces the value of each of the protocol's entries whose name has this prefix.
    pub fn update_system(&mut self, prefix: &[u8], update: impl Fn(&Blob) -> Blob) {
        let before = Tree::clone(&self.tree);
        for (key, entry) in before.range(&KeyRange::prefix(protocol_key(prefix))) {
            self.tree.to_mut().put(key, update(&entry.value.to_blob()), self.context.seq);
        }
    }

    /// Moves the ends of all previous keys back with the agreed time (TM-6).
    pub(super) fn set_time_back(&mut self, step: Span) {
        let before = Tree::clone(&self.tree);
        for (client, record) in clients::clients_since(&before, None) {
            let shift = |keys: &ClientKeys| ClientKeys {
                until: keys.until.map(|until| until.minus(step)),
                ..*keys
            };
            let keys = record.keys.iter().map(shift).collect();
            if keys != record.keys {
                self.put(client, &ClientRecord { keys, ..record });
            }
        }
    }

    /// The record of a client that was not revoked.
    pub fn client(&self, client: ClientId) -> Result<ClientRecord, ClientRefusal> {
        let record = client_in(&self.tree, client).filter(|record| !record.is_revoked);
        record.ok_or(ClientRefusal::Unknown)
    }

    /// The client with this name, even if it was revoked.
    pub fn find(&self, name: &[u8]) -> Option<(ClientId, ClientRecord)> {
        let client = id_in(&self.tree.get(&clients::by_name(name))?.value.whole());
        Some((client, client_in(&self.tree, client)?))
    }

    /// The clients of an owner, revoked ones included.
    pub fn owned_by(&self, owner: &Owner) -> Vec<ClientId> {
        let entries = self.tree.range(&KeyRange::prefix(clients::by_owner(owner)));
        entries.map(|(_, entry)| id_in(&entry.value.whole())).collect()
    }

    /// Whether any client has a key, and so is not revoked.
    pub fn has_clients(&self) -> bool {
        self.tree.range(&KeyRange::prefix(clients::by_key(b""))).next().is_some()
    }

    /// Adds a client with a signing key and a TLS key. Its number is the lowest that no client ever
    /// had.
    pub fn add(
        &mut self,
        name: Blob,
        owner: Owner,
        keys: [PublicKey; 2],
        rights: Rights,
    ) -> Result<ClientId, ClientRefusal> {
        let client = clients::next_client(&self.tree);
        if client.0 as usize >= MAX_CLIENTS {
            return Err(ClientRefusal::Full);
        }
        if self.find(&name).is_some() {
            return Err(ClientRefusal::NameUsed);
        }
        let keys = vec![self.require_free(keys)?].into();
        let rights = require_valid(rights)?;
        self.put(client, &ClientRecord { name, owner, keys, rights, is_revoked: false });
        Ok(client)
    }

    /// Replaces the keys of a client. The previous ones remain valid for `overlap` (CM-3).
    pub fn replace_keys(
        &mut self,
        client: ClientId,
        keys: [PublicKey; 2],
        overlap: Span,
    ) -> Result<(), ClientRefusal> {
        let mut record = self.client(client)?;
        let keys = self.require_free(keys)?;
        // The agreed time may lag. So keys that must not remain valid are removed.
        let until = Timestamp(self.context.time.0.saturating_add(overlap.0));
        let previous = |keys: &ClientKeys| ClientKeys {
            until: Some(keys.until.map_or(until, |earlier| earlier.min(until))),
            ..*keys
        };
        let previous = record
            .keys
            .iter()
            .map(previous)
            .filter(|keys| overlap.0 > 0 && keys.are_valid(self.context.time));
        record.keys = std::iter::once(keys).chain(previous).take(MAX_KEYS).collect();
        self.put(client, &record);
        Ok(())
    }

    pub fn set_rights(&mut self, client: ClientId, rights: Rights) -> Result<(), ClientRefusal> {
        let rights = require_valid(rights)?;
        let record = self.client(client)?;
        if rights != record.rights {
            self.put(client, &ClientRecord { rights, ..record });
        }
        Ok(())
    }

    /// Revokes a client forever, unless it is revoked already.
    pub fn revoke(&mut self, client: ClientId) {
        let Ok(record) = self.client(client) else { return };
        self.put(client, &record.revoked());
    }

    /// All policies, in the order of their prefixes.
    pub fn policies(&self) -> impl Iterator<Item = Protection> {
        policy::all(&self.tree)
    }

    /// The policy of exactly this prefix.
    pub fn policy(&self, prefix: &[u8]) -> Option<Policy> {
        let next = policy::ending_after(&self.tree, prefix).next();
        next.filter(|next| *next.prefix == *prefix).map(|next| next.policy)
    }

    /// Sets or replaces the policy of a prefix (PO-1).
    pub fn set_policy(&mut self, new: &Protection) -> Result<(), PolicyRefusal> {
        policy::require_settable(&new.prefix, &new.policy, self.policies())?;
        let key = policy::entry_key(&new.prefix)?;
        let old = self.policy(&new.prefix);
        let is_unused = self
            .service
            .is_unused(&new.prefix, &RawSnapshot::new(&self.tree))
            .ok_or(PolicyRefusal::Unsupported)?;
        if !(is_unused || old.is_some_and(|old| new.policy.may_take_over_from(&old))) {
            return Err(PolicyRefusal::NotEmpty);
        }

        // Release 0.7 refuses a program at this point if its module is missing. An earlier check
        // would give some proposals another result than they have there (PO-7).
        if new.policy.is_program() {
            return Err(PolicyRefusal::NoModule);
        }
        self.tree.to_mut().put(&key, wire::encode(new).into(), self.context.seq);
        Ok(())
    }

    /// Lifts the policy of exactly this prefix, if it has one.
    pub fn lift_policy(&mut self, prefix: &[u8]) -> Result<(), PolicyRefusal> {
        // Different prefixes can have the same end.
        if self.policy(prefix).is_some() {
            self.tree.to_mut().remove(&policy::entry_key(prefix)?, self.context.seq);
        }
        Ok(())
    }

    /// Deletes or reassigns protected keys (PO-6).
    pub fn amend(&mut self, amendments: &[Amendment]) -> Result<(), PolicyRefusal> {
        let keys = BTreeSet::from_iter(amendments.iter().map(|amendment| &amendment.key));
        if keys.len() != amendments.len() || !(1..=MAX_AMENDMENTS).contains(&keys.len()) {
            return Err(PolicyRefusal::Amendments);
        }
        let mut with_writers = Vec::new();
        for amendment in amendments {
            let writer = match &amendment.reassignment {
                Some(reassignment) => self.first_client_of(&reassignment.party)?,
                None => self.context.client,
            };
            with_writers.push((amendment, writer));
        }

        // Enough administrators have approved this work, and its size is limited. So it has no cap.
        let RawContext { seq, client, .. } = *self.context;
        let meter = Meter::without_cap();
        let mut data =
            RawData::new(self.tree.to_mut(), &mut self.changed_data, &meter, seq, client);
        self.service.amend(&with_writers, self.context, &mut data)
    }

    /// The oldest client of a party that was not revoked. That is usually the one with its name.
    fn first_client_of(&self, party: &Name) -> Result<ClientId, PolicyRefusal> {
        let clients = self.owned_by(&Owner::Party(party.clone())).into_iter();
        let first = clients.filter(|client| self.client(*client).is_ok()).min();
        first.ok_or_else(|| PolicyRefusal::NoClient(party.clone()))
    }

    fn put(&mut self, client: ClientId, record: &ClientRecord) {
        put_client(self.tree.to_mut(), client, record, self.context.seq);
        self.changed.insert(client);
    }

    /// Requires valid keys that no client has.
    fn require_free(&self, [signing, tls]: [PublicKey; 2]) -> Result<ClientKeys, ClientRefusal> {
        let is_free = |key: PublicKey| {
            key.listed().is_ok() && self.tree.get(&clients::by_key(&key.0)).is_none()
        };
        let are_free = signing != tls && is_free(signing) && is_free(tls);
        are_free.then_some(ClientKeys { signing, tls, until: None }).ok_or(ClientRefusal::Key)
    }
}

fn require_valid(rights: Rights) -> Result<Rights, ClientRefusal> {
    rights.are_valid().then_some(rights).ok_or(ClientRefusal::Rights)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::types::Seq;
    use quorate_core::wire::List;

    struct NoService;

    impl RawService for NoService {
        fn apply(&self, _: &crate::RawContext, _: &[u8], _: &mut crate::RawData<'_>) -> Vec<u8> {
            Vec::new()
        }

        fn query(&self, _: ClientId, _: &[u8], _: &RawSnapshot<'_>) -> Vec<u8> {
            Vec::new()
        }
    }

    const NOW: Moment = Moment { seq: Seq(1), time: Timestamp(0) };

    fn state() -> crate::State {
        crate::State::genesis(std::sync::Arc::new(NoService), Default::default(), [])
    }

    /// PO-2
    #[test]
    fn service_that_would_not_enforce_a_policy_gets_none() {
        let policy = Protection { prefix: "a/".into(), policy: Policy::WriteOnce, since: 1 };
        state().with_registry(NOW, |registry| {
            assert_eq!(registry.set_policy(&policy), Err(PolicyRefusal::Unsupported));
        });
    }

    #[test]
    fn revoked_client_keeps_no_rights() {
        let mut state = state();
        let client = ClientId(0);
        let rights = Rights { max_rate: Some(1), max_bytes: Some(9), ..Rights::default() };
        state.set_client(client, ClientRecord { rights, ..ClientRecord::default() }, Seq(0));
        state.with_registry(NOW, |registry| registry.revoke(client));
        assert_eq!(
            client_in(state.tree(), client).map(|record| record.rights),
            Some(Rights { keys: List::default(), ..Rights::default() })
        );
    }
}
