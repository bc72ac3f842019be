//! How keys, values and their writers are shown. Any client may have chosen their bytes.

pub(crate) mod changes;
mod events;
mod json;
mod listing;
mod requests;

pub use changes::{change_header, history_line};
pub use events::PreviousValue;
pub use json::{EventJson, HistoryJson, ItemJson, KeyJson, ValueJson, history_record};
pub use listing::Listing;
pub use quorate_client::internal::Writers;
pub use requests::{DiffLine, ListedRequest, RequestReport, describe_awaited, summarize_request};
