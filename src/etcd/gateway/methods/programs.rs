//! Calls of programs over HTTP. Every application of a gateway calls in the name of its party.

use super::receipts::{Reply, with_receipt};
use crate::Gateway;
use crate::server::json::{self, Base64};
use quorate_kv::{KvOperation, KvOutcome};
use serde::Deserialize;
use serde_json::json;
use tonic::Status;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CallRequest {
    prefix: Base64,
    input: Base64,
    #[serde(default)]
    receipt: bool,
}

/// Answers `/quorate/v1/call`.
pub(super) async fn call(gateway: &Gateway, body: &[u8]) -> Result<Reply, Status> {
    let CallRequest { prefix, input, receipt } = json::parse(body)?;
    let operation = KvOperation::Call { prefix: prefix.0, input: input.0 };
    let respond = |(revision, outcome)| {
        let KvOutcome::Called { code, output } = outcome else {
            return Err(crate::errors::unexpected());
        };
        // Later reads through this gateway must know that the revision exists.
        gateway.header(revision);
        Ok(json!({ "revision": revision, "output": Base64(output), "code": code }))
    };
    if receipt {
        return with_receipt(gateway, operation, respond).await;
    }
    respond(gateway.execute(operation).await?).map(Reply::from)
}
