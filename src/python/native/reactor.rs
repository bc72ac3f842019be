//! Each client has one thread for its connections and renewals. So a client that is created after a
//! fork shares nothing with those of the parent.

use crate::failure::{Failure, Kind};
use std::io::{self, Write};
use std::sync::Arc;
use std::sync::mpsc::SyncSender;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

/// The thread ends with the last clone. So no future outlives the timers that it waits for.
#[derive(Clone)]
pub(crate) struct Reactor {
    pub(crate) runtime: Handle,
    _running: Arc<oneshot::Sender<()>>,
}

impl Reactor {
    pub(crate) fn start(warnings: SyncSender<String>) -> io::Result<Reactor> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let (running, stopped) = oneshot::channel();
        let reactor = Reactor { runtime: runtime.handle().clone(), _running: Arc::new(running) };
        let log = tracing_subscriber::fmt()
            .with_max_level(tracing::Level::WARN)
            .with_ansi(false)
            .with_level(false)
            .with_target(false)
            .without_time()
            .with_writer(move || Warnings(warnings.clone()))
            .finish();
        let run =
            move || tracing::subscriber::with_default(log, || drop(runtime.block_on(stopped)));
        std::thread::Builder::new().name("quorate".to_owned()).spawn(run)?;
        Ok(reactor)
    }

    pub(crate) fn bind<T>(&self, value: T) -> Bound<T> {
        Bound { process: std::process::id(), parts: Some((value, self.clone())) }
    }
}

/// Keeps each line of the log until a Python thread fetches it.
struct Warnings(SyncSender<String>);

impl Write for Warnings {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        // An application that makes no calls fetches no warnings. The first ones are then enough.
        let _ = self.0.try_send(String::from_utf8_lossy(line).trim().to_owned());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A value that belongs to a reactor, and so to the process that has its thread.
///
/// A forked child can neither use it nor drop it. The child has no such thread, may have inherited a
/// locked mutex, and shares the sockets with its parent.
pub(crate) struct Bound<T> {
    process: u32,
    parts: Option<(T, Reactor)>,
}

impl<T> Bound<T> {
    pub(crate) fn is_inherited(&self) -> bool {
        self.process != std::process::id()
    }

    pub(crate) fn with<R>(&self, work: impl FnOnce(&T, &Reactor) -> R) -> Result<R, Failure> {
        let Some((value, reactor)) = self.parts.as_ref().filter(|_| !self.is_inherited()) else {
            let problem =
                "this client belongs to the parent process: create a new one after the fork";
            return Err(Failure::new(Kind::Closed, problem));
        };
        let _entered = reactor.runtime.enter();
        Ok(work(value, reactor))
    }
}

impl<T> Drop for Bound<T> {
    fn drop(&mut self) {
        if self.is_inherited() {
            std::mem::forget(self.parts.take());
        } else if let Some((value, reactor)) = self.parts.take() {
            // A lease needs the runtime to revoke itself.
            let _entered = reactor.runtime.enter();
            drop(value);
        }
    }
}
