//! Whether the cluster has a quorum, as far as this gateway can tell from the heartbeats of the
//! replicas (TR-4).
//!
//! It has one while `Q` replicas are heard and vote, and `W` of them say that they can serve. The
//! correct replicas alone meet both conditions, so liars cannot cause an outage. One of the `W` is
//! correct, so liars cannot hide an outage that the correct replicas see. The time that requests
//! take plays no role: a slow link or a view change delays them, too.
//!
//! A replica that refuses the gateway's key sends no heartbeats, so a gateway whose client was
//! revoked has no quorum either.

use crate::state_machine::transitions::Transition;
use quorate_core::types::{Committee, Instant, ReplicaId, Span};
use quorate_net::heartbeat::{self, ReplicaStanding};
use std::collections::BTreeMap;

/// Ticks without any data after which a replica is not heard: three seconds.
const MAX_SILENT_TICKS: u32 = 12;

/// Ticks for which a quorum may be missing before that is an outage: one second. The members may
/// have changed.
const MAX_DOUBTFUL_TICKS: u32 = 4;

/// What the connection to a member shows at one tick.
#[derive(Clone, Copy)]
pub(crate) struct Heard {
    pub(crate) member: ReplicaId,
    /// None before the first heartbeat.
    pub(crate) standing: Option<ReplicaStanding>,
    pub(crate) heartbeat_age: Option<Span>,
    pub(crate) arrivals: Arrivals,
    pub(crate) is_connected: bool,
}

impl Heard {
    /// A replica sends heartbeats only after a request. Each new connection needs one, and a full
    /// outbox may drop it.
    pub(in crate::state_machine) fn needs_request(&self) -> bool {
        let is_overdue = |age| age > Span::from(heartbeat::INTERVAL).times(2);
        self.is_connected && self.heartbeat_age.is_none_or(is_overdue)
    }
}

/// Changes whenever data arrives from a replica.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Arrivals {
    pub(crate) frames: u64,
    /// When a part of a large frame last arrived.
    pub(crate) last_part: Option<Instant>,
}

#[derive(Default)]
struct Member {
    arrivals: Arrivals,
    silent_ticks: u32,
}

/// A new gateway assumes a quorum until the replicas have had time to connect.
#[derive(Default)]
pub(super) struct Detector {
    members: BTreeMap<ReplicaId, Member>,
    /// For how many ticks in a row the quorum was missing.
    doubtful_ticks: u32,
}

impl Detector {
    pub(super) fn on_tick(&mut self, committee: Committee, observations: &[Heard]) {
        self.members.retain(|member, _| committee.has(*member));
        let mut voting = 0;
        let mut serving = 0;
        for observation in observations {
            let member = self.members.entry(observation.member).or_default();
            let is_silent = member.arrivals == observation.arrivals;
            member.arrivals = observation.arrivals;
            member.silent_ticks = if is_silent { member.silent_ticks.saturating_add(1) } else { 0 };
            if member.silent_ticks < MAX_SILENT_TICKS {
                let standing = observation.standing.unwrap_or(ReplicaStanding::Serving);
                voting += usize::from(standing != ReplicaStanding::NotVoting);
                serving += usize::from(standing == ReplicaStanding::Serving);
            }
        }
        let is_enough = voting >= committee.quorum() && serving >= committee.weak_quorum();
        self.doubtful_ticks = if is_enough { 0 } else { self.doubtful_ticks.saturating_add(1) };
        if !self.has_quorum() {
            Transition::QuorumIsLost.note();
        }
    }

    pub(super) fn is_in_doubt(&self) -> bool {
        self.doubtful_ticks > 0
    }

    pub(super) fn has_quorum(&self) -> bool {
        self.doubtful_ticks <= MAX_DOUBTFUL_TICKS
    }
}
