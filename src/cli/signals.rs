//! The signals that ask this process to end.

use crate::Failure;
use rustix::process::Signal as Named;
use std::future::poll_fn;
use std::io;
use std::task::Poll;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The other signals that kill a process by default. SIGILL, SIGFPE, SIGSEGV and SIGBUS are left
/// out, because a process cannot continue after such a fault.
const FATAL: [Named; 11] = [
    Named::HUP,
    Named::TRAP,
    Named::ABORT,
    Named::USR1,
    Named::USR2,
    Named::ALARM,
    Named::XCPU,
    Named::XFSZ,
    Named::VTALARM,
    Named::PROF,
    Named::SYS,
];

/// Signals that ask for the end. As long as this exists, they do not end the process by themselves.
pub struct Stops(Vec<(SignalKind, Signal)>);

impl Stops {
    /// Begins to catch SIGTERM and SIGINT.
    pub fn new() -> Result<Stops, Failure> {
        Stops::of(&[SignalKind::terminate(), SignalKind::interrupt()])
    }

    /// Also catches SIGQUIT and the other fatal signals, except those that are ignored, as SIGHUP
    /// is under `nohup`. Child processes then ignore them too.
    pub fn all_fatal() -> Result<Stops, Failure> {
        let mut kinds = vec![SignalKind::terminate(), SignalKind::interrupt(), SignalKind::quit()];
        let ignored = quorate_os::ignored_signals().unwrap_or_default();
        let fatal = FATAL
            .into_iter()
            .map(Named::as_raw)
            .chain(quorate_os::further_fatal_signals())
            .filter(|number| ignored & (1 << (number - 1)) == 0);
        kinds.extend(fatal.map(SignalKind::from_raw));
        Stops::of(&kinds)
    }

    fn of(kinds: &[SignalKind]) -> Result<Stops, Failure> {
        let caught: io::Result<Vec<_>> =
            kinds.iter().map(|kind| Ok((*kind, signal(*kind)?))).collect();
        let failure = |error| Failure::local(format!("cannot handle signals: {error}"));
        caught.map(Stops).map_err(failure)
    }

    pub async fn next(&mut self) {
        self.next_kind().await;
    }

    /// Waits for the next signal, and returns which it was.
    pub async fn next_kind(&mut self) -> SignalKind {
        poll_fn(|context| {
            let come = self
                .0
                .iter_mut()
                .find_map(|(kind, signal)| signal.poll_recv(context).is_ready().then_some(*kind));
            come.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}
