//! Switches one generated mutant on. This file becomes the crate `mutants` in the copy.
//!
//! - `MUTANT` is the number of the mutant that is on. Without it, the code is correct.
//! - `MUTANTS_REACHED` names a file. Each mutant that is *reached* appends its number to it.
//!
//! A mutant is reached only where it would make a difference: a guard that never refuses
//! anything is not reached, however often it is evaluated.

use std::cmp::Ordering;
use std::io::Write;
use std::sync::LazyLock;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

/// Far more than the product has.
const MAX_MUTANTS: usize = 1 << 16;

static ACTIVE: LazyLock<Option<u32>> = LazyLock::new(|| {
    let number = std::env::var("MUTANT").ok()?;
    Some(number.parse().expect("MUTANT is a number"))
});

static REACHED_FILE: LazyLock<Option<String>> =
    LazyLock::new(|| std::env::var("MUTANTS_REACHED").ok());

/// Notes that the mutant is reached, and returns whether it is on.
pub fn is_on(mutant: u32) -> bool {
    if let Some(file) = &*REACHED_FILE {
        note_reached(file, mutant);
    }
    *ACTIVE == Some(mutant)
}

/// Writes at once, because tests kill their replicas.
fn note_reached(file: &str, mutant: u32) {
    static NOTED: [AtomicBool; MAX_MUTANTS] = [const { AtomicBool::new(false) }; MAX_MUTANTS];
    let noted = &NOTED[mutant as usize];
    if !noted.load(Relaxed) {
        noted.store(true, Relaxed);
        // Some tests run a replica as another user, or let all its writes fail.
        let file = std::fs::File::options().append(true).open(file);
        let _ = file.and_then(|mut file| file.write_all(format!("{mutant}\n").as_bytes()));
    }
}

/// Returns `condition`, or `forced` if the mutant is on.
pub fn force(mutant: u32, forced: bool, condition: bool) -> bool {
    if condition != forced && is_on(mutant) { forced } else { condition }
}

/// Compares two values. The mutant swaps `<` with `<=`, and `>` with `>=`.
pub fn compare<L, R>(mutant: u32, left: &L, operator: &str, right: &R) -> bool
where
    L: PartialOrd<R> + ?Sized,
    R: ?Sized,
{
    match left.partial_cmp(right) {
        Some(Ordering::Less) => operator.starts_with('<'),
        Some(Ordering::Greater) => operator.starts_with('>'),
        Some(Ordering::Equal) => operator.ends_with('=') != is_on(mutant),
        None => false,
    }
}

/// `value.min(limit)`. The mutant ignores the limit.
pub fn min<T: PartialOrd>(mutant: u32, value: T, limit: T) -> T {
    if value > limit && !is_on(mutant) { limit } else { value }
}

/// `value.max(limit)`. The mutant ignores the limit.
pub fn max<T: PartialOrd>(mutant: u32, value: T, limit: T) -> T {
    if value < limit && !is_on(mutant) { limit } else { value }
}
