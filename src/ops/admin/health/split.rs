//! Replicas that have computed different states: who is on which side, and which way leads out.
//!
//! The alarm and the advice to restore need the reports of `W` replicas. One of these is correct,
//! and has checked the signatures (CP-11). A side rests on what its replicas say about themselves.

use super::{HealthCause, Replicas};
use quorate_client::internal::Responses;
use quorate_core::types::{Committee, Digest, ReplicaId};
use quorate_net::node_status::{NodeStatus, highest_credible};
use std::collections::{BTreeMap, BTreeSet};

const MAX_RELEASE_CHARS: usize = 16;

/// What can end a split.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WayOut {
    /// Either side can take the release of the other.
    EitherSide,
    /// Every quorum needs one of these replicas, and they can sign no further checkpoint.
    Follow(Vec<ReplicaId>),
    /// A quorum has the same state again.
    NextCheckpoint,
    /// No checkpoint is left.
    Restore,
}

/// The replicas that report the same state now, whatever they have signed.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Side {
    /// The checkpoint and its digest; `None` for the replicas that report no state.
    state: Option<(u64, Digest)>,
    members: Vec<ReplicaId>,
    releases: BTreeSet<String>,
}

pub(super) fn find_split(
    answers: &Responses<NodeStatus>,
    committee: Committee,
) -> Option<HealthCause> {
    let reports = || answers.values().flatten().filter_map(|status| status.split.as_ref());
    let certified = highest_credible(reports().map(|split| split.certified), committee.faults())?;
    let has_signed_last = |id: &ReplicaId| {
        let witnesses = reports().filter(|split| split.signed_last.contains(&id.0));
        witnesses.count() >= committee.weak_quorum()
    };
    let signed_last = Vec::from_iter(committee.replicas().filter(has_signed_last));
    let is_quorum = |side: &Side| side.state.is_some() && side.members.len() >= committee.quorum();
    let way_out = if reports().filter(|split| split.is_final).count() >= committee.weak_quorum() {
        WayOut::Restore
    } else if signed_last.len() + committee.quorum() > committee.size() {
        WayOut::Follow(signed_last)
    } else if find_sides(answers).iter().any(is_quorum) {
        WayOut::NextCheckpoint
    } else {
        WayOut::EitherSide
    };
    Some(HealthCause::Split { certified, way_out })
}

pub(super) fn find_sides(answers: &Responses<NodeStatus>) -> Vec<Side> {
    let mut sides = BTreeMap::new();
    for (id, answer) in answers {
        let Ok(status) = answer else { continue };
        let reported = status.uncertified_state.as_ref();
        let state = reported.and_then(|state| Some((state.seq, state.digest.parse().ok()?)));
        let side = sides.entry(state).or_insert_with(|| Side { state, ..Side::default() });
        side.members.push(*id);

        // We repeat only the number, because a text could accuse anybody.
        let number = status.version.chars().take_while(|sign| matches!(sign, '0'..='9' | '.'));
        side.releases.insert(number.take(MAX_RELEASE_CHARS).collect());
    }
    let mut sides = Vec::from_iter(sides.into_values());
    sides.sort_by_key(|side| side.members[0]);
    sides
}

/// Whether two sides have different states at one checkpoint, so that neither is merely behind.
pub(super) fn do_sides_conflict(sides: &[Side]) -> bool {
    let mut checkpoints = BTreeSet::new();
    sides.iter().filter_map(|side| side.state).any(|(seq, _)| !checkpoints.insert(seq))
}

impl WayOut {
    pub(super) fn describe(&self, replicas: &Replicas) -> String {
        match self {
            WayOut::EitherSide => String::from(
                "Agree on one release, and restart only the replicas that run another one",
            ),
            WayOut::Follow(ids) => format!(
                "Replicas {} have signed the last checkpoint of the window, and cannot change \
                 sides: all must run the release with which these have signed it",
                replicas.names(ids.iter().copied())
            ),
            WayOut::NextCheckpoint => String::from(
                "A quorum reports the same state again, and will sign the next checkpoint: keep \
                 their release, and send writes if the cluster is idle",
            ),
            WayOut::Restore => String::from(
                "No unsigned checkpoint is left, so no change of release helps: delete nothing, \
                 and restore the cluster",
            ),
        }
    }
}

impl Side {
    pub(super) fn describe(&self, replicas: &Replicas) -> String {
        let state = match self.state {
            Some((seq, digest)) => format!("state {} at checkpoint {seq}", digest.short()),
            None => "state not reported".to_owned(),
        };
        let members = replicas.names(self.members.iter().copied());
        let releases = Vec::from_iter(self.releases.iter().map(String::as_str)).join(" or ");
        format!("{state}: replica {members}, with release {releases}")
    }
}
