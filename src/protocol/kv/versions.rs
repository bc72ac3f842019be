//! The encoding of operations, which knows since which protocol version each one exists (EP-21).
//!
//! Until the switch, old and new releases execute the same batches. An old release cannot decode a
//! new variant, however deeply it is nested. So a new release must not decode it either, unless the
//! operation begins with that version's mark. All releases refuse the mark alike until the switch.
//!
//! The matches below reach each enum in an operation, and have no wildcard arms. So a new variant
//! does not compile until it names its version.

#![deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]

use crate::{
    Action, Block, Compare, ConsentOperation, Content, Field, KvOperation, LeaseOperation, Range,
    Relation, Target,
};
use quorate_core::wire::{self, Malformed};
use quorate_state::versions::{self, KEY_HISTORY};

/// The version that an operation must be marked with.
type VersionMark = Option<u16>;

/// The mark of everything that version 3 already has. `None` sorts before every version, so `max`
/// over the parts of an operation finds the newest version that the operation needs.
const UNMARKED: VersionMark = None;

impl KvOperation {
    /// Encodes the operation for a request or a query.
    pub fn to_bytes(&self) -> Vec<u8> {
        let bytes = wire::encode(self);
        match self.since() {
            Some(version) => versions::mark(version, &bytes),
            None => bytes,
        }
    }

    /// Decodes an operation. Does not check the rules.
    pub fn from_bytes(bytes: &[u8]) -> Result<KvOperation, Malformed> {
        let (mark, rest) = match versions::split_mark(bytes) {
            Some((version, rest)) => (Some(version), rest),
            None => (UNMARKED, bytes),
        };
        let operation: KvOperation = wire::decode(rest, wire::MAX_BYTES)?;
        if mark != operation.since() {
            return Err(Malformed::Unreadable("it is not marked with its version".to_owned()));
        }
        Ok(operation)
    }

    fn since(&self) -> VersionMark {
        match self {
            KvOperation::History(_) => Some(KEY_HISTORY),
            KvOperation::Do(action) => action.since(),
            KvOperation::Txn(blocks) => blocks.iter().filter_map(Block::since).max(),
            KvOperation::Lease(
                LeaseOperation::Grant(..)
                | LeaseOperation::KeepAlive(_)
                | LeaseOperation::Revoke(_)
                | LeaseOperation::Info(_)
                | LeaseOperation::List,
            )
            | KvOperation::Consent(
                ConsentOperation::Propose(_)
                | ConsentOperation::Approve(_)
                | ConsentOperation::Withdraw(_)
                | ConsentOperation::Show(_)
                | ConsentOperation::List(_),
            )
            | KvOperation::Compact(_)
            | KvOperation::Revision
            | KvOperation::Watch(_)
            | KvOperation::Size
            | KvOperation::RaiseRevision(_)
            | KvOperation::CheckRead(_)
            | KvOperation::Usage
            | KvOperation::Call { .. }
            | KvOperation::Upload(_) => UNMARKED,
        }
    }
}

impl Block {
    fn since(&self) -> VersionMark {
        let of_actions = self.then.iter().chain(&self.otherwise).filter_map(Action::since);
        self.compares.iter().filter_map(Compare::since).chain(of_actions).max()
    }
}

impl Action {
    fn since(&self) -> VersionMark {
        match self {
            Action::Range(range) => range.since(),
            Action::Put(_) | Action::Delete(_) | Action::Nested(_) => UNMARKED,
        }
    }
}

impl Range {
    fn since(&self) -> VersionMark {
        let of_content = match self.content {
            Content::Items | Content::Keys | Content::Count => UNMARKED,
        };
        let of_sort = self.sort.and_then(|sort| match sort.by {
            Field::Key | Field::Value | Field::Version | Field::Created | Field::Modified => {
                UNMARKED
            }
        });
        of_content.max(of_sort)
    }
}

impl Compare {
    fn since(&self) -> VersionMark {
        let of_target = match self.target {
            Target::Value(_)
            | Target::Version(_)
            | Target::Created(_)
            | Target::Modified(_)
            | Target::Lease(_) => UNMARKED,
        };
        let of_relation = match self.relation {
            Relation::Equal | Relation::NotEqual | Relation::Greater | Relation::Less => UNMARKED,
        };
        of_target.max(of_relation)
    }
}
