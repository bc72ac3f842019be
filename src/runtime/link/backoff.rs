//! The pauses between attempts to connect.

use quorate_core::types::Span;

/// The first pause. It doubles after each failure.
const MIN_PAUSE: Span = Span::milliseconds(50);

const MAX_PAUSE: Span = Span::seconds(2);

/// Connections that lasted this long reset the pause.
const STABLE_CONNECTION: Span = Span::seconds(2);

#[derive(Clone, Copy, Debug, Default)]
pub struct Backoff {
    previous: Span,
}

impl Backoff {
    /// The pause after a failed attempt, or after a connection that has `lasted` some time.
    ///
    /// Up to half of it is left out at random, so that nodes do not connect simultaneously.
    pub fn next_pause(&mut self, lasted: Span, random: u64) -> Span {
        let doubled = self.previous.times(2).clamp(MIN_PAUSE, MAX_PAUSE);
        self.previous = if lasted >= STABLE_CONNECTION { MIN_PAUSE } else { doubled };
        self.previous.minus(Span(random % self.previous.halved().0))
    }
}
