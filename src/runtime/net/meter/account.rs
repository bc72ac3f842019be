//! How much waste one sender may cause.

use crate::admission::rate_limit_time;
use quorate_core::sync::Mutex;
use quorate_core::types::{RateLimit, Span};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// A sender may waste a hundredth of a core: over a thousand key updates or tiny records a second.
const SHARE: u64 = 100;

/// The waste that a sender may cause at once. That is enough for a handshake of 100 KB, and rustls
/// accepts chains of certificates up to 64 KiB.
pub const RESERVE: Span = Span::milliseconds(25);

/// For how long a sender gets no new connection after a flood.
pub const SUSPENSION: Duration = Duration::from_secs(10);

/// The peer has overdrawn its [`Account`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("it sent a flood of TLS records with little or no data")]
pub struct FloodError;

impl FloodError {
    /// Whether a read or a handshake has failed for this reason.
    pub fn is_cause_of(error: &io::Error) -> bool {
        error.get_ref().is_some_and(|cause| cause.is::<FloodError>())
    }
}

/// A token bucket for the waste of one sender. Its connections share clones, so that more of them,
/// or new ones, gain it nothing.
#[derive(Clone)]
pub struct Account(Arc<Shared>);

struct Shared {
    opened: Instant,
    used: Mutex<RateLimit>,
    suspended_until: Mutex<Instant>,
    on_flood: Box<dyn Fn() + Send + Sync>,
}

impl Default for Account {
    fn default() -> Account {
        Account::new(|| ())
    }
}

impl Account {
    /// `on_flood` is called for each connection that ends with a [`FloodError`].
    pub fn new(on_flood: impl Fn() + Send + Sync + 'static) -> Account {
        let opened = Instant::now();
        Account(Arc::new(Shared {
            opened,
            used: Mutex::default(),
            suspended_until: Mutex::new(opened),
            on_flood: Box::new(on_flood),
        }))
    }

    /// What is left of the sender's [`SUSPENSION`].
    pub fn suspension(&self) -> Option<Duration> {
        let left = self.0.suspended_until.lock().saturating_duration_since(Instant::now());
        (!left.is_zero()).then_some(left)
    }

    pub(crate) fn suspend(&self) {
        *self.0.suspended_until.lock() = Instant::now() + SUSPENSION;
    }

    pub(super) fn charge(&self, waste: Span) -> Result<(), FloodError> {
        let now = rate_limit_time(self.0.opened.into_std(), Instant::now().into_std());
        if self.0.used.lock().try_charge(now, waste.times(SHARE), RESERVE.times(SHARE)) {
            return Ok(());
        }
        Err(self.report_flood())
    }

    pub(super) fn report_flood(&self) -> FloodError {
        self.suspend();
        (self.0.on_flood)();
        FloodError
    }
}
