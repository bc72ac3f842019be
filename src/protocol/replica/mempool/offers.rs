//! How items get from a backup to the primary (NC-2).
//!
//! The primary has usually received a request from its client already. So a backup only *offers*
//! the keys of its waiting items, and the primary fetches those that it lacks and has room for.

use super::{Mempool, Quota, max_requests};
use crate::core::Core;
use quorate_core::types::{Instant, RateLimit, ReplicaId, Span};
use quorate_message::batch::ItemKey;
use quorate_message::transport::MAX_OFFERED;
use quorate_message::{BatchItem, Offer};
use quorate_state::NumberStatus;

/// Minimum time between two offers, the messages in which a backup lists its waiting items for the
/// primary.
const INTERVAL: Span = Span::milliseconds(10);

/// The primary accepts about one forwarded request from a backup in this time, and drops any excess
/// (LI-2). Clients can flood a backup much faster than that, so after an initial burst the backup
/// slows its offers down to this rate.
const TIME_PER_FORWARDED: Span = Span::microseconds(300);
const FORWARDED_BURST: Span = Span(1_024 * TIME_PER_FORWARDED.0);

#[derive(Default)]
pub(super) struct Offers {
    /// When this backup next sends the primary the IDs of its waiting items (an offer).
    due: Option<Instant>,
    last: Option<Instant>,
    /// Items that were offered before this time are offered again.
    repeats_before: Instant,
    forwarded: RateLimit,
}

impl Offers {
    pub(super) fn due_at(now: Instant) -> Offers {
        Offers { due: Some(now), ..Offers::default() }
    }
}

impl Mempool {
    // As a backup.

    pub(crate) fn offer_deadline(&self) -> Option<Instant> {
        self.offers.due.filter(|_| self.pool.has_unproposed())
    }

    /// Schedules the next message that lists this backup's waiting items for the primary (an
    /// offer). Call this when there may be items that have not been listed yet.
    pub(crate) fn schedule_offer(&mut self, core: &Core) {
        if core.is_active_backup() {
            self.offers.due = Some(self.offers.last.map_or(core.now, |at| at.plus(INTERVAL)));
        }
    }

    /// Tells the primary again about the items that we last offered it before the time `before`,
    /// and that it still has not proposed. The caller has found that offers older than that must
    /// have been lost (TR-2).
    pub(crate) fn repeat_offers(&mut self, before: Instant, core: &Core) {
        self.offers.repeats_before = before;
        self.schedule_offer(core);
    }

    pub(crate) fn take_offer(&mut self, core: &Core) -> Option<Offer> {
        let now = core.now;
        self.offers.due.take_if(|due| *due <= now).filter(|_| core.is_active_backup())?;
        let pause = self.offers.forwarded.excess(now, FORWARDED_BURST);
        if pause > Span::ZERO {
            self.offers.due = Some(now.plus(pause));
            return None;
        }
        let items = self.pool.offer(self.offers.repeats_before, now);
        if items.is_empty() {
            return None;
        }
        self.offers.last = Some(now);
        if items.len() == MAX_OFFERED {
            self.schedule_offer(core);
        }
        let items = items.into_iter().map(|key| (key, is_first_open(key, core))).collect();
        Some(Offer { sent: now, items })
    }

    /// Returns the items that the primary has asked for after we sent it a list of their IDs (an
    /// offer) at the time `offered`. Leaves out those that we have already forwarded since that
    /// offer.
    pub(crate) fn take_offered(
        &mut self,
        offered: Instant,
        keys: &[ItemKey],
        now: Instant,
    ) -> Vec<BatchItem> {
        let items =
            Vec::from_iter(keys.iter().filter_map(|key| self.pool.forward(*key, offered, now)));
        self.offers.forwarded.charge(now, TIME_PER_FORWARDED.times(items.len() as u64));
        items
    }

    // As the primary.

    /// Returns which of the items that a backup has listed in its offer the primary should fetch.
    /// The primary asks every backup that offers an item, because a faulty backup could withhold
    /// the item if it were the only one asked.
    pub(crate) fn choose_offered(
        &self,
        from: ReplicaId,
        offer: &Offer,
        core: &Core,
    ) -> Vec<ItemKey> {
        let is_wanted = |(key, is_open): &&(ItemKey, bool)| {
            // `is_open` is the backup's claim that the request's first operation can still be
            // executed. If our state shows that it cannot, the backup is merely behind, so we do
            // not fetch the request. Once the backup has caught up, it will offer the request again
            // if any of its operations are left to execute.
            self.pool.has_room(*key, Quota::ForwardedBy(from), max_requests(&core.epoch.parameters))
                && (!is_open || is_first_open(*key, core))
        };
        offer.items.iter().filter(is_wanted).map(|(key, _)| *key).collect()
    }
}

fn is_first_open(key: ItemKey, core: &Core) -> bool {
    let ItemKey::Request(key) = key else { return true };
    core.executor.state().status(key.client, key.session, key.first) == NumberStatus::Open
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for Offers {
        fn check_invariants(&self, _: &mut Inspection) {
            fields!(inspection, self => Offers {
                fixed: due, last, repeats_before, forwarded;
            });
        }
    }
}
