//! The messages of the protocol, and all rules about them that need no state.
//!
//! - [`bodies`]: the signed bodies, from [`Request`] to [`NewView`].
//! - [`Vote`]: the bodies of which a correct replica never signs two conflicting ones.
//! - [`Certificate`], [`Evidence`]: signatures that prove something to others.
//! - [`PeerMessage`], [`ClientMessage`]: everything that is sent over connections.
//!
//! The [`Verifier`] turns received messages into ones with [`Verified`] parts. The replica accepts
//! no others, so it cannot forget to check a signature.
//!
//! `Verified` says who signed a message, and that the message is well formed. It does not say that
//! the message is true, recent or wanted: its author may be faulty, and anybody may replay it.
//!
//! In the comments, `Q` is the size of a quorum, `2f + 1` of `3f + 1` replicas, and `W` is `f + 1`.

pub mod address;
mod admins;
pub mod basis;
pub mod batch;
mod batch_part;
pub mod bodies;
pub mod certificate;
pub mod command;
pub mod describe;
mod envelope;
pub mod epoch;
mod evidence;
mod executed;
pub mod genesis;
mod key_requests;
mod ledger;
pub mod new_view;
pub mod node_status;
pub mod origin;
mod packed_new_view;
pub mod parameters;
pub mod proposal;
mod reject;
pub mod response;
pub mod stream;
mod time_shares;
pub mod transport;
pub mod unverified;
mod verified;
pub mod verified_batch;
pub mod verify;
pub mod version;
mod vote;

pub use admins::Admins;
pub use basis::{Basis, Staleness, Subject};
pub use batch::{Batch, BatchItem, ItemKey};
pub use batch_part::BatchPart;
pub use bodies::{
    Author, Body, Checkpoint, ClientNames, Commit, Confirmation, FutureTime, MAX_REPORTED_TIMERS,
    NewView, NextKey, PrePrepare, Prepare, ReceiptBody, Request, Signed, TimerReport, ViewChange,
};
pub use certificate::{
    Certificate, CheckpointCertificate, CommitCertificate, Endorsement, PreparedCertificate,
    ReceiptCertificate,
};
pub use command::{
    Command, CommandRefusal, CommandResult, Learner, NextMember, Overview, Response,
};
pub use envelope::{
    ClientMessage, Fetch, PeerMessage, Reply, ReplyOutcome, SlotStatus, StartAnswer, StatusMessage,
    ToClient, VerifiedClientMessage, VerifiedPeerMessage, VerifiedStartAnswer,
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
pub use reject::Reject;
pub use response::ResponseHead;
pub use time_shares::TimeShares;
pub use transport::{Marker, Offer};
pub use unverified::{ReceivedMessage, UnverifiedMessage};
pub use verified::Verified;
pub use verified_batch::{BatchVerdict, Proposed, UnverifiedBatch, VerifiedBatch};
pub use verify::Verifier;
pub use vote::{Evidence, SignedVote, Vote, VoteId, VoteKind};
