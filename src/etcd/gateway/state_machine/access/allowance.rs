//! What a stranger may send and ask on one connection, until it has shown a token or a certificate.
//!
//! HTTP/2 turns a dozen bytes into a stream that takes kilobytes, and lets a client ask without
//! reading the answers. Limiting each such trick would be endless, so we limit what we read at all.

struct Limits {
    bytes: usize,
    /// The streams of HTTP/2. HTTP/1 needs no such limit, because the first response to a stranger
    /// ends the connection.
    streams: usize,
}

/// The longest login fits, also in JSON.
const WITHOUT_TOKEN: Limits = Limits { bytes: 16 << 10, streams: 32 };

/// A client may have sent many calls before it hears that it must log in again. The bytes are twice
/// the window of a connection.
const WITH_EXPIRED_TOKEN: Limits = Limits { bytes: 8 << 20, streams: 1_024 };

/// Every stranger can have this much, whatever the others do. It is enough for a call that gets
/// refused, and for the login that follows.
const GUARANTEED: Limits = Limits { streams: 2, ..WITHOUT_TOKEN };

/// The memory that a stream can hold: its task, its headers, and a request or a page of metrics.
const STREAM_BYTES: usize = 48 << 10;

#[derive(Default)]
pub(crate) struct Allowance {
    bytes: usize,
    streams: usize,
    has_expired_token: bool,
    lacks_memory: bool,
}

impl Allowance {
    pub(crate) fn spend(&mut self, bytes: usize, streams: usize) {
        self.bytes += bytes;
        self.streams += streams;
    }

    /// Notes an expired token. Its holder stays a stranger, because it may have been stolen.
    pub(crate) fn extend(&mut self) {
        self.has_expired_token = true;
    }

    /// How much of the memory that all strangers share this one may be holding.
    pub(crate) fn shared_bytes(&self) -> usize {
        let streams = self.streams.saturating_sub(GUARANTEED.streams);
        self.bytes.saturating_sub(GUARANTEED.bytes) + streams * STREAM_BYTES
    }

    /// Notes that the other strangers have left too little of that memory.
    pub(crate) fn note_lack_of_memory(&mut self) {
        self.lacks_memory = true;
    }

    fn limits(&self) -> Limits {
        if self.has_expired_token { WITH_EXPIRED_TOKEN } else { WITHOUT_TOKEN }
    }

    pub(crate) fn is_half_spent(&self) -> bool {
        let Limits { bytes, streams } = self.limits();
        self.lacks_memory || self.bytes > bytes / 2 || self.streams > streams / 2
    }

    pub(crate) fn is_used_up(&self) -> bool {
        let Limits { bytes, streams } = self.limits();
        self.lacks_memory || self.bytes >= bytes || self.streams > streams
    }
}
