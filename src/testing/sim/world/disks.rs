//! Checks disks, and handles their failures.

use super::replicas::DiskStatus;
use super::{Host, World};
use crate::checker::Invariant;
use crate::plan::CrashPoint;
use quorate_core::types::Span;
use quorate_storage::StorageError;

/// How often a copy of the disk loses power, per thousand.
pub(super) const RARELY: u64 = 2;
pub(super) const OFTEN: u64 = 25;

impl World {
    /// Shows the checker a log that was just synced, unless the disk has lost data.
    pub(super) fn check_synced_log(&mut self, host: Host) {
        let node = &self.nodes[host];
        if node.disk_status == DiskStatus::Intact {
            self.checker.check_promises(node.id, || node.disk.durable_data());
        }
    }

    /// Checks the storage after a write. With this chance, also checks what a start after a power
    /// failure would find: real crashes are too rare.
    pub(super) fn check_disk(&mut self, host: Host, chance: u64) {
        self.check_repair(host);
        let node = &mut self.nodes[host];
        if node.disk_status != DiskStatus::Intact {
            return;
        }
        if let Some(problem) = node.disk.find_neglect() {
            self.checker
                .fail(Invariant::Durability, format!("the storage of {:?} {problem}", node.id));
        } else if node.random.in_thousand(chance)
            && let Some(lost) = node.disk.probe(&mut node.random)
        {
            self.checker.fail_lost_data(node.id, &lost);
        }
    }

    pub(super) fn crash_in_file_operation(&mut self, host: Host) {
        // A later fault may have armed another point.
        let span = self.nodes[host].armed.map_or(Span::ZERO, |(_, span)| span);
        self.nodes[host].armed = Some((CrashPoint::FileOperation, span));
        self.crash_if_armed(host, CrashPoint::FileOperation);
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
}
