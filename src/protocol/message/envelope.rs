//! All messages between replicas and clients, each as received and as verified.

use super::batch::{Batch, ItemKey};
use super::bodies::{Confirmation, NextKey, ReceiptBody, Request, TimerReport};
use super::drop_reason::DropReason;
use super::epoch::{ActiveEpoch, EpochProof, VerifiedEpochProof};
use super::ledger::{LedgerQuery, LedgerResponse};
use super::packed_new_view::{self, PackedNewView};
use super::stream::{Page, WatchCredit};
use super::transport::{Marker, Offer};
use super::verified_batch::Proposed;
use bincode::{Decode, Encode};
use quorate_core::Frozen;
use quorate_core::types::{
    ClientId, Digest, Epoch, Instant, Nonce, ReplicaId, RequestNumber, Seq, SessionId, View,
};
use quorate_core::wire::{self, Blob, List};
use quorate_pbft::{
    Checkpoint, CheckpointCertificate, Commit, CommitCertificate, Evidence, NewView, PrePrepare,
    Prepare, Signed, StartAnswer, Verified, VerifiedStartAnswer, ViewChange,
};
use quorate_state::SessionRefusal;
use quorate_state::tree::{Part, Path};

/// A message from one replica to another, not verified yet.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub enum PeerMessage {
    /// A client's request, forwarded to the primary (NC-2).
    Relay(Signed<Request>),
    /// A replica's voting key for the next epoch.
    NextKey(Signed<NextKey>),
    /// A pre-prepare with its batch; none for the null batch.
    Propose(Signed<PrePrepare>, Option<Batch>),
    /// A backup's prepare.
    Prepare(Signed<Prepare>),
    /// A replica's commit.
    Commit(Signed<Commit>),
    /// A replica's checkpoint.
    Checkpoint(Signed<Checkpoint>),
    /// A replica's view-change.
    ViewChange(Signed<ViewChange>),
    /// A new-view.
    NewView(Signed<NewView>),
    /// The certificate of a stable checkpoint.
    Stable(CheckpointCertificate),
    /// The sender's status (VC-15).
    Status(StatusMessage),
    /// A request for missing data.
    Fetch(Fetch),
    /// A batch, requested by digest.
    Batch(Batch),
    /// A commit certificate, with its batch if that is small (SY-1).
    Decided(CommitCertificate, Option<Batch>),
    /// A part of the state at a stable checkpoint.
    Part(Seq, Path, Part),
    /// The sender does not have the state of this checkpoint.
    NoState(Seq),
    /// A starting replica asks a peer for the current view, and for the latest votes that the peer
    /// holds from the starting replica itself (ST-4).
    StartQuery(Nonce),
    /// The answer to a `StartQuery`, which a replica sends to its peers before it begins to vote.
    StartAnswer(Box<StartAnswer>),
    /// Evidence against a faulty replica.
    Evidence(Evidence),
    /// A replica's report that timers have expired by its clock.
    TimerReport(Signed<TimerReport>),
    /// The proofs of later epochs, in order, starting with the epoch after the recipient's.
    EpochProofs(List<EpochProof>),
    /// The sender wants to move to this view or a later one. Unlike a view-change, a complaint does
    /// not stop the sender from voting in its current view (VC-4).
    Complaint(View),
    Marker(Marker),
    Offer(Offer),
}

/// The index of [`PeerMessage::EpochProofs`] in an encoded message.
const EPOCH_PROOFS_INDEX: Frozen<u32> = 19;

impl PeerMessage {
    /// Encodes the message for replicas in this epoch, in the uncompressed form that every protocol
    /// version accepts.
    pub fn to_frame(&self, epoch: Epoch) -> Vec<u8> {
        let mut frame = epoch.0.to_le_bytes().to_vec();
        wire::encode_into(self, &mut frame);
        frame
    }

    /// Encodes the message in as few bytes as the version of this epoch allows (TR-6).
    pub fn to_packed_frame(&self, epoch: &ActiveEpoch) -> Vec<u8> {
        let packed = match self {
            PeerMessage::NewView(new_view) if epoch.packs_new_views() => {
                PackedNewView::of(new_view)
            }
            _ => None,
        };
        match packed {
            Some(packed) => wire::encode(&(epoch.number(), packed_new_view::TAG, packed)),
            None => self.to_frame(epoch.number()),
        }
    }

    /// Decodes a frame of any epoch, for tests. Do not use this for frames from peers, because it
    /// does not apply the epoch's size limits when it unpacks a compressed new-view.
    pub fn from_trusted_frame(frame: &[u8]) -> Result<(Epoch, PeerMessage), DropReason> {
        let (epoch, message) = PeerMessage::split_frame(frame).ok_or(DropReason::Malformed)?;
        let message = match message.strip_prefix(&packed_new_view::TAG) {
            Some(packed) => PeerMessage::unpack(packed, wire::MAX_BYTES)?,
            None => decode(message)?,
        };
        Ok((epoch, message))
    }

    /// Decodes a message of this epoch.
    pub(super) fn decode_in(
        epoch: &ActiveEpoch,
        message: &[u8],
    ) -> Result<PeerMessage, DropReason> {
        match message.strip_prefix(&packed_new_view::TAG) {
            Some(packed) if epoch.packs_new_views() => {
                PeerMessage::unpack(packed, PackedNewView::max_unpacked_bytes(packed.len(), epoch))
            }
            _ => decode(message),
        }
    }

    fn unpack(packed: &[u8], max_bytes: usize) -> Result<PeerMessage, DropReason> {
        decode::<PackedNewView>(packed)?.unpack(max_bytes).map(PeerMessage::NewView)
    }

    /// The size of a frame or, for a packed (compressed) new-view, the most that it may unpack to.
    /// Only the tag is decoded, so that the caller can charge the sender's rate limit before doing
    /// the work of unpacking (TR-6).
    pub fn max_unpacked_bytes(frame: &[u8], epoch: &ActiveEpoch) -> usize {
        let is_packed = PeerMessage::split_frame(frame)
            .is_some_and(|(_, message)| message.starts_with(&packed_new_view::TAG));
        if is_packed {
            PackedNewView::max_unpacked_bytes(frame.len(), epoch).max(frame.len())
        } else {
            frame.len()
        }
    }

    /// Splits a frame into its epoch and the encoded message.
    pub(super) fn split_frame(frame: &[u8]) -> Option<(Epoch, &[u8])> {
        let (epoch, message) = frame.split_first_chunk::<8>()?;
        Some((Epoch(u64::from_le_bytes(*epoch)), message))
    }

    /// Whether an encoded message holds epoch proofs. Decodes only its tag.
    pub(super) fn is_epoch_proofs(message: &[u8]) -> bool {
        message.starts_with(&EPOCH_PROOFS_INDEX.to_le_bytes())
    }

    /// Whether a frame holds a forwarded request. Decodes only its tag.
    pub fn is_relay(frame: &[u8]) -> bool {
        // An encoded enum begins with its variant's index. `Relay` is the first variant.
        PeerMessage::split_frame(frame)
            .is_some_and(|(_, message)| message.starts_with(&0u32.to_le_bytes()))
    }
}

fn decode<T: Decode<()>>(bytes: &[u8]) -> Result<T, DropReason> {
    wire::decode(bytes, wire::MAX_BYTES).map_err(|_| DropReason::Malformed)
}

/// A verified [`PeerMessage`]. Rules that need state are not checked yet.
#[derive(Clone, Debug)]
pub enum VerifiedPeerMessage {
    Relay(Verified<Signed<Request>>),
    NextKey(Verified<Signed<NextKey>>),
    TimerReport(Verified<Signed<TimerReport>>),
    /// See [`PeerMessage::Propose`]. The clients' signatures in the batch are not verified yet.
    Propose(Verified<Signed<PrePrepare>>, Proposed),
    Prepare(Verified<Signed<Prepare>>),
    Commit(Verified<Signed<Commit>>),
    Checkpoint(Verified<Signed<Checkpoint>>),
    ViewChange(Verified<Signed<ViewChange>>),
    NewView(Verified<Signed<NewView>>),
    Stable(Verified<CheckpointCertificate>),
    Status(StatusMessage),
    Fetch(Fetch),
    Batch(Batch),
    Decided(Verified<CommitCertificate>, Option<Batch>),
    Part(Seq, Path, Part),
    NoState(Seq),
    StartQuery(Nonce),
    StartAnswer(Box<VerifiedStartAnswer>),
    Evidence(Verified<Evidence>),
    EpochProofs(Vec<VerifiedEpochProof>),
    Complaint(View),
    Marker(Marker),
    Offer(Offer),
    /// Any message of another epoch. Its content is not decoded.
    OtherEpoch,
}

/// How far a replica has got with a sequence number that it has not executed yet.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
pub enum SlotStatus {
    /// The pre-prepare or its batch is missing.
    Empty,
    /// The replica has the proposal, but too few prepares.
    Proposed,
    /// Prepared, but too few commits.
    Prepared,
    /// Decided, but not executed: a lower sequence number is missing.
    Decided,
}

/// A replica's summary of what it has and lacks, from which its peers can tell which lost messages
/// to retransmit (VC-15).
#[derive(Clone, PartialEq, Eq, Debug, Default, Encode, Decode)]
pub struct StatusMessage {
    /// The sender's view, or the view that it asks for.
    pub view: View,
    /// Whether the sender has entered that view.
    pub active: bool,
    /// Whether the sender may vote.
    pub votes: bool,
    /// The stable checkpoint.
    pub stable: Seq,
    /// The highest executed sequence number for which the sender has a commit certificate.
    pub executed: Seq,
    /// The progress of each sequence number after `executed`.
    pub slots: List<SlotStatus>,
    /// The replicas whose view-changes for this view the sender has.
    pub view_changes: List<ReplicaId>,
    /// We send this flag as false, and ignore it. With it, a replica of release 0.8 could ask to be
    /// passed over as the primary.
    pub declines: bool,
    /// Whether the sender has so much unsaved state that writing the epoch's final checkpoint would
    /// take a long time. An ending epoch is filled up with empty batches, and the primary proposes
    /// them more slowly if too many members set this flag (CP-4).
    pub has_much_to_save: bool,
    /// When the status was sent, by the sender's monotonic clock. A peer echoes this timestamp in a
    /// `Marker` message, which it queues behind everything that it has sent so far. When the marker
    /// arrives, the sender of the status knows that any response to an earlier request has either
    /// arrived or been lost (TR-2).
    pub sent: Instant,
    /// For each peer, the `sent` timestamp of the latest `Marker` received from it. A marker is
    /// queued behind all earlier messages, so the peer can conclude that any earlier message that
    /// we still lack was lost.
    pub markers: List<(ReplicaId, Instant)>,
}

/// A request for missing data.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub enum Fetch {
    /// The batch with this digest.
    Batch(Digest),
    /// The commit certificates from this sequence number on.
    Decided(Seq),
    /// The new-view of this view or a later one.
    NewView(View),
    /// A part of the state. The fields are the checkpoint, the path in the state's tree, an
    /// optional earlier sequence number, and the approximate size in bytes. If the earlier number
    /// is given, only the changes since then are requested.
    Part(Seq, Path, Option<Seq>, u32),
    /// A checkpoint certificate above this sequence number.
    Stable(Seq),
    /// The pre-prepare for this view and sequence number.
    Proposal(View, Seq),
    /// The primary asks a backup for these items. The backup has listed them as still unproposed in
    /// an `Offer` message, which the timestamp identifies.
    Offered(Instant, List<ItemKey>),
}

/// A message from a client to a replica. The connection identifies the client and its process.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub enum ClientMessage {
    /// Operations to be ordered and executed.
    Request(Signed<Request>),
    /// A quorum read (RD-2), with a number that the client chooses.
    Read(RequestNumber, Blob),
    /// Asks how far the replica has executed. A client process needs this to open a session,
    /// because each session's id contains a recent sequence number, called `valid_from` (CL-16).
    Session(Nonce),
    /// Asks for a receipt for the operation with this number (CL-11).
    Receipt(SessionId, RequestNumber),
    /// Asks for the epoch proofs that follow this epoch (EP-9).
    EpochProofs(Epoch),
    /// Asks the members to confirm their epoch (EP-14).
    Confirm(Nonce),
    /// Asks for a marker, a reply that follows all earlier replies and so reveals which of them
    /// were lost (TR-2). Carries the current time by the client process's monotonic clock.
    Marker(Instant, SessionId),
    /// Asks for records of a snapshot or ledger (LG-1).
    Ledger(Nonce, LedgerQuery),
    /// Starts the stream of a watch's events, or allows that stream to send more bytes (RD-12).
    Credit(WatchCredit),
    /// Ends the stream of the watch with this number.
    CancelWatch(RequestNumber),
}

/// A verified [`ClientMessage`]. Rules that need state are not checked yet.
#[derive(Clone, Debug)]
pub enum VerifiedClientMessage {
    Request(Verified<Signed<Request>>),
    Read(RequestNumber, Blob),
    Session(Nonce),
    Receipt(SessionId, RequestNumber),
    EpochProofs(Epoch),
    Confirm(Nonce),
    Marker(Instant, SessionId),
    Ledger(Nonce, LedgerQuery),
    Credit(WatchCredit),
    CancelWatch(RequestNumber),
}

/// A message from a replica to a client. [`ResponseHead`](crate::ResponseHead) repeats the
/// beginning of each variant.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub enum ToClient {
    /// The result of an ordered operation.
    Reply(Reply),
    /// The answer to a quorum read.
    ReadAnswer {
        /// The number of the read.
        number: RequestNumber,
        /// The replica's epoch. Only answers from the same epoch count towards a quorum.
        epoch: Epoch,
        /// The digest of the operation.
        operation: Digest,
        result: Blob,
        /// The sequence number at which the data last changed.
        changed: Seq,
    },
    /// The replica cannot answer a read or sign a receipt now.
    NotReady(RequestNumber),
    /// The replica refuses the request in this epoch (CL-12). If the reason is expiry, the refusal
    /// also applies to all earlier operations of the session.
    Refused(Epoch, RequestNumber, SessionRefusal),
    /// Tells a client process how far the replica has executed. The process needs this to open a
    /// session, because each session's id contains a recent sequence number, called `valid_from`
    /// (CL-16).
    Session {
        /// The nonce of the query.
        nonce: Nonce,
        /// The replica's epoch. Only answers from the same epoch count towards a quorum.
        epoch: Epoch,
        /// The last executed sequence number.
        executed: Seq,
        /// The client should choose a `valid_from` above this sequence number. When replicas evict
        /// one of a client's sessions, they stop accepting new sessions with the same or a lower
        /// `valid_from`. A session with too low a `valid_from` could therefore be refused after the
        /// next eviction.
        bound: Seq,
        /// The replica's view, from which the client derives the primary.
        view: View,
    },
    /// A signed receipt, and the epoch in which it was signed.
    Receipt(Epoch, Box<Signed<ReceiptBody>>),
    /// The proofs of later epochs, in order.
    EpochProofs(List<EpochProof>),
    /// The replica is a member of this epoch.
    Confirmed(Epoch, Signed<Confirmation>),
    /// Answers the client's `Marker` request with this timestamp. The answer is queued behind all
    /// earlier replies, so any reply that the client still lacks was lost (TR-2). The list shows
    /// which of the session's requests are waiting at the replica, each by the number of its first
    /// operation.
    Marker(Instant, List<RequestNumber>),
    /// The response to the ledger query with this nonce.
    Ledger(Nonce, LedgerResponse),
    /// The next events of a watch (RD-8).
    Page(Page),
    /// A result that is sent before the operation is known to be committed. The client may accept
    /// it once a quorum has sent the same reply for this epoch (TE-2).
    Tentative(Reply, Epoch),
}

impl ToClient {
    /// The size of the result in bytes.
    pub fn result_bytes(&self) -> usize {
        match self {
            ToClient::Reply(reply) | ToClient::Tentative(reply, _) => match &reply.outcome {
                ReplyOutcome::Executed(result) => result.len(),
                ReplyOutcome::Refused(_) => 0,
            },
            ToClient::ReadAnswer { result, .. } => result.len(),
            ToClient::NotReady(_)
            | ToClient::Refused(..)
            | ToClient::Session { .. }
            | ToClient::Receipt(..)
            | ToClient::Confirmed(..) => 0,
            ToClient::EpochProofs(epoch_proofs) => wire::size(epoch_proofs),
            ToClient::Marker(_, waiting) => wire::size(waiting),
            ToClient::Ledger(_, response) => wire::size(response),
            ToClient::Page(page) => wire::size(&page.events),
        }
    }
}

/// The result of one operation, as one replica reports it.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Reply {
    pub client: ClientId,
    /// The number of the operation.
    pub number: RequestNumber,
    /// The replica's view. The client ignores it when it compares final replies (RP-1). Tentative
    /// replies, which are sent before the batch is known to be decided, name the view in which the
    /// replica sent its commits. They match only if their views are equal (TE-3).
    pub view: View,
    /// The sequence number of the batch that contained the operation.
    pub seq: Seq,
    /// The digest of the executed operation (CL-2).
    pub operation: Digest,
    /// The result or refusal.
    pub outcome: ReplyOutcome,
}

/// The outcome of an ordered operation.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
pub enum ReplyOutcome {
    /// It was executed, with this result.
    Executed(Blob),
    /// It was not executed, for this reason.
    Refused(SessionRefusal),
}
