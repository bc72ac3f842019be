//! Shows what an import is doing.

use indicatif::{ProgressBar, ProgressStyle};
use quorate_gateway::import::{ImportProgress, ImportStage};
use std::time::Duration;

/// A progress bar, shown only on a terminal.
pub(super) struct Bar(pub ProgressBar);

impl ImportProgress for Bar {
    fn begin(&self, stage: ImportStage, keys: Option<u64>) {
        if stage == ImportStage::Following {
            self.0.suspend(|| {
                note!("Following etcd. To finish, stop etcd's clients and then press Ctrl-C.");
            });
        }
        let template = match keys {
            Some(_) => "{msg:9} {wide_bar} {human_pos}/{human_len} keys, {eta} left",
            None => "{msg:9} {spinner} {human_pos} changes copied",
        };
        self.0.set_style(ProgressStyle::with_template(template).expect("a valid template"));
        self.0.set_length(keys.unwrap_or(0));
        self.0.reset();
        self.0.set_message(match stage {
            ImportStage::Checking => "checking",
            ImportStage::Copying => "copying",
            ImportStage::Following => "following",
            ImportStage::Comparing => "comparing",
        });
        self.0.enable_steady_tick(Duration::from_millis(200));
    }

    fn advance(&self, count: u64) {
        self.0.inc(count);
    }
}

impl Drop for Bar {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}
