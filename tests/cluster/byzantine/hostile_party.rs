//! What one hostile party can do to the others, with real processes and the default settings
//! (VC-2, VC-8, VC-20).

use super::attacks::{Attack, IDLE_MACHINE, requests, require_release_build};
use super::usage::ONE_ATTACK;
use crate::support::{
    Cluster, ReplicaProcesses, leased, replica_processes, status_of, until, within,
};
use quorate_client::KeyValueClient;
use quorate_core::types::{ReplicaId, Span};
use quorate_kv::{LeaseId, LeaseOperation};
use quorate_message::Parameters;
use quorate_testkit::internal::admin;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::{JoinSet, block_in_place};
use tokio::time::sleep;

/// The number of dune's replica, and of its client.
const HOSTILE: u16 = 3;

/// The correct replica at which the terms are measured.
const WITNESS: u16 = 2;

// These fixed attacks must stay below the published figures, which allow for better ones.
const LONGEST_WAIT: Duration = Duration::from_secs(7);
const LEASE: Duration = Duration::from_secs(10);
const ABANDONED_LEASE_ENDS: Duration = Duration::from_secs(20);

/// One deadline, less the error of the measurement.
const SHORTEST_CORRECT_TERM: Duration = Duration::from_millis(3_700);

/// The time between two puts of the honest client, and between two looks at the view.
const STEP: Duration = Duration::from_millis(100);

/// NC-2, X6: the primary learns these requests only from the backups. They may replace it for that,
/// but the others must hardly notice.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a release build: a debug build may keep a request waiting for several timeouts"]
async fn flood_at_the_backups_stays_within_the_bounds() {
    require_release_build();
    let _alone = ONE_ATTACK.lock().await;
    let (cluster, processes) = start(None).await;
    let window = Parameters::recommended().client_window;
    let flood = |primary: u16| {
        let mut senders = JoinSet::new();
        for (offset, numbers) in [(1, 1..=window / 2), (2, window / 2 + 1..=window)] {
            senders.spawn(repeat(&cluster, (primary + offset) % 4, numbers, 1, 10_000));
        }
        senders
    };
    let terms = require_bounds(&cluster, &processes, Duration::from_secs(12), flood).await;

    // On a busy machine, a primary may also be replaced for its silence.
    if std::env::var_os(IDLE_MACHINE).is_some() {
        assert!(terms.iter().all(|(_, term)| *term >= SHORTEST_CORRECT_TERM));
    }
}

/// Its client deposes each correct primary, and its replica holds all proposals back.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a release build and an idle machine, and takes a minute"]
async fn hostile_party_leads_for_less_than_a_third_of_the_time() {
    require_release_build();
    let _alone = ONE_ATTACK.lock().await;
    let (cluster, processes) = start(Some(HOSTILE)).await;
    let depose = |primary: u16| {
        let mut senders = JoinSet::new();
        if primary != HOSTILE {
            // A session's lowest number goes first, so number 500 never gets its turn.
            senders.spawn(repeat(&cluster, primary, 1..=256, 256, 2_000));
            for to in 0..4 {
                senders.spawn(repeat(&cluster, to, 500..=500, 1, 10));
            }
        }
        senders
    };
    let terms = require_bounds(&cluster, &processes, Duration::from_secs(55), depose).await;
    println!("{}", String::from_utf8_lossy(&processes.run(&["status"]).stdout));

    let rounds = Vec::from_iter(terms.windows(4).filter(|round| round[3].0 == HOSTILE));
    assert!(rounds.len() >= 2, "the attack has not shortened the terms");
    for round in rounds {
        let share = round[3].1.div_duration_f64(round.iter().map(|(_, term)| term).sum());
        println!("the hostile replica has led for {:.0} % of a round", 100.0 * share);
        assert!(share <= 1.0 / 3.0);
    }
    assert!((0..HOSTILE).any(|primary| lists_wait(&processes, primary, "dune")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: CI runs it in a release build"]
async fn status_and_metrics_list_the_waits_under_a_primary_that_holds_requests_back() {
    let (cluster, processes) = start(Some(0)).await;
    let cora = cluster.client(2).await;
    let dune = cluster.client(3).await;
    until("status lists the wait", async || {
        let _ = tokio::join!(cora.put(b"cora/key", b""), dune.put(b"dune/key", b""));
        lists_wait(&processes, 0, "cora")
    })
    .await;
    until("a backup's metrics have the wait", async || {
        let pages =
            (1..4).flat_map(|id| block_in_place(|| admin::get(processes.admin(id), "/metrics")));
        let series = r#"quorate_longest_wait_seconds{primary="0",party="cora"}"#;
        pages.into_iter().any(|(_, page)| page.contains(series))
    })
    .await;
}

async fn start(holding_primary: Option<u16>) -> (Cluster, ReplicaProcesses) {
    let parties = ["acme", "bolt", "cora", "dune"];
    let cluster = Cluster::create(quorate_testkit::Cluster::builder().clients(0).parties(parties));
    let mut processes = replica_processes(&cluster);
    if let Some(id) = holding_primary {
        processes.make_byzantine(id, "holding-primary");
    }
    processes.start_all();
    for id in 0..4 {
        until("the replica votes", async || status_of(&processes, id).await.is_voting()).await;
    }
    (cluster, processes)
}

fn lists_wait(processes: &ReplicaProcesses, primary: u16, party: &str) -> bool {
    let output = block_in_place(|| processes.run(&["status", "-o", "json"]));
    let status: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
    let mut waits = status["waits"].as_array().into_iter().flatten();
    waits.any(|wait| wait["primary"] == primary && wait["party"] == party)
}

/// Sends a replica requests of the hostile client for ever, so many in a second.
fn repeat(
    cluster: &Cluster,
    to: u16,
    numbers: RangeInclusive<u64>,
    operations: usize,
    rate: u32,
) -> impl Future<Output = ()> + use<> {
    let frames = requests(cluster, HOSTILE.into(), numbers, operations);
    let attack = Attack::new(cluster.client_endpoint(HOSTILE.into()), rate, frames);
    Arc::new(attack).send(ReplicaId(to), Arc::default())
}

/// Starts the attack anew for each primary, and checks the waits and leases of an honest client.
/// Returns the primary and the length of each term that has ended.
async fn require_bounds(
    cluster: &Cluster,
    processes: &ReplicaProcesses,
    duration: Duration,
    attack: impl Fn(u16) -> JoinSet<()>,
) -> Vec<(u16, Duration)> {
    let acme = cluster.client(0).await;
    let renewed = within("a grant", acme.grant(LEASE)).await.expect("granted");
    let mut puts = JoinSet::new();
    let mut abandoned = JoinSet::new();
    let mut terms = Vec::new();

    let began = Instant::now();
    let mut term_began = began;
    let mut primary = status_of(processes, WITNESS).await.primary;
    let mut attackers = attack(primary);
    for step in (0..).take_while(|_| began.elapsed() < duration) {
        assert!(renewed.is_held(), "the renewed lease is lost after {terms:?}");
        puts.spawn(time_put(acme.clone()));
        if step % 30 == 0 && began.elapsed() + LEASE < duration {
            abandoned.spawn(time_abandoned_lease(acme.clone(), LeaseId(step + 1)));
        }
        sleep(STEP).await;
        let current = status_of(processes, WITNESS).await.primary;
        if current != primary {
            terms.push((primary, term_began.elapsed()));
            term_began = Instant::now();
            primary = current;
            attackers = attack(primary);
        }
    }
    drop(attackers);

    let wait = puts.join_all().await.into_iter().max().unwrap_or_default();
    let life = abandoned.join_all().await.into_iter().max().unwrap_or_default();
    println!("longest wait {wait:.1?}; longest abandoned lease {life:.1?}; terms {terms:.1?}");
    assert!(wait <= LONGEST_WAIT && life <= ABANDONED_LEASE_ENDS);
    terms
}

async fn time_put(client: KeyValueClient) -> Duration {
    let began = Instant::now();
    client.put(b"acme/key", b"the value of an honest client").await.expect("written");
    began.elapsed()
}

/// Returns how long a lease lives after its grant was executed.
async fn time_abandoned_lease(client: KeyValueClient, lease: LeaseId) -> Duration {
    client.lease(LeaseOperation::Grant(lease, Span::from(LEASE))).await.expect("granted");
    let granted = Instant::now();
    let key = format!("acme/{lease}");
    client.execute(leased(key.as_bytes(), b"", lease)).await.expect("attached");
    within("the lease ends", async {
        while client.get(&key).await.expect("read").is_some() {
            sleep(2 * STEP).await;
        }
    })
    .await;
    granted.elapsed()
}
