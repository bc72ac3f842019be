//! The history of a key, over HTTP.

use super::receipts::{Reply, not_null, with_receipt};
use crate::server::json::{self, Base64};
use crate::{Gateway, errors};
use quorate_admin::store_output::HistoryJson;
use quorate_client::internal::Field;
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
    let history = HistoryJson::new(query, page);
    let mut shown = json!(history);
    for (index, line) in history.lines.iter().enumerate() {
        shown["lines"][index] = Value::from_iter(line.0.iter().map(|(name, field)| match field {
            Field::Bytes(Some(bytes)) => (*name, json!(Base64(bytes[..].into()))),
            other => (*name, json!(other)),
        }));
    }
    shown
}
