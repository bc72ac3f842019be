//! Calls, uploads and policies of programs have no effect (PO-7).

use super::policies::{ACME, Parties};
use super::*;
use quorate_core::types::Digest;
use quorate_state::{Policy, PolicyRefusal};

/// Clients of release 0.7 decode these bytes, and its replicas put them into their states.
#[test]
fn calls_and_uploads_are_refused_with_the_bytes_of_release_0_7() {
    let call = KvOperation::Call { prefix: "p".into(), input: "input".into(), code: None };
    let no_program = b"\x01\0\0\0\x14\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0p".as_slice();
    let upload = KvOperation::Upload("module".into());
    let may_not_upload = b"\x01\0\0\0\x14\0\0\0\x04\0\0\0".as_slice();

    let mut store = Parties::new();
    for (operation, bytes) in [(call, no_program), (upload, may_not_upload)] {
        let refusal = store.run(ACME, &operation).expect_err("there are no programs");
        assert_eq!(KvResult::Refused(refusal).to_bytes(), bytes);
    }
    assert!(!KeyValue.has_modules(&RawSnapshot::new(store.state.tree())));
}

#[test]
fn no_prefix_gets_a_program_even_if_it_is_paused() {
    let mut store = Parties::new();
    for code in [Some(Digest::of(b"module")), None] {
        assert_eq!(store.protect("p/", Policy::Program { code }), Err(PolicyRefusal::NoModule));
    }
    assert_eq!(store.state.policies(), []);
}
