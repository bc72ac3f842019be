//! Changes of a running cluster: proposals, and the votes of administrators.

mod queries;
mod report;

pub use queries::{QueryError, fetch, fetch_all, overview};
pub use report::{ProposalReport, admins_after, next_step};
