//! Writes the initial corpus: messages, configuration files, and inputs for the live replicas and
//! the gateway. The messages are from a short run of a cluster.
//!
//!     cargo run --manifest-path tests/search/fuzz/Cargo.toml --example seeds

#[path = "../live.rs"]
#[expect(dead_code, reason = "only the fuzzer runs the checks")]
mod live;

use quorate_config::{InitOptions, init};
use quorate_core::types::{Nonce, RequestNumber};
use quorate_core::wire;
use quorate_kv::KvOperation;
use quorate_message::ClientMessage;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// Maximum examples of each kind of message.
const MAX_EXAMPLES: usize = 2;

fn store(target: &str, name: &str, bytes: &[u8]) {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus").join(target);
    fs::create_dir_all(&directory).expect("a writable disk");
    fs::write(directory.join(name), bytes).expect("a writable disk");
}

/// An input of the target `decode`: the number of the decoder, and an encoded value.
fn decoder_input(kind: u8, bytes: &[u8]) -> Vec<u8> {
    [&[kind], bytes].concat()
}

/// Stores examples of each kind of these messages, and returns them. The first byte of a message
/// is its kind.
fn store_kinds(decoder: u8, name: &str, messages: impl Iterator<Item = Vec<u8>>) -> Vec<Vec<u8>> {
    let mut found: BTreeMap<u8, Vec<Vec<u8>>> = BTreeMap::new();
    for bytes in messages {
        let examples = found.entry(bytes[0]).or_default();
        if examples.len() < MAX_EXAMPLES && !examples.contains(&bytes) {
            examples.push(bytes);
        }
    }
    for (kind, examples) in &found {
        for (number, bytes) in examples.iter().enumerate() {
            store("decode", &format!("{name}-{kind}-{number}"), &decoder_input(decoder, bytes));
        }
    }
    found.into_values().flatten().collect()
}

/// The frame among the fixtures, which is in hexadecimal there.
fn packed_new_view() -> Vec<u8> {
    let digits =
        include_str!("../../../fixtures/v4/wire/frame-packed-new-view.hex").replace('\n', "");
    let byte_at = |place| u8::from_str_radix(&digits[place..place + 2], 16).expect("two digits");
    (0..digits.len()).step_by(2).map(byte_at).collect()
}

/// Commands for a run with requests, checkpoints, a slow primary and lost messages.
const RUN: &[u8] = &[
    3, 1, 1, 3, 2, 1, 2, 30, 1, 3, 3, 1, 3, 4, 1, 3, 5, 1, 2, 30, 1, 3, 6, 7, 7, 7, 7, 7, 7, 7, 7,
    1, 2, 100, 1, 2, 100, 1, 2, 250, 1, 2, 250, 1, 3, 7, 1, 3, 8, 1, 3, 9, 1, 2, 30, 1,
];

/// The first request of RFC 7541, appendix C.4, whose authority is valid.
const VALID_HEADERS: &[u8] =
    b"\x82\x86\x84\x41\x8c\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff";

/// A request whose authority is a list of endpoints.
const INVALID_HEADERS: &[u8] = b"\x83\x86\x44\x02/a\x41\x07a:1,b:2";

fn store_http2() {
    let frame = |kind, payload: &[u8]| {
        [&[0, 0, payload.len() as u8, kind, 4, 0, 0, 0, 1], payload].concat()
    };
    let start = [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &frame(4, b"")].concat();
    let call = |headers| [frame(1, headers), frame(0, b"body"), frame(3, &[0, 0, 0, 1])].concat();
    for (name, sizes, frames) in [
        ("valid", [6, 40], call(VALID_HEADERS)),
        ("invalid", [30, 4], call(INVALID_HEADERS).repeat(2)),
        ("many", [30, 200], frame(1, b"").repeat(50)),
        ("large", [255, 255], b"\0\x40\0\x01\x04\0\0\0\x01\x41\x7f\x01".to_vec()),
    ] {
        store("http2", name, &[&sizes[..], &start, &frames].concat());
    }
    store("http2", "http1", b"\x00\x10POST /v3/kv/range HTTP/1.1\r\n\r\n");

    store("hpack", "valid", &[b"\x04", VALID_HEADERS].concat());
    store("hpack", "table", &[b"\x04", INVALID_HEADERS, b"|\x04\x83\x86\xbf\xbe"].concat());
    store("hpack", "padded", &[b"\x2c\x02\0\0\0\0\0", INVALID_HEADERS, b"\0\0"].concat());
    store("hpack", "continued", b"\x00\x3f\x20\x40\x0a:authority\x82\x60\x7f|\x04\x82");
    store("hpack", "long", &[&b"\x04\x11\x7f\x00"[..], &[b'/'; 127]].concat());
}

fn store_json() {
    let transaction = r#"{"compare":[{"key":"YQ==","target":"MOD","mod_revision":"2"}],
"success":[{"request_put":{"key":"YQ==","value":"_-8","lease":7}}],
"failure":[{"requestTxn":{"success":[{"request_delete_range":{"prev_kv":true}}]}}]}"#;
    for (path, body) in [
        ("auth/authenticate", r#"{"name":"root","password":"\u00e4\n","later":[null,1.5e3]}"#),
        ("cluster/member/list", r#"{"linearizable":true}"#),
        ("kv/range", r#"{"key":"YQ==","range_end":"AA==","limit":"5","sort_order":2}"#),
        ("kv/txn", transaction),
        ("watch", r#"{"create_request":{"filters":["NOPUT",1]}} {"progress_request":{}}"#),
        ("lease/keepalive", r#"{"ID":7}{"ID":"-8"} "#),
        ("election/proclaim", r#"{"leader":{"name":"YQ==","rev":3},"value":""}"#),
    ] {
        store("json", &path.replace('/', "-"), format!("/v3/{path}\n{body}").as_bytes());
    }
}

fn main() {
    store_http2();
    store_json();

    let mut live = live::Live::new();
    live.run(&[RUN, RUN, RUN].concat());
    let sent = live.world.history.iter().map(|flight| wire::encode(&flight.message));
    let peer_messages = store_kinds(0, "peer", sent);
    store_kinds(2, "answer", live.world.to_clients.iter().map(|(.., answer)| wire::encode(answer)));

    let get = KvOperation::get(b"key");
    let put = KvOperation::put(b"key", b"value");
    let queries = [
        ClientMessage::Read(RequestNumber(1), get.to_bytes().into()),
        ClientMessage::Session(Nonce(3)),
    ];
    let submitted = live.submitted.iter().map(wire::encode);
    let client_messages = queries.iter().map(wire::encode).chain(submitted);
    let client_messages = store_kinds(1, "ask", client_messages);
    let list = KvOperation::list_prefix(b"k", 10);
    for (number, operation) in [get, put, list].iter().enumerate() {
        store("decode", &format!("operation-{number}"), &decoder_input(6, &operation.to_bytes()));
    }
    store("decode", "packed-new-view", &decoder_input(9, &packed_new_view()));
    store("decode", "receipt", &decoder_input(8, b"quorate receipt 3\n"));
    let evidence = br#"quorate inquiry1[{"replica":3,"kind":"prepare","record":""}]"#;
    store("decode", "evidence", &decoder_input(12, evidence));

    // Runs of live replicas: without a fault; with all messages repeated by the byzantine replica
    // and the faulty client; and with changed messages.
    store("live", "honest", RUN);
    let mut repeated = RUN.to_vec();
    for bytes in peer_messages.iter().filter(|bytes| bytes.len() < 2_000) {
        repeated.extend_from_slice(&[4, 0]);
        repeated.extend_from_slice(&u16::try_from(bytes.len()).expect("short").to_le_bytes());
        repeated.extend_from_slice(bytes);
    }
    for bytes in &client_messages {
        repeated.extend_from_slice(&[6, 1]);
        repeated.extend_from_slice(&u16::try_from(bytes.len()).expect("short").to_le_bytes());
        repeated.extend_from_slice(bytes);
    }
    store("live", "liar", &[&repeated, RUN].concat());
    let changed: Vec<u8> = (0..60u8)
        .flat_map(|which| [5, which % 3, which, 1, which, 0, which, 3, which, 1])
        .collect();
    store("live", "twisted", &[RUN, &changed, RUN].concat());

    let root = tempfile::tempdir().expect("a directory");
    let directory = root.path().join("cluster");
    let layout =
        init(&InitOptions { directory, ..InitOptions::default() }).expect("a new directory");
    let file = |path: &PathBuf| fs::read(path).expect("the file exists");
    // Only settings, without comments.
    let settings = |bytes: Vec<u8>| -> Vec<u8> {
        let text = String::from_utf8(bytes).expect("a text");
        let lines = text
            .lines()
            .map(|line| line.trim_start_matches("# "))
            .filter(|line| line.contains(" = ") || line.starts_with('['));
        lines.flat_map(|line| format!("{line}\n").into_bytes()).collect()
    };
    store("config", "cluster", &decoder_input(0, &settings(file(&layout.cluster))));
    store("config", "replica", &decoder_input(1, &settings(file(&layout.replicas[0]))));
    store("config", "client", &decoder_input(2, &settings(file(&layout.clients[0]))));

    store("frames", "some", b"\x01\x03\x03\0\0\0one\0\0\0\0\x05\0\0\0after");
    store("frames", "large", b"\x07\x20\xff\xff\xff\xff");
    store("log", "flipped", &[0, 0, 20, 2, 1]);
    store("log", "cut", &[1, 3, 0, 3]);
    store("log", "zeros", &[2, 1, 0, 3, 0, 8]);
    store("log", "moved", &[1, 2, 0, 2, 64, 2, 255]);
    store("log", "missing", &[0, 5]);
    store("ledger", "removed", &[0, 8, 0, 0, 0]);
    store("ledger", "swapped", &[2, 1, 2, 0, 0]);
    store("ledger", "flipped", &[3, 12, 64, 0, 1]);
    let end = [0, 0, 0, 0, 255, 255, 255, 255];
    store("ledger", "file", &[&b"quorate ledger\x03\x02"[..], &[0; 32], &end, &[0; 32]].concat());
}
