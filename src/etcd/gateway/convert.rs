//! Converts between etcd's messages and the operations of the store.

use super::api::etcdserverpb as pb;
use super::api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use super::api::etcdserverpb::range_request::{SortOrder, SortTarget};
use super::api::etcdserverpb::request_op::Request;
use super::api::etcdserverpb::response_op::Response;
use super::api::mvccpb::KeyValue;
use super::errors;
use bytes::Bytes;
use quorate_core::wire::Blob;
use quorate_kv::{
    Action, Block, BlockOutcome, Compare, Content, Delete, Field, Filter, Item, KvOperation,
    KvOutcome, LeaseId, Put, Range, Relation, Sort, Target,
};
use quorate_state::KeyRange;
use tonic::Status;

/// A number of the store as etcd has it. Numbers of leases may be negative there.
pub(super) fn signed(number: u64) -> i64 {
    number.cast_signed()
}

/// A number of etcd as the store has it. Negative revisions and limits mean 0.
pub(super) fn unsigned(number: i64) -> u64 {
    u64::try_from(number).unwrap_or(0)
}

fn bytes(blob: Blob) -> Bytes {
    Bytes::from_owner(blob)
}

/// The keys of a request: a single one without an end, and all from the first one on if the end is
/// a zero byte.
pub(super) fn keys(key: &Bytes, end: &Bytes) -> Result<KeyRange, Status> {
    match &end[..] {
        _ if key.is_empty() => Err(errors::empty_key()),
        [] => Ok(KeyRange::single(key)),
        [0] => Ok(KeyRange { from: key[..].into(), until: None }),
        end => Ok(KeyRange::between(key, end)),
    }
}

/// A key with its value and history.
pub(super) fn key_value(item: Item) -> KeyValue {
    KeyValue {
        key: bytes(item.key),
        value: bytes(item.value),
        create_revision: signed(item.created),
        mod_revision: signed(item.modified),
        version: signed(item.version),
        lease: signed(item.lease.0),
    }
}

/// The range of a request.
pub(super) fn range(request: &pb::RangeRequest) -> Result<Range, Status> {
    let highest = |revision: i64| if revision <= 0 { u64::MAX } else { unsigned(revision) };
    let filter = Filter {
        modified: (unsigned(request.min_mod_revision), highest(request.max_mod_revision)),
        created: (unsigned(request.min_create_revision), highest(request.max_create_revision)),
    };
    let target = SortTarget::try_from(request.sort_target).map_err(|_| errors::invalid_sort())?;
    let order = SortOrder::try_from(request.sort_order).map_err(|_| errors::invalid_sort())?;
    let by = match target {
        SortTarget::Key => Field::Key,
        SortTarget::Version => Field::Version,
        SortTarget::Create => Field::Created,
        SortTarget::Mod => Field::Modified,
        SortTarget::Value => Field::Value,
    };
    let sort = Sort { by, is_descending: order == SortOrder::Descend };
    let content = match (request.count_only, request.keys_only) {
        (true, _) => Content::Count,
        (false, true) => Content::Keys,
        (false, false) => Content::Items,
    };
    Ok(Range {
        keys: keys(&request.key, &request.range_end)?,
        revision: unsigned(request.revision),
        limit: u32::try_from(request.limit.max(0)).unwrap_or(u32::MAX),
        content,
        counts_all: true,
        filter: (filter != Filter { modified: (0, u64::MAX), created: (0, u64::MAX) })
            .then_some(filter),
        // The store returns keys in ascending order by itself.
        sort: (sort != Sort { by: Field::Key, is_descending: false }).then_some(sort),
    })
}

/// The write of a request.
pub(super) fn put(request: &pb::PutRequest) -> Result<Put, Status> {
    if request.key.is_empty() {
        return Err(errors::empty_key());
    }
    if request.ignore_value && !request.value.is_empty() {
        return Err(errors::value_provided());
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(errors::lease_provided());
    }
    Ok(Put {
        key: request.key[..].into(),
        value: (!request.ignore_value).then(|| request.value[..].into()),
        lease: (!request.ignore_lease).then_some(LeaseId(request.lease.cast_unsigned())),
        returns_previous: request.prev_kv,
    })
}

/// The deletion of a request.
pub(super) fn delete(request: &pb::DeleteRangeRequest) -> Result<Delete, Status> {
    let keys = keys(&request.key, &request.range_end)?;
    Ok(Delete { keys, returns_previous: request.prev_kv })
}

fn compare(request: &pb::Compare) -> Result<Compare, Status> {
    // etcd allows comparing with a negative number, but the store's numbers are unsigned. Such a
    // comparison has a fixed result, so we substitute `< 0` (never true) or `!= u64::MAX` (always).
    let is_negative = match &request.target_union {
        Some(
            TargetUnion::Version(number)
            | TargetUnion::CreateRevision(number)
            | TargetUnion::ModRevision(number),
        ) => *number < 0,
        _ => false,
    };
    let is_below = matches!(request.result(), CompareResult::Equal | CompareResult::Less);
    let bound = |number: i64| if is_negative && !is_below { u64::MAX } else { unsigned(number) };
    // A comparison without a value means zero.
    let target = match (request.target(), &request.target_union) {
        (CompareTarget::Version, Some(TargetUnion::Version(number))) => {
            Target::Version(bound(*number))
        }
        (CompareTarget::Create, Some(TargetUnion::CreateRevision(number))) => {
            Target::Created(bound(*number))
        }
        (CompareTarget::Mod, Some(TargetUnion::ModRevision(number))) => {
            Target::Modified(bound(*number))
        }
        (CompareTarget::Value, Some(TargetUnion::Value(value))) => Target::Value(value[..].into()),
        (CompareTarget::Lease, Some(TargetUnion::Lease(lease))) => {
            Target::Lease(LeaseId(lease.cast_unsigned()))
        }
        (CompareTarget::Version, _) => Target::Version(0),
        (CompareTarget::Create, _) => Target::Created(0),
        (CompareTarget::Mod, _) => Target::Modified(0),
        (CompareTarget::Value, _) => Target::Value(Blob::default()),
        (CompareTarget::Lease, _) => Target::Lease(LeaseId::NONE),
    };
    let relation = match request.result() {
        CompareResult::Equal if is_negative => Relation::Less,
        CompareResult::Greater if is_negative => Relation::NotEqual,
        CompareResult::Equal => Relation::Equal,
        CompareResult::NotEqual => Relation::NotEqual,
        CompareResult::Greater => Relation::Greater,
        CompareResult::Less => Relation::Less,
    };
    Ok(Compare { keys: keys(&request.key, &request.range_end)?, target, relation })
}

/// The transaction of a request. Each nested one follows the one that contains it.
pub(super) fn transaction(request: &pb::TxnRequest) -> Result<KvOperation, Status> {
    let mut blocks = Vec::new();
    add_block(request, &mut blocks)?;
    Ok(KvOperation::Txn(blocks.into()))
}

fn add_block(request: &pb::TxnRequest, blocks: &mut Vec<Block>) -> Result<u32, Status> {
    let place = blocks.len();
    blocks.push(Block::default());
    let compares = request.compare.iter().map(compare).collect::<Result<Vec<_>, _>>()?;
    let then = actions(&request.success, blocks)?;
    let otherwise = actions(&request.failure, blocks)?;
    blocks[place] =
        Block { compares: compares.into(), then: then.into(), otherwise: otherwise.into() };
    u32::try_from(place).map_err(|_| errors::too_many_operations())
}

fn actions(operations: &[pb::RequestOp], blocks: &mut Vec<Block>) -> Result<Vec<Action>, Status> {
    let mut actions = Vec::with_capacity(operations.len());
    for operation in operations {
        actions.push(match &operation.request {
            Some(Request::RequestRange(request)) => Action::Range(range(request)?),
            Some(Request::RequestPut(request)) => Action::Put(put(request)?),
            Some(Request::RequestDeleteRange(request)) => Action::Delete(delete(request)?),
            Some(Request::RequestTxn(request)) => Action::Nested(add_block(request, blocks)?),
            None => return Err(errors::key_not_found()),
        });
    }
    Ok(actions)
}

/// The response to a put, a deletion or a read of a range. Other outcomes have none.
pub(super) fn response(outcome: KvOutcome, header: Option<pb::ResponseHeader>) -> Option<Response> {
    Some(match outcome {
        KvOutcome::Put { previous } => {
            let prev_kv = previous.map(key_value);
            Response::ResponsePut(pb::PutResponse { header, prev_kv })
        }
        KvOutcome::Deleted { count, previous } => {
            let prev_kvs = previous.into_iter().map(key_value).collect();
            let deleted = signed(count);
            Response::ResponseDeleteRange(pb::DeleteRangeResponse { header, deleted, prev_kvs })
        }
        KvOutcome::Range { items, count, next } => {
            let kvs = items.into_iter().map(key_value).collect();
            let more = next.is_some();
            let count = signed(count);
            Response::ResponseRange(pb::RangeResponse { header, kvs, more, count })
        }
        _ => return None,
    })
}

/// Builds the responses to the operations of a transaction. A response has the old revision in its
/// header until an operation has changed a key, and the new revision from then on.
struct Responses {
    outcomes: Vec<BlockOutcome>,
    /// The revision before the transaction, and whether it has changed anything so far.
    before: u64,
    has_changed: bool,
}

/// The answer to a transaction, without its header. `revision` is the one after the transaction.
pub(super) fn transaction_response(
    outcomes: Vec<BlockOutcome>,
    revision: u64,
) -> Result<pb::TxnResponse, Status> {
    let has_changes = outcomes.iter().flat_map(|block| &block.outcomes).any(is_change);
    let before = revision - u64::from(has_changes);
    Responses { outcomes, before, has_changed: false }.block(0)
}

fn is_change(outcome: &KvOutcome) -> bool {
    match outcome {
        KvOutcome::Put { .. } => true,
        KvOutcome::Deleted { count, .. } => *count > 0,
        _ => false,
    }
}

impl Responses {
    fn block(&mut self, index: usize) -> Result<pb::TxnResponse, Status> {
        let missing = || Status::internal("the result lacks a nested transaction");
        let block = self.outcomes.get_mut(index).ok_or_else(missing)?;
        let succeeded = block.has_matched;
        let outcomes = std::mem::take(&mut block.outcomes);
        let responses = outcomes
            .into_iter()
            .map(|outcome| {
                self.has_changed |= is_change(&outcome);
                let revision = self.before + u64::from(self.has_changed);
                let header =
                    Some(pb::ResponseHeader { revision: signed(revision), ..Default::default() });
                let response = match outcome {
                    KvOutcome::Nested(nested) => {
                        let response = self.block(nested as usize)?;
                        Response::ResponseTxn(pb::TxnResponse {
                            header: Some(Default::default()),
                            ..response
                        })
                    }
                    outcome => response(outcome, header)
                        .ok_or_else(|| Status::internal("the result has an unexpected part"))?,
                };
                Ok(pb::ResponseOp { response: Some(response) })
            })
            .collect::<Result<Vec<_>, Status>>()?;
        Ok(pb::TxnResponse { header: None, succeeded, responses })
    }
}
