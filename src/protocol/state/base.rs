//! The **base**: what a restored cluster keeps of an earlier cluster's state (RS-3).
//!
//! It has the service's data, the clients' records, the policies and the timers, all stamped 0. Its
//! file is a header line, and then the entries in the order of their keys. Each key and value
//! follows its length, which has four little-endian bytes. The genesis names the digest of the
//! tree, so the file needs no checksum.

use super::clients::{self, ClientRecord};
use super::data::RawData;
use super::namespace::DATA;
use super::policy::{self, Protection};
use super::timers::{self, Timer};
use super::tree::{Entry, KeyRange, Stamps, Tree};
use super::work::Meter;
use super::{RawService, RawSnapshot};
use quorate_core::format::{Format, MAX_HEADER_BYTES, VersionError};
use quorate_core::types::{ClientId, Digest, MAX_CLIENTS, Seq};
use quorate_core::wire::{self, Blob, MAX_BYTES};
use std::collections::BTreeSet;
use std::io::{self, BufRead, Read, Write};

/// The data, clients, policies and timers with which a restored cluster starts.
#[derive(Clone, Debug)]
pub struct Base {
    tree: Tree,
    clients: Vec<ClientRecord>,
}

/// Why a file is not the expected base.
#[derive(Debug, thiserror::Error)]
pub enum BaseError {
    #[error("it is damaged, or no base state")]
    Malformed,
    #[error("it was changed, or belongs to another cluster")]
    Digest,
    #[error(transparent)]
    Version(#[from] VersionError),
    #[error(transparent)]
    Io(io::Error),
}

impl From<io::Error> for BaseError {
    fn from(error: io::Error) -> BaseError {
        match error.kind() {
            io::ErrorKind::UnexpectedEof => BaseError::Malformed,
            _ => BaseError::Io(error),
        }
    }
}

impl Base {
    /// Takes the data, policies and timers of a state, and these clients, by number. The service
    /// continues at `revision`.
    pub fn new(
        service: &dyn RawService,
        mut state: Tree,
        clients: Vec<ClientRecord>,
        revision: Option<u64>,
    ) -> Base {
        if let Some(revision) = revision {
            let seq = Seq(u64::MAX);
            let meter = Meter::without_cap();
            let mut changes = Vec::new();
            let mut data = RawData::new(&mut state, &mut changes, &meter, seq, ClientId::NONE);
            service.restore(revision, &mut data);
        }
        let records = (0..)
            .map(ClientId)
            .zip(&clients)
            .map(|(id, record)| (clients::client_key(id), wire::encode(record)));
        let timers = timers::changed_since(&state, None).map(|(id, Timer { owner, span, .. })| {
            (timers::key_of(id), wire::encode(&Timer::new(owner, span, Seq::GENESIS)))
        });
        let policies = policy::all(&state).map(|old| {
            let key = policy::entry_key(&old.prefix).expect("the state has only valid policies");
            (key, wire::encode(&Protection { since: 0, ..old }))
        });
        let system =
            records.chain(policies).chain(timers).map(|(key, value)| entry(&key, value.into()));
        let data = state
            .range(&KeyRange::prefix([DATA]))
            .map(|(key, stored)| entry(key, stored.value.to_blob()));
        let tree = Tree::rebuild(system.chain(data), &Stamps::new());
        Base {
            tree: tree.expect("clients, policies, timers and data are in the order of their keys"),
            clients,
        }
    }

    /// Reads the file of the base with this digest.
    pub fn read(mut input: impl BufRead, digest: Digest) -> Result<Base, BaseError> {
        let mut header = Vec::new();
        input.by_ref().take(MAX_HEADER_BYTES as u64).read_until(b'\n', &mut header)?;
        Format::Base.strip_header(&header)?.ok_or(BaseError::Malformed)?;
        let mut result = Ok(());
        let entries = std::iter::from_fn(|| {
            read_entry(&mut input).map_err(|error| result = Err(error)).ok().flatten()
        });
        let tree = Tree::rebuild(entries, &Stamps::new());
        result?;
        let tree = tree.map_err(|_| BaseError::Malformed)?;
        if tree.digest() != digest {
            return Err(BaseError::Digest);
        }
        Base::from_tree(tree).ok_or(BaseError::Malformed)
    }

    /// None if the tree has entries that no base has.
    pub fn from_tree(tree: Tree) -> Option<Base> {
        Some(Base { clients: valid_clients(&tree)?, tree })
    }

    /// Writes the file.
    pub fn write(&self, out: &mut impl Write) -> io::Result<()> {
        out.write_all(Format::Base.header().as_bytes())?;
        for (key, entry) in self.tree.range(&KeyRange::all()) {
            for bytes in [key, &entry.value.whole()] {
                let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
                out.write_all(&length.to_le_bytes())?;
                out.write_all(bytes)?;
            }
        }
        out.flush()
    }

    /// The size of the file.
    pub fn file_bytes(&self) -> u64 {
        let entries = self.tree.range(&KeyRange::all());
        let sizes = entries.map(|(key, entry)| (8 + key.len() + entry.value.len()) as u64);
        Format::Base.header().len() as u64 + sizes.sum::<u64>()
    }

    pub fn digest(&self) -> Digest {
        self.tree.digest()
    }

    /// The clients by number, revoked ones included.
    pub fn clients(&self) -> &[ClientRecord] {
        &self.clients
    }

    /// The policies, in the order of their prefixes.
    pub fn policies(&self) -> Vec<Protection> {
        policy::all(&self.tree).collect()
    }

    /// The service's data.
    pub fn data(&self) -> RawSnapshot<'_> {
        RawSnapshot::new(&self.tree)
    }

    pub fn into_tree(self) -> Tree {
        self.tree
    }
}

fn entry(key: &[u8], value: Blob) -> (Box<[u8]>, Entry) {
    (key.into(), Entry::new(value, Seq::GENESIS))
}

type Keyed = (Box<[u8]>, Entry);

fn read_entry(input: &mut impl BufRead) -> io::Result<Option<Keyed>> {
    if input.fill_buf()?.is_empty() {
        return Ok(None);
    }
    let key = read_field(input)?;
    Ok(Some(entry(&key, read_field(input)?.into())))
}

fn read_field(input: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut length = [0; 4];
    input.read_exact(&mut length)?;
    let length = u32::from_le_bytes(length) as usize;
    let mut bytes = Vec::with_capacity(length.min(MAX_BYTES));
    if input.take(length as u64).read_to_end(&mut bytes)? < length {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(bytes)
}

/// The clients of a tree that has only the entries of a base. Another party may have made it by
/// hand.
fn valid_clients(tree: &Tree) -> Option<Vec<ClientRecord>> {
    let mut records = Vec::new();
    let mut policies = Vec::new();
    let after_data = KeyRange { from: Blob::from(&[DATA + 1][..]), until: None };
    for (key, entry) in tree.range(&KeyRange::between([], [DATA])).chain(tree.range(&after_data)) {
        if key == clients::client_key(ClientId(u32::try_from(records.len()).ok()?)) {
            let record: ClientRecord = wire::decode(&entry.value.whole(), MAX_BYTES).ok()?;
            let name = std::str::from_utf8(&record.name).ok()?;
            name.parse::<quorate_core::name::Name>().ok()?;
            records.push(Some(record).filter(|record| record.rights.are_valid())?);
        } else if policy::entries_after(&[]).contains(key) {
            let found: Protection = wire::decode(&entry.value.whole(), MAX_BYTES).ok()?;
            policy::require_settable(&found.prefix, &found.policy, policies.iter().cloned())
                .ok()?;
            if policy::entry_key(&found.prefix).ok()? != key || found.since != 0 {
                return None;
            }
            policies.push(found);
        } else {
            let timer: Timer = wire::decode(&entry.value.whole(), MAX_BYTES).ok()?;
            let is_timer = key == timers::key_of(u64::from_be_bytes(*key.last_chunk()?));
            if !is_timer || timer != Timer::new(timer.owner, timer.span, Seq::GENESIS) {
                return None;
            }
        }
    }
    (records.len() <= MAX_CLIENTS && are_distinct(&records)).then_some(records)
}

/// Whether no two clients share a name or a key, and none has too many keys.
fn are_distinct(records: &[ClientRecord]) -> bool {
    let mut names = BTreeSet::new();
    let mut used = BTreeSet::new();
    records.iter().all(|record| {
        let keys: BTreeSet<_> =
            record.keys.iter().flat_map(|keys| [keys.signing, keys.tls]).collect();
        record.keys.len() <= clients::MAX_KEYS
            && names.insert(&record.name)
            && keys.into_iter().all(|key| used.insert(key))
    })
}
