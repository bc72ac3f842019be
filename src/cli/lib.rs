//! Quorate is a Byzantine fault-tolerant replication service, based on PBFT with signatures.
//!
//! This package is the `quorate` binary, a replicated key-value store. As a library, it has one
//! function: [`run`] gives a service of your own the same server and admin commands.
//!
//! | crate | use it to |
//! | --- | --- |
//! | `quorate-client` | connect to a cluster |
//! | `quorate-service` | write your own service |
//! | `quorate-node` | run a replica inside your own process |
//! | `quorate-testkit` | test against real clusters with byzantine replicas |

#![warn(missing_docs)]

#[macro_use]
mod output;

mod audit;
mod cluster;
mod commands;
mod failure;
mod files;
mod globals;
mod help;
mod kv;
mod serve;
mod signals;
mod tools;

use commands::binary_name;
use failure::{Exit, Failure};
use quorate_service::Service;
use std::process::ExitCode;

/// Runs the command line of a server binary for your service. Call it from `main`, outside any
/// async runtime.
///
/// The binary has the commands that operate a cluster, such as `init`, `party`, `node`, `status`,
/// `proposal` and `snapshot`. Their options, logging, signals and exit codes are those of
/// `quorate`.
///
/// ```no_run
/// # use quorate_service::{Caller, Context, Data, Service, Snapshot};
/// # struct Bank;
/// # impl Service for Bank {
/// #     const NAME: &str = "bank";
/// #     const VERSION: &str = "1";
/// #
/// #     type Operation = (); type Output = (); type Error = (); type Query = (); type Response = ();
/// #     fn apply(&self, _: &Context, _: (), _: &mut Data) -> Result<(), ()> { Ok(()) }
/// #     fn query(&self, _: &Caller, _: (), _: &Snapshot) {}
/// # }
/// fn main() -> std::process::ExitCode {
///     quorate::run(Bank)
/// }
/// ```
pub fn run(service: impl Service) -> ExitCode {
    commands::run_service(quorate_service::internal::into_raw(service))
}

/// For the `quorate` binary. Not part of the public API.
#[doc(hidden)]
pub mod internal {
    pub use crate::commands::run_store;
}

/// Runs the examples of the guides as documentation tests.
#[cfg(doctest)]
mod guides {
    #[doc = include_str!("../../docs/reference/store.md")]
    struct Store;
    #[doc = include_str!("../../docs/guides/rust.md")]
    struct Rust;
    #[doc = include_str!("../../docs/examples/service.md")]
    struct Service;
}
