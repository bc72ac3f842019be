//! Change requests: over HTTP, and as virtual keys for etcd's own tools.
//!
//! Every application of a gateway acts as the same client, so its operator must allow this.

use super::receipts::{Reply, unknown_path, with_receipt};
use crate::api::etcdserverpb as pb;
use crate::api::mvccpb::KeyValue;
use crate::server::json::{self, Base64};
use crate::{Gateway, convert, errors};
use quorate_admin::store_output::{ListedRequest, RequestReport, summarize_request};
use quorate_client::Error;
use quorate_client::internal::{Replaced, Requested};
use quorate_kv::{
    ChangeRequest, ConsentOperation, Edit, KvOperation, KvOutcome, KvRefusal, PolicyError,
    REQUESTS_PREFIX, RequestStatus,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::time::Duration;
use tonic::Status;

/// The prefix of the virtual keys.
const KEYS: &[u8] = REQUESTS_PREFIX.as_bytes();

/// After this time, `consent/wait` responds without requests. Proxies close idle connections later.
const MAX_WAIT: Duration = Duration::from_secs(30);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Wait {
    /// The numbers of the requests that the caller has seen.
    #[serde(default)]
    known: Vec<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewRequest {
    edits: Vec<RequestedEdit>,
    #[serde(default)]
    receipt: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RequestedEdit {
    key: Base64,
    value: Option<Base64>,
    #[serde(default)]
    is_deleted: bool,
    replaces: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Numbered {
    number: u64,
    #[serde(default)]
    receipt: bool,
}

#[derive(Serialize)]
struct ShownEdit {
    key: Base64,
    value: Option<Base64>,
    is_deleted: bool,
    replaces: Option<u64>,
    previous: Option<Base64>,
}

impl TryFrom<RequestedEdit> for Edit {
    type Error = Status;

    fn try_from(
        RequestedEdit { key, value, is_deleted, replaces }: RequestedEdit,
    ) -> Result<Edit, Status> {
        if value.is_some() == is_deleted {
            return Err(Status::invalid_argument(
                "an edit needs either \"value\" or \"is_deleted\": true",
            ));
        }
        Ok(Edit { key: key.0, value: value.map(|value| value.0), replaces })
    }
}

/// Answers `/quorate/v1/consent/METHOD`.
pub(super) async fn call(gateway: &Gateway, method: &str, body: &[u8]) -> Result<Reply, Status> {
    if !gateway.0.options.has_consent {
        return Err(Status::permission_denied(
            "this gateway does not act on change requests: start it with --consent",
        ));
    }
    let (operation, has_receipt) = match method {
        "list" => return Ok(list(&patiently(|| gateway.0.client.raw_change_requests()).await?)),
        "wait" => return wait(gateway, json::parse(body)?).await,
        "propose" => {
            let NewRequest { edits, receipt } = json::parse(body)?;
            let edits = edits.into_iter().map(Edit::try_from).collect::<Result<_, _>>()?;
            (ConsentOperation::Propose(edits), receipt)
        }
        "show" | "approve" | "withdraw" => {
            let Numbered { number, receipt } = json::parse(body)?;
            match method {
                "show" if !receipt => return Ok(show(&gateway.report(number).await?).into()),
                "show" => (ConsentOperation::Show(number), receipt),
                "approve" => (ConsentOperation::Approve(number), receipt),
                _ => (ConsentOperation::Withdraw(number), receipt),
            }
        }
        _ => return Err(unknown_path()),
    };
    let operation = KvOperation::Consent(operation);
    let respond = |(_, outcome)| Ok(json!(ListedRequest::new(&requested(outcome)?.request)));
    if has_receipt {
        return with_receipt(gateway, operation, respond).await;
    }
    respond(gateway.execute(operation).await?).map(Reply::from)
}

fn list(requests: &[ChangeRequest]) -> Reply {
    json!({ "requests": Vec::from_iter(requests.iter().map(ListedRequest::new)) }).into()
}

/// Responds as soon as a request that the caller does not know waits for the gateway's party.
async fn wait(gateway: &Gateway, Wait { known }: Wait) -> Result<Reply, Status> {
    let mut watch = patiently(|| gateway.0.client.watch_change_requests()).await?.skipping(known);
    let waiting =
        tokio::time::timeout(MAX_WAIT, watch.next_listed()).await.unwrap_or(Ok(Vec::new()));
    Ok(list(&waiting.map_err(|error| errors::of(&error))?))
}

fn requested(outcome: KvOutcome) -> Result<Requested, Status> {
    Requested::from_outcome(outcome).map_err(|_| crate::errors::unexpected())
}

async fn patiently<T, F: Future<Output = Result<T, Error>>>(
    request: impl FnMut() -> F,
) -> Result<T, Status> {
    errors::patiently(request).await.map_err(|error| errors::of(&error))
}

fn show(RequestReport { request, edits }: &RequestReport) -> Value {
    let edits = edits.iter().map(|(edit, replaced)| ShownEdit {
        key: Base64(edit.key.clone()),
        value: edit.value.clone().map(Base64),
        is_deleted: edit.value.is_none(),
        replaces: edit.replaces,
        previous: if let Replaced::Value(old) = replaced {
            Some(Base64(old.clone()))
        } else {
            None
        },
    });
    let mut shown = json!(ListedRequest::new(request));
    shown["edits"] = json!(Vec::from_iter(edits));
    shown
}

fn virtual_item(number: u64, text: String) -> KeyValue {
    let key = [KEYS, number.to_string().as_bytes()].concat();
    KeyValue { key: key.into(), value: text.into(), version: 1, ..KeyValue::default() }
}

impl Gateway {
    /// The rest of a virtual key. None for a key of the store.
    pub(super) fn virtual_key<'a>(&self, key: &'a [u8]) -> Option<&'a [u8]> {
        key.strip_prefix(KEYS).filter(|_| self.0.options.has_consent)
    }

    async fn fetch_report(&self, number: u64) -> Result<RequestReport, Error> {
        let store = &self.0.client;
        errors::patiently(|| async {
            RequestReport::fetch(store, store.raw_change_request(number).await?).await
        })
        .await
    }

    async fn report(&self, number: u64) -> Result<RequestReport, Status> {
        self.fetch_report(number).await.map_err(|error| errors::of(&error))
    }

    /// `get /quorate/consent/N` shows a request with its diff. A range below the prefix has one
    /// line for each open one, because a party could make the diffs of all too large to fetch.
    pub(super) async fn read_virtual(
        &self,
        rest: &[u8],
        range: &pb::RangeRequest,
    ) -> Result<pb::RangeResponse, Status> {
        let mut kvs = Vec::new();
        if !range.range_end.is_empty() {
            let all = patiently(|| self.0.client.raw_change_requests()).await?;
            let open = all.iter().filter(|request| request.status == RequestStatus::Open);
            let items =
                open.map(|request| virtual_item(request.number, summarize_request(request)));
            let keys = convert::keys(&range.key, &range.range_end)?;
            kvs.extend(items.filter(|item| keys.contains(&item.key)));
        } else if let Some(number) = parse_number(rest) {
            match self.fetch_report(number).await {
                Ok(report) => kvs.push(virtual_item(number, report.to_string())),
                Err(Error::Refused(KvRefusal::Policy(PolicyError::NoRequest { .. }))) => {}
                Err(error) => return Err(errors::of(&error)),
            }
        }
        if range.keys_only {
            for item in &mut kvs {
                item.value.clear();
            }
        }
        let header = self.header(self.highest_revision());
        let count = convert::signed(kvs.len() as u64);
        Ok(pb::RangeResponse { header, kvs, more: false, count })
    }

    /// A put proposes, approves or withdraws. As its previous value, it returns the request's
    /// status.
    pub(super) async fn put_virtual(
        &self,
        rest: &[u8],
        put: &pb::PutRequest,
    ) -> Result<pb::PutResponse, Status> {
        let propose = |edit| ConsentOperation::Propose(vec![edit].into());
        let operation = match (parse_number(rest), &put.value[..]) {
            (Some(number), b"approve") => Some(ConsentOperation::Approve(number)),
            (Some(number), b"withdraw") => Some(ConsentOperation::Withdraw(number)),
            (None, key) if rest == b"delete" => Some(propose(Edit::delete(key))),
            (_, value) => rest.strip_prefix(b"put/").map(|key| propose(Edit::put(key, value))),
        };
        let operation = operation.filter(|_| put.lease == 0 && !put.ignore_value).ok_or_else(|| {
            Status::invalid_argument(
                "below /quorate/consent/, use 'put/KEY VALUE', 'delete KEY', 'NUMBER approve' or 'NUMBER withdraw', \
                 without a lease",
            )
        })?;
        let (revision, outcome) = self.execute(KvOperation::Consent(operation)).await?;
        let request = requested(outcome)?.request;
        let prev_kv =
            put.prev_kv.then(|| virtual_item(request.number, request.status.name().into()));
        Ok(pb::PutResponse { header: self.header(revision), prev_kv })
    }
}

fn parse_number(text: &[u8]) -> Option<u64> {
    str::from_utf8(text).ok()?.parse().ok()
}
