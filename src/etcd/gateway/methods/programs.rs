//! Calls of programs over HTTP. Every application of a gateway calls in the name of its party, and can
//! so spend that party's assets. Therefore the operator must allow it.

use super::receipts::{Reply, not_null, with_receipt};
use crate::Gateway;
use crate::server::json::{self, Base64};
use quorate_core::types::Digest;
use quorate_kv::{KvOperation, KvOutcome};
use serde::Deserialize;
use serde_json::json;
use tonic::Status;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CallRequest {
    prefix: Base64,
    input: Base64,
    #[serde(default, deserialize_with = "not_null")]
    expect_code: Option<String>,
    #[serde(default)]
    receipt: bool,
}

/// Answers `/quorate/v1/call`.
pub(super) async fn call(gateway: &Gateway, body: &[u8]) -> Result<Reply, Status> {
    if !gateway.0.options.has_programs {
        return Err(Status::permission_denied(
            "this gateway does not call programs: start it with --programs",
        ));
    }
    let CallRequest { prefix, input, expect_code, receipt } = json::parse(body)?;
    let code = expect_code.as_deref().map(str::parse::<Digest>).transpose();
    let code = code.map_err(|error| Status::invalid_argument(format!("expect_code: {error}")))?;
    let operation = KvOperation::Call { prefix: prefix.0, input: input.0, code };
    let respond = |(revision, outcome)| {
        let KvOutcome::Called { code, output, time } = outcome else {
            return Err(crate::errors::unexpected());
        };
        // Later reads through this gateway must know that the revision exists.
        gateway.header(revision);
        Ok(json!({ "revision": revision, "output": Base64(output), "code": code, "time": time }))
    };
    if receipt {
        return with_receipt(gateway, operation, respond).await;
    }
    respond(gateway.execute(operation).await?).map(Reply::from)
}
