//! Live replicas. The fuzzer chooses the messages of one of four replicas and one of two clients,
//! with valid signatures. The other replicas must not panic, and must have equal states.

#![no_main]

#[path = "../live.rs"]
mod live;

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| live::Live::new().run_and_check(data));
