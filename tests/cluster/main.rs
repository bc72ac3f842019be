//! Clusters of real nodes, with real files, sockets, threads and clocks.
//!
//! Tests wait for conditions and not for fixed times. The timeout suits the slowest machine.

mod byzantine;
mod client;
mod commands;
mod faults;
#[cfg(feature = "gateway")]
mod gateway;
mod getting_started;
// The simulator's checker of linearizability. A dependency on the simulator would compile all of
// it.
#[path = "../../src/testing/sim/linearizability.rs"]
mod linearizability;
mod membership;
mod operation;
mod support;
mod testkit;
