//! Follows the frames in one direction of a connection, without keeping their payloads.

pub(super) const FRAME_HEAD_BYTES: usize = 9;

pub(super) const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;

/// The start of each frame (RFC 9113, section 4.1).
pub(super) struct FrameHead {
    pub(super) payload_bytes: usize,
    pub(super) kind: u8,
    pub(super) flags: u8,
}

impl FrameHead {
    pub(super) fn parse(bytes: &[u8]) -> Option<FrameHead> {
        let [high, middle, low, kind, flags, ..] = *bytes.first_chunk::<FRAME_HEAD_BYTES>()?;
        let payload_bytes = u32::from_be_bytes([0, high, middle, low]) as usize;
        Some(FrameHead { payload_bytes, kind, flags })
    }
}

/// The frames that we care about.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Frame {
    Headers,
    Reset { code: u32 },
}

#[derive(Default)]
pub(super) struct Scanner {
    /// The bytes of the current frame, until we know enough about it.
    start: Vec<u8>,
    bytes_to_skip: usize,
}

impl Scanner {
    /// For frames that begin after this many bytes.
    pub(super) fn after(bytes: usize) -> Scanner {
        Scanner { start: Vec::new(), bytes_to_skip: bytes }
    }

    /// How many bytes can follow before the payload of another frame begins.
    pub(super) fn bytes_until_payload(&self) -> usize {
        self.bytes_to_skip + FRAME_HEAD_BYTES.saturating_sub(self.start.len()).max(1)
    }

    pub(super) fn scan(&mut self, mut bytes: &[u8], mut on_frame: impl FnMut(Frame)) {
        loop {
            let skipped = self.bytes_to_skip.min(bytes.len());
            self.bytes_to_skip -= skipped;
            let Some((byte, rest)) = bytes[skipped..].split_first() else { return };
            bytes = rest;
            self.start.push(*byte);
            if let Some(frame) = self.examine_start() {
                on_frame(frame);
            }
        }
    }

    fn examine_start(&mut self) -> Option<Frame> {
        let head = FrameHead::parse(&self.start)?;
        let payload = &self.start[FRAME_HEAD_BYTES..];
        let frame = match (head.kind, head.payload_bytes) {
            (HEADERS, _) => Some(Frame::Headers),
            (RST_STREAM, 4) => {
                Some(Frame::Reset { code: u32::from_be_bytes(*payload.first_chunk()?) })
            }
            _ => None,
        };
        self.bytes_to_skip = head.payload_bytes - payload.len();
        self.start.clear();
        frame
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_frames_however_the_bytes_are_split() {
        let reset = |code| [0, 0, 4, RST_STREAM, 0, 0, 0, 0, 1, 0, 0, 0, code];
        let data_with_reset = [&[0, 0, 13, 0, 0, 0, 0, 0, 1][..], &reset(3)].concat();
        let malformed_reset = [0, 0, 0, RST_STREAM, 0, 0, 0, 0, 1];
        let headers = [0, 0, 1, HEADERS, 0, 0, 0, 0, 1, 0x82];
        let sent = [&b"ab"[..], &data_with_reset, &reset(1), &malformed_reset, &headers].concat();
        for size in 1..=sent.len() {
            let mut frames = Vec::new();
            let mut scanner = Scanner::after(2);
            for part in sent.chunks(size) {
                scanner.scan(part, |frame| frames.push(frame));
            }
            assert_eq!(frames, [Frame::Reset { code: 1 }, Frame::Headers], "{size}");
        }
    }
}
