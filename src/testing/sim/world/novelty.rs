//! Records the cluster states that a run reached, for the search.
//!
//! A state is a coarse summary of all replicas when an event happened. It contains no ids, and
//! views and sequence numbers only relative to the highest ones.

use super::World;
use super::replicas::{DiskStatus, Node};
use crate::checker::Risks;
use crate::plan::Event;
use quorate_core::types::{Seq, View};
use quorate_replica::{Participation, Replica};
use std::collections::BTreeSet;

/// The states that a run reached.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ReachedStates {
    /// Summaries of all replicas, each encoded as a number.
    pub summaries: BTreeSet<u64>,
    /// Far fewer states, which only concern safety.
    pub situations: BTreeSet<Situation>,
}

/// The risks at one moment, with its event if that concerns views or votes.
pub type Situation = (Option<Event>, Risks);

/// Bits of the summary of one replica.
const BITS: u32 = 12;

impl World {
    /// Records the state of the cluster at an event.
    pub(super) fn record_state(&mut self, event: Event) {
        let replicas = || self.nodes.iter().filter_map(|node| node.replica.as_ref());
        let view = replicas().map(Replica::view).max().unwrap_or_default();
        let executed = replicas().map(Replica::executed).max().unwrap_or_default();
        let mut summaries: Vec<u64> =
            self.nodes.iter().take(4).map(|node| summarize(node, view, executed)).collect();
        summaries.sort_unstable();
        let epochs = || replicas().map(|replica| replica.epoch().number().0);
        let distance = epochs().max().unwrap_or_default() - epochs().min().unwrap_or_default();
        let first = (event as u64) << 2 | distance.min(3);
        let state = summaries.into_iter().fold(first, |state, summary| state << BITS | summary);
        self.reached.summaries.insert(state);

        let running = self.nodes.iter().filter_map(|node| Some((node.id, node.replica.as_ref()?)));
        let risks = self.checker.risks(&running.collect::<Vec<_>>());
        let is_about_votes =
            matches!(event, Event::AsksForView | Event::EntersView | Event::MayVote);
        self.reached.situations.insert((is_about_votes.then_some(event), risks));
    }
}

fn summarize(node: &Node, view: View, executed: Seq) -> u64 {
    let role = match (&node.byzantine, node.disk_status) {
        (Some(_), _) => 1,
        (None, DiskStatus::Intact) => u64::from(node.renewed_in.is_some()) * 2,
        (None, _) => 3,
    };
    let Some(replica) = &node.replica else { return role << 2 | 3 };
    let participation = match replica.participation() {
        Participation::Starting { .. } => 0,
        Participation::AwaitingNextEpoch => 1,
        Participation::Voting | Participation::Halted => 2,
    };
    let behind_view = (view.0 - replica.view().0).min(2);
    let behind = (executed.0 - replica.executed().0).min(2);
    let prepared = replica.memory_usage().prepared.min(2) as u64;
    let active = u64::from(replica.is_active());
    let views = active << 2 | behind_view;
    ((prepared << 2 | behind) << 3 | views) << 4 | role << 2 | participation
}
