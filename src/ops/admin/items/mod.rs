//! How keys, values and their writers are shown. Any client may have chosen their bytes.

mod json;
mod text;
mod writers;

pub use json::{EventJson, ItemJson, KeyJson, ValueJson};
pub use text::{display_bytes, quote_truncated};
pub use writers::Writers;
