//! Replicate your own service with Quorate.
//!
//! Implement [`Service`] with your own serde types, and test it with a [`Harness`]. Then
//! `fn main() -> ExitCode { quorate::run(MyService) }` is a complete server binary, and
//! `quorate_client::TypedClient` is its client.
//!
//! ```
//! use quorate_service::{Caller, Context, Data, Harness, Service, Snapshot};
//!
//! /// Counters by name.
//! struct Counters;
//!
//! impl Service for Counters {
//!     const NAME: &str = "counters";
//!     const VERSION: &str = "1";
//!
//!     type Operation = (String, u8);
//!     type Output = u8;
//!     type Error = ();
//!     type Query = String;
//!     type Response = Option<u8>;
//!
//!     fn apply(&self, _: &Context, (name, step): (String, u8), data: &mut Data) -> Result<u8, ()> {
//!         let count: u8 = data.get(&name).unwrap_or(0);
//!         let count = count.checked_add(step).ok_or(())?;
//!         data.put(&name, &count);
//!         Ok(count)
//!     }
//!
//!     fn query(&self, _: &Caller, name: String, data: &Snapshot) -> Option<u8> {
//!         data.get(name)
//!     }
//! }
//!
//! let mut harness = Harness::new(|| Counters);
//! assert_eq!(harness.execute(0, &("visits".into(), 200))?, Ok(200));
//! assert_eq!(harness.execute(0, &("visits".into(), 200))?, Err(()));
//! assert_eq!(harness.query(0, &"visits".into())?, Some(200));
//! # Ok::<(), quorate_service::ServiceError>(())
//! ```

#![warn(missing_docs, unreachable_pub)]

mod adapter;
mod codec;
mod data;
mod error;
mod harness;
mod service;

#[cfg(test)]
mod tests;

pub use data::{Data, Snapshot};
pub use error::ServiceError;
pub use harness::Harness;
pub use quorate_state::data::MAX_KEY_BYTES;
pub use quorate_state::{Denial, KeyRange, Touched};
pub use service::{Caller, Context, Expiry, Service};

/// For Quorate's own crates. Not part of the public API.
#[doc(hidden)]
pub mod internal {
    pub use crate::adapter::{Call, decode_call, decode_operation, decode_result};
    pub use crate::adapter::{encode_operation, encode_query, encode_result, into_raw};
}
