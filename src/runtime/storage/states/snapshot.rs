//! The stored snapshot, which is rewritten piece by piece.
//!
//! A piece is one row: the entries from its own key up to the next piece's key. It names the
//! checkpoint as of which it was written. The first piece's key is empty. Deltas hold the later
//! changes, up to the snapshot's checkpoint.
//!
//! Each time the snapshot moves to a later checkpoint, the next pieces are rewritten, in the order
//! of keys and from the beginning again. They have twice the bytes of the new deltas, but at least
//! one piece is rewritten, and none twice. So
//!
//! - a changed entry is written three times, however few of its neighbours change, but a large
//!   value only once;
//! - a start reads the state and about half its size of deltas, or its whole size if the state
//!   grows;
//! - a large state is written at once only if about as much changed at once, as after a state
//!   transfer.
//!
//! The digest of a state does not cover a piece's key and number, so they have a checksum. A wrong
//! number would make deltas disappear too early.

use super::rows::{self, Row};
use super::{DELTAS, PIECES, StoreError, chunks, delta_rows, values};
use crate::Cores;
use quorate_core::types::Seq;
use quorate_state::Tree;
use quorate_state::tree::{Entry, KeyRange, Stamps};
use redb::{ReadTransaction, ReadableTable, Table, WriteTransaction};
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::iter;
use std::mem;

/// Bytes of rewritten pieces for each byte of new deltas.
const REWRITE_FACTOR: u64 = 2;

/// Maximum bytes of pieces in memory at once.
const MAX_BYTES_IN_MEMORY: u64 = 4 << 20;

/// Pieces that a start decodes at once, on all cores.
const PIECES_PER_GROUP: usize = 64;

/// The position of the rewriting.
#[derive(Clone, Default)]
pub(super) struct Rewrite {
    /// The key of the next piece. This piece and later ones are older than those before it.
    next: Box<[u8]>,
}

type Pieces<'a> = Table<'a, (&'static [u8], u32), &'static [u8]>;

/// Writes the first snapshot.
pub(super) fn write(
    transaction: &WriteTransaction,
    seq: Seq,
    tree: &Tree,
) -> Result<Rewrite, StoreError> {
    let mut pieces = transaction.open_table(PIECES)?;
    // One empty piece that covers all keys.
    insert_piece(&mut pieces, &[], &encode_piece(seq, &[], &Row::default()))?;
    let mut rewrite = Rewrite::default();
    rewrite.write(&mut pieces, seq, tree, u64::MAX)?;
    Ok(rewrite)
}

impl Rewrite {
    /// Moves the snapshot to this state, which took deltas of `delta_bytes`, and rewrites the next
    /// pieces.
    ///
    /// Returns the number up to which deltas are no longer needed.
    pub(super) fn advance(
        &mut self,
        transaction: &WriteTransaction,
        seq: Seq,
        tree: &Tree,
        delta_bytes: u64,
    ) -> Result<Seq, StoreError> {
        let mut pieces = transaction.open_table(PIECES)?;
        self.write(&mut pieces, seq, tree, delta_bytes * REWRITE_FACTOR)?;
        let oldest = pieces.get((&self.next[..], 0))?.ok_or(INVALID_PIECE)?;
        Ok(decode_piece(&self.next, oldest.value()).ok_or(INVALID_PIECE)?.0)
    }

    /// Rewrites pieces of this many bytes, at least one, or all that are left of this pass.
    fn write(
        &mut self,
        pieces: &mut Pieces,
        seq: Seq,
        tree: &Tree,
        max_bytes: u64,
    ) -> Result<(), StoreError> {
        let mut left = max_bytes;
        loop {
            let (new, until) = build_pieces(tree, seq, &self.next, left.min(MAX_BYTES_IN_MEMORY));
            left = left.saturating_sub(new.iter().map(|(_, piece)| piece.len() as u64).sum());
            replace_pieces(pieces, &self.next, until.as_deref(), new)?;
            let is_done = left == 0 || until.is_none();
            self.next = until.unwrap_or_default();
            if is_done {
                return Ok(());
            }
        }
    }
}

/// Splits a state into pieces from a key on, until they have `max_bytes`.
///
/// Returns each piece with its key, and the key at which the next piece begins, if there is one.
fn build_pieces(
    tree: &Tree,
    seq: Seq,
    from: &[u8],
    max_bytes: u64,
) -> (Vec<New>, Option<Box<[u8]>>) {
    let mut row = Row::default();
    let mut new = Vec::new();
    let mut bytes = 0;
    let mut first = Box::from(from);
    for (key, entry) in tree.range(&KeyRange { from: from.into(), until: None }) {
        if !row.has_room(key, Some(entry)) {
            bytes += row.bytes().len() as u64;
            let piece = encode_piece(seq, &first, &row);
            new.push((mem::replace(&mut first, key.into()), piece));
            row.clear();
            if bytes >= max_bytes {
                return (new, Some(first));
            }
        }
        row.push(key, Some(entry));
    }
    let last = encode_piece(seq, &first, &row);
    new.push((first, last));
    (new, None)
}

type New = (Box<[u8]>, Vec<u8>);

/// Replaces all pieces between two keys. Splits a piece that crosses the second key.
fn replace_pieces(
    pieces: &mut Pieces,
    from: &[u8],
    until: Option<&[u8]>,
    new: Vec<New>,
) -> Result<(), StoreError> {
    match until {
        Some(until) => {
            if let Some(later) = piece_from(pieces, until)? {
                insert_piece(pieces, until, &later)?;
            }
            pieces.retain_in((from, 0)..(until, 0), |_, _| false)?;
        }
        None => pieces.retain_in((from, 0).., |_, _| false)?,
    }
    for (key, piece) in new {
        insert_piece(pieces, &key, &piece)?;
    }
    Ok(())
}

/// Adds a piece at a key that has none.
fn insert_piece(pieces: &mut Pieces, key: &[u8], piece: &[u8]) -> Result<(), StoreError> {
    for (index, chunk) in chunks::split(piece) {
        pieces.insert((key, index), chunk)?;
    }
    Ok(())
}

/// The part of a piece from this key on, as a new piece. None if a piece begins there.
fn piece_from(pieces: &Pieces, from: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
    let (last, _) = pieces.range(..=(from, 0))?.next_back().ok_or(INVALID_PIECE)??;
    let key = last.value().0;
    if key == from {
        return Ok(None);
    }
    let mut joined = chunks::join(pieces.range((key, 0)..(from, 0))?, |(_, index)| index);
    let (_, piece) = joined.next().ok_or(INVALID_PIECE)??;
    let (seq, entries) = decode_piece(key, &piece).ok_or(INVALID_PIECE)?;
    let mut rest = Row::default();
    for found in rows::stored(entries) {
        let (key, entry) = found.ok_or(INVALID_PIECE)?;
        if key >= from {
            rest.push_stored(key, &[entry]);
        }
    }
    Ok(Some(encode_piece(seq, from, &rest)))
}

/// Encodes a piece: its checkpoint, a checksum, and the entries.
fn encode_piece(seq: Seq, key: &[u8], row: &Row) -> Vec<u8> {
    [&seq.0.to_le_bytes()[..], &checksum(seq, key).to_le_bytes(), row.bytes()].concat()
}

/// The checkpoint and the entries of a piece, if it is valid for the key.
fn decode_piece<'a>(key: &[u8], piece: &'a [u8]) -> Option<(Seq, &'a [u8])> {
    let (seq, rest) = piece.split_first_chunk::<8>()?;
    let (sum, entries) = rest.split_first_chunk::<4>()?;
    let seq = Seq(u64::from_le_bytes(*seq));
    (u32::from_le_bytes(*sum) == checksum(seq, key)).then_some((seq, entries))
}

fn checksum(seq: Seq, key: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&seq.0.to_le_bytes());
    hasher.update(key);
    hasher.finalize()
}

type Item = (Box<[u8]>, Entry);

/// The latest change of each key in the deltas. A piece that was written after a change already
/// contains it, so applying the change again is harmless.
type Changes = BTreeMap<Box<[u8]>, Option<Entry>>;

/// Reads the snapshot of this checkpoint. Returns no tree if it is damaged.
pub(super) fn read(
    transaction: &ReadTransaction,
    seq: Seq,
    stamps: &Stamps,
    values: &values::Loaded,
    cores: Cores,
) -> Result<(Option<Tree>, Rewrite), StoreError> {
    let Some(changes) = read_changes(transaction, seq, values)? else {
        return Ok((None, Rewrite::default()));
    };
    let mut oldest = None;
    let mut rewrite = Rewrite::default();
    let mut failure = None;
    let table = transaction.open_table(PIECES)?;
    let mut rows = chunks::join(table.iter()?, |(_, index)| index)
        .map(|row| row.map(|(key, piece)| (Box::<[u8]>::from(key.value().0), piece)));
    let groups = iter::from_fn(|| {
        let group = Vec::from_iter(rows.by_ref().take(PIECES_PER_GROUP));
        let decoded =
            cores.map(group, |row| row.map(|(key, piece)| (read_piece(&key, &piece, values), key)));
        (!decoded.is_empty()).then_some(decoded)
    });
    let pieces = groups.flatten().map_while(|row| {
        let read = row.and_then(|(piece, key)| {
            let (of, items) = piece.ok_or(INVALID_PIECE)?;
            if oldest.is_none_or(|oldest| of < oldest) {
                oldest = Some(of);
                rewrite.next = key;
            }
            Ok(items)
        });
        read.map_err(|error| failure = Some(error)).ok()
    });
    let tree = Tree::rebuild(apply_changes(pieces.flatten(), changes), stamps).ok();
    match failure {
        Some(StoreError::Corrupt(_)) => Ok((None, rewrite)),
        Some(error) => Err(error),
        None => Ok((tree, rewrite)),
    }
}

fn read_piece(key: &[u8], piece: &[u8], values: &values::Loaded) -> Option<(Seq, Vec<Item>)> {
    let (seq, entries) = decode_piece(key, piece)?;
    let mut items = Vec::new();
    for found in rows::entries(entries, values) {
        let (key, entry) = found?;
        items.extend(entry.map(|entry| (key.into(), entry)));
    }
    Some((seq, items))
}

/// Reads the changes of all deltas up to a checkpoint. None if one is invalid.
fn read_changes(
    transaction: &ReadTransaction,
    last: Seq,
    values: &values::Loaded,
) -> Result<Option<Changes>, StoreError> {
    let mut changes = Changes::new();
    let deltas = transaction.open_table(DELTAS)?;
    for row in chunks::join(deltas.range(delta_rows(Seq::GENESIS..=last))?, |(.., index)| index) {
        for found in rows::entries(&row?.1, values) {
            let Some((key, entry)) = found else { return Ok(None) };
            changes.insert(key.into(), entry);
        }
    }
    Ok(Some(changes))
}

/// Applies the changes to the entries of the pieces, in the order of keys.
fn apply_changes(
    items: impl Iterator<Item = Item>,
    changes: Changes,
) -> impl Iterator<Item = Item> {
    let mut items = items.peekable();
    let mut changes = changes.into_iter().peekable();
    iter::from_fn(move || {
        loop {
            let order = match (items.peek(), changes.peek()) {
                (None, None) => return None,
                (None, Some(_)) => Ordering::Greater,
                (Some(_), None) => Ordering::Less,
                (Some((key, _)), Some((other, _))) => key.cmp(other),
            };
            if order.is_lt() {
                return items.next();
            }
            if order.is_eq() {
                items.next();
            }
            let (key, entry) = changes.next()?;
            if let Some(entry) = entry {
                return Some((key, entry));
            }
        }
    })
}

const INVALID_PIECE: StoreError = StoreError::Corrupt("it contains an invalid piece");
