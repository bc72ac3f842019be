//! Changes of a running cluster: proposals, and the votes of administrators.
//!
//! A [`Proposer`] drafts a proposal, whose changes a [`Planner`] derives from the current members
//! and administrators. Each other administrator reads it in a [`Review`], and votes. A [`Submitter`]
//! sends the votes to the cluster; administrators without a connection exchange a [`PublicFile`].

mod admin_key;
mod checks;
pub mod clients;
mod consequences;
mod error;
pub mod members;
mod parties;
mod planner;
pub mod policies;
mod proposer;
mod public_file;
mod queries;
mod report;
mod review;
pub mod rights;
mod ssh;
mod submitter;
mod warnings;

pub use admin_key::{AdminKey, AdminKeyError};
pub use checks::require_sound_choice;
pub use consequences::{Consequences, Powers};
pub use error::{ArgumentError, GovernanceError, RefusedError};
pub use parties::{Arrival, Departure};
pub use planner::Planner;
pub use proposer::Proposer;
pub use public_file::{PublicFile, PublicFileError};
pub use queries::{KeptProposals, OversizedProposal, QueryError, fetch_all, overview, policies};
pub use report::ProposalReport;
pub use review::Review;
pub use submitter::Submitter;
pub(crate) use warnings::rights_warnings;
