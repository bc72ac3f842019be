//! The vocabulary of all other crates: numbers and times, the wire encoding, keys and signatures.

pub mod crypto;
pub mod hex;
#[cfg(feature = "testing")]
pub mod model;
pub mod name;
pub mod operations;
pub mod panic_guard;
#[cfg(feature = "testing")]
pub mod random;
pub mod sync;
pub mod types;
pub mod wire;
