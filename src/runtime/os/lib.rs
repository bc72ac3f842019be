//! A thin layer over the operating system. It provides [`durable`] files, which survive a crash,
//! and hides whatever differs between Linux and macOS. No other crate asks on which system it runs,
//! except in its tests.
//!
//! Linux is for production, and macOS only for development. `linux.rs` says what each function is
//! for, and `macos.rs` what is missing there.

#[cfg(not(any(target_os = "linux", target_os = "macos")))]
compile_error!("Quorate needs Linux or macOS; on Windows, use WSL 2");

#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "linux")]
pub use linux::*;

#[cfg(target_os = "macos")]
mod macos;
#[cfg(target_os = "macos")]
pub use macos::*;

pub mod durable;
mod procfs;
pub use procfs::{Process, ignored_signals, open_files, resident_bytes};
