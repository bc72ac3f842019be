//! All decoders of data from outside (D2, D3): they must not panic, and a value must have one
//! encoding only.
//!
//! The first byte chooses the decoder.

#![no_main]

use libfuzzer_sys::fuzz_target;
use quorate_core::types::Epoch;
use quorate_core::wire::{self, Wire};
use quorate_kv::{KvOperation, KvResult};
use quorate_message::{ClientMessage, Evidence, Genesis, PeerMessage, DropReason, ToClient};
use quorate_net::client_query;
use quorate_net::hello;
use quorate_net::node_status::{EvidenceRecord, NodeStatus};
use quorate_replica::Record;
use quorate_receipt::Receipt;
use std::sync::LazyLock;
use world::Cluster;

/// Decodes a value, and requires that it encodes to the same bytes.
fn canonical<T: Wire>(bytes: &[u8]) -> Option<T> {
    let value = wire::decode::<T>(bytes, wire::MAX_BYTES).ok()?;
    assert_eq!(wire::encode(&value), bytes, "two encodings of one value");
    assert_eq!(wire::size(&value), bytes.len());
    Some(value)
}

/// A packed new-view has several encodings. But it must stay within what its sender has paid for,
/// and survive being passed on (TR-6).
fn unpack(frame: &[u8]) {
    static CLUSTER: LazyLock<Cluster> = LazyLock::new(|| Cluster::of(4));
    let verdict = CLUSTER.verifier.decode_peer(frame);
    if matches!(verdict, Err(DropReason::Malformed | DropReason::TooLarge)) {
        return;
    }
    let Ok((Epoch::FIRST, message)) = PeerMessage::from_trusted_frame(frame) else { return };
    let PeerMessage::NewView(new_view) = &message else { return };
    assert!(wire::size(new_view) <= PeerMessage::max_unpacked_bytes(frame, &CLUSTER.epoch));

    let passed_on = message.to_packed_frame(&CLUSTER.epoch);
    assert_eq!(CLUSTER.verifier.decode_peer(&passed_on).is_ok(), verdict.is_ok());
    assert_eq!(PeerMessage::from_trusted_frame(&passed_on), Ok((Epoch::FIRST, message)));
}

fuzz_target!(|data: &[u8]| {
    let Some((kind, bytes)) = data.split_first() else { return };
    match kind % 13 {
        0 => drop(canonical::<PeerMessage>(bytes)),
        1 => drop(canonical::<ClientMessage>(bytes)),
        2 => drop(canonical::<ToClient>(bytes)),
        3 => drop(canonical::<Record>(bytes)),
        4 => drop(canonical::<Evidence>(bytes)),
        5 => {
            if let Some(genesis) = canonical::<Genesis>(bytes) {
                let _ = genesis.checked();
            }
        }
        6 => {
            if let Ok(operation) = KvOperation::from_bytes(bytes) {
                assert_eq!(operation.to_bytes(), bytes);
                let _ = operation.check();
            }
        }
        7 => {
            if let Ok(result) = KvResult::from_bytes(bytes) {
                assert_eq!(result.to_bytes(), bytes);
            }
        }
        8 => {
            if let Ok(receipt) = Receipt::from_bytes(bytes) {
                assert_eq!(receipt.to_bytes(), bytes);
            }
        }
        9 => unpack(bytes),
        10 => {
            let written = hello::reencode_messages(bytes);
            assert!(
                written.iter().flatten().all(|encoding| encoding == bytes),
                "two encodings of one value"
            );
        }
        _ => {
            let _ = client_query::decode_response::<NodeStatus>(bytes);
            let _ = client_query::decode_response::<Vec<EvidenceRecord>>(bytes);
            let _ = quorate_net::trace::TraceReport::from_frame(bytes);
        }
    }
});
