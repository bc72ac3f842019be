//! Quorate's own HTTP API under `/quorate/v1/`: receipts, policies and change requests.
//! `docs/reference/http.md` lists it.

use super::{consent, history};
use crate::api::etcdserverpb::response_op::Response as ActionResponse;
use crate::server::json::{self, Base64};
use crate::{Gateway, convert, errors};
use http::{Request, Response};
use quorate_admin::governance::policies::ListedPolicy;
use quorate_admin::governance::{QueryError, policies};
use quorate_client::internal::{KnownEpochs, current_epoch, learn_current_epoch};
use quorate_client::verify::ReceiptVerifier;
use quorate_client::{Client, Error, ReceiptFailure};
use quorate_core::crypto::ClusterId;
use quorate_core::name::Name;
use quorate_core::types::ClientId;
use quorate_kv::{Action, KvOperation, KvOutcome, Range};
use quorate_receipt::{QuestionOptions, Receipt, VerifyError};
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::sync::Semaphore;
use tonic::Status;
use tonic::body::Body;

pub(crate) const PREFIX: &str = "/quorate/v1/";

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
    #[serde(default, deserialize_with = "not_null")]
    cluster_id: Option<String>,
    #[serde(default)]
    question: String,
    #[serde(default, deserialize_with = "not_null")]
    key: Option<Base64>,
    #[serde(default, deserialize_with = "not_null")]
    value: Option<Base64>,
    #[serde(default)]
    absent: bool,
    #[serde(default, deserialize_with = "not_null")]
    consent: Option<Vec<String>>,
    #[serde(default, deserialize_with = "not_null")]
    party: Option<String>,
    #[serde(default, deserialize_with = "not_null")]
    needed: Option<usize>,
    #[serde(default, deserialize_with = "not_null")]
    revision: Option<u64>,
    #[serde(default, deserialize_with = "not_null")]
    max_age_ms: Option<u64>,
}

/// A null is usually a variable that the caller forgot to set. It must not switch a check off.
pub(super) fn not_null<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    field: D,
) -> Result<Option<T>, D::Error> {
    let problem = "a field is null: give it a value, or omit it";
    let value = Option::deserialize(field)?.ok_or_else(|| serde::de::Error::custom(problem))?;
    Ok(Some(value))
}

pub(crate) async fn respond(gateway: &Gateway, request: Request<Body>) -> Response<Body> {
    let Reply { result, receipt } = call(gateway, request)
        .await
        .unwrap_or_else(|status| Reply { result: Err(status), receipt: None });
    json::respond_with(result, receipt)
}

async fn call(gateway: &Gateway, request: Request<Body>) -> Result<Reply, Status> {
    let (parts, body) = request.into_parts();
    let body = json::read_body(gateway, body).await?;
    // We refuse a query string instead of ignoring it. A caller who put the conditions for `verify`
    // there would otherwise get a success for which they were never checked.
    if parts.uri.query().is_some() {
        return Err(invalid(
            "this method takes no query string: put all fields into the JSON body",
        ));
    }
    let path = parts.uri.path().strip_prefix(PREFIX).unwrap_or_default();
    match path.split_once('/').unwrap_or((path, "")) {
        ("kv", method) => execute(gateway, method, &body).await,
        ("consent", method) => consent::call(gateway, method, &body).await,
        ("history", "") => history::call(gateway, &body).await,
        ("verify", "") => verify(gateway, json::parse(&body)?).await.map(Reply::from),
        ("policies", "") => list_policies(gateway).await.map(Reply::from),
        _ => Err(unknown_path()),
    }
}

pub(super) fn unknown_path() -> Status {
    Status::not_found("no such method: docs/reference/http.md lists them")
}

/// Takes the request of `/v3/kv/METHOD`, and adds a receipt to its response. Reads are ordered like
/// writes.
async fn execute(gateway: &Gateway, method: &str, body: &[u8]) -> Result<Reply, Status> {
    let action = match method {
        "put" => Action::Put(convert::put(&json::message("PutRequest", body)?)?),
        "deleterange" => {
            Action::Delete(convert::delete(&json::message("DeleteRangeRequest", body)?)?)
        }
        "range" => {
            return read(gateway, convert::range(&json::message("RangeRequest", body)?)?).await;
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

/// Adds to each key the client that wrote it last, and that client's party. Under the policy `owned`,
/// that party is the only one that can change the key.
async fn read(gateway: &Gateway, range: Range) -> Result<Reply, Status> {
    let mut clients: Vec<ClientId> = Vec::new();
    let respond = |done: (u64, KvOutcome)| {
        if let KvOutcome::Range { items, .. } = &done.1 {
            clients.extend(items.iter().map(|item| item.writer));
        }
        action_response(gateway, done)
    };
    let mut reply = with_receipt(gateway, KvOperation::Do(Action::Range(range)), respond).await?;

    let writers = gateway.0.client.writers(&clients).await.map_err(|error| errors::of(&error))?;
    let items = reply.result.as_mut().ok().and_then(|body| body.get_mut("kvs")?.as_array_mut());
    for (item, client) in items.into_iter().flatten().zip(clients) {
        item["writer"] = json!(writers.name(Some(client)));
        item["party"] = json!(writers.party(client));
    }
    Ok(reply)
}

fn action_response(
    gateway: &Gateway,
    (revision, outcome): (u64, KvOutcome),
) -> Result<Value, Status> {
    match convert::response(outcome, gateway.header(revision)) {
        Some(ActionResponse::ResponsePut(put)) => json::value_of("PutResponse", &put),
        Some(ActionResponse::ResponseDeleteRange(deleted)) => {
            json::value_of("DeleteRangeResponse", &deleted)
        }
        Some(ActionResponse::ResponseRange(range)) => json::value_of("RangeResponse", &range),
        Some(ActionResponse::ResponseTxn(_)) | None => Err(errors::unexpected()),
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
    let result = receipted.result.map(|(written, outcome)| (written.revision, outcome));
    Ok(reply(result, receipted.receipt, respond))
}

fn reply(
    result: Result<(u64, KvOutcome), Error>,
    receipt: Result<Receipt, ReceiptFailure>,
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
    Reply { result: result.and_then(respond), receipt: Some(receipt) }
}

/// The object of `quorate receipt verify -o json`, with the current epoch. Fails whenever that
/// command does.
async fn verify(gateway: &Gateway, request: ToVerify) -> Result<Value, Status> {
    let client = gateway.0.client.client();
    let options = QuestionOptions {
        key: request.key.map(|key| key.0),
        value: request.value.map(|value| value.0),
        is_absent: request.absent,
        consent: request.consent.as_deref().map(parse_parties).transpose()?,
        needed: request.needed,
        party: request.party.map(|party| party.parse()).transpose().map_err(invalid)?,
        revision: request.revision,
        max_age: request.max_age_ms.map(Duration::from_millis),
    };
    let kind = request.question.parse().map_err(invalid)?;
    let question = options.into_question(kind).map_err(invalid)?;
    if let Some(id) = &request.cluster_id {
        require_cluster(client, id)?;
    }
    // Replicas may have kept the keys of an ended epoch. Knowing where the epoch ended lets us
    // refute a forged receipt for a later sequence number. A forgery for a number within the epoch
    // looks genuine, so the report can only say that the epoch has ended.
    learn_current_epoch(client).await.map_err(|error| errors::of(&error))?;
    let permit = VERIFICATIONS.acquire().await;
    let epochs = KnownEpochs::of(client).await.map_err(|error| errors::of(&error))?;
    let verified = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        let genesis = epochs.into_genesis();
        let current_epoch = genesis.latest_epoch().number();
        let verifier = ReceiptVerifier::from_genesis(genesis);
        let verdict =
            verifier.raw_verify(&request.receipt.0, &question).map_err(|error| match error {
                // The receipt may be genuine, so this must not look like a verdict.
                VerifyError::Version(_) => Status::unimplemented(error.to_string()),
                _ => invalid(error),
            })?;
        let mut report = json!(verdict.report());
        report["current_epoch"] = json!(current_epoch);
        Ok(report)
    });
    verified.await.map_err(|error| Status::internal(error.to_string()))?
}

fn parse_parties(names: &[String]) -> Result<Vec<Name>, Status> {
    names.iter().map(|name| name.parse::<Name>().map_err(invalid)).collect()
}

fn require_cluster(client: &Client, expected: &str) -> Result<(), Status> {
    let expected: ClusterId = expected.parse().map_err(invalid)?;
    let own = current_epoch(client).cluster();
    if own != expected {
        return Err(invalid(format!(
            "this gateway serves the cluster {}, and not the expected one: ask a gateway of that cluster",
            own.0
        )));
    }
    Ok(())
}

fn invalid(problem: impl ToString) -> Status {
    Status::invalid_argument(problem.to_string())
}

async fn list_policies(gateway: &Gateway) -> Result<Value, Status> {
    match policies(gateway.0.client.client()).await {
        Ok(all) => Ok(json!({ "policies": Vec::from_iter(all.iter().map(ListedPolicy::new)) })),
        Err(QueryError::Client(error)) => Err(errors::of(&error)),
        Err(error) => Err(Status::unavailable(error.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_whose_receipt_fails_is_reported_as_a_success() {
        let result = Ok((7, KvOutcome::Put { previous: None }));
        let receipt = Err(ReceiptFailure::TimedOut { signed: 2, needed: 3 });
        let reply = reply(result, receipt, |(revision, _)| Ok(json!({ "revision": revision })));
        let (field, text) = reply.receipt.clone().expect("a field");
        assert!(
            field == "receipt_error" && text.to_string().contains("the operation succeeded"),
            "{text}"
        );
        assert_eq!(json::respond_with(reply.result, reply.receipt).status(), 200);
    }
}
