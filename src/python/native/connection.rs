//! One client, with its requests.

use crate::call::{Bell, Call};
use crate::failure::Failure;
use crate::hold::Hold;
use crate::operation::{Operation, invalid, keys};
use crate::outcome::{Outcome, writers_in};
use crate::reactor::{Bound, Reactor};
use crate::stream::{Stream, StreamKind};
use pyo3::prelude::*;
use quorate_client::internal::{RawReceipted, await_late_answers};
use quorate_client::{ClientBuilder, KeyValueClient};
use quorate_core::sync::Mutex;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

const MAX_WAITING_WARNINGS: usize = 256;

const MAX_SECONDS: f64 = 1e9;

pub(crate) struct Shared {
    pub(crate) client: KeyValueClient,
    pub(crate) reactor: Reactor,
    is_closed: AtomicBool,
    warnings: Mutex<mpsc::Receiver<String>>,
}

impl Shared {
    /// Without this, the Rust client would call the outcome unknown, although nothing is sent.
    pub(crate) fn require_open(&self) -> Result<(), Failure> {
        if self.is_closed.load(Ordering::SeqCst) { Err(Failure::closed()) } else { Ok(()) }
    }
}

#[pyclass(frozen)]
pub(crate) struct Connection(Bound<Arc<Shared>>);

fn duration(name: &str, seconds: f64) -> PyResult<Duration> {
    if seconds > 0.0 && seconds <= MAX_SECONDS {
        return Ok(Duration::from_secs_f64(seconds));
    }
    Err(invalid(format!("{name} is a number of seconds, above 0 and up to {MAX_SECONDS}")))
}

impl Connection {
    fn call<T, Work>(&self, work: impl FnOnce(Arc<Shared>) -> Work) -> PyResult<Call>
    where
        T: for<'py> IntoPyObject<'py> + Send + 'static,
        Work: Future<Output = Result<T, Failure>> + Send + 'static,
    {
        self.0.with(|shared, reactor| {
            shared.require_open()?;
            Ok(reactor.call(work(Arc::clone(shared))))
        })?
    }
}

#[pymethods]
impl Connection {
    /// Reads the files, and waits for no replica.
    #[new]
    fn new(config: PathBuf, timeout: Option<f64>) -> PyResult<Connection> {
        let mut builder = ClientBuilder::from_file(config).map_err(Failure::of_config)?;
        if let Some(seconds) = timeout {
            builder = builder.timeout(duration("timeout", seconds)?);
        }
        let (sender, warnings) = mpsc::sync_channel(MAX_WAITING_WARNINGS);
        let reactor = Reactor::start(sender)?;
        let client = reactor.runtime.block_on(builder.connect()).map_err(Failure::of_config)?;
        Ok(Connection(reactor.bind(Arc::new(Shared {
            client: KeyValueClient::new(client),
            reactor: reactor.clone(),
            is_closed: AtomicBool::new(false),
            warnings: Mutex::new(warnings),
        }))))
    }

    fn is_inherited(&self) -> bool {
        self.0.is_inherited()
    }

    fn new_bell(&self) -> PyResult<Bell> {
        Ok(self.0.with(|_, reactor| Bell::new(reactor))??)
    }

    fn take_warnings(&self) -> Vec<String> {
        self.0.with(|shared, _| shared.warnings.lock().try_iter().collect()).unwrap_or_default()
    }

    /// Returns the revision, the outcome, and the receipt if one was wanted and has arrived.
    fn execute(&self, operation: &Operation, wants_receipt: bool) -> PyResult<Call> {
        let operation = operation.0.clone();
        let may_write = operation.may_write();
        let failure = if may_write { Failure::of_write } else { Failure::of_read };
        self.call(|shared| async move {
            let (result, receipt) = if wants_receipt {
                let RawReceipted { result, receipt } =
                    shared.client.execute_with_receipt(operation).await.map_err(failure)?;
                (result, receipt.ok().map(|receipt| receipt.to_bytes()))
            } else {
                (shared.client.execute(operation).await, None)
            };
            let (at, outcome) = result.map_err(failure).map_err(|mut refusal| {
                refusal.receipt.clone_from(&receipt);
                refusal
            })?;
            let writers = match shared.client.writers(&writers_in(&outcome)).await {
                Ok(writers) => writers,
                Err(error) if !may_write => return Err(Failure::of_read(error)),
                // A write cannot be repeated, so its result and receipt matter more than the names.
                Err(_) => shared.client.known_writers(),
            };
            Ok((at.revision, Outcome::new(outcome, &writers), receipt))
        })
    }

    fn get(&self, key: Vec<u8>, revision: Option<u64>) -> PyResult<Call> {
        self.call(|shared| async move {
            let found = shared.client.raw_get(&key, revision).await.map_err(Failure::of_read)?;
            let named = shared.client.name_items(Vec::from_iter(found)).await;
            Ok(Outcome::of_item(named.map_err(Failure::of_read)?.pop()))
        })
    }

    fn items(&self, prefix: Vec<u8>) -> PyResult<Call> {
        self.call(|shared| async move {
            let items = shared.client.items(keys(&prefix, true)).await.map_err(Failure::of_read)?;
            Ok(Stream::new(shared, StreamKind::Items(items)))
        })
    }

    fn watch(&self, key: &[u8], is_prefix: bool, after: Option<u64>) -> PyResult<Call> {
        let keys = keys(key, is_prefix);
        self.call(|shared| async move {
            let watch = match after {
                Some(after) => shared.client.watch_after(keys, after),
                None => shared.client.watch(keys).await.map_err(Failure::of_read)?,
            };
            Ok(Stream::new(shared, StreamKind::Changes(watch)))
        })
    }

    fn change_requests(&self) -> PyResult<Call> {
        self.call(|shared| async move {
            let all = shared.client.change_requests().await.map_err(Failure::of_read)?;
            Ok(Stream::new(shared, StreamKind::Requests(all)))
        })
    }

    fn watch_change_requests(&self) -> PyResult<Call> {
        self.call(|shared| async move {
            let watch = shared.client.watch_change_requests().await.map_err(Failure::of_read)?;
            Ok(Stream::new(shared, StreamKind::WaitingRequests(watch)))
        })
    }

    /// A lease, and with a name also that lock.
    fn hold(&self, ttl: f64, lock: Option<Vec<u8>>) -> PyResult<Call> {
        let ttl = duration("ttl", ttl)?;
        self.call(|shared| Hold::acquire(shared, ttl, lock))
    }

    fn wrong_answers(&self) -> PyResult<Call> {
        self.call(|shared| async move { Ok(shared.client.wrong_answers().await) })
    }

    /// Goes on even if its caller stops waiting.
    fn close(&self) -> Result<Call, Failure> {
        self.0.with(|shared, reactor| {
            shared.is_closed.store(true, Ordering::SeqCst);
            let client = shared.client.clone();
            let closing = tokio::spawn(async move {
                // A short script must be warned of a liar, too.
                await_late_answers(client.client()).await;
                client.close().await;
            });
            reactor.call(async { closing.await.map_err(|_| Failure::closed()) })
        })
    }
}
