//! Queries of clients about a node itself: its status, its evidence against replicas, and its
//! trace.
//!
//! The response is the claim of one node. Clients verify the signed parts of it. They also remove
//! control characters from its texts, because a byzantine replica may have written them.
//!
//! A connection whose first frame is a query carries nothing but queries. It does not replace the
//! process's connection for requests.

use crate::hello;
use crate::node_status::EvidenceRecord;
use crate::trace::MAX_REPORT_BYTES;
use bytes::Bytes;
use quorate_message::ActiveEpoch;
use quorate_message::response::max_epoch_proof_bytes;
use serde::Serialize;
use serde_json::Value;

/// The first bytes of each query and response. No protocol message begins with them: its first four
/// bytes are the number of its kind.
pub(crate) const PREFIX: &[u8; 16] = b"quorate inquiry1";

/// Maximum bytes of evidence records in one response.
const MAX_RECORDS_BYTES: usize = 16 << 20;

/// Maximum bytes of a status, besides the proofs of the epochs that the client knows. That leaves
/// room for a thousand further epochs of a small cluster.
const MAX_STATUS_BYTES: usize = 4 << 20;

/// Maximum values in a response. Each one takes far more memory than its text, which may be a
/// single digit.
const MAX_VALUES: usize = 20_000;

/// A query of a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ClientQuery {
    /// Asks for the node's status.
    Status,
    /// Asks for the node's evidence, as a list of [`EvidenceRecord`].
    Evidence,
    /// Asks for a [`TraceReport`](crate::trace::TraceReport). The first one on a connection is
    /// empty.
    Trace,
}

impl ClientQuery {
    /// Encodes the query.
    pub fn frame(self) -> Bytes {
        let word: &[u8] = match self {
            ClientQuery::Status => b"status",
            ClientQuery::Evidence => b"evidence",
            ClientQuery::Trace => b"trace",
        };
        [PREFIX, word].concat().into()
    }

    /// Maximum bytes of a correct replica's response to a client that knows this epoch.
    pub fn max_response_bytes(self, epoch: &ActiveEpoch) -> usize {
        match self {
            ClientQuery::Status => {
                let epochs = usize::try_from(epoch.number().0).unwrap_or(usize::MAX);
                let hex_digits = 2 * max_epoch_proof_bytes(epoch.committee());
                epochs.saturating_mul(hex_digits).saturating_add(MAX_STATUS_BYTES)
            }
            ClientQuery::Evidence => MAX_RECORDS_BYTES + MAX_STATUS_BYTES,
            ClientQuery::Trace => PREFIX.len() + MAX_REPORT_BYTES,
        }
    }

    /// Decodes a query; none if the frame is something else.
    pub fn decode(frame: &[u8]) -> Option<ClientQuery> {
        match frame.strip_prefix(PREFIX)? {
            b"status" => Some(ClientQuery::Status),
            b"evidence" => Some(ClientQuery::Evidence),
            b"trace" => Some(ClientQuery::Trace),
            _ => None,
        }
    }
}

/// Encodes a response.
pub fn encode_response<T: Serialize>(response: &T) -> Bytes {
    let mut frame = PREFIX.to_vec();
    serde_json::to_writer(&mut frame, response).expect("plain data can be written as JSON");
    frame.into()
}

/// The evidence that fits into one response.
pub fn records_that_fit(records: &[EvidenceRecord]) -> Vec<&EvidenceRecord> {
    let mut bytes = 0;
    let fits = |evidence: &&EvidenceRecord| {
        let fits = bytes + evidence.record.len() <= MAX_RECORDS_BYTES;
        bytes += if fits { evidence.record.len() } else { 0 };
        fits
    };
    records.iter().filter(fits).collect()
}

/// Decodes a response. Its texts are safe to print on a terminal.
pub fn decode_response<T: serde::de::DeserializeOwned>(frame: &[u8]) -> Result<T, BadResponse> {
    let text = frame.strip_prefix(PREFIX).ok_or(BadResponse::NotAResponse)?;
    // Each value but the first follows one of these characters. Those within texts count, too, but
    // texts are short.
    if text.iter().filter(|byte| b",[{".contains(byte)).count() > MAX_VALUES {
        return Err(BadResponse::Invalid("too many values".to_owned()));
    }
    // The error may quote any part of the response.
    let invalid = |error: serde_json::Error| {
        BadResponse::Invalid(hello::sanitize(error.to_string().as_bytes()))
    };
    let mut value = serde_json::from_slice(text).map_err(invalid)?;
    sanitize(&mut value);
    serde_json::from_value(value).map_err(invalid)
}

/// Fields with certificates and evidence in hexadecimal digits. They are verified and never
/// printed, and may be longer than texts.
const HEX_FIELDS: [&str; 3] = ["links", "stable_certificate", "record"];

/// Shortens all texts and removes their control characters.
fn sanitize(value: &mut Value) {
    match value {
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
        Value::String(text) => *text = hello::sanitize(text.as_bytes()),
        Value::Array(values) => values.iter_mut().for_each(sanitize),
        Value::Object(fields) => {
            // Names are printed, too, for example those of a service's figures.
            for (name, mut value) in std::mem::take(fields) {
                if !is_hex_field(&name, &value) {
                    sanitize(&mut value);
                }
                fields.insert(hello::sanitize(name.as_bytes()), value);
            }
        }
    }
}

fn is_hex_field(name: &str, value: &Value) -> bool {
    let is_hex = |text: &str| text.bytes().all(|byte| byte.is_ascii_hexdigit());
    HEX_FIELDS.contains(&name) && value.as_str().is_some_and(is_hex)
}

/// Why a response cannot be decoded.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BadResponse {
    /// The frame is not a response to a query.
    #[error("it does not answer the query: it runs another version, or is byzantine")]
    NotAResponse,
    /// This version cannot read the response.
    #[error("its response is invalid ({0}): it runs another version, or is byzantine")]
    Invalid(String),
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn received(value: &Value) -> Value {
        decode_response(&encode_response(value)).expect("a response")
    }

    #[test]
    fn removes_control_characters_from_all_texts() {
        let text = "\u{1b}[2J\u{1b}[Hall is well\r\u{202e}\u{9b}31m";
        let response = received(&json!({
            "run_state": text,
            "last_view_change": { "why": text },
            "peers": [{ "reason": text }],
            "record": text,
        }));
        let texts = [
            &response["run_state"],
            &response["last_view_change"]["why"],
            &response["peers"][0]["reason"],
            &response["record"],
        ];
        for text in texts {
            assert_eq!(text, " [2J [Hall is well   31m");
        }
    }

    #[test]
    fn names_and_errors_are_safe_to_print_too() {
        let name = "\u{1b}[2Jall is well".repeat(10_000);
        let frame = encode_response(&json!({ name: null }));
        let error = decode_response::<crate::node_status::Role>(&frame).expect_err("no such role");
        let response: Value = decode_response(&frame).expect("a response");
        let names = response.as_object().expect("an object").keys().cloned();
        for text in names.chain([error.to_string()]) {
            assert!(text.len() < 2 << 10 && !text.contains('\u{1b}'), "{text:.100}");
        }
    }

    /// Fault D1: each zero would take 32 bytes.
    #[test]
    fn refuses_a_response_of_very_many_values() {
        let frame = encode_response(&vec![0; MAX_VALUES + 1]);
        assert!(matches!(decode_response::<Value>(&frame), Err(BadResponse::Invalid(_))));
    }

    #[test]
    fn shortens_long_texts_but_not_evidence() {
        let long = "0".repeat(1 << 20);
        let response = received(&json!([{ "kind": long, "record": long }]));
        let kind = response[0]["kind"].as_str();
        assert!(kind.is_some_and(|kind| kind.len() <= 1 << 10), "{response}");
        assert_eq!(response[0]["record"], long);
    }
}
