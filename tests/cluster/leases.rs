//! Example of an application: a service of its own with its own client, here locks with leases.
//!
//! The service depends only on the order of operations and the agreed time. It reads no clock, so
//! all replicas grant and expire leases in the same way. Each grant has a larger token than the
//! one before. A resource that is guarded by a lock must refuse older tokens: their holder may
//! not know yet that its lease has expired.

use bincode::{Decode, Encode};
use quorate_client::{Client, Error};
use quorate_core::types::{ClientId, Span, Timestamp};
use quorate_core::wire::{self, Blob};
use quorate_state::{Context, Data, KeyRange, RawService, Snapshot};
use quorate_testkit::Cluster;
use std::sync::Arc;

/// Maximum bytes of an encoded operation, lease or answer.
const MAX_BYTES: usize = 256;

/// Operations of a client.
#[derive(Encode, Decode)]
enum Request {
    /// Acquires the lock, or extends the lease, for this time.
    Acquire(Blob, Span),
    /// Releases the lock that was granted with this token.
    Release(Blob, u64),
    /// Asks for the current lease.
    Holder(Blob),
}

/// A granted lock.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
struct Lease {
    holder: ClientId,
    token: u64,
    until: Timestamp,
}

/// Results of the operations.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
enum Answer {
    Granted(Lease),
    Held(Lease),
    Released,
    NotYours,
    Free,
    Malformed,
}

/// The replicated service.
struct Leases;

/// The latest lease of a lock. It stays stored after its end, so that the next token is larger.
fn latest(name: &Blob, data: &Data<'_>) -> Option<Lease> {
    wire::decode(&data.get(name)?.value, MAX_BYTES).ok()
}

impl Leases {
    fn answer(&self, context: &Context, request: Request, data: &mut Data<'_>) -> Answer {
        match request {
            Request::Acquire(name, _) if name.is_empty() || name.len() > MAX_BYTES / 2 => {
                Answer::Malformed
            }
            Request::Acquire(name, span) => {
                let latest = latest(&name, data);
                let token = latest.as_ref().map_or(1, |lease| lease.token + 1);
                if let Some(lease) = latest.filter(|lease| lease.until > context.time)
                    && lease.holder != context.client
                {
                    return Answer::Held(lease);
                }
                let until = Timestamp(context.time.0.saturating_add(span.0));
                let lease = Lease { holder: context.client, token, until };
                data.put(&name, wire::encode(&lease));
                Answer::Granted(lease)
            }
            Request::Release(name, token) => match latest(&name, data) {
                Some(lease) if lease.until <= context.time => Answer::Free,
                Some(lease) if lease.holder == context.client && lease.token == token => {
                    data.put(&name, wire::encode(&Lease { until: context.time, ..lease }));
                    Answer::Released
                }
                Some(_) => Answer::NotYours,
                None => Answer::Free,
            },
            Request::Holder(name) => match latest(&name, data) {
                Some(lease) if lease.until > context.time => Answer::Held(lease),
                _ => Answer::Free,
            },
        }
    }
}

impl RawService for Leases {
    fn apply(&self, context: &Context, operation: &[u8], data: &mut Data<'_>) -> Vec<u8> {
        let answer = match wire::decode(operation, MAX_BYTES) {
            Ok(request) => self.answer(context, request, data),
            Err(_) => Answer::Malformed,
        };
        wire::encode(&answer)
    }

    /// Refuses reads that are not ordered: they have no agreed time, so leases could not expire.
    fn query(&self, _: ClientId, _: &[u8], _: &Snapshot<'_>) -> Vec<u8> {
        wire::encode(&Answer::Malformed)
    }

    fn proof_range(&self, _: &[u8]) -> Option<KeyRange> {
        None
    }
}

/// The client of the service.
struct LeaseClient(Client);

impl LeaseClient {
    async fn submit(&self, request: Request) -> Result<Answer, Error> {
        let done = self.0.submit(vec![wire::encode(&request).into()]).await?;
        let result = &done.first().expect("a result for each operation").result;
        Ok(wire::decode(result, MAX_BYTES).expect("a result of the service"))
    }

    async fn acquire(&self, name: &str, span: Span) -> Result<Answer, Error> {
        self.submit(Request::Acquire(name.into(), span)).await
    }

    async fn release(&self, name: &str, token: u64) -> Result<Answer, Error> {
        self.submit(Request::Release(name.into(), token)).await
    }

    async fn holder(&self, name: &str) -> Result<Answer, Error> {
        self.submit(Request::Holder(name.into())).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn application_runs_its_own_service_and_client() {
    let builder = Cluster::builder().service(Arc::new(Leases));
    let mut cluster = builder.start().await.expect("the cluster starts");
    let anna = LeaseClient(cluster.client().await.expect("a client"));
    let bert = LeaseClient(cluster.client().await.expect("another client"));

    let granted = anna.acquire("leader", Span::seconds(3_600)).await.expect("served");
    let Answer::Granted(first) = granted else { panic!("not granted: {granted:?}") };
    let refused = bert.acquire("leader", Span::seconds(3_600)).await.expect("served");
    assert_eq!(refused, Answer::Held(first.clone()));
    assert_eq!(bert.release("leader", first.token).await.expect("served"), Answer::NotYours);

    // Without the primary, the lock still exists.
    cluster.stop(0).await.expect("the replica stops");
    assert_eq!(bert.holder("leader").await.expect("served"), Answer::Held(first.clone()));
    assert_eq!(anna.release("leader", first.token).await.expect("served"), Answer::Released);
    let granted = bert.acquire("leader", Span::milliseconds(1)).await.expect("served");
    let Answer::Granted(second) = granted else { panic!("not granted: {granted:?}") };
    assert!(second.token > first.token);
    cluster.start(0).await.expect("the replica starts");

    // The lease expires by the agreed time, which advances with each operation.
    loop {
        match anna.acquire("leader", Span::seconds(3_600)).await.expect("served") {
            Answer::Granted(third) => break assert!(third.token > second.token),
            Answer::Held(lease) => assert_eq!(lease, second),
            other => panic!("neither granted nor held: {other:?}"),
        }
    }
    cluster.shutdown().await.expect("all replicas stop");
}
