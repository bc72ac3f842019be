//! Demonstrates writes, reads, a proof and a receipt.

use super::TIMEOUT;
use super::answers::LatestAnswers;
use crate::cli::Failure;
use crate::cli::access::RETRY;
use quorate_client::internal::ClientConfig;
use quorate_client::{CasResult, ClientBuilder, Error, KeyValueClient, ReadMode};
use quorate_core::crypto::Ed25519;
use quorate_core::sync::Mutex;
use quorate_core::types::{Committee, ReplicaId};
use quorate_kv::KvOperation;
use quorate_message::{ToClient, Verifier};
use quorate_net::status::Status;
use quorate_session::receipt::{self, Receipt};
use quorate_session::{Freshness, ReadSource};
use quorate_testkit::internal::{Processes, admin};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

/// Number of sequential writes.
const WRITES: usize = 40;

/// Maximum wait for the slowest replicas after a quorum has answered.
const ANSWER_DELAY: Duration = Duration::from_secs(3);

/// Maximum wait until all replicas report the last request as executed.
const STATUS_DELAY: Duration = Duration::from_secs(2);

pub(super) struct Scenario {
    pub(super) client: KeyValueClient,
    pub(super) verifier: Verifier<Ed25519>,
    pub(super) committee: Committee,
    start: Instant,
    steps: usize,
    answers: Arc<Mutex<LatestAnswers>>,
}

impl Scenario {
    /// Starts all replicas and connects a client.
    pub(super) async fn start(
        cluster: &mut Processes,
        committee: Committee,
    ) -> Result<Scenario, Failure> {
        let start = Instant::now();
        for id in cluster.ids() {
            cluster.start(id)?;
        }
        let path = cluster.layout().clients.first().cloned().unwrap_or_default();
        let mut config = ClientConfig::load(&path)?;
        let verifier = Verifier::new(Arc::clone(config.directory.genesis()), Ed25519);
        config.settings.retry_interval = config.settings.retry_interval.min(RETRY);
        let builder = ClientBuilder::from_config(&config)?;
        let answers = Arc::new(Mutex::new(LatestAnswers::default()));
        let recorder = Arc::clone(&answers);
        let builder = builder.timeout(TIMEOUT).observer(move |from, message: &ToClient| {
            recorder.lock().record(from, message);
        });
        let mut scenario = {
            let client = builder.connect().await?;
            let client = KeyValueClient::new(client);
            Scenario { client, verifier, committee, start, steps: 0, answers }
        };
        scenario.step(&format!(
            "Start: {} replicas, one process each, connected by mutual TLS",
            committee.size()
        ));
        for id in cluster.ids() {
            // A byzantine replica may never become ready, so only its process is awaited.
            let waited = match cluster.behaviour(id) {
                None => cluster.wait_ready(id, TIMEOUT),
                Some(_) => cluster.wait_alive(id, TIMEOUT),
            };
            waited?;
            let config = cluster.layout().replicas[usize::from(id)].display().to_string();
            let process = cluster.process(id).unwrap_or_default();
            let role = match (cluster.behaviour(id), status(cluster, id)) {
                (Some(behaviour), _) => format!(", byzantine: {behaviour}"),
                (None, Some(status)) if status.is_primary() => {
                    format!(", primary of view {}", status.view)
                }
                (None, _) => String::new(),
            };
            let elapsed = ms(scenario.start.elapsed());
            say!("   replica {id}: process {process}, {config}, ready after {elapsed}{role}");
        }
        Ok(scenario)
    }

    /// Prints the title of the next step.
    pub(super) fn step(&mut self, title: &str) {
        self.steps += 1;
        say!("\n{}. {title}", self.steps);
    }

    /// Demonstrates writes, reads, compare-and-set and a list.
    pub(super) async fn write_and_read(&mut self) -> Result<(), Failure> {
        self.step("Writes and reads, with requests signed by the client");
        let (written, duration) = timed(self.client.put(b"greeting", b"hello")).await?;
        let quorum = self.committee.quorum();
        let size = self.committee.size();
        print_result(
            "put greeting hello",
            duration,
            &format!(
                "executed at sequence number {}, on disk at {quorum} of {size} replicas",
                written.seq
            ),
        );
        let (got, duration) = timed(self.client.get(b"greeting")).await?;
        let value = got.found.map(|found| String::from_utf8_lossy(&found.value).into_owned());
        let value = value.unwrap_or_default();
        print_result(
            "get greeting",
            duration,
            &format!("{value:?}, {}", describe_read(&got.how, quorum, size)),
        );
        let swapping = self.client.compare_and_set(b"greeting", Some(b"hello"), b"goodbye");
        let (swapped, duration) = timed(swapping).await?;
        print_result("compare and set: hello to goodbye", duration, &describe_swap(&swapped));
        let swapping = self.client.compare_and_set(b"greeting", Some(b"hello"), b"never");
        let (swapped, duration) = timed(swapping).await?;
        print_result("compare and set: hello to never", duration, &describe_swap(&swapped));
        let mut times = Vec::new();
        for index in 0..WRITES {
            let key = format!("count/{index:02}");
            times.push(timed(self.client.put(key.as_bytes(), b"1")).await?.1);
        }
        times.sort_unstable();
        let (median, max) = (times[times.len() / 2], times[times.len() - 1]);
        print_result(
            &format!("{WRITES} sequential puts"),
            times.iter().sum(),
            &format!("median {}, maximum {}", ms(median), ms(max)),
        );
        let listing = self.client.list(b"count/", None, 1_000, ReadMode::Quorum);
        let (listed, duration) = timed(listing).await?;
        print_result("list count/", duration, &format!("{} keys", listed.found.items.len()));
        Ok(())
    }

    /// Demonstrates a read with a proof from a single replica.
    pub(super) async fn prove_read(&mut self) -> Result<(), Failure> {
        self.step("Proved read: one replica answers with a proof");
        let how = ReadMode::Proved(Freshness::default());
        let (got, duration) = timed(self.client.get_as(b"count/00", how)).await?;
        let ReadSource::Proved(proved) = &got.how else {
            return Err(Failure::not_verified("the answer to a proved read has no proof"));
        };
        let value = got.found.as_ref().map(|found| String::from_utf8_lossy(&found.value));
        print_result(
            "get count/00 --read proved",
            duration,
            &format!("{:?} at checkpoint {}", value.unwrap_or_default(), proved.seq()),
        );
        let signers = proved.certificate.voters().map(|voter| voter.to_string());
        let signers: Vec<String> = signers.collect();
        say!(
            "   Replicas {} signed the state of this checkpoint; it is {} old.",
            signers.join(", "),
            ms(age(proved.time.0))
        );
        say!(
            "   The client verified the proof, so a faulty replica could not have forged the \
             answer."
        );
        Ok(())
    }

    /// Demonstrates a receipt and its offline verification.
    pub(super) async fn verify_receipt(&mut self) -> Result<(), Failure> {
        self.step("Receipt: proof of an operation for others");
        let operation = KvOperation::put(b"invoice/7", b"paid");
        let operations = vec![operation.to_bytes().into()];
        let request = self.client.client().submit_with_receipts(operations);
        let ((_, receipts), duration) = timed(request).await?;
        let receipts = receipts.map_err(Failure::no_quorum)?;
        let bytes = receipts.first().map(Receipt::to_bytes).unwrap_or_default();
        print_result("put invoice/7 paid --receipt", duration, &format!("{} bytes", bytes.len()));
        let start = Instant::now();
        let receipt = Receipt::from_bytes(&bytes);
        let receipt = receipt.map_err(Failure::not_verified)?;
        let proven = receipt::verify(&self.verifier, &receipt);
        let proven = proven.map_err(Failure::not_verified)?;
        let signers: Vec<String> = proven.voters.iter().map(|voter| voter.to_string()).collect();
        print_result(
            "receipt verify (offline)",
            start.elapsed(),
            &format!(
                "executed as client {}, signed by replicas {}, sequence number {}",
                proven.client,
                signers.join(", "),
                proven.seq
            ),
        );
        let mut forged = receipt;
        forged.result = "another result".into();
        match receipt::verify(&self.verifier, &forged) {
            Ok(_) => Err(Failure::not_verified("a forged receipt passed verification")),
            Err(error) => {
                say!("   The same receipt with a different result is rejected: {error}.");
                Ok(())
            }
        }
    }

    /// Prints the final state of each replica and disconnects the client.
    pub(super) async fn finish(&mut self, cluster: &mut Processes) -> Result<(), Failure> {
        self.step("Final state");
        self.wait_until_executed(cluster).await?;
        for id in cluster.ids() {
            match status(cluster, id) {
                Some(status) => say!(
                    "   replica {id}: {} in view {}, executed {}, checkpoint {}{}",
                    status.role,
                    status.view,
                    status.executed,
                    status.stable,
                    cluster
                        .behaviour(id)
                        .map_or_else(String::new, |name| format!("; byzantine: {name}"))
                ),
                None => say!("   replica {id}: no answer"),
            }
        }
        say!("   Total time: {}.", ms(self.start.elapsed()));
        self.client.client().clone().close().await;
        Ok(())
    }

    /// Waits until all replicas report the last request as executed, or until a timeout.
    async fn wait_until_executed(&self, cluster: &Processes) -> Result<(), Failure> {
        let (last, _) = timed(self.client.get_as(b"greeting", ReadMode::Ordered)).await?;
        let ReadSource::Ordered { seq } = last.how else { return Ok(()) };
        let deadline = Instant::now() + STATUS_DELAY;
        let has_executed = |id| status(cluster, id).is_some_and(|status| status.executed >= seq.0);
        while !cluster.ids().all(has_executed) && Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(25)).await;
        }
        Ok(())
    }

    /// Discards all answers to earlier requests.
    pub(super) fn reset_answers(&self) {
        let mut answers = self.answers.lock();
        answers.reset(self.committee.faults());
    }

    /// The answers since the last reset. Waits for all replicas, up to a timeout.
    pub(super) async fn answers(&self) -> BTreeMap<ReplicaId, String> {
        let deadline = Instant::now() + ANSWER_DELAY;
        loop {
            let answers = self.answers.lock().get();
            if answers.len() >= self.committee.size() || Instant::now() >= deadline {
                return answers;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

pub(super) fn status(cluster: &Processes, id: u16) -> Option<Status> {
    admin::status(cluster.admin(id)).ok()
}

/// Awaits a request and measures its duration.
pub(super) async fn timed<T>(
    request: impl Future<Output = Result<T, Error>>,
) -> Result<(T, Duration), Failure> {
    let start = Instant::now();
    let answer = request.await?;
    Ok((answer, start.elapsed()))
}

/// Prints a command, its duration and its result.
pub(super) fn print_result(command: &str, duration: Duration, result: &str) {
    say!("   {command:<36} {:>9}   {result}", ms(duration));
}

/// Formats a duration for people.
pub(super) fn ms(span: Duration) -> String {
    match span.as_micros() {
        micros if micros < 10_000 => format!("{:.1} ms", span.as_secs_f64() * 1e3),
        micros if micros < 1_000_000 => format!("{} ms", micros / 1_000),
        _ => format!("{:.1} s", span.as_secs_f64()),
    }
}

fn age(micros: u64) -> Duration {
    let time = SystemTime::UNIX_EPOCH + Duration::from_micros(micros);
    SystemTime::now().duration_since(time).unwrap_or_default()
}

fn describe_read(how: &ReadSource, quorum: usize, size: usize) -> String {
    match how {
        ReadSource::Quorum { changed } => {
            format!("matching answers of {quorum} of {size} replicas, last changed at {changed}")
        }
        ReadSource::Ordered { seq } => format!("ordered at {seq}"),
        ReadSource::Proved(proved) => format!("proved at checkpoint {}", proved.seq()),
    }
}

fn describe_swap(swapped: &CasResult) -> String {
    match swapped {
        CasResult::Set(written) => format!("written at revision {}", written.revision),
        CasResult::Mismatch { found, .. } => {
            let value = found.as_ref().map(|found| String::from_utf8_lossy(&found.value));
            format!("not written: the value is {:?}", value.unwrap_or_default())
        }
    }
}
