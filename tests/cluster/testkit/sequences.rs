//! Random sequences of faults, against both the testkit and `quorate dev`.
//!
//! At most `f` replicas are faulty at a time, but each of those may get any calls in any order.
//! Every call must work, unless it is refused because a replica is down. The verdict must then pass
//! if an application has worked all along. If the application has sent nothing, the verdict must
//! report every attack as idle, because the traffic that prepares a fault is not the application's.

use super::TestResult;
use crate::getting_started::dev::Dev;
use crate::support::until;
use quorate_client::{ClientBuilder, KeyValueClient};
use quorate_core::random::Random;
use quorate_testkit::{Cluster, ClusterError, Finding, behaviours};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tokio::task::block_in_place;

#[derive(Clone, Copy, Debug)]
enum Call {
    Corrupt(&'static str),
    Kill,
    Pause,
    Wipe,
    Partition,
    Disconnect,
    Delay,
    End(Fault),
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Fault {
    Corrupt,
    Killed,
    Paused,
    Links,
}

#[derive(Debug)]
struct Sequence {
    replicas: u16,
    steps: Vec<Step>,
}

#[derive(Debug)]
struct Step {
    id: u16,
    call: Call,
    /// Some replica may be stopped, paused or cut off.
    may_be_refused: bool,
    /// Otherwise the next call follows immediately.
    lets_application_work: bool,
}

impl Sequence {
    fn draw(seed: u64, length: usize) -> Sequence {
        let mut random = Random::new(seed);
        let replicas = if seed % 5 == 4 { 7 } else { 4 };
        let tolerated = usize::from(replicas - 1) / 3;
        let mut faults = BTreeMap::<u16, BTreeSet<Fault>>::new();
        let mut steps = Vec::new();
        while steps.len() < length {
            let id = random.below(replicas.into()) as u16;
            if faults.len() == tolerated && !faults.contains_key(&id) {
                continue;
            }
            let may_be_refused = faults.values().flatten().any(|fault| *fault != Fault::Corrupt);
            let own = faults.entry(id).or_default();
            let call = match random.pick(&Vec::from_iter(own.iter().copied())) {
                Some(fault) if random.in_thousand(550) => Call::End(*fault),
                _ => draw_fault(&mut random),
            };
            match call {
                Call::Corrupt(_) => own.insert(Fault::Corrupt),
                Call::Kill => own.insert(Fault::Killed),
                Call::Pause => own.insert(Fault::Paused),
                Call::Partition | Call::Disconnect | Call::Delay => own.insert(Fault::Links),
                Call::End(fault) => own.remove(&fault),
                // The call returns only when the replica has recovered.
                Call::Wipe => false,
            };
            faults.retain(|_, own| !own.is_empty());
            let lets_application_work = random.in_thousand(500);
            steps.push(Step { id, call, may_be_refused, lets_application_work });
        }
        Sequence { replicas, steps }
    }
}

fn draw_fault(random: &mut Random) -> Call {
    use Call::{Delay, Disconnect, Kill, Partition, Pause, Wipe};
    match random.pick(&[Kill, Kill, Pause, Wipe, Wipe, Partition, Disconnect, Delay]) {
        Some(call) if random.in_thousand(550) => *call,
        _ => Call::Corrupt(random.pick(&behaviours()).expect("there are some")),
    }
}

const DELAY_MS: u64 = 20;

trait Subject {
    async fn start(replicas: u16) -> Self;
    async fn client(&self) -> KeyValueClient;

    /// Returns the reason for a refusal, and panics on any other error.
    async fn call(&mut self, id: u16, peers: Vec<u16>, call: Call) -> Result<(), String>;

    /// Returns the number of idle attacks, and panics on any other finding.
    async fn count_idle(self) -> usize;
}

impl Subject for Cluster {
    async fn start(replicas: u16) -> Cluster {
        let builder = Cluster::builder().replicas(replicas).clients(2).controlled_network();
        builder.start().await.expect("the cluster starts")
    }

    async fn client(&self) -> KeyValueClient {
        self.key_value().await.expect("a client")
    }

    async fn call(&mut self, id: u16, peers: Vec<u16>, call: Call) -> Result<(), String> {
        use ClusterError::{CannotRecover, NoQuorum, ProvenFaulty, Stopped};
        let result = match call {
            Call::Corrupt(behaviour) => self.corrupt(id, behaviour).await,
            Call::Kill => self.kill(id).await,
            Call::Pause => self.pause(id).await,
            Call::Wipe => self.wipe(id).await,
            Call::End(Fault::Corrupt) => self.make_honest(id).await,
            Call::End(Fault::Killed) => Cluster::start(self, id).await,
            Call::End(Fault::Paused) => self.resume(id),
            Call::Partition | Call::Disconnect | Call::Delay | Call::End(Fault::Links) => {
                // As the guide says, since these calls return at once.
                self.await_attacks().await;
                let links = self.network().between([id], peers);
                match call {
                    Call::Partition => links.partition(),
                    Call::Disconnect => links.disconnect(),
                    Call::Delay => links.delay(Duration::from_millis(DELAY_MS)),
                    _ => links.heal(),
                }
                Ok(())
            }
        };
        result.map_err(|error| match error {
            Stopped(_) | NoQuorum(_) | ProvenFaulty { .. } | CannotRecover { .. } => {
                error.to_string()
            }
            _ => panic!("{error}"),
        })
    }

    async fn count_idle(self) -> usize {
        match self.shutdown().await {
            Ok(()) => 0,
            Err(ClusterError::Verdict(findings))
                if findings.iter().all(|finding| matches!(finding, Finding::Idle { .. })) =>
            {
                findings.iter().inspect(|finding| println!("{finding}")).count()
            }
            Err(error) => panic!("{error}"),
        }
    }
}

/// Each of its actions replaces a replica's fault, so it has no more faults than the sequence.
impl Subject for Dev {
    async fn start(replicas: u16) -> Dev {
        let options = format!("--replicas {replicas} --clients 2");
        block_in_place(|| Dev::start(&std::env::temp_dir(), &options))
    }

    async fn client(&self) -> KeyValueClient {
        let path = self.printed["clients"][1].as_str().expect("a path");
        let builder = ClientBuilder::from_file(path).expect("a configuration");
        let connected = builder.timeout(Duration::from_secs(120)).connect().await;
        KeyValueClient::new(connected.expect("a client"))
    }

    async fn call(&mut self, id: u16, peers: Vec<u16>, call: Call) -> Result<(), String> {
        let act = |action| ("POST /api/faults", json!({ "replica": id, "action": action }));
        let links = |is_partitioned, delay_ms| {
            let between = json!([[id], peers]);
            let body = json!({ "between": between, "is_partitioned": is_partitioned, "delay_ms": delay_ms });
            ("POST /api/network", body)
        };
        let (line, mut body) = match call {
            Call::Corrupt(_) => act("corrupt"),
            Call::Kill => act("kill"),
            Call::Pause => act("pause"),
            Call::Wipe => act("wipe"),
            Call::Disconnect => act("cut-off"),
            Call::Partition => links(true, 0),
            Call::Delay => links(false, DELAY_MS),
            Call::End(Fault::Links) => {
                let (line, body) = links(false, 0);
                block_in_place(|| self.api(line, &body));
                act("heal")
            }
            Call::End(_) => act("heal"),
        };
        if let Call::Corrupt(behaviour) = call {
            body["behaviour"] = behaviour.into();
        }
        let response = block_in_place(|| self.send(line, &body));
        match response.code {
            200 => Ok(()),
            _ if response.text().contains(": first ") => Err(response.text().to_string()),
            _ => panic!("{}", response.text()),
        }
    }

    async fn count_idle(mut self) -> usize {
        let verdict = block_in_place(|| self.api("GET /api/verdict", &Value::Null));
        let findings = verdict["findings"].as_array().expect("a list");
        assert!(findings.iter().all(|finding| finding["kind"] == "idle"), "{verdict}");
        assert!(block_in_place(|| self.process.wait()).expect("it ends").success());
        findings.iter().inspect(|finding| println!("{}", finding["message"])).count()
    }
}

/// Writes and reads for ever, and counts its rounds.
async fn work(client: KeyValueClient, rounds: &AtomicU64) {
    loop {
        let value = rounds.load(Relaxed).to_string();
        client.put("price", value.clone()).await.expect("a write succeeds");
        let read = client.get("price").await.expect("a read succeeds");
        assert!(read.is_some_and(|item| item.value == value.as_str()));
        rounds.fetch_add(1, Relaxed);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

async fn run<S: Subject>(seed: u64, length: usize, has_application: bool) {
    let Sequence { replicas, steps } = Sequence::draw(seed, length);
    let mut subject = S::start(replicas).await;
    let client = subject.client().await;
    let rounds = Arc::new(AtomicU64::new(0));
    let counted = Arc::clone(&rounds);
    let application = tokio::spawn(async move {
        if has_application {
            work(client, &counted).await;
        }
        std::future::pending::<()>().await;
    });
    let finish_round = async || {
        // The current round may have begun before the latest call.
        let awaited = rounds.load(Relaxed) + 2;
        let has_finished = async || {
            assert!(!application.is_finished(), "the application has failed");
            !has_application || rounds.load(Relaxed) >= awaited
        };
        until("the application goes on", has_finished).await;
    };

    let mut attacks = 0;
    for Step { id, call, may_be_refused, lets_application_work } in steps {
        let began = Instant::now();
        let peers = (0..replicas).filter(|peer| *peer != id).collect();
        let result = subject.call(id, peers, call).await;
        println!("seed {seed}: {call:?} of {id} took {:.1?}: {result:?}", began.elapsed());
        assert!(result.is_ok() || may_be_refused);
        attacks += usize::from(matches!((call, result), (Call::Corrupt(_), Ok(()))));
        if lets_application_work {
            finish_round().await;
        }
    }
    finish_round().await;
    application.abort();
    let expected = if has_application { 0 } else { attacks };
    assert_eq!(subject.count_idle().await, expected, "idle attacks with seed {seed}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn testkit_passes_a_working_application() {
    for seed in 0..2 {
        run::<Cluster>(seed, 5, true).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn testkit_fails_a_silent_application() {
    run::<Cluster>(0, 3, false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dev_passes_a_working_application() {
    run::<Dev>(0, 5, true).await;
}

/// `QUORATE_SEEDS=7..8` repeats one sequence.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: the suite `sequences` runs it"]
async fn many_sequences() -> TestResult {
    let seeds = std::env::var("QUORATE_SEEDS").unwrap_or("0..200".into());
    let (first, end) = seeds.split_once("..").ok_or("QUORATE_SEEDS is no range")?;
    for seed in first.parse()?..end.parse()? {
        // A silent application takes long, because each call waits for it to meet the attack.
        let has_application = seed % 7 != 6;
        run::<Cluster>(seed, 10, has_application).await;
        run::<Dev>(seed, 10, has_application).await;
    }
    Ok(())
}
