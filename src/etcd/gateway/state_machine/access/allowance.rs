//! What a stranger may send and ask on one connection, until it has shown a token or a certificate.
//!
//! HTTP/2 turns a dozen bytes into a stream that takes kilobytes, and lets a client ask without
//! reading the answers. Limiting each such trick would be endless, so we limit what we read at all.

struct Limits {
    bytes: usize,
    /// Of HTTP/2. With HTTP/1, a stranger's first response ends the connection.
    streams: usize,
    /// Streams are counted after they were read, so one read must not bring many.
    read_bytes: usize,
}

/// The longest login fits, also in JSON.
const WITHOUT_TOKEN: Limits = Limits { bytes: 16 << 10, streams: 32, read_bytes: 128 };

/// A client may have sent many calls before it hears that it must log in again. The bytes are twice
/// the window of a connection.
const WITH_EXPIRED_TOKEN: Limits = Limits { bytes: 8 << 20, streams: 1_024, read_bytes: 4_096 };

#[derive(Default)]
pub(crate) struct Allowance {
    bytes: usize,
    streams: usize,
    has_expired_token: bool,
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

    pub(crate) fn bytes_per_read(&self) -> usize {
        self.limits().read_bytes
    }

    fn limits(&self) -> Limits {
        if self.has_expired_token { WITH_EXPIRED_TOKEN } else { WITHOUT_TOKEN }
    }

    pub(crate) fn is_half_spent(&self) -> bool {
        self.bytes > self.limits().bytes / 2 || self.streams > self.limits().streams / 2
    }

    pub(crate) fn is_used_up(&self) -> bool {
        self.bytes >= self.limits().bytes || self.streams > self.limits().streams
    }
}
