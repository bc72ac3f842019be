//! Model of the clients: who may send requests, and which keys they may use (CM).

use quorate_core::crypto::PublicKey;
use quorate_core::name::Name;
use quorate_core::types::{ClientId, Span, Timestamp};
use quorate_core::wire::{self, Blob};
use quorate_kv::model::{Caller, is_within, refusal_of_version};
use quorate_kv::{Action, KvOperation};
use quorate_message::Genesis;
use quorate_message::Request;
use quorate_message::batch::Lane;
use quorate_state::{
    ClientKeys, ClientRecord, ClientRefusal, Denial, KeyRange, Owner, Right, Rights,
};
use std::collections::BTreeMap;

/// All clients that ever existed, by number.
#[derive(Clone, Debug)]
pub struct Clients {
    records: Vec<ClientRecord>,
    /// For each client with a maximum rate, the time until which its executed operations have used
    /// up that rate.
    paid: BTreeMap<ClientId, u64>,
    /// Until when the size of the current request pays for its operations.
    prepaid: u64,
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
        Clients {
            records: keys.enumerate().map(record).collect(),
            paid: BTreeMap::new(),
            prepaid: 0,
        }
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
        // Separate rights to read and to write everything are not all rights (CM-4).
        let is_all = |right: &Right| right.read && right.write && right.keys == KeyRange::all();
        let has_all_rights = rights.keys.iter().any(is_all);
        let may_write = rights.keys.iter().any(|right| right.write);
        Caller { id, has_all_rights, may_write, quota: rights.max_bytes }
    }

    pub fn is_revoked(&self, index: usize) -> bool {
        self.records.get(index).is_some_and(|record| record.is_revoked)
    }

    /// Whether a client may sign with this key at this time.
    pub fn has_key(&self, client: ClientId, key: PublicKey, time: Timestamp) -> bool {
        let is_valid =
            |keys: &ClientKeys| keys.signing == key && keys.until.is_none_or(|until| until >= time);
        self.records.get(client.0 as usize).is_some_and(|record| record.keys.iter().any(is_valid))
    }

    /// Returns why a client may not execute an operation.
    pub fn refusal(
        &mut self,
        client: ClientId,
        operation: &[u8],
        time: u64,
        version: u16,
    ) -> Option<Denial> {
        let record = &self.records[client.0 as usize];
        let paid = self.paid.entry(client).or_default();
        let late = (*paid).saturating_sub(time + 1_000_000);
        if late > 0 && *paid >= self.prepaid {
            return Some(Denial::RateLimited { retry_after: Span(late) });
        }
        if let Some(rate) = record.rights.max_rate {
            *paid = time.max(*paid) + 1_000_000 / u64::from(rate);
        }
        refusal_of_version(operation, version).or_else(|| forbidden(record, operation))
    }

    /// Returns until when a request's size alone makes its client pay, if it does (WK-2).
    pub fn paid_for_size(&self, request: &Request, time: u64) -> Option<u64> {
        let rights = &self.records[request.client.0 as usize].rights;
        let bytes_per_second = 65_536 * u64::from(rights.max_rate?);

        let paid = self.paid.get(&request.client).map_or(time, |paid| time.max(*paid));
        let max_debt = match Lane::of(&request.operations) {
            Lane::Control => 121_000_000,
            Lane::Data => 1_000_000,
        };
        let price = (wire::size(request) as u64 + 512) * 1_000_000 / bytes_per_second;
        (paid <= time + max_debt).then_some(paid + price)
    }

    /// Begins a request, whose size may make its client pay until some time.
    pub fn prepay(&mut self, client: ClientId, until: Option<u64>, time: u64) {
        let is_admitted = self.paid.get(&client).is_none_or(|paid| *paid <= time + 1_000_000);
        self.prepaid = until.filter(|_| is_admitted).unwrap_or(0);
    }

    pub fn pay_at_least(&mut self, client: ClientId, until: u64) {
        let paid = self.paid.entry(client).or_default();
        *paid = until.max(*paid);
    }

    /// The longest time for which a correct primary holds back any client for its debt (SC-4).
    pub fn longest_hold(&self, time: Timestamp) -> Span {
        let latest = self.paid.values().copied().max().unwrap_or(0);
        Span(latest.saturating_sub(time.0 + 1_000_000))
    }

    pub fn set_time_back(&mut self, step: u64) {
        let keys = self.records.iter_mut().flat_map(|record| &mut record.keys.0);
        let ends = keys.filter_map(|keys| keys.until.as_mut()).map(|until| &mut until.0);
        for time in ends.chain(self.paid.values_mut()) {
            *time = time.saturating_sub(step);
        }
    }

    /// Finds a client, even if it was revoked.
    pub fn named(&self, name: &Name) -> Option<&ClientRecord> {
        self.records.iter().find(|record| record.name == name.to_blob())
    }

    /// Finds the number of a client that was not revoked.
    fn index_of(&self, name: &Name) -> Result<usize, ClientRefusal> {
        let is_it = |record: &ClientRecord| record.name == name.to_blob() && !record.is_revoked;
        self.records.iter().position(is_it).ok_or(ClientRefusal::Unknown)
    }

    fn new_keys(&self, [signing, tls]: [PublicKey; 2]) -> Result<ClientKeys, ClientRefusal> {
        let all = self.records.iter().flat_map(|record| &record.keys);
        let mut used = all.flat_map(|keys| [keys.signing, keys.tls]);
        if signing == tls || used.any(|key| key == signing || key == tls) {
            return Err(ClientRefusal::Key);
        }
        Ok(ClientKeys { signing, tls, until: None })
    }

    pub fn add(
        &mut self,
        name: &Name,
        owner: &Owner,
        keys: [PublicKey; 2],
        rights: &Rights,
    ) -> Result<ClientId, ClientRefusal> {
        if self.named(name).is_some() {
            return Err(ClientRefusal::NameUsed);
        }
        self.records.push(ClientRecord {
            name: name.to_blob(),
            owner: owner.clone(),
            keys: vec![self.new_keys(keys)?].into(),
            rights: valid(rights)?,
            is_revoked: false,
        });
        Ok(ClientId(self.records.len() as u32 - 1))
    }

    /// CM-3
    pub fn rotate(
        &mut self,
        name: &Name,
        keys: [PublicKey; 2],
        time: u64,
        overlap: Span,
    ) -> Result<ClientId, ClientRefusal> {
        let index = self.index_of(name)?;
        let new = self.new_keys(keys)?;
        let all = &mut self.records[index].keys.0;
        all.retain(|keys| overlap > Span::ZERO && keys.until.is_none_or(|until| until.0 >= time));
        let ends = Timestamp(time + overlap.0);
        for keys in all.iter_mut() {
            keys.until = Some(keys.until.map_or(ends, |until| until.min(ends)));
        }
        all.insert(0, new);
        all.truncate(4);
        Ok(ClientId(index as u32))
    }

    pub fn set_rights(&mut self, name: &Name, rights: &Rights) -> Result<(), ClientRefusal> {
        let index = self.index_of(name)?;
        self.records[index].rights = valid(rights)?;
        Ok(())
    }

    pub fn revoke(&mut self, name: &Name) {
        if let Ok(index) = self.index_of(name) {
            revoke(&mut self.records[index]);
        }
    }

    /// Revokes each client whose owner is gone (CM-11). Returns their number.
    ///
    /// It looks at all clients, so it also finds orphans that the replicas overlook.
    pub fn revoke_orphans(&mut self, admins: &[Name]) -> u32 {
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

/// Simulated rights are invalid in no other way.
fn valid(rights: &Rights) -> Result<Rights, ClientRefusal> {
    if rights.max_rate == Some(0) { Err(ClientRefusal::Rights) } else { Ok(rights.clone()) }
}

fn revoke(record: &mut ClientRecord) {
    record.is_revoked = true;
    record.rights = Rights::default();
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
    let (keys, access) = accesses(&operation)
        .into_iter()
        .find(|(keys, access)| !is_allowed(&record.rights, keys, *access))?;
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
        KvOperation::History(query) => vec![(KeyRange::single(&query.key), Access::Read)],
        KvOperation::Compact(_) => vec![(KeyRange::all(), Access::Write)],
        KvOperation::RaiseRevision(_) => {
            vec![(KeyRange::all(), Access::Write), (KeyRange::all(), Access::Read)]
        }
        KvOperation::Usage => vec![(KeyRange::all(), Access::Read)],
        KvOperation::Call { prefix, .. } => {
            [Access::Write, Access::Read].map(|access| (KeyRange::prefix(prefix), access)).into()
        }
        KvOperation::Revision
        | KvOperation::Upload(_)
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
