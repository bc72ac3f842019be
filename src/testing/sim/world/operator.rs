//! Simulates the operator, who restarts replicas and replaces disks.

use super::{Host, Task, World};
use quorate_core::types::Span;

impl World {
    pub(super) fn restart_after(&mut self, host: Host, span: Span) {
        let process = self.nodes[host].process;
        self.schedule_after(span, Task::RestartByOperator { host, process, recover: false });
    }

    /// Schedules a start without data after a replica has noticed that its disk lost data.
    pub(super) fn schedule_start_without_data(&mut self, host: Host) {
        self.kill(host, "its disk was rolled back");
        self.coverage.count("fault rollback detected");
        let node = &mut self.nodes[host];
        let process = node.process;
        let span = Span::milliseconds(node.random.between(50, 2_000));
        self.schedule_after(span, Task::RestartByOperator { host, process, recover: true });
    }

    /// Replaces a damaged disk by an empty one, and schedules a start.
    pub(super) fn replace_damaged_disk(&mut self, host: Host, why: &str) {
        self.coverage.count("fault refuses to start");
        let id = self.nodes[host].id;
        self.log(|| format!("{id:?} cannot start: {why}"));
        self.mark_data_lost(host);
        let node = &mut self.nodes[host];
        node.replace_disk();
        let process = node.process;
        let span = Span::milliseconds(node.random.between(50, 2_000));
        self.schedule_after(span, Task::RestartByOperator { host, process, recover: true });
    }

    pub(super) fn restart_by_operator(&mut self, host: Host, process: u64, recover: bool) {
        if self.nodes[host].process != process {
            return;
        }
        self.kill(host, "restart by the operator");
        self.start(host, recover);
    }
}
