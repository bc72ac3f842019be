//! Serves states and executed batches to clients, for snapshots and ledgers (LG-1 to LG-3).

use crate::Effects;
use crate::core::Core;
use crate::deferred::DeferredAnswer;
use crate::epoch::epoch_proofs_after;
use crate::sync::lent_states::LentStates;
use quorate_core::types::ClientId;
use quorate_core::types::{ClientProcess, Epoch, Nonce, Seq};
use quorate_core::wire;
use quorate_message::EpochProof;
use quorate_message::response::LEDGER_BATCHES_BYTES;
use quorate_message::{
    CheckpointCertificate, CommitCertificate, LEDGER_PART_BYTES, LedgerQuery, LedgerRecord,
    LedgerResponse, ToClient,
};
use quorate_state::tree::Path;
use quorate_state::{KeyRange, Touched};
use std::sync::Arc;

/// The records that a client wants from the archive in the replica's log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ArchiveRange {
    /// The client wants the batches above this sequence number.
    pub after: Seq,
    /// The last batch that the client may get.
    pub last: Seq,
    /// The client wants the checkpoint certificates above this sequence number.
    pub certified: Seq,
    /// The last sequence number of the epoch that the client asks about, if it is known.
    /// Certificates from there on are left out.
    pub epoch_end: Option<Seq>,
    /// The size limit of the response: once it has this many bytes, no further batch is added.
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

    /// Creates the deferred answer to this query, which calls `read` to get the records from the
    /// log.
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

pub(crate) fn on_ledger_query(
    from: ClientProcess,
    nonce: Nonce,
    query: LedgerQuery,
    proofs: &[Arc<EpochProof>],
    lent_states: &mut LentStates,
    core: &Core,
    out: &mut Effects,
) {
    let response = match query {
        _ if !may_read_all(from.client, core) => LedgerResponse::Forbidden,
        // Our state differs from the one that a quorum has certified, so the access rights that it
        // records for the client may be wrong, too. We therefore send no data (LG-1).
        _ if core.states.is_diverged() => LedgerResponse::Records(Vec::new().into()),
        LedgerQuery::State(epoch) => {
            LedgerResponse::Records(state_record(epoch, proofs, core).into())
        }
        LedgerQuery::Part(seq, path) => {
            return send_ledger_part(from, nonce, seq, path, lent_states, core, out);
        }
        LedgerQuery::Batches { epoch, after, certified } => {
            let end = end_of(epoch, proofs);

            // We have checked the client's permission to read against our current state. A batch
            // that we have not executed yet might revoke that permission, so we send only batches
            // that we have executed (LG-1).
            let last = end.map_or(core.executed(), |end| end.min(core.executed()));
            let bytes = LEDGER_BATCHES_BYTES;
            let range = ArchiveRange { after, last, certified, epoch_end: end, bytes };
            let records = if end.is_some_and(|end| end <= after) {
                epoch_records(epoch, proofs)
            } else if after < last && core.executable(after.next()).is_none() {
                // The client can verify only certificates of its own epoch, but our log also has
                // those of earlier epochs, so we skip them.
                let certified = certified.max(start_of(epoch, proofs));

                // The log is read later, and by then might also have certificates of the next
                // epoch, which the client cannot verify. If we already know where the current epoch
                // ends, we tell the reader of the log, so that it leaves those certificates out.
                let epoch_end = end.or(core.epoch_end());
                let range = ArchiveRange { certified, epoch_end, ..range };
                return out.read_archive(ArchiveRead { to: from, nonce, range });
            } else {
                recent_records(range, core)
            };
            LedgerResponse::Records(records.into())
        }
    };
    out.defer_answer(respond(from, nonce, || response));
}

fn may_read_all(client: ClientId, core: &Core) -> bool {
    let all = Touched::read(KeyRange::all());
    core.executor.state().client(client).is_some_and(|client| client.rights.allow(&all))
}

/// The last sequence number of an epoch, or none if we have no proof that it has ended.
fn end_of(epoch: Epoch, proofs: &[Arc<EpochProof>]) -> Option<Seq> {
    Some(proofs.get(usize::try_from(epoch.0).ok()?)?.certificate.seq())
}

/// The checkpoint with which an epoch has begun.
fn start_of(epoch: Epoch, proofs: &[Arc<EpochProof>]) -> Seq {
    let previous = epoch.0.checked_sub(1).map(Epoch);
    previous.and_then(|previous| end_of(previous, proofs)).unwrap_or_default()
}

fn epoch_records(known: Epoch, proofs: &[Arc<EpochProof>]) -> Vec<LedgerRecord> {
    epoch_proofs_after(proofs, known).into_iter().map(LedgerRecord::Epoch).collect()
}

fn state_record(known: Epoch, proofs: &[Arc<EpochProof>], core: &Core) -> Vec<LedgerRecord> {
    if known != core.epoch.number() {
        return epoch_records(known, proofs);
    }
    vec![LedgerRecord::State(core.agreement.stable_certificate().map(|stable| &**stable).cloned())]
}

fn send_ledger_part(
    to: ClientProcess,
    nonce: Nonce,
    seq: Seq,
    path: Path,
    lent_states: &mut LentStates,
    core: &Core,
    out: &mut Effects,
) {
    let tree = lent_states.state_for_client(to.client, seq, core, out);
    let is_ahead = seq > core.executed();
    out.defer_answer(respond(to, nonce, move || {
        match tree.and_then(|tree| tree.part(&path, LEDGER_PART_BYTES)) {
            Some(part) => LedgerResponse::Records(vec![LedgerRecord::Part(path, part)].into()),
            None if is_ahead => LedgerResponse::Records(Vec::new().into()),
            None => LedgerResponse::Gone,
        }
    }));
}

/// Returns the certificate of the stable checkpoint and the batches above that checkpoint, as far
/// as they are in the range.
fn recent_records(range: ArchiveRange, core: &Core) -> Vec<LedgerRecord> {
    let is_wanted = |stable: &&CheckpointCertificate| {
        range.certified < stable.seq() && stable.seq() <= range.after
    };
    let stable = core.agreement.stable_certificate().map(|stable| &**stable).filter(is_wanted);
    let mut records = Vec::from_iter(stable.cloned().map(LedgerRecord::Checkpoint));
    let mut bytes = 0;
    for seq in (range.after.0..range.last.0).map(|before| Seq(before).next()) {
        if bytes >= range.bytes {
            break;
        }
        let Some(decided) = core.executable(seq) else { break };
        let batch = core.batches.get(decided.digest()).cloned();
        let certificate = CommitCertificate::clone(decided);
        bytes += wire::size(&certificate) + batch.as_ref().map_or(0, |batch| batch.size());
        records.push(LedgerRecord::Decided(certificate, batch));
    }
    records
}
