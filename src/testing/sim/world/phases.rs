//! Runs directed schedules: begins and ends phases, and applies their rules to messages.

use super::network::Held;
use super::replicas::DiskStatus;
use super::{Task, World};
use crate::plan::{ActiveRule, Event, Fate, MessageInfo, Phase, Rule};
use quorate_core::types::{ReplicaId, Seq};
use quorate_replica::{Notice, Replica};

/// Maximum held messages; further ones are delivered normally.
const MAX_HELD: usize = 4_096;

/// Current phase and rules of a directed schedule.
#[derive(Default)]
pub(super) struct Phases {
    /// Number of phases that have begun.
    begun: usize,
    rules: Vec<ActiveRule>,
    /// Held messages, each with the phase that releases it.
    held: Vec<(usize, Held)>,
}

impl Phases {
    pub(super) fn current(&self) -> Option<usize> {
        self.begun.checked_sub(1)
    }

    /// Returns the fate of a message by the first matching rule, and the last phase of that rule.
    pub(super) fn fate(
        &self,
        info: Option<MessageInfo>,
        from: Option<ReplicaId>,
        to: Option<ReplicaId>,
    ) -> Option<(Fate, usize)> {
        let info = info.filter(|_| !self.rules.is_empty())?;
        let rule = self.rules.iter().find(|rule| rule.covers(info, from, to))?;
        let has_room = self.held.len() < MAX_HELD;
        (rule.rule.fate == Fate::Dropped || has_room).then_some((rule.rule.fate, rule.last_phase))
    }

    pub(super) fn hold(&mut self, last: usize, message: Held) {
        self.held.push((last, message));
    }
}

impl World {
    /// Whether a replica misses all ordering messages, because its disk lost data.
    ///
    /// The replica then votes again without knowing which views the others have left. Rules rarely
    /// last that long.
    pub(super) fn is_isolated(&self, id: ReplicaId) -> bool {
        self.plan.isolates_recovering
            && self.healed.is_none()
            && self.nodes.iter().any(|node| node.id == id && node.disk_status != DiskStatus::Intact)
    }

    /// Begins a phase: ends expired rules, releases their messages and injects the phase's faults.
    pub(super) fn begin_phase(&mut self, phase: usize) {
        if self.healed.is_some() || phase != self.phases.begun {
            return;
        }
        self.phases.begun += 1;
        self.end_rules(phase);
        let Some(Phase { faults, rules, max_duration, .. }) = self.plan.phases.get(phase).cloned()
        else {
            return self.heal();
        };
        self.log(|| format!("** phase {phase} begins"));
        for rule in rules {
            let rule = self.activate(rule, phase);
            self.phases.rules.push(rule);
        }
        for fault in faults {
            self.schedule_after(
                quorate_core::types::Span(0),
                Task::InjectFault { fault: Box::new(fault) },
            );
        }
        self.schedule_after(max_duration, Task::BeginPhase { phase: phase + 1 });
    }

    fn activate(&self, rule: Rule, phase: usize) -> ActiveRule {
        let replicas = || self.nodes.iter().filter_map(|node| node.replica.as_ref());
        ActiveRule {
            last_phase: phase + rule.phases.max(1),
            view: replicas()
                .filter(|replica| replica.is_active())
                .map(Replica::view)
                .max()
                .unwrap_or_default(),
            executed: replicas().map(Replica::executed).max().unwrap_or_default(),
            interval: self.plan.parameters.checkpoint_interval,
            rule,
        }
    }

    /// Ends rules that expire with this phase, and releases their messages.
    fn end_rules(&mut self, phase: usize) {
        self.phases.rules.retain(|rule| rule.last_phase > phase);
        let held = std::mem::take(&mut self.phases.held);
        let (due, held) = held.into_iter().partition(|(last, _)| *last <= phase);
        self.phases.held = held;
        for (_, message) in due {
            self.release(message);
        }
    }

    fn release(&mut self, message: Held) {
        let at = self.links.arrival_time(self.now);
        match message {
            Held::Peer(from, to, packet, tag) => self.deliver_at(at, from, to, &packet, tag),
            Held::Asked(client, to, message, tag) => {
                self.deliver_from_client_at(at, client, to, &message, tag);
            }
            Held::Answered(from, client, message, tag) => {
                self.deliver_to_client_at(at, from, client, message, tag);
            }
        }
    }

    /// Ends all rules, because everything heals.
    pub(super) fn end_phases(&mut self) {
        self.phases.begun = usize::MAX;
        self.end_rules(usize::MAX);
    }

    /// Records an event. If it ends the current phase, the next one begins after this step.
    pub(super) fn trigger(&mut self, event: Event, by: ReplicaId) {
        if self.healed.is_some() || self.plan.phases.is_empty() {
            return;
        }
        self.record_state(event);
        let Some(present) = self.phases.current() else { return };
        if self.plan.phases.get(present).is_some_and(|phase| phase.ends.matches(event, by)) {
            self.schedule_after(
                quorate_core::types::Span(0),
                Task::BeginPhase { phase: present + 1 },
            );
        }
    }

    /// Records the events that a notice of a replica stands for.
    pub(super) fn trigger_events_of(&mut self, by: ReplicaId, notice: &Notice) {
        match notice {
            Notice::AsksForView { .. } => self.trigger(Event::AsksForView, by),
            Notice::Entered(_) => self.trigger(Event::EntersView, by),
            Notice::Executed(seq, _) => self.trigger_execution_events(by, *seq),
            Notice::Stable(..) => self.trigger(Event::Stable, by),
            Notice::BeganEpoch(..) => self.trigger(Event::BeginsEpoch, by),
            Notice::MayVote => self.trigger(Event::MayVote, by),
            Notice::TransferBegan(_) if self.plan.has_hostile_party => {
                self.trigger(Event::BeginsTransfer, by);
            }
            _ => {}
        }
    }

    fn trigger_execution_events(&mut self, by: ReplicaId, seq: Seq) {
        let interval = self.plan.parameters.checkpoint_interval;
        if seq.0.is_multiple_of(interval) {
            self.trigger(Event::ExecutesCheckpoint, by);
            let end = self.checker.model().end_of(self.latest_epoch);
            let is_awaited = |phase: &Phase| phase.ends.event == Event::EntersLastWindow;
            if self.plan.phases.iter().any(is_awaited)
                && end == Some(seq.0 + self.plan.parameters.window)
            {
                self.trigger(Event::EntersLastWindow, by);
            }
        } else if seq.next().0.is_multiple_of(interval) {
            self.trigger(Event::NearsCheckpoint, by);
            let replica = self.nodes[usize::from(by.0)].replica.as_ref();
            let end = replica.and_then(|replica| replica.agreed().next_epoch.end());
            if end == Some(seq.next()) {
                self.trigger(Event::NearsEpochEnd, by);
            }
        }
    }
}
