//! Remembers valid signatures, so that a view change checks none twice.
//!
//! Each view-change repeats the proposals and prepares of all batches since the last checkpoint,
//! and the new-view repeats the view-changes. This replica has checked nearly all of them when they
//! first arrived.

use quorate_core::crypto::{Check, PublicKey, Scheme, Tag};
use quorate_core::sync::Mutex;
use quorate_core::types::Digest;
use quorate_message::{ActiveEpoch, Checkpoint, PrePrepare, Prepare, Signable, ViewChange};
use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

/// The kinds of signatures that come again in a view change.
const REPEATED: [Tag; 4] = [PrePrepare::TAG, Prepare::TAG, Checkpoint::TAG, ViewChange::TAG];

/// A signature scheme with the same verdicts as the one that it wraps.
pub struct SignatureCache {
    scheme: &'static dyn Scheme,
    /// Each voting key has its own room, so a faulty member can push out only its own signatures.
    valid: BTreeMap<PublicKey, Mutex<Generations>>,
    generation_size: u64,
}

/// The fingerprints of one key's signatures. When the newer set is full, it replaces the older.
#[derive(Default)]
struct Generations {
    newer: BTreeSet<Digest>,
    older: BTreeSet<Digest>,
}

impl SignatureCache {
    pub(crate) fn new(scheme: &'static dyn Scheme, epoch: &ActiveEpoch) -> SignatureCache {
        let keys = epoch.committee().replicas().filter_map(|member| epoch.voting_key(member));
        SignatureCache::for_keys(scheme, keys, epoch.parameters.window)
    }

    fn for_keys(
        scheme: &'static dyn Scheme,
        keys: impl Iterator<Item = PublicKey>,
        window: u64,
    ) -> SignatureCache {
        let valid = keys.map(|key| (key, Mutex::default())).collect();
        // A generation has room for a window of votes, and for as many proposals in a new-view.
        SignatureCache { scheme, valid, generation_size: window.saturating_mul(2) }
    }

    /// Returns where a signature is remembered, if it is worth that, and its fingerprint.
    fn place_of(&self, check: &Check) -> Option<(&Mutex<Generations>, Digest)> {
        let is_repeated = REPEATED.iter().any(|tag| check.statement.starts_with(tag));
        let room = self.valid.get(&check.key).filter(|_| is_repeated)?;

        // The fingerprint covers the signature, too. We pass certificates on, so a true statement
        // with a bad signature must not get in.
        Some((room, Digest::of_parts(&[&check.signature.0, &check.statement])))
    }
}

impl Scheme for SignatureCache {
    fn verify(&self, check: &Check) -> bool {
        self.verify_all(std::slice::from_ref(check))
    }

    fn verify_all(&self, checks: &[Check]) -> bool {
        let mut unknown = Vec::new();
        let mut to_remember = Vec::new();
        for check in checks {
            let place = self.place_of(check);
            if place.is_none_or(|(room, fingerprint)| !room.lock().contains(fingerprint)) {
                unknown.push(check);
                to_remember.extend(place);
            }
        }

        // Outside a view change, all signatures are new, so the checks need not be copied.
        let are_valid = if unknown.len() == checks.len() {
            self.scheme.verify_all(checks)
        } else {
            self.scheme.verify_all(&Vec::from_iter(unknown.into_iter().cloned()))
        };
        if are_valid {
            for (room, fingerprint) in to_remember {
                room.lock().insert(fingerprint, self.generation_size);
            }
        }
        are_valid
    }
}

impl Generations {
    fn contains(&self, fingerprint: Digest) -> bool {
        self.newer.contains(&fingerprint) || self.older.contains(&fingerprint)
    }

    fn insert(&mut self, fingerprint: Digest, generation_size: u64) {
        if self.newer.len() as u64 >= generation_size {
            self.older = take(&mut self.newer);
        }
        self.newer.insert(fingerprint);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::crypto::{Ed25519, SecretKey, Signer};
    use std::sync::atomic::{AtomicUsize, Ordering};

    #[derive(Default)]
    struct Counting(AtomicUsize);

    impl Scheme for Counting {
        fn verify(&self, check: &Check) -> bool {
            self.0.fetch_add(1, Ordering::Relaxed);
            Ed25519.verify(check)
        }
    }

    fn prepare(signer: u8, number: u8) -> Check {
        let signer = SecretKey::from_seed(&[signer; 32]);
        let statement = [&Prepare::TAG[..], &[number]].concat();
        Check { key: signer.key(), signature: signer.sign(&statement), statement }
    }

    fn cache_of(scheme: &'static dyn Scheme) -> SignatureCache {
        SignatureCache::for_keys(scheme, (1..=2).map(|signer| prepare(signer, 0).key), 1)
    }

    #[test]
    fn signature_is_checked_once_unless_its_own_signer_pushes_it_out() {
        let counting: &Counting = Box::leak(Box::default());
        let cache = cache_of(counting);
        let checks_for = |checks: &[Check]| {
            assert!(cache.verify_all(checks));
            counting.0.swap(0, Ordering::Relaxed)
        };
        assert_eq!(checks_for(&[prepare(1, 0)]), 1);
        assert_eq!(checks_for(&[prepare(1, 0), prepare(2, 0)]), 1);
        assert_eq!(checks_for(&[1, 2, 3, 4].map(|number| prepare(2, number))), 4);
        assert_eq!(checks_for(&[prepare(1, 0)]), 0);
        assert_eq!(checks_for(&[prepare(2, 0)]), 1);
    }

    #[test]
    fn known_signature_vouches_for_no_other_key_statement_or_signature() {
        let cache = cache_of(&Ed25519);
        let known = prepare(1, 0);
        let other = prepare(2, 1);
        assert!(cache.verify(&known));
        for forged in [
            Check { key: other.key, ..known.clone() },
            Check { signature: other.signature, ..known.clone() },
            Check { statement: other.statement, ..known.clone() },
        ] {
            assert!(!cache.verify_all(&[known.clone(), forged.clone()]));
            assert!(!cache.verify(&forged), "a failed check is not remembered");
        }
    }
}
