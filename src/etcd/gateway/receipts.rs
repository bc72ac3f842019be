//! Quorate's own HTTP API under `/quorate/v1/`: receipts, policies and change requests. `docs/records.md` lists it.

use super::api::etcdserverpb as pb;
use super::json::{self, Base64};
use super::{Gateway, consent, convert, errors};
use http::{Request, Response};
use quorate_admin::governance::policies::ListedPolicy;
use quorate_admin::governance::{QueryError, policies};
use quorate_client::internal::current_epoch;
use quorate_client::verify::ReceiptVerifier;
use quorate_client::{Error, Receipted, Written};
use quorate_kv::{Action, KvOperation, KvOutcome, Range};
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::Arc;
use tokio::sync::Semaphore;
use tonic::Status;
use tonic::body::Body;

pub(super) const PREFIX: &str = "/quorate/v1/";

/// Bounds the threads that verify receipts.
static VERIFICATIONS: Semaphore = Semaphore::const_new(2);

/// The response to an operation, and the field with its receipt.
pub(super) struct Reply {
    pub(super) result: Result<Value, Status>,
    pub(super) receipt: Option<(&'static str, Value)>,
}

impl From<Value> for Reply {
    fn from(value: Value) -> Reply {
        Reply { result: Ok(value), receipt: None }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ToVerify {
    receipt: Base64,
}

pub(super) async fn respond(gateway: &Gateway, request: Request<Body>) -> Response<Body> {
    let reply = call(gateway, request).await;
    let Reply { result, receipt } =
        reply.unwrap_or_else(|status| Reply { result: Err(status), receipt: None });
    json::respond_with(result, receipt)
}

async fn call(gateway: &Gateway, request: Request<Body>) -> Result<Reply, Status> {
    let (parts, body) = request.into_parts();
    let body = json::read_body(gateway, body).await?;
    let path = parts.uri.path().strip_prefix(PREFIX).unwrap_or_default();
    match path.split_once('/').unwrap_or((path, "")) {
        ("kv", method) => execute(gateway, method, &body).await,
        ("consent", method) => consent::call(gateway, method, &body).await,
        ("verify", "") => verify(gateway, json::parse(&body)?).await.map(Reply::from),
        ("policies", "") => list_policies(gateway).await.map(Reply::from),
        _ => Err(unknown_path()),
    }
}

pub(super) fn unknown_path() -> Status {
    Status::not_found("no such method: docs/records.md lists them")
}

/// Takes the request of `/v3/kv/METHOD`, and adds a receipt to its response. Reads are ordered like writes.
async fn execute(gateway: &Gateway, method: &str, body: &[u8]) -> Result<Reply, Status> {
    let action = match method {
        "put" => Action::Put(convert::put(&json::message("PutRequest", body)?)?),
        "deleterange" => {
            Action::Delete(convert::delete(&json::message("DeleteRangeRequest", body)?)?)
        }
        "range" => {
            let request: pb::RangeRequest = json::message("RangeRequest", body)?;
            let revision = u64::try_from(request.revision).unwrap_or(0);
            Action::Range(Range { revision, ..convert::range(&request)? })
        }
        "txn" => {
            let operation = convert::transaction(&json::message("TxnRequest", body)?)?;
            let respond = |done| json::value_of("TxnResponse", &gateway.txn_response(done)?);
            return with_receipt(gateway, operation, respond).await;
        }
        _ => return Err(unknown_path()),
    };
    with_receipt(gateway, KvOperation::Do(action), |done| action_response(gateway, done)).await
}

fn action_response(
    gateway: &Gateway,
    (revision, outcome): (u64, KvOutcome),
) -> Result<Value, Status> {
    let header = gateway.header(revision);
    match outcome {
        KvOutcome::Put { previous } => json::value_of(
            "PutResponse",
            &pb::PutResponse { header, prev_kv: previous.map(convert::key_value) },
        ),
        KvOutcome::Deleted { count, previous } => {
            let (deleted, prev_kvs) =
                (convert::signed(count), previous.into_iter().map(convert::key_value).collect());
            json::value_of(
                "DeleteRangeResponse",
                &pb::DeleteRangeResponse { header, deleted, prev_kvs },
            )
        }
        KvOutcome::Range { items, count, next } => {
            let (kvs, count) =
                (items.into_iter().map(convert::key_value).collect(), convert::signed(count));
            json::value_of(
                "RangeResponse",
                &pb::RangeResponse { header, kvs, more: next.is_some(), count },
            )
        }
        _ => Err(super::kv::unexpected()),
    }
}

/// Executes an operation, and collects its receipt. A refusal has one, too.
pub(super) async fn with_receipt(
    gateway: &Gateway,
    operation: KvOperation,
    respond: impl FnOnce((u64, KvOutcome)) -> Result<Value, Status>,
) -> Result<Reply, Status> {
    let attempt = || async {
        let receipted = gateway.0.client.execute_with_receipt(operation.clone()).await?;
        match receipted.result {
            Err(error) if !errors::is_final(&error) => Err(error),
            _ => Ok(receipted),
        }
    };
    let receipted = errors::patiently(attempt).await.map_err(|error| errors::of(&error))?;
    Ok(reply(receipted, respond))
}

fn reply(
    Receipted { result, receipt }: Receipted<(Written, KvOutcome)>,
    respond: impl FnOnce((u64, KvOutcome)) -> Result<Value, Status>,
) -> Reply {
    let receipt = match receipt {
        Ok(receipt) => ("receipt", json!(Base64(receipt.to_bytes().into()))),
        Err(why) if result.is_ok() => (
            "receipt_error",
            json!(format!(
                "the operation succeeded, so do not repeat it; only its receipt failed: {why}"
            )),
        ),
        Err(why) => ("receipt_error", json!(why.to_string())),
    };
    let result = result.map_err(|error| errors::of(&error));
    Reply {
        result: result.and_then(|(at, outcome)| respond((at.revision, outcome))),
        receipt: Some(receipt),
    }
}

/// The object of `quorate receipt verify -o json`, with the current epoch.
async fn verify(gateway: &Gateway, ToVerify { receipt }: ToVerify) -> Result<Value, Status> {
    let epoch = current_epoch(gateway.0.client.client());
    let verifier = ReceiptVerifier::from_genesis(Arc::clone(epoch.genesis()));
    let permit = VERIFICATIONS.acquire().await;
    let verified = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        verifier.verify(&receipt.0).map(|statement| json!(statement.report()))
    });
    let verified = verified.await.map_err(|error| Status::internal(error.to_string()))?;
    let mut report = verified.map_err(|error| Status::invalid_argument(error.to_string()))?;
    report["current_epoch"] = json!(epoch.number());
    Ok(report)
}

async fn list_policies(gateway: &Gateway) -> Result<Value, Status> {
    match policies(gateway.0.client.client()).await {
        Ok(all) => Ok(json!({ "policies": Vec::from_iter(all.iter().map(ListedPolicy::new)) })),
        Err(QueryError::Client(error @ Error::NotAuthorised(_))) => Err(errors::of(&error)),
        Err(error) => Err(Status::unavailable(error.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_client::{ReceiptFailure, Seq};

    #[test]
    fn write_whose_receipt_fails_is_reported_as_a_success() {
        let result = Ok((Written { revision: 7, seq: Seq(3) }, KvOutcome::Put { previous: None }));
        let receipt = Err(ReceiptFailure::TimedOut { signed: 2, needed: 3 });
        let reply = reply(Receipted { result, receipt }, |(revision, _)| {
            Ok(json!({ "revision": revision }))
        });
        let (field, text) = reply.receipt.clone().expect("a field");
        assert!(
            field == "receipt_error" && text.to_string().contains("the operation succeeded"),
            "{text}"
        );
        assert_eq!(json::respond_with(reply.result, reply.receipt).status(), 200);
    }
}
