//! Collects the replicas' signatures for receipts (CL-11).
//!
//! The outcome of the bundle is known by then. A receipt counts if it states that outcome and its
//! signature is valid. With `Q` of them for each operation, the caller gets its receipts.
//!
//! Only receipts of the latest known epoch count, because another epoch may have other members.
//! After a change of the epoch, all replicas are asked again.

use super::epochs::Epochs;
use super::outcome::{Done, ReceiptFailure, Recipient, Ticket, TicketOutcome};
use super::output::Output;
use super::settings::ClientSettings;
use quorate_core::crypto::Scheme;
use quorate_core::types::{
    ClientId, Committee, Digest, Epoch, Instant, ReplicaId, RequestNumber, Seq, Span,
};
use quorate_core::wire::List;
use quorate_message::{
    ClientMessage, DropReason, EpochProof, ReceiptBody, Request, Signed, Verified, VerifiedGenesis,
};
use quorate_receipt::Receipt;
use std::collections::BTreeMap;

/// A bundle whose operations were all executed, and which needs receipts.
pub(super) struct ExecutedBundle {
    pub(super) ticket: Ticket,
    pub(super) request: Signed<Request>,
    pub(super) done: Vec<Done>,
    pub(super) deadline: Instant,
}

/// The expected content of the receipts for one operation, and the receipts so far.
struct Expected {
    seq: Seq,
    operation: Digest,
    result: Digest,
    /// Receipts of the latest known epoch.
    signed: BTreeMap<ReplicaId, Verified<Signed<ReceiptBody>>>,
}

impl Expected {
    /// The most receipts with the same content. Replies have neither time nor names, so any receipt
    /// may state wrong ones.
    fn matching(&self) -> Vec<&Verified<Signed<ReceiptBody>>> {
        let like = |one| {
            self.signed.values().filter(|receipt| receipt.body.has_equal_content(one)).collect()
        };
        let groups = self.signed.values().map(|receipt| like(&receipt.body));
        groups.max_by_key(Vec::len).unwrap_or_default()
    }
}

/// A bundle with incomplete receipts.
struct Pending {
    bundle: ExecutedBundle,
    /// One for each operation, in order.
    expected: Vec<Expected>,
    retry_at: Instant,
    pause: Span,
    early_retry: EarlyRetry,
}

/// The early retry comes after this part of the retry interval.
const EARLY_RETRY_DIVISOR: u64 = 25;

/// One additional retry, soon after a replica says that it cannot sign yet.
///
/// `W` replies are enough to accept an outcome. The other replicas may not have executed the
/// bundle when they are first asked for receipts. A change of the epoch causes another early retry.
#[derive(Clone, Copy)]
enum EarlyRetry {
    /// There was no reason yet.
    NotDue,
    At(Instant),
    Done,
}

impl Pending {
    /// When replicas are to be asked again.
    fn due(&self) -> Instant {
        match self.early_retry {
            EarlyRetry::At(early) => early.min(self.retry_at),
            EarlyRetry::NotDue | EarlyRetry::Done => self.retry_at,
        }
    }
}

/// All bundles with incomplete receipts.
pub(super) struct ReceiptCollector {
    client: ClientId,
    committee: Committee,
    epoch: Epoch,
    settings: ClientSettings,
    /// The bundles that still lack receipts, each by its first number.
    pending: BTreeMap<RequestNumber, Pending>,
    closed: Vec<RequestNumber>,
}

impl ReceiptCollector {
    pub(super) fn new(
        client: ClientId,
        committee: Committee,
        settings: ClientSettings,
    ) -> ReceiptCollector {
        let pending = BTreeMap::new();
        let closed = Vec::new();
        ReceiptCollector { client, committee, epoch: Epoch::FIRST, settings, pending, closed }
    }

    /// Forgets all receipts, and asks the members of a new epoch.
    pub(super) fn begin_epoch(&mut self, now: Instant, committee: Committee, epoch: Epoch) {
        self.committee = committee;
        self.epoch = epoch;
        for pending in self.pending.values_mut() {
            pending.early_retry = EarlyRetry::At(now);
            for expected in &mut pending.expected {
                expected.signed.clear();
            }
        }
    }

    /// Takes the first numbers of bundles that may now be acknowledged.
    pub(super) fn take_closed(&mut self) -> Vec<RequestNumber> {
        std::mem::take(&mut self.closed)
    }

    /// Asks all replicas for receipts of a bundle.
    pub(super) fn request(&mut self, now: Instant, bundle: ExecutedBundle, out: &mut Output) {
        let Request { first, session, .. } = bundle.request.body;
        let expected: Vec<Expected> = bundle
            .request
            .body
            .digests()
            .zip(&bundle.done)
            .map(|(operation, done)| Expected {
                seq: done.seq,
                operation,
                result: Digest::of(&done.result),
                signed: BTreeMap::new(),
            })
            .collect();
        for (number, _) in numbered(first, &expected) {
            out.send(Recipient::All, ClientMessage::Receipt(session, number));
        }
        let pause = self.settings.retry_interval;
        let retry_at = now.plus(pause);
        let early_retry = EarlyRetry::NotDue;
        self.pending.insert(first, Pending { bundle, expected, retry_at, pause, early_retry });
    }

    /// Whether this number has fewer than `Q` receipts.
    pub(super) fn is_needed(&self, number: RequestNumber) -> bool {
        let quorum = self.committee.quorum();
        self.expected(number).is_some_and(|expected| expected.matching().len() < quorum)
    }

    fn expected(&self, number: RequestNumber) -> Option<&Expected> {
        let (first, pending) = self.pending.range(..=number).next_back()?;
        pending.expected.get(usize::try_from(number.0 - first.0).ok()?)
    }

    /// Checks the content of a receipt, before the costly check of its signature.
    pub(super) fn require_expected(
        &self,
        from: ReplicaId,
        epoch: Epoch,
        receipt: &ReceiptBody,
    ) -> Result<(), DropReason> {
        if receipt.client != self.client || receipt.by != from {
            return Err(DropReason::NotFromAuthor);
        }
        let expected = self.expected(receipt.number).ok_or(DropReason::Unrequested)?;
        if epoch < self.epoch {
            return Err(DropReason::OtherEpoch);
        }
        if expected.signed.contains_key(&from) || !self.is_needed(receipt.number) {
            return Err(DropReason::Duplicate);
        }
        if receipt.seq != expected.seq
            || receipt.operation != expected.operation
            || receipt.result != expected.result
        {
            return Err(DropReason::WrongDigest);
        }
        Ok(())
    }

    /// Schedules the early retry, because a replica cannot sign this number yet.
    pub(super) fn schedule_early_retry(&mut self, now: Instant, number: RequestNumber) {
        let pending = self.pending.range_mut(..=number).next_back().map(|(_, pending)| pending);
        if let Some(pending) =
            pending.filter(|pending| matches!(pending.early_retry, EarlyRetry::NotDue))
        {
            pending.early_retry = EarlyRetry::At(
                now.plus(Span(self.settings.retry_interval.0 / EARLY_RETRY_DIVISOR)),
            );
        }
    }

    /// Adds a verified receipt of the latest epoch, and reports the outcome if it was the last one
    /// needed.
    pub(super) fn add<S: Scheme>(
        &mut self,
        receipt: Verified<Signed<ReceiptBody>>,
        epochs: &Epochs<S>,
        out: &mut Output,
    ) {
        let ReceiptBody { number, by, .. } = receipt.body;
        let Some((first, pending)) = self.pending.range_mut(..=number).next_back() else { return };
        let first = *first;
        let index = usize::try_from(number.0 - first.0).ok();
        let Some(expected) = index.and_then(|index| pending.expected.get_mut(index)) else {
            return;
        };
        expected.signed.insert(by, receipt);
        let quorum = self.committee.quorum();
        if pending.expected.iter().all(|expected| expected.matching().len() >= quorum) {
            let pending = self.close(first).expect("the bundle was found above");
            let genesis = epochs.latest().genesis();
            let epoch_proofs = epochs.epoch_proofs_to(self.epoch);
            let receipts = Ok(pending.receipts(genesis, self.committee, epoch_proofs));
            let ExecutedBundle { ticket, done, .. } = pending.bundle;
            out.report(ticket, TicketOutcome::Receipted { done, receipts });
        }
    }

    /// Gives up the receipts of a bundle, without reporting its outcome. False if it has none
    /// pending.
    pub(super) fn abandon(&mut self, ticket: Ticket) -> bool {
        let found = self.pending.iter().find(|(_, pending)| pending.bundle.ticket == ticket);
        let Some((&first, _)) = found else { return false };
        self.close(first);
        true
    }

    /// Gives up all receipts, because the session has expired.
    pub(super) fn expire(&mut self, out: &mut Output) {
        for (first, pending) in std::mem::take(&mut self.pending) {
            self.closed.push(first);
            let ExecutedBundle { ticket, done, .. } = pending.bundle;
            let receipts = Err(ReceiptFailure::Expired);
            out.report(ticket, TicketOutcome::Receipted { done, receipts });
        }
    }

    fn close(&mut self, first: RequestNumber) -> Option<Pending> {
        let pending = self.pending.remove(&first)?;
        self.closed.push(first);
        Some(pending)
    }

    /// Gives up receipts at the caller's deadline, and repeats due queries.
    ///
    /// If the session may have expired, asks the replicas that have signed, too: the others may be
    /// too few to confirm the expiry.
    pub(super) fn on_tick(&mut self, now: Instant, may_be_expired: bool, out: &mut Output) {
        let late: Vec<RequestNumber> = self
            .pending
            .iter()
            .filter(|(_, pending)| pending.bundle.deadline <= now)
            .map(|(first, _)| *first)
            .collect();
        let needed = self.committee.quorum();
        for first in late {
            let pending = self.close(first).expect("the bundle was found above");
            let signed = pending
                .expected
                .iter()
                .map(|expected| expected.matching().len())
                .min()
                .unwrap_or(0);
            let ExecutedBundle { ticket, done, .. } = pending.bundle;
            let receipts = Err(ReceiptFailure::TimedOut { signed, needed });
            out.report(ticket, TicketOutcome::Receipted { done, receipts });
        }
        for (first, pending) in self.pending.iter_mut().filter(|(_, pending)| pending.due() <= now)
        {
            if pending.retry_at <= now {
                pending.pause = pending.pause.times(2).min(self.settings.max_retry_interval);
                pending.retry_at = now.plus(pending.pause);
            }
            pending.early_retry = EarlyRetry::Done;
            for (number, expected) in numbered(*first, &pending.expected) {
                if expected.matching().len() >= needed {
                    continue;
                }
                let is_missing =
                    |replica: &ReplicaId| may_be_expired || !expected.signed.contains_key(replica);
                let query = ClientMessage::Receipt(pending.bundle.request.body.session, number);
                for replica in self.committee.replicas().filter(is_missing) {
                    out.send(Recipient::One(replica), query.clone());
                }
            }
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.pending.values().map(|pending| pending.bundle.deadline.min(pending.due())).min()
    }
}

/// Pairs the expected receipts of a bundle with their numbers.
fn numbered(
    first: RequestNumber,
    expected: &[Expected],
) -> impl Iterator<Item = (RequestNumber, &Expected)> {
    (first.0..).map(RequestNumber).zip(expected)
}

impl Pending {
    /// Builds one receipt for each operation. All of them must have `Q` signatures.
    fn receipts(
        &self,
        genesis: &VerifiedGenesis,
        committee: Committee,
        epoch_proofs: List<EpochProof>,
    ) -> Vec<Receipt> {
        let ExecutedBundle { request, done, .. } = &self.bundle;
        let receipt = |(expected, done): (&Expected, &Done)| {
            let matching = expected.matching();
            let first = matching.first().expect("a quorum is not empty").body;
            let certificate = first.certify(committee, matching);
            Receipt {
                cluster: genesis.cluster(),
                genesis_details: genesis.details(),
                request: request.clone(),
                result: done.result.clone(),
                epoch_proofs: epoch_proofs.clone(),
                certificate: certificate.expect("a quorum of matching receipts").into_inner(),
            }
        };
        self.expected.iter().zip(done).map(receipt).collect()
    }
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for ReceiptCollector {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => ReceiptCollector {
                counted: pending, closed;
                fixed: client, committee, epoch, settings;
            });
            inspection.is_current("the committee for receipts", *committee);
            inspection.at_most(
                "bundles without receipts",
                pending.len() + closed.len(),
                inspection.scale.client_window,
            );
            pending.check_invariants(inspection);
        }
    }

    impl Invariants for Pending {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Pending {
                counted: bundle, expected;
                fixed: retry_at, pause, early_retry;
            });
            inspection.recounted(
                "the number of expected receipts",
                expected.len(),
                bundle.done.len(),
            );
            for receipt in expected {
                receipt.check_invariants(inspection);
            }
        }
    }

    impl Invariants for Expected {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Expected {
                counted: signed;
                fixed: seq, operation, result;
            });
            inspection.only_members("signatures of a receipt", signed.keys());
        }
    }
}
