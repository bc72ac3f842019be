//! The standard metrics of a process. A system without Linux's `/proc` lacks some of them.

use super::encode;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use quorate_os::{open_files, resident_bytes};
use rustix::process::{Resource, getrlimit};
use rustix::time::{ClockId, clock_gettime};
use std::fmt;
use std::time::{Duration, SystemTime};

#[derive(Debug)]
pub(super) struct Process {
    /// When the process started, as the time since the Unix epoch.
    started: Duration,
}

impl Process {
    pub(super) fn new() -> Process {
        Process { started: SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default() }
    }
}

impl Collector for Process {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let cpu = Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default();
        let cpu = ConstCounter::new(cpu.as_secs_f64());
        encode(&mut encoder, "process_cpu_seconds", "User and system CPU time.", &cpu)?;
        for (name, help, value) in [
            ("process_start_time_seconds", "Start time.", Some(self.started.as_secs())),
            ("process_resident_memory_bytes", "Resident memory.", resident_bytes()),
            ("process_open_fds", "Open file descriptors.", open_files()),
            ("process_max_fds", "Limit of file descriptors.", getrlimit(Resource::Nofile).current),
        ] {
            if let Some(value) = value {
                encode(&mut encoder, name, help, &ConstGauge::new(value))?;
            }
        }
        Ok(())
    }
}
