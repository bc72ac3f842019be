//! Checks the rules by which a gateway fills its mirror, and answers from it (RD-11).
//!
//! The gateway's tasks are outside the simulator, but its decisions are functions of the session's
//! crate. Each is a claim about what the store returns, so the model can judge it for any read.

use super::Checker;
use quorate_core::wire::Blob;
use quorate_kv::{Action, Content, Item, KvOperation, KvOutcome, KvResult, Range};
use quorate_session::mirror::{is_usual, keys_of_page, needs_only_first_keys};
use quorate_state::KeyRange;

impl Checker {
    /// Checks what a gateway would do with this read of the latest data.
    pub fn check_mirror_rules(&mut self, read: &Range) {
        let read = &Range { revision: 0, ..read.clone() };
        let Some((items, next)) = self.read_latest(read) else {
            if is_usual(read) {
                self.fail_client(format!(
                    "a mirror would answer {read:?}, which the store refuses"
                ));
            }
            return;
        };
        let all_items_of =
            |keys: KeyRange| self.read_latest(&Range::of(keys)).map(|(items, _)| items);

        let kept = keys_of_page(read, next.as_ref());
        if kept.is_some_and(|keys| all_items_of(keys).as_ref() != Some(&items)) {
            return self.fail_client(format!("a mirror would keep an incomplete page of {read:?}"));
        }
        if needs_only_first_keys(read) {
            let mut first = all_items_of(read.keys.clone()).unwrap_or_default();
            first.truncate(read.limit as usize);
            let keys = |items: &[Item]| Vec::from_iter(items.iter().map(|item| item.key.clone()));
            if keys(&first) != keys(&items) || read.content == Content::Count {
                self.fail_client(format!("a mirror would answer {read:?} with its first keys"));
            }
        }
    }

    /// The items of a range, and where its next page begins. None if the store refuses the read.
    fn read_latest(&self, read: &Range) -> Option<(Vec<Item>, Option<Blob>)> {
        let operation = KvOperation::Do(Action::Range(read.clone())).to_bytes();
        match KvResult::from_bytes(&self.replay.query(&operation, self.replay.executed())) {
            Ok(KvResult::Done { outcome: KvOutcome::Range { items, next, .. }, .. }) => {
                Some((items.0, next))
            }
            _ => None,
        }
    }
}
