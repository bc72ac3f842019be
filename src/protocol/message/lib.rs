//! Everything that is sent over connections, and all rules about it that need no state.
//!
//! - [`PeerMessage`], [`ClientMessage`] and [`ToClient`] are the messages themselves.
//! - PBFT's votes and certificates come from [`quorate_pbft`], and are exported here as well.
//! - [`bodies`] has the other signed bodies, such as a [`Request`].
//!
//! The [`Verifier`] turns received messages into ones with [`Verified`] parts. The replica accepts
//! no others, so it cannot forget to check a signature.
//!
//! In the comments, `Q` is the size of a quorum, `2f + 1` of `3f + 1` replicas, and `W` is `f + 1`.

pub mod address;
mod admins;
pub mod basis;
pub mod batch;
mod batch_part;
pub mod bodies;
pub mod command;
pub mod describe;
mod drop_reason;
mod envelope;
pub mod epoch;
mod evidence;
mod executed;
pub mod genesis;
mod key_requests;
mod ledger;
pub mod origin;
mod packed_new_view;
pub mod parameters;
pub mod proposal;
pub mod response;
pub mod stream;
mod time_shares;
pub mod transport;
pub mod unverified;
pub mod verified_batch;
pub mod verify;
pub mod version;

pub use admins::Admins;
pub use basis::{Basis, Staleness, Subject};
pub use batch::{Batch, BatchItem, ItemKey};
pub use batch_part::BatchPart;
pub use bodies::{
    Author, Body, ClientNames, Confirmation, FutureTime, MAX_REPORTED_TIMERS, NextKey, ReceiptBody,
    ReceiptCertificate, ReceiptClaim, Request, TimerReport,
};
pub use command::{
    Command, CommandRefusal, CommandResult, Learner, NextMember, Overview, Response,
};
pub use drop_reason::DropReason;
pub use envelope::{
    ClientMessage, Fetch, PeerMessage, Reply, ReplyOutcome, SlotStatus, StatusMessage, ToClient,
    VerifiedClientMessage, VerifiedPeerMessage,
};
pub use epoch::{ActiveEpoch, Configuration, Contact, EpochProof, Member, VerifiedEpochProof};
pub use evidence::SavedEvidence;
pub use executed::ExecutedOperation;
pub use genesis::{ClientProfile, Genesis, VerifiedGenesis};
pub use key_requests::{AdminRequest, ClientRequest, PartyKeys, PartyRequest, ReplicaRequest};
pub use ledger::{LEDGER_PART_BYTES, LedgerQuery, LedgerRecord, LedgerResponse, state_records};
pub use origin::Origin;
pub use parameters::Parameters;
pub use proposal::{
    AdminVerdict, AdminVote, Applied, Approvers, Change, ChangeProposal, ChangeRecord,
    ClientChange, ProposalId, ProposalStanding, ProposalStatus, ReplicaRef, SignedProposal,
};
pub use quorate_pbft::{
    Certificate, Checkpoint, CheckpointCertificate, Claim, Commit, CommitCertificate, Endorsement,
    Evidence, NewView, PrePrepare, Prepare, PreparedCertificate, Signable, Signed, SignedVote,
    StartAnswer, Verified, VerifiedStartAnswer, ViewChange, Vote, VoteId, VoteKind, new_view,
};
pub use response::ResponseHead;
pub use time_shares::TimeShares;
pub use transport::{Marker, Offer};
pub use unverified::{ReceivedMessage, UnverifiedMessage};
pub use verified_batch::{BatchVerdict, Proposed, UnverifiedBatch, VerifiedBatch};
pub use verify::Verifier;
