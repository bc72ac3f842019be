//! Demonstrates the crash and restart of a replica.

use super::TIMEOUT;
use super::scenario::{Scenario, ms, status};
use crate::cli::Failure;
use quorate_client::{Error, KeyValueClient};
use quorate_testkit::internal::Processes;
use std::time::{Duration, Instant};
use tokio::sync::watch;

const WRITES_BEFORE: u64 = 20;

const WRITES_AFTER: u64 = 60;

/// Writes sequentially in the background.
struct Writer {
    done: watch::Receiver<u64>,
    task: tokio::task::JoinHandle<Result<Vec<(Instant, Duration)>, Error>>,
}

impl Writer {
    fn start(client: KeyValueClient) -> Writer {
        let (progress, done) = watch::channel(0);
        let task = tokio::spawn(async move {
            let mut times = Vec::new();
            for index in 0..WRITES_BEFORE + WRITES_AFTER {
                let start = Instant::now();
                client.put(b"load", index.to_string().as_bytes()).await?;
                times.push((start, start.elapsed()));
                progress.send_replace(index + 1);
            }
            Ok(times)
        });
        Writer { done, task }
    }
}

impl Scenario {
    /// Kills a replica while a client writes, and restarts it.
    pub(super) async fn crash(&mut self, cluster: &mut Processes, id: u16) -> Result<(), Failure> {
        let before = status(cluster, id);
        let role = before.as_ref().map_or("replica", |status| {
            if status.is_primary() { "the primary" } else { "a backup" }
        });
        let process = cluster.process(id).unwrap_or_default();
        self.step(&format!(
            "Crash: replica {id}, {role}, is killed during writes (kill -9 {process})"
        ));
        let mut writer = Writer::start(self.client.clone());
        // If the writer ends early, its result below has the error.
        let _ = writer.done.wait_for(|done| *done >= WRITES_BEFORE).await;
        let killed_at = Instant::now();
        cluster.kill(id);
        let times = writer.task.await.map_err(|_| Failure::local("the writer task panicked"))?;
        let times = times?;
        let after = times.iter().filter(|(start, duration)| *start + *duration >= killed_at);
        let mut after: Vec<Duration> = after.map(|(_, duration)| *duration).collect();
        after.sort_unstable();
        let longest = after.last().copied().unwrap_or_default();
        let median = after.get(after.len() / 2).copied().unwrap_or_default();
        say!("   {} writes after the crash: median latency {}.", after.len(), ms(median));
        let now =
            cluster.ids().filter(|other| *other != id).find_map(|other| status(cluster, other));
        match (before, now) {
            (Some(before), Some(now)) if now.view > before.view => say!(
                "   Longest interruption: {}. The backups replaced the primary: replica {} leads \
                 view {}.",
                ms(longest),
                now.primary,
                now.view
            ),
            _ => say!("   Longest write: {}. No view change was needed.", ms(longest)),
        }
        self.restart(cluster, id).await
    }

    async fn restart(&mut self, cluster: &mut Processes, id: u16) -> Result<(), Failure> {
        let others = cluster.ids().filter(|other| *other != id);
        let goal = others.filter_map(|other| status(cluster, other)).map(|status| status.executed);
        let goal = goal.max().unwrap_or_default();
        let start = Instant::now();
        cluster.start(id)?;
        loop {
            cluster.require_alive(id)?;
            if let Some(now) = status(cluster, id)
                && now.executed >= goal
                && now.is_voting()
            {
                say!(
                    "   Restarted: it read its log, fetched the missing batches and caught up at \
                     sequence number {} after {}.",
                    now.executed,
                    ms(start.elapsed())
                );
                return Ok(());
            }
            if start.elapsed() > TIMEOUT {
                let message =
                    format!("replica {id} did not catch up within {TIMEOUT:?}: check its log");
                return Err(Failure::no_quorum(message));
            }
            tokio::time::sleep(Duration::from_millis(15)).await;
        }
    }
}
