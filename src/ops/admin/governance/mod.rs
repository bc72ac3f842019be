//! Changes of a running cluster: proposals, and the votes of administrators.
//!
//! A [`Proposer`] drafts a proposal, whose changes a [`Planner`] derives from the current members and
//! administrators. Each other administrator reads it in a [`Review`], and votes. A [`Carrier`] sends the votes
//! to the cluster; administrators without a connection exchange a [`PublicFile`].

mod carrier;
mod checks;
pub mod clients;
mod error;
mod exchange;
pub mod members;
mod parties;
mod planner;
mod proposer;
mod queries;
mod report;
mod review;

pub use carrier::Carrier;
pub use error::{ArgumentError, GovernanceError, RefusedError};
pub use exchange::{PublicFile, PublicFileError};
pub use parties::{Departure, OldReplica};
pub use planner::Planner;
pub use proposer::{AdminKey, Proposer};
pub use queries::{QueryError, fetch_all, overview};
pub use report::ProposalReport;
pub use review::Review;
