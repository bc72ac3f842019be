//! Log compaction: which records are kept when the older part of the log is deleted (CP-2).
//!
//! Records about one number, such as votes, are obsolete once a stable checkpoint covers that
//! number. The others say which epoch and view this replica is in. A restart needs them
//! however old they are, so each compacted log begins with a copy of them, its **head**.

use crate::{Compaction, Record, Replica};

impl Replica {
    /// Lets the host compact the log if a checkpoint became stable or was saved while the current
    /// input was handled.
    ///
    /// The compacted log begins with copies of the records that are still needed, such as the
    /// current view. This function must run last, so that those copies include all changes.
    pub(crate) fn permit_compaction(&mut self) {
        if std::mem::take(&mut self.due.compaction) {
            self.out.compact(self.compaction());
        }
    }

    /// Returns a compaction that lets the host delete the records and states which the stable
    /// checkpoint and the saved state have made obsolete.
    pub(crate) fn compaction(&self) -> Compaction {
        Compaction {
            below: self.stable(),
            saved: self.core.states.saved_and_certified(),
            begins_epoch: false,
            head: self.compacted_head(),
        }
    }

    /// The first records of a log that begins at the stable checkpoint.
    fn compacted_head(&self) -> Vec<Record> {
        let first_state = self.epochs.proofs().last().map(|proof| proof.certificate.digest());
        let mut head =
            vec![Record::Epoch(self.core.epoch.number(), first_state.unwrap_or_default())];
        head.extend(
            self.core.agreement.log_head().into_iter().map(|record| self.with_batch(record)),
        );

        // Our complaint, which says that we want a later view, must survive a restart, because some
        // peers may have left the view on account of it. If we forgot it, the remaining replicas
        // might never follow them, and neither group would be a quorum.
        if self.wanted_view() > self.view() {
            head.push(Record::Complaint(self.wanted_view()));
        }
        head.extend(self.watchdog.accusations().repeated().map(Record::Evidence));
        head
    }
}
