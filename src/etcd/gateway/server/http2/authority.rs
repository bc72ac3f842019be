//! Replaces an `:authority` that `h2` would refuse, in the bytes that a client sends.
//!
//! HPACK (RFC 7541) compresses headers with a table of earlier ones, which both ends must keep
//! alike. They evict entries by size. So the placeholder has exactly the length of the value that it
//! replaces, and we need no table of our own: later requests refer to the repaired entry.
//!
//! A client uses one authority for all its calls. If the first request needs no repair, the rest of
//! the connection is not looked at.

use super::frames::{FRAME_HEAD_BYTES, FrameHead, HEADERS};
use bytes::{Buf, BytesMut};
use httlib_huffman::DecoderSpeed;
use http::uri::Authority;
use std::borrow::Cow;
use std::ops::Range;

pub(super) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;
const PRIORITY_BYTES: usize = 5;

/// `h2` refuses larger frames, so we never hold more than one of this size.
const MAX_PAYLOAD_BYTES: usize = 16 << 10;

const AUTHORITY: &[u8] = b":authority";
/// The index of `:authority` in HPACK's static table.
const AUTHORITY_INDEX: usize = 1;

const PLACEHOLDER: u8 = b'-';

/// Whether an authority stands for one that was replaced.
pub(crate) fn is_placeholder(authority: &str) -> bool {
    authority.bytes().all(|byte| byte == PLACEHOLDER)
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Stage {
    #[default]
    Preface,
    Http1,
    BeforeFirstRequest,
    Repairing,
    NeedsNoRepair,
}

#[derive(Default)]
pub(super) struct Repair {
    stage: Stage,
    input: BytesMut,
    output: BytesMut,
    /// What is still to come of a frame that passes unchanged.
    bytes_to_pass: usize,
}

impl Repair {
    pub(super) fn is_http2(&self) -> bool {
        !matches!(self.stage, Stage::Preface | Stage::Http1)
    }

    /// Whether all further bytes may bypass this, once its output has been taken.
    pub(super) fn is_finished(&self) -> bool {
        matches!(self.stage, Stage::Http1 | Stage::NeedsNoRepair)
    }

    pub(super) fn take_output(&mut self, max_bytes: usize) -> BytesMut {
        if self.output.len() <= max_bytes {
            // This also frees the buffer, which most connections never need again.
            return std::mem::take(&mut self.output);
        }
        self.output.split_to(max_bytes)
    }

    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.input.extend_from_slice(bytes);
        while !self.is_finished() && self.advance().is_some() {}
        if self.is_finished() {
            self.output.extend_from_slice(&std::mem::take(&mut self.input));
        }
    }

    /// Handles the next part of the input. None if that is incomplete.
    fn advance(&mut self) -> Option<()> {
        if self.bytes_to_pass > 0 {
            let length = self.bytes_to_pass.min(self.input.len());
            self.output.extend_from_slice(&self.input[..length]);
            self.input.advance(length);
            self.bytes_to_pass -= length;
            return (length > 0).then_some(());
        }
        if self.stage == Stage::Preface {
            return self.read_preface();
        }
        let head = FrameHead::parse(&self.input)?;
        let frame_bytes = FRAME_HEAD_BYTES + head.payload_bytes;
        if head.kind != HEADERS || head.payload_bytes > MAX_PAYLOAD_BYTES {
            self.bytes_to_pass = frame_bytes;
            return Some(());
        }
        match repaired(self.input.get(..frame_bytes)?, head.flags) {
            Some(frame) => {
                self.stage = Stage::Repairing;
                self.output.extend_from_slice(&frame);
                self.input.advance(frame_bytes);
            }
            None if self.stage == Stage::Repairing => self.bytes_to_pass = frame_bytes,
            None => self.stage = Stage::NeedsNoRepair,
        }
        Some(())
    }

    fn read_preface(&mut self) -> Option<()> {
        if self.input.starts_with(PREFACE) {
            self.stage = Stage::BeforeFirstRequest;
            self.bytes_to_pass = PREFACE.len();
        } else if PREFACE.starts_with(&self.input) {
            return None;
        } else {
            self.stage = Stage::Http1;
        }
        Some(())
    }
}

/// A frame of headers with a placeholder. None if it needs none, or if we do not understand it.
fn repaired(frame: &[u8], flags: u8) -> Option<Vec<u8>> {
    let mut reader = Reader { bytes: frame, position: FRAME_HEAD_BYTES };
    if flags & PADDED != 0 {
        let padding = usize::from(reader.byte()?);
        reader.bytes = &frame[..frame.len().checked_sub(padding)?];
    }
    if flags & PRIORITY != 0 {
        reader.position += PRIORITY_BYTES;
    }
    let (place, value) = reader.find_authority()?;
    if value.is_empty() || Authority::try_from(&value[..]).is_ok() {
        return None;
    }
    let mut repaired = frame[..place.start].to_vec();
    write_length(&mut repaired, value.len());
    repaired.resize(repaired.len() + value.len(), PLACEHOLDER);
    repaired.extend_from_slice(&frame[place.end..]);
    let payload_bytes = u32::try_from(repaired.len() - FRAME_HEAD_BYTES).ok()?;
    repaired[..3].copy_from_slice(&payload_bytes.to_be_bytes()[1..]);
    Some(repaired)
}

/// Writes the length of a string without Huffman coding (RFC 7541, section 5.1).
fn write_length(bytes: &mut Vec<u8>, length: usize) {
    bytes.push(length.min(0x7f) as u8);
    let Some(mut rest) = length.checked_sub(0x7f) else { return };
    while rest > 0x7f {
        bytes.push(0x80 | (rest & 0x7f) as u8);
        rest >>= 7;
    }
    bytes.push(rest as u8);
}

/// Reads HPACK. Each method returns none if the bytes are malformed, or at their end.
struct Reader<'a> {
    bytes: &'a [u8],
    position: usize,
}

impl<'a> Reader<'a> {
    /// Where the authority is spelled out, and its value (RFC 7541, section 6).
    fn find_authority(&mut self) -> Option<(Range<usize>, Cow<'a, [u8]>)> {
        loop {
            let (prefix_bits, has_value) = match self.bytes.get(self.position)? {
                // A reference to the table.
                0x80.. => (7, false),
                // A header that enters the table.
                0x40.. => (6, true),
                // A new size of the table.
                0x20.. => (5, false),
                // A header that does not enter the table.
                _ => (4, true),
            };
            let index = self.integer(prefix_bits)?;
            if !has_value {
                continue;
            }
            let is_authority =
                if index == 0 { self.string()? == AUTHORITY } else { index == AUTHORITY_INDEX };
            let start = self.position;
            let value = self.string()?;
            if is_authority {
                return Some((start..self.position, value));
            }
        }
    }

    fn byte(&mut self) -> Option<u8> {
        let byte = *self.bytes.get(self.position)?;
        self.position += 1;
        Some(byte)
    }

    fn integer(&mut self, prefix_bits: u32) -> Option<usize> {
        let prefix_max = (1 << prefix_bits) - 1;
        let mut value = usize::from(self.byte()?) & prefix_max;
        if value < prefix_max {
            return Some(value);
        }
        for shift in [0, 7, 14, 21] {
            let byte = self.byte()?;
            value += usize::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Some(value);
            }
        }
        None
    }

    fn string(&mut self) -> Option<Cow<'a, [u8]>> {
        let is_huffman = self.bytes.get(self.position)? & 0x80 != 0;
        let length = self.integer(7)?;
        let bytes = self.bytes.get(self.position..self.position + length)?;
        self.position += length;
        if !is_huffman {
            return Some(bytes.into());
        }
        let mut decoded = Vec::new();
        httlib_huffman::decode(bytes, &mut decoded, DecoderSpeed::FourBits).ok()?;

        // This decoder accepts some invalid padding, which a repair would hide from `h2`. Each
        // text has only one valid encoding, so we compare the bytes with that one.
        let mut valid = Vec::new();
        httlib_huffman::encode(&decoded, &mut valid).ok()?;
        (valid == bytes).then_some(decoded.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let length = u32::try_from(payload.len()).expect("a short payload").to_be_bytes();
        [&length[1..], &[kind, flags, 0, 0, 0, 1], payload].concat()
    }

    fn string(text: &[u8], is_huffman: bool) -> Vec<u8> {
        let mut coded = Vec::new();
        httlib_huffman::encode(text, &mut coded).expect("each byte has a code");
        let bytes = if is_huffman { &coded } else { text };
        let mut string = Vec::new();
        write_length(&mut string, bytes.len());
        string[0] |= u8::from(is_huffman) << 7;
        [&string, bytes].concat()
    }

    fn pass(input: &[u8], part_bytes: usize) -> Vec<u8> {
        let mut repair = Repair::default();
        let mut output = Vec::new();
        for part in input.chunks(part_bytes) {
            repair.push(part);
            output.extend(repair.take_output(usize::MAX));
        }
        output
    }

    /// Two requests with this encoded value. The body between them looks like a third one.
    fn connection(name: &[u8], value: &[u8]) -> Vec<u8> {
        let method_and_path = [&[0x83, 0x44][..], &string(b"/a", true)].concat();
        let fields = [&method_and_path, name, value, &[0x86]].concat();
        let padded = [&[2][..], &[0; PRIORITY_BYTES], &fields, &[0; 2]].concat();
        [
            PREFACE,
            &frame(4, 0, &[]),
            &frame(HEADERS, 0, &fields),
            &frame(0, 0, &frame(HEADERS, 0, b"\x41\x01/")),
            &frame(HEADERS, PADDED | PRIORITY, &padded),
        ]
        .concat()
    }

    /// The padding after the last Huffman code must consist of at most seven ones.
    #[test]
    fn value_with_wrong_padding_is_left_for_h2_to_refuse() {
        for value in [&b"\x81\x60"[..], b"\x82\x63\xff", b"\x83\x51\x8a\x00"] {
            let sent = connection(&[0x41], value);
            assert_eq!(pass(&sent, sent.len()), sent, "{value:x?}");
        }
    }

    proptest! {
        #[test]
        fn invalid_value_becomes_a_placeholder_of_its_length(
            value in "[ -~]{0,300}/",
            is_huffman: bool,
            name_form in 0..4_usize,
            part_bytes in 1..100_usize,
        ) {
            let spelled = [&[0x40][..], &string(AUTHORITY, is_huffman)].concat();
            let name = [&[0x41][..], &[0x01], &[0x11], &spelled][name_form];
            let sent = connection(name, &string(value.as_bytes(), is_huffman));
            let expected = connection(name, &string(&vec![PLACEHOLDER; value.len()], false));
            prop_assert_eq!(pass(&sent, part_bytes), expected);
        }

        #[test]
        fn valid_value_and_http1_pass_unchanged(is_huffman: bool, part_bytes in 1..100_usize) {
            let http2 = connection(&[0x41], &string(b"etcd_1:2379", is_huffman));
            for sent in [&http2[..], b"POST / HTTP/1.0\r\n\r\n"] {
                prop_assert_eq!(pass(sent, part_bytes), sent);
            }
        }

        #[test]
        fn any_headers_give_one_whole_frame(
            flags: u8,
            start in prop_oneof![Just(vec![]), (0x80..0x90_u8).prop_map(|length| vec![0x41, length])],
            rest in vec(prop_oneof![any::<u8>(), Just(0xff)], 0..40),
        ) {
            let sent = [PREFACE, &frame(HEADERS, flags, &[start, rest].concat())].concat();
            let output = pass(&sent, 7);
            let head = FrameHead::parse(&output[PREFACE.len()..]).expect("a frame");
            prop_assert_eq!(output.len(), PREFACE.len() + FRAME_HEAD_BYTES + head.payload_bytes);
        }
    }
}
