//! Follows the members of the cluster from epoch to epoch.

use super::ClientTask;
use quorate_config::FileFollower;
use quorate_core::sync::Mutex;
use quorate_core::types::{ClientId, Epoch, Instant};
use quorate_message::ActiveEpoch;
use quorate_session::Query;
use quorate_session::outcome::Ticket;
use quorate_state::clients;
use std::sync::Arc;

/// The client's knowledge of which replicas currently form the cluster.
pub(crate) struct Membership {
    /// The latest epoch that the client has verified, shared with the client's handles. An epoch is
    /// a period with a fixed membership.
    pub(crate) epoch: Arc<Mutex<Arc<ActiveEpoch>>>,
    /// Where the proofs of new epochs are saved.
    pub(crate) cluster_file: Option<FileFollower>,
    followed: Epoch,
    /// Whether the epoch `followed` has been confirmed as current by a quorum of its members.
    pub(super) is_confirmed: bool,
    /// An idle client sends reads just to learn whether the membership has changed. This is the
    /// ticket of the latest such read.
    check: Option<Ticket>,
}

impl Membership {
    pub(super) fn new(epoch: &Arc<ActiveEpoch>) -> Membership {
        Membership {
            epoch: Arc::new(Mutex::new(Arc::clone(epoch))),
            cluster_file: None,
            followed: epoch.number(),
            is_confirmed: false,
            check: None,
        }
    }
}

impl ClientTask {
    /// Connects to the members of a new epoch. Once a quorum of them has confirmed that the epoch
    /// is current (EP-14), this also saves the epoch's proof in the cluster file.
    pub(super) fn follow_members(&mut self) {
        let epoch = self.session.epoch();
        let is_new = epoch.number() != self.members.followed;
        if !is_new && self.members.is_confirmed {
            return;
        }
        let is_confirmed = self.session.is_confirmed(self.clock.now());
        if !is_new && !is_confirmed {
            return;
        }
        self.members.followed = epoch.number();
        self.members.is_confirmed = is_confirmed;
        self.connections.recipient.set_max_frame_bytes(self.session.max_response_bytes());
        self.connections.follow(epoch);
        *self.members.epoch.lock() = Arc::clone(epoch);

        if is_confirmed
            && let Some(file) = &mut self.members.cluster_file
            && let Err(error) = file.follow(epoch, self.session.epoch_proofs())
        {
            tracing::warn!("{error}");
        }
    }

    /// If a member is unreachable, it may have left or moved, so this sends a read whose answers
    /// name the current epoch. Otherwise an idle client would no longer find the cluster after all
    /// its replicas had been replaced.
    pub(super) fn check_members(&mut self) {
        let now = self.clock.now();
        if let Some(previous) = self.members.check.take() {
            self.session.abandon(now, previous);
        }
        if self.connections.peers.all().iter().any(|peer| peer.is_down()) {
            self.members.check = self.ask_for_epoch(now);
        }
    }

    /// Starts a read that succeeds only in the current epoch. Returns `None` if too many reads are
    /// in progress.
    pub(super) fn ask_for_epoch(&mut self, now: Instant) -> Option<Ticket> {
        let empty_page = clients::query(ClientId(u32::MAX));
        self.session.ask(now, Query::Each, empty_page, self.session.deadline_from(now)).ok()
    }
}
