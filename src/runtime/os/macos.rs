//! macOS. It has the items of `linux.rs`.

use rustix::process::{Resource, Rlimit, Signal};
use rustix::time::ClockId;
use std::fs::File;
use std::io;
use std::path::Path;
use std::time::Duration;

/// Unlike Linux's clock of this name, it counts sleep.
pub const UPTIME_CLOCK: ClockId = ClockId::Monotonic;

pub fn further_fatal_signals() -> Vec<i32> {
    vec![Signal::EMT.as_raw()]
}

/// Always fails. A process group would be no substitute, because any process can leave it.
pub fn keep_descendants() -> io::Result<()> {
    Err(io::Error::other("macOS loses track of a process whose parent has ended"))
}

/// `nice` would slow down all threads here.
pub fn lower_priority_of_thread(_niceness: i32) {}

/// Sets the size limit of core dumps to 0. Child processes inherit this limit.
pub fn forbid_core_dumps() -> io::Result<()> {
    let limit = Rlimit { current: Some(0), ..rustix::process::getrlimit(Resource::Core) };
    Ok(rustix::process::setrlimit(Resource::Core, limit)?)
}

/// Does nothing, because macOS has no transparent huge pages.
pub fn disable_huge_pages() {}

/// Does nothing on macOS, so a dead peer is noticed later, and an urgent frame waits behind more
/// data.
pub fn limit_sending(
    _socket: &socket2::Socket,
    _max_silence: Duration,
    _max_unsent_bytes: u32,
) -> io::Result<()> {
    Ok(())
}

pub fn bypass_cache(file: &File) -> io::Result<()> {
    Ok(rustix::fs::fcntl_nocache(file, true)?)
}

/// Does nothing, because macOS has no call that drops a file from the cache.
pub fn uncache(_file: &File) {}

/// Does nothing on macOS, so an ACL that a directory passes on stays in effect.
pub fn remove_acl(_path: &Path) -> io::Result<()> {
    Ok(())
}
