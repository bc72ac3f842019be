//! Requests to the gateway's JSON API. If the gateway accepts a body, each JSON value in it must
//! become one message of gRPC, which is of a similar size and survives the way back to JSON.
//!
//! The first line is the path, and the rest is the body.

#![no_main]

use bytes::{Buf, Bytes};
use libfuzzer_sys::fuzz_target;
use prost::Message;
use quorate_gateway::api::etcdserverpb::AuthenticateRequest;
use quorate_gateway::fuzzing::{request_from_json, request_to_json};
use serde::de::IgnoredAny;
use serde_json::{Deserializer, Value};

/// Each message of gRPC begins with a flag for compression, and its length.
const HEAD_BYTES: usize = 5;

/// In a list, the three bytes `-1,` become ten.
const MAX_GROWTH: usize = 4;

fn split_messages(mut frames: Bytes) -> Vec<Bytes> {
    let mut messages = Vec::new();
    while !frames.is_empty() {
        assert_eq!(frames.get_u8(), 0);
        let length = frames.get_u32() as usize;
        messages.push(frames.split_to(length));
    }
    messages
}

fn count_values(body: &[u8]) -> usize {
    let values = Deserializer::from_slice(body).into_iter::<IgnoredAny>();
    values.collect::<Result<Vec<_>, _>>().expect("the gateway accepts only JSON").len()
}

/// A login needs no token, so we also compare its fields with those that a plain parser finds.
fn check_login(body: &[u8], message: &[u8]) {
    let login = AuthenticateRequest::decode(message).expect("the method can read its request");
    let Ok(object) = serde_json::from_slice::<Value>(body) else { return };
    for (field, found) in [("name", login.name), ("password", login.password)] {
        if let Some(expected) = object[field].as_str() {
            assert_eq!(found, expected);
        }
    }
}

fuzz_target!(|data: &[u8]| {
    let Some(end) = data.iter().position(|byte| *byte == b'\n') else { return };
    let Ok(path) = str::from_utf8(&data[..end]) else { return };
    let body = &data[end + 1..];
    let Some(frames) = request_from_json(path, body) else { return };
    assert!(frames.len() <= HEAD_BYTES + MAX_GROWTH * body.len());

    let messages = split_messages(frames);
    // An empty body stands for an empty object.
    assert_eq!(messages.len(), count_values(body).max(1));
    let takes_stream = path.ends_with("/watch") || path.ends_with("/keepalive");
    assert!(takes_stream || messages.len() == 1);
    if path.ends_with("/authenticate") {
        check_login(body, &messages[0]);
    }
    for message in messages {
        let text = request_to_json(path, message.clone()).expect("a valid message").to_string();
        let again = request_from_json(path, text.as_bytes()).expect(&text);
        assert_eq!(split_messages(again), [message], "{text}");
    }
});
