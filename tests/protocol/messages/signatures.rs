//! Tests that all replicas give the same verdict on each signature (`P6`, `D2`, `B4`; ID-3).
//!
//! The arithmetic library has code for several processors. This test runs the code for the
//! present one. To test the code for AVX2, use `RUSTFLAGS='--cfg
//! curve25519_dalek_backend="simd"' cargo test --test messages signatures`; for all other
//! processors, use `"serial"`.

use curve25519_dalek::constants::{ED25519_BASEPOINT_POINT as B, EIGHT_TORSION};
use curve25519_dalek::edwards::{CompressedEdwardsY, EdwardsPoint};
use curve25519_dalek::scalar::Scalar;
use curve25519_dalek::traits::IsIdentity;
use proptest::prelude::*;
use quorate_core::crypto::{
    BadKey, Check, Ed25519, PublicKey, Scheme, SecretKey, Signature, Signer,
};
use quorate_message::Signable;
use sha2::{Digest as _, Sha512};

/// A named signature check, with the verdict of ZIP 215.
#[derive(Clone, Debug)]
struct Case {
    name: String,
    check: Check,
    is_valid: bool,
}

fn scalar(seed: u64) -> Scalar {
    let hash: [u8; 64] = Sha512::digest(seed.to_le_bytes()).into();
    Scalar::from_bytes_mod_order_wide(&hash)
}

fn challenge(r: &[u8; 32], key: &[u8; 32], message: &[u8]) -> Scalar {
    let hash: [u8; 64] =
        Sha512::new().chain_update(r).chain_update(key).chain_update(message).finalize().into();
    Scalar::from_bytes_mod_order_wide(&hash)
}

fn bytes_of(point: EdwardsPoint) -> [u8; 32] {
    point.compress().to_bytes()
}

fn check(key: [u8; 32], r: [u8; 32], s: [u8; 32], message: &[u8]) -> Check {
    let mut signature = [0; 64];
    signature[..32].copy_from_slice(&r);
    signature[32..].copy_from_slice(&s);
    Check { key: PublicKey(key), statement: message.to_vec(), signature: Signature(signature) }
}

/// Checks a signature exactly by the definition of ZIP 215.
fn zip_215(check: &Check) -> bool {
    let half = |from: usize| -> [u8; 32] {
        check.signature.0[from..from + 32].try_into().expect("half of a signature")
    };
    let r_bytes = half(0);
    let s_bytes = half(32);
    let Some(key) = CompressedEdwardsY(check.key.0).decompress() else { return false };
    let Some(r) = CompressedEdwardsY(r_bytes).decompress() else { return false };
    let Some(s) = Option::<Scalar>::from(Scalar::from_canonical_bytes(s_bytes)) else {
        return false;
    };
    let k = challenge(&r_bytes, &check.key.0, &check.statement);
    let eight = Scalar::from(8u8);
    let left = B * s;
    let right = r + key * k;
    ((left * eight) - (right * eight)).is_identity()
}

/// A hand-made signature. The key is `a·B + key_torsion`, and `R` is `r·B + r_torsion`. It is valid
/// if both sides are multiplied by the cofactor.
fn crafted(seed: u64, key_torsion: EdwardsPoint, r_torsion: EdwardsPoint) -> (Check, Scalar) {
    let secret = scalar(seed);
    let nonce = scalar(seed ^ (1 << 40));
    let key = bytes_of(B * secret + key_torsion);
    let r = bytes_of(B * nonce + r_torsion);
    let message = format!("message {seed}");
    let s = nonce + challenge(&r, &key, message.as_bytes()) * secret;
    (check(key, r, s.to_bytes(), message.as_bytes()), s)
}

/// Adds two little-endian numbers. Panics on overflow.
fn add(one: [u8; 32], other: [u8; 32]) -> [u8; 32] {
    let mut sum = [0; 32];
    let mut carry = 0u16;
    for index in 0..32 {
        let place = u16::from(one[index]) + u16::from(other[index]) + carry;
        sum[index] = u8::try_from(place & 0xff).expect("masked");
        carry = place >> 8;
    }
    assert_eq!(carry, 0, "the sum does not fit");
    sum
}

/// `L`, the order of the base point.
fn order() -> [u8; 32] {
    add((-Scalar::ONE).to_bytes(), Scalar::ONE.to_bytes())
}

/// `p + offset` with a sign: a non-canonical encoding of y.
fn beyond_p(offset: u8, sign: bool) -> [u8; 32] {
    let mut bytes = [0xff; 32];
    bytes[0] = 0xed + offset;
    bytes[31] = if sign { 0xff } else { 0x7f };
    bytes
}

/// All encodings of the eight points of small order that can be decoded.
fn small_order_encodings() -> Vec<[u8; 32]> {
    let mut encodings: Vec<[u8; 32]> = EIGHT_TORSION.iter().map(|point| bytes_of(*point)).collect();
    assert_eq!(encodings.len(), 8);
    // For y = 1 and y = -1, x is 0, but the encoding may have the sign set. Further encodings
    // have y = p or y = p + 1.
    let mut signed_one = bytes_of(EdwardsPoint::default());
    signed_one[31] |= 0x80;
    let mut signed_minus_one = beyond_p(0, true);
    signed_minus_one[0] = 0xec;
    encodings.extend([signed_one, signed_minus_one]);
    for sign in [false, true] {
        encodings.extend([beyond_p(0, sign), beyond_p(1, sign)]);
    }
    assert_eq!(encodings.len(), 14);
    encodings
}

/// 32 bytes that encode no point.
fn not_a_point() -> [u8; 32] {
    (0u8..)
        .map(|first| {
            let mut bytes = [0; 32];
            bytes[0] = first;
            bytes
        })
        .find(|bytes| CompressedEdwardsY(*bytes).decompress().is_none())
        .expect("half of all y have no point")
}

fn hex(text: &str) -> Vec<u8> {
    let digit = |at: usize| u8::from_str_radix(&text[at..at + 2], 16).expect("hexadecimal digits");
    (0..text.len()).step_by(2).map(digit).collect()
}

/// The cases of "Taming the many EdDSAs" (Chalkias, Garillot, Nikolaenko, 2020), table 5, in
/// order: message, key, signature, and the verdict of ZIP 215.
const TAMING: [(&str, &str, &str, bool); 12] = [
    (
        "8c93255d71dcab10e8f379c26200f3c7bd5f09d9bc3068d3ef4edeb4853022b6",
        "c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac03fa",
        "c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac037a\
         0000000000000000000000000000000000000000000000000000000000000000",
        true,
    ),
    (
        "9bd9f44f4dcc75bd531b56b2cd280b0bb38fc1cd6d1230e14861d861de092e79",
        "c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac03fa",
        "f7badec5b8abeaf699583992219b7b223f1df3fbbea919844e3f7c554a43dd43\
         a5bb704786be79fc476f91d3f3f89b03984d8068dcf1bb7dfc6637b45450ac04",
        true,
    ),
    (
        "aebf3f2601a0c8c5d39cc7d8911642f740b78168218da8471772b35f9d35b9ab",
        "f7badec5b8abeaf699583992219b7b223f1df3fbbea919844e3f7c554a43dd43",
        "c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac03fa\
         8c4bd45aecaca5b24fb97bc10ac27ac8751a7dfe1baff8b953ec9f5833ca260e",
        true,
    ),
    (
        "9bd9f44f4dcc75bd531b56b2cd280b0bb38fc1cd6d1230e14861d861de092e79",
        "cdb267ce40c5cd45306fa5d2f29731459387dbf9eb933b7bd5aed9a765b88d4d",
        "9046a64750444938de19f227bb80485e92b83fdb4b6506c160484c016cc1852f\
         87909e14428a7a1d62e9f22f3d3ad7802db02eb2e688b6c52fcd6648a98bd009",
        true,
    ),
    (
        "e47d62c63f830dc7a6851a0b1f33ae4bb2f507fb6cffec4011eaccd55b53f56c",
        "cdb267ce40c5cd45306fa5d2f29731459387dbf9eb933b7bd5aed9a765b88d4d",
        "160a1cb0dc9c0258cd0a7d23e94d8fa878bcb1925f2c64246b2dee1796bed512\
         5ec6bc982a269b723e0668e540911a9a6a58921d6925e434ab10aa7940551a09",
        true,
    ),
    (
        "e47d62c63f830dc7a6851a0b1f33ae4bb2f507fb6cffec4011eaccd55b53f56c",
        "cdb267ce40c5cd45306fa5d2f29731459387dbf9eb933b7bd5aed9a765b88d4d",
        "21122a84e0b5fca4052f5b1235c80a537878b38f3142356b2c2384ebad4668b7\
         e40bc836dac0f71076f9abe3a53f9c03c1ceeeddb658d0030494ace586687405",
        true,
    ),
    (
        "85e241a07d148b41e47d62c63f830dc7a6851a0b1f33ae4bb2f507fb6cffec40",
        "442aad9f089ad9e14647b1ef9099a1ff4798d78589e66f28eca69c11f582a623",
        "e96f66be976d82e60150baecff9906684aebb1ef181f67a7189ac78ea23b6c0e\
         547f7690a0e2ddcd04d87dbc3490dc19b3b3052f7ff0538cb68afb369ba3a514",
        false,
    ),
    (
        "85e241a07d148b41e47d62c63f830dc7a6851a0b1f33ae4bb2f507fb6cffec40",
        "442aad9f089ad9e14647b1ef9099a1ff4798d78589e66f28eca69c11f582a623",
        "8ce5b96c8f26d0ab6c47958c9e68b937104cd36e13c33566acd2fe8d38aa1942\
         7e71f98a473474f2f13f06f97c20d58cc3f54b8bd0d272f42b695dd7e89a8c22",
        false,
    ),
    (
        "9bedc267423725d473888631ebf45988bad3db83851ee85c85e241a07d148b41",
        "f7badec5b8abeaf699583992219b7b223f1df3fbbea919844e3f7c554a43dd43",
        "ecffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff\
         03be9678ac102edcd92b0210bb34d7428d12ffc5df5f37e359941266a4e35f0f",
        false,
    ),
    (
        "9bedc267423725d473888631ebf45988bad3db83851ee85c85e241a07d148b41",
        "f7badec5b8abeaf699583992219b7b223f1df3fbbea919844e3f7c554a43dd43",
        "ecffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff\
         ca8c5b64cd208982aa38d4936621a4775aa233aa0505711d8fdcfdaa943d4908",
        true,
    ),
    (
        "e96b7021eb39c1a163b6da4e3093dcd3f21387da4cc4572be588fafae23c155b",
        "ecffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff",
        "a9d55260f765261eb9b84e106f665e00b867287a761990d7135963ee0a7d59dc\
         a5bb704786be79fc476f91d3f3f89b03984d8068dcf1bb7dfc6637b45450ac04",
        true,
    ),
    (
        "39a591f5321bbe07fd5a23dc2f39d025d74526615746727ceefd6e82ae65c06f",
        "ecffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff",
        "a9d55260f765261eb9b84e106f665e00b867287a761990d7135963ee0a7d59dc\
         a5bb704786be79fc476f91d3f3f89b03984d8068dcf1bb7dfc6637b45450ac04",
        true,
    ),
];

/// A signature made by the library.
fn valid(seed: u64) -> Check {
    let key = SecretKey::from_seed(&scalar(seed).to_bytes());
    let statement = format!("valid {seed}").into_bytes();
    let signature = key.sign(&statement);
    Check { key: key.public(), statement, signature }
}

/// All known edge cases, with their verdicts.
fn cases() -> Vec<Case> {
    let mut cases = Vec::new();
    let mut case = |name: String, check: Check, is_valid: bool| {
        cases.push(Case { name, check, is_valid });
    };
    for (index, (message, key, signature, is_valid)) in TAMING.into_iter().enumerate() {
        let key = PublicKey(hex(key).try_into().expect("32 bytes"));
        let signature = Signature(hex(signature).try_into().expect("64 bytes"));
        let check = Check { key, statement: hex(message), signature };
        case(format!("taming {index}"), check, is_valid);
    }
    let small = small_order_encodings();
    for (key_index, key) in small.iter().enumerate() {
        for (r_index, r) in small.iter().enumerate() {
            let name = format!("small key {key_index} and R {r_index}, S = 0");
            case(name, check(*key, *r, [0; 32], b"anything"), true);
        }
        let name = format!("small key {key_index}, S = 1, R = 0·B");
        case(name, check(*key, small[0], Scalar::ONE.to_bytes(), b"anything"), false);
        let name = format!("small key {key_index}, S = 1, R = 1·B");
        case(name, check(*key, bytes_of(B), Scalar::ONE.to_bytes(), b"anything"), true);
    }
    for (index, torsion) in EIGHT_TORSION.into_iter().enumerate() {
        let none = EdwardsPoint::default();
        let seed = 100 + index as u64;
        case(format!("R + T{index}"), crafted(seed, none, torsion).0, true);
        case(format!("A + T{index}"), crafted(seed, torsion, none).0, true);
        case(format!("A + T{index} and R - T{index}"), crafted(seed, torsion, -torsion).0, true);
        let (mut wrong, s) = crafted(seed, torsion, torsion);
        wrong.signature.0[32..].copy_from_slice(&(s + Scalar::ONE).to_bytes());
        case(format!("A and R + T{index}, S + 1"), wrong, false);
    }
    for seed in 0..6 {
        let (good, s) = crafted(200 + seed, EdwardsPoint::default(), EdwardsPoint::default());
        case(format!("crafted {seed}"), good.clone(), true);
        let mut over = good.clone();
        over.signature.0[32..].copy_from_slice(&add(s.to_bytes(), order()));
        case(format!("S + L {seed}"), over, false);
        let mut high = good.clone();
        high.signature.0[63] |= 0x80;
        case(format!("S + 2^255 {seed}"), high, false);
        let mut no_r = good.clone();
        no_r.signature.0[..32].copy_from_slice(&not_a_point());
        case(format!("R is no point {seed}"), no_r, false);
        let mut no_key = good.clone();
        no_key.key = PublicKey(not_a_point());
        case(format!("the key is no point {seed}"), no_key, false);
        let mut other = good;
        other.statement.push(0);
        case(format!("another statement {seed}"), other, false);
    }
    // Each non-canonical y with a point, as R and as the key.
    for offset in 0..19 {
        for sign in [false, true] {
            let r = beyond_p(offset, sign);
            if CompressedEdwardsY(r).decompress().is_some() {
                let key = valid(7).key.0;
                let name = format!("R = p + {offset}, {sign}");
                case(name, check(key, r, scalar(9).to_bytes(), b"anything"), false);
                let name = format!("key = p + {offset}, {sign}");
                let is_small = small.contains(&r);
                case(name, check(r, small[0], [0; 32], b"anything"), is_small);
            }
        }
    }
    // Each encoding of an R of small order, with a normal key.
    for (index, r) in small.iter().enumerate() {
        let secret = scalar(300);
        let key = bytes_of(B * secret);
        let s = challenge(r, &key, b"small R") * secret;
        case(format!("small R {index}"), check(key, *r, s.to_bytes(), b"small R"), true);
    }
    for seed in 0..20 {
        case(format!("valid {seed}"), valid(seed), true);
    }
    cases
}

fn together(checks: &[Check]) -> bool {
    Ed25519.verify_all(checks)
}

fn alone(check: &Check) -> bool {
    Ed25519.verify(check)
}

/// P6, D2
#[test]
fn edge_cases_get_verdict_of_zip_215() {
    let cases = cases();
    assert!(cases.len() > 250, "only {} cases", cases.len());
    for case in &cases {
        assert_eq!(zip_215(&case.check), case.is_valid, "the definition on {}", case.name);
        assert_eq!(alone(&case.check), case.is_valid, "alone: {}", case.name);
    }
}

/// P6
#[test]
fn batch_verification_agrees_with_single_verification() {
    let cases = cases();
    for case in &cases {
        for size in [1, 2, 3] {
            let batch = vec![case.check.clone(); size];
            assert_eq!(together(&batch), case.is_valid, "{size} times {}", case.name);
        }
        let mut among_valid: Vec<Check> = (0..4).map(valid).collect();
        among_valid.insert(2, case.check.clone());
        assert_eq!(together(&among_valid), case.is_valid, "among valid: {}", case.name);
    }
}

/// P6
#[test]
fn one_invalid_signature_invalidates_a_batch() {
    let (good, bad): (Vec<Case>, Vec<Case>) = cases().into_iter().partition(|case| case.is_valid);
    let mut next_bad = bad.iter().cycle();
    for size in 1..=40usize {
        let mut batch: Vec<Check> = (0..size)
            .map(|index| good[(size * 17 + index * 7) % good.len()].check.clone())
            .collect();
        assert!(together(&batch), "{size} valid signatures");
        for position in [0, size / 3, size / 2, size - 1] {
            let case = next_bad.next().expect("the cases repeat");
            let right = std::mem::replace(&mut batch[position], case.check.clone());
            assert!(!together(&batch), "{} at {position} of {size}", case.name);
            batch[position] = right;
        }
    }
}

/// From about a hundred signatures on, the library uses another algorithm.
#[test]
fn large_batch_gets_correct_verdict() {
    let (good, bad): (Vec<Case>, Vec<Case>) = cases().into_iter().partition(|case| case.is_valid);
    let mut batch: Vec<Check> = good.into_iter().map(|case| case.check).collect();
    assert!(batch.len() > 200);
    assert!(together(&batch));
    let middle = batch.len() / 2;
    batch[middle] = bad[0].check.clone();
    assert!(!together(&batch));
}

/// Without random factors, the errors of two invalid signatures could cancel in the sum.
#[test]
fn detects_errors_that_cancel_each_other() {
    let none = EdwardsPoint::default();
    let (mut one, s) = crafted(1, none, none);
    let (mut other, t) = crafted(2, none, none);
    one.signature.0[32..].copy_from_slice(&(s + Scalar::ONE).to_bytes());
    other.signature.0[32..].copy_from_slice(&(t - Scalar::ONE).to_bytes());
    let mut batch = vec![one, other];
    assert!(!together(&batch));
    batch.extend((0..6).map(valid));
    assert!(!together(&batch));
    // The same with a single key, whose terms are summed before the multiplication.
    let key = SecretKey::from_seed(&[7; 32]);
    let signed = |statement: &[u8], shift: Scalar| {
        let mut signature = key.sign(statement);
        let s: [u8; 32] = signature.0[32..].try_into().expect("half of a signature");
        let s = Scalar::from_bytes_mod_order(s) + shift;
        signature.0[32..].copy_from_slice(&s.to_bytes());
        Check { key: key.public(), statement: statement.to_vec(), signature }
    };
    let good = |index: u8| (vec![index], Scalar::ZERO);
    let parts = [good(0), good(1), (vec![2], Scalar::ONE), (vec![3], -Scalar::ONE), good(4)];
    let batch: Vec<Check> = parts.iter().map(|(text, shift)| signed(text, *shift)).collect();
    assert!(!together(&batch));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    /// P6
    #[test]
    fn random_batch_is_valid_if_all_members_are(
        picks in prop::collection::vec(any::<prop::sample::Index>(), 1..=40),
        invalid in prop::option::of((any::<prop::sample::Index>(), any::<prop::sample::Index>())),
    ) {
        let (good, bad): (Vec<Case>, Vec<Case>) =
            cases().into_iter().partition(|case| case.is_valid);
        let mut batch: Vec<Check> = picks.iter().map(|pick| pick.get(&good).check.clone()).collect();
        if let Some((position, which)) = &invalid {
            let position = position.index(batch.len());
            batch[position] = which.get(&bad).check.clone();
        }
        let alone = batch.iter().all(alone);
        prop_assert_eq!(alone, invalid.is_none());
        prop_assert_eq!(together(&batch), alone);
        // Neither a repetition nor the order changes the verdict.
        prop_assert_eq!(together(&batch), alone);
        batch.reverse();
        prop_assert_eq!(together(&batch), alone);
    }
}

/// P6 (ID-1): such keys are refused when they are loaded.
#[test]
fn refuses_keys_on_which_verifiers_could_disagree() {
    for (index, key) in small_order_encodings().into_iter().enumerate() {
        let expected = if index < 8 { BadKey::SmallOrder } else { BadKey::NotCanonical };
        assert_eq!(PublicKey(key).listed(), Err(expected), "small order, encoding {index}");
    }
    for (index, torsion) in EIGHT_TORSION.into_iter().enumerate() {
        let mixed = PublicKey(bytes_of(B * scalar(5) + torsion));
        let expected = if index == 0 { Ok(mixed) } else { Err(BadKey::Torsion) };
        assert_eq!(mixed.listed(), expected, "torsion {index}");
    }
    let mut found = 0;
    for offset in 0..19 {
        for sign in [false, true] {
            let key = PublicKey(beyond_p(offset, sign));
            let is_point = CompressedEdwardsY(key.0).decompress().is_some();
            let expected = if is_point { BadKey::NotCanonical } else { BadKey::NotAPoint };
            assert_eq!(key.listed(), Err(expected), "p + {offset}");
            found += usize::from(is_point);
        }
    }
    assert!(found > 10, "only {found} encodings beyond p are points");
    assert_eq!(PublicKey(not_a_point()).listed(), Err(BadKey::NotAPoint));
    for seed in 0..50 {
        let key = valid(seed).key;
        assert_eq!(key.listed(), Ok(key));
    }
}

/// A restarted replica sends the same bytes again.
#[test]
fn signing_is_deterministic() {
    let key = SecretKey::from_seed(&[3; 32]);
    assert_eq!(key.sign(b"promise"), key.sign(b"promise"));
    assert_ne!(key.sign(b"promise"), key.sign(b"promises"));
}

mod domains {
    //! Tests that a signature is valid for one kind of message in one cluster (ID-2).

    use super::*;
    use quorate_core::crypto::{ClusterId, Tag, statement};
    use quorate_core::types::{Digest, ReplicaId, Seq, View};
    use quorate_core::wire::{self, List};
    use quorate_message::{
        Body, Checkpoint, Commit, NewView, Parameters, PrePrepare, Prepare, Request, Signed,
        ViewChange,
    };
    use world::Cluster;
    use world::certificates::{CLIENTS, digest, parameters, request_body};

    struct Kind {
        tag: Tag,
        key: PublicKey,
        body: Vec<u8>,
        signature: Signature,
    }

    fn kind<T: Body>(cluster: &Cluster, body: T) -> Kind {
        let Signed { body, signature } = cluster.sign(body);
        let key = world::key_of(body.author()).public();
        Kind { tag: T::TAG, key, body: wire::encode(&body), signature }
    }

    fn kinds(cluster: &Cluster) -> [Kind; 8] {
        let view = View(2);
        let seq = Seq(8);
        let digest = digest("batch");
        let by = ReplicaId(2);
        [
            kind::<Request>(cluster, request_body(0, 1, 0, &["put"])),
            kind(cluster, cluster.next_key(2, 0).body),
            kind(cluster, PrePrepare { view, seq, digest, by }),
            kind(cluster, Prepare { view, seq, digest, by }),
            kind(cluster, Commit { view, seq, digest, by }),
            kind(cluster, Checkpoint { seq, digest, by }),
            kind(cluster, ViewChange { view, by, stable: None, prepared: List::default() }),
            kind(
                cluster,
                NewView { view, by, view_changes: List::default(), pre_prepares: List::default() },
            ),
        ]
    }

    /// The expected signed bytes.
    fn statement_by_hand(tag: &Tag, cluster: ClusterId, body: &[u8]) -> Vec<u8> {
        [tag.as_slice(), &cluster.0.0, body].concat()
    }

    /// B4
    #[test]
    fn signature_is_invalid_for_other_message_kind() {
        let cluster = Cluster::of(4);
        let kinds = kinds(&cluster);
        for (signed_index, signed) in kinds.iter().enumerate() {
            for (claimed_index, claimed) in kinds.iter().enumerate() {
                for body in [&signed.body, &claimed.body] {
                    let statement =
                        statement_by_hand(&claimed.tag, cluster.genesis.cluster(), body);
                    let Kind { key, signature, .. } = *signed;
                    let is_same = signed_index == claimed_index;
                    let verdict = Ed25519.verify(&Check { key, statement, signature });
                    assert_eq!(verdict, is_same, "{signed_index} as {claimed_index}");
                }
            }
        }
    }

    #[test]
    fn message_kinds_with_equal_encodings_have_different_tags() {
        let kinds = kinds(&Cluster::of(4));
        assert_eq!(kinds[2].body, kinds[3].body);
        assert_eq!(kinds[3].body, kinds[4].body);
        let mut tags: Vec<Tag> = kinds.iter().map(|kind| kind.tag).collect();
        tags.sort_unstable();
        tags.dedup();
        assert_eq!(tags.len(), 8);
    }

    /// B4
    #[test]
    fn signature_is_invalid_in_other_cluster() {
        let here = Cluster::of(4);
        // The same members with the same keys: only one parameter differs.
        let there = Cluster::new(4, CLIENTS, Parameters { batch_items: 1, ..parameters() });
        assert_eq!(here.genesis.replicas, there.genesis.replicas);
        let own = here.genesis.cluster();
        let other = there.genesis.cluster();
        assert_ne!(own, other);
        for kind in kinds(&here) {
            for (id, expected) in [(own, true), (other, false)] {
                let statement = statement_by_hand(&kind.tag, id, &kind.body);
                let check = Check { key: kind.key, statement, signature: kind.signature };
                assert_eq!(Ed25519.verify(&check), expected);
            }
        }
    }

    #[test]
    fn statement_is_tag_cluster_and_body() {
        let id = ClusterId(Digest([9; 32]));
        let body = request_body(1, 2, 1, &["get"]);
        let expected = statement_by_hand(b"quorate1 request", id, &wire::encode(&body));
        assert_eq!(statement(&Request::TAG, &id, &body), expected);
    }
}
