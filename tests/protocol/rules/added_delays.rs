//! Measures how long a put waits if hostile primaries add up delays that are each bounded.
//!
//! The first `f` replicas are hostile, and each takes these steps when it is the primary:
//!
//! 1. It ignores the put until just before its deadline.
//! 2. It leaves one correct replica, the victim, behind at a checkpoint, and fills the window. The
//!    hostile replicas sign no later checkpoint, so the backups now wait for the victim.
//! 3. The hostile replicas hold the victim's fetches of decisions, and then of the state (TR-3).
//! 4. The primary shows the victim the decision of a batch that it has withheld. The victim waits
//!    for the primary's copy, and then asks the hostile replicas, which hold that fetch, too.
//! 5. The last hostile primary signs a later checkpoint after all, and falls silent. The view
//!    then changes while the victim still lacks that batch.
//!
//! No rule prevents this attack. To see the times, run:
//!
//! ```text
//! cargo test -p quorate-protocol-tests --test rules added_delays -- --ignored --nocapture
//! ```

use crate::hostile_scene::{
    Attack, HONEST_CLIENT, HOSTILE_CLIENT, LATENCY, Scene, logged_decision,
};
use quorate_core::types::{Instant, ReplicaId, Seq, Span, View};
use quorate_message::{Fetch, Marker, Parameters, PeerMessage, StatusMessage};
use quorate_replica::{Input, ReplicaSettings};
use world::{Flight, R0, R1, R2, R3, World, put};

/// The backups give a primary four seconds for a put, and the window must be full by then.
const JUST_IN_TIME: Span = Span::milliseconds(3_980);

/// Filling the default window takes this long at 2,000 batches a second. The victim's delays begin
/// meanwhile, so a faster primary gains a little: with 128 ms and a `pipeline` of 16, each hostile
/// primary adds another 0.2 s.
const FILLING_TIME: Span = Span::milliseconds(256);

/// A batch of this size is too large to travel with its commit certificate.
const LARGE_BYTES: usize = 5_000;

/// The view must change before the victim asks a correct peer for the withheld batch.
const ALMOST_FETCH_TIMEOUT: Span = Span::milliseconds(490);

const TRICKLE_INTERVAL: Span = Span::milliseconds(100);

#[derive(PartialEq)]
enum Phase {
    IgnoringPut,
    HoldingVictim,
    Silent,
}

/// The attack of one hostile primary.
struct Term {
    phase: Phase,
    primary: ReplicaId,
    victim: ReplicaId,
    /// The victim is left behind just before this checkpoint.
    checkpoint: Seq,
    /// The batch of step 4, without which the victim cannot sign the next checkpoint.
    withheld: Seq,
    /// The checkpoint of step 5.
    late_checkpoint: Seq,
    window_end: Seq,
    /// These follow the withheld proposal, so they would end the wait for the primary's copy.
    later_proposals: Vec<Flight>,
    opens_window_at: Option<Instant>,
}

impl Term {
    fn new(world: &World, primary: ReplicaId, victim: ReplicaId) -> Term {
        let Parameters { checkpoint_interval, window, .. } = world.epoch.parameters;
        let soon = world.replica(primary.0).executed().plus(3);
        let checkpoint = Seq(soon.0.next_multiple_of(checkpoint_interval));
        Term {
            phase: Phase::IgnoringPut,
            primary,
            victim,
            checkpoint,
            withheld: checkpoint.plus(checkpoint_interval - 1),
            late_checkpoint: checkpoint.plus(2 * checkpoint_interval),
            window_end: checkpoint.plus(window),
            later_proposals: Vec::new(),
            opens_window_at: None,
        }
    }

    /// Changes a message from a hostile replica to a correct one, and returns whether it is sent.
    fn lets_out(&mut self, flight: &mut Flight) -> bool {
        let is_for_victim = flight.to == self.victim;
        match &mut flight.message {
            PeerMessage::Checkpoint(vote) => vote.body.seq <= self.checkpoint,
            PeerMessage::Stable(_) | PeerMessage::Complaint(_) | PeerMessage::ViewChange(_) => {
                false
            }
            PeerMessage::Status(status) if is_for_victim => {
                // The victim asks the peers first that claim to have all decisions.
                status.executed = self.window_end;
                status.stable = Seq::GENESIS;
                true
            }
            PeerMessage::Status(_) => true,
            PeerMessage::Propose(proposal, _) if is_for_victim => {
                let seq = proposal.body.seq;
                if self.withheld < seq && seq < self.late_checkpoint {
                    self.later_proposals.push(flight.clone());
                }
                self.checkpoint < seq && seq < self.withheld
            }
            _ => !is_for_victim && self.phase != Phase::Silent,
        }
    }

    /// Begins the next delay at the moment when the victim turns to a correct peer.
    fn on_escape(&self, fetch: &Fetch, world: &mut World, hostile: &[ReplicaId]) {
        match fetch {
            Fetch::Decided(seq) if *seq <= self.checkpoint => {
                close_fetches(self.victim, world, hostile)
            }
            Fetch::Part(..) => {
                close_fetches(self.victim, world, hostile);

                // The primary's ordinary code has deleted the certificate, so we copy it from a backup.
                let backup = ReplicaId(hostile.len() as u16);
                let decision = logged_decision(world, backup, |seq| seq == self.withheld);
                world.inject(self.primary, self.victim, decision.expect("the window is full"));
            }
            _ => {}
        }
    }

    fn open_window(&mut self, world: &mut World) {
        let digest = world.node(self.primary).state_at(self.late_checkpoint.0).digest();
        let vote = world.checkpoint(self.primary, self.late_checkpoint.0, digest);
        for to in world.ids().filter(|to| ![self.primary, self.victim].contains(to)) {
            world.inject(self.primary, to, PeerMessage::Checkpoint(vote.clone()));
        }
        self.phase = Phase::Silent;
    }
}

/// The victim prefers peers with few open fetches, so markers declare the held ones lost.
fn close_fetches(victim: ReplicaId, world: &mut World, hostile: &[ReplicaId]) {
    let marker = Marker { status: world.now, ..Marker::default() };
    for from in hostile {
        world.inject(*from, victim, PeerMessage::Marker(marker));
    }
}

/// The victim waits longer for a peer from which pieces of a large message arrive.
fn trickle(victim: ReplicaId, world: &mut World, hostile: &[ReplicaId]) {
    if world.now.0 % TRICKLE_INTERVAL.0 < LATENCY.0 {
        hostile.iter().for_each(|from| world.input(victim, Input::Sending(*from)));
    }
}

impl Attack for Term {
    fn lets_pass(&mut self, flight: &mut Flight, world: &mut World, hostile: &[ReplicaId]) -> bool {
        let is_for_hostile = hostile.contains(&flight.to);
        match &flight.message {
            PeerMessage::Offer(_) | PeerMessage::Relay(_) if is_for_hostile => false,
            _ if self.phase == Phase::IgnoringPut => true,
            PeerMessage::Fetch(fetch) if flight.from == self.victim => {
                if matches!(fetch, Fetch::Batch(_)) {
                    self.later_proposals.drain(..).for_each(|proposal| world.arrive(proposal));
                    if flight.to == self.primary && hostile.last() == Some(&self.primary) {
                        self.opens_window_at.get_or_insert(world.now.plus(ALMOST_FETCH_TIMEOUT));
                    }
                }
                if !is_for_hostile && self.phase == Phase::HoldingVictim {
                    self.on_escape(fetch, world, hostile);
                }
                !is_for_hostile
            }
            _ => is_for_hostile || !hostile.contains(&flight.from) || self.lets_out(flight),
        }
    }

    fn act(&mut self, world: &mut World, hostile: &[ReplicaId]) {
        if self.phase != Phase::HoldingVictim {
            return;
        }
        if self.opens_window_at.is_some_and(|time| time <= world.now) {
            return self.open_window(world);
        }
        trickle(self.victim, world, hostile);
    }
}

impl Scene<Term> {
    /// Takes steps 1 and 2. The other steps are reactions to the victim's fetches.
    fn begin_term(&mut self, primary: ReplicaId, victim: ReplicaId) {
        let deadline = self.world.now.plus(JUST_IN_TIME);
        let term = Term::new(&self.world, primary, victim);
        let Term { checkpoint, withheld, window_end, .. } = term;
        self.attack = Some(term);
        self.pass(JUST_IN_TIME.halved());
        let last_shared = Seq(checkpoint.0 - 2);
        self.order_up_to(last_shared, LATENCY.times(5));
        self.pass(deadline.since(self.world.now.plus(FILLING_TIME)));

        self.attack.as_mut().expect("the term has begun").phase = Phase::HoldingVictim;
        let pause = Span(FILLING_TIME.0 / self.world.epoch.parameters.window);
        let mut next_put = self.world.now;
        for seq in last_shared.next().0..=window_end.0 {
            let bytes = if Seq(seq) == withheld { LARGE_BYTES } else { 1 };
            let operation = put("hostile", &"x".repeat(bytes));
            let number = self.next_number(HOSTILE_CLIENT);
            let request = self.world.request(HOSTILE_CLIENT, number, number - 1, &[&operation]);
            self.world.submit(&request, primary);
            next_put = next_put.plus(pause);
            self.pass(next_put.since(self.world.now));
        }
    }
}

/// With these settings, a primary proposes each of the hostile puts in a batch of its own.
fn eager_settings() -> ReplicaSettings {
    ReplicaSettings { eager_batches: 8, batching_delay: Span::ZERO, ..ReplicaSettings::default() }
}

/// Returns how long a put waits once the backups have it. A client asks them after half a second.
fn wait_under_attack(size: u16, parameters: Parameters) -> Span {
    let mut scene = Scene::new(size, parameters, eager_settings());
    scene.order_up_to(Seq(1), Span::milliseconds(500));

    let sent = scene.world.now;
    let number = scene.next_number(HONEST_CLIENT);
    for to in scene.world.ids().skip(scene.hostile.len()) {
        scene.world.submit(&scene.world.write(HONEST_CLIENT, number), to);
    }
    for primary in scene.hostile.clone() {
        // A victim remembers who has wasted its time (TR-5), so each primary takes another one.
        let victim = ReplicaId(size - 1 - primary.0);
        while scene.world.primary(scene.world.replica(victim.0).view().0) != primary.0 {
            assert!(scene.world.now.since(sent) < Span::seconds(30), "{primary:?} gets no turn");
            scene.pass(LATENCY);
        }
        scene.begin_term(primary, victim);
    }
    let wait = scene.await_honest_put(number).since(sent);
    println!("with {size} replicas, the put has waited for {wait}");
    wait
}

/// TR-3
#[test]
#[ignore = "slow without optimization"]
fn one_party_of_four_delays_a_put_by_at_most_eight_seconds() {
    let wait = wait_under_attack(4, Parameters::default());
    assert!(wait <= Span::milliseconds(7_900));
    assert!(wait > Span::milliseconds(6_500), "a step of the attack has lost its effect");
}

/// TR-3: a quarter of the default window saves CPU time.
#[test]
#[ignore = "slow without optimization"]
fn two_parties_of_seven_delay_a_put_by_at_most_nineteen_seconds() {
    let parameters = Parameters { checkpoint_interval: 32, window: 128, ..Parameters::default() };
    let wait = wait_under_attack(7, parameters);
    assert!(wait <= Span::milliseconds(18_500));
    assert!(wait > Span::milliseconds(12_500), "a step of the attack has lost its effect");
}

/// Prolongs the view of a correct primary, in which replica 1 may not prepare after a crash (OP-4).
///
/// The hostile replica withholds its votes on the batch of a checkpoint until just before the deadline,
/// and then sends them only to the other two. Replica 1 now lags, and does not complain (VC-3) while
/// the hostile one holds its fetches. The primary never complains, so the view goes on.
struct LateVotes {
    checkpoint: Seq,
    votes: Vec<Flight>,
    sends_votes_at: Instant,
    own_status: Option<StatusMessage>,
}

impl Attack for LateVotes {
    fn lets_pass(&mut self, flight: &mut Flight, world: &mut World, hostile: &[ReplicaId]) -> bool {
        match (flight.from, flight.to, &mut flight.message) {
            (_, R0, PeerMessage::Propose(proposal, _)) => proposal.body.seq <= self.checkpoint,
            (_, R0, PeerMessage::Offer(_) | PeerMessage::Relay(_) | PeerMessage::Fetch(_)) => false,
            (R1, _, PeerMessage::Fetch(Fetch::Decided(_) | Fetch::Part(..))) => {
                close_fetches(R1, world, hostile);
                true
            }
            (R0, R2 | R3, PeerMessage::Prepare(_) | PeerMessage::Commit(_)) => {
                self.votes.push(flight.clone());
                false
            }
            (R0, R1, PeerMessage::Status(status)) => {
                status.stable = Seq::GENESIS;
                self.own_status = Some(status.clone());
                true
            }
            (R0, _, message) => {
                matches!(message, PeerMessage::Status(_) | PeerMessage::Checkpoint(_))
            }
            _ => true,
        }
    }

    fn act(&mut self, world: &mut World, hostile: &[ReplicaId]) {
        if self.sends_votes_at <= world.now {
            self.votes.drain(..).for_each(|vote| world.arrive(vote));
            if let Some(status) = self.own_status.take() {
                let slots = Default::default();
                let ahead = StatusMessage { executed: self.checkpoint, slots, ..status };
                world.inject(R0, R1, PeerMessage::Status(ahead));
            }
        }
        trickle(R1, world, hostile);
    }
}

/// The worst case must count a lagging replica in each lost view, also in that of a correct primary.
#[test]
#[ignore = "slow without optimization"]
fn crash_and_two_lagging_replicas_stay_within_the_worst_case() {
    let ceiling = Some(Span::seconds(1));
    let settings = ReplicaSettings { max_view_change_timeout: ceiling, ..eager_settings() };
    let mut scene = Scene::new(4, Parameters::default(), settings);
    scene.order_up_to(Seq(1), Span::milliseconds(500));

    // We begin in the last view before the hostile one, just before a checkpoint.
    for (from, to) in [(R0, R2), (R0, R3), (R1, R2), (R1, R3)] {
        scene.world.inject(from, to, PeerMessage::Complaint(View(3)));
    }
    scene.pass(Span::milliseconds(500));
    let checkpoint = Seq(Parameters::default().checkpoint_interval);
    scene.order_up_to(Seq(checkpoint.0 - 1), LATENCY.times(6));
    scene.pass(Span::milliseconds(50));
    scene.world.restart(R1);
    scene.pass(Span::milliseconds(1_500));

    let sends_votes_at = scene.world.now.plus(Span::milliseconds(3_985));
    scene.attack =
        Some(LateVotes { checkpoint, votes: Vec::new(), sends_votes_at, own_status: None });
    scene.put(HOSTILE_CLIENT);
    scene.pass(LATENCY);
    let sent = scene.world.now;
    let number = scene.next_number(HONEST_CLIENT);
    for to in [R1, R2, R3] {
        scene.world.submit(&scene.world.write(HONEST_CLIENT, number), to);
    }
    while scene.world.replica(3).view() == View(3) {
        assert!(scene.world.now.since(sent) < Span::seconds(30), "the view has no end");
        scene.pass(LATENCY);
    }
    let mut scene = scene.for_next_attack();
    scene.begin_term(R0, R3);
    let wait = scene.await_honest_put(number).since(sent);

    assert!(wait <= settings.worst_case_wait(&scene.world.epoch));
    assert!(wait > Span::milliseconds(9_500), "a step of the attack has lost its effect: {wait}");
}
