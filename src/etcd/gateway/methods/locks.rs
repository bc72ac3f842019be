//! Locks and elections.

use super::lease::new_lease;
use super::{AnswerStream, stream};
use crate::api::etcdserverpb::ResponseHeader;
use crate::api::v3electionpb as el;
use crate::api::v3electionpb::election_server::Election;
use crate::api::v3lockpb as lock;
use crate::api::v3lockpb::lock_server::Lock;
use crate::convert::{signed, unsigned};
use crate::server::outage::Effect;
use crate::state_machine::{Answer, Call};
use crate::tasks::OpenCall;
use crate::{Gateway, errors};
use bytes::Bytes;
use quorate_core::types::Span;
use quorate_kv::{KvOperation, LeaseId, LeaseOperation};
use tonic::{Request, Response, Status};

/// Leaders that wait for the client.
const MAX_LEADERS: usize = 4;

fn no_leader_key() -> Status {
    Status::unknown("\"leader\" field must be provided")
}

impl Gateway {
    /// The lease of a request. Without one, a new lease ends a minute later, if the lock is not
    /// released.
    async fn lease_or_new(&self, lease: i64) -> Result<i64, Status> {
        if lease != 0 {
            return Ok(lease);
        }
        let id = new_lease()?;
        let ttl = Span::seconds(60);
        let grant = LeaseOperation::Grant(LeaseId(id.cast_unsigned()), ttl);
        self.unless_overdue(self.execute(KvOperation::Lease(grant))).await?.map(|_| id)
    }

    /// Creates a key for a lease under a name, and waits until it leads. Returns it with the header of
    /// the response.
    async fn lead(
        &self,
        name: Bytes,
        lease: i64,
        value: Bytes,
        effect: Effect,
    ) -> Result<(el::LeaderKey, Option<ResponseHeader>), Status> {
        let lease = self.lease_or_new(lease).await?;
        let call = self.0.driver.begin(Call::Lead {
            name: name.clone(),
            lease: LeaseId(lease.cast_unsigned()),
            value,
        });
        let Answer::Queued = self.unless_overdue(call.next()).await?? else {
            return Err(errors::unexpected());
        };

        // Dropping this future now removes the key from the queue, so the call leaves no effect.
        effect.set_possible(false);
        let Answer::Leads { key, created, revision } = call.next().await? else {
            return Err(errors::unexpected());
        };
        Ok((el::LeaderKey { name, key, rev: signed(created), lease }, self.header(revision)))
    }

    /// Makes a call whose response has only a header.
    async fn carry_out(&self, call: Call) -> Result<Option<ResponseHeader>, Status> {
        let Answer::Done(revision) = self.0.driver.begin(call).next().await? else {
            return Err(errors::unexpected());
        };
        Ok(self.header(revision))
    }

    async fn next_leader(&self, call: &OpenCall) -> Result<el::LeaderResponse, Status> {
        let Answer::Leader(revision, leader) = call.next().await? else {
            return Err(errors::unexpected());
        };
        Ok(el::LeaderResponse { header: self.header(revision), kv: Some(leader) })
    }
}

#[tonic::async_trait]
impl Lock for Gateway {
    async fn lock(
        &self,
        request: Request<lock::LockRequest>,
    ) -> Result<Response<lock::LockResponse>, Status> {
        let effect = Effect::of(&request);
        let lock::LockRequest { name, lease } = request.into_inner();
        let (leader, header) = self.lead(name, lease, Bytes::new(), effect).await?;
        Ok(Response::new(lock::LockResponse { header, key: leader.key }))
    }

    async fn unlock(
        &self,
        request: Request<lock::UnlockRequest>,
    ) -> Result<Response<lock::UnlockResponse>, Status> {
        let call = Call::Release { key: request.into_inner().key, created: None };
        Ok(Response::new(lock::UnlockResponse { header: self.carry_out(call).await? }))
    }
}

#[tonic::async_trait]
impl Election for Gateway {
    type ObserveStream = AnswerStream<el::LeaderResponse>;

    async fn campaign(
        &self,
        request: Request<el::CampaignRequest>,
    ) -> Result<Response<el::CampaignResponse>, Status> {
        let effect = Effect::of(&request);
        let el::CampaignRequest { name, lease, value } = request.into_inner();
        let (leader, header) = self.lead(name, lease, value, effect).await?;
        Ok(Response::new(el::CampaignResponse { header, leader: Some(leader) }))
    }

    async fn proclaim(
        &self,
        request: Request<el::ProclaimRequest>,
    ) -> Result<Response<el::ProclaimResponse>, Status> {
        let el::ProclaimRequest { leader, value } = request.into_inner();
        let leader = leader.ok_or_else(no_leader_key)?;
        let call = Call::Proclaim { key: leader.key, created: unsigned(leader.rev), value };
        Ok(Response::new(el::ProclaimResponse { header: self.carry_out(call).await? }))
    }

    async fn leader(
        &self,
        request: Request<el::LeaderRequest>,
    ) -> Result<Response<el::LeaderResponse>, Status> {
        let call = self.0.driver.begin(Call::Leader { name: request.into_inner().name });
        self.next_leader(&call).await.map(Response::new)
    }

    async fn observe(
        &self,
        request: Request<el::LeaderRequest>,
    ) -> Result<Response<Self::ObserveStream>, Status> {
        let call = self.0.driver.begin(Call::Observe { name: request.into_inner().name });
        let gateway = self.clone();
        Ok(stream(MAX_LEADERS, |answers| async move {
            loop {
                answers.send(gateway.next_leader(&call).await?).await?;
            }
        }))
    }

    async fn resign(
        &self,
        request: Request<el::ResignRequest>,
    ) -> Result<Response<el::ResignResponse>, Status> {
        let leader = request.into_inner().leader.ok_or_else(no_leader_key)?;
        let call = Call::Release { key: leader.key, created: Some(unsigned(leader.rev)) };
        Ok(Response::new(el::ResignResponse { header: self.carry_out(call).await? }))
    }
}
