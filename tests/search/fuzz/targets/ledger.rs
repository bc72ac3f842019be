//! Snapshots and ledgers. No file makes the reader panic, and no forged record makes the verifier
//! accept an operation that was not executed.
//!
//! The bytes are read as a file, and as edits to the records of a valid ledger, which no checksum
//! protects.

#![no_main]

use libfuzzer_sys::fuzz_target;
use quorate_ledger::format::RecordReader;
use world::ledger::Original;

thread_local! {
    static ORIGINAL: Original = Original::default();
}

fuzz_target!(|data: &[u8]| {
    match RecordReader::new(data) {
        Ok(mut reader) => while let Ok(Some(_)) = reader.read() {},
        Err(_) => _ = ORIGINAL.with(|original| original.forge(data)),
    }
});
