//! What operators do with a cluster: judge its health, collect evidence, and propose and approve
//! changes.
//!
//! The command line and the console both use this crate, so they give the same verdicts. It returns
//! data and typed errors, and prints nothing.

pub mod audit;
pub mod evidence;
pub mod founding;
pub mod governance;
pub mod health;
pub mod leases;
pub mod store_output;
pub mod upgrade;
