//! Pins what execution counts, so that a refactoring cannot change results unnoticed (WK-1).
//!
//! Work decides which operations are refused, and is part of the state as debt. So a change by one
//! nanosecond splits a cluster whose replicas run different releases, and fails old ledgers.

mod batches;
mod run;

use quorate_message::version;
use std::fs;
use std::path::{Path, PathBuf};

/// The rules that all versions share are pinned only once, in the fixtures of this one.
const OLDEST: u16 = *version::SUPPORTED.start();

fn fixture_path(version: u16, name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../fixtures/v{version}/execution/{name}"))
}

/// No test replaces a fixture, or creates one of a released version again.
fn may_create(version: u16, path: &Path) -> bool {
    let directory = format!("tests/fixtures/v{version}/");
    let is_released = include_str!("../../fixtures/SHA256SUMS").contains(&directory);
    std::env::var_os("QUORATE_CREATE_FIXTURES").is_some() && !path.exists() && !is_released
}

fn create(path: &Path, content: &[u8]) {
    fs::create_dir_all(path.parent().expect("a directory")).expect("a writable directory");
    fs::write(path, content).expect("a new file");
}

/// Requires that a text equals a fixture of the oldest protocol version.
#[track_caller]
fn require_fixture(name: &str, actual: &str) {
    let path = fixture_path(OLDEST, name);
    if may_create(OLDEST, &path) {
        create(&path, actual.as_bytes());
    }
    let expected = fs::read_to_string(&path).expect("the fixture exists");
    let advice = "execution has changed; see tests/fixtures/README.md for what to do";
    for (actual, expected) in actual.lines().zip(expected.lines()) {
        assert_eq!(actual, expected, "{name}: {advice}");
    }
    assert_eq!(actual.lines().count(), expected.lines().count(), "{name}: {advice}");
}
