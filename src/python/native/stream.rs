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
use quorate_client::{
    Error, Event, Item, Items, KeyValueClient, KvRefusal, PolicyError, RequestWatch, Watch,
};
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use tokio::sync::{Mutex, watch};

/// Completes an entry with the name of its writer. If each call began that again, a caller with a
/// short timeout would never get the entry.
type Naming = Pin<Box<dyn Future<Output = Result<Outcome, Error>> + Send>>;

pub(crate) enum Source {
    Items {
        first: Option<Naming>,
        rest: Items,
    },
    Changes {
        first: Option<Naming>,
        rest: Watch,
    },
    Requests {
        numbers: VecDeque<u64>,
        watch: Option<RequestWatch>,
    },
    /// A list that has failed must not seem complete to a caller that tries again.
    Failed(Error),
    Closed,
}

impl Source {
    /// Cancel-safe.
    async fn next(&mut self, shared: &Arc<Shared>) -> Result<Option<Outcome>, Error> {
        match self {
            Source::Items { first, rest } => {
                if first.is_none() {
                    *first = rest.next().await?.map(|item| name_item(item, Arc::clone(shared)));
                }
                finish(first).await
            }
            Source::Changes { first, rest } => {
                if first.is_none() {
                    *first = Some(name_event(rest.next().await?, Arc::clone(shared)));
                }
                finish(first).await
            }
            Source::Requests { numbers, watch } => {
                next_request(numbers, watch, &shared.client).await
            }
            Source::Failed(error) => Err(error.clone()),
            Source::Closed => Ok(None),
        }
    }

    fn revision(&self) -> u64 {
        match self {
            Source::Items { rest, .. } => rest.revision(),
            Source::Changes { rest, .. } => rest.revision(),
            Source::Requests { .. } | Source::Failed(_) | Source::Closed => 0,
        }
    }
}

pub(crate) fn name_item(item: Item, shared: Arc<Shared>) -> Naming {
    Box::pin(async move {
        let writers = shared.writers(&[item.writer]).await?;
        Ok(Outcome::of_item(Some(item), &writers))
    })
}

/// Like its watch, this waits during an outage.
fn name_event(event: Event, shared: Arc<Shared>) -> Naming {
    Box::pin(async move {
        loop {
            match shared.writers(event.writer.as_slice()).await {
                Err(error) if error.is_outage() => {}
                learned => return learned.map(|writers| Outcome::of_event(event, &writers)),
            }
        }
    })
}

async fn finish(first: &mut Option<Naming>) -> Result<Option<Outcome>, Error> {
    let Some(naming) = first else { return Ok(None) };
    let named = naming.await;
    *first = None;
    named.map(Some)
}

/// A list of requests lacks their edits, and nobody should decide without these.
async fn next_request(
    numbers: &mut VecDeque<u64>,
    watch: &mut Option<RequestWatch>,
    client: &KeyValueClient,
) -> Result<Option<Outcome>, Error> {
    loop {
        let Some(&number) = numbers.front() else {
            let Some(watch) = watch else { return Ok(None) };
            numbers.extend(watch.next().await?.iter().map(|request| request.number));
            continue;
        };
        match client.change_request(number).await {
            Ok(found) => {
                numbers.pop_front();
                return Ok(Some(Outcome::of_request(found.request, found.edits)));
            }
            Err(Error::Service(KvRefusal::Policy(PolicyError::NoRequest { .. }))) => {
                _ = numbers.pop_front()
            }
            Err(error) if error.is_outage() && watch.is_some() => {}
            Err(error) => return Err(error),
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
    shared: Arc<Shared>,
    source: Mutex<Source>,
    latest: quorate_core::sync::Mutex<Latest>,
    is_closed: watch::Sender<bool>,
}

impl State {
    async fn next(&self, returned: u64) -> Result<Option<Outcome>, Failure> {
        let mut source = self.source.lock().await;
        let needs_entry = self.latest.lock().number == returned;
        if needs_entry {
            let next = source.next(&self.shared).await;
            let next = next.inspect_err(|error| *source = Source::Failed(error.clone()));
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
    pub(crate) fn new(shared: Arc<Shared>, source: Source) -> Stream {
        let reactor = shared.reactor.clone();
        let latest = Latest { revision_after: source.revision(), ..Latest::default() };
        Stream(reactor.bind(Arc::new(State {
            shared,
            source: source.into(),
            latest: quorate_core::sync::Mutex::new(latest),
            is_closed: Default::default(),
        })))
    }
}

#[pymethods]
impl Stream {
    /// Its result is `None` at the end.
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
            tokio::spawn(async move { *state.source.lock().await = Source::Closed });
        });
    }
}
