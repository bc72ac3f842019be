//! Runs **programs**: WebAssembly modules that users install to enforce their own rules for the
//! keys under a prefix. Every replica executes each call of a program, and must get the same result
//! and count the same work (PG-4).
//!
//! That must still hold when an auditor repeats the call years later, with another release of the
//! engine. So the engine decides nothing that WebAssembly's specification leaves open:
//!
//! | question | who decides | file |
//! | --- | --- | --- |
//! | Is the module valid? | our own limits, which lie far below the engine's | `check` |
//! | How much work was it? How deep may it recurse? May its memory grow? | code that we add to the module | `meter` |
//! | What does an import do? | ordinary Rust, outside the engine | `imports` |
//!
//! The engine's own fuel would not do. It depends on what the engine has compiled before, and it
//! has changed between releases.
//!
//! Each call gets a new instance, so nothing but the keys survives it. A call changes nothing
//! itself: it returns its changes, and the caller applies them.

#[cfg(feature = "interpreter")]
mod call;
#[cfg(feature = "interpreter")]
mod check;
#[cfg(feature = "interpreter")]
mod engine;
mod failure;
#[cfg(feature = "interpreter")]
mod imports;
pub mod limits;
#[cfg(feature = "interpreter")]
mod meter;
#[cfg(feature = "interpreter")]
mod prices;
#[cfg(feature = "testing")]
pub mod samples;

#[cfg(feature = "interpreter")]
pub use call::{Call, CallEnding, Fact, Host, KeyChanges, LocalHost};
#[cfg(feature = "interpreter")]
pub use check::InvalidModuleError;
#[cfg(feature = "interpreter")]
pub use engine::Program;
pub use failure::CallFailure;
#[cfg(feature = "interpreter")]
pub use prices::HASHED_BYTE;

#[cfg(test)]
mod tests;
