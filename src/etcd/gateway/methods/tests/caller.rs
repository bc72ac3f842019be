//! Makes a call as an application would, with gRPC or with JSON.

use super::requests::Call;
use crate::Gateway;
use crate::methods::receipts;
use crate::server::json::{self, Messages};
use crate::server::outage::REQUIRE_LEADER;
use http::Request;
use http_body_util::{BodyExt, Full};
use prost_reflect::MethodDescriptor;
use serde_json::Value;
use std::collections::HashMap;
use std::sync::LazyLock;
use tonic::body::Body;
use tonic::{Code, Status};

static DEFINITIONS: LazyLock<HashMap<String, MethodDescriptor>> =
    LazyLock::new(|| json::all_methods().map(|method| (json::path_of(&method), method)).collect());

fn is_stream(call: &Call) -> bool {
    DEFINITIONS.get(call.path).is_some_and(MethodDescriptor::is_server_streaming)
}

/// Adds each answer to `answers`, until the call ends.
pub(super) async fn call(
    gateway: &Gateway,
    call: &Call,
    answers: &mut Vec<Value>,
) -> Result<(), Status> {
    let json_path = json::PATHS.iter().find(|(_, path)| call.prefers_json && *path == call.path);
    let mut request = Request::builder().method("POST");
    let text = call.request.to_string();

    let mut body = match (DEFINITIONS.get(call.path), json_path) {
        (Some(method), None) => {
            if call.requires_leader {
                request = request.header(REQUIRE_LEADER, "true");
            }
            let frames = json::frames_of(method, text.as_bytes()).expect("a valid request");
            let request = request.uri(call.path).body(Body::new(Full::new(frames)));
            let response = gateway.dispatch(request.expect("a valid request")).await;
            let mut messages = Messages::of(response, method.output());
            while let Some(message) = messages.next().await? {
                answers.push(message);
            }
            return Ok(());
        }
        (Some(_), Some((path, _))) => {
            if call.requires_leader {
                request = request.header("Grpc-Metadata-Hasleader", "true");
            }
            let request = request.uri(format!("/v3/{path}")).body(Body::new(text));
            json::respond(gateway, request.expect("a valid request")).await
        }
        (None, _) => {
            let request = request.uri(call.path).body(Body::new(text));
            receipts::respond(gateway, request.expect("a valid request")).await
        }
    };

    let is_success = body.status().is_success();
    while let Some(frame) = body.frame().await {
        let line = frame?.into_data().expect("JSON has no trailers");
        let mut answer: Value = serde_json::from_slice(&line).expect("each frame is an object");
        if !is_success {
            return Err(status(&answer["code"], &answer["message"]));
        }
        if let Some(error) = answer.get("error").filter(|_| is_stream(call)) {
            return Err(status(&error["grpc_code"], &error["message"]));
        }
        answers.push(if is_stream(call) { answer["result"].take() } else { answer });
    }
    Ok(())
}

fn status(code: &Value, message: &Value) -> Status {
    let code = Code::from_i32(code.as_i64().expect("a code") as i32);
    Status::new(code, message.as_str().expect("a message"))
}
