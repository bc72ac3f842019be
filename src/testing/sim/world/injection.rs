//! Injects faults, and heals them.

use super::replicas::{DiskStatus, Node, first_secret};
use super::{Host, Task, World};
use crate::plan::{CrashPoint, Fault, GOOD_NETWORK, Stage};
use crate::recording::Event;
use quorate_core::types::{Epoch, ReplicaId, Span};
use quorate_driver::QueueLimits;
use std::collections::BTreeSet;

/// Maximum time for which most runs simulate the wait for a missing voting key.
const SHORT_KEY_WAIT: Span = Span::seconds(2);

/// Microseconds by which wall clocks then jump. This exceeds the wait of any plan.
const KEY_WAIT_JUMP: i64 = 150_000_000;

impl World {
    pub(super) fn inject(&mut self, fault: &Fault) {
        let Some(host) = self.host_of(fault) else { return };
        if fault.makes_faulty() && !self.may_turn_faulty(host) {
            if matches!(fault, Fault::LoseDisk(_) | Fault::TurnByzantine(..)) {
                return self.postpone(fault);
            }
            return self.coverage.count("fault skipped, too many faulty replicas");
        }
        if !matches!(fault, Fault::CrashAt(..) | Fault::FailSync(_) | Fault::When(..)) {
            self.coverage.count(&format!("fault {}", fault.name()));
        }
        self.log(|| format!("** {fault:?}"));
        self.record_fault(host, fault);
        match fault {
            Fault::Crash(_) => self.kill(host, "crash"),
            Fault::Stop(_) => self.shut_down(host),
            Fault::Install(_, release) => self.install(host, *release),
            Fault::CrashAt(_, point, span) => {
                let node = &mut self.nodes[host];
                node.armed = Some((*point, *span));
                if *point == CrashPoint::FileOperation {
                    node.disk.plan_crash(&mut node.random);
                }
            }
            Fault::When(_, stage, faults) => {
                self.nodes[host].waiting.push((*stage, faults.clone()))
            }
            Fault::CrashPrimary(span) => {
                self.kill(host, "crash");
                self.restart_after(host, *span);
            }
            Fault::Restart(_) => {
                if !self.is_running(host) {
                    self.start(host, false);
                }
            }
            Fault::CrashAll => {
                for host in 0..self.nodes.len() {
                    self.kill(host, "crash of all replicas");
                }
                for host in 0..self.nodes.len() {
                    self.start(host, false);
                }
            }
            Fault::Pause(_, span) | Fault::PausePrimary(span) => {
                self.nodes[host].paused_until = self.now.plus(*span);
            }
            Fault::AssumeSlowLinks { timeout, response_time, .. } => {
                if let Some(replica) = &mut self.nodes[host].replica {
                    replica.assume_slow_links(*timeout, *response_time);
                }
            }
            Fault::TurnByzantine(_, behaviours) => self.turn_byzantine(host, behaviours),
            Fault::MoveTo(_, behaviours) => self.move_fault(host, behaviours),
            Fault::Repair(_) => self.repair(host),
            Fault::Recover(_) => {
                self.kill(host, "the operator sets its data aside");
                self.start(host, true);
            }
            Fault::ReplayKeys(id) => self.replay_keys(*id),
            Fault::RestartAll => {
                for host in 0..self.nodes.len() {
                    self.shut_down(host);
                    self.start(host, false);
                }
            }
            Fault::LoseDisk(_)
            | Fault::LoseDiskUnnoticed(_)
            | Fault::CopyDisk(_)
            | Fault::RestoreBackup(_)
            | Fault::IgnoreSyncs(_)
            | Fault::FailSync(_)
            | Fault::FillDisk(..)
            | Fault::NearlyFillDisk(_)
            | Fault::SlowDisk(_) => self.inject_disk_fault(host, fault),
            Fault::Damage(replicas) => self.damage_disks(replicas, false),
            Fault::DamageAndRestart(replicas) => self.damage_disks(replicas, true),
            Fault::SkipDays(days) => {
                for node in &mut self.nodes {
                    node.clock.skip(Span::seconds(days * 86_400));
                }
            }
            Fault::ClockJump(_, jump) => self.nodes[host].clock.jump(self.now, *jump),
            Fault::WallRate(_, rate) => self.nodes[host].clock.set_wall_rate(self.now, *rate),
            Fault::ClockRate(_, rate) => {
                self.nodes[host].clock.set_rate(self.now, *rate);
                self.wake_at(host, self.now);
            }
            Fault::Partition(_)
            | Fault::Bridge(..)
            | Fault::IsolateInTurn(_)
            | Fault::CutOneWay(..)
            | Fault::CutClient(..)
            | Fault::HoldMessages(_)
            | Fault::Replay(_)
            | Fault::HealNetwork => self.inject_network_fault(fault),
            Fault::ResetConnections(id) => self.reset_connections_of(*id),
            Fault::Submit(disputed) => self.submit_disputed(*disputed),
            Fault::LargePut(bytes) => self.put_large_value(*bytes),
            Fault::ClientRestarts(client) => self.restart_client(*client),
            Fault::ClientGivesUp(client) => self.abandon_requests(*client),
        }
    }

    /// Schedules the first faults that wait for this stage of a replica's recovery.
    pub(super) fn reach_stage(&mut self, host: Host, stage: Stage) {
        let waiting = &mut self.nodes[host].waiting;
        let index = waiting.iter().position(|(awaited, _)| *awaited == stage);
        let Some(index) = index.filter(|_| self.healed.is_none()) else { return };
        for (delay, fault) in waiting.remove(index).1 {
            self.schedule_after(delay, Task::InjectFault { fault: Box::new(fault) });
        }
        self.coverage.count(&format!("fault when {stage:?}"));
    }

    fn inject_disk_fault(&mut self, host: Host, fault: &Fault) {
        let replicas = self.plan.replicas;
        match fault {
            Fault::LoseDisk(_) => {
                self.kill(host, "loss of its disk");
                self.nodes[host].replace_disk();
                self.start(host, true);
            }
            Fault::LoseDiskUnnoticed(_) => {
                self.kill(host, "loss of its disk");
                self.mark_data_lost(host);
                let node = &mut self.nodes[host];
                node.replace_disk();
                // Only replicas of the genesis have a file with their first key.
                node.first_secret = (node.id.0 < replicas).then(|| first_secret(node.id));
                self.start(host, false);
            }
            Fault::CopyDisk(_) => {
                let node = &mut self.nodes[host];
                node.backup = Some(node.disk.copy(&mut node.random));
            }
            Fault::RestoreBackup(_) => {
                if let Some(copy) = self.nodes[host].backup.take() {
                    self.kill(host, "restored backup");
                    self.mark_data_lost(host);
                    self.nodes[host].disk = copy;
                    self.start(host, false);
                }
            }
            Fault::IgnoreSyncs(_) => {
                self.mark_data_lost(host);
                self.nodes[host].disk.ignore_syncs(true);
            }
            Fault::FailSync(_) => {
                let node = &mut self.nodes[host];
                node.disk.fail(&mut node.random);
            }
            Fault::FillDisk(_, span) => {
                self.nodes[host].fill_disk(true);
                self.schedule_after(*span, Task::FreeDiskSpace { host });
            }
            Fault::NearlyFillDisk(_) => {
                let node = &mut self.nodes[host];
                node.disk.shortages = Some(node.random.fork());
            }
            _ => self.nodes[host].disk.slow = true,
        }
    }

    fn inject_network_fault(&mut self, fault: &Fault) {
        match fault {
            Fault::Partition(island) => self.links.partition(&self.plan, island, None),
            Fault::Bridge(bridge, island) => {
                self.links.partition(&self.plan, island, Some(*bridge));
            }
            Fault::IsolateInTurn(every) => {
                let until = self.plan.heals_at;
                self.links.isolates_until = until;
                self.isolate_next(0, *every, until);
            }
            Fault::CutOneWay(from, to) => {
                self.links.cut.insert((*from, *to));
            }
            Fault::CutClient(client, replicas) => {
                let client = self.client_id(usize::try_from(client.0).unwrap_or(0));
                let cut = replicas.iter().map(|id| (client, *id));
                self.links.cut_clients.extend(cut);
            }
            Fault::HoldMessages(span) => self.links.holds_until = self.now.plus(*span),
            Fault::Replay(count) => self.replay(*count),
            _ => self.links.restore(),
        }
    }

    /// Returns the host that a fault hits; none if a changed plan no longer has it.
    fn host_of(&self, fault: &Fault) -> Option<Host> {
        let id = match fault {
            Fault::CrashPrimary(_) | Fault::PausePrimary(_) => self.primary(),
            _ => fault.replicas().first().copied().unwrap_or(ReplicaId(0)),
        };
        if usize::from(id.0) >= self.nodes.len() {
            return None;
        }
        let host = self.successor_of(usize::from(id.0));
        // A byzantine replica might never join, and then no member may leave.
        let is_spared = self.is_joining(host) && matches!(fault, Fault::TurnByzantine(..));
        (!is_spared).then_some(host)
    }

    /// Returns the primary of the highest view that a replica takes part in.
    fn primary(&self) -> ReplicaId {
        let replicas = self.nodes.iter().filter_map(|node| node.replica.as_ref());
        let active = replicas.filter(|replica| replica.is_active());
        if !self.plan.may_change_members() {
            let view = active.map(|replica| replica.view()).max().unwrap_or_default();
            return self.genesis.committee().primary(view);
        }
        let latest = active.max_by_key(|replica| (replica.epoch().number(), replica.view()));
        latest.map_or(ReplicaId(0), |replica| replica.epoch().committee().primary(replica.view()))
    }

    pub(super) fn free_disk_space(&mut self, host: Host) {
        self.nodes[host].fill_disk(false);
        if !self.is_running(host) {
            self.start(host, false);
        }
    }

    /// Moves all wall clocks ahead, once in an epoch that waits only for keys of faulty replicas
    /// (EP-16).
    ///
    /// Two minutes of empty batches take longer to simulate than twenty other runs.
    pub(super) fn skip_key_wait(&mut self, mut skipped: Option<Epoch>) {
        if let Some((epoch, missing)) = self.checker.missing_keys()
            && skipped != Some(epoch)
            && self
                .reliable_nodes()
                .filter(|node| node.disk_status == DiskStatus::Intact)
                .all(|node| !missing.contains(&node.id))
        {
            skipped = Some(epoch);
            self.log(|| "** all wall clocks skip the wait for keys".to_string());
            for node in &mut self.nodes {
                node.clock.jump(self.now, KEY_WAIT_JUMP);
            }
            // Backups refuse the times of proposals that are on their way.
            self.checker.expect_stable_primaries(BTreeSet::new());
        }
        self.schedule_after(SHORT_KEY_WAIT, Task::SkipKeyWait { skipped });
    }

    /// Heals everything except byzantine replicas and unnoticed data loss.
    pub(super) fn heal(&mut self) {
        if self.healed.is_some() {
            return;
        }
        self.end_phases();
        self.links.heal(self.plan.healed_network);
        if self.now < self.moves_until {
            return self.schedule_after(Span::milliseconds(50), Task::Heal);
        }
        self.healed = Some(self.now);
        if self.plan.skips_key_wait {
            self.schedule_after(SHORT_KEY_WAIT, Task::SkipKeyWait { skipped: None });
        }
        let text = "everything heals except byzantine replicas";
        self.log(|| format!("** {text}"));
        self.record(ReplicaId(0), || Some(Event::Heal(None, text.into())));
        // A replica that lacks something must be able to ask for it again before the timeout.
        let settings = &self.plan.settings;
        let again = settings.status_interval.max(settings.fetch_timeout).times(4);
        // A hostile client can send one backup requests that the primary refuses. The primary then
        // seems idle or slow to that backup.
        let has_hostile = !self.plan.hostile.is_empty() || self.plan.authority.is_some();
        let is_calm = self.plan.healed_network == GOOD_NETWORK && !has_hostile;
        // Connections and senders of bad signatures may have to wait for seconds.
        let is_prompt = self.plan.tcp.is_none()
            && !self.plan.sends_bad_signatures
            && self.plan.slowest_sync.is_none()
            && self.plan.limits.inbox == QueueLimits::DEFAULT.inbox;
        if let Some(target) = self.plan.target_release {
            // Until a split has ended, a full window stops even the best primary.
            self.schedule_after(Span::ZERO, Task::WatchRollout { target });
        } else if is_calm && is_prompt && settings.view_change_timeout >= again {
            // Work that a pause, a slow check or a slow disk delayed may still take its time.
            let is_quick = |node: &&Node| {
                node.paused_until.max(node.slow_until) <= self.now
                    && !node.disk.slow
                    && !node.disk.is_damaged()
            };
            let whole = self.reliable_nodes().filter(|node| node.disk_status == DiskStatus::Intact);
            let reliable = whole.filter(is_quick).map(|node| node.id).collect();
            self.checker.expect_stable_primaries(reliable);
        }
        if self.plan.is_busy || self.plan.phases.is_empty() {
            self.keep_busy();
        }
        for host in 0..self.nodes.len() {
            let now = self.now;
            let node = &mut self.nodes[host];
            node.clock.correct(now);
            node.paused_until = now;
            node.armed = None;
            node.disk.slow = false;
            node.disk.stop_failing();
            node.disk.ignore_syncs(false);
            node.fill_disk(false);
            if self.is_running(host) {
                self.wake_at(host, self.now)
            } else {
                self.start(host, false)
            }
        }
        self.limit_damage();
    }
}
