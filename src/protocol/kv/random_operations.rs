//! Draws random operations of the key-value store, for simulated clients and for tests of the
//! store.

use crate::limits::LIMITED_TTL;
use crate::{
    Action, Block, Compare, ConsentOperation, Content, Delete, Edit, Field, Filter, HistoryQuery,
    KvOperation, LIMITED_KEY_BYTES, LeaseId, LeaseOperation, MAX_ACTIONS, MAX_BLOCKS, MAX_EDITS,
    MAX_KEY_BYTES, MAX_LIST, MAX_RAISED_REVISION, MAX_REQUEST_BYTES, MAX_TTL, Put, REQUESTS_PREFIX,
    Range, Relation, Sort, Target, WatchQuery,
};
use quorate_core::random::Random;
use quorate_core::types::{Digest, Span};
use quorate_core::wire::{self, Blob, List};
use quorate_state::{KeyRange, versions};

/// Keys that [`churn`] writes in one transaction.
const CHURNED_KEYS: usize = 20;

/// Draws an operation on a few keys with a prefix. `latest` is about the latest revision.
pub fn draw(random: &mut Random, prefix: &str, latest: u64) -> KvOperation {
    let mut draw = Draw {
        random,
        prefix,
        latest,
        leases: &[LeaseId::NONE, LeaseId::NONE, LeaseId(5), LeaseId(6), LeaseId(7)],
    };
    match draw.random.below(26) {
        24.. => KvOperation::Watch(draw.watch()),
        20.. => KvOperation::Lease(draw.lease()),
        0 => draw.compaction(),
        1 => KvOperation::Revision,
        2..=10 => KvOperation::Do(draw.action()),
        _ => KvOperation::Txn(draw.blocks()),
    }
}

/// Draws an operation of any kind, for a client that tests its rights.
pub fn draw_probe(random: &mut Random, prefix: &str) -> KvOperation {
    let mut draw = Draw {
        random,
        prefix,
        latest: 8,
        leases: &[LeaseId::NONE, LeaseId::NONE, LeaseId::NONE, LeaseId(5), LeaseId(6)],
    };
    match draw.random.below(16) {
        0 => KvOperation::Watch(draw.watch()),
        1 => draw.compaction(),
        2 => [KvOperation::Revision, KvOperation::Size][draw.index(2)].clone(),
        3..=7 => KvOperation::Lease(draw.lease()),
        8..=12 => KvOperation::Do(draw.action()),
        _ => KvOperation::Txn(draw.blocks()),
    }
}

/// Draws a read of a range, with any content, limit, filter and order.
pub fn draw_range(random: &mut Random, prefix: &str, latest: u64) -> Range {
    Draw { random, prefix, latest, leases: &[] }.range()
}

/// Draws an operation for keys that may have a policy. `number` is about that of the latest change
/// request.
pub fn draw_shared(random: &mut Random, prefix: &str, latest: u64, number: u64) -> KvOperation {
    let number = number.saturating_sub(random.below(3));
    let edit = |random: &mut Random| {
        let mut draw = Draw { random, prefix, latest, leases: &[] };
        let key = draw.key();
        let value = draw.value();
        let value = draw.is_likely().then_some(value);
        Edit { key, value, replaces: (draw.random.below(8) == 0).then_some(0) }
    };
    KvOperation::Consent(match random.below(20) {
        0..=5 => {
            ConsentOperation::Propose((0..1 + random.below(4) / 3).map(|_| edit(random)).collect())
        }
        6..=11 => ConsentOperation::Approve(number),
        12 => ConsentOperation::Withdraw(number),
        13 => [ConsentOperation::Show(number), ConsentOperation::List(number / 2)]
            [usize::from(random.in_thousand(500))]
        .clone(),
        _ => return draw(random, prefix, latest),
    })
}

/// Draws an encoded read of a key's history. Some lack their mark or have a wrong one, and some are
/// an older operation with a mark.
pub fn draw_history(random: &mut Random, prefix: &str, latest: u64) -> Blob {
    let mut draw = Draw { random, prefix, latest, leases: &[] };
    let history = KvOperation::History(HistoryQuery {
        key: if draw.random.in_thousand(20) { Blob::default() } else { draw.key() },
        until: if draw.is_likely() { 0 } else { draw.revision() },
        limit: [0, 0, 1, 2, u32::MAX][draw.index(5)],
    });
    let version = [3, 4, 5][draw.index(3)];
    let bytes = match draw.random.below(12) {
        0 => wire::encode(&history),
        1 => versions::mark(version, &wire::encode(&history)),
        2 => versions::mark(version, &KvOperation::Do(draw.action()).to_bytes()),
        _ => history.to_bytes(),
    };
    bytes.into()
}

/// Draws a call or an upload of a WebAssembly program, which the store must refuse (PO-7).
pub fn draw_withdrawn(random: &mut Random, prefix: &str) -> KvOperation {
    let bytes = draw_key(random, prefix);
    if random.in_thousand(500) {
        return KvOperation::Upload(bytes);
    }
    let code = random.in_thousand(500).then(|| Digest::of(&bytes));
    KvOperation::Call { prefix: prefix.into(), input: bytes, code }
}

/// Draws a key with a prefix, like those of the other operations.
pub fn draw_key(random: &mut Random, prefix: &str) -> Blob {
    Draw { random, prefix, latest: 0, leases: &[] }.key()
}

/// Draws an operation in which one size or count is at a limit, or next to it.
pub fn draw_at_limit(random: &mut Random) -> KvOperation {
    let offset = random.below(3) as usize;
    let near = |limit: usize| limit + offset - 1;
    let limits = [1, LIMITED_KEY_BYTES, MAX_KEY_BYTES, MAX_KEY_BYTES + 1];
    let key = vec![b'k'; near(*random.pick(&limits).expect("there are limits"))];
    let reads = |count: usize| vec![Action::Range(Range::of(KeyRange::single(b"none"))); count];
    let block = |then: Vec<Action>| Block {
        compares: List::default(),
        then: then.into(),
        otherwise: List::default(),
    };
    let edit = |key: &[u8], value_bytes: usize| Edit {
        key: key.into(),
        value: Some(vec![0; value_bytes].into()),
        replaces: None,
    };
    let propose = |edits: Vec<Edit>| KvOperation::Consent(ConsentOperation::Propose(edits.into()));
    match random.below(15) {
        0 => KvOperation::put(&key, b""),
        1 => KvOperation::put(&REQUESTS_PREFIX.as_bytes()[offset.min(1)..], b""),
        2 => KvOperation::get(&key),
        3 => {
            let mut bounds = [&b"a"[..], &key];
            bounds.rotate_left(random.below(2) as usize);
            let keys = KeyRange::between(bounds[0], bounds[1]);
            KvOperation::Do(Action::Delete(Delete { keys, returns_previous: false }))
        }
        4 => KvOperation::Txn(vec![block(reads(near(MAX_LIST)))].into()),
        5 => {
            // The first block has four nested ones, and the last of them makes up the total.
            let nested = (1..=4).map(Action::Nested).collect();
            let rest = near(MAX_ACTIONS) - 4 - 3 * MAX_LIST;
            let lists = [MAX_LIST, MAX_LIST, MAX_LIST, rest].map(reads);
            KvOperation::Txn([nested].into_iter().chain(lists).map(block).collect())
        }
        6 => {
            let outer = (1..near(MAX_BLOCKS) as u32).map(|next| vec![Action::Nested(next)]);
            KvOperation::Txn(outer.chain([Vec::new()]).map(block).collect())
        }
        7 => {
            let blocks = random.below(4);
            let mut nested = |_| {
                let count = random.below(3);
                block((0..count).map(|_| Action::Nested(random.below(4) as u32)).collect())
            };
            KvOperation::Txn((0..blocks).map(&mut nested).collect())
        }
        8 | 9 => {
            let limit = *random.pick(&[LIMITED_TTL, MAX_TTL]).expect("there are limits");
            KvOperation::Lease(LeaseOperation::Grant(
                LeaseId(8),
                Span(near(limit.0 as usize) as u64),
            ))
        }
        10 => propose(vec![edit(&key, 0)]),
        11 => propose(vec![edit(b"k", 0); near(1)]),
        12 => propose((0..near(MAX_EDITS) as u8).map(|index| edit(&[index], 0)).collect()),
        13 => propose(vec![edit(b"k", near(MAX_REQUEST_BYTES) - 1)]),
        _ => KvOperation::RaiseRevision(near(MAX_RAISED_REVISION as usize) as u64),
    }
}

/// Moves a key from one lease to another, and ends both.
pub fn move_between_leases(prefix: &str) -> Vec<KvOperation> {
    let grant = |lease| KvOperation::Lease(LeaseOperation::Grant(lease, Span::seconds(2)));
    let revoke = |lease| KvOperation::Lease(LeaseOperation::Revoke(lease));
    let put = |lease| {
        KvOperation::Do(Action::Put(Put {
            key: Blob::from(format!("{prefix}a").as_str()),
            value: Some("x".into()),
            lease: Some(lease),
            returns_previous: false,
        }))
    };
    vec![
        grant(LeaseId(5)),
        grant(LeaseId(6)),
        put(LeaseId(5)),
        put(LeaseId(6)),
        revoke(LeaseId(5)),
        revoke(LeaseId(6)),
    ]
}

/// Writes and deletes many keys at once, twice. A small history must then remove more than one
/// group of changes.
pub fn churn(prefix: &str) -> Vec<KvOperation> {
    let put = |number| Action::put(format!("{prefix}m{number}").as_bytes(), b"");
    let then = (0..CHURNED_KEYS).map(put).collect();
    let block = Block { compares: List::default(), then, otherwise: List::default() };
    let write = KvOperation::Txn(vec![block].into());
    let keys = KeyRange::prefix(format!("{prefix}m").as_bytes());
    let delete = KvOperation::Do(Action::Delete(Delete { keys, returns_previous: false }));
    vec![write.clone(), delete.clone(), write, delete]
}

struct Draw<'a> {
    random: &'a mut Random,
    prefix: &'a str,
    latest: u64,
    /// The leases that writes name; 0 is none.
    leases: &'a [LeaseId],
}

impl Draw<'_> {
    fn revision(&mut self) -> u64 {
        (self.latest + 2).saturating_sub(self.random.below(12))
    }

    /// Compacts the history, or sometimes raises the revision.
    fn compaction(&mut self) -> KvOperation {
        match self.revision() {
            revision if revision == self.latest + 2 => {
                KvOperation::RaiseRevision(self.latest + [0, 1, 2, 5_000][self.index(4)])
            }
            revision => KvOperation::Compact(revision),
        }
    }

    fn key(&mut self) -> Blob {
        let name = ["a", "b", "ba", "b\0", "b\0\0", "c"][self.index(6)];
        Blob::from(format!("{}{name}", self.prefix).as_str())
    }

    fn index(&mut self, size: u64) -> usize {
        usize::try_from(self.random.below(size)).unwrap_or(0)
    }

    fn keys(&mut self) -> KeyRange {
        match self.random.below(5) {
            0 => KeyRange::prefix(self.prefix.as_bytes()),
            1 => KeyRange { from: self.key(), ..KeyRange::prefix(self.prefix.as_bytes()) },
            2 => KeyRange { from: self.key(), until: Some(self.key()) },
            _ => KeyRange::single(self.key()),
        }
    }

    fn value(&mut self) -> Blob {
        Blob::from(["", "x", "y", "z"][self.index(4)])
    }

    fn is_likely(&mut self) -> bool {
        self.random.below(3) > 0
    }

    fn watch(&mut self) -> WatchQuery {
        let after = self.revision();
        let until = if self.is_likely() { 0 } else { self.revision() };
        let skip = if self.is_likely() { 0 } else { 1 };
        WatchQuery { keys: self.keys(), after: after.saturating_sub(5).max(1), until, skip }
    }

    fn lease(&mut self) -> LeaseOperation {
        let lease = 5 + self.random.below(4);
        match self.random.below(8) {
            0..=2 => LeaseOperation::Grant(LeaseId(lease), Span::seconds(self.random.below(4))),
            3 | 4 => LeaseOperation::KeepAlive(LeaseId(lease)),
            5 => LeaseOperation::Revoke(LeaseId(lease)),
            6 => LeaseOperation::Info(LeaseId(lease)),
            _ => LeaseOperation::List,
        }
    }

    fn action(&mut self) -> Action {
        match self.random.below(10) {
            0..=3 => Action::Range(self.range()),
            4 | 5 => {
                let keys = self.keys();
                let returns_previous = self.is_likely();
                Action::Delete(Delete { keys, returns_previous })
            }
            _ => Action::Put(Put {
                key: self.key(),
                value: Some(self.value()).filter(|_| self.is_likely()),
                lease: self.leases.get(self.index(self.leases.len() as u64 + 1)).copied(),
                returns_previous: self.is_likely(),
            }),
        }
    }

    fn range(&mut self) -> Range {
        let fields = [Field::Key, Field::Value, Field::Version, Field::Created, Field::Modified];
        let sort = Sort { by: fields[self.index(5)], is_descending: self.is_likely() };
        let filter = Filter {
            modified: (self.revision(), u64::MAX),
            created: (0, if self.is_likely() { u64::MAX } else { self.revision() }),
        };
        Range {
            keys: self.keys(),
            revision: if self.is_likely() { 0 } else { self.revision() },
            limit: u32::try_from(self.random.below(4)).unwrap_or(0),
            content: [Content::Items, Content::Items, Content::Keys, Content::Count][self.index(4)],
            counts_all: self.is_likely(),
            filter: Some(filter).filter(|_| self.random.below(4) == 0),
            sort: Some(sort).filter(|_| self.random.below(4) == 0),
        }
    }

    fn compare(&mut self) -> Compare {
        let number = self.random.below(3);
        let targets = [
            Target::Value(self.value()),
            Target::Version(number),
            Target::Created(if number == 0 { 0 } else { self.revision() }),
            Target::Modified(if number == 0 { 0 } else { self.revision() }),
            Target::Lease(LeaseId(number)),
        ];
        let relations = [Relation::Equal, Relation::NotEqual, Relation::Greater, Relation::Less];
        let target = targets[self.index(5)].clone();
        Compare { keys: self.keys(), target, relation: relations[self.index(4)] }
    }

    /// Draws a transaction. Each nested one belongs to a random earlier block.
    fn blocks(&mut self) -> List<Block> {
        let mut blocks: Vec<Block> = Vec::new();
        for index in 0..1 + self.random.below(3) {
            if let Some(outer) = blocks.len().checked_sub(1) {
                let outer = &mut blocks[self.index(outer as u64 + 1)];
                let actions = if self.is_likely() { &mut outer.then } else { &mut outer.otherwise };
                actions.0.push(Action::Nested(u32::try_from(index).unwrap_or(0)));
            }
            let most = [2, 3, 3].map(|most| self.random.below(most));
            blocks.push(Block {
                compares: (0..most[0]).map(|_| self.compare()).collect(),
                then: (0..most[1]).map(|_| self.action()).collect(),
                otherwise: (0..most[2]).map(|_| self.action()).collect(),
            });
        }
        blocks.into()
    }
}
