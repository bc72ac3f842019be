//! A client whose answers come from a model of the store, and not from replicas.
//!
//! Everything above the client's task is real. So a test of the client's methods, or of a gateway
//! on top of them, can aim any fault at any request, without sockets and with a paused clock.
//!
//! | module | contains |
//! | --- | --- |
//! | `script` | takes the place of the client's task |
//! | `cluster` | answers its requests, as a plan says |
//! | `faults` | all ways to fail, and plans of them |
//! | `store` | the data, and what other clients do to it |

mod cluster;
mod faults;
mod script;
mod store;

pub use cluster::{Cluster, Execution, Record, TIMEOUT, block_on};
pub use faults::{Fate, Fault, Plan};
pub use script::{Answer, Asked, EPOCH, LedgerQuestion, Script};
pub use store::{COMPACTED, Content, HELD_SINCE, KEYS, LATEST, Store, writes_of_others};

use quorate_core::random::Random;

/// Picks one of the choices.
pub fn one_of<T: Clone>(random: &mut Random, choices: &[T]) -> T {
    random.pick(choices).expect("there is a choice").clone()
}

/// Is true in one of so many calls.
pub fn one_in(random: &mut Random, count: u64) -> bool {
    random.below(count) == 0
}
