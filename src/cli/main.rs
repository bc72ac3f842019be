//! The `quorate` binary: the key-value store.

/// Halves the time for allocations compared to the system's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    // mimalloc requests them. Clearing them takes half of the CPU time with large values, and they
    // double the memory of an empty store.
    quorate_os::disable_huge_pages();
    #[cfg(feature = "testing")]
    enable_test_protocol();
    quorate::internal::run_store()
}

/// Lets one binary play the current and the next release, for the test of upgrades.
#[cfg(feature = "testing")]
fn enable_test_protocol() {
    use quorate_message::version::testing;
    if std::env::var_os(testing::VARIABLE).is_some_and(|value| value == "1") {
        eprintln!("warning: {} is for tests; no release supports its version", testing::VARIABLE);
        testing::enable();
    }
}
