//! Transactions, with their conditions and actions.

use crate::raw::RawReceipted;
use crate::{Error, KeyValueClient, Receipted, Written};
use quorate_kv::{self as raw, Block, Delete, KvOperation, LeaseId, Relation, Target};
use quorate_state::KeyRange;

impl KeyValueClient {
    /// Builds a transaction: several actions that take effect together, or not at all.
    ///
    /// ```no_run
    /// use quorate_client::{Action, Compare, Error, KeyValueClient};
    ///
    /// /// Moves a task from one queue to another, unless another client was faster.
    /// async fn take(client: &KeyValueClient) -> Result<bool, Error> {
    ///     let taken = client
    ///         .txn()
    ///         .when(Compare::exists("open/7"))
    ///         .then(Action::delete("open/7"))
    ///         .then(Action::put("active/7", "host-1"))
    ///         .commit()
    ///         .await?;
    ///     Ok(taken.has_matched)
    /// }
    /// ```
    pub fn txn(&self) -> Txn<'_> {
        Txn { client: self, block: Block::default() }
    }
}

/// A transaction that is being built. See [`KeyValueClient::txn`].
#[must_use = "a transaction has no effect before it is committed"]
pub struct Txn<'a> {
    client: &'a KeyValueClient,
    block: Block,
}

quorate_core::debug_as_name!(Txn '_);

impl Txn<'_> {
    /// Adds a condition. It sees the store as it was before the transaction.
    pub fn when(mut self, compare: Compare) -> Self {
        self.block.compares.0.push(compare.0);
        self
    }

    /// Adds an action that is executed if all conditions hold.
    pub fn then(mut self, action: Action) -> Self {
        self.block.then.0.push(action.0);
        self
    }

    /// Adds an action that is executed if any condition fails.
    pub fn otherwise(mut self, action: Action) -> Self {
        self.block.otherwise.0.push(action.0);
        self
    }

    /// Executes the transaction.
    pub async fn commit(self) -> Result<Written, Error> {
        self.client.write(KvOperation::Txn(vec![self.block].into())).await
    }

    /// Executes the transaction, and requests a receipt that others can verify offline, with
    /// [`verify`](crate::verify) or with `quorate receipt verify`.
    ///
    /// ```no_run
    /// use quorate_client::{Action, KeyValueClient};
    ///
    /// # async fn example(client: KeyValueClient) -> Result<(), Box<dyn std::error::Error>> {
    /// let paid = client.txn().then(Action::put("invoice/7", "paid")).commit_with_receipt().await?;
    /// println!("written at revision {}", paid.result?.revision);
    /// std::fs::write("invoice-7.receipt", paid.receipt?)?;
    /// # Ok(()) }
    /// ```
    pub async fn commit_with_receipt(self) -> Result<Receipted<Written>, Error> {
        let operation = KvOperation::Txn(vec![self.block].into());
        let RawReceipted { result, receipt } = self.client.execute_with_receipt(operation).await?;
        let written = match result {
            Ok((at, outcome)) => Ok(Written::new(self.client, at, outcome).await),
            Err(refusal) => Err(refusal),
        };
        Ok(Receipted::new(written, receipt))
    }
}

/// A step of a transaction. To attach a key to a lease, use
/// [`Lease::attached`](crate::Lease::attached).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Action(pub(crate) raw::Action);

impl Action {
    /// Reads a key, which you will find in [`Written::items`].
    pub fn get(key: impl AsRef<[u8]>) -> Action {
        Action(raw::Action::get(key))
    }

    /// Writes a key.
    pub fn put(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Action {
        Action(raw::Action::put(key, value))
    }

    /// Deletes a key.
    pub fn delete(key: impl AsRef<[u8]>) -> Action {
        Action(raw::Action::delete(key))
    }

    /// Deletes all keys of a range.
    pub fn delete_all(keys: KeyRange) -> Action {
        Action(raw::Action::Delete(Delete { keys, returns_previous: false }))
    }
}

/// A condition of a transaction. To write only while you hold a lock, use
/// [`Lock::is_owner`](crate::Lock::is_owner).
///
/// The numbers of a key that does not exist are all 0, and any comparison of its value fails.
///
/// ```
/// use quorate_client::{Compare, KeyRange};
///
/// let is_unchanged = Compare::modified("price", 12);
/// let is_recent = Compare::modified("price", 12).greater();
/// let none_has_changed = Compare::unchanged_since(KeyRange::prefix("prices/"), 12);
/// ```
#[derive(Clone, PartialEq, Eq, Debug)]
#[must_use]
pub struct Compare(raw::Compare);

impl Compare {
    /// The key exists.
    pub fn exists(key: impl AsRef<[u8]>) -> Compare {
        Compare(raw::Compare::exists(key))
    }

    /// The key does not exist.
    pub fn absent(key: impl AsRef<[u8]>) -> Compare {
        Compare(raw::Compare::absent(key))
    }

    /// The key has this value.
    pub fn value(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Compare {
        Compare(raw::Compare::value(key, value))
    }

    /// The key was last written at this revision.
    pub fn modified(key: impl AsRef<[u8]>, revision: u64) -> Compare {
        Compare(raw::Compare::modified(key, revision))
    }

    /// The key was created at this revision.
    pub fn created(key: impl AsRef<[u8]>, revision: u64) -> Compare {
        Compare::equal(KeyRange::single(key), Target::Created(revision))
    }

    /// The key has been written this many times since it was created.
    pub fn version(key: impl AsRef<[u8]>, version: u64) -> Compare {
        Compare::equal(KeyRange::single(key), Target::Version(version))
    }

    /// The key is attached to the lease with this [ID](crate::Lease::id).
    pub fn lease(key: impl AsRef<[u8]>, lease: u64) -> Compare {
        Compare::equal(KeyRange::single(key), Target::Lease(LeaseId(lease)))
    }

    /// No key of the range was written after this revision. A deletion goes unnoticed, because only
    /// the keys that exist are compared.
    pub fn unchanged_since(keys: KeyRange, revision: u64) -> Compare {
        Compare::equal(keys, Target::Modified(revision.saturating_add(1))).less()
    }

    /// Requires that the key's value or number differs from the given one, instead of being equal.
    pub fn different(self) -> Compare {
        Compare(raw::Compare { relation: Relation::NotEqual, ..self.0 })
    }

    /// Requires that the key's value or number is greater than the given one.
    pub fn greater(self) -> Compare {
        Compare(raw::Compare { relation: Relation::Greater, ..self.0 })
    }

    /// Requires that the key's value or number is less than the given one.
    pub fn less(self) -> Compare {
        Compare(raw::Compare { relation: Relation::Less, ..self.0 })
    }

    fn equal(keys: KeyRange, target: Target) -> Compare {
        Compare(raw::Compare { keys, target, relation: Relation::Equal })
    }
}
