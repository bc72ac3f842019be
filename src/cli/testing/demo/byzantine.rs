//! Demonstrates how the cluster handles a byzantine replica.

use super::TIMEOUT;
use super::scenario::{Scenario, ms, status, timed};
use crate::cli::Failure;
use crate::cli::evidence;
use quorate_core::types::ReplicaId;
use quorate_sim::byzantine::{ActsAs, find_behaviour};
use quorate_testkit::internal::DEVIATION;
use quorate_testkit::internal::{Processes, admin};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::time::{Duration, Instant};

/// Number of writes during the misbehaviour.
const WRITES: usize = 24;

/// Maximum wait for a status report to show a recent event.
const STATUS_DELAY: Duration = Duration::from_secs(2);

const POLL_INTERVAL: Duration = Duration::from_millis(25);

const MAX_EXAMPLES: usize = 5;

impl Scenario {
    /// Shows what a byzantine replica sends, and how the others react.
    pub(super) async fn byzantine(
        &mut self,
        cluster: &mut Processes,
        id: u16,
        behaviour: &str,
    ) -> Result<(), Failure> {
        let role = find_behaviour(behaviour).map_err(Failure::usage)?;
        self.step(&format!("Byzantine replica: replica {id} is {behaviour}, which {}", role.about));
        if role.acts_as != ActsAs::AnyReplica {
            self.make_primary(cluster, id, role.acts_as == ActsAs::NewPrimary).await?;
        }
        let mut longest = Duration::ZERO;
        for index in 0..WRITES {
            let key = format!("byzantine/{index}");
            longest = longest.max(timed(self.client.put(key.as_bytes(), b"true")).await?.1);
        }
        say!("   {WRITES} writes succeeded; the slowest took {}.", ms(longest));
        self.compare_answers(id).await?;
        print_deviations(cluster, id).await;
        self.print_reaction(cluster, id)
    }

    /// Makes a replica the primary by pausing each primary before it.
    async fn make_primary(
        &mut self,
        cluster: &mut Processes,
        id: u16,
        needs_view_change: bool,
    ) -> Result<(), Failure> {
        let size = self.committee.size() as u64;
        let view = view_of_others(cluster, id);
        let first = if needs_view_change { view + 1 } else { view };
        let goal = (first..first + size).find(|view| view % size == u64::from(id));
        let goal = goal.unwrap_or(first);
        if goal == view || !deviations(cluster, id).is_empty() {
            return Ok(());
        }
        say!("   It misbehaves only as primary, so the primaries before it are paused in turn:");
        let deadline = Instant::now() + TIMEOUT;
        let mut view = view;
        while view < goal && Instant::now() < deadline {
            let primary = u16::try_from(view % size).unwrap_or_default();
            cluster.pause(primary);
            // The backups suspect the primary only while a request is pending.
            let written = timed(self.client.put(b"turn", b"next")).await;
            cluster.resume(primary);
            written?;
            let next = wait_for_later_view(cluster, id, view).await;
            say!("     replica {primary} paused: the others changed to view {next}");
            view = next;
        }
        Ok(())
    }

    async fn compare_answers(&mut self, id: u16) -> Result<(), Failure> {
        self.reset_answers();
        let (written, _) = timed(self.client.put(b"colour", b"green")).await?;
        let to_put = self.answers().await;
        self.reset_answers();
        let (got, _) = timed(self.client.get(b"colour")).await?;
        let to_get = self.answers().await;
        say!("   Answers of each replica to 'put colour green' and 'get colour':");
        let none = "(no answer)".to_owned();
        for replica in self.committee.replicas() {
            let put = to_put.get(&replica).unwrap_or(&none);
            let get = to_get.get(&replica).unwrap_or(&none);
            let mark = if replica.0 == id { "   <- byzantine" } else { "" };
            say!("     replica {replica}: {put:<24} {get}{mark}");
        }
        let value = got.found.map(|found| String::from_utf8_lossy(&found.value).into_owned());
        say!(
            "   The client accepted the write (sequence number {}) with {} matching answers, and \
             the read (colour is {:?}) with {}.",
            written.seq,
            self.committee.weak_quorum(),
            value.unwrap_or_default(),
            self.committee.quorum()
        );
        if has_false_answer(&to_put, id) || has_false_answer(&to_get, id) {
            say!("   Replica {id} was outvoted.");
        } else {
            say!("   Replica {id} sent clients no false answer.");
        }
        Ok(())
    }

    fn print_reaction(&self, cluster: &Processes, id: u16) -> Result<(), Failure> {
        let correct: Vec<u16> = cluster.ids().filter(|other| *other != id).collect();
        let causes: Vec<String> = rejected_messages(cluster, &correct, id)
            .iter()
            .map(|(cause, count)| format!("{cause} ({count})"))
            .collect();
        if causes.is_empty() {
            say!("   The others rejected none of its messages as invalid.");
        } else {
            say!("   The others rejected invalid messages from it: {}.", causes.join(", "));
        }
        let view_changes: BTreeSet<String> = correct
            .iter()
            .filter_map(|other| status(cluster, *other)?.last_view_change)
            .map(|request| format!("view {} was requested: {}", request.view, request.reason))
            .collect();
        view_changes.iter().for_each(|line| say!("   {line}."));
        let mut records: BTreeMap<String, Vec<u16>> = BTreeMap::new();
        for other in &correct {
            for exhibit in admin::evidence(cluster.admin(*other)).unwrap_or_default() {
                let record = evidence::parse_record(&exhibit.record, &self.verifier);
                let (_, conflict) = record.map_err(Failure::not_verified)?;
                records.entry(evidence::describe(&conflict)).or_default().push(*other);
            }
        }
        if records.is_empty() {
            say!("   Evidence: none. No replica received two conflicting signatures from it.");
        } else {
            say!("   Evidence, verified with only the cluster file:");
        }
        for (record, holders) in records.iter().take(MAX_EXAMPLES) {
            let holders: Vec<String> = holders.iter().map(u16::to_string).collect();
            say!("     {record} (held by {})", holders.join(", "));
        }
        if records.len() > MAX_EXAMPLES {
            say!("     and {} more records", records.len() - MAX_EXAMPLES);
        }
        Ok(())
    }
}

/// Prints the deviations in the log of the byzantine replica.
async fn print_deviations(cluster: &Processes, id: u16) {
    // Most behaviours deviate at once, others only with the next message of some kind.
    let deadline = Instant::now() + STATUS_DELAY;
    while deviations(cluster, id).is_empty() && Instant::now() < deadline {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let deviations = deviations(cluster, id);
    if deviations.is_empty() {
        say!("   It has not deviated from the protocol.");
        return;
    }
    say!("   It deviated from the protocol, for example:");
    for deviation in deviations.iter().take(MAX_EXAMPLES) {
        say!("     {deviation}");
    }
}

/// Whether a replica gave an answer that no other replica gave.
fn has_false_answer(answers: &BTreeMap<ReplicaId, String>, id: u16) -> bool {
    let Some(own) = answers.get(&ReplicaId(id)) else { return false };
    answers.iter().all(|(other, answer)| other.0 == id || answer != own)
}

/// The highest view that another replica is in.
fn view_of_others(cluster: &Processes, id: u16) -> u64 {
    let others = cluster.ids().filter(|other| *other != id);
    let active = others.filter_map(|other| status(cluster, other)).filter(|status| status.active);
    active.map(|status| status.view).max().unwrap_or_default()
}

/// Waits until another replica enters a later view. Returns the old view after a timeout.
async fn wait_for_later_view(cluster: &Processes, id: u16, view: u64) -> u64 {
    let deadline = Instant::now() + STATUS_DELAY;
    loop {
        let next = view_of_others(cluster, id);
        if next > view || Instant::now() >= deadline {
            return next;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The deviations from the protocol in the log of a byzantine replica.
fn deviations(cluster: &Processes, id: u16) -> Vec<String> {
    let log = fs::read_to_string(cluster.log(id)).unwrap_or_default();
    let deviations = log.lines().filter_map(|line| line.split_once(DEVIATION));
    deviations.map(|(_, deviation)| deviation.to_owned()).collect()
}

/// Counts the messages of a replica that the others rejected, by cause.
fn rejected_messages(cluster: &Processes, correct: &[u16], id: u16) -> BTreeMap<String, u64> {
    let mut counts = BTreeMap::new();
    let from = format!("from=\"replica {id}\"");
    for other in correct {
        let Ok((_, text)) = admin::get(cluster.admin(*other), "/metrics") else { continue };
        let lines = text.lines().filter(|line| {
            line.contains("rejected_messages_total{") && line.contains("kind=\"hostile\"")
        });
        for line in lines.filter(|line| line.contains(&from)) {
            let cause = line.split("cause=\"").nth(1).and_then(|rest| rest.split('"').next());
            let count = line.rsplit(' ').next().and_then(|count| count.parse::<u64>().ok());
            if let (Some(cause), Some(count)) = (cause, count) {
                *counts.entry(cause.to_owned()).or_default() += count;
            }
        }
    }
    counts
}
