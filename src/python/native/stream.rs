//! Lists and watches. Their position is here, and not in a call, so an interrupted call loses nothing.
//!
//! Ctrl-C can also strike while an entry is on its way through Python's code. So Python counts the
//! entries that it has returned, and gets the latest one again until that is among them.

use crate::call::Call;
use crate::connection::Shared;
use crate::failure::Failure;
use crate::outcome::Outcome;
use crate::reactor::Bound;
use pyo3::prelude::*;
use quorate_client::{ChangeRequests, Error, Items, RequestWatch, Watch};
use std::sync::Arc;
use tokio::sync::{Mutex, watch};

pub(crate) enum StreamKind {
    Items(Items),
    Changes(Watch),
    Requests(ChangeRequests),
    WaitingRequests(RequestWatch),
    /// A list that has failed must not seem complete to a caller that tries again.
    Failed(Error),
    Closed,
}

impl StreamKind {
    /// Cancel-safe.
    async fn next(&mut self) -> Result<Option<Outcome>, Error> {
        Ok(match self {
            StreamKind::Items(items) => items.next().await?.map(Outcome::of),
            StreamKind::Changes(watch) => Some(Outcome::of(watch.next().await?)),
            StreamKind::Requests(requests) => requests.next().await?.map(Outcome::of),
            StreamKind::WaitingRequests(watch) => Some(Outcome::of(watch.next().await?)),
            StreamKind::Failed(error) => return Err(error.clone()),
            StreamKind::Closed => None,
        })
    }

    fn revision(&self) -> u64 {
        match self {
            StreamKind::Items(items) => items.revision(),
            StreamKind::Changes(watch) => watch.revision(),
            _ => 0,
        }
    }
}

#[derive(Default)]
struct Latest {
    /// Counts from 1.
    number: u64,
    entry: Option<Outcome>,
    revision_before: u64,
    revision_after: u64,
}

struct State {
    source: Mutex<StreamKind>,
    latest: quorate_core::sync::Mutex<Latest>,
    is_closed: watch::Sender<bool>,
}

impl State {
    async fn next(&self, returned: u64) -> Result<Option<Outcome>, Failure> {
        let mut source = self.source.lock().await;
        let needs_entry = self.latest.lock().number == returned;
        if needs_entry {
            let next = source.next().await;
            let next = next.inspect_err(|error| *source = StreamKind::Failed(error.clone()));
            let entry = next.map_err(Failure::of_read)?;
            let mut latest = self.latest.lock();
            let revision_before = latest.revision_after;
            let revision_after = revision_before.max(source.revision());
            *latest = Latest { number: returned + 1, entry, revision_before, revision_after };
        }
        Ok(self.latest.lock().entry.clone())
    }
}

#[pyclass(frozen)]
pub(crate) struct Stream(Bound<Arc<State>>);

impl Stream {
    pub(crate) fn new(shared: Arc<Shared>, source: StreamKind) -> Stream {
        let reactor = shared.reactor.clone();
        let latest = Latest { revision_after: source.revision(), ..Latest::default() };
        Stream(reactor.bind(Arc::new(State {
            source: source.into(),
            latest: quorate_core::sync::Mutex::new(latest),
            is_closed: Default::default(),
        })))
    }
}

#[pymethods]
impl Stream {
    /// Returns a call for the next entry. The call's result is `None` at the end of the stream.
    fn next(&self, returned: u64) -> Result<Call, Failure> {
        self.0.with(|state, reactor| {
            let state = Arc::clone(state);
            let mut is_closed = state.is_closed.subscribe();
            reactor.call(async move {
                tokio::select! {
                    biased;
                    _ = is_closed.wait_for(|is_closed| *is_closed) => Ok(None),
                    next = state.next(returned) => next,
                }
            })
        })
    }

    fn revision(&self, returned: u64) -> Result<u64, Failure> {
        self.0.with(|state, _| {
            let latest = state.latest.lock();
            if returned < latest.number { latest.revision_before } else { latest.revision_after }
        })
    }

    fn close(&self) {
        // A forked child has nothing to close.
        let _ = self.0.with(|state, _| {
            let state = Arc::clone(state);
            state.is_closed.send_replace(true);
            tokio::spawn(async move { *state.source.lock().await = StreamKind::Closed });
        });
    }
}
