//! Cost of signing, and of verifying signatures singly and in batches.
#![allow(missing_docs)]

use criterion::{Criterion, criterion_group, criterion_main};
use quorate_core::crypto::{Check, Ed25519, Scheme, SecretKey, Signer};

/// Signed statements as long as a commit, by `keys` keys in turn.
fn signed(number: u8, keys: u8) -> Vec<Check> {
    let one = |number: u8| {
        let key = SecretKey::from_seed(&[number % keys + 1; 32]);
        let statement = vec![number; 120];
        let signature = key.sign(&statement);
        Check { key: key.public(), statement, signature }
    };
    (0..number).map(one).collect()
}

fn all(criterion: &mut Criterion) {
    let signer = SecretKey::from_seed(&[1; 32]);
    criterion.bench_function("sign", |bencher| bencher.iter(|| signer.sign(&[0; 120])));
    for (number, keys) in [(1, 1), (2, 2), (3, 3), (4, 4), (16, 16), (64, 64), (64, 1)] {
        let checks = signed(number, keys);
        criterion.bench_function(&format!("{number} signatures of {keys} keys"), |bencher| {
            bencher.iter(|| assert!(Ed25519.verify_all(&checks)));
        });
    }
}

criterion_group! {
    name = benches;
    config = Criterion::default().sample_size(50).without_plots();
    targets = all
}
criterion_main!(benches);
