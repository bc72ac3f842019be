//! Ed25519 verification with precomputed values for the keys of the genesis.
//!
//! Precomputation changes only the cost, never the verdict. Each listed key is decompressed once,
//! which saves at least a fifth of a check. Replicas' keys also have a [`PointTable`], which halves
//! the cost of a single check. With AVX-512 the library is as fast without a table.

use super::point_table::{PointTable, Sum};
use super::{Check, PublicKey, Scheme, Signature};
use crate::types::Digest;
use curve25519_dalek::constants::ED25519_BASEPOINT_POINT;
use curve25519_dalek::edwards::{CompressedEdwardsY, EdwardsPoint};
use curve25519_dalek::scalar::Scalar;
use curve25519_dalek::traits::{IsIdentity, VartimeMultiscalarMul};
use sha2::{Digest as _, Sha512};
use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

/// Minimum number of signatures without tables for which a batch is as fast as single checks
/// (`cargo bench -p quorate-benches --bench checks`).
const MIN_BATCH: usize = 2;

/// Bytes of a batch coefficient. An attacker guesses a coefficient with a probability of 2^-128.
const COEFFICIENT_BYTES: usize = 16;

/// A listed key with its precomputed values.
struct KnownKey {
    point: EdwardsPoint,
    /// Only for replicas' keys: a table takes 640 KiB.
    table: Option<PointTable>,
}

/// The table of the base point.
static BASE_TABLE: LazyLock<PointTable> =
    LazyLock::new(|| PointTable::of(&ED25519_BASEPOINT_POINT));

/// The curve library's backend on this processor. A wrong guess costs only time.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Backend {
    /// No vector instructions.
    Serial,
    Avx2,
    /// Enabled in `.cargo/config.toml`.
    Avx512,
}

/// Ed25519 by ZIP 215, faster for known keys; see the module documentation.
#[derive(Default)]
pub struct Listed {
    replicas: BTreeMap<PublicKey, KnownKey>,
    /// Shared by all epochs.
    clients: Arc<BTreeMap<PublicKey, KnownKey>>,
}

/// A decoded signature and the hash that it covers.
struct Parts {
    r: EdwardsPoint,
    s: Scalar,
    k: Scalar,
}

impl Parts {
    /// Decodes a signature. None if `R` is not a point or `S` is not canonical.
    fn of(check: &Check) -> Option<Parts> {
        let Signature(bytes) = &check.signature;
        let (r_bytes, s_bytes) = bytes.split_first_chunk::<32>()?;
        let s = Scalar::from_canonical_bytes(s_bytes.try_into().ok()?);
        let hash = Sha512::new()
            .chain_update(r_bytes)
            .chain_update(check.key.0)
            .chain_update(&check.statement)
            .finalize();
        Some(Parts {
            r: CompressedEdwardsY(*r_bytes).decompress()?,
            s: Option::from(s)?,
            k: Scalar::from_bytes_mod_order_wide(&hash.into()),
        })
    }
}

/// The coefficients of a batch: a hash of all its checks, so nobody can choose signatures after
/// seeing them.
fn coefficients(checks: &[Check]) -> impl Iterator<Item = Scalar> {
    let digest =
        |check: &Check| Digest::of_parts(&[&check.key.0, &check.signature.0, &check.statement]).0;
    let seed = Digest::of(&checks.iter().flat_map(digest).collect::<Vec<u8>>());
    (0u64..).map(move |index| {
        let mut bytes = Digest::of_parts(&[&seed.0, &index.to_le_bytes()]).0;
        bytes[COEFFICIENT_BYTES..].fill(0);
        Scalar::from_bytes_mod_order(bytes)
    })
}

/// Precomputes these keys, with or without tables.
fn known_keys(keys: &[PublicKey], tables: bool) -> BTreeMap<PublicKey, KnownKey> {
    let known = |key: &PublicKey| {
        let point = CompressedEdwardsY(key.0).decompress()?;
        let table = tables.then(|| PointTable::of(&point));
        Some((*key, KnownKey { point, table }))
    };
    keys.iter().filter_map(known).collect()
}

impl Listed {
    /// Precomputes these keys. Other keys are decompressed for each check.
    pub fn new(replicas: &[PublicKey], clients: &[PublicKey]) -> Listed {
        Listed::with_tables(replicas, clients, Backend::detect() != Backend::Avx512)
    }

    /// Like [`Listed::new`], but the caller decides whether replicas' keys have tables.
    pub fn with_tables(replicas: &[PublicKey], clients: &[PublicKey], tables: bool) -> Listed {
        let clients = Arc::new(known_keys(clients, false));
        Listed { replicas: known_keys(replicas, tables), clients }
    }

    /// The same clients with other keys of replicas.
    pub fn with_replicas(&self, replicas: &[PublicKey]) -> Listed {
        let tables = Backend::detect() != Backend::Avx512;
        Listed { replicas: known_keys(replicas, tables), clients: Arc::clone(&self.clients) }
    }

    fn known(&self, key: &PublicKey) -> Option<&KnownKey> {
        self.replicas.get(key).or_else(|| self.clients.get(key))
    }

    fn table(&self, key: &PublicKey) -> Option<&PointTable> {
        self.known(key)?.table.as_ref()
    }

    /// The key's point; none if it does not encode one.
    fn point(&self, key: &PublicKey) -> Option<EdwardsPoint> {
        match self.known(key) {
            Some(known) => Some(known.point),
            None => CompressedEdwardsY(key.0).decompress(),
        }
    }

    /// Checks `[8][S]B = [8]R + [8][k]A`. None if a value cannot be decoded.
    fn verify_single(&self, check: &Check) -> Option<bool> {
        let Parts { r, s, k } = Parts::of(check)?;
        let sum = match self.table(&check.key) {
            Some(table) => Sum::new().add(&BASE_TABLE, &s).subtract(table, &k).total(),
            None => {
                let key = self.point(&check.key)?;
                EdwardsPoint::vartime_double_scalar_mul_basepoint(&k, &-key, &s)
            }
        };
        Some((sum - r).mul_by_cofactor().is_identity())
    }

    /// Checks a random linear combination of all equations. None if a value cannot be decoded.
    fn verify_batch(&self, checks: &[Check]) -> Option<bool> {
        let mut of_base = Scalar::ZERO;
        let mut of_keys: BTreeMap<PublicKey, Scalar> = BTreeMap::new();
        let mut scalars = Vec::with_capacity(2 * checks.len() + 1);
        let mut points = Vec::with_capacity(2 * checks.len() + 1);
        for (check, coefficient) in checks.iter().zip(coefficients(checks)) {
            let Parts { r, s, k } = Parts::of(check)?;
            of_base -= coefficient * s;
            *of_keys.entry(check.key).or_insert(Scalar::ZERO) += coefficient * k;
            scalars.push(coefficient);
            points.push(r);
        }
        for (key, scalar) in of_keys {
            scalars.push(scalar);
            points.push(self.point(&key)?);
        }
        scalars.push(of_base);
        points.push(ED25519_BASEPOINT_POINT);
        let sum = EdwardsPoint::vartime_multiscalar_mul(scalars, points);
        Some(sum.mul_by_cofactor().is_identity())
    }
}

impl Backend {
    fn detect() -> Backend {
        #[cfg(target_arch = "x86_64")]
        {
            // The build includes AVX-512 code by either option.
            let has_code = cfg!(any(
                curve25519_dalek_backend = "avx512",
                all(target_feature = "avx512ifma", target_feature = "avx512vl"),
            ));
            let has_both =
                is_x86_feature_detected!("avx512ifma") && is_x86_feature_detected!("avx512vl");
            if has_code && has_both {
                return Backend::Avx512;
            }
            if is_x86_feature_detected!("avx2") {
                return Backend::Avx2;
            }
        }
        Backend::Serial
    }

    /// Minimum number of signatures with tables for which a batch is as fast as single checks.
    fn min_batch_with_tables(self) -> usize {
        match self {
            // Derived from the number of additions; the others are measured.
            Backend::Serial => 12,
            Backend::Avx2 | Backend::Avx512 => 6,
        }
    }
}

impl Scheme for Listed {
    fn verify(&self, check: &Check) -> bool {
        self.verify_single(check).unwrap_or(false)
    }

    fn verify_all(&self, checks: &[Check]) -> bool {
        let without_table = checks.iter().filter(|check| self.table(&check.key).is_none()).count();
        if checks.len() >= Backend::detect().min_batch_with_tables() || without_table >= MIN_BATCH {
            self.verify_batch(checks).unwrap_or(false)
        } else {
            checks.iter().all(|check| self.verify(check))
        }
    }
}
