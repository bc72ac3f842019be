//! The processes that this one has started, directly or not.

use quorate_os::Process;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, waitpid};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

/// Attempts to end all processes. Some may start others meanwhile.
const MAX_ATTEMPTS: usize = 100;

const PAUSE: Duration = Duration::from_millis(10);

/// All processes that this one starts from now on, and those that they start.
pub struct Descendants {
    /// Children that a shell had started before it became this process.
    others: BTreeSet<i32>,
}

impl Descendants {
    /// Begins to follow the descendants. They stay descendants even when their parents end.
    pub fn follow() -> io::Result<Descendants> {
        quorate_os::keep_descendants()?;
        let children = children().remove(&own_id()).into_iter().flatten();
        Ok(Descendants { others: children.map(|child| child.id).collect() })
    }

    /// Sends a signal to all descendants that still run. Returns whether there were any.
    pub fn signal(&self, signal: Signal) -> bool {
        let mut running = children();
        let mut found = false;
        let mut parents = vec![own_id()];
        while let Some(parent) = parents.pop() {
            let children = running.remove(&parent).into_iter().flatten();
            let is_ours = |child: &Process| !child.has_ended && !self.others.contains(&child.id);
            for child in children.filter(is_ours) {
                let sent = Pid::from_raw(child.id).map(|id| kill_process(id, signal));
                // A process of another user refuses the signal, but may still be running.
                found |= matches!(sent, Some(Ok(()) | Err(Errno::PERM)));
                parents.push(child.id);
            }
        }
        found
    }

    /// Kills all descendants at once. Returns false if some belong to another user, and still run.
    pub fn kill(&self, command: Option<u32>) -> bool {
        (0..MAX_ATTEMPTS).any(|_| {
            // A process that has ended may have started another one just before.
            let has_ended = !self.signal(Signal::KILL) && !release_ended(command);
            if !has_ended {
                std::thread::sleep(PAUSE);
            }
            has_ended
        })
    }
}

/// Releases children that have ended, except for the command, for which another function waits.
/// Returns whether there was any.
pub fn release_ended(command: Option<u32>) -> bool {
    let ended = children()
        .remove(&own_id())
        .into_iter()
        .flatten()
        .filter(|child| child.has_ended && u32::try_from(child.id).ok() != command);
    let released = ended.filter(|child| {
        matches!(waitpid(Pid::from_raw(child.id), WaitOptions::NOHANG), Ok(Some(_)))
    });
    released.count() > 0
}

/// Whether the terminal sends its signals to this process, and so also to the command.
pub fn is_in_foreground() -> bool {
    Process::own().is_some_and(|process| process.is_in_foreground)
}

fn own_id() -> i32 {
    getpid().as_raw_nonzero().get()
}

/// The children of each process.
fn children() -> BTreeMap<i32, Vec<Process>> {
    let mut children: BTreeMap<i32, Vec<Process>> = BTreeMap::new();
    for process in Process::all() {
        children.entry(process.parent).or_default().push(process);
    }
    children
}
