//! Judges snapshots and ledgers that [`quorate_ledger::LedgerAudit`] verifies: what they prove,
//! whether they are complete, who did what, and whether two of them have the same history.

mod changed_clients;
mod comparison;
mod error;
mod filter;
mod lines;
mod list;
mod requirements;
mod search;
mod summary;
mod verification;

pub use comparison::{ComparisonVerdict, judge};
pub use error::AuditError;
pub use filter::OperationFilter;
pub use lines::ledger_header;
pub use list::ListQuestion;
pub use requirements::Requirements;
pub use search::Search;
pub use summary::{Totals, signed};
pub use verification::{CertifiedState, Verdict, Verification};
