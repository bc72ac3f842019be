//! Where TLS records end, and what each one costs.

use quorate_core::types::Span;

/// A record begins with its type, a version, and two bytes of length (RFC 8446, section 5.1).
const HEADER_BYTES: usize = 5;

/// A record with less data is tiny. Each of our frames has more, and so has each one of HTTP/2.
const MIN_DATA_BYTES: usize = 8;

/// Covers the header and the tag of any cipher, and the 16 bytes of padding that Java adds.
const USUAL_OVERHEAD_BYTES: usize = 64;

/// Estimated CPU time to decrypt a record, without its bytes.
const RECORD_COST: Span = Span::microseconds(2);

/// Bytes of padding that are decrypted and removed in a microsecond.
const PADDING_BYTES_PER_MICROSECOND: u64 = 500;

/// Bytes of TLS's own messages that are handled in a microsecond. The worst are the shortest
/// tickets, of which 900 fit into a record.
const MESSAGE_BYTES_PER_MICROSECOND: u64 = 4;

/// A complete record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Record {
    /// Its size on the wire.
    pub(super) bytes: usize,
    /// What it has yielded to the layer above TLS.
    pub(super) data_bytes: usize,
}

impl Record {
    /// The estimated CPU time for this record, unless its data pays for it.
    pub(super) fn waste(self) -> Option<Span> {
        let is_tiny = self.data_bytes < MIN_DATA_BYTES;
        let is_mostly_padding = self.bytes > 2 * self.data_bytes + USUAL_OVERHEAD_BYTES;
        let bytes_per_microsecond = match self.data_bytes {
            0 => MESSAGE_BYTES_PER_MICROSECOND,
            _ if is_tiny || is_mostly_padding => PADDING_BYTES_PER_MICROSECOND,
            _ => return None,
        };
        Some(RECORD_COST.plus(Span(self.bytes as u64 / bytes_per_microsecond)))
    }
}

/// A position in a stream of records. It reads only their lengths; rustls checks everything.
#[derive(Clone, Copy, Default)]
pub(super) struct Cursor {
    header: [u8; HEADER_BYTES],
    /// Bytes of the current record that have passed.
    passed: usize,
}

impl Cursor {
    /// Passes as many of these bytes as complete at most one record. Returns their number, and that
    /// record.
    ///
    /// They include the beginning of the next record. If rustls's buffer were empty after each
    /// record, it would shrink, and bulk data would take four times as many system calls.
    pub(super) fn pass_one_record(&mut self, bytes: &[u8]) -> (usize, Option<Record>) {
        let Some((end, record)) = self.pass_to_end_of_record(bytes) else {
            return (bytes.len(), None);
        };
        let rest = &bytes[end..];
        let beginning_of_next = match Cursor::default().pass_to_end_of_record(rest) {
            Some((next_end, _)) => &rest[..next_end - 1],
            None => rest,
        };
        self.pass_to_end_of_record(beginning_of_next);
        (end + beginning_of_next.len(), Some(record))
    }

    /// Returns where in these bytes the current record ends, if it does.
    fn pass_to_end_of_record(&mut self, bytes: &[u8]) -> Option<(usize, Record)> {
        let before = self.passed;
        for (missing, byte) in self.header.iter_mut().skip(before).zip(bytes) {
            *missing = *byte;
        }
        self.passed += bytes.len();

        // While the header is incomplete, `length` is too short, but still more than has passed.
        let [_, _, _, high, low] = self.header;
        let length = HEADER_BYTES + usize::from(u16::from_be_bytes([high, low]));
        if self.passed < length {
            return None;
        }
        *self = Cursor::default();
        Some((length - before, Record { bytes: length, data_bytes: 0 }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_found_one_by_one_however_the_bytes_are_split() {
        let payloads = [0u16, 1, 300, 0, 0, 17, 256];
        let encode = |length: u16| {
            [&[23, 3, 3][..], &length.to_be_bytes(), &vec![23; length.into()]].concat()
        };
        let stream = payloads.map(encode).concat();
        for size in 1..=stream.len() {
            let mut cursor = Cursor::default();
            let mut found = Vec::new();
            for mut part in stream.chunks(size) {
                while !part.is_empty() {
                    let (passed, record) = cursor.pass_one_record(part);
                    found.extend(record.map(|record| record.bytes - HEADER_BYTES));
                    part = &part[passed..];
                }
            }
            assert_eq!(found, payloads.map(usize::from), "in parts of {size} bytes");
        }
    }

    #[test]
    fn smallest_frame_of_http2_is_no_waste_with_any_common_tls_library() {
        for (library, overhead) in [("TLS 1.3", 22), ("TLS 1.2", 29), ("Java", 38)] {
            assert_eq!(Record { bytes: 9 + overhead, data_bytes: 9 }.waste(), None, "{library}");
        }
    }
}
