//! Linux.

use crate::Process;
use rustix::fs::{Advice, OFlags};
use rustix::io::Errno;
use rustix::process::{DumpableBehavior, Signal, getpid};
use rustix::time::ClockId;
use std::fs::File;
use std::io;
use std::path::Path;
use std::time::Duration;

/// A monotonic clock that also runs while the machine sleeps.
pub const UPTIME_CLOCK: ClockId = ClockId::Boottime;

/// The signals that end a process by default, and that not all systems have.
pub fn further_fatal_signals() -> Vec<i32> {
    // musl keeps the first real-time signal for itself.
    let real_time = if cfg!(target_env = "musl") { 35..=64 } else { 34..=64 };
    [Signal::IO, Signal::POWER, Signal::STKFLT]
        .map(Signal::as_raw)
        .into_iter()
        .chain(real_time)
        .collect()
}

/// From now on, [`Process::all`] shows each process that this one starts, directly or not, as its
/// descendant, even after that one's parent has ended.
pub fn keep_descendants() -> io::Result<()> {
    // The `/proc` of another namespace would show other numbers.
    if Process::own().is_none_or(|own| own.id != getpid().as_raw_nonzero().get()) {
        return Err(io::Error::other("/proc is not mounted for this process"));
    }
    Ok(rustix::process::set_child_subreaper(Some(getpid()))?)
}

/// Lowers the priority of the calling thread. A failure costs only speed, so we ignore it.
pub fn lower_priority_of_thread(niceness: i32) {
    let _ = rustix::process::nice(niceness);
}

/// Keeps the memory of this process out of core dumps, and from other processes of its user. Unlike
/// a limit on the size of dumps, this also holds for dumps to a pipe, and no child inherits it.
pub fn forbid_core_dumps() -> io::Result<()> {
    Ok(rustix::process::set_dumpable_behavior(DumpableBehavior::NotDumpable)?)
}

/// Disables transparent huge pages. A failure costs only speed and memory, so we ignore it.
pub fn disable_huge_pages() {
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}

/// Limits for how long a peer may leave data unconfirmed, and how much data waits in the kernel.
pub fn limit_sending(
    socket: &socket2::Socket,
    max_silence: Duration,
    max_unsent_bytes: u32,
) -> io::Result<()> {
    socket.set_tcp_user_timeout(Some(max_silence))?;
    socket.set_tcp_notsent_lowat(max_unsent_bytes)
}

/// Makes reads of a file come from the disk.
pub fn bypass_cache(file: &File) -> io::Result<()> {
    Ok(rustix::fs::fcntl_setfl(file, OFlags::DIRECT)?)
}

/// Asks the system to drop a file from its cache.
pub fn uncache(file: &File) {
    let _ = rustix::fs::fadvise(file, 0, None, Advice::DontNeed);
}

/// Removes the ACL that a new file has inherited from its directory.
pub fn remove_acl(path: &Path) -> io::Result<()> {
    match rustix::fs::removexattr(path, "system.posix_acl_access") {
        Ok(()) | Err(Errno::NODATA | Errno::NOTSUP) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
