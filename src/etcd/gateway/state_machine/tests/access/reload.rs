//! An operator changes two files, at any pace, and sometimes leaves them unusable.

use super::Choices;
use crate::state_machine::access::{Changes, POLL_INTERVAL, Stamp};
use quorate_core::random::Random;
use std::time::Duration;

pub(super) struct Model {
    changes: Changes,
    files: Vec<Option<Stamp>>,
    /// What was last read, whether it was usable or not.
    read: Vec<Option<Stamp>>,
    polls_per_change: u64,
    /// For how long the files have differed from `read`, and for how long they have been left
    /// alone.
    unread: Duration,
    unchanged: Duration,
    since_failure: Option<Duration>,
}

impl super::Model for Model {
    fn new(random: &mut Random) -> Model {
        let files = vec![None; 2];
        Model {
            changes: Changes::since(files.clone()),
            read: files.clone(),
            files,
            polls_per_change: random.one_of(&[1, 3, 100]),
            unread: Duration::ZERO,
            unchanged: Duration::ZERO,
            since_failure: None,
        }
    }

    fn step(&mut self, random: &mut Random) {
        let before = self.files.clone();
        if random.one_in(self.polls_per_change) {
            let stamp = Stamp {
                inode: random.below(2),
                bytes: random.below(2),
                changed: (0, random.below(2) as i64),
            };
            self.files[random.below(2) as usize] = (!random.one_in(5)).then_some(stamp);
        }
        let has_changed = self.files != before;
        let may_be_half_written = has_changed && !self.unchanged.is_zero();
        self.unchanged = if has_changed { Duration::ZERO } else { self.unchanged + POLL_INTERVAL };
        self.unread =
            if self.files == self.read { Duration::ZERO } else { self.unread + POLL_INTERVAL };
        self.since_failure = self.since_failure.map(|time| time + POLL_INTERVAL);
        let seconds_since_failure = self.since_failure.unwrap_or_default().as_secs();

        let is_due = self.changes.is_load_due(self.files.clone());
        narrate!("changed: {has_changed}, loaded: {is_due}");
        if !is_due {
            require!(self.unread < Duration::from_secs(2), "a change is not applied in time");
            return require!(seconds_since_failure <= 32, "a failure is not repeated in the log");
        }
        require!(!may_be_half_written, "a file is read while it may be written");
        require!(self.files != self.read || seconds_since_failure >= 30, "nothing has changed");
        self.read = self.files.clone();
        self.unread = Duration::ZERO;
        self.since_failure = random.one_in(2).then_some(Duration::ZERO);
        if self.since_failure.is_some() {
            narrate!("  the files are unusable");
            self.changes.on_failed_load();
        }
    }
}
