//! Compares the handshake with its fixture. It is the same in all protocol versions, because it
//! negotiates them.

use super::support::{client, replica};
use crate::frame::FrameWriter;
use crate::hello::{Fingerprints, Hello, HelloResponse};
use crate::tls::PROTOCOL;
use crate::{ConnectionLimits, Principal};
use quorate_core::crypto::ClusterId;
use quorate_core::hex::{hex, unhex};
use quorate_core::types::{Digest, ProcessId};
use quorate_core::wire;
use std::fs;
use std::path::Path;

fn digest(text: &str) -> Digest {
    Digest(unhex(text).expect("hexadecimal").try_into().expect("32 bytes"))
}

/// Its digests are constants, because the way in which they are computed depends on the protocol
/// version.
fn hello(principal: Principal) -> Hello {
    let cluster = digest("9fc297847eacb106933707c7dbabe562778a9cb73795500dbfb6a31bceadcece");
    let fingerprints = Fingerprints {
        name: "test".into(),
        replicas: digest("a57279b7445e367b0c3f5ba9e66cc1b925dbe33b3d910d95722d2f5a7de584f4"),
        clients: digest("5475325ce0fd23be1a1c62b4adfa2fa48dd29ed7035411970a45e788ff73eb5c"),
        parameters: digest("ea553e70a67f7ceca36c21229d7ac0ff3b9d92ce9d686911d8e3fcc6bbb6afca"),
    };
    Hello {
        versions: vec![1, 9].into(),
        cluster: ClusterId(cluster),
        principal,
        process: ProcessId(7),
        fingerprints,
    }
}

/// The bytes that TLS carries for a message.
async fn frame(message: Vec<u8>) -> String {
    let mut bytes = Vec::new();
    FrameWriter::new(&mut bytes, ConnectionLimits::default())
        .write(&[message.into()])
        .await
        .expect("memory");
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
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../tests/fixtures/handshake.txt");
    assert_eq!(
        text,
        fs::read_to_string(path).expect("the fixture"),
        "the handshake has changed, so other releases cannot connect: undo the change; see docs/reference/compatibility.md"
    );
}
