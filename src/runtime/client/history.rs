//! The history of a key: who has changed it, when, and who agreed.

use crate::{Error, KeyValueClient, Receipted};
use quorate_kv::{HistoryPage, HistoryQuery, KvOperation, KvOutcome};

impl KeyValueClient {
    /// Reads one page of a key's history, the latest change first.
    ///
    /// The client needs only the right to read the key, but the query goes through consensus like a
    /// write. To follow a key's changes, use a [`Watch`](crate::Watch) instead of polling.
    ///
    /// ```no_run
    /// use quorate_client::{Error, HistoryQuery, KeyValueClient};
    ///
    /// async fn print_consents(client: &KeyValueClient) -> Result<(), Error> {
    ///     let mut query = HistoryQuery::of("contracts/fee");
    ///     loop {
    ///         let page = client.history(query.clone()).await?;
    ///         for change in page.changes() {
    ///             println!("revision {}: {:?}", change.revision, change.cause);
    ///         }
    ///         let Some(next) = page.next else { return Ok(()) };
    ///         query.until = next;
    ///     }
    /// }
    /// ```
    pub async fn history(&self, query: HistoryQuery) -> Result<HistoryPage, Error> {
        let (_, outcome) = self.execute(KvOperation::History(query)).await?;
        page_of(outcome)
    }

    /// Like [`KeyValueClient::history`], with a receipt that proves the page to others.
    pub async fn history_with_receipt(
        &self,
        query: HistoryQuery,
    ) -> Result<Receipted<HistoryPage>, Error> {
        let Receipted { result, receipt } =
            self.execute_with_receipt(KvOperation::History(query)).await?;
        Ok(Receipted { result: result.and_then(|(_, outcome)| page_of(outcome)), receipt })
    }
}

fn page_of(outcome: KvOutcome) -> Result<HistoryPage, Error> {
    let KvOutcome::History(page) = outcome else { return Err(Error::Unreadable) };
    Ok(page)
}
