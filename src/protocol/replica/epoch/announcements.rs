//! Announces this replica's voting key for the next epoch (EP-3, EP-20).

use super::Epochs;
use crate::core::Core;
use crate::{Effects, To};
use quorate_core::crypto::PublicKey;
use quorate_core::types::Instant;
use quorate_message::{ActiveEpoch, NextKey, PeerMessage, Signed, Verified};

/// The retry timer for announcing this replica's next voting key, and any sign that someone else
/// has announced a key in its name.
#[derive(Clone, Copy, Default)]
pub(crate) struct Announcements {
    /// The earliest time at which this replica sends its announcement again.
    due: Instant,
    /// The last voting key that an epoch listed for this replica although someone else had
    /// announced it.
    foreign: Option<PublicKey>,
}

impl Epochs {
    /// Returns the voting key that the replicated state currently lists for this replica in the
    /// next epoch, and that an announcement would replace. Returns `None` if this replica need not
    /// announce a new key now (EP-3, EP-20).
    fn key_to_replace(&self, core: &Core) -> Option<PublicKey> {
        let plan = core.executor.plan_of(core.epoch.number())?;
        let planned = plan.key_of(core.id)?;
        if planned == self.voting_keys.next_key() {
            return None;
        }
        let is_owed = if core.awaits_next_epoch() {
            // A joining replica announces its key only once it has saved a state, which can take a
            // long time. Its announcement ends the epoch, and the next epoch might need its vote
            // immediately, but a replica cannot vote without a saved state.
            core.epoch.committee().has(core.id) || core.states.has_any_state_saved()
        } else {
            // Announcements have to be ordered, and an idle cluster should stay idle. So we
            // announce only after the epoch's first checkpoint, or when the epoch is ending.
            let interval = core.epoch.parameters.checkpoint_interval;
            let is_in_use = core.executed() >= core.epoch.start().plus(interval);
            !plan.has_announced(core.id) && (is_in_use || plan.is_ending())
        };
        is_owed.then_some(planned)
    }

    /// Returns when this replica announces its next key.
    pub(crate) fn announcement_deadline(&self, core: &Core) -> Option<Instant> {
        self.key_to_replace(core).map(|_| self.announcements.due)
    }

    /// Sends the announcement of the next key to all replicas, and repeats it until it has been
    /// executed. Also returns the announcement, so that the caller can add it to this replica's own
    /// pool.
    pub(crate) fn tick_announcement(
        &mut self,
        core: &Core,
        out: &mut Effects,
    ) -> Option<Verified<Signed<NextKey>>> {
        let now = core.now;
        if self.announcements.due > now {
            return None;
        }
        let replaces = self.key_to_replace(core)?;
        self.announcements.due = now.plus(core.settings.status_interval);
        let key = self.voting_keys.next_key();
        let disk_was_lost = core.awaits_next_epoch();
        let identity = self.voting_keys.identity();
        let body = NextKey { replica: core.id, identity, replaces, key, disk_was_lost };
        let signed = self.voting_keys.sign_announcement(body, core.epoch.id());
        out.send(To::Everyone, PeerMessage::NextKey(Signed::clone(&signed)));
        Some(signed)
    }

    /// Returns a voting key that someone else has announced with this replica's identity key. That
    /// shows that the identity key was stolen.
    pub(crate) fn foreign_key(&self, core: &Core) -> Option<PublicKey> {
        self.foreign_announcement(core).or(self.announcements.foreign)
    }

    /// The key that the replicated state lists for this replica in the next epoch, if someone else
    /// has announced that key.
    fn foreign_announcement(&self, core: &Core) -> Option<PublicKey> {
        // A replica that has lost its disk has forgotten which keys it announced, so it would take
        // its own for a thief's. And if our state is known to be wrong, it may list a key that
        // nobody announced.
        if !self.voting_keys.has_current() || core.states.is_diverged() {
            return None;
        }
        let plan = core.executor.plan_of(core.epoch.number())?;
        if !plan.has_announced(core.id) {
            return None;
        }
        plan.key_of(core.id).filter(|key| *key != self.voting_keys.next_key())
    }

    /// Records that someone else has announced the voting key that a new epoch lists for this
    /// replica. The caller concludes this when the replica lacks the secret of the new key,
    /// although it still had its previous key and so has not lost its disk.
    pub(super) fn note_foreign_key(&mut self, epoch: &ActiveEpoch) {
        let identity = self.voting_keys.identity();
        if let Some(own) = epoch.member(self.id).filter(|member| member.identity == identity) {
            self.announcements.foreign = Some(own.key);
        }
    }
}
