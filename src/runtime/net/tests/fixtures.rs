//! Compares the handshake with its fixture. It is the same in all protocol versions, because it negotiates them.

use super::support::{TestCluster, client, replica};
use crate::frame::FrameWriter;
use crate::hello::{Hello, HelloResponse};
use crate::tls::PROTOCOL;
use crate::{Limits, Principal};
use quorate_core::hex::hex;
use quorate_core::types::ProcessId;
use quorate_core::wire;
use std::fs;
use std::path::Path;

fn hello(principal: Principal) -> Hello {
    let hello = Hello::of(&TestCluster::default().directory(), principal, ProcessId(7));
    Hello { versions: vec![1, 9].into(), ..hello }
}

/// The bytes that TLS carries for a message.
async fn frame(message: Vec<u8>) -> String {
    let mut bytes = Vec::new();
    FrameWriter::new(&mut bytes, Limits::default()).write(&[message.into()]).await.expect("memory");
    hex(&bytes)
}

/// S17
#[tokio::test]
async fn handshake_matches_its_fixture() {
    let refused = HelloResponse::Refused(hello(replica(2)), "a reason".into());
    let text = format!(
        "alpn {}\nhello {}\nwelcome {}\nrefused {}\n",
        hex(PROTOCOL),
        frame(wire::encode(&hello(client(1)))).await,
        frame(wire::encode(&HelloResponse::Welcome(hello(replica(2))))).await,
        frame(wire::encode(&refused)).await,
    );
    let path =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../tests/fixtures/v1/handshake.txt");
    if std::env::var_os("QUORATE_CREATE_FIXTURES").is_some() && !path.exists() {
        fs::write(&path, &text).expect("a new file");
    }
    assert_eq!(
        text,
        fs::read_to_string(path).expect("the fixture"),
        "the handshake has changed, so other releases cannot connect: undo the change; see docs/compatibility.md"
    );
}
