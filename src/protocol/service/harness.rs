//! Runs a service without a cluster.

use crate::adapter::{decode_result, encode_operation, encode_query, into_raw};
use crate::{Service, ServiceError};
use quorate_core::crypto::PublicKey;
use quorate_core::types::{
    ClientId, Epoch, ProcessId, ReplicaId, RequestNumber, Seq, SessionId, Span, Timestamp,
};
use quorate_state::{
    ClientRecord, ExecutionOutcome, Moment, Owner, RequestLimits, RequestRef, State,
};
use serde::de::DeserializeOwned;
use std::marker::PhantomData;
use std::time::Duration;

/// Runs a service on the state of a single replica, for unit tests.
///
/// Requests and results are encoded as in a cluster. Every client number is valid and has full
/// access. The agreed time starts at zero, and only [`Harness::advance`] changes it.
///
/// # Panics
/// If a request exceeds a cluster's default size limit, or if a client could not decode its result.
pub struct Harness<S> {
    state: State,
    /// The agreed time of each sequence number.
    times: Vec<Timestamp>,
    now: Timestamp,
    service: PhantomData<S>,
}

impl<S: Service> Harness<S> {
    /// Starts the service without data.
    pub fn new(service: S) -> Harness<S> {
        let state = State::genesis(into_raw(service), RequestLimits::default(), []);
        Harness { state, times: vec![Timestamp(0)], now: Timestamp(0), service: PhantomData }
    }

    /// Makes a client belong to a party. At first, none does.
    ///
    /// # Panics
    /// If the name has anything but lowercase letters, digits and `-`.
    pub fn set_party(&mut self, client: u32, party: &str) {
        let owner = Owner::Party(party.parse().unwrap_or_else(|error| panic!("{error}")));
        self.set_client(ClientId(client), ClientRecord { owner, ..ClientRecord::default() });
    }

    /// Executes a client's operation. The inner result is that of [`Service::apply`].
    pub fn execute(
        &mut self,
        client: u32,
        operation: &S::Operation,
    ) -> Result<Result<S::Output, S::Error>, ServiceError> {
        let client = self.admit(client);
        let at = self.next_batch();
        let acknowledged = RequestNumber(at.seq.0);
        let request = RequestRef {
            client,
            key: PublicKey([0; 32]),
            session: SessionId::first(ProcessId(0)),
            first: RequestNumber(acknowledged.0 + 1),
            acknowledged,
            operations: &vec![encode_operation::<S>(operation)?].into(),
        };
        match self.state.execute(&at, request).remove(0).outcome {
            ExecutionOutcome::Executed(reply) => result_of(&reply.result),
            other => panic!("a cluster would not execute the operation: {other:?}"),
        }
    }

    /// Answers a client's query.
    pub fn query(&mut self, client: u32, query: &S::Query) -> Result<S::Response, ServiceError> {
        let client = self.admit(client);
        result_of(&self.state.query(client, &encode_query::<S>(query)?).result)
    }

    /// Advances the agreed time, and lets the timers expire that are due by then, earliest first.
    ///
    /// Timers that the service starts meanwhile run from the new time, and expire in a later call.
    pub fn advance(&mut self, duration: Duration) {
        self.now = Timestamp(self.now.0.saturating_add(Span::from(duration).0));
        let timers = self.state.timers_since(None).map(|(id, timer)| {
            let started_at = self.times[timer.started.0 as usize];
            (started_at.0.saturating_add(timer.span.0), id, timer.started)
        });
        let mut due: Vec<_> = timers.filter(|(deadline, ..)| *deadline <= self.now.0).collect();
        due.sort_unstable();
        for (_, id, started) in due {
            let at = self.next_batch();
            self.state.report_timer(&at, id, (ReplicaId(0), Epoch::FIRST, started), 1);
        }
    }

    fn admit(&mut self, client: u32) -> ClientId {
        let client = ClientId(client);
        if self.state.client(client).is_none() {
            self.set_client(client, ClientRecord::default());
        }
        client
    }

    fn set_client(&mut self, client: ClientId, record: ClientRecord) {
        let latest = Seq(self.times.len() as u64 - 1);
        self.state.set_client(client, record, latest);
    }

    fn next_batch(&mut self) -> Moment {
        self.state.take_changed_keys();
        let seq = Seq(self.times.len() as u64);
        self.times.push(self.now);
        Moment { seq, time: self.now }
    }
}

fn result_of<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, ServiceError> {
    decode_result(bytes)
        .expect("the result cannot be decoded: see 'Encoding' in the docs of Service")
}
