//! Model of the clients: who may send requests, and which keys they may use (CM).
//!
//! In simulations, only hostile clients are changed.

use quorate_core::crypto::PublicKey;
use quorate_core::types::{ClientId, Span, Timestamp};
use quorate_core::wire::Blob;
use quorate_kv::model::{Caller, is_within};
use quorate_kv::{Action, KvOperation};
use quorate_message::{ClientChange, ClientRequest, CommandRefusal, Genesis, Request};
use quorate_state::{ClientKeys, ClientRecord, ClientRefusal, Denial, KeyRange, Owner, Rights};
use std::collections::BTreeMap;

/// All clients that ever existed, by number.
#[derive(Clone, Debug)]
pub struct Clients {
    records: Vec<ClientRecord>,
    /// Until when the executed operations of clients with a maximum rate are enough.
    paid: BTreeMap<ClientId, u64>,
}

impl Clients {
    /// Returns the clients of the genesis.
    pub fn new(genesis: &Genesis) -> Clients {
        let keys = genesis.clients.iter().zip(&genesis.client_identities);
        let record = |(id, (signing, tls)): (usize, (&PublicKey, &PublicKey))| ClientRecord {
            name: Blob::from(genesis.client_profiles[id].name.as_str()),
            keys: vec![ClientKeys { signing: *signing, tls: *tls, until: None }].into(),
            owner: (genesis.client_profiles[id].owner.clone())
                .filter(|owner| genesis.admins.names.contains(owner))
                .map_or(Owner::Nobody, Owner::Party),
            rights: genesis.client_profiles[id].rights.clone(),
            is_revoked: false,
        };
        Clients { records: keys.enumerate().map(record).collect(), paid: BTreeMap::new() }
    }

    /// Returns all clients, by number.
    pub fn records(&self) -> &[ClientRecord] {
        &self.records
    }

    /// Returns why a client gets no answer to a quorum read. Its rate does not count (WK-2).
    pub fn refusal_of_read(&self, client: ClientId, operation: &[u8]) -> Option<Denial> {
        match self.records.get(client.0 as usize).filter(|record| !record.is_revoked) {
            Some(record) => forbidden(record, operation),
            None => Some(Denial::Unlisted),
        }
    }

    /// Returns a client with the rights that matter for leases.
    pub fn caller(&self, id: ClientId) -> Caller {
        let rights = &self.records[id.0 as usize].rights;
        let covers_all = |access| is_allowed(rights, &KeyRange::all(), access);
        let has_all_rights = covers_all(Access::Read) && covers_all(Access::Write);
        Caller { id, has_all_rights, may_write: rights.keys.iter().any(|right| right.write) }
    }

    pub fn is_revoked(&self, index: usize) -> bool {
        self.records.get(index).is_some_and(|record| record.is_revoked)
    }

    /// Whether the client of a request has the key that the request names.
    pub fn is_signed(&self, request: &Request, time: Timestamp) -> bool {
        let record = self.records.get(request.client.0 as usize);
        record.is_some_and(|record| {
            record.keys.iter().any(|keys| {
                keys.signing == request.key && keys.until.is_none_or(|until| until >= time)
            })
        })
    }

    /// Returns why a client may not execute an operation.
    pub fn refusal(&mut self, client: ClientId, operation: &[u8], time: u64) -> Option<Denial> {
        let record = &self.records[client.0 as usize];
        let paid = self.paid.entry(client).or_default();
        let late = (*paid).saturating_sub(time + 1_000_000);
        if late > 0 {
            return Some(Denial::RateLimited { retry_after: Span(late) });
        }
        if let Some(rate) = record.rights.max_rate {
            *paid = time.max(*paid) + 1_000_000 / u64::from(rate);
        }
        forbidden(record, operation)
    }

    pub fn set_time_back(&mut self, step: u64) {
        let keys = self.records.iter_mut().flat_map(|record| &mut record.keys.0);
        let ends = keys.filter_map(|keys| keys.until.as_mut()).map(|until| &mut until.0);
        ends.chain(self.paid.values_mut()).for_each(|time| *time = time.saturating_sub(step));
    }

    fn position(&self, name: &[u8]) -> Option<usize> {
        self.records.iter().position(|record| *record.name == *name)
    }

    fn new_keys(&self, request: &ClientRequest) -> Result<ClientKeys, ClientRefusal> {
        let [signing, tls] = request.keys;
        let mut all = self.records.iter().flat_map(|record| &record.keys);
        if all.any(|keys| keys.signing == signing || keys.tls == tls) {
            return Err(ClientRefusal::Key);
        }
        Ok(ClientKeys { signing, tls, until: None })
    }

    /// Makes a change that `by` has started (CM-6). Returns the client if it got keys.
    pub fn change(
        &mut self,
        change: &ClientChange,
        by: &Owner,
        time: u64,
    ) -> Result<Option<ClientId>, CommandRefusal> {
        let name = change.name().to_blob();
        let index = self.position(&name);
        let id = |index: usize| u32::try_from(index).ok().map(ClientId);
        match change {
            ClientChange::Add { request, .. } | ClientChange::Rotate { request, .. }
                if request.owner != *by =>
            {
                Err(CommandRefusal::NotOwner)
            }
            ClientChange::Add { request, rights } => {
                if index.is_some() {
                    return Err(ClientRefusal::NameUsed.into());
                }
                let (keys, rights) = (vec![self.new_keys(request)?].into(), rights.clone());
                self.records.push(ClientRecord {
                    name,
                    owner: by.clone(),
                    keys,
                    rights,
                    is_revoked: false,
                });
                Ok(id(self.records.len() - 1))
            }
            ClientChange::Rotate { request, overlap } => {
                let (index, new) = (index.ok_or(ClientRefusal::Unknown)?, self.new_keys(request));
                let record = &mut self.records[index];
                if record.owner != *by {
                    return Err(CommandRefusal::NotOwner);
                } else if record.is_revoked {
                    return Err(ClientRefusal::Unknown.into());
                }
                let ends = time + overlap.0;
                record.keys.0.retain(|keys| keys.until.is_none_or(|until| until.0 >= time));
                for keys in &mut record.keys.0 {
                    keys.until =
                        Some(Timestamp(keys.until.map_or(ends, |until| until.0.min(ends))));
                }
                record.keys.0.insert(0, new?);
                record.keys.0.truncate(4);
                Ok(id(index))
            }
            ClientChange::SetRights { to, .. } => {
                let record =
                    index.map(|index| &mut self.records[index]).filter(|it| !it.is_revoked);
                let record = record.ok_or(ClientRefusal::Unknown)?;
                record.rights = to.clone();
                Ok(None)
            }
            ClientChange::Revoke { .. } => {
                let record = &mut self.records[index.ok_or(ClientRefusal::Unknown)?];
                revoke(record);
                Ok(None)
            }
        }
    }

    /// Revokes each client whose owner is gone (CM-11). Returns their number.
    ///
    /// It looks at all clients, so it also finds orphans that the replicas overlook.
    pub fn revoke_orphans(&mut self, admins: &[quorate_core::name::Name]) -> u32 {
        let mut count = 0;
        for record in &mut self.records {
            let is_orphan = matches!(&record.owner, Owner::Party(name) if !admins.contains(name));
            if is_orphan && !record.is_revoked {
                revoke(record);
                count += 1;
            }
        }
        count
    }
}

fn revoke(record: &mut ClientRecord) {
    (record.is_revoked, record.rights) = (true, Rights::default());
    record.rights.keys.0.clear();
    record.keys.0.clear();
}

/// How an operation uses keys.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Access {
    Read,
    Write,
}

/// Names the first keys of an operation to which the client has no right (CM-4).
fn forbidden(record: &ClientRecord, operation: &[u8]) -> Option<Denial> {
    let operation = KvOperation::from_bytes(operation).ok()?;
    operation.check().ok()?;
    let mut needed = accesses(&operation).into_iter();
    let (keys, access) =
        needed.find(|(keys, access)| !is_allowed(&record.rights, keys, *access))?;
    Some(Denial::Forbidden { keys, is_write: access == Access::Write })
}

/// Whether rights cover a range. A gap would begin with the range, or at the end of a right.
fn is_allowed(rights: &Rights, keys: &KeyRange, access: Access) -> bool {
    let granted = rights.keys.iter().filter(|right| match access {
        Access::Read => right.read,
        Access::Write => right.write,
    });
    let ends = granted.clone().filter_map(|right| right.keys.until.as_ref());
    let mut gaps = ends.chain([&keys.from]).filter(|key| is_within(keys, key));
    gaps.all(|key| granted.clone().any(|right| is_within(&right.keys, key)))
}

/// The keys that an operation may use, in both branches of a transaction.
fn accesses(operation: &KvOperation) -> Vec<(KeyRange, Access)> {
    match operation {
        KvOperation::Do(action) => accesses_of_action(action, false),
        KvOperation::Txn(blocks) => {
            let compares = blocks.iter().flat_map(|block| &block.compares);
            let actions = blocks.iter().flat_map(|block| block.then.iter().chain(&block.otherwise));
            let compared = compares.map(|compare| (compare.keys.clone(), Access::Read));
            compared.chain(actions.flat_map(|action| accesses_of_action(action, true))).collect()
        }
        KvOperation::Watch(watch) => vec![(watch.keys.clone(), Access::Read)],
        KvOperation::CheckRead(keys) => vec![(keys.clone(), Access::Read)],
        KvOperation::Compact(_) => vec![(KeyRange::all(), Access::Write)],
        KvOperation::RaiseRevision(_) => {
            vec![(KeyRange::all(), Access::Write), (KeyRange::all(), Access::Read)]
        }
        KvOperation::Usage => vec![(KeyRange::all(), Access::Read)],
        KvOperation::Revision
        | KvOperation::Size
        | KvOperation::Lease(_)
        | KvOperation::Consent(_) => Vec::new(),
    }
}

fn accesses_of_action(action: &Action, is_in_transaction: bool) -> Vec<(KeyRange, Access)> {
    let (keys, is_blind) = match action {
        Action::Nested(_) => return Vec::new(),
        Action::Range(range) => return vec![(range.keys.clone(), Access::Read)],
        Action::Delete(delete) => {
            let is_one_key = delete.keys == KeyRange::single(&delete.keys.from);
            (delete.keys.clone(), is_one_key && !is_in_transaction && !delete.returns_previous)
        }
        Action::Put(put) => {
            let replaces_all = put.value.is_some() && put.lease.is_some();
            (KeyRange::single(&put.key), replaces_all && !put.returns_previous)
        }
    };
    let read = (!is_blind).then(|| (keys.clone(), Access::Read));
    [(keys, Access::Write)].into_iter().chain(read).collect()
}
