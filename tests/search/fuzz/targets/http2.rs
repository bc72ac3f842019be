//! The bytes of a connection to the gateway, which looks at their HTTP/2 frames before `h2` does.
//! However the bytes are split, the gateway must find the same frames as a simple parser.
//!
//! The first two bytes are the sizes of the socket's pieces and of the server's buffer.

#![no_main]

#[path = "../connection.rs"]
mod connection;

use connection::{HEADERS, PREFACE, Socket, WHOLE, receive};
use futures_util::FutureExt;
use libfuzzer_sys::fuzz_target;
use quorate_gateway::fuzzing::inspected;
use std::io::IoSlice;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const HEAD_BYTES: usize = 9;
const MAX_PAYLOAD_BYTES: usize = 16 << 10;
const RST_STREAM: u8 = 3;

/// The error codes that blame the client (RFC 9113, section 7).
const MISTAKES: [u32; 4] = [1, 3, 6, 7];

/// The limits for a caller without a token, which one last read may exceed.
const STRANGER_BYTES: usize = 16 << 10;
const STRANGER_STREAMS: usize = 32;
const STRANGER_READ_BYTES: usize = 128;

#[derive(PartialEq, Debug)]
struct Frame<'a> {
    length: usize,
    kind: u8,
    flags_and_stream: &'a [u8],
    /// The payload of the last frame may be shorter than its length.
    payload: &'a [u8],
}

fn parse_frames(mut bytes: &[u8]) -> Vec<Frame<'_>> {
    let mut frames = Vec::new();
    while let Some((head, rest)) = bytes.split_first_chunk::<HEAD_BYTES>() {
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
        let (payload, rest) = rest.split_at(length.min(rest.len()));
        frames.push(Frame { length, kind: head[3], flags_and_stream: &head[4..], payload });
        bytes = rest;
    }
    frames
}

/// The gateway may change only frames of headers, and may hold back only an incomplete one.
fn check_frames(sent: &[u8], received: &[u8]) {
    let Some(sent) = sent.strip_prefix(PREFACE) else {
        assert!(received == sent || PREFACE.starts_with(sent), "HTTP/1 has changed");
        return;
    };
    let received = received.strip_prefix(PREFACE).expect("the preface");
    let mut received = parse_frames(received).into_iter();
    for frame in parse_frames(sent) {
        let may_change = frame.kind == HEADERS && frame.length <= MAX_PAYLOAD_BYTES;
        match received.next() {
            None => assert!(may_change && frame.payload.len() < frame.length, "{frame:?} is lost"),
            Some(same) if same == frame => {}
            Some(changed) => {
                assert!(may_change, "{frame:?} has changed");
                assert_eq!(changed.kind, HEADERS);
                assert_eq!(changed.flags_and_stream, frame.flags_and_stream);
                assert_eq!(changed.payload.len(), changed.length);
                // The shortest Huffman code has five bits.
                assert!(changed.length <= frame.length * 8 / 5);
            }
        }
    }
    assert_eq!(received.next(), None);
}

fn reaches_limit(bytes: &[u8]) -> bool {
    let frames = parse_frames(bytes.get(PREFACE.len()..).unwrap_or_default());
    let streams = frames.iter().filter(|frame| frame.kind == HEADERS).count();
    bytes.len() >= STRANGER_BYTES || streams > STRANGER_STREAMS
}

/// The gateway must read from a stranger up to the limits, and no further.
fn check_stranger(sent: &[u8], expected: &[u8], piece_bytes: usize, buffer_bytes: usize) {
    let mut socket = Socket { unread: sent, piece_bytes };
    let received = receive(&mut socket, false, buffer_bytes);
    assert!(expected.starts_with(&received));

    let read = sent.len() - socket.unread.len();
    assert!(received == expected || reaches_limit(&sent[..read]), "reading has paused early");
    let last_read = STRANGER_READ_BYTES.min(piece_bytes);
    assert!(!reaches_limit(&sent[..read.saturating_sub(last_read)]), "reading has not paused");
}

/// If the server writes these frames, the gateway must report each reset that blames the client.
fn check_resets(mut frames: &[u8], piece_bytes: usize, buffer_bytes: usize) {
    let expected: Vec<u32> = parse_frames(frames)
        .iter()
        .filter(|frame| frame.kind == RST_STREAM && frame.length == 4)
        .filter_map(|frame| frame.payload.try_into().map(u32::from_be_bytes).ok())
        .filter(|code| MISTAKES.contains(code))
        .collect();

    let mut reported = Vec::new();
    let socket = Socket { unread: PREFACE, piece_bytes };
    let mut connection = inspected(socket, true, |code| reported.push(code));
    let serve = async move {
        connection.read_to_end(&mut Vec::new()).await.expect("the preface");
        while let Some((first, second)) = frames.split_at_checked(buffer_bytes) {
            let parts = [first, second].map(IoSlice::new);
            let written = connection.write_vectored(&parts).await.expect("written");
            frames = &frames[written..];
        }
        connection.write_all(frames).await.expect("written");
    };
    serve.now_or_never().expect("the socket never waits");
    assert_eq!(reported, expected);
}

fuzz_target!(|data: &[u8]| {
    let Some((sizes, sent)) = data.split_first_chunk::<2>() else { return };
    let [piece_bytes, buffer_bytes] = sizes.map(|size| usize::from(size) + 1);
    let mut sent = sent.to_vec();
    // The fuzzer's inputs are too short for the limits of size. Padding is slow, so few get it.
    if *sizes == [u8::MAX; 2] {
        sent.resize(sent.len() + STRANGER_BYTES, b'/');
    }

    let at_once = receive(&mut Socket { unread: &sent, piece_bytes: WHOLE }, true, WHOLE);
    let in_pieces = receive(&mut Socket { unread: &sent, piece_bytes }, true, buffer_bytes);
    assert_eq!(in_pieces, at_once);
    check_frames(&sent, &at_once);
    check_stranger(&sent, &at_once, piece_bytes, buffer_bytes);
    check_resets(sent.strip_prefix(PREFACE).unwrap_or_default(), piece_bytes, buffer_bytes);
});
