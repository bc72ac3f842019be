//! Whether the gateway can serve.
//!
//! Time is counted in observations here. So if the gateway's own process is paused, it blames neither
//! the replicas nor its watches.

pub(crate) mod outage;
mod quorum;
mod size;
pub(crate) mod stalls;

pub(crate) use quorum::{Arrivals, Heard};
pub(super) use size::RecentSize;
pub(crate) use size::Size;

use super::context::{Actor, Context, Event};
use super::machine::Next;
use super::transitions::Transition;
use super::{Answer, CallId, Question, Reply};
use quorate_core::types::{Committee, Instant, Span};
use quorate_kv::MAX_PAGE_BYTES;
use quorate_net::ConnectionLimits;
use quorum::Detector;
use std::mem::take;

/// Time between two observations.
pub(crate) const TICK: Span = Span::milliseconds(250);

/// Stalls are judged once a second.
const TICKS_PER_SECOND: u64 = 4;

/// Time for which the result of a probe answers further health checks. It limits the load that they
/// cause.
const PROBE_VALIDITY: Span = Span::seconds(1);

/// Minimum time between the beginnings of two inquiries.
const INQUIRY_INTERVAL: Span = Span::seconds(1);

/// What a health check has found.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Condition {
    Healthy,
    /// Reads and deletes work, but large writes are refused. This is etcd's alarm `NOSPACE`.
    Full,
    /// Requests may work, but watches and locks do not.
    Stalled,
    Unavailable,
}

/// What the connections to the members show at one moment.
pub(crate) struct Observation {
    pub(crate) committee: Committee,
    pub(crate) members: Vec<Heard>,
    /// The cluster's limit of a result, and so of an event.
    pub(crate) result_bytes: u64,
}

impl Observation {
    /// The time in which the slowest supported link carries the largest page of a watch.
    fn page_seconds(&self) -> u64 {
        // The last event of a page may exceed the page's size.
        let page_bytes = MAX_PAGE_BYTES.saturating_add(self.result_bytes as usize);
        ConnectionLimits::default().transfer_timeout(page_bytes).as_secs()
    }
}

#[derive(Default)]
pub(super) struct Health {
    detector: Detector,
    ticks: u64,
    next_inquiry: Instant,
    /// When a part of a large frame had last arrived, a second ago.
    last_part: Option<Instant>,
    /// When the last probe ended, and what it found.
    last_probe: Option<(Instant, Condition)>,
    awaiting_probe: Vec<CallId>,
}

impl Health {
    pub(super) fn has_quorum(&self) -> bool {
        self.detector.has_quorum()
    }

    pub(super) fn on_observation(&mut self, observation: &Observation, context: &mut Context) {
        self.detector.on_tick(observation.committee, &observation.members);

        // An inquiry can reveal that the quorum is fine, for example under new members. We send it
        // ourselves, because the applications may be idle, or refused during the supposed outage.
        let may_inquire = context.now >= self.next_inquiry && !context.is_asking(Actor::Inquiry);
        if self.detector.is_in_doubt() && may_inquire {
            Transition::QuorumIsInDoubt.note();
            self.next_inquiry = context.now.plus(INQUIRY_INTERVAL);
            context.ask(Actor::Inquiry, Question::Inquire);
        }
        self.ticks += 1;
        if self.ticks.is_multiple_of(TICKS_PER_SECOND) {
            self.look_for_stalls(observation, context);
        }
    }

    fn look_for_stalls(&mut self, observation: &Observation, context: &mut Context) {
        let last_part =
            observation.members.iter().filter_map(|heard| heard.arrivals.last_part).max();
        let is_receiving = last_part > self.last_part;
        self.last_part = last_part;
        context.stalls.on_second(is_receiving, observation.page_seconds());

        // To judge a stall we need the cluster's latest revision. We ask for it, because a stalled
        // watch does not report it, and the applications may send no requests.
        if context.stalls.has_watches() && !context.is_asking(Actor::Stalls) {
            context.ask(Actor::Stalls, Question::Reached);
        }
    }

    pub(super) fn on_event(
        &mut self,
        actor: Actor,
        event: Event,
        recent_size: &mut RecentSize,
        context: &mut Context,
    ) {
        if let Event::Reply(Reply::Probed { size: Some(size), .. }) = event {
            recent_size.update(size);
        }
        match event {
            Event::Reply(Reply::Reached(revision)) => context.stalls.note_reached(revision),
            Event::Reply(Reply::Probed { is_executed: true, .. }) => {
                let is_full = recent_size.is_full();
                self.on_probed(if is_full { Condition::Full } else { Condition::Healthy }, context)
            }
            _ if actor == Actor::Probe => self.on_probed(Condition::Unavailable, context),
            _ => {}
        }
    }

    fn on_probed(&mut self, condition: Condition, context: &mut Context) {
        self.last_probe = Some((context.now, condition));
        for call in take(&mut self.awaiting_probe) {
            context.tell(Actor::Call(call), Event::Start);
        }
    }

    /// Answers a health check, or lets it wait for a probe. The probe continues if its caller gives
    /// up, so that the next caller does not start another one.
    pub(super) fn check(&mut self, call: CallId, context: &mut Context) -> Next {
        let is_recent = |ended: Instant| context.now.since(ended) < PROBE_VALIDITY;
        let condition = match self.last_probe {
            _ if !self.has_quorum() => Condition::Unavailable,
            _ if context.stalls.is_stalled() => Condition::Stalled,
            Some((ended, condition)) if is_recent(ended) => condition,
            _ => {
                if context.is_asking(Actor::Probe) {
                    Transition::HealthChecksShareAProbe.note();
                } else {
                    context.ask(Actor::Probe, Question::Probe);
                }
                self.awaiting_probe.push(call);
                return Next::Wait;
            }
        };
        Next::Answer(Answer::Condition(condition))
    }
}
