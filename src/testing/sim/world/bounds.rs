//! Checks the published bounds, with the default settings: on what hostile parties can do, and on
//! the view changes of large clusters.
//!
//! All times are measured from outside, as a user would. The honest clients keep the cluster busy,
//! so the time of a view is its busy time.

use super::{Purpose, Task, Wait, World};
use crate::plan::Fault;
use quorate_core::types::{Instant, ReplicaId, Span, View};
use quorate_kv::{KvOperation, KvOutcome, KvResult, LeaseId, LeaseOperation};
use quorate_replica::Replica;
use quorate_session::lease::{LeaseTime, Renewal};
use std::collections::BTreeMap;

const POLL: Span = Span::milliseconds(10);

/// One deadline, less the time by which replicas may differ in beginning a view.
const SHORTEST_CORRECT_TERM: Span = Span::milliseconds(3_900);

/// Without faults, only the change of the primary makes a client wait.
const LONGEST_WAIT_IN_LARGE_CLUSTER: Span = Span::seconds(4);

/// A large view-change can make several correct primaries miss their deadlines on slow links (TR-6).
const LONGEST_WAIT_IN_ATTACKED_LARGE_CLUSTER: Span = Span::seconds(30);

/// After a deadline without a batch, a cluster is idle, and its term stops running (VC-20).
const LONGEST_PAUSE_OF_LOAD: Span = Span::seconds(2);

const RENEWED_LEASE: LeaseId = LeaseId(1_000);

/// A further lease is granted and abandoned this often.
const ABANDONING_INTERVAL: Span = Span::seconds(2);

/// The promises for a number of hostile parties.
struct Promises {
    /// The share of all hostile primaries together, per thousand.
    share: u64,
    longest_wait: Span,
    lease: Span,
    /// A lease whose time to live is `lease` ends within this time if it is abandoned.
    lease_ends: Option<Span>,
}

impl Promises {
    /// The figures of the threat model, which the search for stalls tries to exceed.
    fn published(hostile_parties: u64) -> Promises {
        Promises {
            longest_wait: Span::seconds(2 + 6 * hostile_parties),
            lease: Span::seconds(20 * hostile_parties - 5),
            ..Promises::beside(hostile_parties)
        }
    }

    /// Each renewal of a lease has two thirds of its time to live. During an outage, none may succeed.
    fn in_worst_case(hostile_parties: u64, wait: Span, outage: Span) -> Promises {
        Promises {
            longest_wait: wait,
            lease: Span(wait.plus(outage).0 * 3 / 2).plus(Span::seconds(1)),
            ..Promises::beside(hostile_parties)
        }
    }

    /// The fixed attacks achieve less than a search, so their limits are tighter.
    fn beside(hostile_parties: u64) -> Promises {
        Promises {
            share: match hostile_parties {
                1 => 333,
                2 => 360,
                _ => 420,
            },
            longest_wait: Span::seconds(2 + 4 * hostile_parties),
            lease: Span::seconds((3 + 6 * hostile_parties).max(10)),
            lease_ends: (hostile_parties == 1).then_some(Span::seconds(20)),
        }
    }
}

#[derive(Default)]
pub(super) struct Bounds {
    view: View,
    view_began: Instant,
    executed_before_view: u64,
    /// The last executed batch, and when it was first seen.
    executed: u64,
    executed_at: Instant,
    is_entered: bool,
    /// The last moment at which a correct replica was down. The worst case counts from then.
    outage_ended: Instant,
    /// How long each earlier view that was entered has lasted.
    terms: Vec<Span>,
    renewed: Option<LeaseTime>,
    is_granted: bool,
    /// When each abandoned lease was first seen in the state.
    abandoned: BTreeMap<LeaseId, Option<Instant>>,
    next_abandoned: Instant,
}

impl World {
    pub(super) fn check_bounds(&mut self) {
        if self.healed.is_some() {
            return;
        }
        self.schedule_after(POLL, Task::CheckBounds);
        if self.plan.is_large_cluster {
            self.note_execution();
            return self.check_view_changes();
        }
        self.measure_waits_of_replicas();
        self.renew_lease();
        if self.plan.enforces_worst_case {
            self.bounds.view = self.witness().view();
            return self.note_outage();
        }
        self.check_timeouts();

        // The schedules of a search end before a round of terms does, or an abandoned lease must.
        // And a slow transfer fails them only if the search can make a client wait for it.
        if self.plan.players.is_empty() {
            self.check_terms();
            self.check_transfers();
            self.abandon_leases();
        }
    }

    fn promises(&self) -> Promises {
        let parties = self.plan.max_faulty() as u64;
        if self.plan.enforces_worst_case {
            let wait = self.witness().worst_case_wait();
            Promises::in_worst_case(parties, wait, self.planned_outage())
        } else if self.plan.players.is_empty() {
            Promises::beside(parties)
        } else {
            Promises::published(parties)
        }
    }

    fn planned_outage(&self) -> Span {
        let faults = self.plan.faults.iter();
        let mut times = faults.filter(|(_, fault)| {
            matches!(fault, Fault::Crash(_) | Fault::Stop(_) | Fault::Restart(_))
        });
        let begin = times.next().map(|(at, _)| *at).unwrap_or_default();
        times.next_back().map_or(Span::ZERO, |(end, _)| end.since(begin))
    }

    fn note_outage(&mut self) {
        if self.reliable_nodes().any(|node| node.replica.is_none()) {
            self.bounds.outage_ended = self.now;
            self.coverage.count_once("run an outage beside a hostile party");
        }
    }

    pub(super) fn witness(&self) -> &Replica {
        self.reliable_nodes().find_map(|node| node.replica.as_ref()).expect("most are up")
    }

    pub(super) fn observed_primary(&self) -> ReplicaId {
        self.witness().epoch().committee().primary(self.bounds.view)
    }

    fn require_bound(&mut self, holds: bool, problem: impl FnOnce() -> String) {
        if !holds {
            self.checker.fail_progress(format!("at {:?}, {}", self.now, problem()));
        }
    }

    /// All usual bounds are multiples of the timeout (VC-8).
    fn check_timeouts(&mut self) {
        let replicas = self.reliable_nodes().filter_map(|node| node.replica.as_ref());
        let longest = replicas.map(Replica::view_change_timeout).max().unwrap_or_default();
        let holds = longest == self.plan.settings.view_change_timeout;
        self.require_bound(holds, || format!("the timeout has grown to {longest}"));
    }

    /// Each correct primary must get its new-view to all correct replicas within the first deadline.
    /// Otherwise the next one sends as many bytes, and so on, until the timeout has grown. Only a
    /// replica that hoards certificates may bring that about (TR-6).
    fn check_view_changes(&mut self) {
        let view = self.bounds.view;
        let lasted = self.now.since(self.bounds.view_began);
        let mut replicas = self.reliable_nodes().filter_map(|node| node.replica.as_ref());
        let have_all_entered =
            replicas.all(|replica| replica.view() == view && replica.is_active());
        drop(replicas);
        if have_all_entered && !self.bounds.is_entered {
            self.bounds.is_entered = true;
            self.log(|| format!("** all have entered {view:?} after {lasted}"));
        }

        let has_ended = self.witness().view() != view;
        let is_hostile = self.plan.byzantine().contains(&self.observed_primary());
        let has_time = !has_ended && lasted < SHORTEST_CORRECT_TERM;
        let may_fail = is_hostile || self.plan.has_behaviour("hoarder");
        let holds = may_fail || self.bounds.is_entered || has_time;
        self.require_bound(holds, || format!("the change to {view:?} has failed after {lasted}"));

        if has_ended {
            let above_checkpoint = self.witness().executed().since(self.witness().stable());
            if above_checkpoint >= self.plan.parameters.checkpoint_interval * 3 / 4 {
                self.coverage.count_once("run a view change just before a checkpoint");
            }
            self.bounds.view = self.witness().view();
            self.bounds.view_began = self.now;
            self.bounds.executed_before_view = self.checker.executed();
            self.bounds.is_entered = false;
        }
    }

    fn note_execution(&mut self) {
        if self.checker.executed() > self.bounds.executed {
            self.bounds.executed = self.checker.executed();
            self.bounds.executed_at = self.now;
        }
    }

    /// A view change is largest just before a checkpoint. So the clients of a large cluster fill one
    /// checkpoint interval in each term, and a little less in the first.
    pub(super) fn is_load_ahead_of_term(&self) -> bool {
        if !self.plan.is_large_cluster || self.healed.is_some() {
            return false;
        }
        // A longer pause would prolong the term, which would then end just after the checkpoint.
        if self.now.since(self.bounds.executed_at) > LONGEST_PAUSE_OF_LOAD {
            return false;
        }

        // A single expiry can take a batch for the report of each replica.
        let margin = u64::from(self.plan.replicas) + 2;
        let interval = self.plan.parameters.checkpoint_interval;
        let first = self.bounds.executed_before_view;
        let goal = (first + interval / 2).next_multiple_of(interval).saturating_sub(margin);
        let lasted = self.now.since(self.bounds.view_began);
        let due = goal.saturating_sub(first) * lasted.0 / self.plan.settings.term.0;
        self.checker.executed() > first + due
    }

    /// VC-2, VC-20
    fn check_terms(&mut self) {
        let is_hostile = self.plan.byzantine().contains(&self.observed_primary());
        let lasted = self.now.since(self.bounds.view_began);
        let predecessors = usize::from(self.plan.replicas) - 1;
        let before = self.bounds.terms.rchunks_exact(predecessors).next().filter(|_| is_hostile);
        if let Some(before) = before.map(<[Span]>::to_vec) {
            let round = before.iter().copied().fold(lasted, Span::plus);
            let share = 1_000 * lasted.0 * self.plan.max_faulty() as u64 / round.0;
            let holds = share <= self.promises().share;
            self.require_bound(holds, || format!("a hostile term has {lasted}, after {before:?}"));
            if round < self.plan.settings.term {
                self.coverage.count_once("run a hostile term after shortened ones");
            }
        }

        let view = self.witness().view();
        if view != self.bounds.view {
            let holds = is_hostile || lasted >= SHORTEST_CORRECT_TERM;
            self.require_bound(holds, || format!("a correct primary has had only {lasted}"));
            self.log(|| format!("** a term of {lasted} has ended; hostile: {is_hostile}"));
            self.bounds.terms.extend(self.bounds.is_entered.then_some(lasted));
            self.bounds.view = view;
            self.bounds.view_began = self.now;
        }
        self.bounds.is_entered = self.witness().is_active();
    }

    /// While the hostile replicas are silent, the cluster needs each correct one. So a client may
    /// wait for as long as a transfer takes, even if this load does not fill the window (TR-5).
    fn check_transfers(&mut self) {
        let limit = self.promises().longest_wait;
        let holds = self.waits.longest[&Wait::State] <= limit;
        self.require_bound(holds, || format!("a state transfer has taken more than {limit}"));
    }

    /// Checks how long a correct client has waited for an outcome.
    pub(super) fn check_wait_of_client(&mut self, submitted: Instant) {
        let waited = self.now.since(submitted.max(self.bounds.outage_ended));
        let limit = if self.plan.has_hostile_party {
            self.waits.record(Wait::Outcome, waited);
            self.promises().longest_wait
        } else if self.plan.is_large_cluster && self.plan.byzantine_behaviours.is_empty() {
            LONGEST_WAIT_IN_LARGE_CLUSTER
        } else if self.plan.is_large_cluster {
            LONGEST_WAIT_IN_ATTACKED_LARGE_CLUSTER
        } else {
            return;
        };
        let holds = waited <= limit;
        self.require_bound(holds, || format!("a light client has waited for {waited}"));
    }

    /// Keeps one lease alive, by the rules of the client library (TM-5).
    fn renew_lease(&mut self) {
        let now = self.now;
        let operation = match &mut self.bounds.renewed {
            None => {
                self.bounds.renewed = Some(LeaseTime::new(now));
                // If a client renewed so long a lease when its end is reported, it would outlast the run.
                if self.plan.enforces_worst_case {
                    self.renewed.insert(RENEWED_LEASE.0);
                }
                LeaseOperation::Grant(RENEWED_LEASE, self.promises().lease)
            }
            Some(_) if !self.bounds.is_granted => return,
            Some(time) if time.is_held(now) && now < time.next_renewal() => return,
            Some(time) => {
                let is_held = time.begin_renewal(now);
                self.require_bound(is_held, || "the renewed lease is lost".to_owned());
                LeaseOperation::KeepAlive(RENEWED_LEASE)
            }
        };
        self.submit_on_lease(Purpose::Renewal, operation);
    }

    pub(super) fn finish_renewal(&mut self, sent: Instant, result: &[u8]) {
        let renewal = match KvResult::from_bytes(result) {
            Ok(KvResult::Done { outcome: KvOutcome::Lease { ttl, .. }, .. }) => {
                Renewal::Confirmed(ttl)
            }
            _ => Renewal::Ended,
        };
        self.bounds.renewed.as_mut().expect("it was requested").on_answer(self.now, sent, renewal);
        self.bounds.is_granted = true;
    }

    /// TM-2, TM-4
    fn abandon_leases(&mut self) {
        let now = self.now;
        let Promises { lease: ttl, lease_ends: Some(limit), .. } = self.promises() else { return };
        if now >= self.bounds.next_abandoned {
            let lease = LeaseId(RENEWED_LEASE.0 + 1 + now.0 / ABANDONING_INTERVAL.0);
            self.bounds.next_abandoned = now.plus(ABANDONING_INTERVAL);
            self.bounds.abandoned.insert(lease, None);
            // Otherwise a client would renew it when its end is reported.
            self.renewed.insert(lease.0);
            self.submit_on_lease(Purpose::Check, LeaseOperation::Grant(lease, ttl));
        }
        self.bounds.abandoned.retain(|lease, granted| {
            let exists = self.checker.has_lease(*lease);
            *granted = granted.or(exists.then_some(now));
            exists || granted.is_none()
        });
        let oldest = self.bounds.abandoned.values().flatten().min();
        let holds = oldest.is_none_or(|granted| now.since(*granted) <= limit);
        self.require_bound(holds, || format!("an abandoned lease has lived for {limit}"));
    }

    fn submit_on_lease(&mut self, purpose: Purpose, operation: LeaseOperation) {
        let operations = vec![KvOperation::Lease(operation).to_bytes().into()];
        assert!(self.submit_extra(0, purpose, operations), "a light client has room");
    }
}
