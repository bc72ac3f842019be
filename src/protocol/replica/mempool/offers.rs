//! How items get from a backup to the primary (NC-2).
//!
//! The primary has most of them from their clients. So a backup only *offers* their keys, and the primary fetches what
//! it lacks and has room for.

use super::{Mempool, max_requests};
use crate::observation::Observation;
use crate::watchdog::is_behind;
use quorate_core::types::{Instant, ReplicaId, Span};
use quorate_message::batch::ItemKey;
use quorate_message::transport::{MAX_OFFERED, SMALL_BYTES, transfer_time};
use quorate_message::{Item, Offer};
use std::collections::BTreeMap;

/// Minimum time between two offers.
const INTERVAL: Span = Span::milliseconds(10);

/// Maximum large items whose source the primary remembers.
const MAX_FETCHED: usize = 1_024;

#[derive(Default)]
pub(super) struct Offers {
    /// When this backup makes its next offer.
    due: Option<Instant>,
    last: Option<Instant>,
    /// Items that were offered before this time are offered again.
    repeats_before: Instant,
    /// The large items that this primary has fetched, each with its first source and the time when it is late.
    fetched: BTreeMap<ItemKey, (ReplicaId, Instant)>,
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

    /// Makes an offer soon, because further items may have their turn.
    pub(crate) fn schedule_offer(&mut self, replica: &Observation<'_>) {
        if replica.is_active_backup() {
            self.offers.due = Some(self.offers.last.map_or(replica.now, |at| at.plus(INTERVAL)));
        }
    }

    /// Offers the items again whose offer the primary has taken without an effect (TR-2).
    pub(crate) fn repeat_offers(&mut self, taken: Instant, replica: &Observation<'_>) {
        if !is_behind(replica) {
            self.offers.repeats_before = taken;
            self.schedule_offer(replica);
        }
    }

    pub(crate) fn take_offer(&mut self, replica: &Observation<'_>) -> Option<Offer> {
        let now = replica.now;
        self.offers.due.take_if(|due| *due <= now).filter(|_| replica.is_active_backup())?;
        let items = self.pool.offer(self.offers.repeats_before, now);
        if items.is_empty() {
            return None;
        }
        self.offers.last = Some(now);
        if items.len() == MAX_OFFERED {
            self.schedule_offer(replica);
        }
        Some(Offer { sent: now, executed: replica.executed, items: items.into() })
    }

    /// Returns the items that the primary fetches from the offer with this time, unless they were sent since.
    pub(crate) fn take_offered(
        &mut self,
        offered: Instant,
        keys: &[ItemKey],
        now: Instant,
    ) -> Vec<Item> {
        keys.iter().filter_map(|key| self.pool.forward(*key, offered, now)).collect()
    }

    // As the primary.

    /// Returns the offered items to fetch. A large one comes from one backup, unless that is late.
    pub(crate) fn choose_offered(
        &mut self,
        by: ReplicaId,
        offer: &Offer,
        replica: &Observation<'_>,
    ) -> Vec<ItemKey> {
        let (now, parameters) = (replica.now, &replica.epoch.parameters);
        let fetched = &mut self.offers.fetched;
        // An entry outlasts its deadline, or a faulty backup could be the first source again.
        fetched.retain(|_, (_, late_at)| {
            now.since(*late_at) < replica.settings.max_view_change_timeout
        });
        let mut wanted = Vec::new();
        for &(key, bytes) in offer.items.iter() {
            if !self.pool.has_room(key, max_requests(parameters))
                || is_news_to_backup(key, offer, replica)
            {
                continue;
            }
            if bytes as usize > SMALL_BYTES && fetched.len() < MAX_FETCHED {
                let time = transfer_time(u64::from(bytes).min(parameters.bundle_bytes));
                let late_at = now.plus(replica.settings.fetch_timeout).plus(time);
                let (source, late_at) = *fetched.entry(key).or_insert((by, late_at));
                if source != by && now < late_at {
                    continue;
                }
            }
            wanted.push(key);
        }
        wanted
    }

    /// Whether a large item that this primary has fetched may still be on its way (TR-3).
    pub(crate) fn awaits_large_item(&self, now: Instant) -> bool {
        self.offers.fetched.values().any(|(_, late_at)| now < *late_at)
    }

    pub(super) fn on_arrived(&mut self, key: ItemKey) {
        self.offers.fetched.remove(&key);
    }
}

/// Whether a request was executed in a batch that the backup had not executed when it made its offer.
fn is_news_to_backup(key: ItemKey, offer: &Offer, replica: &Observation<'_>) -> bool {
    let ItemKey::Request(key) = key else { return false };
    let results = replica.executor.state().replies(key.client, key.session);
    results.get(key.first).is_some_and(|result| result.seq > offer.executed)
}
