//! A replica's settings that are valid, but probably mistakes.

use crate::config::ReplicaConfig;
use quorate_config::ConfigWarning;
use quorate_core::types::Span;
use quorate_replica::ReplicaSettings;
use rustix::fs::Access;
use std::path::Path;

/// Below this timeout, one slow disk sync replaces the primary.
const MIN_USUAL_TIMEOUT: Span = Span::milliseconds(100);

impl ReplicaConfig {
    /// The warnings for this file and its cluster file, on this host and for this user.
    pub fn warnings(&self) -> Vec<ConfigWarning> {
        let mut warnings = self.cluster.warnings();
        if !can_hold_data(&self.data) {
            warnings.push(ConfigWarning::UnwritableData(self.data.clone()));
        }
        if self.settings.view_change_timeout < MIN_USUAL_TIMEOUT {
            warnings.push(ConfigWarning::ShortTimeout(MIN_USUAL_TIMEOUT));
        }
        let epoch = self.directory.genesis().latest_epoch();
        let usual_ceiling = ReplicaSettings::default().max_timeout(&epoch);
        if self.settings.max_timeout(&epoch) < usual_ceiling {
            warnings.push(ConfigWarning::LowCeiling(usual_ceiling));
        }
        warnings.extend(self.has_decline_turn.then_some(ConfigWarning::DeclineTurn));
        warnings
    }
}

/// Whether the directory, or else its closest ancestor, is writable and on a file system with space
/// for files.
fn can_hold_data(directory: &Path) -> bool {
    let directory = Path::new(".").join(directory);
    directory.ancestors().find(|path| path.exists()).is_some_and(|path| {
        path.is_dir()
            && rustix::fs::access(path, Access::WRITE_OK).is_ok()
            && rustix::fs::statvfs(path).is_ok_and(|system| system.f_blocks > 0)
    })
}
