//! Pins what execution counts, so that a refactoring cannot change results unnoticed (WK-1, PG-4).
//!
//! Work decides which operations are refused, and is part of the state as debt. So a change by one
//! nanosecond splits a cluster whose replicas run different releases, and fails old ledgers.

mod batches;
mod programs;

use quorate_message::version;
use std::fs;
use std::path::Path;

/// Requires that a text equals a fixture of the latest protocol version.
#[track_caller]
fn require_fixture(name: &str, actual: &str) {
    let directory = format!("../fixtures/v{}/execution", version::DEFAULT);
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join(directory);
    let path = directory.join(name);
    if std::env::var_os("QUORATE_CREATE_FIXTURES").is_some() && !path.exists() {
        fs::create_dir_all(&directory).expect("a writable directory");
        fs::write(&path, actual).expect("a new file");
    }
    let expected = fs::read_to_string(&path).expect("the fixture exists");
    let advice = "execution has changed; see tests/fixtures/README.md for what to do";
    for (actual, expected) in actual.lines().zip(expected.lines()) {
        assert_eq!(actual, expected, "{name}: {advice}");
    }
    assert_eq!(actual.lines().count(), expected.lines().count(), "{name}: {advice}");
}
