//! Answers the machine's questions with the client library.

use super::Driver;
use crate::convert::key_value;
use crate::errors::patiently;
use crate::state_machine::health::Size;
use crate::state_machine::{Change, Machine, Page, Question, Reply, Ticket, Topic};
use quorate_client::internal::{ReadMode, current_epoch, party_bytes, probe};
use quorate_client::{Client, Error, KeyValueClient};
use quorate_kv::{KvOperation, KvOutcome, KvResult, Range};
use quorate_net::node_status::{MAX_REQUEST_WAIT, is_data_full};
use quorate_session::mirror::RevisionCheck;
use quorate_state::KeyRange;
use std::sync::{Arc, Weak};
use tokio::sync::Notify;
use tokio::time::timeout;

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

    fn reply(&self, reply: Result<Reply, Error>) {
        self.tell(|machine| machine.on_reply(self.ticket, reply));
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
        // Only a reply frees the list's place in the machine. We read in a separate task, so that
        // even a panic leads to a reply.
        Question::List(range) => {
            tokio::spawn(read(client, range)).await.unwrap_or(Err(Error::Closed))
        }
        Question::Watch(topic) => return Box::pin(watch(&client, topic, &asker)).await,
        Question::Previous { key, revision } => {
            let found = Box::pin(client.raw_get(&key, Some(revision))).await;
            found.map(|item| Reply::Previous(item.map(key_value)))
        }
        Question::Enter { name, lease, value } => {
            Box::pin(patiently(|| client.enter_queue(&name, lease, &value)))
                .await
                .map(Reply::Entered)
        }
        Question::Place { name, entry } => {
            Box::pin(patiently(|| client.place_in_queue(&name, &entry))).await.map(Reply::Placed)
        }
        Question::Reached => reached(client.client()).await,
        Question::Probe => Ok(Box::pin(probe_with_size(client.client())).await),
        Question::Size => {
            let client = client.client();
            Box::pin(size(client, is_party_full(client))).await.map(Reply::Size)
        }
        Question::Inquire => Ok(Box::pin(inquire(client.client())).await),
    };
    asker.reply(reply);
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

/// Passes each result on, until the machine forgets the question.
async fn watch(client: &KeyValueClient, topic: Topic, asker: &Asker) {
    let mut watch = client.raw_watch(topic.keys, topic.after).with_previous_of(topic.previous);
    if topic.follows_revisions {
        watch = watch.following_revisions();
    }
    loop {
        let next = watch.next_revisions_in_steps(|| asker.note_progress()).await;
        asker.reply(next.map(|(events, through)| {
            Reply::Changes(events.into_iter().map(Change::from).collect(), through)
        }));
        asker.continued.notified().await;
    }
}

async fn probe_with_size(client: &Client) -> Reply {
    let (is_executed, size) = tokio::join!(
        probe(client, MAX_REQUEST_WAIT),
        timeout(MAX_REQUEST_WAIT, size(client, is_party_full(client)))
    );
    Reply::Probed { is_executed, size: size.ok().and_then(Result::ok) }
}

async fn inquire(client: &Client) -> Reply {
    // The responses name the current epoch, whose members may be others.
    let read = client.read_each(KvOperation::Revision.to_bytes().into());
    // A replica that has waited for long learns from an executed request that the cluster works.
    let ordered = probe(client, MAX_REQUEST_WAIT);
    let _ = tokio::join!(read, ordered);
    Reply::Inquired
}

/// Only the replicas' status tells a client how much its party has stored. Asking for it takes a
/// new connection to each replica, so only the machine does that, at a limited rate.
async fn is_party_full(client: &Client) -> Option<bool> {
    let used = party_bytes(client, MAX_REQUEST_WAIT / 2).await;
    let quota = current_epoch(client).parameters.party_quota();
    used.map(|bytes| is_data_full(bytes, quota))
}

/// Reads the size of the store while the caller finds out about the party's quota.
pub(crate) async fn size(
    client: &Client,
    is_party_full: impl Future<Output = Option<bool>>,
) -> Result<Size, Error> {
    let query = KvOperation::Size.to_bytes().into();
    let (answers, is_party_full) = tokio::join!(client.read_each(query), is_party_full);
    let answers = answers?;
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
    let revision = answers.reached(revisions).ok_or(Error::Unreadable)?;
    let data_bytes = answers.reached(sizes).ok_or(Error::Unreadable)?;
    let quota_bytes = current_epoch(client).parameters.data_bytes;
    Ok(Size { revision, data_bytes, quota_bytes, is_party_full })
}
