//! Compresses new-views, from protocol version 4 on, by sending each signature only once (TR-6).
//!
//! A new-view has `Q` view-changes, each with a certificate of `Q` signatures for every batch since
//! the last checkpoint. With 16 replicas, that is 121 signatures for a batch, but only 16 different
//! ones. So we list the distinct signatures, and mark which of them each view-change contains. For
//! one batch and four replicas:
//!
//! | signature of | replica 0 | replica 1 | replica 2 | replica 3 |
//! | --- | --- | --- | --- | --- |
//! | in the first view-change | x | x | x | |
//! | in the second | x | | x | x |
//! | in the third, which has no certificate for this batch | | | | |
//!
//! This is only compression. The receiver rebuilds the new-view that the primary has signed, and
//! verifies it like any other. So a mistake here can lose a message, but cannot forge one.

use crate::{
    ActiveEpoch, DropReason, Endorsement, NewView, PrePrepare, PreparedCertificate, Signed,
    ViewChange,
};
use bincode::{Decode, Encode};
use quorate_core::Frozen;
use quorate_core::wire::{self, Blob, List};
use std::collections::{BTreeMap, BTreeSet};

/// Marks a packed new-view. The tag takes the place where other messages encode the index of their
/// enum variant, and as a number it is far above all valid indices.
pub(crate) const TAG: Frozen<[u8; 4]> = *b"pack";

#[derive(Encode, Decode)]
pub(crate) struct PackedNewView {
    /// The new-view, without the prepared certificates of its view-changes.
    outline: Signed<NewView>,
    /// One table for each proposal, in ascending order of sequence numbers.
    tables: List<Table>,
}

/// The certificates of all view-changes for one proposal.
#[derive(Encode, Decode)]
struct Table {
    proposal: PrePrepare,
    /// The distinct signatures in these certificates, in ascending order. They are the columns of
    /// the bitmap `rows`. The primary has signed the proposal, and the others their prepares. A
    /// faulty replica can appear several times, because one statement has many valid signatures.
    signatures: List<Endorsement>,
    /// A row for each view-change, with a bit for each column. Each row begins with a new byte.
    rows: Blob,
}

impl PackedNewView {
    /// Packs a new-view. Returns `None` if unpacking would not reproduce the original. That happens
    /// only to invalid new-views, such as those that a byzantine replica sends in a test.
    pub(crate) fn of(new_view: &Signed<NewView>) -> Option<PackedNewView> {
        let mut outline = new_view.clone();
        let view_changes = &mut outline.body.view_changes.0;
        let no_rows = vec![Vec::new(); view_changes.len()];

        let mut by_proposal = BTreeMap::new();
        for (row, view_change) in view_changes.iter_mut().enumerate() {
            for certificate in std::mem::take(&mut view_change.body.prepared) {
                let place = (certificate.seq(), certificate.proposal().body);
                let rows = by_proposal.entry(place).or_insert_with(|| no_rows.clone());
                rows[row] = certificate.signatures().collect();
            }
        }
        let tables = by_proposal.iter().map(|((_, proposal), rows)| Table::new(*proposal, rows));

        let packed = PackedNewView { outline, tables: tables.collect() };
        packed.unpack(usize::MAX).is_ok_and(|rebuilt| rebuilt == *new_view).then_some(packed)
    }

    /// The most bytes that a packed new-view of this size is allowed to unpack to. A valid new-view
    /// stays within this limit, because unpacking copies each signature at most once into each
    /// view-change, and a new-view has exactly a quorum of view-changes.
    pub(crate) fn max_unpacked_bytes(packed_bytes: usize, epoch: &ActiveEpoch) -> usize {
        let committee = epoch.committee();
        let largest = epoch.parameters.max_new_view_bytes(committee);
        let largest = usize::try_from(largest).unwrap_or(usize::MAX);
        packed_bytes.saturating_mul(committee.quorum()).min(largest)
    }

    /// Rebuilds the new-view, and gives up as soon as its encoding would exceed `max_bytes`.
    pub(crate) fn unpack(&self, max_bytes: usize) -> Result<Signed<NewView>, DropReason> {
        let mut bytes_left = max_bytes;
        let mut reserve = |bytes: usize| -> Result<(), DropReason> {
            bytes_left = bytes_left.checked_sub(bytes).ok_or(DropReason::TooLarge)?;
            Ok(())
        };
        reserve(wire::size(&self.outline))?;
        let mut new_view = self.outline.clone();
        let view_changes: &mut [Signed<ViewChange>] = &mut new_view.body.view_changes.0;

        for table in &self.tables {
            let rows = table.rows(view_changes.len())?;
            for (view_change, row) in view_changes.iter_mut().zip(rows) {
                if let Some(certificate) = table.certificate(row)? {
                    reserve(wire::size(&certificate))?;
                    view_change.body.prepared.0.push(certificate);
                }
            }
        }
        Ok(new_view)
    }
}

impl Table {
    /// Each row has the signatures of one view-change's certificate.
    fn new(proposal: PrePrepare, rows: &[Vec<Endorsement>]) -> Table {
        let distinct = BTreeSet::from_iter(rows.iter().flatten().copied());
        let signatures = List::from_iter(distinct);

        let row_bytes = signatures.len().div_ceil(8);
        let mut bits = vec![0; rows.len() * row_bytes];
        for (row, bits) in rows.iter().zip(bits.chunks_exact_mut(row_bytes)) {
            for signature in row {
                let column = signatures.binary_search(signature).expect("all are listed");
                bits[column / 8] |= 1 << (column % 8);
            }
        }
        Table { proposal, signatures, rows: bits.into() }
    }

    /// Splits the bitmap into exactly `count` rows of at least one byte each. The sender must thus
    /// transmit a bit for each cell that we examine, so a small message cannot cause much work.
    fn rows(&self, count: usize) -> Result<impl Iterator<Item = &[u8]>, DropReason> {
        let row_bytes = self.signatures.len().div_ceil(8);
        if row_bytes == 0 || count.checked_mul(row_bytes) != Some(self.rows.len()) {
            return Err(DropReason::Malformed);
        }
        Ok(self.rows.chunks_exact(row_bytes))
    }

    /// The certificate with the signatures that a row marks; none if it marks nothing.
    fn certificate(&self, row: &[u8]) -> Result<Option<PreparedCertificate>, DropReason> {
        let is_marked = |column: &usize| row[column / 8] & (1 << (column % 8)) != 0;
        let mut signatures = Vec::new();
        for column in (0..8 * row.len()).filter(is_marked) {
            signatures.push(*self.signatures.get(column).ok_or(DropReason::Malformed)?);
        }
        if signatures.is_empty() {
            return Ok(None);
        }
        let certificate = PreparedCertificate::from_signatures(self.proposal, signatures);
        certificate.ok_or(DropReason::Malformed).map(Some)
    }
}
