//! The order in which keys were created. Queues and locks depend on it.
//!
//! The store sets a key's creation revision itself. So the only way to correct the order is to
//! delete a key and create it again, which moves the key to the end.

use crate::import::pairs::Pair;
use crate::import::{KeyDifference, StoreComparison};
use quorate_core::wire::Blob;

/// One of etcd's keys, and the revisions at which both stores created it.
pub(super) struct Creation {
    pub(super) in_etcd: u64,
    /// None if the store lacks the key.
    pub(super) in_store: Option<u64>,
    is_equal: bool,
    pub(super) key: Blob,
}

#[derive(Default)]
pub(super) struct Order(Vec<Creation>);

impl Order {
    pub(super) fn add(&mut self, Pair { key, etcd, stored }: &Pair) {
        let Some(entry) = etcd else { return };
        let in_store = stored.as_ref().map(|stored| stored.created);
        self.0.push(Creation {
            in_etcd: entry.created,
            in_store,
            is_equal: etcd == stored,
            key: key.clone(),
        });
    }

    /// The keys in etcd's order, each with whether the store created it after all keys that etcd
    /// created earlier.
    fn places(&mut self) -> impl Iterator<Item = (&Creation, bool)> {
        self.0.sort_by_key(|creation| creation.in_etcd);
        let mut latest = 0;
        self.0.chunk_by(|one, other| one.in_etcd == other.in_etcd).flat_map(move |together| {
            let earlier = latest;
            latest =
                together.iter().filter_map(|creation| creation.in_store).fold(latest, u64::max);
            together.iter().map(move |creation| {
                (creation, creation.in_store.is_some_and(|created| created > earlier))
            })
        })
    }

    /// Reports the keys that differ only in their place.
    pub(super) fn compare(&mut self, comparison: &mut StoreComparison) {
        for (creation, _) in
            self.places().filter(|(creation, is_in_place)| creation.is_equal && !is_in_place)
        {
            comparison.add_difference(KeyDifference::Changed, &creation.key);
        }
    }

    /// The keys that must be created, or created again: those that are missing or out of place, and
    /// all later ones.
    pub(super) fn keys_to_create(&mut self) -> impl Iterator<Item = &Creation> {
        let mut first = u64::MAX;
        let wrong = self.places().filter(move |(creation, is_in_place)| {
            first = if *is_in_place { first } else { first.min(creation.in_etcd) };
            !is_in_place || creation.in_etcd > first
        });
        wrong.map(|(creation, _)| creation)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::import::pairs::Entry;
    use quorate_kv::LeaseId;

    /// Returns how many keys count as changed, and the keys to create. Revision 0 stands for a
    /// missing key.
    fn judge(creations: &[(u64, u64)]) -> (u64, String) {
        let mut order = Order::default();
        let mut comparison = StoreComparison::default();
        let entry = |created| {
            (created > 0).then(|| Entry { value: Blob::default(), lease: LeaseId::NONE, created })
        };
        for (key, (in_etcd, in_store)) in (b'a'..).zip(creations) {
            order.add(&Pair {
                key: vec![key].into(),
                etcd: entry(*in_etcd),
                stored: entry(*in_store),
            });
        }
        order.compare(&mut comparison);
        (
            comparison.changed,
            order.keys_to_create().map(|creation| char::from(creation.key[0])).collect(),
        )
    }

    #[test]
    fn keys_are_created_from_the_first_that_is_missing_or_out_of_place() {
        assert_eq!(judge(&[(9, 0), (5, 0), (7, 0)]), (0, "bca".into()));
        assert_eq!(judge(&[(9, 0), (5, 100), (7, 101)]), (0, "a".into()), "an interrupted import");
        assert_eq!(
            judge(&[(5, 101), (5, 0), (5, 100), (6, 0)]),
            (0, "bd".into()),
            "within a transaction"
        );
        assert_eq!(
            judge(&[(9, 100), (5, 101), (10, 102)]),
            (1, "ac".into()),
            "etcd created `a` again"
        );
        assert_eq!(judge(&[(5, 0), (6, 100)]), (0, "ab".into()));
        assert_eq!(judge(&[(5, 100), (6, 100)]), (1, "b".into()));
    }
}
