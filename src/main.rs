//! The `quorate` binary: the key-value store.

/// Halves the time for allocations compared to the system's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    disable_huge_pages();
    quorate::internal::run_store()
}

/// Disables transparent huge pages, which mimalloc requests.
///
/// Clearing them takes half of the CPU time with large values, and they double the memory of
/// an empty store. Failure is harmless.
fn disable_huge_pages() {
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}
