//! Answers the machine's questions with the client library.

use super::Driver;
use crate::convert::key_value;
use crate::decisions::health::Condition;
use crate::decisions::{Change, Machine, PAUSE, Page, Question, Reply, Ticket, Topic};
use crate::errors::{self, patiently};
use quorate_client::internal::{current_epoch, probe};
use quorate_client::{Client, Error, KeyValueClient, ReadMode};
use quorate_kv::{Event, KvOperation, KvOutcome, KvResult, Range};
use quorate_net::status::{MAX_REQUEST_WAIT, is_data_full};
use quorate_session::mirror::RevisionCheck;
use quorate_state::KeyRange;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{sleep, timeout};

/// Limits the pages that applications read from the cluster at the same time. More would hold up writes
/// and renewals of leases, because the client library has a limit for all requests.
static LISTS: Semaphore = Semaphore::const_new(256);

/// The way back to the machine.
pub(super) struct Asker {
    pub(super) driver: Weak<Driver>,
    pub(super) ticket: Ticket,
    pub(super) continued: Arc<Notify>,
}

impl Asker {
    fn tell(&self, input: impl FnOnce(&mut Machine)) {
        if let Some(driver) = self.driver.upgrade() {
            driver.with(input);
        }
    }

    fn note_progress(&self) {
        self.tell(|machine| machine.on_progress(self.ticket));
    }
}

/// The rare questions are boxed, so that the task of a frequent one stays small.
pub(super) async fn ask(client: KeyValueClient, question: Question, asker: Asker) {
    let reply = match question {
        Question::Check(keys) => check(client.client(), keys).await,
        Question::Order(operation) => {
            let executed = patiently(|| client.execute(operation.clone())).await;
            executed.map(|(at, outcome)| Reply::Executed(at.revision, outcome))
        }
        Question::Read(range) => read(client, range).await,
        Question::List(range) => {
            with_permit(&LISTS, Box::pin(read(client, range))).await.unwrap_or(Err(Error::Closed))
        }
        Question::Watch(topic) => Err(Box::pin(watch(&client, topic, &asker)).await),
        Question::Enter { name, lease, value } => {
            Box::pin(patiently(|| client.enter_queue(&name, lease, &value)))
                .await
                .map(Reply::Entered)
        }
        Question::Place { name, entry } => {
            Box::pin(patiently(|| client.place_in_queue(&name, &entry))).await.map(Reply::Placed)
        }
        Question::Reached => reached(client.client()).await,
        Question::Probe => Ok(Reply::Probed(Box::pin(condition(client.client())).await)),
        Question::Inquire => Ok(Box::pin(inquire(client.client())).await),
    };
    asker.tell(|machine| machine.on_reply(asker.ticket, reply));
}

async fn check(client: &Client, keys: Option<KeyRange>) -> Result<Reply, Error> {
    let responses =
        client.check_revision(RevisionCheck::query(keys.as_ref()).to_bytes().into()).await?;
    RevisionCheck::of_responses(keys, &responses).map(Reply::Checked).ok_or(Error::Unreadable)
}

async fn reached(client: &Client) -> Result<Reply, Error> {
    let responses = client.check_revision(KvOperation::Revision.to_bytes().into()).await?;
    Ok(Reply::Reached(responses.reached(responses.revisions()).unwrap_or(0)))
}

async fn read(client: KeyValueClient, range: Range) -> Result<Reply, Error> {
    let found = patiently(|| client.range(range.clone(), ReadMode::Quorum)).await?.found;
    let items = found.items.into_iter().map(key_value).collect();
    Ok(Reply::Page(Page { items, count: found.count, next: found.next }))
}

/// Runs a read to its end, even if the caller stops waiting: the session keeps the read open, so it
/// must keep its permit.
async fn with_permit<T: Send + 'static>(
    permits: &'static Semaphore,
    read: impl Future<Output = T> + Send + 'static,
) -> Option<T> {
    let permit = permits.acquire().await;
    let task = tokio::spawn(async move {
        let _permit = permit;
        read.await
    });
    task.await.ok()
}

/// Passes changes on, until the cluster refuses for good.
async fn watch(client: &KeyValueClient, topic: Topic, asker: &Asker) -> Error {
    let mut watch = client.watch_after(topic.keys, topic.after).with_previous_of(topic.previous);
    if topic.follows_revisions {
        watch = watch.following_revisions();
    }
    loop {
        match watch.next_revisions_in_steps(|| asker.note_progress()).await {
            Ok((mut events, through)) => {
                for event in &mut events {
                    complete(client, event, asker).await;
                }
                let changes = events.into_iter().map(Change::from).collect();
                asker.tell(|machine| {
                    machine.on_reply(asker.ticket, Ok(Reply::Changes(changes, through)))
                });
                asker.continued.notified().await;
            }
            Err(error) if errors::is_final(&error) => return error,
            Err(error) => {
                tracing::debug!(%error, "no changes of keys");
                sleep(PAUSE.into()).await;
            }
        }
    }
}

/// Reads the previous value if an event leaves it out, because both are large.
async fn complete(client: &KeyValueClient, event: &mut Event, asker: &Asker) {
    if event.previous.as_ref().is_none_or(|previous| previous.version > 0) {
        return;
    }
    event.previous = loop {
        match client.get_at(&event.key, event.revision - 1).await {
            Ok(found) => break found,
            Err(Error::Closed) => break None,
            // The history was deleted meanwhile.
            Err(error) if errors::is_final(&error) => break None,
            Err(_) => sleep(PAUSE.into()).await,
        }
    };
    // On a slow link, all of them together may take long.
    asker.note_progress();
}

async fn condition(client: &Client) -> Condition {
    let (is_executed, size) =
        tokio::join!(probe(client, MAX_REQUEST_WAIT), timeout(MAX_REQUEST_WAIT, size(client)));
    match size {
        _ if !is_executed => Condition::Unavailable,
        Ok(Ok(Size { is_full: true, .. })) => Condition::Full,
        _ => Condition::Healthy,
    }
}

/// Takes at least a second, which paces the next one.
async fn inquire(client: &Client) -> Reply {
    // The responses name the current epoch, whose members may be others.
    let read = client.read_each(KvOperation::Revision.to_bytes().into());
    // A replica that has waited for long learns from an executed request that the cluster works.
    let ordered = probe(client, MAX_REQUEST_WAIT);
    let _ = tokio::join!(read, ordered, sleep(Duration::from_secs(1)));
    Reply::Inquired
}

/// Numbers that a correct replica has reached.
#[derive(Clone, Copy)]
pub(crate) struct Size {
    pub(crate) revision: u64,
    /// This leaves the history out, which has a limit of its own and never fills the store. So the
    /// store is full when this reaches the quota, as etcd's alerts assume.
    pub(crate) data_bytes: u64,
    pub(crate) quota_bytes: u64,
    pub(crate) is_full: bool,
}

pub(crate) async fn size(client: &Client) -> Result<Size, Error> {
    let query = KvOperation::Size.to_bytes().into();
    let answers = client.read_each(query).await?;
    let mut revisions = Vec::new();
    let mut sizes = Vec::new();
    for result in &answers.results {
        if let Ok(KvResult::Done { revision, outcome: KvOutcome::Size { data_bytes, .. } }) =
            KvResult::from_bytes(result)
        {
            revisions.push(revision);
            sizes.push(data_bytes);
        }
    }
    let revision = answers.reached(revisions).unwrap_or(0);
    let data_bytes = answers.reached(sizes).unwrap_or(0);
    let quota_bytes = current_epoch(client).parameters.data_bytes;
    let is_full = is_data_full(data_bytes, quota_bytes);
    Ok(Size { revision, data_bytes, quota_bytes, is_full })
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::oneshot;

    #[tokio::test]
    async fn abandoned_read_keeps_its_permit_until_it_ends() {
        static PERMITS: Semaphore = Semaphore::const_new(1);
        let (end, read) = oneshot::channel::<()>();
        tokio::select! {
            biased;
            _ = with_permit(&PERMITS, read) => panic!("the read has not ended"),
            () = std::future::ready(()) => {}
        }
        assert_eq!(PERMITS.available_permits(), 0);
        end.send(()).expect("the read is still open");
        drop(PERMITS.acquire().await);
    }
}
