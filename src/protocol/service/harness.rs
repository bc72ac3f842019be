//! Runs a service without a cluster.

use crate::adapter::{decode_result, encode_operation, encode_query, into_raw};
use crate::{Service, ServiceError};
use quorate_core::crypto::PublicKey;
use quorate_core::types::{
    ClientId, Epoch, ProcessId, ReplicaId, RequestNumber, Seq, SessionId, Span, Timestamp,
};
use quorate_state::{
    ClientRecord, ExecutionOutcome, Fingerprint, Moment, Owner, RequestLimits, RequestRef, State,
};
use serde::de::DeserializeOwned;
use std::time::Duration;

/// How often each call is repeated. A dependence on the order of a hash map with two entries then
/// goes unnoticed in one call of 128.
const REPETITIONS: usize = 7;

/// Calls the service on a state, and returns the encoded result.
type Call = Box<dyn Fn(&mut State) -> Vec<u8> + Send + Sync>;

/// The first execution of a call, which all others must match.
struct Execution {
    /// Names the call in a failure.
    method: &'static str,
    call: Call,
    before: State,
    after: State,
    result: Vec<u8>,
}

/// Runs a service without a cluster, for unit tests, and checks that it is deterministic.
///
/// Requests and results are encoded as in a cluster. Every client number is valid and has full
/// access. The agreed time starts at zero, and only [`Harness::advance`] changes it.
///
/// Each call is executed several times on copies of the state, each time by a new instance of the
/// service, as after a replica's restart. That finds random numbers, the order of a `HashMap`, state
/// outside of the data, and precise clocks.
/// To find a clock that is read in seconds or milliseconds, end with [`Harness::replay`].
///
/// # Panics
/// If two executions of a call differ; the message names a key that differs. Also if a request
/// exceeds a cluster's default size limit, or if a client could not decode its result.
pub struct Harness<S> {
    state: State,
    executions: Vec<Execution>,
    /// The agreed time of each sequence number.
    times: Vec<Timestamp>,
    now: Timestamp,
    create: Box<dyn Fn() -> S + Send + Sync>,
}

impl<S> std::fmt::Debug for Harness<S> {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Harness").field("now", &self.now).finish_non_exhaustive()
    }
}

impl<S: Service> Harness<S> {
    /// Starts the service without data. `create` returns a new instance of it.
    pub fn new(create: impl Fn() -> S + Send + Sync + 'static) -> Harness<S> {
        let state = State::genesis(into_raw(create()), RequestLimits::default(), []);
        Harness {
            state,
            executions: Vec::new(),
            times: vec![Timestamp(0)],
            now: Timestamp(0),
            create: Box::new(create),
        }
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
    #[track_caller]
    pub fn execute(
        &mut self,
        client: u32,
        operation: &S::Operation,
    ) -> Result<Result<S::Output, S::Error>, ServiceError> {
        let client = self.admit(client);
        let at = self.next_batch();
        let acknowledged = RequestNumber(at.seq.0);
        let operations = vec![encode_operation::<S>(operation)?].into();
        let call = move |state: &mut State| {
            let request = RequestRef {
                client,
                key: PublicKey([0; 32]),
                session: SessionId::first(ProcessId(0)),
                first: RequestNumber(acknowledged.0 + 1),
                acknowledged,
                operations: &operations,
            };
            match state.execute(&at, request).remove(0).outcome {
                ExecutionOutcome::Executed(reply) => reply.result.to_vec(),
                other => panic!("a cluster would not execute the operation: {other:?}"),
            }
        };
        result_of(&self.run("apply", Box::new(call)))
    }

    /// Answers a client's query.
    #[track_caller]
    pub fn query(&mut self, client: u32, query: &S::Query) -> Result<S::Response, ServiceError> {
        let client = self.admit(client);
        let query = encode_query::<S>(query)?;
        let call = move |state: &mut State| state.query(client, &query).result.to_vec();
        result_of(&self.run("query", Box::new(call)))
    }

    /// Advances the agreed time, and lets the timers expire that are due by then, earliest first.
    ///
    /// Timers that the service starts meanwhile run from the new time, and expire in a later call.
    #[track_caller]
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
            let call = move |state: &mut State| {
                state.report_timer(&at, id, (ReplicaId(0), Epoch::FIRST, started), 1);
                Vec::new()
            };
            self.run("timer_expired", Box::new(call));
        }
    }

    /// Waits for a second, and executes all calls so far again, as a replica that catches up would
    /// do. That finds a service that reads the host's clock.
    #[track_caller]
    pub fn replay(&self) {
        #[expect(clippy::disallowed_methods, reason = "the host's clock must have moved on")]
        std::thread::sleep(Duration::from_secs(1));
        for execution in &self.executions {
            execution.repeat((self.create)());
        }
    }

    #[track_caller]
    fn run(&mut self, method: &'static str, call: Call) -> Vec<u8> {
        let before = self.state.clone();
        let result = call(&mut self.state);
        let after = self.state.clone();
        let execution = Execution { method, call, before, after, result: result.clone() };
        for _ in 0..REPETITIONS {
            execution.repeat((self.create)());
        }
        self.executions.push(execution);
        result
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

impl Execution {
    #[track_caller]
    fn repeat(&self, service: impl Service) {
        let mut state = self.before.with_service(into_raw(service));
        let result = (self.call)(&mut state);
        let difference = if state.digest() != self.after.digest() {
            Fingerprint::of(&state).difference(&Fingerprint::of(&self.after)).to_string()
        } else if result != self.result {
            "the response".to_owned()
        } else {
            return;
        };
        panic!(
            "the service is not deterministic: two executions of `{}` on the same state differ in \
             {difference}, so its replicas would disagree. Take the time from `Context::time`, \
             keep all state in the data, and use neither random numbers nor the order of a HashMap",
            self.method
        );
    }
}

fn result_of<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, ServiceError> {
    decode_result(bytes)
        .expect("the result cannot be decoded: see 'Encoding' in the docs of Service")
}

#[cfg(test)]
#[expect(clippy::disallowed_types, reason = "these are the mistakes to find")]
mod tests {
    use super::*;
    use crate::{Caller, Context, Data, Expiry, Snapshot};
    use serde::{Deserialize, Serialize};
    use std::collections::HashSet;
    use std::sync::atomic::{AtomicU8, Ordering};
    use std::time::SystemTime;

    #[derive(Default)]
    struct Careless {
        rate: AtomicU8,
    }

    #[derive(Debug, Serialize, Deserialize)]
    enum Mistake {
        StoreClock,
        StoreSeconds,
        ReturnShuffled,
        StartTimer,
        RememberRate,
        StoreRate,
    }

    fn clock() -> Duration {
        SystemTime::UNIX_EPOCH.elapsed().expect("a clock after 1970")
    }

    fn shuffled() -> Vec<u8> {
        HashSet::<u8>::from_iter(0..32).into_iter().collect()
    }

    impl Service for Careless {
        const NAME: &str = "careless";
        const VERSION: &str = "1";

        type Operation = Mistake;
        type Output = Vec<u8>;
        type Error = ();
        type Query = ();
        type Response = Vec<u8>;

        fn apply(
            &self,
            context: &Context,
            mistake: Mistake,
            data: &mut Data,
        ) -> Result<Vec<u8>, ()> {
            data.put("agreed", &context.time);
            match mistake {
                Mistake::StoreClock => data.put("updated", &clock()),
                Mistake::StoreSeconds => data.put("updated", &clock().as_secs()),
                Mistake::ReturnShuffled => return Ok(shuffled()),
                Mistake::StartTimer => data.start_timer(1, Duration::from_secs(1)),
                Mistake::RememberRate => self.rate.store(7, Ordering::Relaxed),
                Mistake::StoreRate => data.put("rate", &self.rate.load(Ordering::Relaxed)),
            }
            Ok(Vec::new())
        }

        fn query(&self, _: &Caller, (): (), _: &Snapshot) -> Vec<u8> {
            shuffled()
        }

        fn timer_expired(&self, _: &Expiry, data: &mut Data) {
            data.put("winners", &shuffled());
        }
    }

    #[test]
    #[should_panic(expected = "`apply` on the same state differ in the key \"updated\"")]
    fn stored_clock_is_found_in_the_first_write() {
        let _ = Harness::new(Careless::default).execute(0, &Mistake::StoreClock);
    }

    #[test]
    #[should_panic(expected = "differ in the key \"updated\"")]
    fn coarse_clock_is_found_by_a_replay() {
        let mut harness = Harness::new(Careless::default);
        let _ = harness.execute(0, &Mistake::StoreSeconds);
        harness.replay();
    }

    #[test]
    #[should_panic(expected = "differ in the key \"rate\"")]
    fn state_outside_the_data_is_found() {
        let mut harness = Harness::new(Careless::default);
        let _ = harness.execute(0, &Mistake::RememberRate);
        let _ = harness.execute(0, &Mistake::StoreRate);
    }

    #[test]
    #[should_panic(expected = "differ in the result of an operation")]
    fn random_result_is_found() {
        let _ = Harness::new(Careless::default).execute(0, &Mistake::ReturnShuffled);
    }

    #[test]
    #[should_panic(expected = "`query` on the same state differ in the response")]
    fn random_response_is_found() {
        let _ = Harness::new(Careless::default).query(0, &());
    }

    #[test]
    #[should_panic(expected = "`timer_expired` on the same state differ in the key \"winners\"")]
    fn random_effect_of_a_timer_is_found() {
        let mut harness = Harness::new(Careless::default);
        let _ = harness.execute(0, &Mistake::StartTimer);
        harness.advance(Duration::from_secs(1));
    }
}
