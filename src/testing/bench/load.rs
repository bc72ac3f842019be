//! Generates the load, in a closed loop or at a fixed rate.
//!
//! In a closed loop, each worker sends its next request after an answer. Answers that arrive during
//! the measurement count. At a fixed rate, requests have fixed send times, whether or not earlier
//! ones are answered. Requests that are *due* during the measurement count, with their latency
//! since the due time.

use crate::BenchError;
use crate::fill;
use crate::tally::Tally;
use crate::target::Target;
use crate::work::{Requests, Work, send};
use quorate_client::{Error, KeyValueClient};
use quorate_core::sync::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

/// Maximum concurrent connection attempts; replicas limit the handshakes per address.
const CONCURRENT_CONNECTS: usize = 32;

/// Pause of a worker after an error, so that an unavailable cluster is not flooded.
const ERROR_PAUSE: Duration = Duration::from_millis(100);

/// Maximum wait for the first answer of a quorum.
const FIRST_ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// When clients send requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Pace {
    /// After each answer, with this number of requests in flight per client.
    Closed { in_flight: u32 },
    /// At a fixed rate per second, over all clients.
    Open { rate: u32 },
}

/// Connected clients.
pub(crate) struct Load {
    work: Work,
    requests: Requests,
    clients: Vec<KeyValueClient>,
    is_filled: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
enum Stage {
    WarmUp = 0,
    Measured = 1,
    Ended = 2,
}

/// State shared by the clients of a run.
struct RunState {
    stage: AtomicU8,
    done: AtomicU64,
    tally: Mutex<Tally>,
}

impl RunState {
    fn enter(&self, stage: Stage) {
        self.stage.store(stage as u8, Ordering::Relaxed);
    }

    fn is(&self, stage: Stage) -> bool {
        self.stage.load(Ordering::Relaxed) == stage as u8
    }

    fn record(&self, is_measured: bool, result: Result<(), Error>, since: Instant) {
        self.done.fetch_add(1, Ordering::Relaxed);
        if is_measured {
            let mut tally = self.tally.lock();
            match result {
                Ok(()) => tally.record_answer(since, Instant::now()),
                Err(error) => tally.record_error(&error),
            }
        }
    }
}

/// Fails unless a quorum answers a read.
async fn require_quorum(client: &KeyValueClient) -> Result<(), BenchError> {
    let read = client.raw_get(b"bench", None);
    match tokio::time::timeout(FIRST_ANSWER_TIMEOUT, read).await {
        Ok(answer) => answer.map(|_| ()).map_err(BenchError::from),
        Err(_) => Err(BenchError::NoQuorum(FIRST_ANSWER_TIMEOUT.into())),
    }
}

impl Load {
    pub(crate) fn new(requests: Requests) -> Load {
        let work = Work::new(requests.clone());
        Load { work, requests, clients: Vec::new(), is_filled: false }
    }

    /// Connects clients and sends one request from each, so that the run measures no handshakes.
    pub(crate) async fn connect(&mut self, target: &Target, count: u32) -> Result<(), BenchError> {
        let mut connecting = JoinSet::new();
        let permits = Arc::new(Semaphore::new(CONCURRENT_CONNECTS));
        let connected = u32::try_from(self.clients.len()).unwrap_or(u32::MAX);
        for id in connected..count {
            let builder = target.client_builder(id)?;
            let permits = Arc::clone(&permits);
            let mut work = self.work.with_seed(u64::from(id));
            connecting.spawn(async move {
                let _permit = permits.acquire_owned().await;
                let client = builder.connect().await?;
                let client = KeyValueClient::new(client);
                if id == 0 {
                    require_quorum(&client).await?;
                }
                send(&client, &work.put(0)).await?;
                Ok::<_, BenchError>(client)
            });
        }
        while let Some(client) = connecting.join_next().await {
            self.clients.push(client.expect("the connection task does not panic")?);
        }
        Ok(())
    }

    /// Writes all keys, unless that was already done.
    pub(crate) async fn fill(&mut self) -> Result<(), BenchError> {
        if !self.is_filled {
            let Requests { keys, value_bytes, .. } = self.requests;
            fill::fill(&self.clients, &self.work, keys, value_bytes).await?;
            self.is_filled = true;
        }
        Ok(())
    }

    /// Starts the load with the first `clients` clients.
    pub(crate) fn start(&self, clients: u32, pace: Pace) -> Running {
        let state = Arc::new(RunState {
            stage: AtomicU8::new(Stage::WarmUp as u8),
            done: AtomicU64::new(0),
            tally: Mutex::new(Tally::new()),
        });
        let mut tasks = JoinSet::new();
        for (id, client) in (0..clients).zip(&self.clients) {
            match pace {
                Pace::Closed { in_flight } => {
                    for worker in 0..in_flight {
                        let seed = u64::from(id) << 32 | u64::from(worker);
                        let work = self.work.with_seed(seed);
                        tasks.spawn(run_closed_loop(client.clone(), work, Arc::clone(&state)));
                    }
                }
                Pace::Open { rate } => {
                    let work = self.work.with_seed(u64::from(id));
                    let schedule = Schedule { rate, first: id, step: clients };
                    tasks.spawn(run_open_loop(client.clone(), work, schedule, Arc::clone(&state)));
                }
            }
        }
        Running { state, tasks }
    }
}

pub(crate) struct Running {
    state: Arc<RunState>,
    tasks: JoinSet<()>,
}

impl Running {
    /// Number of finished requests.
    pub(crate) fn done(&self) -> u64 {
        self.state.done.load(Ordering::Relaxed)
    }

    pub(crate) fn measure(&self) -> Instant {
        self.state.enter(Stage::Measured);
        Instant::now()
    }

    /// Stops sending new requests.
    pub(crate) fn stop(&self) {
        self.state.enter(Stage::Ended);
        self.state.tally.lock().record_end(Instant::now());
    }

    /// Waits for the last requests and returns the results.
    pub(crate) async fn end(mut self) -> Tally {
        while let Some(result) = self.tasks.join_next().await {
            result.expect("the client task does not panic");
        }
        let tally = self.state.tally.lock();
        tally.clone()
    }
}

/// Sends a request after each answer. Requests without an answer at the end do not count.
async fn run_closed_loop(client: KeyValueClient, mut work: Work, state: Arc<RunState>) {
    while !state.is(Stage::Ended) {
        let since = Instant::now();
        let result = send(&client, &work.next_request()).await;
        let is_error = result.is_err();
        state.record(state.is(Stage::Measured), result, since);
        if is_error {
            tokio::time::sleep(ERROR_PAUSE).await;
        }
    }
}

/// Send times of one client at a rate shared by several clients.
#[derive(Clone, Copy)]
struct Schedule {
    rate: u32,
    first: u32,
    step: u32,
}

impl Schedule {
    /// Time from the start until the request with this index is due.
    fn due(&self, index: u64) -> Duration {
        let position = u64::from(self.first) + index * u64::from(self.step);
        Duration::from_secs_f64(position as f64 / f64::from(self.rate))
    }
}

/// Sends each request when it is due, regardless of open requests.
async fn run_open_loop(
    client: KeyValueClient,
    mut work: Work,
    schedule: Schedule,
    state: Arc<RunState>,
) {
    let start = tokio::time::Instant::now();
    let mut requests = JoinSet::new();
    for index in 0.. {
        let due = start + schedule.due(index);
        tokio::time::sleep_until(due).await;
        while requests.try_join_next().is_some() {}
        if state.is(Stage::Ended) {
            break;
        }
        let is_measured = state.is(Stage::Measured);
        let client = client.clone();
        let request = work.next_request();
        let state = Arc::clone(&state);
        requests.spawn(async move {
            let result = send(&client, &request).await;
            state.record(is_measured, result, due.into_std());
        });
    }
    while requests.join_next().await.is_some() {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_share_rate_evenly() {
        let schedule = |first| Schedule { rate: 100, first, step: 4 };
        assert_eq!(schedule(0).due(0), Duration::ZERO);
        assert_eq!(schedule(1).due(0), Duration::from_millis(10));
        assert_eq!(schedule(3).due(2), Duration::from_millis(110));
    }
}
