//! Watches: the changes of keys, from matching replies of enough replicas.

use super::KeyValueClient;
use super::error::Error;
use futures_core::Stream;
use quorate_core::wire::Blob;
use quorate_kv::{Event, KvOperation, KvOutcome, KvRefusal, KvResult, Watch as Query};
use quorate_state::KeyRange;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

/// Revisions with changes in a row, after which the watch fetches many at once.
const MAX_SINGLE: u32 = 8;

/// The revision up to which the changes are fetched at once, and the result of the query for them.
type Fetched = Result<(u64, Option<KvResult>), Error>;

/// The changes of a range of keys, in order and without gaps. See [`KeyValueClient::watch`].
///
/// During an outage of the cluster, the watch waits. It ends with its first error.
/// [`KvRefusal::Compacted`] and [`KvRefusal::TooMuch`] mean that the history that it needs was deleted or is
/// too long: read the keys again, and start another watch.
///
/// A watch is also a [`Stream`], for use with crates such as `futures`.
///
/// ```no_run
/// # async fn example(client: quorate_client::KeyValueClient) -> Result<(), quorate_client::Error> {
/// let mut changes = client.watch(quorate_client::KeyRange::prefix(b"users/")).await?;
/// loop {
///     let event = changes.next().await?;
///     println!("{:?} is now {:?}", event.key, event.item);
/// }
/// # }
/// ```
pub struct Watch {
    client: KeyValueClient,
    keys: KeyRange,
    /// All changes up to this revision are known.
    through: u64,
    /// The number of known changes after that revision.
    skip: u32,
    /// The revision up to which it fetches the changes at once; 0 to wait for the next one.
    until: u64,
    /// The changes that were fetched and not returned yet.
    events: VecDeque<Event>,
    /// Answers since the watch last caught up.
    answers: u32,
    /// The open query. It stays open if the caller drops the future that waits for it.
    open: Option<Pin<Box<dyn Future<Output = Fetched> + Send>>>,
    /// Whether the stream has returned an error.
    has_failed: bool,
    /// Whether it waits for the next revision of the store, instead of the next change of its keys.
    follows_revisions: bool,
}

impl Watch {
    pub(super) fn new(client: KeyValueClient, keys: KeyRange, after: u64) -> Watch {
        Watch {
            client,
            keys,
            through: after,
            skip: 0,
            until: 0,
            events: VecDeque::new(),
            answers: MAX_SINGLE,
            open: None,
            has_failed: false,
            follows_revisions: false,
        }
    }

    /// Makes the watch learn of each revision immediately, even if other keys have changed. It then survives a
    /// compaction at the latest revision, but costs as many queries as a watch of all keys.
    pub fn following_revisions(self) -> Watch {
        Watch { follows_revisions: true, ..self }
    }

    /// Waits for the next change. If this future is dropped, no change is lost.
    pub async fn next(&mut self) -> Result<Event, Error> {
        poll_fn(|context| self.poll_event(context)).await
    }

    fn poll_event(&mut self, context: &mut Context) -> Poll<Result<Event, Error>> {
        loop {
            if let Some(event) = self.events.pop_front() {
                return Poll::Ready(Ok(event));
            }
            ready!(self.poll_fetch(context))?;
        }
    }

    /// Waits for the next changes. Returns all changes of one or more revisions, in order, and the last
    /// revision that they cover. There may be none: then the watch has only learned that.
    #[doc(hidden)]
    pub async fn next_revisions(&mut self) -> Result<(Vec<Event>, u64), Error> {
        let known = self.through;
        loop {
            let is_complete = |event: &&Event| event.revision <= self.through;
            let complete = self.events.iter().take_while(is_complete).count();
            if complete > 0 || self.through > known {
                return Ok((self.events.drain(..complete).collect(), self.through));
            }
            poll_fn(|context| self.poll_fetch(context)).await?;
        }
    }

    /// Makes the next query fetch all changes up to a revision that the store has reached, instead of one by one.
    #[doc(hidden)]
    pub fn catch_up_to(&mut self, revision: u64) {
        if self.open.is_none() && revision > self.through.max(self.until) {
            (self.until, self.answers) = (revision, 0);
        }
    }

    /// All changes up to this revision were returned.
    pub fn revision(&self) -> u64 {
        self.events.front().map_or(self.through, |event| event.revision - 1).min(self.through)
    }

    /// Fetches the next changes, or waits for them for a while.
    fn poll_fetch(&mut self, context: &mut Context) -> Poll<Result<(), Error>> {
        let Watch { through: after, until, skip, .. } = *self;
        let open = self.open.get_or_insert_with(|| {
            let query = Query { keys: self.keys.clone(), after, until, skip };
            let must_catch_up = self.answers >= MAX_SINGLE;
            Box::pin(ask(self.client.clone(), query, must_catch_up, self.follows_revisions))
        });
        let fetched = ready!(open.as_mut().poll(context));
        self.open = None;
        Poll::Ready(match fetched {
            Ok((until, answer)) => self.on_answer(until, answer),
            Err(error) if error.is_outage() => Ok(()),
            Err(error) => Err(error),
        })
    }

    fn on_answer(&mut self, until: u64, result: Option<KvResult>) -> Result<(), Error> {
        if self.answers >= MAX_SINGLE {
            self.answers = 0;
        }
        self.until = until;
        match result {
            // Learns next how far the store is. So a later compaction does not concern this watch.
            None | Some(KvResult::Refused(KvRefusal::Future)) => {
                self.answers = MAX_SINGLE;
                Ok(())
            }
            Some(KvResult::Done { outcome: KvOutcome::Events { events, through }, .. }) => {
                self.answers += 1;
                // The last events may belong to a revision that has more of them.
                let rest = events.iter().filter(|event| event.revision > through).count();
                let known = if through > self.through { 0 } else { self.skip };
                self.skip = known + u32::try_from(rest).unwrap_or(u32::MAX);
                self.through = through;
                self.until = if through >= until { 0 } else { until };
                self.events.extend(events);
                Ok(())
            }
            Some(KvResult::Refused(refusal)) => Err(Error::Service(refusal)),
            Some(KvResult::Done { .. }) => Err(Error::Unreadable),
        }
    }
}

impl Stream for Watch {
    type Item = Result<Event, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context) -> Poll<Option<Self::Item>> {
        if self.has_failed {
            return Poll::Ready(None);
        }
        let event = ready!(self.poll_event(context));
        self.has_failed = event.is_err();
        Poll::Ready(Some(event))
    }
}

/// Asks for changes. If there may be many, learns the latest revision first.
async fn ask(
    client: KeyValueClient,
    query: Query,
    must_catch_up: bool,
    follows_revisions: bool,
) -> Fetched {
    let mut until = query.until;
    if must_catch_up {
        until = match client.recent_revision().await {
            Ok(latest) if latest > query.after => latest,
            // A client that has reached its maximum rate catches up one by one.
            Ok(_) | Err(Error::Service(KvRefusal::Denied(_))) => 0,
            Err(error) => return Err(error),
        };
    }
    if until == 0 && follows_revisions {
        until = query.after.saturating_add(1);
    }
    let query: Blob = KvOperation::Watch(Query { until, ..query }).to_bytes().into();
    let decoded = |result: &[u8]| KvResult::from_bytes(result).map_err(|_| Error::Unreadable);
    let Some(answer) = client.client().wait(query.clone()).await? else {
        return Ok((until, None));
    };
    let result = decoded(&answer.result)?;
    if !matches!(result, KvResult::Refused(ref refusal) if *refusal != KvRefusal::Future) {
        return Ok((until, Some(result)));
    }
    // A replica that lags may not know the current rights yet, and a faulty one could say the same.
    let ordered = client.client().submit_one(query).await?;
    Ok((until, Some(decoded(&ordered.result)?)))
}
