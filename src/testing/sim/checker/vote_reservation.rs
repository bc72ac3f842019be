//! Checks vote reservations (OP-3 to OP-5).

use super::disk::OnDisk;
use super::ledger::{VoteKind, votes_in};
use super::{Checker, Invariant};
use quorate_core::types::{Epoch, ReplicaId, Seq, View};
use quorate_replica::Record;
use quorate_replica::{Notice, Outgoing, Replica, ViewChangeReason};

impl Checker {
    /// Checks that each new pre-prepare and prepare is written in the step that signs it, except
    /// for those of an epoch that ends in this step.
    pub(super) fn check_votes_written<'a>(
        &mut self,
        id: ReplicaId,
        said: impl Iterator<Item = &'a Outgoing>,
        records: &[Record],
        epoch: Epoch,
    ) {
        let written = OnDisk::of_log(records);
        let own = said.filter_map(|outgoing| match outgoing {
            Outgoing::Peer(_, epoch, message) => Some(votes_in(*epoch, message)),
            _ => None,
        });
        let unwritten = own.flatten().find(|vote| {
            vote.by == id
                && vote.epoch == epoch
                && matches!(vote.kind, VoteKind::Propose | VoteKind::Prepare)
                && !self.ledger.has_signed(vote.by, &vote.content())
                && !written.has_vote(vote)
        });
        if let Some(vote) = unwritten {
            self.fail(Invariant::Durability, format!("{vote:?} was signed and not written"));
        }
    }

    /// Checks that a reservation is for the replica's view and within its window.
    pub(super) fn check_reservation(
        &mut self,
        id: ReplicaId,
        replica: &Replica,
        view: View,
        up_to: Seq,
    ) {
        let end = replica.stable().0.saturating_add(self.window(replica.epoch().number()));
        self.check_reserved_range(id, replica.view().0, end, (view.0, up_to.0));
    }

    pub(super) fn check_reserved_range(
        &mut self,
        id: ReplicaId,
        now: u64,
        end: u64,
        range: (u64, u64),
    ) {
        let before =
            self.inspections.observations.get(&id).map_or(0, |observation| observation.view);
        if !(before..=now).contains(&range.0) || range.1 > end {
            let (view, up_to) = range;
            let problem =
                format!("{id:?} in v{now} reserved v{view} up to s{up_to}; its limit is s{end}");
            self.fail(Invariant::Bounds, problem);
        }
        self.check_reservation_kept(id, range);
        self.durability.reserved.insert(id, range);
    }

    /// Records the latest view and reservation in the log of a starting replica.
    ///
    /// A primary that proposed all reserved numbers has no reservation left.
    pub fn record_restored_log(&mut self, id: ReplicaId, records: &[Record]) {
        self.export_restart(id, records);
        self.find_cases_in_log(id, records);
        let views = records.iter().filter_map(|record| match record {
            Record::NewView(new_view) => Some(new_view.body.view.0),
            Record::ViewChange(view_change) => Some(view_change.body.view.0),
            _ => None,
        });
        self.durability.recorded_views.insert(id, views.max().unwrap_or_default());
        self.durability.reserved.remove(&id);
        let reserved = records.iter().rev().find_map(|record| match record {
            Record::Reserved(view, up_to) => Some((view.0, up_to.0)),
            _ => None,
        });
        self.durability.promises.entry(id).or_default().inherited = reserved;
        let Some((view, up_to)) = reserved else { return };
        let proposed = records.iter().filter_map(|record| match record {
            Record::PrePrepare(signed, _) if signed.body.view.0 == view => Some(signed.body.seq.0),
            Record::NewView(new_view) if new_view.body.view.0 == view => {
                new_view.body.pre_prepares.last().map(|signed| signed.body.seq.0)
            }
            _ => None,
        });
        if proposed.max() < Some(up_to) {
            self.durability.reserved.insert(id, (view, up_to));
        }
    }

    /// Checks each view that the replica gives up as its primary.
    pub(super) fn check_abdications(&mut self, id: ReplicaId, notices: &[Notice]) {
        for notice in notices {
            if let Notice::Complains { left, why: ViewChangeReason::CannotPropose, .. } = notice {
                self.check_abdication(id, left.0);
            }
        }
    }

    /// Checks that a primary gives up its view only for a reserved number that it has not executed
    /// (OP-5).
    pub(super) fn check_abdication(&mut self, id: ReplicaId, left: u64) {
        let executed =
            self.inspections.observations.get(&id).map_or(0, |observation| observation.executed);
        let reserved = self.durability.reserved.get(&id);
        let may_lack = reserved.is_some_and(|(view, seq)| *view == left && *seq > executed);
        if self.primary(self.epoch_of(id), left) != id || !may_lack {
            let problem = format!(
                "{id:?} gave up v{left} at s{executed} without an open reservation: {reserved:?}"
            );
            self.fail(Invariant::Progress, problem);
        }
    }
}
