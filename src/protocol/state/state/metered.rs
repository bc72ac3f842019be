//! Runs the service under the meter, and charges its clients (WK).

use super::{Moment, State, StepCause};
use crate::clients::ClientRecord;
use crate::data::RawData;
use crate::debts::{Debt, Purchase};
use crate::timers::{self, Timer};
use crate::versions::require_version;
use crate::work::{CAP, Meter, Work};
use crate::{Denial, RawContext};
use quorate_core::marked::KnownHashes;
use quorate_core::types::{ClientId, Span, Timestamp};

impl State {
    /// The keys of the tree that the service has changed since the last call. Some may be repeated.
    pub fn take_changed_keys(&mut self) -> Vec<Vec<u8>> {
        self.changes.drain(..).map(|change| change.key).collect()
    }

    /// The work that counts for a batch (NC-9), since the last call.
    pub fn take_work(&mut self) -> Work {
        std::mem::take(&mut self.work)
    }

    /// Whether a client has any debt at this time.
    pub fn has_debt(&self, client: ClientId, now: Timestamp) -> bool {
        self.debts.has_debt(client, now)
    }

    /// The debt of a client at this time, if it has a maximum rate.
    pub fn debt_if_limited(&self, client: ClientId, now: Timestamp) -> Option<Debt> {
        let rights = &self.client(client)?.rights;
        self.debts.debt_if_limited(client, rights, now)
    }

    /// Accepts the operations of the next request up to this debt, which its size causes in any
    /// case. Refusing them would only make their sender pay for the same bytes again (WK-2).
    pub fn set_prepaid(&mut self, debt: Span) {
        self.debts.prepaid = debt;
    }

    /// Raises a client's debt, unless it is that high already.
    pub fn raise_debt(&mut self, at: &Moment, client: ClientId, debt: Span) {
        self.debts.raise(&mut self.tree, at, client, debt);
    }

    /// Applies an operation of a listed client outside any session, for tests and benchmarks.
    pub fn apply_without_session(
        &mut self,
        at: &Moment,
        client: ClientId,
        operation: &[u8],
    ) -> (Vec<u8>, Work) {
        let record = self.client(client).expect("the caller names a listed client");
        self.apply_metered(&self.context(at, client), &record, operation, KnownHashes::default())
    }

    /// Applies an operation of the service, unless the client's debt or rights forbid it. Returns
    /// its result and its work.
    pub(super) fn apply_metered(
        &mut self,
        context: &RawContext,
        client: &ClientRecord,
        operation: &[u8],
        known_hashes: KnownHashes,
    ) -> (Vec<u8>, Work) {
        let service = &*self.service;
        // Padding must not buy a long stall, so the size pays for at most one cap of work.
        let is_prepaid = self.work < CAP && self.debts.is_prepaid(context);
        // We check the debt before we decode the operation or check rights, because a refusal for
        // debt is free.
        let is_renewal = || {
            require_version(operation, context.protocol_version).is_ok()
                && service.is_renewal(operation)
        };
        if !is_prepaid && let Err(denial) = self.debts.admit(context, is_renewal) {
            return (service.refusal(denial), Work(0));
        }
        let meter = Meter::with_limits(context.cap, &self.limits);
        let mut data =
            RawData::new(&mut self.tree, &mut self.changes, &meter, context.seq, context.client)
                .with_known_hashes(known_hashes);
        let result = data.attempt(|data| {
            meter.count_bytes(operation.len());
            require_version(operation, context.protocol_version)?;
            client.require(&meter, || service.touches(context.client, &client.owner, operation))?;
            Ok(service.apply(context, operation, data))
        });
        let result = result
            .unwrap_or(Err(Denial::TooMuchWork { cap: context.cap.time() }))
            .unwrap_or_else(|denial| service.refusal(denial));
        meter.count_bytes(result.len());
        let bytes = operation.len();
        let max_rate = client.rights.max_rate;
        self.debts.pay(&mut self.tree, context, Purchase::Operation { bytes, max_rate }, &meter);
        self.work = self.work.plus(meter.spent_with_upkeep());
        (result, meter.spent())
    }

    /// Charges a command like an operation that reads its result from the state, and returns it.
    pub(super) fn charge_command(
        &mut self,
        context: &RawContext,
        client: &ClientRecord,
        operation: &[u8],
        result: &[u8],
    ) {
        let meter = Meter::without_cap();
        let bytes = operation.len();
        let max_rate = client.rights.max_rate;
        meter.count_bytes(bytes + 2 * result.len());
        self.debts.pay(&mut self.tree, context, Purchase::Operation { bytes, max_rate }, &meter);
    }

    /// Ends a timer that enough replicas have reported, or postpones it for its owner's debt
    /// (WK-3).
    pub(super) fn expire_timer(&mut self, at: &Moment, id: u64, Timer { owner, .. }: Timer) {
        let context = self.context(at, owner);
        if let Some(delay) = self.debts.timer_delay(&context) {
            return timers::put(&mut self.tree, id, &Timer::new(owner, delay, at.seq), at.seq);
        }
        timers::stop(&mut self.tree, id, at.seq);
        let meter = Meter::new(context.cap);
        let without_client = self.context(at, ClientId::NONE);
        let first_change = self.changes.len();
        // There is no client to tell if the expiry reaches the cap.
        RawData::new(&mut self.tree, &mut self.changes, &meter, at.seq, owner)
            .attempt(|data| self.service.timer_ended(&without_client, id, data));
        let expiry = |owner_name| StepCause::Expiry { timer: id, owner, owner_name };
        self.record_step(first_change, owner, expiry);
        self.debts.pay(&mut self.tree, &context, Purchase::Expiry, &meter);
        self.work = self.work.plus(meter.spent_with_upkeep());
    }
}
