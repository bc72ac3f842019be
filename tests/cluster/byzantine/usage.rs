//! What an attack costs its victim, and what the victim does about it.

use crate::support::{ReplicaProcesses, until_some};
use quorate_testkit::internal::admin;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::task::block_in_place;

/// Held by the test that runs. Several attacks at once would starve each other's replicas on a
/// small machine.
pub static ONE_ATTACK: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// The sum of the series that begin with this text.
pub fn sum_of(metrics: &str, series: &str) -> u64 {
    let lines = metrics.lines().filter(|line| line.starts_with(series));
    lines.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum()
}

/// See [`sum_of`].
pub async fn metric(processes: &ReplicaProcesses, replica: u16, series: &str) -> u64 {
    let ask = || admin::get(processes.admin(replica), "/metrics").ok();
    let (_, page) =
        until_some("the replica serves its metrics", async || block_in_place(ask)).await;
    sum_of(&page, series)
}

/// The CPU time that a replica has used.
pub fn cpu_time(processes: &ReplicaProcesses, replica: u16) -> Duration {
    cpu_time_in(&directory_of(processes, replica))
}

/// The part of [`cpu_time`] in which the replica has worked for senders beyond their budgets, at a
/// low priority (LI-2).
pub fn spare_time(processes: &ReplicaProcesses, replica: u16) -> Duration {
    let threads = fs::read_dir(directory_of(processes, replica).join("task")).expect("Linux");
    let is_spare = |thread: &PathBuf| {
        fs::read_to_string(thread.join("comm")).is_ok_and(|name| name.starts_with("spare"))
    };
    cpu_time_in(&threads.flatten().map(|thread| thread.path()).find(is_spare).expect("it has one"))
}

fn directory_of(processes: &ReplicaProcesses, replica: u16) -> PathBuf {
    format!("/proc/{}", processes.process(replica).expect("the replica runs")).into()
}

fn cpu_time_in(directory: &Path) -> Duration {
    let stat = fs::read_to_string(directory.join("stat")).expect("Linux");
    let (_, after_name) = stat.rsplit_once(')').expect("a name");
    let user_and_system = after_name.split_whitespace().skip(11).take(2);
    let ticks: u64 = user_and_system.map(|ticks| ticks.parse::<u64>().expect("a number")).sum();
    Duration::from_millis(10 * ticks)
}

pub fn median<T: PartialOrd>(values: impl IntoIterator<Item = T>) -> T {
    let mut values = Vec::from_iter(values);
    values.sort_by(|one, other| one.partial_cmp(other).expect("numbers"));
    values.swap_remove(values.len() / 2)
}
