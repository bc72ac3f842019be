//! Reads the resource usage of local processes from `/proc`.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Duration;

/// Unit of CPU time in `/proc` on current Linux systems.
const TICK: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Usage {
    /// CPU time in user and kernel mode.
    pub(crate) cpu: Duration,
    /// Peak memory, in bytes.
    pub(crate) peak_memory: u64,
    /// Bytes written to disk.
    pub(crate) written: u64,
    /// Bytes of frames sent; `None` unless it is a replica with metrics.
    pub(crate) sent: Option<u64>,
}

/// Resource usage of the replicas that the benchmark started, and of the clients in this process.
#[derive(Clone, Default, Debug)]
pub(crate) struct Usages {
    pub(crate) replicas: BTreeMap<u16, Usage>,
    pub(crate) clients: Usage,
    /// The busy time of each replica whose metrics can be read, whoever has started it.
    pub(crate) event_loops: BTreeMap<u16, Duration>,
    /// Highest view of a replica, or number of view changes after [`Usages::since`].
    pub(crate) view: u64,
}

impl Usages {
    /// Reads the usage of these processes. Ended processes are omitted.
    pub(crate) fn read(pids: impl Iterator<Item = (u16, u32)>) -> Usages {
        let replicas =
            pids.filter_map(|(id, pid)| Some((id, Usage::read(&pid.to_string())?))).collect();
        Usages { replicas, clients: Usage::read("self").unwrap_or_default(), ..Usages::default() }
    }

    /// The difference to an earlier reading.
    pub(crate) fn since(mut self, before: &Usages) -> Usages {
        for (id, usage) in &mut self.replicas {
            *usage = usage.since(before.replicas.get(id).copied().unwrap_or_default());
        }
        self.event_loops.retain(|id, _| before.event_loops.contains_key(id));
        for (id, busy) in &mut self.event_loops {
            *busy = busy.saturating_sub(before.event_loops[id]);
        }
        self.clients = self.clients.since(before.clients);
        self.view = self.view.saturating_sub(before.view);
        self
    }
}

impl Usage {
    fn read(process: &str) -> Option<Usage> {
        let directory = Path::new("/proc").join(process);
        let stat = fs::read_to_string(directory.join("stat")).ok()?;
        let status = fs::read_to_string(directory.join("status")).ok()?;
        // Some kernels do not have this file.
        let io = fs::read_to_string(directory.join("io")).unwrap_or_default();
        let written = written(&io).unwrap_or_default();
        Some(Usage { cpu: cpu(&stat)?, peak_memory: peak_memory(&status)?, written, sent: None })
    }

    fn since(self, before: Usage) -> Usage {
        Usage {
            cpu: self.cpu.saturating_sub(before.cpu),
            peak_memory: self.peak_memory,
            written: self.written.saturating_sub(before.written),
            sent: self.sent.zip(before.sent).map(|(now, before)| now.saturating_sub(before)),
        }
    }
}

/// Reads fields 14 and 15 of `stat`. Field 2 is a name in brackets that may contain anything.
fn cpu(stat: &str) -> Option<Duration> {
    let (_, fields) = stat.rsplit_once(')')?;
    let mut times = fields.split_ascii_whitespace().skip(11).map(str::parse::<u32>);
    let user = times.next()?.ok()?;
    let system = times.next()?.ok()?;
    Some(TICK * user.checked_add(system)?)
}

fn peak_memory(status: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"))?;
    let kibibytes: u64 = line.trim().strip_suffix(" kB")?.trim().parse().ok()?;
    Some(kibibytes << 10)
}

fn written(io: &str) -> Option<u64> {
    io.lines().find_map(|line| line.strip_prefix("write_bytes:"))?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_process_reports_memory() {
        let usage = Usage::read("self").expect("this is Linux");
        assert!(usage.peak_memory > 1 << 20, "{usage:?}");
    }

    #[test]
    fn processor_time_is_read_despite_brackets_in_process_name() {
        let fields = "R 1 1 1 0 -1 4194304 1 0 0 0 250 50 0 0 20 0 1 0 1 1";
        assert_eq!(cpu(&format!("7 (a) b (c) {fields}")), Some(Duration::from_secs(3)));
        assert_eq!(cpu("7"), None);
    }
}
