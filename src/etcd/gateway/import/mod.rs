//! `quorate import`: copies the keys and leases of an etcd cluster into the store.
//!
//! Planning, copying and comparing are the same pass: it walks through both stores in the order of
//! their keys, with etcd at one revision, and finds the differences. So an import keeps no state,
//! and a repeated one writes only what is still missing. `docs/guides/migrate.md` has the
//! procedure. `tests/external/etcd/import.sh` tests it with a real etcd.
//!
//! | file | contains |
//! | --- | --- |
//! | `connection`, `etcd` | TLS and authentication; the calls to etcd, with retries |
//! | `identity` | the check that etcd was not replaced |
//! | `changes` | the watch of etcd |
//! | `conflicts` | the search for writes of other clients, which the import must not undo |
//! | `pairs` | the walk through both stores |
//! | `order` | the order in which keys were created |
//! | `plan` | the checks before the first write |
//! | `execute` | the steps after the plan, in order |
//! | `writer`, `leases` | batched writes; leases, which are renewed while the import runs |

mod changes;
mod conflicts;
mod connection;
mod error;
mod etcd;
mod execute;
mod identity;
mod leases;
mod order;
mod pairs;
mod plan;
mod writer;

pub use connection::{EtcdSource, TlsFiles};
pub use error::{ImportError, SourceError, counted};
pub use execute::{ImportOptions, unless_stopped};
pub use pairs::{KeyDifference, StoreComparison};
pub use plan::{ImportProblem, Plan};

use changes::Changes;
use conflicts::ConflictDetector;
use etcd::Etcd;
use leases::{Leases, for_each_lease};
use order::{Creation, Order};
use pairs::{Entry, Pair, Pairs};
use quorate_client::internal::current_epoch;
use quorate_client::{Error, KeyRange, KeyValueClient};
use quorate_core::crypto::ClusterId;
use quorate_core::types::ClientId;
use quorate_kv::{KvOperation, KvOutcome, LeaseId};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{MissedTickBehavior, interval};
use writer::{Updates, Writer, execute, patiently};

/// Time between two comparisons of the leases while following. A watch does not report them.
const LEASE_INTERVAL: Duration = Duration::from_secs(1);

/// What an import is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImportStage {
    Checking,
    Copying,
    Following,
    Comparing,
}

/// Shows the progress of an import.
pub trait ImportProgress {
    /// A stage begins that passes this many of etcd's keys. Following has no end, and counts
    /// changes.
    fn begin(&self, stage: ImportStage, keys: Option<u64>);
    /// So many more keys or changes are done.
    fn advance(&self, count: u64);
}

/// An import from one etcd cluster. Dropping it or any of its futures is safe.
pub struct Import<'a> {
    etcd: Etcd,
    client: KeyValueClient,
    keys: KeyRange,
    leases: Leases,
    conflicts: ConflictDetector,
    progress: &'a dyn ImportProgress,
    written: u64,
    deleted: u64,
}

/// The result of a complete import.
#[derive(Clone, Copy, Debug)]
pub struct ImportSummary {
    /// Puts and deletions in the store.
    pub written: u64,
    pub deleted: u64,
    /// Leases that were imported, and still exist.
    pub leases: u64,
    /// The latest revision of the store.
    pub revision: u64,
    /// The latest revision of etcd. Changes after the compared revision were not imported.
    pub etcd_revision: u64,
}

impl<'a> Import<'a> {
    /// Connects to etcd, to import the keys with a prefix.
    pub async fn connect(
        source: EtcdSource,
        prefix: &[u8],
        client: KeyValueClient,
        cluster: ClusterId,
        progress: &'a dyn ImportProgress,
    ) -> Result<Import<'a>, ImportError> {
        let keys = KeyRange::prefix(prefix);
        let etcd = Etcd::connect(source, &keys, cluster).await?;
        let leases = Leases::new(etcd.clone(), client.clone(), keys.clone());
        let conflicts = ConflictDetector::new(client.clone(), keys.clone());
        Ok(Import { etcd, client, keys, leases, conflicts, progress, written: 0, deleted: 0 })
    }

    /// Reads both stores, and checks etcd's data against the limits of this client. Writes nothing.
    pub async fn plan(&mut self, id: ClientId) -> Result<Plan, ImportError> {
        let limits = plan::Limits::of(&self.client, id).await?;
        self.conflicts.start().await?;
        let revision = self.etcd.revision().await?;
        let mut survey = plan::Survey::new(revision, limits);
        let mut pairs = self.begin_pass(ImportStage::Checking, revision).await?;
        while let Some(pair) = self.next_pair(&mut pairs).await? {
            survey.add(&pair);
        }
        let listed = if self.has_all_keys() { self.etcd.leases().await? } else { None };
        survey.finish(listed.unwrap_or_default(), &self.leases).await
    }

    /// Raises the revision above etcd's by a margin, and makes the store equal to etcd at the
    /// plan's revision.
    async fn copy(&mut self, plan: &Plan, margin: u64) -> Result<(), ImportError> {
        self.remove_leases(&plan.changed_leases).await?;
        self.raise_above(plan.comparison.revision, margin).await?;
        self.leases.hold(&plan.leases).await?;
        self.write_differences(ImportStage::Copying, plan.comparison.revision).await.map(drop)
    }

    /// Copies etcd's changes after a revision, until `stop` completes.
    async fn follow(
        &mut self,
        after: u64,
        stop: impl Future<Output = ()>,
    ) -> Result<(), ImportError> {
        let mut changes = Changes::after(&self.etcd, after);
        let mut stop = std::pin::pin!(stop);
        let mut ticks = interval(LEASE_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        self.progress.begin(ImportStage::Following, None);
        loop {
            let next = tokio::select! {
                () = &mut stop => return Ok(()),
                _ = ticks.tick() => None,
                next = changes.next() => Some(next),
            };
            match next {
                None => self.follow_leases().await?,
                Some(Err(ImportError::Compacted)) => {
                    let latest = self.etcd.revision().await?;
                    self.conflicts.check().await?;
                    self.write_differences(ImportStage::Copying, latest).await?;
                    changes = Changes::after(&self.etcd, latest);
                    self.progress.begin(ImportStage::Following, None);
                }
                Some(changed) => {
                    self.conflicts.check().await?;
                    self.write(changed?).await?;
                }
            }
        }
    }

    /// Copies what following has not reached yet, and compares both stores at etcd's latest
    /// revision.
    async fn catch_up(&mut self) -> Result<StoreComparison, ImportError> {
        self.settle_leases().await?;
        let latest = self.etcd.revision().await?;
        self.conflicts.check().await?;
        let found = self.write_differences(ImportStage::Comparing, latest).await?;
        if found.is_equal() { Ok(found) } else { self.compare(latest).await }
    }

    /// Compares the keys, values and lease IDs of the store with those of etcd at a revision.
    async fn compare(&mut self, revision: u64) -> Result<StoreComparison, ImportError> {
        self.compare_without(revision, &BTreeSet::new()).await
    }

    /// Like `compare`, but ignores etcd's keys that belong to the `ended` leases.
    async fn compare_without(
        &mut self,
        revision: u64,
        ended: &BTreeSet<LeaseId>,
    ) -> Result<StoreComparison, ImportError> {
        self.conflicts.check().await?;
        let mut comparison = StoreComparison::at(revision);
        let mut order = Order::default();
        let mut pairs = self.begin_pass(ImportStage::Comparing, revision).await?;
        while let Some(mut pair) = self.next_pair(&mut pairs).await? {
            pair.etcd.take_if(|entry| ended.contains(&entry.lease));
            comparison.add(&pair);
            order.add(&pair);
        }
        order.compare(&mut comparison);
        Ok(comparison)
    }

    /// Requires that neither store has changed since the last comparison began, and returns the
    /// final comparison.
    ///
    /// Renews all leases for the last time, and raises the revision again if etcd has used up the
    /// margin.
    async fn finish(
        mut self,
        mut comparison: StoreComparison,
        margin: u64,
    ) -> Result<(StoreComparison, ImportSummary), ImportError> {
        if comparison.is_equal() {
            // Leases expire in etcd even after its clients have stopped, so we copy those expiries,
            // but no other change. We read the revision first, so that every lease that has ended
            // by that revision is removed before we compare.
            let latest = self.etcd.revision().await?;
            let ended = self.settle_leases().await?;
            if latest > comparison.revision {
                comparison = self.compare_without(latest, &ended).await?;
            }
        }
        let leases = self.leases.release().await?;
        if self.conflicts.check().await? && comparison.is_equal() {
            return Err(ImportError::Expired);
        }
        let etcd_revision = self.etcd.revision().await?;
        let revision = self.raise_above(etcd_revision, margin).await?;
        let Import { written, deleted, .. } = self;
        Ok((comparison, ImportSummary { written, deleted, leases, revision, etcd_revision }))
    }

    /// Removes the leases that etcd does not list, and holds new ones. TTLs do not matter while the
    /// import renews them.
    async fn follow_leases(&mut self) -> Result<(), ImportError> {
        self.conflicts.check().await?;
        let Some(listed) = self.etcd.leases().await? else { return Ok(()) };
        let mut ended = self.leases.held();
        ended.retain(|lease| !listed.contains(lease));
        self.remove_leases(&ended).await?;
        self.adopt_leases(listed).await
    }

    /// Like `follow_leases`, but also compares each TTL. Returns the removed leases that etcd has
    /// not granted again.
    async fn settle_leases(&mut self) -> Result<BTreeSet<LeaseId>, ImportError> {
        let ended = self.leases.find_ended().await?;
        self.remove_leases(&Vec::from_iter(ended.keys().copied())).await?;
        self.adopt_leases(self.etcd.leases().await?.unwrap_or_default()).await?;
        Ok(ended.into_iter().filter(|(_, ttl)| ttl.is_none()).map(|(lease, _)| lease).collect())
    }

    async fn adopt_leases(&self, listed: BTreeSet<LeaseId>) -> Result<(), ImportError> {
        if self.has_all_keys() {
            for_each_lease(&Vec::from_iter(listed), |lease| self.leases.require(lease)).await?;
        }
        Ok(())
    }

    async fn remove_leases(&mut self, leases: &[LeaseId]) -> Result<(), ImportError> {
        if leases.is_empty() {
            return Ok(());
        }
        // If etcd was replaced, all leases would seem to have ended. This call verifies its
        // identity before we delete anything.
        self.etcd.revision().await?;
        // A revocation would delete the keys that another client has attached to the lease.
        self.conflicts.check().await?;
        let revisions = for_each_lease(leases, |id| self.leases.remove(id, self.writer())).await?;
        self.conflicts.own.extend(revisions.into_values().flatten());
        Ok(())
    }

    fn writer(&self) -> Writer {
        Writer::new(&self.client, self.conflicts.checked)
    }

    /// Leases without keys belong to no prefix, so they are imported only with all keys.
    fn has_all_keys(&self) -> bool {
        self.keys == KeyRange::all()
    }

    /// Raises the store's revision above etcd's, and compacts there. A client that resumes a watch
    /// from etcd is then told that its revision was compacted. Returns the store's revision.
    async fn raise_above(&mut self, etcd_revision: u64, margin: u64) -> Result<u64, ImportError> {
        let (at, KvOutcome::Size { first, .. }) = execute(&self.client, KvOperation::Size).await?
        else {
            return Err(Error::Unreadable.into());
        };
        // Such a watch starts at `etcd_revision + 1`, which is refused only if it is below `first`.
        let lowest = etcd_revision.saturating_add(2);
        if first >= lowest {
            return Ok(at.revision);
        }
        let raised = etcd_revision.saturating_add(margin).max(lowest).max(at.revision + 1);
        let (at, _) = execute(&self.client, KvOperation::RaiseRevision(raised)).await?;
        self.conflicts.raised = raised;
        Ok(at.revision)
    }

    async fn begin_pass(&self, stage: ImportStage, revision: u64) -> Result<Pairs, ImportError> {
        self.progress.begin(stage, Some(self.etcd.count(revision).await?));
        Ok(Pairs::new(&self.etcd, revision, &self.client, &self.keys))
    }

    async fn next_pair(&self, pairs: &mut Pairs) -> Result<Option<Pair>, ImportError> {
        let pair = pairs.next().await?;
        self.progress.advance(u64::from(pair.as_ref().is_some_and(|pair| pair.etcd.is_some())));
        Ok(pair)
    }

    /// Makes the store equal to etcd at a revision. Returns the differences that it found.
    async fn write_differences(
        &mut self,
        stage: ImportStage,
        revision: u64,
    ) -> Result<StoreComparison, ImportError> {
        let mut found = StoreComparison::at(revision);
        let mut order = Order::default();
        let mut updates = Updates::default();
        let mut pairs = self.begin_pass(stage, revision).await?;
        while let Some(pair) = pairs.next().await? {
            order.add(&pair);
            match found.add(&pair) {
                Some(_) => drop(updates.entries.insert(pair.key, pair.etcd)),
                None => self.progress.advance(1),
            }
        }
        order.compare(&mut found);
        for Creation { key, in_etcd, in_store, .. } in order.keys_to_create() {
            if !updates.entries.contains_key(key) {
                // If the key has expired since, the next comparison reports it.
                let stored = patiently(|| self.client.raw_get(key, None)).await?;
                updates.entries.insert(
                    key.clone(),
                    stored.map(|item| Entry { created: *in_etcd, ..item.into() }),
                );
            }
            updates.created.insert(key.clone(), in_store.is_some());
        }
        self.write(updates).await?;
        Ok(found)
    }

    async fn write(&mut self, Updates { entries, created }: Updates) -> Result<(), ImportError> {
        // Our client may write any key, so the cluster would not stop a malicious source from
        // making us write outside the prefix. We must check that here.
        if let Some(key) = entries.keys().find(|key| !self.keys.contains(key)) {
            return Err(ImportError::OutsidePrefix(key.clone()));
        }
        let mut writer = self.writer();
        let mut new = Vec::new();
        let parameters = current_epoch(self.client.client()).parameters;
        for (key, entry) in entries {
            let Some(entry) = entry else {
                self.deleted += 1;
                writer.delete(&key).await?;
                continue;
            };
            // etcd may have changed since the plan.
            if let Some(problem) = ImportProblem::of_entry(&key, &entry, &parameters) {
                return Err(ImportError::Limit(problem));
            }
            if entry.lease != LeaseId::NONE {
                self.leases.require(entry.lease).await?;
            }
            self.written += 1;
            if let Some(may_exist) = created.get(&key) {
                if *may_exist {
                    writer.delete(&key).await?;
                }
                new.push((key, entry));
            } else {
                writer.put(&key, entry).await?;
                self.progress.advance(1);
            }
        }
        self.conflicts.own.extend(writer.finish().await?);
        let revisions =
            self.writer().create_in_order(new, |count| self.progress.advance(count)).await?;
        self.conflicts.own.extend(revisions);
        Ok(())
    }
}
