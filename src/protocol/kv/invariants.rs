//! Recounts the sums and indexes that the store keeps incrementally.
//!
//! A bug in this bookkeeping affects all replicas alike, so comparing their digests cannot reveal
//! it. It would show only when a quota or a limit is reached, or when a lease expires.

use crate::consent::permanent;
use crate::records::StoreSummary;
use crate::{LeaseId, capacity, history, lease, usage};
use quorate_core::invariants::{Inspection, Invariants};
use quorate_core::types::ClientId;
use quorate_state::{KeyRange, RawSnapshot};
use std::collections::BTreeMap;

/// The data of the store, to be inspected.
pub struct Bookkeeping<'a>(pub &'a RawSnapshot<'a>);

impl Invariants for Bookkeeping<'_> {
    fn check_invariants(&self, inspection: &mut Inspection) {
        let snapshot = self.0;
        let mut bytes_by_client = BTreeMap::<ClientId, u64>::new();
        let mut keys_by_lease = BTreeMap::<LeaseId, Vec<_>>::new();
        for (key, record) in history::latest_in(snapshot, &KeyRange::all()) {
            let bytes = capacity::stored_bytes(key, record.value.len(), record.lease);
            *bytes_by_client.entry(record.owner).or_default() += bytes;
            keys_by_lease.entry(record.lease).or_default().push((key, record));
        }
        keys_by_lease.remove(&LeaseId::NONE);
        let leases_by_client = lease::check_invariants(snapshot, keys_by_lease, inspection);
        let permanent_by_party = permanent::check_invariants(snapshot, inspection);

        let summary = StoreSummary::of(snapshot);
        inspection.recounted(
            "the bytes of the data",
            summary.data_bytes,
            bytes_by_client.values().chain(permanent_by_party.values()).sum(),
        );
        inspection.recounted(
            "the number of leases",
            summary.leases,
            leases_by_client.values().sum(),
        );
        usage::check_invariants(
            snapshot,
            bytes_by_client,
            leases_by_client,
            permanent_by_party,
            inspection,
        );
    }
}
