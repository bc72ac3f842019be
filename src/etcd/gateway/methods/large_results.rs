//! Transactions that return more than the cluster stores for one operation.
//!
//! Such a transaction is executed without its results. The gateway then reads them from the
//! history, in pages. A transaction changes each key at most once. So at any point within it, a key
//! is as it was in the revision before, unless an earlier action has changed it. Then it is as it
//! is in the transaction's own revision.

use crate::api::etcdserverpb as pb;
use crate::api::etcdserverpb::request_op::Request;
use crate::api::etcdserverpb::response_op::Response;
use crate::api::mvccpb::KeyValue;
use crate::errors::unexpected;
use crate::state_machine::select;
use crate::{Gateway, convert, errors};
use quorate_kv::{Content, Field, Range};
use quorate_state::KeyRange;
use tonic::Status;

/// Changes a transaction so that it returns no items. Its ranges stay in it as counts, so that the
/// cluster still checks their rights and revisions.
fn remove_results(request: &mut pb::TxnRequest) {
    for operation in request.success.iter_mut().chain(&mut request.failure) {
        match &mut operation.request {
            Some(Request::RequestRange(range)) => range.count_only = true,
            Some(Request::RequestPut(put)) => put.prev_kv = false,
            Some(Request::RequestDeleteRange(delete)) => delete.prev_kv = false,
            Some(Request::RequestTxn(nested)) => remove_results(nested),
            None => {}
        }
    }
}

type Executed<'a> = (&'a Request, &'a mut Response);

/// The executed actions with their responses, in order.
fn executed<'a>(
    request: &'a pb::TxnRequest,
    response: &'a mut pb::TxnResponse,
) -> Vec<Executed<'a>> {
    let requests = if response.succeeded { &request.success } else { &request.failure };
    let pairs = requests
        .iter()
        .zip(&mut response.responses)
        .filter_map(|(one, other)| one.request.as_ref().zip(other.response.as_mut()));
    let flatten = |pair: Executed<'a>| match pair {
        (Request::RequestTxn(request), Response::ResponseTxn(response)) => {
            executed(request, response)
        }
        action => vec![action],
    };
    pairs.flat_map(flatten).collect()
}

fn is_change((_, response): &Executed<'_>) -> bool {
    matches!(
        response,
        Response::ResponsePut(_)
            | Response::ResponseDeleteRange(pb::DeleteRangeResponse { deleted: 1.., .. })
    )
}

/// The store at some point within a transaction.
struct Replay<'a> {
    gateway: &'a Gateway,
    /// The revisions before and after the transaction.
    before: u64,
    after: u64,
    /// The keys that the actions so far have written or deleted.
    changed: Vec<KeyRange>,
}

/// The keys that both ranges contain.
fn overlap(one: &KeyRange, other: &KeyRange) -> Option<KeyRange> {
    let until = one.until.iter().chain(&other.until).min().cloned();
    Some(KeyRange { from: (&one.from).max(&other.from).clone(), until })
        .filter(|common| !common.is_empty())
}

impl Replay<'_> {
    async fn complete(&mut self, action: Executed<'_>) -> Result<(), Status> {
        match action {
            (Request::RequestRange(request), Response::ResponseRange(response))
                if !request.count_only =>
            {
                (response.kvs, response.more) = self.read(&convert::range(request)?).await?;
            }
            (Request::RequestPut(request), Response::ResponsePut(response)) => {
                response.prev_kv =
                    self.change(KeyRange::single(&request.key), request.prev_kv).await?.pop();
            }
            (Request::RequestDeleteRange(request), Response::ResponseDeleteRange(response)) => {
                let keys = convert::keys(&request.key, &request.range_end)?;
                response.prev_kvs = self.change(keys, request.prev_kv).await?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Notes that an action changes these keys. Returns their previous items, if they are wanted.
    async fn change(&mut self, keys: KeyRange, is_wanted: bool) -> Result<Vec<KeyValue>, Status> {
        let previous =
            if is_wanted { self.read(&Range::of(keys.clone())).await?.0 } else { Vec::new() };
        self.changed.push(keys);
        Ok(previous)
    }

    /// The items of a range, and whether its limit leaves out others.
    async fn read(&self, range: &Range) -> Result<(Vec<KeyValue>, bool), Status> {
        let changed: Vec<_> =
            self.changed.iter().filter_map(|changed| overlap(changed, &range.keys)).collect();
        if range.revision > 0 || changed.is_empty() {
            return self
                .gateway
                .read_cluster(range, self.before)
                .await
                .map(|response| (response.kvs, response.more));
        }
        let sorts_values = range.sort.is_some_and(|sort| sort.by == Field::Value);
        let content = if sorts_values { Content::Items } else { range.content };
        let whole = |keys| Range { content, ..Range::of(keys) };
        let mut items =
            self.gateway.read_cluster(&whole(range.keys.clone()), self.before).await?.kvs;
        items.retain(|item| !changed.iter().any(|keys| keys.contains(&item.key)));
        // No other action may write a key in the range of a deletion, so no key is added twice.
        for keys in changed {
            items.extend(self.gateway.read_cluster(&whole(keys), self.after).await?.kvs);
        }
        items.sort_by(|one, other| one.key.cmp(&other.key));
        Ok(select(items.into_iter(), range, |item| item))
    }
}

impl Gateway {
    pub(super) async fn large_txn(
        &self,
        request: &pb::TxnRequest,
    ) -> Result<pb::TxnResponse, Status> {
        let mut small = request.clone();
        remove_results(&mut small);
        let (after, outcome) = self.execute(convert::transaction(&small)?).await?;
        let mut response = self.txn_response((after, outcome))?;
        let actions = executed(request, &mut response);
        let before = after - u64::from(actions.iter().any(is_change));
        let mut replay = Replay { gateway: self, before, after, changed: Vec::new() };
        for action in actions {
            // Any other error would tell the client that the transaction had no effect.
            replay.complete(action).await.map_err(|status| {
                tracing::warn!(
                    error = status.message(),
                    "executed a transaction, but cannot read its results"
                );
                errors::timeout()
            })?;
        }
        Ok(response)
    }

    pub(super) async fn large_deletion(
        &self,
        request: pb::DeleteRangeRequest,
    ) -> Result<pb::DeleteRangeResponse, Status> {
        let success = vec![pb::RequestOp { request: Some(Request::RequestDeleteRange(request)) }];
        let mut txn = self.large_txn(&pb::TxnRequest { success, ..Default::default() }).await?;
        match txn.responses.pop().and_then(|last| last.response) {
            Some(Response::ResponseDeleteRange(deleted)) => {
                Ok(pb::DeleteRangeResponse { header: txn.header, ..deleted })
            }
            _ => Err(unexpected()),
        }
    }
}
