//! The methods of gRPC with JSON over HTTP/1.1, for clients such as Patroni.
//!
//! A request becomes one of gRPC, and its answers become JSON. Numbers of 64 bits are strings,
//! bytes are in base64, and zero values are left out. Streams have one object for each line. There
//! are no headers that would allow web pages to use the gateway.

use super::outage::REQUIRE_LEADER;
use crate::Gateway;
use crate::api::DEFINITIONS;
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Full, Limited, StreamBody};
use hyper::body::Frame;
use prost::Message;
use prost_reflect::{
    DescriptorPool, DynamicMessage, MessageDescriptor, MethodDescriptor, SerializeOptions,
};
use quorate_core::wire::Blob;
use serde::de::{DeserializeOwned, Error as _, IgnoredAny};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;
use std::convert::Infallible;
use std::sync::LazyLock;
use tokio::sync::mpsc;
use tonic::body::Body;
use tonic::codegen::tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

/// What the paths begin with. etcd still serves its older prefix, too.
const PREFIXES: [&str; 2] = ["/v3/", "/v3beta/"];

/// The header that stands for the metadata with which a client of gRPC requires a leader.
const REQUIRE_LEADER_HEADER: &str = "grpc-metadata-hasleader";

/// Paths after their prefix, with those of gRPC that they stand for.
pub(crate) const PATHS: [(&str, &str); 27] = [
    ("kv/range", "/etcdserverpb.KV/Range"),
    ("kv/put", "/etcdserverpb.KV/Put"),
    ("kv/deleterange", "/etcdserverpb.KV/DeleteRange"),
    ("kv/txn", "/etcdserverpb.KV/Txn"),
    ("kv/compaction", "/etcdserverpb.KV/Compact"),
    ("watch", "/etcdserverpb.Watch/Watch"),
    ("lease/grant", "/etcdserverpb.Lease/LeaseGrant"),
    ("lease/revoke", "/etcdserverpb.Lease/LeaseRevoke"),
    ("kv/lease/revoke", "/etcdserverpb.Lease/LeaseRevoke"),
    ("lease/keepalive", "/etcdserverpb.Lease/LeaseKeepAlive"),
    ("lease/timetolive", "/etcdserverpb.Lease/LeaseTimeToLive"),
    ("kv/lease/timetolive", "/etcdserverpb.Lease/LeaseTimeToLive"),
    ("lease/leases", "/etcdserverpb.Lease/LeaseLeases"),
    ("kv/lease/leases", "/etcdserverpb.Lease/LeaseLeases"),
    ("cluster/member/list", "/etcdserverpb.Cluster/MemberList"),
    ("maintenance/alarm", "/etcdserverpb.Maintenance/Alarm"),
    ("maintenance/status", "/etcdserverpb.Maintenance/Status"),
    ("maintenance/defragment", "/etcdserverpb.Maintenance/Defragment"),
    ("auth/status", "/etcdserverpb.Auth/AuthStatus"),
    ("auth/authenticate", "/etcdserverpb.Auth/Authenticate"),
    ("lock/lock", "/v3lockpb.Lock/Lock"),
    ("lock/unlock", "/v3lockpb.Lock/Unlock"),
    ("election/campaign", "/v3electionpb.Election/Campaign"),
    ("election/proclaim", "/v3electionpb.Election/Proclaim"),
    ("election/leader", "/v3electionpb.Election/Leader"),
    ("election/observe", "/v3electionpb.Election/Observe"),
    ("election/resign", "/v3electionpb.Election/Resign"),
];

/// Lines of a stream that wait for the client.
const MAX_LINES: usize = 16;

static POOL: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(DEFINITIONS).expect("the build has checked them"));

/// Whether a path belongs to etcd's JSON API.
pub(crate) fn is_etcd_path(path: &str) -> bool {
    PREFIXES.iter().any(|prefix| path.starts_with(prefix))
}

/// The path of gRPC that a path of the JSON API stands for.
pub(crate) fn grpc_path(path: &str) -> Option<&'static str> {
    let path = PREFIXES.iter().find_map(|prefix| path.strip_prefix(prefix))?;
    PATHS.iter().find(|(known, _)| *known == path).map(|(_, grpc_path)| *grpc_path)
}

/// The methods in [`DEFINITIONS`].
pub(crate) fn all_methods() -> impl Iterator<Item = MethodDescriptor> {
    POOL.services().flat_map(|service| Vec::from_iter(service.methods()))
}

/// The path of a method in gRPC.
pub(crate) fn path_of(method: &MethodDescriptor) -> String {
    format!("/{}/{}", method.parent_service().full_name(), method.name())
}

/// Answers a request with JSON.
pub(crate) async fn respond(gateway: &Gateway, request: Request<Body>) -> Response<Body> {
    call(gateway, request).await.unwrap_or_else(|status| {
        response(http_code(status.code()), Body::new(to_text(&ErrorBody::new(&status))))
    })
}

/// Responds with an object or an error, and one more field in either.
pub(crate) fn respond_with(
    result: Result<Value, Status>,
    field: Option<(&str, Value)>,
) -> Response<Body> {
    let (code, mut body) = match result {
        Ok(body) => (StatusCode::OK, body),
        Err(status) => (http_code(status.code()), serde_json::json!(ErrorBody::new(&status))),
    };
    if let Some((name, value)) = field {
        body[name] = value;
    }
    response(code, Body::new(body.to_string()))
}

/// Bytes in JSON, as etcd has them.
pub(crate) struct Base64(pub(crate) Blob);

impl Serialize for Base64 {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&BASE64_STANDARD.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for Base64 {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Base64, D::Error> {
        let bytes = BASE64_STANDARD.decode(String::deserialize(deserializer)?);
        Ok(Base64(
            bytes.map_err(|error| D::Error::custom(format!("expected base64 ({error})")))?.into(),
        ))
    }
}

pub(crate) async fn read_body(gateway: &Gateway, body: Body) -> Result<Bytes, Status> {
    Ok(Limited::new(body, gateway.max_request_bytes())
        .collect()
        .await
        .map_err(|error| Status::invalid_argument(error.to_string()))?
        .to_bytes())
}

pub(crate) fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, Status> {
    serde_json::from_slice(body).map_err(|error| Status::invalid_argument(error.to_string()))
}

fn descriptor(name: &str) -> MessageDescriptor {
    POOL.get_message_by_name(&format!("etcdserverpb.{name}"))
        .expect("the caller names one of etcd's messages")
}

/// Parses etcd's message with this name.
pub(crate) fn message<M: Message + Default>(name: &str, body: &[u8]) -> Result<M, Status> {
    from_json(descriptor(name), body)?
        .transcode_to()
        .map_err(|error| Status::invalid_argument(error.to_string()))
}

/// The JSON of etcd's message with this name.
pub(crate) fn value_of(name: &str, message: &impl Message) -> Result<Value, Status> {
    to_json(&descriptor(name), message.encode_to_vec().into())
}

pub(crate) fn response(status: StatusCode, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let json = HeaderValue::from_static("application/json");
    response.headers_mut().insert(header::CONTENT_TYPE, json);
    response
}

pub(super) fn method(path: &str) -> Option<MethodDescriptor> {
    let (service, name) = grpc_path(path)?.strip_prefix('/')?.split_once('/')?;
    POOL.get_service_by_name(service)?.methods().find(|method| method.name() == name)
}

async fn call(gateway: &Gateway, request: Request<Body>) -> Result<Response<Body>, Status> {
    let method = method(request.uri().path()).ok_or_else(|| Status::not_found("Not Found"))?;
    let (parts, body) = request.into_parts();
    let frames = frames_of(&method, &read_body(gateway, body).await?)?;
    let mut inner = Request::new(Body::new(Full::new(frames)));
    *inner.method_mut() = http::Method::POST;
    *inner.uri_mut() = path_of(&method).parse().map_err(|_| Status::internal("invalid path"))?;
    *inner.extensions_mut() = parts.extensions;
    let grpc = HeaderValue::from_static("application/grpc");
    inner.headers_mut().insert(header::CONTENT_TYPE, grpc);
    if let Some(value) = parts.headers.get(REQUIRE_LEADER_HEADER) {
        inner.headers_mut().insert(REQUIRE_LEADER, value.clone());
    }
    let mut answers = Messages::of(gateway.dispatch(inner).await, method.output());
    let first = answers.next().await?;
    if !method.is_server_streaming() {
        let answer = first.ok_or_else(|| Status::internal("no answer"))?;
        return Ok(response(StatusCode::OK, Body::new(answer.to_string())));
    }
    let (lines, receiver) = mpsc::channel(MAX_LINES);
    tokio::spawn(async move {
        let mut next = Ok(first);
        while let Some(answer) = next.transpose() {
            let is_last = answer.is_err();
            let line = answer.map_or_else(|status| Line::error(&status), Line::Result);
            let frame = Frame::data(Bytes::from(to_text(&line) + "\n"));
            if lines.send(Ok::<_, Infallible>(frame)).await.is_err() || is_last {
                return;
            }
            next = tokio::select! {
                next = answers.next() => next,
                () = lines.closed() => return,
            };
        }
    });
    Ok(response(StatusCode::OK, Body::new(StreamBody::new(ReceiverStream::new(receiver)))))
}

/// Parses a body with exactly one object. A further one would be a request that is not carried out.
fn from_json(kind: MessageDescriptor, body: &[u8]) -> Result<DynamicMessage, Status> {
    let body = if is_blank(body) { b"{}" } else { body };
    // As in etcd, so that clients may send the fields of later versions.
    let options = prost_reflect::DeserializeOptions::new().deny_unknown_fields(false);
    let mut json = serde_json::Deserializer::from_slice(body);
    let message = DynamicMessage::deserialize_with_options(kind, &mut json, &options)
        .map_err(|error| Status::invalid_argument(error.to_string()))?;
    json.end().map_err(|error| {
        Status::invalid_argument(format!("{error}: this method takes one object for each request"))
    })?;
    Ok(message)
}

/// The body of a call of gRPC, with a message for each object. All are parsed before any is carried
/// out.
pub(crate) fn frames_of(method: &MethodDescriptor, body: &[u8]) -> Result<Bytes, Status> {
    let mut frames = BytesMut::new();
    let mut rest = body;
    loop {
        let length =
            if method.is_client_streaming() { first_value_length(rest) } else { rest.len() };
        let (object, after) = rest.split_at(length);
        let message = from_json(method.input(), object)?;
        frames.put_u8(0);
        frames.put_u32(u32::try_from(message.encoded_len()).unwrap_or(u32::MAX));
        frames.put(message.encode_to_vec().as_slice());
        rest = after;
        if is_blank(rest) {
            return Ok(frames.freeze());
        }
    }
}

/// Whether a text has only JSON's whitespace, which does not include ASCII's form feed.
fn is_blank(text: &[u8]) -> bool {
    text.iter().all(|byte| b" \t\r\n".contains(byte))
}

/// The length of the JSON value at the start of a text. If there is none, that of the whole text.
fn first_value_length(text: &[u8]) -> usize {
    let mut values = serde_json::Deserializer::from_slice(text).into_iter::<IgnoredAny>();
    match values.next() {
        Some(Ok(IgnoredAny)) => values.byte_offset(),
        Some(Err(_)) | None => text.len(),
    }
}

/// The messages of an answer of gRPC.
pub(crate) struct Messages {
    kind: MessageDescriptor,
    body: Body,
    received: BytesMut,
    /// The outcome, if it came without a message.
    status: Option<Status>,
}

impl Messages {
    pub(crate) fn of(response: Response<Body>, kind: MessageDescriptor) -> Messages {
        let status = Status::from_header_map(response.headers());
        Messages { kind, body: response.into_body(), received: BytesMut::new(), status }
    }

    /// The next message in JSON; none at the end.
    pub(crate) async fn next(&mut self) -> Result<Option<Value>, Status> {
        loop {
            if let Some(status) = self.status.take() {
                return if status.code() == Code::Ok { Ok(None) } else { Err(status) };
            }
            if let Some(length) = self.received.get(1..5) {
                let length = u32::from_be_bytes(length.try_into().expect("4 bytes")) as usize;
                if self.received.len() >= 5 + length {
                    self.received.advance(5);
                    return to_json(&self.kind, self.received.split_to(length).freeze()).map(Some);
                }
            }
            match self.body.frame().await {
                None => return Ok(None),
                Some(Err(status)) => return Err(status),
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => self.received.put(data),
                    Err(frame) => {
                        self.status = frame.trailers_ref().and_then(Status::from_header_map);
                    }
                },
            }
        }
    }
}

pub(super) fn to_json(kind: &MessageDescriptor, bytes: Bytes) -> Result<Value, Status> {
    let message = DynamicMessage::decode(kind.clone(), bytes)
        .map_err(|error| Status::internal(error.to_string()))?;
    let options = SerializeOptions::new().use_proto_field_name(true);
    message
        .serialize_with_options(serde_json::value::Serializer, &options)
        .map_err(|error| Status::internal(error.to_string()))
}

pub(crate) fn to_text(body: &impl Serialize) -> String {
    serde_json::to_string(body).expect("all keys are strings")
}

#[derive(Serialize)]
struct ErrorBody<'a> {
    error: &'a str,
    message: &'a str,
    code: i32,
}

impl ErrorBody<'_> {
    fn new(status: &Status) -> ErrorBody<'_> {
        ErrorBody { error: status.message(), message: status.message(), code: status.code().into() }
    }
}

/// One line of a stream.
#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
enum Line {
    Result(Value),
    Error { grpc_code: i32, http_code: u16, message: String, http_status: Option<&'static str> },
}

impl Line {
    fn error(status: &Status) -> Line {
        let http = http_code(status.code());
        Line::Error {
            grpc_code: status.code().into(),
            http_code: http.as_u16(),
            message: status.message().to_owned(),
            http_status: http.canonical_reason(),
        }
    }
}

/// The code of HTTP for one of gRPC.
fn http_code(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::Cancelled | Code::Unknown | Code::Internal | Code::DataLoss => {
            StatusCode::INTERNAL_SERVER_ERROR
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_whitespace_of_json_may_surround_objects() {
        let watch = method("/v3/watch").expect("a method");
        assert_eq!(frames_of(&watch, b" {}\t{}\r\n").expect("two empty messages"), [0; 10][..]);
        for body in ["\x0c", "{}\x0c", "{}\x0c{}"] {
            assert!(frames_of(&watch, body.as_bytes()).is_err(), "{body:?}");
        }
    }
}
