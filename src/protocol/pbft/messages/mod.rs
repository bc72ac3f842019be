//! The messages of PBFT, their certificates, and the checks that need no state.
//!
//! | file | contents |
//! | --- | --- |
//! | `bodies.rs` | the six messages, from [`PrePrepare`] to [`NewView`] |
//! | `certificate.rs` | the signatures of a quorum, which prove something to other replicas |
//! | `checks.rs` | what makes each of these valid |
//! | `verified.rs` | [`Signed`], and [`Verified`] for what has passed the checks |
//! | `vote.rs` | what it means for two messages to conflict, and the [`Evidence`] of that |
//! | `start_answer.rs` | what a restarted replica learns from its peers |

mod bodies;
mod certificate;
mod checks;
mod error;
mod start_answer;
mod verified;
mod vote;

pub use bodies::{Checkpoint, Commit, NULL, NewView, PrePrepare, Prepare, ViewChange};
pub use certificate::{
    Certificate, CheckpointCertificate, Claim, CommitCertificate, Endorsement, PreparedCertificate,
};
pub use checks::{EpochContext, require_number, require_place, require_view};
pub use error::MessageError;
pub use start_answer::{StartAnswer, VerifiedStartAnswer};
pub use verified::{Checkable, Signable, Signed, Verified, verify_signatures};
pub use vote::{Evidence, SignedVote, Vote, VoteId, VoteKind};
