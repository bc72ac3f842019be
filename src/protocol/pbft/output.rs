//! The outputs of an agreement: records to log, messages to send, and events.

use crate::views::EnteredView;
use crate::{
    Checkpoint, CheckpointCertificate, Commit, Evidence, NewView, PrePrepare, Prepare,
    PreparedCertificate, Signed, Verified, ViewChange, VoteId,
};
use quorate_core::types::{Digest, ReplicaId, Seq, View};
use std::sync::Arc;

/// One result of a call. Handle them in the order in which [`poll`](crate::Agreement::poll)
/// returns them.
#[derive(Clone, Debug)]
pub enum Output {
    /// Append this to the write-ahead log.
    Persist(Record),
    /// Send this to the other replicas, once all earlier records are synced (ST-1).
    SendAfterSync(Message),
    /// Send this vote to the other replicas without waiting for a sync. That is safe because an
    /// earlier synced record, a reservation, covers this sequence number: after a crash, the
    /// replica will abstain there, so it cannot contradict the vote (OP-3).
    SendNow(ReservableVote),
    /// Once all earlier records are synced, pass this view and sequence number to
    /// [`on_reserved`](crate::Agreement::on_reserved). That tells the agreement that its
    /// `Record::Reserved` is on disk, so that it may send votes up to that number without waiting
    /// for a sync.
    ConfirmAfterSync(View, Seq),
    /// A step of the algorithm has happened. The agreement may have taken further steps by the time
    /// the caller sees this event.
    Event(Event),
}

/// An entry of the write-ahead log. [`restart`](crate::Agreement::restart) needs these, in order.
#[derive(Clone, Debug)]
#[cfg_attr(test, derive(Hash))]
pub enum Record {
    /// This primary has proposed a new batch. Store the batch with it.
    PrePrepare(Verified<Signed<PrePrepare>>),
    /// This primary has proposed a batch as part of its new-view.
    Chosen(Verified<Signed<PrePrepare>>),
    /// This backup has accepted a proposal.
    Prepare(Verified<Signed<Prepare>>),
    /// The prepared certificate on which a commit of this replica is based. Store the batch with
    /// this record, because it may be the only copy of a decided batch that survives a power
    /// failure.
    Prepared(Verified<PreparedCertificate>),
    /// This replica has voted for a checkpoint.
    Checkpoint(Verified<Signed<Checkpoint>>),
    /// A checkpoint has become stable. The records about sequence numbers up to it are obsolete.
    Stable(Verified<CheckpointCertificate>),
    /// This replica has left all lower views.
    ViewChange(Verified<Signed<ViewChange>>),
    /// This replica has entered a view.
    NewView(Verified<Signed<NewView>>),
    /// A vote reservation: in this view, pre-prepares and prepares up to this sequence number may
    /// be sent before their own records are synced.
    Reserved(View, Seq),
}

/// A signed message of this replica. The network may lose, repeat and reorder it.
#[derive(Clone, Debug)]
#[allow(missing_docs, reason = "each variant is described with its body")]
#[cfg_attr(test, derive(Hash))]
pub enum Message {
    PrePrepare(Verified<Signed<PrePrepare>>),
    Prepare(Verified<Signed<Prepare>>),
    Commit(Verified<Signed<Commit>>),
    Checkpoint(Verified<Signed<Checkpoint>>),
    ViewChange(Verified<Signed<ViewChange>>),
    NewView(Verified<Signed<NewView>>),
}

/// The votes that are allowed to leave before they are on disk. The replica must first have logged
/// a reservation, which makes it abstain from their sequence numbers after a crash. Commits are
/// excluded, because a replica that has sent a commit must still have the prepared certificate
/// after a crash, to show it in later view changes.
#[derive(Clone, Debug)]
#[allow(missing_docs, reason = "each variant is described with its body")]
pub enum ReservableVote {
    PrePrepare(Verified<Signed<PrePrepare>>),
    Prepare(Verified<Signed<Prepare>>),
}

/// A step of the algorithm.
#[derive(Clone, Debug)]
pub enum Event {
    /// This replica has accepted a proposal, and will accept no other for that view and sequence
    /// number. If the proposal came in a new-view, its batch may be missing. Then fetch the batch,
    /// and call [`on_batch`](crate::Agreement::on_batch).
    Accepted(Verified<Signed<PrePrepare>>),
    /// This replica has counted a peer's prepare or commit for this digest.
    Counted(ReplicaId, VoteId, Digest),
    /// This replica has signed a commit, which follows as the next output. Once it is sent, other
    /// replicas may be able to decide this sequence number.
    CommitSigned(View, Seq),
    /// This batch is decided for this sequence number, which is final. Decisions may be reported in
    /// any order.
    Decided(Seq, Digest),
    /// Another replica has sent a view-change for this view, and so has left all lower views.
    AskedForView(ReplicaId, View),
    /// This replica has left its view, or has stopped waiting for a new-view. The list holds the
    /// proposals that it had accepted but not decided, which the next view may drop.
    LeftView(Vec<(Seq, Digest)>),
    /// This replica has entered a view. Its votes in that view follow.
    Entered(Arc<EnteredView>),
    /// A quorum has signed this checkpoint, which may be an old one. Once this replica has the same
    /// state, and could reproduce it from its disk after a crash, call
    /// [`make_stable`](crate::Agreement::make_stable).
    Certified(Verified<CheckpointCertificate>),
    /// A replica has signed two conflicting messages.
    Equivocation(Box<Verified<Evidence>>),
}

impl From<ReservableVote> for Message {
    fn from(vote: ReservableVote) -> Message {
        match vote {
            ReservableVote::PrePrepare(proposal) => Message::PrePrepare(proposal),
            ReservableVote::Prepare(vote) => Message::Prepare(vote),
        }
    }
}
