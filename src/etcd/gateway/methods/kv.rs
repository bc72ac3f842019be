//! Reads, writes and transactions.

use super::{AnswerStream, Answers, stream};
use crate::Gateway;
use crate::api::etcdserverpb as pb;
use crate::api::etcdserverpb::kv_server::Kv;
use crate::convert::{self, signed};
use crate::errors::{self, unexpected};
use crate::server::outage::Effect;
use crate::state_machine::{Answer, Call, RangeAnswer, ReadKind};
use quorate_client::Error;
use quorate_kv::{Action, KvOperation, KvOutcome, KvRefusal, LimitError, Range};
use tonic::{Request, Response, Status};

/// Parts of a range that wait for the client.
const MAX_PARTS: usize = 2;

impl Gateway {
    /// Reads keys.
    pub(super) async fn read(
        &self,
        request: &pb::RangeRequest,
    ) -> Result<pb::RangeResponse, Status> {
        let kind =
            if request.serializable { ReadKind::Serializable } else { ReadKind::Linearizable };
        self.read_range(convert::range(request)?, kind).await
    }

    /// Reads keys from the replicas, as if this revision were the latest.
    pub(super) async fn read_cluster(
        &self,
        range: &Range,
        latest: u64,
    ) -> Result<pb::RangeResponse, Status> {
        self.read_range(range.clone(), ReadKind::AsOf(latest)).await
    }

    async fn read_range(&self, range: Range, kind: ReadKind) -> Result<pb::RangeResponse, Status> {
        match self.0.driver.begin(Call::Read(range, kind)).next().await? {
            Answer::Range(answer) => Ok(self.range_response(answer)),
            _ => Err(unexpected()),
        }
    }

    /// Sends a range in parts. Only the last message has the header and the count.
    async fn send_parts(
        self,
        range: Range,
        answers: Answers<pb::RangeStreamResponse>,
    ) -> Result<(), Status> {
        let send =
            |response| answers.send(pb::RangeStreamResponse { range_response: Some(response) });
        let call = self.0.driver.begin(Call::Read(range, ReadKind::Streamed));
        loop {
            match call.next().await? {
                Answer::Items(kvs) => send(pb::RangeResponse { kvs, ..Default::default() }).await?,
                Answer::Range(last) => return send(self.range_response(last)).await,
                _ => return Err(unexpected()),
            }
        }
    }

    fn range_response(&self, answer: RangeAnswer) -> pb::RangeResponse {
        let metrics = &self.0.metrics;
        let counter =
            if answer.is_from_mirror { &metrics.mirror_hits } else { &metrics.mirror_misses };
        counter.inc();
        pb::RangeResponse { header: self.header(answer.revision), ..answer.into_response() }
    }

    /// Executes an operation. Returns its result, and the revision after it.
    pub(super) async fn execute(&self, operation: KvOperation) -> Result<(u64, KvOutcome), Status> {
        let done = errors::patiently(|| self.0.client.execute(operation.clone())).await;
        let (at, outcome) = done.map_err(|error| errors::of(&error))?;
        Ok((at.revision, outcome))
    }

    /// Like [`Gateway::execute`]. None if the operation was refused because it would return too
    /// much.
    pub(super) async fn execute_if_small(
        &self,
        operation: KvOperation,
    ) -> Result<Option<(u64, KvOutcome)>, Status> {
        match errors::patiently(|| self.0.client.execute(operation.clone())).await {
            Ok((at, outcome)) => Ok(Some((at.revision, outcome))),
            Err(Error::Refused(KvRefusal::Limit(LimitError::Result { .. }))) => Ok(None),
            Err(error) => Err(errors::of(&error)),
        }
    }

    pub(super) fn txn_response(
        &self,
        (revision, outcome): (u64, KvOutcome),
    ) -> Result<pb::TxnResponse, Status> {
        let KvOutcome::Txn(blocks) = outcome else { return Err(unexpected()) };
        let response = convert::transaction_response(blocks.0, revision)?;
        Ok(pb::TxnResponse { header: self.header(revision), ..response })
    }
}

#[tonic::async_trait]
impl Kv for Gateway {
    type RangeStreamStream = AnswerStream<pb::RangeStreamResponse>;

    async fn range(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<Response<pb::RangeResponse>, Status> {
        let request = request.get_ref();
        self.fail_health_read_if_stalled(request)?;
        if let Some(rest) = self.virtual_key(&request.key) {
            return Box::pin(self.read_virtual(rest, request)).await.map(Response::new);
        }
        self.read(request).await.map(Response::new)
    }

    async fn range_stream(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        let range = convert::range(request.get_ref())?;
        Ok(stream(MAX_PARTS, |answers| self.clone().send_parts(range, answers)))
    }

    async fn put(
        &self,
        request: Request<pb::PutRequest>,
    ) -> Result<Response<pb::PutResponse>, Status> {
        if let Some(rest) = self.virtual_key(&request.get_ref().key) {
            return Box::pin(self.put_virtual(rest, request.get_ref())).await.map(Response::new);
        }
        let put = Action::Put(convert::put(request.get_ref())?);
        let (revision, KvOutcome::Put { previous }) = self.execute(KvOperation::Do(put)).await?
        else {
            return Err(unexpected());
        };
        let header = self.header(revision);
        let prev_kv = previous.map(convert::key_value);
        Ok(Response::new(pb::PutResponse { header, prev_kv }))
    }

    async fn delete_range(
        &self,
        request: Request<pb::DeleteRangeRequest>,
    ) -> Result<Response<pb::DeleteRangeResponse>, Status> {
        let delete = Action::Delete(convert::delete(request.get_ref())?);
        let Some((revision, outcome)) = self.execute_if_small(KvOperation::Do(delete)).await?
        else {
            return Box::pin(self.large_deletion(request.into_inner())).await.map(Response::new);
        };
        let KvOutcome::Deleted { count, previous } = outcome else { return Err(unexpected()) };
        let prev_kvs = previous.into_iter().map(convert::key_value).collect();
        let header = self.header(revision);
        let deleted = signed(count);
        Ok(Response::new(pb::DeleteRangeResponse { header, deleted, prev_kvs }))
    }

    async fn txn(
        &self,
        request: Request<pb::TxnRequest>,
    ) -> Result<Response<pb::TxnResponse>, Status> {
        let operation = convert::transaction(request.get_ref())?;
        Effect::of(&request).set_possible(!operation.is_read());
        let response = match self.execute_if_small(operation).await? {
            Some(done) => self.txn_response(done),
            None => Box::pin(self.large_txn(request.get_ref())).await,
        };
        response.map(Response::new)
    }

    async fn compact(
        &self,
        request: Request<pb::CompactionRequest>,
    ) -> Result<Response<pb::CompactionResponse>, Status> {
        let to = u64::try_from(request.get_ref().revision).unwrap_or(0);
        let done = errors::patiently(|| self.0.client.compact(to)).await;
        let revision = done.map_err(|error| errors::of(&error))?.revision;
        self.0.driver.with(|machine| machine.on_compacted(to));
        Ok(Response::new(pb::CompactionResponse { header: self.header(revision) }))
    }
}
