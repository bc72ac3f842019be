//! Gives the testkit's verdict on a cluster of processes.

use super::Cluster;
use crate::tools::testing::playground::DemoError;
use quorate_byzantine::find_behaviour;
use quorate_testkit::Finding;
use quorate_testkit::internal::{
    ProcessError, Processes, WitnessAt, await_deviation, catch_up, find_divergence, find_idle,
};
use std::collections::BTreeMap;
use tokio::task::block_in_place;

/// What healing must not hide from a verdict.
#[derive(Default)]
pub(super) struct Incidents {
    attacks: Vec<Attack>,
    crashes: Vec<Finding>,
}

/// The time in which a replica had one behaviour.
struct Attack {
    replica: u16,
    behaviour: &'static str,
    /// How many attacks of this replica the application had met when this one began.
    met_earlier: usize,
}

impl Incidents {
    pub(super) fn begin_attack(&mut self, id: u16, behaviour: &'static str, processes: &Processes) {
        let met_earlier = processes.attacks_met(id);
        self.attacks.push(Attack { replica: id, behaviour, met_earlier });
    }

    pub(super) fn has_attacked(&self, id: u16) -> bool {
        self.attacks.iter().any(|attack| attack.replica == id)
    }

    pub(super) fn add_crash(&mut self, replica: u16, error: &ProcessError) {
        self.crashes.push(Finding::Crashed { replica, cause: error.to_string() });
    }

    fn find_idle(&self, processes: &Processes) -> impl Iterator<Item = Finding> {
        self.attacks.iter().enumerate().filter_map(|(index, attack)| {
            let id = attack.replica;
            let next = self.attacks[index + 1..].iter().find(|later| later.replica == id);
            let met = next.map_or_else(|| processes.attacks_met(id), |next| next.met_earlier);
            find_idle(id, find_behaviour(attack.behaviour).ok(), met > attack.met_earlier)
        })
    }
}

impl Cluster {
    /// Lets the application meet each attack that is under way, before anything can spoil that.
    pub(crate) async fn await_attacks(&self) {
        let state = self.state.lock().await;
        for id in self.ids().filter(|id| state.replicas[usize::from(*id)].behaviour().is_some()) {
            if let Some(attack) =
                state.incidents.attacks.iter().rfind(|attack| attack.replica == id)
            {
                let is_met = || state.processes.attacks_met(id) > attack.met_earlier;
                block_in_place(|| await_deviation(find_behaviour(attack.behaviour).ok(), is_met));
            }
        }
    }

    /// Judges everything since the start. The cluster keeps running.
    pub(crate) async fn judge(
        &self,
        allows_idle: bool,
        allows_divergence: bool,
    ) -> Result<Vec<Finding>, DemoError> {
        if !allows_idle {
            self.await_attacks().await;
        }
        // This records any crashes.
        self.report().await;
        let stage = self.stage().await;
        let state = self.state.lock().await;
        let mut findings = state.incidents.crashes.clone();
        if !allows_idle {
            block_in_place(|| findings.extend(state.incidents.find_idle(&state.processes)));
        }
        if allows_divergence {
            return Ok(findings);
        }

        // Killed and paused replicas cannot show their states.
        let replica = |id: &u16| state.replicas[usize::from(*id)];
        let correct_among = |ids: Vec<u16>| -> BTreeMap<u16, WitnessAt> {
            let correct = ids.into_iter().filter(|id| replica(id).behaviour().is_none());
            correct.map(|id| (id, stage.witnesses[&id].clone())).collect()
        };
        let working = correct_among(stage.working());
        let running = correct_among(stage.running.clone());

        // A replica may hang, and other requests must not wait for it.
        drop(state);
        block_in_place(|| catch_up(&working));
        let divergence = block_in_place(|| find_divergence(&running));
        findings.extend(divergence.map_err(DemoError::NoVerdict)?);
        Ok(findings)
    }
}
