//! Lists of keys, read in pages.

use crate::{Error, Item, KeyValueClient};
use futures_core::Stream;
use quorate_kv::Range;
use quorate_state::KeyRange;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

impl KeyValueClient {
    /// Lists the keys of a range with their values, however many there are, at the latest revision.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::KeyValueClient) -> Result<(), quorate_client::Error> {
    /// let mut users = client.items(quorate_client::KeyRange::prefix("users/")).await?;
    /// while let Some(user) = users.next().await? {
    ///     println!("{:?}: {:?}", user.key, user.value);
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn items(&self, keys: KeyRange) -> Result<Items, Error> {
        Items::open(self, keys, 0).await
    }

    /// Like [`KeyValueClient::items`], as the keys were at a revision.
    pub async fn items_at(&self, keys: KeyRange, revision: u64) -> Result<Items, Error> {
        // To the replicas, revision 0 would mean the latest one.
        Items::open(self, keys, revision.max(1)).await
    }
}

/// The keys of a range with their values, in order and at one revision. See
/// [`KeyValueClient::items`].
///
/// [`Refusal::Compacted`](crate::Refusal::Compacted) means that the revision being read was deleted
/// in the meantime. After an outage, you can call [`Items::next`] again.
///
/// This is also a [`Stream`], for use with crates such as `futures`. The stream ends after its
/// first error.
pub struct Items {
    client: KeyValueClient,
    page: Page,
    /// Whether the stream has returned an error.
    has_failed: bool,
    /// The read in progress for the next page. We store it here so that it continues if the caller
    /// drops the future that waits for it.
    open: Option<OpenRead>,
}

quorate_core::debug_as_name!(Items);

type OpenRead = Pin<Box<dyn Future<Output = Result<Page, Error>> + Send>>;

struct Page {
    revision: u64,
    /// The items that were read and not returned yet.
    items: VecDeque<Item>,
    /// The keys that remain to be read, or `None` on the last page.
    rest: Option<KeyRange>,
}

async fn read_page(client: KeyValueClient, keys: KeyRange, revision: u64) -> Result<Page, Error> {
    let range = Range { revision, ..Range::of(keys.clone()) };
    let (revision, found) = client.read_page(range).await?;
    let items = client.name_items(found.items).await?.into();
    Ok(Page { revision, items, rest: found.next.map(|from| KeyRange { from, ..keys }) })
}

impl Items {
    async fn open(client: &KeyValueClient, keys: KeyRange, revision: u64) -> Result<Items, Error> {
        let page = read_page(client.clone(), keys, revision).await?;
        Ok(Items { client: client.clone(), page, has_failed: false, open: None })
    }

    /// The next key with its value, or `None` after the last one.
    pub async fn next(&mut self) -> Result<Option<Item>, Error> {
        poll_fn(|context| self.poll_item(context)).await
    }

    /// The revision at which the keys are read. To follow later changes, start a
    /// [watch](KeyValueClient::watch_after) after this revision.
    pub fn revision(&self) -> u64 {
        self.page.revision
    }

    fn poll_item(&mut self, context: &mut Context) -> Poll<Result<Option<Item>, Error>> {
        loop {
            if let Some(item) = self.page.items.pop_front() {
                return Poll::Ready(Ok(Some(item)));
            }
            let Some(rest) = &self.page.rest else { return Poll::Ready(Ok(None)) };
            let open = self.open.get_or_insert_with(|| {
                Box::pin(read_page(self.client.clone(), rest.clone(), self.page.revision))
            });
            let page = ready!(open.as_mut().poll(context));
            self.open = None;
            self.page = page?;
        }
    }
}

impl Stream for Items {
    type Item = Result<Item, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context) -> Poll<Option<Self::Item>> {
        if self.has_failed {
            return Poll::Ready(None);
        }
        let item = ready!(self.poll_item(context));
        self.has_failed = item.is_err();
        Poll::Ready(item.transpose())
    }
}
