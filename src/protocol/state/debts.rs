//! The clients' debts (WK-2, WK-3). They outlast sessions, and the revocation of a client.
//!
//! | key | value |
//! | --- | --- |
//! | `03 client(4)` | the [`Repayment`] of a client that ever had a debt |

use super::namespace::{DEBTS, key_in};
use super::tree::{KeyRange, Tree};
use super::work::{ALL_RIGHTS_SHARE, CLIENT_SHARE, Meter};
use super::{Denial, Moment, RawContext, Rights};
use bincode::{Decode, Encode};
use quorate_core::Frozen;
use quorate_core::types::{ClientId, Seq, Span, Timestamp};
use quorate_core::wire::{self, MAX_BYTES};
use std::collections::BTreeMap;

/// The debt above which operations are refused, and timers are postponed.
const MAX_DEBT: Frozen<Span> = Span::seconds(1);

/// The further debt up to which leases can be renewed, because a faulty primary can hold up the
/// agreed time.
const RENEWAL_GRACE: Frozen<Span> = Span::seconds(120);

/// The bytes of requests that each operation of a maximum rate pays for.
const BYTES_PER_OPERATION: Frozen<u64> = 64 << 10;

/// Bytes that a request counts besides its own, for the certificate of its batch.
const CERTIFICATE_BYTES: Frozen<usize> = 512;

/// The debt of a client with a maximum rate.
///
/// Every ordered request stays in the ledger, even if it is refused. So such a client also pays for
/// the size of its requests, and the primary holds it back while it is in debt (SC-4).
#[derive(Clone, Copy, Debug)]
pub struct Debt {
    span: Span,
    bytes_per_second: u64,
}

impl Debt {
    /// How long it takes until an operation is accepted again.
    pub fn wait(self) -> Span {
        self.span.minus(MAX_DEBT)
    }

    /// How long it takes until a lease renewal is accepted again.
    pub fn wait_for_renewals(self) -> Span {
        self.wait().minus(RENEWAL_GRACE)
    }

    /// The least debt after one more request of this size.
    pub fn after_request(self, bytes: usize) -> Span {
        let price = Span::seconds((bytes + CERTIFICATE_BYTES) as u64).0 / self.bytes_per_second;
        self.span.plus(Span(price))
    }

    /// Whether operations would still be accepted after requests of this size.
    pub fn has_room_for(self, bytes: usize) -> bool {
        self.after_request(bytes) <= MAX_DEBT
    }
}

/// The agreed times at which the debts of a client are repaid.
#[derive(Clone, Copy, Debug, Default, Encode, Decode)]
struct Repayment {
    paid_until: Timestamp,
    timers_paid_until: Timestamp,
}

impl Repayment {
    fn store(&self, tree: &mut Tree, client: ClientId, seq: Seq) {
        tree.put(&key_in(DEBTS, &[&client.0.to_be_bytes()]), wire::encode(self).into(), seq);
    }
}

/// A copy of all debts in the tree, so that operations without debt need not read the tree.
#[derive(Clone, Debug)]
pub(super) struct Debts {
    of_clients: BTreeMap<ClientId, Repayment>,
    /// While a request is executed: the debt that its size will cause in any case.
    pub(super) prepaid: Span,
}

/// What a client pays for.
#[derive(Clone, Copy)]
pub(super) enum Purchase {
    Operation { bytes: usize, max_rate: Option<u32> },
    Expiry,
}

impl Purchase {
    fn cost(self, meter: &Meter, context: &RawContext) -> Span {
        let share = if context.may_do_everything { ALL_RIGHTS_SHARE } else { CLIENT_SHARE };
        let (bytes, max_rate) = match self {
            Purchase::Operation { bytes, max_rate } => (bytes, max_rate),
            Purchase::Expiry => (0, None),
        };
        let of_work = meter.excess(bytes).times(share).time();
        let of_rate = Span(max_rate.map_or(0, |rate| Span::seconds(1).0 / u64::from(rate)));
        of_work.max(of_rate)
    }
}

impl Debts {
    pub(super) fn load(tree: &Tree) -> Debts {
        let entries = tree.range(&KeyRange::prefix([DEBTS])).filter_map(|(key, entry)| {
            let client = ClientId(u32::from_be_bytes(*key.last_chunk()?));
            Some((client, wire::decode(&entry.value.whole(), MAX_BYTES).ok()?))
        });
        Debts { of_clients: entries.collect(), prepaid: Span::ZERO }
    }

    /// How long the client must wait until its debt allows another operation.
    pub(super) fn retry_after(&self, context: &RawContext) -> Span {
        debt(self.of(context.client).paid_until, context.time).minus(MAX_DEBT)
    }

    pub(super) fn has_debt(&self, client: ClientId, now: Timestamp) -> bool {
        debt(self.of(client).paid_until, now) > Span::ZERO
    }

    pub(super) fn debt_if_limited(
        &self,
        client: ClientId,
        rights: &Rights,
        now: Timestamp,
    ) -> Option<Debt> {
        let bytes_per_second = BYTES_PER_OPERATION * u64::from(rights.max_rate?.max(1));
        Some(Debt { span: debt(self.of(client).paid_until, now), bytes_per_second })
    }

    /// Raises a client's debt, unless it is that high already.
    pub(super) fn raise(&mut self, tree: &mut Tree, at: &Moment, client: ClientId, debt: Span) {
        let paid_until = Timestamp(at.time.0.saturating_add(debt.0));
        let repayment = self.of_clients.entry(client).or_default();
        if paid_until > repayment.paid_until {
            repayment.paid_until = paid_until;
            repayment.store(tree, client, at.seq);
        }
    }

    /// Whether the client's debt is still below what the current request costs anyway.
    pub(super) fn is_prepaid(&self, context: &RawContext) -> bool {
        self.prepaid > Span::ZERO
            && debt(self.of(context.client).paid_until, context.time) < self.prepaid
    }

    /// Requires that the client's debt allows another operation.
    pub(super) fn admit(
        &self,
        context: &RawContext,
        is_renewal: impl FnOnce() -> bool,
    ) -> Result<(), Denial> {
        let retry_after = self.retry_after(context);
        let is_admitted =
            retry_after == Span::ZERO || (retry_after <= RENEWAL_GRACE && is_renewal());
        if is_admitted { Ok(()) } else { Err(Denial::RateLimited { retry_after }) }
    }

    /// How long the client's timers must be postponed, if at all.
    pub(super) fn timer_delay(&self, context: &RawContext) -> Option<Span> {
        let debt = debt(self.of(context.client).timers_paid_until, context.time);
        (debt > MAX_DEBT).then_some(debt)
    }

    /// Adds what a meter has counted to the client's debt.
    pub(super) fn pay(
        &mut self,
        tree: &mut Tree,
        context: &RawContext,
        purchase: Purchase,
        meter: &Meter,
    ) {
        let cost = purchase.cost(meter, context);
        if cost == Span::ZERO {
            return;
        }
        let extended =
            |until: Timestamp| Timestamp(until.max(context.time).0.saturating_add(cost.0));
        let repayment = self.of_clients.entry(context.client).or_default();
        repayment.paid_until = extended(repayment.paid_until);
        if let Purchase::Expiry = purchase {
            repayment.timers_paid_until = extended(repayment.timers_paid_until);
        }
        repayment.store(tree, context.client, context.seq);
    }

    /// Keeps all debts as they are while the agreed time is set back (TM-6).
    pub(super) fn set_time_back(&mut self, tree: &mut Tree, step: Span, seq: Seq) {
        for (client, repayment) in &mut self.of_clients {
            repayment.paid_until = repayment.paid_until.minus(step);
            repayment.timers_paid_until = repayment.timers_paid_until.minus(step);
            repayment.store(tree, *client, seq);
        }
    }

    fn of(&self, client: ClientId) -> Repayment {
        self.of_clients.get(&client).copied().unwrap_or_default()
    }
}

fn debt(paid_until: Timestamp, now: Timestamp) -> Span {
    Span(paid_until.0.saturating_sub(now.0))
}
