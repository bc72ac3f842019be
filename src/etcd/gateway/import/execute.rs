//! The steps from a plan to a verified copy.

use crate::import::{Import, ImportError, ImportSummary, Plan, StoreComparison};

#[derive(Clone, Copy, Debug)]
pub struct ImportOptions {
    /// Whether data that etcd does not have may be replaced or deleted.
    pub overwrite: bool,
    /// Whether to keep copying etcd's changes until a request to stop.
    pub follow: bool,
    /// How far above etcd's revision the store continues.
    pub revision_margin: u64,
}

impl Plan {
    /// Requires that etcd's data fits, and replaces nothing without permission.
    pub fn check(&self, options: ImportOptions) -> Result<(), ImportError> {
        if !self.problems.is_empty() {
            return Err(ImportError::DoesNotFit);
        }
        let StoreComparison { changed, extra, .. } = self.comparison;
        let leases = self.changed_leases.len() as u64;
        if changed + extra + leases > 0 && !options.overwrite {
            return Err(ImportError::WouldOverwrite { changed, extra, leases });
        }
        Ok(())
    }
}

impl Import<'_> {
    /// Copies, follows, and compares both stores.
    ///
    /// `stop` waits for the next request to stop, which ends following, and interrupts any other
    /// stage.
    pub async fn execute(
        mut self,
        plan: &Plan,
        options: ImportOptions,
        mut stop: impl AsyncFnMut(),
    ) -> Result<(StoreComparison, ImportSummary), ImportError> {
        plan.check(options)?;
        unless_stopped(stop(), self.copy(plan, options.revision_margin)).await?;
        let revision = plan.comparison.revision;
        let comparison = if options.follow {
            self.follow(revision, stop()).await?;
            unless_stopped(stop(), self.catch_up()).await?
        } else {
            unless_stopped(stop(), self.compare(revision)).await?
        };
        unless_stopped(stop(), self.finish(comparison, options.revision_margin)).await
    }
}

/// Runs a step, or fails with [`ImportError::Interrupted`] if `stop` completes first.
pub async fn unless_stopped<T>(
    stop: impl Future<Output = ()>,
    step: impl Future<Output = Result<T, ImportError>>,
) -> Result<T, ImportError> {
    tokio::select! {
        result = step => result,
        () = stop => Err(ImportError::Interrupted),
    }
}
