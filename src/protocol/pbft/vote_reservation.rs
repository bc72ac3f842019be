//! Vote reservations: pre-prepares and prepares that are sent before they are on disk (OP-3 to
//! OP-5).
//!
//! A replica that forgets a vote in a crash could cast a different one afterwards. The plain cure
//! is to sync each vote before sending it, which adds two disk syncs to each write.
//!
//! Instead, the replica writes one record in advance: "in view 3, I may vote on numbers up to 164".
//! Once that record is on disk, its votes in the range are sent immediately, and their own records
//! are synced later with others.
//!
//! After a crash, the log may lack some votes of the range. The replica cannot know which, so it
//! casts no new pre-prepare or prepare up to 164 in view 3. It votes again above that number, or in
//! the next view. Numbers that the new-view has chosen are exempt, because only one batch is
//! possible there.
//!
//! Commits, view-changes and new-views always wait for their sync (ST-1). A later view depends on
//! their content, so it would not be enough to stay silent about them.

use super::vote_guard::UnloggedVotes;
use crate::agreement::Mode;
use crate::{Agreement, Output, Record, ReservableVote};
use quorate_core::types::{Seq, View};

/// A reservation is a log record which announces that this replica may vote up to some sequence
/// number in a view. It lets the replica send pre-prepares and prepares before they are on disk, at
/// the price of abstaining from the reserved numbers after a crash.
#[derive(Clone, Copy, Default, Hash)]
pub(crate) struct VoteReservation {
    /// How many sequence numbers to reserve at once.
    ahead: u64,
    view: View,
    /// The highest sequence number on which this replica has voted. After a restart, we assume that
    /// it has used the whole reservation.
    used: Seq,
    /// The end of the latest reservation that is known to be on disk.
    durable: Seq,
    /// The end of the latest reservation, whose record may not be on disk yet.
    recorded: Seq,
    /// The view in which this replica restarted, and the last number that was reserved in that view
    /// at the time.
    at_start: (View, Seq),
}

impl VoteReservation {
    pub(crate) fn new(ahead: u64) -> VoteReservation {
        VoteReservation { ahead, ..VoteReservation::default() }
    }

    /// Notes a vote for `seq`. Once half of the reserved sequence numbers are used, reserves the
    /// next `ahead` numbers above `seq`, so that votes on them can also be sent without waiting for
    /// a sync.
    ///
    /// Returns the new last reserved number, which is at most `window_end`.
    fn extend(&mut self, view: View, seq: Seq, window_end: Seq) -> Option<Seq> {
        let ahead = self.ahead;

        // A reservation covers one view only.
        if self.view != view {
            *self =
                VoteReservation { view, at_start: self.at_start, ..VoteReservation::new(ahead) };
        }
        self.used = self.used.max(seq);

        // We extend the reservation early, so that the new record is on disk before a vote needs
        // it.
        let up_to = seq.plus(ahead).min(window_end);
        let is_half_used = seq.plus(ahead / 2) > self.recorded;
        if ahead == 0 || !is_half_used || up_to <= self.recorded {
            return None;
        }
        self.recorded = up_to;
        Some(up_to)
    }

    /// Handles the report that a reservation is on disk, so that votes up to `up_to` may now be
    /// sent before their own records are synced.
    ///
    /// A delayed report might be from the previous epoch, and still match `view`, because each
    /// epoch counts its views from 0. That is harmless, because `up_to` is then at most the
    /// previous epoch's last sequence number, and we now vote only on higher numbers.
    fn on_durable(&mut self, view: View, up_to: Seq) {
        if self.view == view {
            self.durable = up_to.max(self.durable);
        }
    }

    /// The reservation record that a compacted log must keep. After a restart, this record tells us
    /// for which sequence numbers the log might lack votes that we have sent. None if the
    /// reservation is for another view, or ends at or below the stable checkpoint.
    pub(crate) fn repeated(&self, view: View, stable: Seq) -> Option<Record> {
        let is_needed = self.view == view && self.recorded > stable;
        is_needed.then_some(Record::Reserved(view, self.recorded))
    }

    /// Releases the unused part of the reservation before a clean shutdown. Returns its record.
    ///
    /// A restarted replica abstains from all reserved sequence numbers, because it may have sent
    /// votes for them that its log lacks. Shrinking the reservation to the numbers that we have
    /// really used lets the replica vote on the others after its restart.
    fn release(&mut self, view: View) -> Option<Record> {
        if self.view != view || self.used >= self.recorded {
            return None;
        }
        self.recorded = self.used;
        self.durable = self.used;
        Some(Record::Reserved(view, self.used))
    }

    /// Restores a reservation from the log.
    pub(crate) fn restore(&mut self, view: View, up_to: Seq) {
        self.view = view;
        self.used = up_to;
        self.durable = up_to;
        self.recorded = up_to;
    }

    /// Notes the view in which this replica restarts. Returns the last sequence number that it had
    /// reserved in that view, and so may have voted on without logging the vote.
    fn start_in(&mut self, view: View) -> Seq {
        let up_to = if self.view == view { self.recorded } else { Seq::GENESIS };
        self.at_start = (view, up_to);
        up_to
    }

    /// Whether even an intact log may lack a pre-prepare or prepare that this replica sent before
    /// it restarted.
    ///
    /// That can happen because votes on reserved sequence numbers are sent before they are synced.
    /// For views that the replica had left before the restart, we always assume so, because the log
    /// no longer tells which numbers were reserved in them.
    pub(crate) fn may_be_unlogged(&self, view: View, seq: Seq) -> bool {
        let (view_at_start, up_to) = self.at_start;
        view < view_at_start || (view == view_at_start && seq <= up_to)
    }
}

/// # Vote reservations
impl Agreement {
    /// Sends a pre-prepare or prepare. The vote leaves immediately if a reservation on disk covers
    /// its sequence number, because we would then abstain from that number after a crash. Otherwise
    /// the vote waits until its own record is synced.
    pub(crate) fn send_vote(&mut self, seq: Seq, vote: ReservableVote) {
        let view = self.view();
        if let Some(up_to) = self.vote_reservation.extend(view, seq, self.window_end()) {
            self.persist(Record::Reserved(view, up_to));
            self.outputs.push_back(Output::ConfirmAfterSync(view, up_to));
        }
        assert_eq!(self.vote_reservation.view, view, "an older view's reservation covers nothing");
        if seq <= self.vote_reservation.durable {
            self.outputs.push_back(Output::SendNow(vote));
        } else {
            self.send_after_sync(vote.into());
        }
    }

    /// Handles an [`Output::ConfirmAfterSync`] whose records are on disk now.
    pub fn on_reserved(&mut self, view: View, up_to: Seq) {
        self.vote_reservation.on_durable(view, up_to);
    }

    /// Prepares a clean shutdown: signs nothing more, and logs that the rest of the reserved
    /// sequence numbers were never voted on. Otherwise the replica would have to abstain from those
    /// numbers after its restart, as it does after a crash.
    pub fn stop(&mut self) {
        if self.is_halted() {
            return;
        }
        self.mode = Mode::Stopped;
        if let Some(record) = self.vote_reservation.release(self.view()) {
            self.persist(record);
        }
    }

    /// Forbids new votes where the log may lack some (OP-4). Call this after replaying the log.
    pub(crate) fn forbid_unlogged_votes(&mut self) {
        let view = self.view();
        let up_to = self.vote_reservation.start_in(view);
        let above = match self.views.chosen_up_to() {
            // Up to `last_chosen`, the logged new-view has fixed the batch for each sequence
            // number. A new vote there cannot differ from a lost one, so we need to abstain only
            // above it. View 0 has no new-view, and there `last_chosen` is the start of the epoch.
            Some(last_chosen) => last_chosen,
            // We have sent a view-change for this view, but have not entered it, and so have cast
            // no vote in it. We make the forbidden range empty.
            None => up_to,
        };
        self.vote_guard.forbid_unlogged_votes(UnloggedVotes { view, above, up_to });
    }
}
