//! Switches one generated mistake on. This file becomes the crate `mistakes` in the copy.
//!
//! - `MISTAKE` is the number of the mistake that is on. Without it, the code is correct.
//! - `MISTAKES_REACHED` names a file. Each mistake that is *reached* appends its number to it.
//!
//! A mistake is reached only where it would make a difference: a guard that never refuses
//! anything is not reached, however often it is evaluated.

use std::cmp::Ordering;
use std::io::Write;
use std::sync::LazyLock;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

/// Far more than the product has.
const MAX_MISTAKES: usize = 1 << 16;

static ACTIVE: LazyLock<Option<u32>> = LazyLock::new(|| {
    let number = std::env::var("MISTAKE").ok()?;
    Some(number.parse().expect("MISTAKE is a number"))
});

static REACHED_FILE: LazyLock<Option<String>> =
    LazyLock::new(|| std::env::var("MISTAKES_REACHED").ok());

/// Notes that the mistake is reached, and returns whether it is on.
pub fn is_on(mistake: u32) -> bool {
    if let Some(file) = &*REACHED_FILE {
        note_reached(file, mistake);
    }
    *ACTIVE == Some(mistake)
}

/// Writes at once, because tests kill their replicas.
fn note_reached(file: &str, mistake: u32) {
    static NOTED: [AtomicBool; MAX_MISTAKES] = [const { AtomicBool::new(false) }; MAX_MISTAKES];
    let noted = &NOTED[mistake as usize];
    if !noted.load(Relaxed) {
        noted.store(true, Relaxed);
        // Some tests run a replica as another user, or let all its writes fail.
        let file = std::fs::File::options().append(true).open(file);
        let _ = file.and_then(|mut file| file.write_all(format!("{mistake}\n").as_bytes()));
    }
}

/// Returns `condition`, or `forced` if the mistake is on.
pub fn force(mistake: u32, forced: bool, condition: bool) -> bool {
    if condition != forced && is_on(mistake) { forced } else { condition }
}

/// Compares two values. The mistake swaps `<` with `<=`, and `>` with `>=`.
pub fn compare<L, R>(mistake: u32, left: &L, operator: &str, right: &R) -> bool
where
    L: PartialOrd<R> + ?Sized,
    R: ?Sized,
{
    match left.partial_cmp(right) {
        Some(Ordering::Less) => operator.starts_with('<'),
        Some(Ordering::Greater) => operator.starts_with('>'),
        Some(Ordering::Equal) => operator.ends_with('=') != is_on(mistake),
        None => false,
    }
}

/// `value.min(limit)`. The mistake ignores the limit.
pub fn min<T: PartialOrd>(mistake: u32, value: T, limit: T) -> T {
    if value > limit && !is_on(mistake) { limit } else { value }
}

/// `value.max(limit)`. The mistake ignores the limit.
pub fn max<T: PartialOrd>(mistake: u32, value: T, limit: T) -> T {
    if value < limit && !is_on(mistake) { limit } else { value }
}
