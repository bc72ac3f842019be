//! Decides whether a run has ended well, and creates its report.

use super::World;
use super::replicas::{DiskStatus, Membership, Node};
use crate::Options;
use crate::Report;
use crate::checker::Invariant;
use quorate_core::types::{Digest, Epoch, Seq, Span};
use quorate_replica::Participation;
use std::collections::BTreeMap;

impl World {
    /// Whether everything has healed, all clients are served and all reliable replicas agree.
    pub(super) fn has_settled(&self) -> bool {
        self.healed.is_some()
            && self.clients.iter().all(super::Client::is_served)
            && self.are_watches_current()
            && self.has_changed_members()
            && self.actors.are_done()
            && !self.checker.has_leases()
            && self.reliable_nodes().all(|node| !node.disk.is_damaged())
            && self.do_replicas_agree()
            && self.has_survived_rollout()
    }

    /// Returns the replicas that must agree at the end: no byzantine ones, twins, ones with
    /// unnoticed data loss, or ones that left the cluster.
    pub(super) fn reliable_nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| {
            let is_known = node.disk_status == DiskStatus::Intact || has_noticed_data_loss(node);
            let is_needed = matches!(node.membership, Membership::Joining | Membership::Member);
            node.byzantine.is_none() && self.plan.twins != Some(node.id) && is_known && is_needed
        })
    }

    /// Whether all reliable replicas may vote and have executed the same number.
    ///
    /// They need not be in the same view. A replica that alone suspected the primary waits until
    /// others join it, and an idle cluster gives them no reason to.
    fn do_replicas_agree(&self) -> bool {
        let mut reliable = self.reliable_nodes();
        let position = |node: &Node| {
            let replica = node.replica.as_ref()?;
            (*replica.participation() == Participation::Voting).then(|| replica.executed())
        };
        let Some(first) = reliable.next().and_then(position) else { return false };
        let positions = std::iter::once(Some(first)).chain(reliable.map(position));
        let Some(positions) = positions.collect::<Option<Vec<Seq>>>() else { return false };
        let min = positions.iter().min();
        let max = positions.iter().max();
        // If epochs end all the time, replicas may differ by a window.
        let is_endless = self.plan.has_behaviour("epoch-ender");
        let max_distance = if is_endless { self.plan.max_window() } else { 0 };
        max.zip(min).is_some_and(|(max, min)| max.0 - min.0 <= max_distance)
    }

    pub(super) fn describe_state(&self) -> String {
        let replicas: Vec<String> = self.nodes.iter().map(describe).collect();
        let clients: Vec<String> = self.clients.iter().map(super::Client::describe).collect();
        format!(
            "not settled at {:?} after {} events; limit after healing: {:?}\n  {}\n  \
             clients: {clients:?}\n  watches are current: {}; leases remain: {}; checkup: {:?}",
            self.now,
            self.steps,
            self.grace(),
            replicas.join("\n  "),
            self.are_watches_current(),
            self.checker.has_leases(),
            self.checkup,
        )
    }

    pub(super) fn finish(mut self, options: &Options) -> Report {
        for node in &self.nodes {
            if let Some(replica) = &node.replica {
                self.checker.inspect_last(node.id, replica);
            }
        }
        if self.checker.violation.is_none() {
            self.compare_states();
        }
        for index in 0..self.clients.len() {
            self.forget_all_pending(index);
        }
        self.checker.check_executed_once();
        self.coverage.merge(self.checker.session_events());
        for case in self.checker.reached_cases() {
            self.coverage.count_once(&case.name());
        }
        let undecided = self.checker.judge_histories();
        if undecided > 0 {
            self.coverage.add("history too large to judge", undecided);
        }
        if self.checker.violation.is_some() {
            let last = self.describe_state();
            self.log(|| last);
        }
        if self.nodes.iter().any(|node| node.latest_epoch > Epoch::FIRST) {
            self.coverage.count_once("run a new epoch");
        }
        for (reject, count) in &self.rejects {
            self.coverage.add(&format!("reject {reject:?}"), *count);
        }
        Report {
            seed: options.seed,
            steps: self.steps,
            messages: self.messages,
            requests: self.clients.iter().map(|client| client.answered).sum(),
            simulated: Span(self.now.0),
            coverage: self.coverage,
            reached: self.reached,
            waits: self.waits.longest,
            digest: self.digest,
            proof_trace: self.checker.take_proof_trace(),
            violation: self.checker.violation,
            trace: self.trace.unwrap_or_default(),
            recording: self.recording,
            plan: self.plan,
        }
    }

    fn compare_states(&mut self) {
        let mut same: BTreeMap<u64, Digest> = BTreeMap::new();
        let mut other = None;
        for node in self.reliable_nodes() {
            let Some(replica) = &node.replica else { continue };
            let seq = replica.executed();
            let digest = replica.state().digest();
            if *same.entry(seq.0).or_insert(digest) != digest {
                other = Some(format!("{:?} has a different state at {seq:?} in the end", node.id));
            }
        }
        if let Some(problem) = other {
            self.checker.fail(Invariant::Agreement, problem);
        }
    }
}

/// Whether the replica has noticed its data loss or cannot start. Then it will get a new voting
/// key.
fn has_noticed_data_loss(node: &Node) -> bool {
    node.replica.as_ref().is_none_or(|replica| {
        matches!(replica.participation(), Participation::Halted | Participation::AwaitingNextEpoch)
    })
}

fn describe(node: &Node) -> String {
    let id = node.id;
    let disk_status = node.disk_status;
    let is_byzantine = node.byzantine.is_some();
    match &node.replica {
        None => format!("{id:?}: down, {:?}, disk {disk_status:?}", node.membership),
        Some(replica) => format!(
            "{id:?}{}: {:?} {:?} active={} executed {:?} stable {:?} {:?}{}{} disk {disk_status:?} \
             {:?} timeout {:?}",
            if is_byzantine { " (byzantine)" } else { "" },
            replica.epoch().number(),
            replica.view(),
            replica.is_active(),
            replica.executed(),
            replica.stable(),
            replica.participation(),
            if replica.is_in_transfer() { " in transfer" } else { "" },
            if node.disk.is_damaged() { " with damage" } else { "" },
            replica.memory_usage(),
            replica.view_change_timeout(),
        ),
    }
}
