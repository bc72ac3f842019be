//! Leader election, built on locks.

use crate::{Error, Found, Item, KeyValueClient, Lock, Watch};
use quorate_kv::{KvRefusal, Range};
use quorate_session::lease::queue;
use std::time::Duration;

/// An election. Its leader is the client that holds the [`Lock`] of the same name.
///
/// ```no_run
/// # async fn example(client: quorate_client::KeyValueClient) -> Result<(), quorate_client::Error> {
/// let election = client.election("scheduler");
/// let leadership = election.campaign("host-1", std::time::Duration::from_secs(15)).await?;
/// println!("leading with token {}", leadership.token());
/// leadership.unlock().await?;
/// println!("the successor: {:?}", election.leader().await?.item);
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Election {
    client: KeyValueClient,
    name: Vec<u8>,
}

quorate_core::debug_as_name!(Election);

impl KeyValueClient {
    /// The election with this name.
    pub fn election(&self, name: impl AsRef<[u8]>) -> Election {
        Election { client: self.clone(), name: name.as_ref().to_vec() }
    }
}

impl Election {
    /// Waits until this client is the leader. Other clients then see `value` as the leader's value.
    /// To resign, release the returned lock.
    ///
    /// Fails with [`Refusal::NoLease`](crate::Refusal::NoLease) if the candidate loses its lease or
    /// its key while it waits.
    pub async fn campaign(&self, value: impl AsRef<[u8]>, ttl: Duration) -> Result<Lock, Error> {
        self.client.lock(&self.name, value.as_ref(), ttl).await
    }

    /// The key and value of the leader, if there is one. [`Item::created`] is its fencing token.
    pub async fn leader(&self) -> Result<Found, Error> {
        self.client.find(Range { limit: 1, ..queue(&self.name) }).await
    }

    /// Follows the leaders, beginning with the current one.
    pub async fn observe(&self) -> Result<Leaders, Error> {
        let changes = self.client.watch(queue(&self.name).keys).await?;
        Ok(Leaders { election: self.clone(), changes, must_read: true, last: None })
    }
}

/// The successive leaders of an [`Election`]. A leader that resigns quickly may be skipped.
///
/// ```no_run
/// # async fn example(client: quorate_client::KeyValueClient) -> Result<(), quorate_client::Error> {
/// let mut leaders = client.election("scheduler").observe().await?;
/// loop {
///     println!("{:?}", leaders.next().await?.map(|leader| leader.value));
/// }
/// # }
/// ```
pub struct Leaders {
    election: Election,
    changes: Watch,
    /// Whether the candidates may have changed since the last read.
    must_read: bool,
    /// The fencing token of the leader that was returned last, or 0 if there was no leader.
    last: Option<u64>,
}

quorate_core::debug_as_name!(Leaders);

impl Leaders {
    /// Waits for the next leader; `None` means that no client leads.
    ///
    /// This method keeps waiting during an outage of the cluster. It is cancel-safe: if you drop
    /// the future, no change is lost.
    pub async fn next(&mut self) -> Result<Option<Item>, Error> {
        loop {
            let leader = match self.read_after_change().await {
                Err(error) if error.is_outage() => continue,
                found => found?,
            };
            let token = leader.as_ref().map_or(0, |leader| leader.created);
            if self.last.replace(token) != Some(token) {
                return Ok(leader);
            }
        }
    }

    async fn read_after_change(&mut self) -> Result<Option<Item>, Error> {
        if !self.must_read {
            match self.changes.next().await {
                // The watch has missed changes. We only need the current leader, so we start a new
                // watch and read the leader again.
                Err(Error::Refused(KvRefusal::Compacted)) => {
                    self.changes = self.election.observe().await?.changes;
                }
                change => drop(change?),
            }
            self.must_read = true;
        }
        let leader = self.election.leader().await?.item;
        self.must_read = false;
        Ok(leader)
    }
}
