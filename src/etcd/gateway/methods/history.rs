//! The history of a key, over HTTP.

use super::receipts::{Reply, not_null, with_receipt};
use crate::server::json::{self, Base64};
use crate::{Gateway, errors};
use quorate_admin::store_output::HistoryJson;
use quorate_kv::{HistoryPage, HistoryQuery, KvOperation, KvOutcome};
use serde::Deserialize;
use serde_json::{Value, json};
use tonic::Status;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PageRequest {
    key: Base64,
    /// The last page has null as its next revision. We refuse null here, because a caller that
    /// passes it on would otherwise get the first page again, and loop for ever.
    #[serde(default, deserialize_with = "not_null")]
    revision: Option<u64>,
    #[serde(default)]
    limit: u32,
    #[serde(default)]
    receipt: bool,
}

/// Answers `/quorate/v1/history`.
pub(super) async fn call(gateway: &Gateway, body: &[u8]) -> Result<Reply, Status> {
    let PageRequest { key, revision, limit, receipt } = json::parse(body)?;
    let query = HistoryQuery { key: key.0, until: revision.unwrap_or(0), limit };
    let operation = KvOperation::History(query.clone());
    let respond = |(_, outcome)| match outcome {
        KvOutcome::History(page) => Ok(show(&query, &page)),
        _ => Err(errors::unexpected()),
    };
    if receipt {
        return with_receipt(gateway, operation, respond).await;
    }
    respond(gateway.execute(operation).await?).map(Reply::from)
}

/// The lines of `quorate history -o json`, but with values in base64, as in all our methods.
fn show(query: &HistoryQuery, page: &HistoryPage) -> Value {
    let mut shown = json!(HistoryJson::new(query, page));
    for (index, line) in page.lines.iter().enumerate() {
        let bytes = line.change().and_then(|change| change.value.as_ref()?.bytes.clone());
        if let (Some(bytes), Some(fields)) = (bytes, shown["lines"][index].as_object_mut()) {
            fields.remove("value_hex");
            fields.insert("value".to_owned(), json!(Base64(bytes)));
        }
    }
    shown
}
