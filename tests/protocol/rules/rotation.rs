//! Step 2 of the worst case: a correct primary gets a whole deadline after at most `f + 1` views
//! that cost time (VC-14, VC-21).
//!
//! We first ask a real replica what it does for each combination of [`Facts`] about a primary, and
//! which view it calls for. With those answers, we then follow every sequence of views that the
//! hostile parties could bring about, wherever they sit in the round.
//!
//! The hostile parties choose the facts freely, for each observer and in each view anew. We exclude
//! only these facts about a **correct** primary:
//!
//! | fact | why they cannot bring it about |
//! | --- | --- |
//! | it is disconnected, or does not vote | The worst case counts only while all correct replicas run, are connected and vote. |
//! | it is accused | Evidence takes two conflicting signatures of the accused (EV-1). |
//! | it has resigned | It resigns when it stops or has crashed, and we give the first view up for that. Otherwise it only joins the complaint of another correct replica (VC-6), which we count. |
//!
//! We do not exclude that all correct replicas seem to lag at once, although the one that is
//! furthest ahead never does. That one changes from view to view, as `incumbents.rs` shows.

use quorate_core::types::{Committee, Digest, ReplicaId, Span, View};
use quorate_message::{Evidence, PeerMessage, StatusMessage};
use quorate_replica::{Input, ReplicaSettings};
use std::collections::{BTreeMap, BTreeSet};
use world::solo::Solo;
use world::{Cluster, Signatures, parameters};

/// For how long the facts have held. That is longer than any threshold of the rules.
const LONG: Span = Span::seconds(10);

#[test]
fn correct_primary_of_four_gets_a_deadline_after_at_most_two_lost_views() {
    assert_eq!(most_lost_views(4), 2);
}

#[test]
fn correct_primary_of_seven_gets_a_deadline_after_at_most_three_lost_views() {
    assert_eq!(most_lost_views(7), 3);
}

/// The search would pass if no replica ever passed over anybody, so this shows that the facts
/// really reach the replica.
#[test]
fn backup_passes_over_exactly_the_primaries_that_cannot_or_must_not_lead() {
    let mut replicas = Replicas::new(4);
    for facts in Facts::all() {
        let expected = (!facts.can_be_of_correct_primary()).then_some(2);
        assert_eq!(replicas.immediate_complaint(ReplicaId(3), 1, facts), expected, "{facts:?}");
    }
}

/// What a backup has seen of a primary, when it asks for that primary's view.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Facts {
    lags: bool,
    /// The flag that a replica of release 0.8 sets in its status if it has `decline_turn`.
    declines: bool,
    does_not_vote: bool,
    is_disconnected: bool,
    has_resigned: bool,
    is_accused: bool,
}

impl Facts {
    fn all() -> impl Iterator<Item = Facts> {
        (0..64).map(|bits| {
            let bit = |place: u32| bits & (1 << place) != 0;
            Facts {
                lags: bit(0),
                declines: bit(1),
                does_not_vote: bit(2),
                is_disconnected: bit(3),
                has_resigned: bit(4),
                is_accused: bit(5),
            }
        })
    }

    fn can_be_of_correct_primary(self) -> bool {
        !(self.does_not_vote || self.is_disconnected || self.has_resigned || self.is_accused)
    }
}

type Members = BTreeSet<ReplicaId>;

/// Returns the most views that cost time before a correct primary gets a whole deadline.
fn most_lost_views(size: u16) -> usize {
    let mut replicas = Replicas::new(size);
    let committee = replicas.committee;
    let all = Members::from_iter(committee.replicas());
    let mut most = 0;
    for hostile in subsets(&all).filter(|hostile| hostile.len() == committee.faults()) {
        let correct = &all - &hostile;
        for declining in subsets(&correct) {
            let parties = Parties { hostile: &hostile, correct: &correct, declining: &declining };

            // The first view is lost even if its primary is correct, because a replica that has
            // just crashed sits out the rest of it (OP-4).
            for first in 1..=u64::from(size) {
                most = most.max(parties.lose(first, &mut Vec::new(), &mut replicas));
            }
        }
    }
    most
}

#[derive(Debug)]
struct Parties<'a> {
    hostile: &'a Members,
    correct: &'a Members,
    /// The correct replicas whose statuses have the flag `declines`.
    declining: &'a Members,
}

impl Parties<'_> {
    /// Loses this view after the views in `lost`, and tries each view that can follow. Returns the
    /// longest sequence of lost views.
    ///
    /// A view that could be skipped at once counts as lost, too, because it can also cost time. If
    /// only one correct replica complains about it, the hostile ones choose when it ends.
    fn lose(&self, view: u64, lost: &mut Vec<u64>, replicas: &mut Replicas) -> usize {
        lost.push(view);
        let allowed = replicas.committee.weak_quorum();
        assert!(lost.len() <= allowed, "the views {lost:?} can all be lost with {self:?}");

        let wanted = self.wanted_after(view, replicas);
        let lowest = *wanted.first().expect("each replica calls for some view");
        let highest = *wanted.last().expect("each replica calls for some view");
        let mut most = lost.len();
        for next in lowest..=highest {
            // A replica that wants a later view has thereby complained about this one.
            if next < highest || self.can_be_lost(next, replicas) {
                most = most.max(self.lose(next, lost, replicas));
            }
        }
        lost.pop();
        most
    }

    /// Whether the primary is hostile, or a correct replica can be made to complain about it before
    /// its deadline.
    fn can_be_lost(&self, view: u64, replicas: &mut Replicas) -> bool {
        self.hostile.contains(&replicas.primary(view))
            || !self.immediate_complaints(view, replicas).is_empty()
    }

    /// Returns the views that correct replicas can be made to call for as soon as this view begins.
    fn immediate_complaints(&self, view: u64, replicas: &mut Replicas) -> BTreeSet<u64> {
        let primary = replicas.primary(view);
        let is_possible = |facts: &Facts| {
            self.hostile.contains(&primary)
                || (facts.can_be_of_correct_primary()
                    && facts.declines == self.declining.contains(&primary))
        };
        let mut wanted = BTreeSet::new();
        for observer in self.backups(primary) {
            for facts in Facts::all().filter(is_possible) {
                wanted.extend(replicas.immediate_complaint(observer, view, facts));
            }
        }
        wanted
    }

    /// Returns all views that correct replicas can be made to call for when they leave this one.
    fn wanted_after(&self, view: u64, replicas: &mut Replicas) -> BTreeSet<u64> {
        let mut wanted = self.immediate_complaints(view, replicas);
        for observer in self.backups(replicas.primary(view)) {
            // A hostile replica can show its flag to some replicas, and not to others.
            for flagged in subsets(self.hostile) {
                wanted.insert(replicas.late_complaint(observer, view, &flagged | self.declining));
            }
        }
        wanted
    }

    fn backups(&self, primary: ReplicaId) -> impl Iterator<Item = ReplicaId> {
        self.correct.iter().copied().filter(move |id| *id != primary)
    }
}

/// Puts real replicas into a situation, and remembers what they have done. A later round repeats
/// the first one, so we only ask about the views from 1 to the number of replicas.
struct Replicas {
    cluster: Cluster,
    committee: Committee,
    immediate: BTreeMap<(ReplicaId, u64, Facts), Option<u64>>,
    late: BTreeMap<(ReplicaId, u64, Members), u64>,
}

impl Replicas {
    fn new(size: u16) -> Replicas {
        let signatures = Signatures::Modelled { forgeable: Vec::new() };
        let cluster = Cluster::with_signatures(size, 1, parameters(), signatures);
        let committee = cluster.epoch.committee();
        Replicas { cluster, committee, immediate: BTreeMap::new(), late: BTreeMap::new() }
    }

    fn primary(&self, view: u64) -> ReplicaId {
        self.committee.primary(View(view))
    }

    fn in_first_round(&self, view: u64) -> u64 {
        (view - 1) % u64::from(self.cluster.size()) + 1
    }

    /// Returns the view that a backup calls for as soon as it has asked for this one, if any.
    fn immediate_complaint(&mut self, backup: ReplicaId, view: u64, facts: Facts) -> Option<u64> {
        let same = self.in_first_round(view);
        let cluster = &self.cluster;
        let observe = || observe_immediate_complaint(start(cluster, backup), same, facts);
        let wanted = *self.immediate.entry((backup, same, facts)).or_insert_with(observe);
        wanted.map(|wanted| wanted + view - same)
    }

    /// Returns the view that a backup calls for when its timer for this view expires.
    fn late_complaint(&mut self, backup: ReplicaId, view: u64, declining: Members) -> u64 {
        let same = self.in_first_round(view);
        let cluster = &self.cluster;
        let key = (backup, same, declining.clone());
        let observe = || observe_late_complaint(start(cluster, backup), same, &declining);
        *self.late.entry(key).or_insert_with(observe) + view - same
    }
}

fn start(cluster: &Cluster, id: ReplicaId) -> Solo {
    let mut solo = Solo::stopped(id.0, cluster.clone(), ReplicaSettings::default());
    solo.restart();
    solo
}

fn observe_immediate_complaint(mut solo: Solo, view: u64, facts: Facts) -> Option<u64> {
    let primary = solo.primary(view);
    solo.decide_write(1);
    let status = StatusMessage {
        votes: !facts.does_not_vote,
        declines: facts.declines,
        ..solo.status(0, 0, if facts.lags { 0 } else { 1 })
    };
    solo.peer(primary, PeerMessage::Status(status.clone()));
    solo.now = solo.now.plus(LONG);
    solo.peer(primary, PeerMessage::Status(status));
    if facts.is_accused {
        let commit = |batch: &[u8]| solo.commit(primary, 0, 2, Digest::of(batch));
        solo.peer(primary, PeerMessage::Evidence(Evidence::Commit(commit(b"a"), commit(b"b"))));
    }
    if facts.has_resigned {
        solo.peer(primary, PeerMessage::Complaint(View(view + 1)));
    }
    let others = solo.backups(view);
    if facts.is_disconnected {
        solo.input(Input::Disconnected(ReplicaId(primary)));
    }
    for by in others {
        solo.peer(by, PeerMessage::Complaint(View(view)));
    }
    assert_eq!(solo.view(), view);
    solo.tick();
    Some(solo.replica().wanted_view().0).filter(|wanted| *wanted > view)
}

fn observe_late_complaint(mut solo: Solo, view: u64, declining: &Members) -> u64 {
    for by in solo.others() {
        let declines = declining.contains(&ReplicaId(by));
        solo.peer(by, PeerMessage::Status(StatusMessage { declines, ..solo.status(0, 0, 0) }));
    }
    solo.others_complain(view);
    solo.now = solo.now.plus(LONG);
    solo.tick();
    let wanted = solo.replica().wanted_view().0;
    assert!(wanted > view, "the timer has expired");
    wanted
}

fn subsets(of: &Members) -> impl Iterator<Item = Members> {
    (0..1_u32 << of.len()).map(|bits| {
        let chosen = of.iter().enumerate().filter(|(place, _)| bits & (1 << place) != 0);
        chosen.map(|(_, id)| *id).collect()
    })
}
