//! What the log keeps of earlier epochs, for a restore after a disaster (EP-8).
//!
//! A replica that is behind may begin an epoch before it has that epoch's first state. The new log
//! replaces the old one, and with it the certificates that made the saved state useful. If the
//! cluster were lost at that moment, this disk would contribute nothing. So these certificates are
//! copied into the new log, until its first stable checkpoint.

use crate::Replica;
use quorate_core::types::Seq;
use quorate_core::wire;
use quorate_message::{CheckpointCertificate, LedgerRecord, PreparedCertificate};

/// Maximum bytes of retained batches. They must fit into one frame of the log.
const MAX_RETAINED_BYTES: usize = 512 << 20;

impl Replica {
    /// Retains the certificate of the latest saved state that has one, and the prepared batches
    /// above it. Returns the number of that state. Usually it is the first state of the new epoch,
    /// so nothing is retained.
    ///
    /// Call this when the new epoch proofs are added, but the log is still that of the previous
    /// epoch.
    pub(super) fn retain_for_restore(&mut self) -> Seq {
        let stable = self.checkpoints.certificate.as_deref().cloned();
        self.retained.extend(stable.map(LedgerRecord::Checkpoint));
        self.retained.extend(self.entries.all_prepared().map(|certificate| {
            let batch = self.entries.batch(certificate.digest()).cloned();
            LedgerRecord::Prepared(PreparedCertificate::clone(certificate), batch)
        }));
        let logged = self.retained.iter().filter_map(|record| match record {
            LedgerRecord::Checkpoint(certificate) => Some(certificate),
            _ => None,
        });
        let certificates = logged.chain(self.epoch_proofs.iter().map(|proof| &proof.certificate));
        let saved = certificates.filter(|certificate| self.checkpoints.has_saved(certificate));
        let state = saved.map(CheckpointCertificate::seq).max().unwrap_or(Seq::GENESIS);
        let mut bytes = 0;
        self.retained.retain(|record| match record {
            LedgerRecord::Checkpoint(certificate) => certificate.seq() >= state,
            LedgerRecord::Prepared(certificate, _) if certificate.seq() > state => {
                bytes += wire::size(record);
                bytes <= MAX_RETAINED_BYTES
            }
            _ => false,
        });
        state
    }
}
