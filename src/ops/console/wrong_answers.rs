//! The wrong answers of each replica since the console started.

use quorate_client::Client;
use quorate_client::internal::wrong_answers;
use quorate_core::crypto::PublicKey;
use quorate_core::sync::Mutex;
use quorate_core::types::ReplicaId;
use quorate_message::ActiveEpoch;
use quorate_session::WrongAnswers;
use std::collections::BTreeMap;

#[derive(Default)]
pub(super) struct WrongAnswerCounts(Mutex<Counts>);

#[derive(Default)]
struct Counts {
    clients: Vec<Client>,
    /// The part of the clients' totals that no longer counts.
    forgotten: WrongAnswers,
    identities: BTreeMap<ReplicaId, PublicKey>,
}

impl Counts {
    fn totals(&self) -> WrongAnswers {
        let mut totals = WrongAnswers::new();
        for (id, count) in self.clients.iter().flat_map(wrong_answers) {
            *totals.entry(id).or_default() += count;
        }
        totals
    }

    fn forget(&mut self, replica: ReplicaId) {
        let total = self.totals().get(&replica).copied().unwrap_or(0);
        self.forgotten.insert(replica, total);
    }
}

impl WrongAnswerCounts {
    pub(super) fn add_client(&self, client: Client) {
        self.0.lock().clients.push(client);
    }

    pub(super) fn forget(&self, replica: ReplicaId) {
        self.0.lock().forget(replica);
    }

    /// The wrong answers of the members. A new member does not inherit those of an earlier one with
    /// its number.
    pub(super) fn of_members(&self, epoch: &ActiveEpoch) -> WrongAnswers {
        let mut counts = self.0.lock();
        for member in &epoch.members {
            let earlier = counts.identities.insert(member.id, member.identity);
            if earlier.is_some_and(|identity| identity != member.identity) {
                counts.forget(member.id);
            }
        }
        let mut totals = counts.totals();
        totals.retain(|id, total| {
            *total = total.saturating_sub(counts.forgotten.get(id).copied().unwrap_or(0));
            *total > 0
        });
        totals
    }
}
