//! Compressed headers, in which the gateway replaces an invalid `:authority`. `h2` decodes them
//! before and after that repair, and must find no other difference, even in later requests that
//! refer to the table of earlier headers.
//!
//! Each frame in the input has a byte of flags and a payload, and ends at the byte [`SEPARATOR`].

#![no_main]

#[path = "../connection.rs"]
mod connection;

use bytes::Bytes;
use connection::{HEADERS, PREFACE, Socket, WHOLE, receive};
use futures_util::{FutureExt, StreamExt};
use h2::Codec;
use h2::frame::{Frame, Headers};
use http::uri::Authority;
use libfuzzer_sys::fuzz_target;

const SEPARATOR: u8 = b'|';

const CONTINUATION: u8 = 9;
const END_HEADERS: u8 = 0x04;

fn connection_of(data: &[u8]) -> Vec<u8> {
    let mut bytes = PREFACE.to_vec();
    let mut kind = HEADERS;
    let frames = data.split(|byte| *byte == SEPARATOR);
    for (flags, payload) in frames.map_while(<[u8]>::split_first) {
        bytes.extend_from_slice(&(payload.len() as u32).to_be_bytes()[1..]);
        bytes.extend_from_slice(&[kind, *flags, 0, 0, 0, 1]);
        bytes.extend_from_slice(payload);
        kind = if flags & END_HEADERS == 0 { CONTINUATION } else { HEADERS };
    }
    bytes
}

/// The requests that `h2` decodes before its first error.
fn decode(connection: &[u8]) -> Vec<Headers> {
    let socket = Socket { unread: &connection[PREFACE.len()..], piece_bytes: WHOLE };
    // A repair may push a frame over the usual limit, but its request was lost without it, too.
    let mut codec = Codec::<_, Bytes>::with_max_recv_frame_size(socket, WHOLE);
    let mut requests = Vec::new();
    while let Some(Ok(Frame::Headers(headers))) = codec.next().now_or_never().flatten() {
        requests.push(headers);
    }
    requests
}

fn take_authority(request: &mut Headers) -> Option<String> {
    request.pseudo_mut().authority.take().as_deref().map(str::to_owned)
}

fn repair(authority: &str) -> String {
    match Authority::try_from(authority) {
        Ok(_) => authority.to_owned(),
        Err(_) => "-".repeat(authority.len()),
    }
}

fuzz_target!(|data: &[u8]| {
    let sent = connection_of(data);
    let received = receive(&mut Socket { unread: &sent, piece_bytes: WHOLE }, true, WHOLE);
    let mut received = decode(&received).into_iter();
    for (number, mut before) in decode(&sent).into_iter().enumerate() {
        let mut after = received.next().expect("the repair keeps a request readable");
        let original = take_authority(&mut before);
        let authority = take_authority(&mut after);
        assert_eq!(after, before);

        // The repair is certain only for a first request that fits into one frame.
        let is_certain = number == 0 && data[0] & END_HEADERS != 0;
        if is_certain || authority != original {
            assert_eq!(authority, original.as_deref().map(repair));
        }
    }
    // `h2` cannot decode an authority that is not UTF-8, so a repair can make a request readable.
    // That request may still lack an authority, because `h2` sometimes drops a misplaced one.
    if let Some(authority) = received.next().as_mut().and_then(take_authority) {
        assert!(authority.bytes().all(|byte| byte == b'-'), "{authority}");
    }
});
