//! Checks that the data a vote depends on would survive a crash (ST-1).

use super::ledger::{Vote, VoteKind, digest_of, votes_in};
use quorate_core::types::{Digest, Epoch, Seq};
use quorate_message::PeerMessage;
use quorate_message::batch::NULL;
use quorate_replica::Record;
use quorate_state::Tree;
use std::collections::BTreeMap;

/// Contents of a replica's disk that would survive a crash now.
#[derive(Clone)]
pub struct OnDisk<'a> {
    /// Synced log records, besides the decided batches.
    pub records: Vec<&'a Record>,
    pub decided: &'a BTreeMap<Seq, Record>,
    pub states: &'a BTreeMap<Seq, Tree>,
    /// Whether a saved state may be damaged. The vote for its checkpoint may still be recorded.
    pub lost_state: bool,
}

impl<'a> OnDisk<'a> {
    /// A disk with these records, but without decided batches and states.
    pub(super) fn of_log(records: &'a [Record]) -> OnDisk<'a> {
        static NO_BATCHES: BTreeMap<Seq, Record> = BTreeMap::new();
        static NO_STATES: BTreeMap<Seq, Tree> = BTreeMap::new();
        let records = records.iter().collect();
        OnDisk { records, decided: &NO_BATCHES, states: &NO_STATES, lost_state: false }
    }

    /// Whether the log holds this record.
    pub fn has(&self, record: &Record) -> bool {
        self.records.contains(&record)
    }

    /// Whether a saved state and the batches after it lead to this number (CP-1).
    pub(super) fn reproduces(&self, seq: Seq) -> bool {
        let Some((saved, _)) = self.states.range(..=seq).next_back() else { return false };
        (saved.0 + 1..=seq.0).all(|number| self.decided.contains_key(&Seq(number)))
    }

    /// The checkpoint votes in the log whose state the disk does not reproduce.
    pub(super) fn votes_without_state(&self) -> impl Iterator<Item = Vote> {
        self.checkpoint_votes().filter(|vote| !self.reproduces(Seq(vote.seq)))
    }

    pub(super) fn checkpoint_votes(&self) -> impl Iterator<Item = Vote> {
        self.records.iter().flat_map(|record| match record {
            Record::Checkpoint(signed) => {
                votes_in(self.epoch(), &PeerMessage::Checkpoint(signed.clone()))
            }
            _ => Vec::new(),
        })
    }

    /// Checks that the disk holds the data that a vote depends on.
    ///
    /// A stable checkpoint at or above the vote's number also suffices, and so does a later epoch.
    /// `needs_state` is false for a checkpoint vote whose state may have been damaged since.
    pub(super) fn check_durable(&self, vote: &Vote, needs_state: bool) -> Result<(), String> {
        let holds = match vote.kind {
            VoteKind::Propose => self.has_proposal(vote) || self.is_reserved(vote),
            VoteKind::Prepare => {
                (self.has_prepare(vote) && self.has_new_view(vote.view)) || self.is_reserved(vote)
            }
            VoteKind::Commit => self.has_prepared(vote) && self.has_new_view(vote.view),
            VoteKind::Checkpoint => self.has_checkpoint(vote, needs_state),
            VoteKind::ViewChange => self.has_view_change(vote),
            VoteKind::NewView => self.has_new_view(vote.view),
        };
        let is_settled = vote.seq > 0 && self.stable() >= vote.seq;
        if self.epoch() > vote.epoch || (self.epoch() == vote.epoch && (holds || is_settled)) {
            Ok(())
        } else {
            Err(format!("{vote:?} was sent before its data was on disk"))
        }
    }

    /// Whether the disk shows that this vote was signed, or no longer needs it.
    pub(super) fn knows_of(&self, vote: &Vote) -> bool {
        let knows = match vote.kind {
            VoteKind::Propose | VoteKind::Prepare => self.has_vote(vote) || self.may_be_lost(vote),
            VoteKind::Commit => self.has_prepared(vote),
            VoteKind::Checkpoint => self.has_checkpoint(vote, false),
            VoteKind::ViewChange => self.has_view_change(vote),
            VoteKind::NewView => self.has_new_view(vote.view),
        };
        knows || (vote.seq > 0 && self.stable() >= vote.seq)
    }

    /// Whether a later epoch, a stable checkpoint or a later view has made a vote irrelevant.
    pub(super) fn has_settled(&self, vote: &Vote) -> bool {
        self.epoch() > vote.epoch
            || if vote.seq > 0 {
                self.stable() >= vote.seq
            } else {
                self.has_new_view(vote.view + 1)
            }
    }

    /// Checks that the log was truncated after a stable checkpoint, except for a few records.
    pub(super) fn check_truncated(&self, interval: u64, most: u64) -> Result<(), String> {
        let settled = self.stable().saturating_sub(interval);
        let is_settled = |record: &&&Record| record.seq().is_some_and(|seq| seq.0 <= settled);
        let count = self.records.iter().filter(is_settled).count() as u64;
        if count <= most {
            Ok(())
        } else {
            Err(format!("its log still holds {count} old records, up to s{settled}"))
        }
    }

    fn epoch(&self) -> Epoch {
        let epoch = self.records.iter().rev().find_map(|record| match record {
            Record::Epoch(epoch, _) => Some(*epoch),
            _ => None,
        });
        epoch.unwrap_or_default()
    }

    pub(super) fn stable(&self) -> u64 {
        let stable = self.records.iter().filter_map(|record| match record {
            Record::Stable(certificate) => Some(certificate.seq().0),
            _ => None,
        });
        stable.max().unwrap_or(0)
    }

    fn has_new_view(&self, view: u64) -> bool {
        view == 0
            || self.records.iter().any(|record| match record {
                Record::NewView(new_view) => new_view.body.view.0 >= view,
                _ => false,
            })
    }

    /// Whether the log holds this pre-prepare or prepare.
    pub(super) fn has_vote(&self, vote: &Vote) -> bool {
        match vote.kind {
            VoteKind::Propose => self.has_proposal(vote),
            _ => self.has_prepare(vote),
        }
    }

    fn has_proposal(&self, vote: &Vote) -> bool {
        self.records.iter().any(|record| match record {
            Record::PrePrepare(signed, _) => {
                let body = &signed.body;
                (body.view.0, body.seq.0, body.digest) == (vote.view, vote.seq, vote.digest)
            }
            Record::NewView(new_view) => new_view.body.pre_prepares.iter().any(|signed| {
                let body = &signed.body;
                (body.view.0, body.seq.0, body.digest) == (vote.view, vote.seq, vote.digest)
            }),
            _ => false,
        })
    }

    fn has_prepare(&self, vote: &Vote) -> bool {
        self.records.iter().any(|record| match record {
            Record::Prepare(signed) => {
                let body = &signed.body;
                (body.view.0, body.seq.0, body.digest) == (vote.view, vote.seq, vote.digest)
            }
            _ => false,
        })
    }

    /// Whether the log holds the prepared certificate and its batch.
    fn has_prepared(&self, vote: &Vote) -> bool {
        let is_certified = self.records.iter().any(|record| match record {
            Record::Prepared(certificate, _) => {
                (certificate.view().0, certificate.seq().0, certificate.digest())
                    == (vote.view, vote.seq, vote.digest)
            }
            _ => false,
        });
        is_certified && (vote.digest == NULL || self.has_batch(vote.digest))
    }

    /// Whether a crash may have lost this pre-prepare or prepare.
    fn may_be_lost(&self, vote: &Vote) -> bool {
        self.is_reserved(vote) || self.has_left_view(vote.view)
    }

    /// Whether a restart would leave the replica wanting this view, or a later view or epoch
    /// (ST-3).
    pub(super) fn keeps_complaint(&self, epoch: Epoch, view: u64) -> bool {
        let keeps = |record: &&Record| match record {
            Record::Complaint(wanted) => wanted.0 >= view,
            Record::Epoch(current, _) => *current > epoch,
            _ => false,
        };
        self.records.iter().any(keeps) || self.has_left_view(view - 1)
    }

    /// Whether the replica has left a view. Its reservations for that view are deleted then.
    pub(super) fn has_left_view(&self, view: u64) -> bool {
        self.records.iter().any(|record| match record {
            Record::NewView(new_view) => new_view.body.view.0 > view,
            Record::ViewChange(view_change) => view_change.body.view.0 > view,
            _ => false,
        })
    }

    /// Whether the latest reservation covers the vote (OP-3). The vote may then be sent before a
    /// sync.
    fn is_reserved(&self, vote: &Vote) -> bool {
        let reserved = self.records.iter().rev().find_map(|record| match record {
            Record::Reserved(view, up_to) => Some((view.0, up_to.0)),
            _ => None,
        });
        let is_within = |(view, up_to)| view == vote.view && vote.seq <= up_to;
        reserved.is_some_and(is_within) && self.has_new_view(vote.view)
    }

    fn has_batch(&self, digest: Digest) -> bool {
        self.records.iter().any(|record| match record {
            Record::PrePrepare(_, Some(batch)) | Record::Prepared(_, Some(batch)) => {
                batch.digest() == digest
            }
            _ => false,
        })
    }

    fn has_checkpoint(&self, vote: &Vote, needs_state: bool) -> bool {
        let is_recorded = self.records.iter().any(|record| match record {
            Record::Checkpoint(signed) => {
                let body = &signed.body;
                (body.by, body.seq.0, body.digest) == (vote.by, vote.seq, vote.digest)
            }
            _ => false,
        });
        let state = self.states.get(&Seq(vote.seq));
        let may_lack = !needs_state || self.lost_state;
        let has_state =
            self.reproduces(Seq(vote.seq)) && state.is_none_or(|tree| tree.digest() == vote.digest);
        is_recorded && (may_lack || has_state)
    }

    fn has_view_change(&self, vote: &Vote) -> bool {
        self.records.iter().any(|record| match record {
            Record::ViewChange(signed) => {
                signed.body.view.0 > vote.view || digest_of(&signed.body) == vote.digest
            }
            Record::NewView(new_view) => new_view.body.view.0 >= vote.view,
            _ => false,
        })
    }
}
