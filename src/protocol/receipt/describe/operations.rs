//! Describes operations of the key-value store and their results.
//!
//! A result has a meaning only together with its operation: a count returns no items although keys
//! exist, and a keys-only read returns empty values. A field that the operation did not ask for is
//! left out. A result that does not fit its operation is shown as bytes.

use super::history;
use super::policies::{self, describe_request};
use crate::report::{Describe, FieldValue, Fields, fields, or_else};
use quorate_core::wire::Blob;
use quorate_kv::{
    Action, Block, BlockOutcome, Compare, Content, Delete, Event, Field, Filter, HistoryQuery,
    Item, KvOperation, KvOutcome, KvRefusal, KvResult, LeaseId, LeaseOperation, LimitError, Put,
    Range, Relation, Sort, Target, WatchQuery,
};
use quorate_state::{Denial, KeyRange};
use std::collections::BTreeMap;

/// Describes an operation and its result.
pub(crate) fn describe(operation: &Blob, result: &Blob) -> (Fields, Fields) {
    let decoded = KvOperation::from_bytes(operation).ok();
    let described = KvResult::from_bytes(result).ok().and_then(|result| match result {
        KvResult::Done { revision, outcome } => {
            let outcome = describe_outcome(decoded.as_ref()?, None, &outcome)?;
            Some(outcome.and(fields! { store_revision: revision }))
        }
        KvResult::Refused(refusal) => Some(describe_refusal(&refusal)),
    });
    let operation = decoded.as_ref().map_or_else(|| undecoded(operation), describe_operation);
    (operation, described.unwrap_or_else(|| undecoded(result)))
}

/// Bytes of another service or version.
pub(crate) fn undecoded(bytes: &Blob) -> Fields {
    fields! { type: "unknown", bytes }
}

fn describe_operation(operation: &KvOperation) -> Fields {
    match operation {
        KvOperation::Do(action) => describe_action(action),
        KvOperation::Txn(blocks) => {
            // Blocks refer to each other by number: those of a refused transaction may form a
            // cycle.
            let blocks =
                (0_u64..).zip(blocks).map(|(block, Block { compares, then, otherwise })| {
                    fields! { block, if: compares, then, else: otherwise }
                });
            fields! { type: "txn", blocks: FieldValue::from_iter(blocks) }
        }
        KvOperation::Compact(revision) => fields! { type: "compact", before_revision: revision },
        KvOperation::RaiseRevision(revision) => {
            fields! { type: "raise revision", to_at_least: revision }
        }
        KvOperation::Revision => fields! { type: "get revision" },
        KvOperation::Size => fields! { type: "get size" },
        KvOperation::Usage => fields! { type: "get usage" },
        KvOperation::Call { prefix, input: _, code: _ } => fields! { type: "call", prefix },
        KvOperation::Upload(module) => {
            fields! { type: "upload module", bytes: module.len() as u64 }
        }
        KvOperation::Consent(operation) => policies::describe_operation(operation),
        KvOperation::CheckRead(keys) => fields! { type: "check read access", range: keys },
        KvOperation::Lease(operation) => describe_lease_operation(*operation),
        KvOperation::Watch(WatchQuery { keys, after, until, skip }) => fields! {
            type: "watch",
            range: keys,
            after_revision: after,
            through_revision: unless_zero(*until, "the next change"),
            skip_events: skip,
        },
        KvOperation::History(HistoryQuery { key, until, limit }) => fields! {
            type: "history",
            key,
            through_revision: unless_zero(*until, "latest"),
            limit: unless_zero(u64::from(*limit), "none"),
        },
    }
}

fn describe_lease_operation(operation: LeaseOperation) -> Fields {
    let on = |kind: &'static str, lease| fields! { type: kind, lease: FieldValue::Lease(lease) };
    match operation {
        LeaseOperation::Grant(lease, ttl) => on("lease grant", lease).and(fields! { ttl }),
        LeaseOperation::KeepAlive(lease) => on("lease keep-alive", lease),
        LeaseOperation::Revoke(lease) => on("lease revoke", lease),
        LeaseOperation::Info(lease) => on("lease info", lease),
        LeaseOperation::List => fields! { type: "lease list" },
    }
}

fn describe_action(action: &Action) -> Fields {
    match action {
        Action::Range(Range { keys, revision, limit, content, counts_all, filter, sort }) => {
            fields! {
                type: "get",
                range: keys,
                at_revision: unless_zero(*revision, "latest"),
                returns: match content {
                    Content::Items => "keys and values",
                    Content::Keys => "keys only",
                    Content::Count => "count only",
                },
                limit: unless_zero(u64::from(*limit), "none"),
                counts_all,
                filter: or_else(filter, "none"),
                sort: or_else(sort, "by key"),
            }
        }
        Action::Put(Put { key, value, lease, returns_previous }) => fields! {
            type: "put",
            key,
            value: or_else(value, "unchanged"),
            lease: lease.map_or(FieldValue::Words("unchanged"), FieldValue::Lease),
            returns_previous,
        }
        // In JSON, a value that is not UTF-8 is null, too.
        .and_if(value.is_none(), fields! { keeps_value: true }),
        Action::Delete(Delete { keys, returns_previous }) => {
            fields! { type: "delete", range: keys, returns_previous }
        }
        Action::Nested(block) => fields! { type: "nested txn", block },
    }
}

fn unless_zero(number: u64, meaning: &'static str) -> FieldValue {
    or_else(&Some(number).filter(|number| *number > 0), meaning)
}

impl Describe for Action {
    fn describe(&self) -> FieldValue {
        FieldValue::Fields(describe_action(self))
    }
}

impl Describe for KeyRange {
    fn describe(&self) -> FieldValue {
        let KeyRange { from, until } = self;
        FieldValue::Fields(if self.is_single() {
            fields! { key: from }
        } else {
            fields! { from, until_excluding: or_else(until, "no end") }
        })
    }
}

impl Describe for Filter {
    fn describe(&self) -> FieldValue {
        let Filter {
            modified: (min_mod_revision, max_mod_revision),
            created: (min_create_revision, max_create_revision),
        } = self;
        fields! { min_mod_revision, max_mod_revision, min_create_revision, max_create_revision }
            .describe()
    }
}

impl Describe for Sort {
    fn describe(&self) -> FieldValue {
        let Sort { by, is_descending } = self;
        let by = match by {
            Field::Key => "key",
            Field::Value => "value",
            Field::Version => "version",
            Field::Created => "create revision",
            Field::Modified => "mod revision",
        };
        FieldValue::Fields(fields! { by, descending: is_descending })
    }
}

impl Describe for Compare {
    fn describe(&self) -> FieldValue {
        let Compare { keys, target, relation } = self;
        let (field, operand) = match target {
            Target::Value(value) => ("value", value.describe()),
            Target::Version(version) => ("version", version.describe()),
            Target::Created(revision) => ("create revision", revision.describe()),
            Target::Modified(revision) => ("mod revision", revision.describe()),
            Target::Lease(lease) => ("lease", FieldValue::Lease(*lease)),
        };
        let relation = match relation {
            Relation::Equal => "=",
            Relation::NotEqual => "!=",
            Relation::Greater => ">",
            Relation::Less => "<",
        };
        FieldValue::Fields(fields! { range: keys, field, relation, operand })
    }
}

impl Describe for Item {
    fn describe(&self) -> FieldValue {
        FieldValue::Fields(describe_item(self, true))
    }
}

fn describe_item(item: &Item, has_value: bool) -> Fields {
    let Item { key, value, created, modified, version, lease, writer } = item;
    fields! { key }
        .and_if(has_value, fields! { value })
        .and(fields! { create_revision: created, mod_revision: modified })
        .and_if(*version > 0, fields! { version })
        .and(fields! { lease: FieldValue::Lease(*lease), written_by_client: writer })
}

impl Describe for Event {
    fn describe(&self) -> FieldValue {
        let Event { revision, key, item, previous, writer } = self;
        // Version 0 marks a previous item whose value was too large to be included.
        let previous = previous.as_ref().map(|item| describe_item(item, item.version > 0));
        FieldValue::Fields(fields! {
            revision,
            key,
            item: or_else(item, "deleted"),
            previous: or_else(&previous, "the key did not exist"),
            changed_by_client: or_else(writer, "none, the lease expired"),
        })
    }
}

/// Describes the outcome of an operation, or of one action in it. None if they do not fit.
fn describe_outcome(
    operation: &KvOperation,
    action: Option<&Action>,
    outcome: &KvOutcome,
) -> Option<Fields> {
    let action = if let KvOperation::Do(action) = operation { Some(action) } else { action };
    Some(match outcome {
        KvOutcome::Range { items, count, next } => {
            let Action::Range(range) = action? else { return None };
            describe_page(range, items, *count, next)
        }
        KvOutcome::Put { previous } => {
            let Action::Put(put) = action? else { return None };
            let previous = or_else(previous, "the key did not exist");
            fields! { type: "written" }.and_if(put.returns_previous, fields! { previous })
        }
        KvOutcome::Deleted { count, previous } => {
            let Action::Delete(delete) = action? else { return None };
            fields! { type: "deleted", count }.and_if(delete.returns_previous, fields! { previous })
        }
        KvOutcome::Txn(outcomes) => {
            let (KvOperation::Txn(blocks), None) = (operation, action) else { return None };
            fields! { type: "txn", executed_blocks: describe_blocks(operation, blocks, outcomes)? }
        }
        // The place of the outcome is an internal detail. The executed block has the same number as
        // in the operation.
        KvOutcome::Nested(_place) => {
            let Action::Nested(block) = action? else { return None };
            fields! { type: "nested txn", block }
        }
        KvOutcome::Revision => fields! { type: "done" },
        KvOutcome::Lease { ttl, remaining, keys } => {
            let KvOperation::Lease(operation) = operation else { return None };
            let (kind, lists_keys) = match operation {
                LeaseOperation::Grant(_lease, _ttl) => ("lease granted", false),
                LeaseOperation::KeepAlive(_lease) => ("lease renewed", false),
                LeaseOperation::Revoke(_lease) => ("lease revoked", true),
                LeaseOperation::Info(_lease) => ("lease", true),
                LeaseOperation::List => return None,
            };
            // The result does not say whether the list was truncated.
            let keys = FieldValue::from_iter(keys.iter().map(|key| fields! { key }));
            fields! { type: kind, ttl, remaining }.and_if(lists_keys, fields! { first_keys: keys })
        }
        KvOutcome::Leases(leases) => {
            let leases = FieldValue::from_iter(leases.iter().copied().map(FieldValue::Lease));
            fields! { type: "leases", visible_to_client: leases }
        }
        KvOutcome::Events { events, through } => {
            let KvOperation::Watch(watch) = operation else { return None };
            let rest = match watch.skip {
                0 => fields! { complete_through_revision: through },
                skip => {
                    fields! { first_events_omitted_up_to: u64::from(skip), through_revision: through }
                }
            };
            fields! { type: "events", events }.and(rest)
        }
        KvOutcome::Size { first, data_bytes, history_bytes, leases } => {
            let compacted_before_revision = unless_zero(*first, "none");
            fields! { type: "size", compacted_before_revision, data_bytes, history_bytes, leases }
        }
        KvOutcome::Request(request, edits) => {
            fields! { type: "change request" }.and(describe_request(request)).and(fields! { edits })
        }
        KvOutcome::Requests(requests) => {
            let first_visible_to_client =
                FieldValue::from_iter(requests.iter().map(describe_request));
            fields! { type: "change requests", first_visible_to_client }
        }
        KvOutcome::Called => return None,
        KvOutcome::History(page) => {
            let KvOperation::History(query) = operation else { return None };
            history::describe_page(query, page)
        }
        KvOutcome::Usage { clients, parties } => {
            let clients = FieldValue::from_iter(
                clients.iter().map(|(client, bytes)| fields! { client, bytes }),
            );
            let parties = FieldValue::from_iter(
                parties.iter().map(|(owner, bytes)| fields! { owner, bytes }),
            );
            fields! { type: "usage", clients, parties }
        }
    })
}

fn describe_page(range: &Range, items: &[Item], count: u64, next: &Option<Blob>) -> Fields {
    let count = match (range.counts_all, next) {
        (true, _) => fields! { count_ignoring_filter_and_limit: count },
        (false, None) => fields! { count },
        (false, Some(_)) => fields! { count_at_least: count },
    };
    let items =
        |has_value| FieldValue::from_iter(items.iter().map(|item| describe_item(item, has_value)));
    let items = match range.content {
        Content::Items => fields! { items: items(true) },
        Content::Keys => fields! { items_without_values: items(false) },
        Content::Count => fields! {},
    };
    // The store's revision follows, and must not be mistaken for that of the items.
    fields! { type: "range" }
        .and_if(range.revision > 0, fields! { as_of_revision: range.revision })
        .and_if(range.filter.is_some(), fields! { only_keys_that_match_the_filter: true })
        .and(count)
        .and(items)
        .and(fields! { truncated_before_key: or_else(next, "not truncated") })
}

/// Pairs the outcome of each executed block with its block. A block precedes those nested in it.
fn describe_blocks(
    operation: &KvOperation,
    blocks: &[Block],
    outcomes: &[BlockOutcome],
) -> Option<FieldValue> {
    let mut block_at = BTreeMap::from([(0_u32, 0_u32)]);
    let describe = |(place, BlockOutcome { has_matched, outcomes }): (u32, &BlockOutcome)| {
        let number = *block_at.get(&place)?;
        let block = blocks.get(usize::try_from(number).ok()?)?;
        let (branch, actions) =
            if *has_matched { ("then", &block.then) } else { ("else", &block.otherwise) };
        let results = outcomes.iter().enumerate().map(|(index, outcome)| {
            let action = actions.get(index)?;
            if let (Action::Nested(block), KvOutcome::Nested(place)) = (action, outcome) {
                block_at.insert(*place, *block);
            }
            describe_outcome(operation, Some(action), outcome)
        });
        Some(fields! { block: number, branch, results: results.collect::<Option<FieldValue>>()? })
    };
    (0..).zip(outcomes).map(describe).collect()
}

fn describe_limit(limit: &LimitError) -> (&'static str, Fields) {
    match limit {
        LimitError::Key { bytes, max } => ("key too long", fields! { bytes, limit_bytes: max }),
        LimitError::Value { bytes, max } => {
            ("value too large", fields! { bytes, limit_bytes: max })
        }
        LimitError::Result { max } => ("operation returns too much", fields! { limit_bytes: max }),
        LimitError::Leases { max } => ("too many leases in the cluster", fields! { limit: max }),
        LimitError::ClientLeases { max } => {
            ("too many leases of the client", fields! { limit: max })
        }
        LimitError::LeaseWeight { lease, max } => {
            ("lease too heavy", fields! { lease: FieldValue::Lease(*lease), limit: max })
        }
        LimitError::LeaseTtl { max } => ("lease TTL too long", fields! { limit: max }),
    }
}

/// A few fixed words, as in the report of a receipt.
pub fn name_of_refusal(refusal: &KvRefusal) -> &'static str {
    explain_refusal(refusal).0
}

fn describe_refusal(refusal: &KvRefusal) -> Fields {
    let (reason, details) = explain_refusal(refusal);
    // The operation took effect, so it must not be shown as refused.
    if let KvRefusal::Denied(Denial::ResultTooLarge { .. }) = refusal {
        return fields! { type: reason }.and(details);
    }
    fields! { type: "refused", reason }.and(details)
}

/// The reason for a refusal, and its details.
#[deny(clippy::wildcard_enum_match_arm)]
fn explain_refusal(refusal: &KvRefusal) -> (&'static str, Fields) {
    let lease = |lease: &LeaseId| fields! { lease: FieldValue::Lease(*lease) };
    match refusal {
        KvRefusal::Unreadable => ("malformed operation", fields! {}),
        KvRefusal::KeyEmpty => ("empty key", fields! {}),
        KvRefusal::WriteAsQuery => ("write sent as a query", fields! {}),
        KvRefusal::TooManyActions => ("too many actions", fields! {}),
        KvRefusal::Nesting => ("invalid nesting", fields! {}),
        KvRefusal::ChangedTwice { key } => ("key changed twice", fields! { key }),
        KvRefusal::Missing { key } => ("key not found", fields! { key }),
        KvRefusal::NoLease { lease: id } => ("lease not found", lease(id)),
        KvRefusal::LeaseExists { lease: id } => ("lease ID in use or 0", lease(id)),
        KvRefusal::OtherLease { lease: id } => ("lease of another client", lease(id)),
        KvRefusal::ReadOnly => ("a read-only client cannot have leases", fields! {}),
        KvRefusal::Compacted => ("revision compacted", fields! {}),
        KvRefusal::Future => ("future revision", fields! {}),
        KvRefusal::Limit(limit) => describe_limit(limit),
        KvRefusal::Full { limit } => ("cluster full", fields! { limit_bytes: limit }),
        KvRefusal::Quota { limit } => ("client quota exceeded", fields! { limit_bytes: limit }),
        KvRefusal::PartyQuota { limit } => {
            ("party's quota exceeded", fields! { limit_bytes: limit })
        }
        KvRefusal::Policy(error) => policies::describe_error(error),
        KvRefusal::Program(_) => ("programs are not supported", fields! {}),
        KvRefusal::RevisionTooHigh { limit } => ("revision too high", fields! { limit }),
        KvRefusal::Denied(denial) => match denial {
            Denial::Unlisted => ("client not listed", fields! {}),
            Denial::Forbidden { keys, is_write } => {
                let access = if *is_write { "write" } else { "read" };
                ("permission denied", fields! { access, range: keys })
            }
            Denial::RateLimited { retry_after } => ("rate limit exceeded", fields! { retry_after }),
            Denial::TooMuchWork { cap } => ("operation reads or changes too much", fields! { cap }),
            Denial::NeedsVersion { needed, current } => {
                ("operation of a later protocol version", fields! { needed, current })
            }
            Denial::QueryTooLarge { bytes, limit } => {
                ("query too large", fields! { bytes, limit_bytes: limit })
            }
            Denial::ResultTooLarge { bytes, limit } => {
                ("executed, result too large", fields! { bytes, limit_bytes: limit })
            }
            _ => quorate_core::unknown_variant(),
        },
    }
}
