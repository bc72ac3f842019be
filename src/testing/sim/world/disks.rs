//! Simulates the timing of disks: syncs, and writes of states.

use super::replicas::DiskStatus;
use super::{Host, Task, World};
use crate::plan::CrashPoint;
use quorate_core::types::{Digest, Seq, Span, View};
use quorate_replica::Input;
use quorate_storage::StorageError;

/// Time after which a replica with a full disk tries again.
const TRY_AGAIN: Span = Span::milliseconds(200);

impl World {
    pub(super) fn begin_sync(&mut self, host: Host) {
        let node = &mut self.nodes[host];
        if node.is_syncing || node.unsynced.is_empty() {
            return;
        }
        let delay = if node.disk.slow {
            node.random.between(5_000, 40_000)
        } else {
            node.random.between(50, 2_000)
        };
        node.is_syncing = true;
        let process = node.process;
        self.schedule_after(Span(delay), Task::FinishSync { host, process });
    }

    pub(super) fn finish_sync(&mut self, host: Host, process: u64) {
        if self.nodes[host].process != process {
            return;
        }
        if self.is_paused(host) {
            let at = self.nodes[host].paused_until;
            return self.schedule_at(at, Task::FinishSync { host, process });
        }
        let node = &mut self.nodes[host];
        let durable = match node.disk.sync() {
            Ok(durable) => durable,
            Err(error) if error.is_full() => return self.retry_sync_later(host, process),
            Err(error) => return self.handle_disk_failure(host, &error),
        };
        node.is_syncing = false;
        if node.disk.has_voting_secret() {
            node.first_secret = None;
        }
        self.check_synced_log(host);
        if self.crash_if_armed(host, CrashPoint::Synced) {
            return;
        }
        let (mut released, mut saves) = (Vec::new(), Vec::new());
        for unsynced in self.nodes[host].unsynced.drain(..) {
            let outputs = unsynced.release(&durable);
            released.extend(outputs.messages);
            saves.extend(outputs.saves);
        }
        for save in saves {
            self.nodes[host].disk.save(save);
            self.schedule_state_writes(host);
        }
        let half = released.len() / 2;
        for (sent, outgoing) in released.into_iter().enumerate() {
            if sent > 0 && sent == half && self.crash_if_armed(host, CrashPoint::HalfSent) {
                return;
            }
            self.send(host, outgoing);
        }
    }

    /// Shows the checker a log that was just synced, unless the disk has lost data.
    pub(super) fn check_synced_log(&mut self, host: Host) {
        let node = &self.nodes[host];
        if node.disk_status == DiskStatus::Intact {
            self.checker.check_promises(node.id, || node.disk.durable_data());
        }
    }

    /// Pauses a replica until its log has space, then syncs again.
    fn retry_sync_later(&mut self, host: Host, process: u64) {
        self.coverage.count("fault no room on disk");
        let at = self.now.plus(TRY_AGAIN);
        self.nodes[host].paused_until = at;
        self.schedule_at(at, Task::FinishSync { host, process });
    }

    /// Crashes a replica after a disk error, and drops all messages that waited for the disk.
    ///
    /// The next start finds out what was written. A damaged disk is replaced at once.
    pub(super) fn handle_disk_failure(&mut self, host: Host, error: &StorageError) {
        self.kill(host, "disk failure");
        if !matches!(error, StorageError::Failed { .. }) {
            return self.replace_damaged_disk(host, &error.to_string());
        }
        self.coverage.count("fault failed sync");
        let span = Span::milliseconds(self.nodes[host].random.between(50, 2_000));
        self.restart_after(host, span);
    }

    /// Schedules the pending writes of states.
    pub(super) fn schedule_state_writes(&mut self, host: Host) {
        let node = &mut self.nodes[host];
        if std::mem::replace(&mut node.is_writing_states, true) {
            return;
        }
        let max = if node.disk.slow { 200_000 } else { 20_000 };
        let (delay, process) = (Span(node.random.between(100, max)), node.process);
        self.schedule_after(delay, Task::WriteStates { host, process });
    }

    /// Writes pending states. The replica is notified a little later.
    pub(super) fn write_states(&mut self, host: Host, process: u64) {
        if self.nodes[host].process != process
            || self.crash_if_armed(host, CrashPoint::WritingState)
        {
            return;
        }
        let node = &mut self.nodes[host];
        node.is_writing_states = false;
        let (saved, is_left) = node.disk.write_states();
        if is_left {
            self.schedule_state_writes(host);
        }
        for result in saved {
            match result {
                Ok(saved) => {
                    let delay = Span(self.nodes[host].random.between(10, 500));
                    if self.crash_if_armed(host, CrashPoint::StateWritten) {
                        return;
                    }
                    let saved = Box::new(saved);
                    self.schedule_after(delay, Task::ReportSavedState { host, process, saved });
                }
                Err(error) if error.is_full() => self.coverage.count("fault no room for states"),
                Err(error) => return self.handle_disk_failure(host, &error),
            }
        }
    }

    pub(super) fn report_saved_state(&mut self, host: Host, process: u64, saved: (Seq, Digest)) {
        if self.nodes[host].process != process {
            return;
        }
        if self.is_paused(host) {
            let at = self.nodes[host].paused_until;
            let saved = Box::new(saved);
            return self.schedule_at(at, Task::ReportSavedState { host, process, saved });
        }
        self.input(host, Input::Saved(saved.0, saved.1));
    }

    /// Notifies a replica that its vote reservation is synced.
    pub(super) fn report_reservation(&mut self, host: Host, process: u64, view: View, up_to: Seq) {
        if self.nodes[host].process != process {
            return;
        }
        if self.is_paused(host) {
            let at = self.nodes[host].paused_until;
            return self.schedule_at(at, Task::ReportReservation { host, process, view, up_to });
        }
        self.input(host, Input::Reserved(view, up_to));
    }
}
