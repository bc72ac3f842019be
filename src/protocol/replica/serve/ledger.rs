//! Serves states and executed batches to clients, for snapshots and ledgers (LG-1 to LG-3).

use super::deferred::DeferredAnswer;
use crate::Replica;
use crate::epoch::epochs::epoch_proofs_after;
use quorate_core::types::{ClientProcess, Epoch, Nonce, Seq};
use quorate_core::wire;
use quorate_message::response::LEDGER_BATCHES_BYTES;
use quorate_message::{
    CheckpointCertificate, CommitCertificate, LEDGER_PART_BYTES, LedgerQuery, LedgerRecord,
    LedgerResponse, ToClient,
};
use quorate_state::tree::Path;

/// The records that a client wants from the archive in the replica's log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ArchiveRange {
    /// The batches above this number.
    pub after: Seq,
    /// The last batch that the client may get.
    pub last: Seq,
    /// The checkpoint certificates above this number.
    pub certified: Seq,
    /// The end of the client's epoch, if it is known. Certificates from there on are left out.
    pub epoch_end: Option<Seq>,
    /// No further batch follows after this many bytes.
    pub bytes: usize,
}

/// An authorised query for batches that the replica no longer has in memory.
#[derive(Debug)]
pub struct ArchiveRead {
    to: ClientProcess,
    nonce: Nonce,
    range: ArchiveRange,
}

impl ArchiveRead {
    pub fn range(&self) -> ArchiveRange {
        self.range
    }

    /// The answer that this function reads from the log.
    pub fn answer(
        self,
        read: impl FnOnce(ArchiveRange) -> LedgerResponse + Send + 'static,
    ) -> DeferredAnswer {
        respond(self.to, self.nonce, move || read(self.range))
    }
}

fn respond(
    to: ClientProcess,
    nonce: Nonce,
    make: impl FnOnce() -> LedgerResponse + Send + 'static,
) -> DeferredAnswer {
    DeferredAnswer::to_client(to, move || vec![ToClient::Ledger(nonce, make())])
}

impl Replica {
    pub(crate) fn on_ledger_query(
        &mut self,
        from: ClientProcess,
        nonce: Nonce,
        query: LedgerQuery,
    ) {
        let response = match query {
            _ if !self.may_read_all(from.client) => LedgerResponse::Forbidden,
            // The rights in a wrong state prove nothing.
            _ if self.checkpoints.diverged => LedgerResponse::Records(Vec::new().into()),
            LedgerQuery::State(epoch) => LedgerResponse::Records(self.state_record(epoch).into()),
            LedgerQuery::Part(seq, path) => return self.send_ledger_part(from, nonce, seq, path),
            LedgerQuery::Batches { epoch, after, certified } => {
                let end = self.end_of(epoch);

                // We have judged the client's right in our current state. A later batch might
                // revoke it, so the client gets none of those (LG-1).
                let last = end.map_or(self.executed(), |end| end.min(self.executed()));
                let bytes = LEDGER_BATCHES_BYTES;
                let range = ArchiveRange { after, last, certified, epoch_end: end, bytes };
                let records = if end.is_some_and(|end| end <= after) {
                    self.epoch_records(epoch)
                } else if after < last && self.entries.executable(after.next()).is_none() {
                    // The client verifies certificates for its epoch, and our log has others, too.
                    let certified = certified.max(self.start_of(epoch));

                    // The log is read later, and the next epoch may have begun by then.
                    let epoch_end = end.or(self.epoch_end());
                    let range = ArchiveRange { certified, epoch_end, ..range };
                    return self.out.read_archive(ArchiveRead { to: from, nonce, range });
                } else {
                    self.recent_records(range)
                };
                LedgerResponse::Records(records.into())
            }
        };
        self.out.defer_answer(respond(from, nonce, || response));
    }

    /// The last number of an earlier epoch.
    fn end_of(&self, epoch: Epoch) -> Option<Seq> {
        Some(self.epoch_proofs.get(usize::try_from(epoch.0).ok()?)?.certificate.seq())
    }

    /// The checkpoint with which an epoch has begun.
    fn start_of(&self, epoch: Epoch) -> Seq {
        let previous = epoch.0.checked_sub(1).map(Epoch);
        previous.and_then(|previous| self.end_of(previous)).unwrap_or_default()
    }

    fn epoch_records(&self, known: Epoch) -> Vec<LedgerRecord> {
        epoch_proofs_after(&self.epoch_proofs, known).into_iter().map(LedgerRecord::Epoch).collect()
    }

    fn state_record(&self, known: Epoch) -> Vec<LedgerRecord> {
        if known != self.epoch.number() {
            return self.epoch_records(known);
        }
        vec![LedgerRecord::State(self.checkpoints.certificate.as_deref().cloned())]
    }

    fn send_ledger_part(&mut self, to: ClientProcess, nonce: Nonce, seq: Seq, path: Path) {
        let tree = self.state_for_client(to.client, seq);
        let is_ahead = seq > self.executed();
        self.out.defer_answer(respond(to, nonce, move || {
            match tree.and_then(|tree| tree.part(&path, LEDGER_PART_BYTES)) {
                Some(part) => LedgerResponse::Records(vec![LedgerRecord::Part(path, part)].into()),
                None if is_ahead => LedgerResponse::Records(Vec::new().into()),
                None => LedgerResponse::Gone,
            }
        }));
    }

    /// The stable certificate and the batches above it, as far as they are in the range.
    fn recent_records(&self, range: ArchiveRange) -> Vec<LedgerRecord> {
        let is_wanted = |stable: &&CheckpointCertificate| {
            range.certified < stable.seq() && stable.seq() <= range.after
        };
        let stable = self.checkpoints.certificate.as_deref().filter(is_wanted);
        let mut records = Vec::from_iter(stable.cloned().map(LedgerRecord::Checkpoint));
        let mut bytes = 0;
        for seq in (range.after.0..range.last.0).map(|before| Seq(before).next()) {
            if bytes >= range.bytes {
                break;
            }
            let Some(decided) = self.entries.executable(seq) else { break };
            let batch = self.entries.batch(decided.digest()).cloned();
            let certificate = CommitCertificate::clone(decided);
            bytes += wire::size(&certificate) + batch.as_ref().map_or(0, |batch| batch.size());
            records.push(LedgerRecord::Decided(certificate, batch));
        }
        records
    }
}
