//! Watches. Each replica streams the changes of the watched keys, and the client accepts a change
//! once `f + 1` streams agree on it (RD-8).

use crate::subscriptions::Subscription;
use crate::{Error, KeyValueClient};
use futures_core::Stream;
use quorate_kv::{Event, KvOperation, KvOutcome, KvRefusal, WatchQuery as PageQuery};
use quorate_session::WatchProgress;
use quorate_state::stream::{Position, Topic};
use quorate_state::{Denial, KeyRange};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

/// If replicas refuse to stream a watch's events, we fetch the next events through consensus
/// instead. The watch then pauses for this long before it asks for a stream again.
const PAUSE_AFTER_REFUSALS: Duration = Duration::from_millis(200);

impl KeyValueClient {
    /// Starts a watch that returns each change to these keys from now on.
    pub async fn watch(&self, keys: KeyRange) -> Result<Watch, Error> {
        Ok(self.watch_after(keys, self.revision().await?))
    }

    /// Starts a watch that returns each change to these keys after the revision `after`, including
    /// changes that have already happened.
    ///
    /// ```no_run
    /// use quorate_client::{Error, KeyRange, KeyValueClient};
    ///
    /// /// Prints all settings, and then each change of them.
    /// async fn follow(client: &KeyValueClient) -> Result<(), Error> {
    ///     let keys = KeyRange::prefix("settings/");
    ///     let mut settings = client.items(keys.clone()).await?;
    ///     while let Some(item) = settings.next().await? {
    ///         println!("{item:?}");
    ///     }
    ///     let mut changes = client.watch_after(keys, settings.revision());
    ///     loop {
    ///         println!("{:?}", changes.next().await?);
    ///     }
    /// }
    /// ```
    pub fn watch_after(&self, keys: KeyRange, after: u64) -> Watch {
        Watch { learns_names: true, ..self.raw_watch(keys, after).with_previous_of(Vec::new()) }
    }

    /// Starts a watch for [`Watch::next_revisions`], whose events have the previous values.
    #[doc(hidden)]
    pub fn raw_watch(&self, keys: KeyRange, after: u64) -> Watch {
        let previous = vec![KeyRange::all()].into();
        Watch {
            client: self.clone(),
            topic: Topic { keys, previous, reports_revisions: false },
            position: Position::after(after),
            events: VecDeque::new(),
            subscription: None,
            open: None,
            learns_names: false,
            has_failed: false,
        }
    }
}

/// The next events, and the position after them.
struct Fetched {
    events: Vec<Event>,
    position: Position,
    /// The subscription from which to take the events after `position`, or `None` if the watch has
    /// to subscribe again.
    subscription: Option<Arc<Subscription>>,
}

type OpenRequest = Pin<Box<dyn Future<Output = Result<Fetched, Error>> + Send>>;

/// The changes of a range of keys, in order and without gaps. See [`KeyValueClient::watch`].
///
/// During an outage of the cluster, the watch keeps waiting. It ends after its first error.
/// [`Refusal::Compacted`](crate::Refusal::Compacted) means that changes which the watch had not
/// received yet were deleted from the history. In that case, read the keys again and start a new
/// watch.
///
/// A watch is also a [`Stream`], for use with crates such as `futures`.
///
/// ```no_run
/// # async fn example(client: quorate_client::KeyValueClient) -> Result<(), quorate_client::Error> {
/// let mut changes = client.watch(quorate_client::KeyRange::prefix("users/")).await?;
/// loop {
///     let event = changes.next().await?;
///     println!("{:?} is now {:?}", event.key, event.item);
/// }
/// # }
/// ```
pub struct Watch {
    client: KeyValueClient,
    topic: Topic,
    /// All events before this position were received.
    position: Position,
    /// The events that were received and not returned yet.
    events: VecDeque<Event>,
    subscription: Option<Arc<Subscription>>,
    /// The request in progress for the next events. We store it here so that no events are lost if
    /// the caller drops the future that waits for them.
    open: Option<OpenRequest>,
    /// Whether the names of the writers are looked up before their events are queued.
    learns_names: bool,
    /// Whether the stream has returned an error.
    has_failed: bool,
}

quorate_core::debug_as_name!(Watch);

impl Watch {
    /// Makes the watch advance to each new revision immediately, even if only unwatched keys have
    /// changed. A watch fails if the history is compacted beyond its position, so keeping up lets
    /// it survive a compaction at the latest revision. In return, it costs as many messages as a
    /// watch of all keys.
    pub fn following_revisions(self) -> Watch {
        let topic = Topic { reports_revisions: true, ..self.topic };
        Watch { topic, subscription: None, open: None, ..self }
    }

    /// Leaves out the previous values, except for keys in these ranges.
    #[doc(hidden)]
    pub fn with_previous_of(self, ranges: Vec<KeyRange>) -> Watch {
        let topic = Topic { previous: ranges.into(), ..self.topic };
        Watch { topic, subscription: None, open: None, ..self }
    }

    /// Waits for the next change. If this future is dropped, no change is lost.
    pub async fn next(&mut self) -> Result<crate::Event, Error> {
        poll_fn(|context| self.poll_event(context)).await
    }

    fn poll_event(&mut self, context: &mut Context) -> Poll<Result<crate::Event, Error>> {
        loop {
            if let Some(event) = self.events.pop_front() {
                return Poll::Ready(Ok(crate::Event::new(event, &self.client.known_writers())));
            }
            ready!(self.poll_fetch(context))?;
        }
    }

    /// Waits for the next changes. Returns all changes of one or more revisions, in order, and the
    /// last revision that they cover. The list is empty if the watch has advanced to a later
    /// revision without any watched key changing.
    #[doc(hidden)]
    pub async fn next_revisions(&mut self) -> Result<(Vec<Event>, u64), Error> {
        self.next_revisions_in_steps(|| {}).await
    }

    /// Like [`Watch::next_revisions`], and calls `on_step` whenever the watch advances, also within
    /// a revision.
    #[doc(hidden)]
    pub async fn next_revisions_in_steps(
        &mut self,
        on_step: impl Fn(),
    ) -> Result<(Vec<Event>, u64), Error> {
        let known = self.position.through;
        loop {
            let through = self.position.through;
            let complete = self.events.partition_point(|event| event.revision <= through);
            if complete > 0 || through > known {
                return Ok((self.events.drain(..complete).collect(), through));
            }
            let before = self.position;
            poll_fn(|context| self.poll_fetch(context)).await?;
            if self.position > before {
                on_step();
            }
        }
    }

    /// The revision up to which this watch has returned all changes.
    pub fn revision(&self) -> u64 {
        let through = self.position.through;
        self.events.front().map_or(through, |event| event.revision - 1).min(through)
    }

    /// Waits for the next events, or for a later revision without any.
    fn poll_fetch(&mut self, context: &mut Context) -> Poll<Result<(), Error>> {
        if self.open.is_none() && self.subscription.is_none() {
            // We validate the range before subscribing. If a key made the message exceed the size
            // limit, the replicas would close the client's connections.
            KvOperation::CheckRead(self.topic.keys.clone()).check().map_err(Error::Refused)?;
        }
        let open = self.open.get_or_insert_with(|| {
            let subscribe =
                || Arc::new(Subscription { topic: self.topic.clone(), from: self.position });
            let subscription = self.subscription.take().unwrap_or_else(subscribe);
            let client = self.client.clone();
            let from = self.position;
            let learns_names = self.learns_names;
            Box::pin(async move {
                let fetched = fetch(&client, subscription, from).await?;
                if learns_names {
                    client.writers_of(&fetched.events).await?;
                }
                Ok(fetched)
            })
        });
        let fetched = ready!(open.as_mut().poll(context));
        self.open = None;
        let Fetched { events, position, subscription } = fetched?;
        self.events.extend(events);
        self.position = position;
        self.subscription = subscription;
        Poll::Ready(Ok(()))
    }
}

impl Stream for Watch {
    type Item = Result<crate::Event, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context) -> Poll<Option<Self::Item>> {
        if self.has_failed {
            return Poll::Ready(None);
        }
        let event = ready!(self.poll_event(context));
        self.has_failed = event.is_err();
        Poll::Ready(Some(event))
    }
}

async fn fetch(
    client: &KeyValueClient,
    subscription: Arc<Subscription>,
    from: Position,
) -> Result<Fetched, Error> {
    match client.client().progress(Arc::clone(&subscription)).await? {
        WatchProgress::Events(events, position) => {
            let events = events
                .iter()
                .map(|event| Event::from_bytes(event))
                .collect::<Result<_, _>>()
                .map_err(|_| Error::Unreadable)?;
            Ok(Fetched { events, position, subscription: Some(subscription) })
        }
        WatchProgress::Refused => {
            let topic = subscription.topic.clone();
            drop(subscription);
            let (events, position) = order_page(client, &topic, from).await?;
            tokio::time::sleep(PAUSE_AFTER_REFUSALS).await;
            Ok(Fetched { events, position, subscription: None })
        }
    }
}

/// Fetches the next page of events through consensus, after replicas have refused to stream it. A
/// replica may refuse only because it is lagging, whereas a refusal of the ordered query is final
/// (RD-8).
async fn order_page(
    client: &KeyValueClient,
    topic: &Topic,
    from: Position,
) -> Result<(Vec<Event>, Position), Error> {
    let query =
        PageQuery { keys: topic.keys.clone(), after: from.through, until: 0, skip: from.events };
    let (mut events, through) = match client.execute(KvOperation::Watch(query)).await {
        Ok((_, KvOutcome::Events { events, through })) => (events.0, through),
        Ok(_) => return Err(Error::Unreadable),
        Err(Error::Refused(KvRefusal::Denied(Denial::RateLimited { retry_after }))) => {
            tokio::time::sleep(Duration::from_micros(retry_after.0)).await;
            return Ok((Vec::new(), from));
        }
        Err(error) if error.is_outage() => return Ok((Vec::new(), from)),
        Err(error) => return Err(error),
    };
    for event in &mut events {
        event.previous.take_if(|_| !topic.previous.iter().any(|keys| keys.contains(&event.key)));
    }
    let position = from.after_page(events.iter().map(|event| event.revision), through);
    Ok((events, position))
}
