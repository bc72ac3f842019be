//! Futures that Python polls.

use crate::failure::Failure;
use crate::reactor::{Bound, Reactor};
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use quorate_core::sync::Mutex;
use std::io::{Read, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

/// Creating a Python object can run any finalizer, so that waits until all locks are released.
type Conversion = Box<dyn FnOnce(Python<'_>) -> PyResult<Py<PyAny>> + Send>;
type Work = Pin<Box<dyn Future<Output = Result<Conversion, Failure>> + Send>>;

#[pyclass(frozen)]
pub(crate) struct Call(Bound<Mutex<Option<Work>>>);

impl Reactor {
    pub(crate) fn call<T>(
        &self,
        work: impl Future<Output = Result<T, Failure>> + Send + 'static,
    ) -> Call
    where
        T: for<'py> IntoPyObject<'py> + Send + 'static,
    {
        let work: Work = Box::pin(async {
            let result = work.await?;
            Ok(Box::new(|python: Python<'_>| (result,).into_py_any(python)) as Conversion)
        });
        Call(self.bind(Mutex::new(Some(work))))
    }
}

#[pymethods]
impl Call {
    /// Returns `(result,)`. Or returns `None`, and rings the bell with this number when to poll again.
    fn poll(&self, python: Python<'_>, bell: &Bell, number: u64) -> PyResult<Option<Py<PyAny>>> {
        let bell = bell.0.with(|bell, _| Arc::clone(bell))?;
        let waker = Waker::from(Arc::new(Ringer { bell, number }));
        let polled = self.0.with(|work, _| {
            let mut work = work.lock();
            let work = work.as_mut().expect("no call is polled after its end");
            work.as_mut().poll(&mut Context::from_waker(&waker))
        })?;
        match polled {
            Poll::Pending => Ok(None),
            Poll::Ready(convert) => convert?(python).map(Some),
        }
    }

    /// Drops the future now. A traceback could keep it for long, with its place in a lock's queue.
    fn end(&self) {
        // A forked child has nothing to end.
        let _ = self.0.with(|work, _| drop(work.lock().take()));
    }
}

/// A socket that is readable while any calls should be polled.
#[pyclass(frozen)]
pub(crate) struct Bell(Bound<Arc<Rings>>);

struct Rings {
    numbers: Mutex<Vec<u64>>,
    /// The socket holds one byte while `numbers` is not empty, so neither end ever blocks.
    reader: UnixStream,
    writer: UnixStream,
}

impl Bell {
    pub(crate) fn new(reactor: &Reactor) -> std::io::Result<Bell> {
        let (reader, writer) = UnixStream::pair()?;
        Ok(Bell(reactor.bind(Arc::new(Rings { numbers: Mutex::default(), reader, writer }))))
    }
}

#[pymethods]
impl Bell {
    fn fileno(&self) -> Result<RawFd, Failure> {
        self.0.with(|rings, _| rings.reader.as_raw_fd())
    }

    fn take(&self) -> PyResult<Vec<u64>> {
        self.0.with(|rings, _| {
            let mut numbers = rings.numbers.lock();
            if !numbers.is_empty() {
                (&rings.reader).read_exact(&mut [0])?;
            }
            Ok(std::mem::take(&mut *numbers))
        })?
    }
}

struct Ringer {
    bell: Arc<Rings>,
    number: u64,
}

impl Wake for Ringer {
    fn wake(self: Arc<Self>) {
        let mut numbers = self.bell.numbers.lock();
        if !numbers.is_empty() || (&self.bell.writer).write_all(&[0]).is_ok() {
            numbers.push(self.number);
        }
    }
}
