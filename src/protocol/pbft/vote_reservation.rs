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

/// The numbers for which this replica has reserved its votes in a view.
#[derive(Clone, Copy, Default)]
pub(crate) struct VoteReservation {
    /// How many numbers to reserve at once.
    ahead: u64,
    view: View,
    /// The highest number on which this replica has voted. After a restart, we assume that it has
    /// used the whole reservation.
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

    /// Notes a vote, and reserves `ahead` numbers once half of the reservation is used.
    ///
    /// Returns the new end of the reservation, which is never beyond the window.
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

    /// Handles the report that a reservation is on disk.
    ///
    /// The report may be from the previous epoch, whose views had the same numbers. That is
    /// harmless: no reservation reaches beyond the end of its epoch, and we now vote only above
    /// that.
    fn on_durable(&mut self, view: View, up_to: Seq) {
        if self.view == view {
            self.durable = up_to.max(self.durable);
        }
    }

    /// The record that a compacted log must repeat, if the reservation still matters.
    pub(crate) fn repeated(&self, view: View, stable: Seq) -> Option<Record> {
        let is_needed = self.view == view && self.recorded > stable;
        is_needed.then_some(Record::Reserved(view, self.recorded))
    }

    /// Releases the unused part of the reservation before a clean shutdown. Returns its record.
    ///
    /// After a clean shutdown, all votes are in the log, so the restarted replica need not abstain
    /// from the numbers that it never used.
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

    /// Notes the view in which this replica starts. Returns the last number reserved in it.
    fn start_in(&mut self, view: View) -> Seq {
        let up_to = if self.view == view { self.recorded } else { Seq::GENESIS };
        self.at_start = (view, up_to);
        up_to
    }

    /// Whether even an intact log may lack a pre-prepare or prepare that this replica sent before
    /// it restarted.
    ///
    /// This is always true for views that the replica had left by then, because the log no longer
    /// tells what was reserved in them.
    pub(crate) fn may_be_unlogged(&self, view: View, seq: Seq) -> bool {
        let (view_at_start, up_to) = self.at_start;
        view < view_at_start || (view == view_at_start && seq <= up_to)
    }
}

/// # Vote reservations
impl Agreement {
    /// Sends a pre-prepare or prepare. The vote leaves immediately if a reservation on disk covers
    /// its number, and otherwise waits until its record is synced.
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

    /// Prepares a clean shutdown: signs nothing more, and releases the unused reservation. So the
    /// next start need not abstain from those numbers.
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
            // Up to its last chosen number, the logged new-view allows only one batch for each
            // number. A new vote there cannot differ from a lost one, so we need not abstain. View
            // 0 has no new-view, so there this number is the start of the epoch.
            Some(last_chosen) => last_chosen,
            // We have only asked for this view, and cast no vote in it. The range is empty.
            None => up_to,
        };
        self.vote_guard.forbid_unlogged_votes(UnloggedVotes { view, above, up_to });
    }
}
