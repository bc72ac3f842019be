//! Model of amendments (PO-6).

use super::Store;
use crate::{ChangeCause, Item, LeaseId};
use quorate_core::types::ClientId;
use quorate_core::wire::Blob;
use quorate_state::Amendment;

impl Store {
    /// The client whose party holds a key: its creator, unless the key was reassigned since.
    pub fn holder_of(&self, key: &Blob) -> Option<ClientId> {
        let created = self.keys_at(self.latest()).get(key)?.created;
        let reassigned = self.reassigned.get(&(key.clone(), created));
        Some(reassigned.copied().unwrap_or(self.keys_at(created)[key].writer))
    }

    /// Makes amendments that are allowed, each with the client that gets its key.
    pub fn amend(&mut self, amendments: &[(&Amendment, Option<ClientId>)], seq: u64) {
        let mut after = self.draft(self.keys_at(self.latest()), seq);
        after.cause = ChangeCause::Amendment;
        let modified = self.latest() + 1;
        for (Amendment { key, reassignment, .. }, client) in amendments {
            let Some((reassignment, writer)) = reassignment.as_ref().zip(*client) else {
                after.delete(|item| item.key == *key);
                continue;
            };
            let before = after.keys.get(key);
            let item = Item {
                key: key.clone(),
                value: reassignment.value.clone(),
                created: before.map_or(modified, |before| before.created),
                modified,
                version: before.map_or(1, |before| before.version + 1),
                lease: LeaseId::NONE,
                writer,
            };
            self.reassigned.insert((key.clone(), item.created), writer);
            after.keys.insert(key.clone(), item);
            after.order.push(key.clone());
        }
        self.commit(after, Some(self.caller.id), seq);
    }
}
