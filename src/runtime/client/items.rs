//! Long ranges of keys, read in parts.

use super::KeyValueClient;
use super::error::Error;
use super::key_value::{ListResult, ReadMode};
use futures_core::Stream;
use quorate_kv::{Item, Range};
use quorate_state::KeyRange;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

/// One page of the range, with the revision at which it was read.
type Part = Result<(u64, ListResult), Error>;

/// The keys of a range with their values, in order and at one revision. See
/// [`KeyValueClient::items`].
///
/// The iteration ends after its first error. [`KvRefusal::Compacted`](crate::KvRefusal::Compacted)
/// means that the revision being read was deleted by a compaction in the meantime.
///
/// This is also a [`Stream`], for use with crates such as `futures`.
///
/// ```no_run
/// # async fn example(client: quorate_client::KeyValueClient) -> Result<(), quorate_client::Error> {
/// let mut users = client.items(quorate_client::KeyRange::prefix("users/"));
/// while let Some(user) = users.next().await? {
///     println!("{:?}: {:?}", user.key, user.value);
/// }
/// # Ok(()) }
/// ```
pub struct Items {
    client: KeyValueClient,
    /// The range of keys that remains to be read, or `None` after the last page.
    rest: Option<KeyRange>,
    /// The revision at which all pages are read, or 0 until the first page has arrived.
    revision: u64,
    /// The items that were read and not returned yet.
    items: VecDeque<Item>,
    /// The read in progress for the next page of keys. We store it here so that it continues if the
    /// caller drops the future that waits for it.
    open: Option<Pin<Box<dyn Future<Output = Part> + Send>>>,
}

quorate_core::debug_as_name!(Items);

impl Items {
    pub(super) fn new(client: KeyValueClient, keys: KeyRange) -> Items {
        Items { client, rest: Some(keys), revision: 0, items: VecDeque::new(), open: None }
    }

    /// The next key with its value; none after the last one.
    pub async fn next(&mut self) -> Result<Option<Item>, Error> {
        poll_fn(|context| self.poll_item(context)).await
    }

    /// The revision at which the keys are read. To follow later changes, start a
    /// [watch](KeyValueClient::watch_after) after this revision. The value is 0 until the first
    /// item, or the end of an empty range, has been returned.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    fn poll_item(&mut self, context: &mut Context) -> Poll<Result<Option<Item>, Error>> {
        loop {
            if let Some(item) = self.items.pop_front() {
                return Poll::Ready(Ok(Some(item)));
            }
            let Some(rest) = &self.rest else { return Poll::Ready(Ok(None)) };
            let open = self.open.get_or_insert_with(|| {
                let client = self.client.clone();
                let keys = rest.clone();
                let known = self.revision;
                Box::pin(async move {
                    let revision = if known > 0 { known } else { client.revision().await? };
                    let range = Range { revision, ..Range::of(keys) };
                    let read = client.range(range, ReadMode::Quorum).await?;
                    Ok((revision, read.found))
                })
            });
            let part = ready!(open.as_mut().poll(context));
            self.open = None;
            let rest = self.rest.take();
            let (revision, ListResult { items, next, .. }) = part?;
            self.rest = rest.zip(next).map(|(rest, from)| KeyRange { from, ..rest });
            self.revision = revision;
            self.items.extend(items);
        }
    }
}

impl Stream for Items {
    type Item = Result<Item, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context) -> Poll<Option<Self::Item>> {
        self.poll_item(context).map(Result::transpose)
    }
}
