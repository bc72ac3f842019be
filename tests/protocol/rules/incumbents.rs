//! Hostile primaries try to keep the role among themselves, and never order an honest client's put.
//!
//! They would succeed if the backups passed over a primary that lags, because a primary can make
//! the correct replicas that follow it lag, without leaving any evidence:
//!
//! 1. Shortly before its deadline, it has two batches decided. Some of its *victims* vote only for
//!    the second batch, and one only for the first. Each then waits for the primary's copy of the
//!    other batch, because an old proposal keeps arriving, as it would on a slow link.
//! 2. If the victims catch up too early, it does that once more.
//! 3. With a short timeout, it also holds their last fetch. It has earned that share of their time
//!    (TR-5) at the beginning of its term, by making them fetch many batches from correct peers.
//! 4. It resigns, and the hostile replicas call for the next view that one of them leads.
//!
//! The attacker sends only what it can sign itself, and never touches a message between correct
//! replicas. Each message takes a millisecond.

use quorate_core::types::{Digest, Instant, ReplicaId, Seq, Span, View};
use quorate_message::transport::SMALL_BYTES;
use quorate_message::{
    Batch, BatchItem, Commit, Fetch, Parameters, PeerMessage, Signed, StatusMessage, ViewChange,
};
use quorate_replica::{Notice, ReplicaSettings};
use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use world::{Cluster, Flight, R0, R1, R2, R3, Signatures, World, put};

const HOSTILE_CLIENT: u32 = 0;
const HONEST_CLIENT: u32 = 1;

const STATUS_INTERVAL: Span = Span::milliseconds(200);

/// For how long the victims lag before the primary resigns.
const LAG: Span = Span::milliseconds(3_390);

/// VC-21, with the default timeout and those that the book recommends for slow links.
#[test]
fn hostile_primary_of_four_is_followed_by_a_correct_one() {
    for timeout_ms in [1_000, 2_000, 5_000] {
        Attacker::new(4, &[R0], ms(timeout_ms)).expect_only_one_term();
    }
}

/// VC-21, VC-8
#[test]
fn hostile_primary_of_four_is_followed_by_a_correct_one_after_an_outage() {
    let mut attacker = Attacker::new(4, &[R0], ms(1_000));
    attacker.raise_the_timeouts_in_an_outage();
    attacker.expect_only_one_term();
}

/// VC-21: the replica that is furthest ahead never seems to lag. But each of two hostile primaries
/// can make its own successors lag behind those of the other.
#[test]
fn two_hostile_primaries_of_seven_cannot_hand_over_to_each_other() {
    Attacker::new(7, &[R0, R3], ms(5_000)).expect_only_one_term();
}

/// The attack has ended, because the honest put is answered or has waited beyond the worst case.
struct Ended;

type Step<T = ()> = Result<T, Ended>;

/// The parts that the correct replicas play in one hostile view.
#[derive(Clone, Default)]
struct Cast {
    /// The victims that vote only for the second of two batches.
    without_first: Vec<ReplicaId>,
    /// The victim that votes only for the first.
    without_second: Vec<ReplicaId>,
    /// The others, which execute both batches at once.
    ahead: Vec<ReplicaId>,
}

struct Attacker {
    world: World,
    hostile: Vec<ReplicaId>,
    correct: Vec<ReplicaId>,
    timeout: Span,
    cast: Cast,
    view: u64,
    /// When the correct replicas began to time the current view.
    asked_at: Instant,
    terms: u64,
    last_request: u64,
    batches: BTreeMap<u64, Batch>,
    outbox: Vec<(ReplicaId, ReplicaId, PeerMessage)>,

    view_changes: BTreeMap<(u64, ReplicaId), Signed<ViewChange>>,
    commits: BTreeMap<(u64, u64), BTreeSet<ReplicaId>>,
    statuses: BTreeMap<ReplicaId, StatusMessage>,

    /// The batches that earn the primary its share, each with the victim that must fetch it.
    streamed: BTreeMap<u64, ReplicaId>,
    /// The victims that get `old_proposal` again and again.
    trickled: BTreeSet<ReplicaId>,
    old_proposal: Option<PeerMessage>,
    holds_fetches: bool,
    /// Who has fetched which batch from whom.
    fetches: Vec<(ReplicaId, ReplicaId, Digest)>,

    put_at: Option<Instant>,
    answered_by: BTreeSet<ReplicaId>,
}

impl Attacker {
    fn new(size: u16, hostile: &[ReplicaId], timeout: Span) -> Attacker {
        let settings = ReplicaSettings { view_change_timeout: timeout, ..Default::default() };
        let signatures = Signatures::Modelled { forgeable: Vec::new() };
        let cluster = Cluster::with_signatures(size, 2, Parameters::recommended(), signatures);
        let mut world = World::of(cluster, settings);
        let correct = Vec::from_iter(world.ids().filter(|id| !hostile.contains(id)));
        for id in &correct {
            world.restart(*id);
            world.pass(ms(42));
        }
        for id in hostile {
            world.crash(*id);
        }
        world.hold(|_| true);
        Attacker {
            asked_at: world.now,
            world,
            hostile: hostile.to_vec(),
            correct,
            timeout,
            cast: Cast::default(),
            view: 0,
            terms: 0,
            last_request: 0,
            batches: BTreeMap::new(),
            outbox: Vec::new(),
            view_changes: BTreeMap::new(),
            commits: BTreeMap::new(),
            statuses: BTreeMap::new(),
            streamed: BTreeMap::new(),
            trickled: BTreeSet::new(),
            old_proposal: None,
            holds_fetches: false,
            fetches: Vec::new(),
            put_at: None,
            answered_by: BTreeSet::new(),
        }
    }

    /// Attacks until the honest put is answered, which must be right after the first hostile term.
    fn expect_only_one_term(mut self) {
        let Err(Ended) = self.attack();
        let waited = self.waited();
        let terms = self.terms;
        assert!(self.is_answered(), "no answer after {waited} and {terms} hostile terms");
        assert_eq!(terms, 1, "the put has waited for {waited}");
    }

    fn attack(&mut self) -> Step<std::convert::Infallible> {
        self.assign_parts();
        self.align_statuses()?;
        let request = self.world.write(HONEST_CLIENT, 1);
        for to in self.correct.clone() {
            self.world.submit(&request, to);
        }
        self.put_at = Some(self.world.now);
        loop {
            self.terms += 1;
            self.lead()?;
            self.resign()?;
            self.assign_parts();
        }
    }

    // The attack.

    /// Makes victims of the correct replicas between this hostile view and the next one. One
    /// correct replica must stay ahead, so with a single hostile party, the last one is spared.
    fn assign_parts(&mut self) {
        let successors = self.view + 1..self.next_hostile_view();
        let mut victims = Vec::from_iter(successors.map(|view| self.primary_of(view)));
        victims.truncate(self.correct.len() - 1);
        let ahead = self.correct.iter().copied().filter(|id| !victims.contains(id)).collect();
        let without_second = victims.split_off(victims.len() - 1);
        self.cast = Cast { without_first: victims, without_second, ahead };
    }

    /// Makes the victims send their statuses just before the others do. An idle replica sends its
    /// next status one interval after a request, so a client can set these times.
    fn align_statuses(&mut self) -> Step {
        self.propose_to_all();
        self.pass(ms(1_300))?;
        self.until(|this| this.correct.iter().all(|id| this.age_of_status(*id) < ms(700)))?;
        let request = self.world.write(HOSTILE_CLIENT, self.last_request + 1);
        for to in self.victims() {
            self.world.submit(&request, to);
        }
        self.pass(ms(8))?;
        for to in self.cast.ahead.clone() {
            self.world.submit(&request, to);
        }
        if self.view == 0 {
            self.asked_at = self.world.now;
        }
        Ok(())
    }

    /// Leads until just before the deadline, at which time the victims have lagged for [`LAG`].
    fn lead(&mut self) -> Step {
        let deadline = self.world.replica(self.cast.ahead[0].0).deadline();

        // Only the statuses of the first victims are aligned, so any others need a margin.
        let margin = if self.hostile.len() == 1 { Span::ZERO } else { ms(600) };
        let lag = LAG.plus(margin);
        let attack_at = self.asked_at.plus(deadline.minus(lag).minus(margin).minus(ms(250)));
        let needs_share = self.timeout < ms(1_200);
        self.old_proposal = Some(self.propose_to_all());
        if needs_share && self.terms > 1 {
            self.earn_share(attack_at)?;
        }

        // The primary keeps having batches executed, so that it never counts as stalled.
        while self.world.now.plus(ms(150)) < attack_at {
            self.propose_to_all();
            self.pass_to(attack_at.min(self.world.now.plus(ms(1_000))))?;
        }
        self.pass(ms(10))?;
        let victim = self.cast.without_first[0];
        self.until(|this| this.age_of_status(victim) < STATUS_INTERVAL)?;
        let began = self.next_status_of(victim, self.world.now.plus(ms(115)).max(attack_at));

        let caught_up_at = self.split(began)?;
        if caught_up_at < began.plus(lag) {
            self.split(Instant(caught_up_at.0 - self.timeout.0 % STATUS_INTERVAL.0))?;
            self.pass(ms(100))?;
            self.holds_fetches = needs_share;
        }
        self.pass_to(began.plus(lag))
    }

    /// Makes the victims wait for their correct peers, by leaving each out of every other batch.
    fn earn_share(&mut self, until: Instant) -> Step {
        for victim in self.victims().into_iter().cycle().take(1_200) {
            if self.world.now.plus(ms(50)) >= until {
                break;
            }
            let others = Vec::from_iter(self.correct.iter().copied().filter(|id| *id != victim));
            self.streamed.insert(self.next_seq(), victim);
            self.propose(self.next_seq(), &others, 1);
            self.step()?;
        }
        Ok(())
    }

    /// Has two batches decided without the victims, just after their statuses at `at`. Returns when
    /// the victims will stop waiting for the primary's copies.
    fn split(&mut self, at: Instant) -> Step<Instant> {
        let Cast { without_first, without_second, ahead } = self.cast.clone();
        let first = self.next_seq();
        let second = first + 1;

        // A small batch would travel with its commit certificate.
        let bytes = SMALL_BYTES + 1_000;

        // The victims without the first batch fetch the second from a backup. The primary's own
        // copy would show them that the first one is not on its way.
        self.trickled.extend(&without_second);
        self.pass_to(Instant(at.0 - ms(110).0))?;
        self.trickled.retain(|id| !without_first.contains(id));
        self.propose(second, &ahead, bytes);
        self.pass_to(at)?;
        if self.batches[&(first - 1)].size() > SMALL_BYTES {
            self.send(&without_first, &PeerMessage::Batch(self.batches[&(first - 2)].clone()));
            self.send(&without_second, &PeerMessage::Batch(self.batches[&(first - 1)].clone()));
        }
        self.pass(ms(12))?;
        self.until(|this| this.needs_only_hostile_commits(second))?;
        self.trickled.extend(&without_first);
        self.trickle(&without_first);
        self.commit(second, &ahead);

        self.propose(first, &[without_second, ahead.clone()].concat(), bytes);
        self.until(|this| this.needs_only_hostile_commits(first))?;
        self.commit(first, &ahead);

        // The victims learn of the decisions from the next statuses, and fetch them with their own.
        Ok(at.plus(STATUS_INTERVAL.times(2)).plus(self.timeout))
    }

    fn resign(&mut self) -> Step {
        let view = self.next_hostile_view();
        for from in self.hostile.clone() {
            self.send_from(from, &self.correct.clone(), &PeerMessage::Complaint(View(view)));
        }
        let has_asked = |this: &Attacker, id| this.view_changes.contains_key(&(view, id));
        self.until(|this| this.correct.iter().all(|id| has_asked(this, *id)))?;
        self.asked_at = Instant(self.world.now.0 - ms(5).0);
        self.trickled.clear();
        self.holds_fetches = false;
        let view_changes = self.correct.iter().map(|id| self.view_changes[&(view, *id)].clone());
        self.enter(view, view_changes.collect())
    }

    fn enter(&mut self, view: u64, view_changes: Vec<Signed<ViewChange>>) -> Step {
        self.view = view;
        let new_view = PeerMessage::NewView(self.world.new_view(view, view_changes));
        self.send(&self.correct.clone(), &new_view);
        self.pass(ms(30))
    }

    /// While replica 1 of four is down, the hostile replica only helps to change views, until the
    /// timeouts are at their ceiling and it is the primary again.
    fn raise_the_timeouts_in_an_outage(&mut self) {
        self.world.crash(R1);
        self.last_request += 1;
        for to in [R2, R3] {
            self.world.submit(&self.world.write(HOSTILE_CLIENT, 1), to);
        }
        let wanted_view = |this: &Attacker| {
            this.world.replica(2).wanted_view().max(this.world.replica(3).wanted_view()).0
        };
        let mut outage = || -> Step {
            loop {
                self.until(|this| wanted_view(this) > this.view)?;
                self.view = wanted_view(self);
                let own = self.world.view_change(R0, self.view);
                self.send_from(R0, &[R2, R3], &PeerMessage::ViewChange(own.clone()));
                self.pass(ms(10))?;
                let is_at_ceiling = |id| self.world.replica(id).view_change_timeout() == ms(3_000);
                if self.primary_of(self.view) == R0 && is_at_ceiling(2) && is_at_ceiling(3) {
                    self.asked_at = Instant(self.world.now.0 - ms(10).0);
                    let of = |id| self.view_changes[&(self.view, id)].clone();
                    self.enter(self.view, vec![own, of(R2), of(R3)])?;
                    break;
                }
            }
            self.world.start(R1);
            self.until(|this| {
                let returned = this.world.replica(1);
                this.world.is_voting(R1) && returned.view().0 == this.view && returned.is_active()
            })
        };
        assert!(outage().is_ok(), "the honest put is not sent yet");
    }

    // Messages of the hostile replicas.

    fn send_from(&mut self, from: ReplicaId, to: &[ReplicaId], message: &PeerMessage) {
        self.outbox.extend(to.iter().map(|to| (from, *to, message.clone())));
    }

    /// Sends a message of the hostile primary.
    fn send(&mut self, to: &[ReplicaId], message: &PeerMessage) {
        self.send_from(self.primary_of(self.view), to, message);
    }

    /// Proposes a put of the hostile client, for which the hostile backups vote.
    fn propose(&mut self, seq: u64, to: &[ReplicaId], bytes: usize) -> PeerMessage {
        self.last_request += 1;
        let number = self.last_request;
        let operation = put("hostile", &"x".repeat(bytes));
        let request = self.world.request(HOSTILE_CLIENT, number, number - 1, &[&operation]);
        let batch = Batch::new(self.world.now_at(R1).wall, vec![BatchItem::Request(request)]);
        let pre_prepare = self.world.pre_prepare(self.view, seq, batch.digest());
        let proposal = PeerMessage::Propose(pre_prepare, Some(batch.clone()));
        self.send(to, &proposal);
        for by in self.hostile.clone() {
            if by != self.primary_of(self.view) {
                let prepare = self.world.prepare(by, self.view, seq, batch.digest());
                self.send_from(by, &self.correct.clone(), &PeerMessage::Prepare(prepare));
            }
        }
        self.batches.insert(seq, batch);
        proposal
    }

    fn propose_to_all(&mut self) -> PeerMessage {
        self.propose(self.next_seq(), &self.correct.clone(), 1)
    }

    fn commit(&mut self, seq: u64, to: &[ReplicaId]) {
        for by in self.hostile.clone() {
            let commit = self.world.commit(by, self.view, seq, self.batches[&seq].digest());
            self.send_from(by, to, &PeerMessage::Commit(commit));
        }
    }

    fn trickle(&mut self, to: &[ReplicaId]) {
        if let Some(proposal) = self.old_proposal.clone() {
            self.send(to, &proposal);
        }
    }

    /// Each hostile replica claims to have executed as much as the recipient.
    fn send_statuses(&mut self) {
        for to in self.correct.clone() {
            let executed = self.statuses.get(&to).map_or(Seq::GENESIS, |status| status.executed);
            let view = View(self.view);
            let status =
                StatusMessage { view, active: true, votes: true, executed, ..Default::default() };
            for from in self.hostile.clone() {
                self.send_from(from, &[to], &PeerMessage::Status(status.clone()));
            }
        }
    }

    fn answer_fetches(&mut self) {
        for (by, source, digest) in take(&mut self.fetches) {
            if let Some(batch) = self.batches.values().rfind(|batch| batch.digest() == digest) {
                self.send_from(source, &[by], &PeerMessage::Batch(batch.clone()));
            }
        }
    }

    fn receive(&mut self, Flight { from, to, message, .. }: Flight) {
        match message {
            PeerMessage::ViewChange(signed) => {
                self.view_changes.insert((signed.body.view.0, from), signed);
            }
            PeerMessage::Status(status) => {
                self.statuses.insert(from, status);
            }
            PeerMessage::Fetch(Fetch::Batch(digest)) => self.fetches.push((from, to, digest)),
            PeerMessage::Commit(Signed { body: Commit { view, seq: Seq(seq), .. }, .. }) => {
                self.commits.entry((view.0, seq)).or_default().insert(from);
                if self.needs_only_hostile_commits(seq)
                    && let Some(victim) = self.streamed.remove(&seq)
                {
                    self.commit(seq, &self.correct.clone());
                    self.send(&[victim], &PeerMessage::Batch(self.batches[&seq].clone()));
                }
            }
            _ => {}
        }
    }

    // Time.

    /// Lets a millisecond pass, in which each message that is on its way arrives.
    fn step(&mut self) -> Step {
        self.world.deliver_all();
        let on_the_way = take(&mut self.world.held);
        let own = take(&mut self.outbox);
        self.world.pass(ms(1));
        for (from, to, message) in own {
            self.world.inject(from, to, message);
        }
        for flight in on_the_way {
            if self.hostile.contains(&flight.to) {
                self.receive(flight);
            } else {
                self.world.arrive(flight);
            }
        }

        let now_ms = self.world.now.0 / 1_000;
        if !self.holds_fetches {
            self.answer_fetches();
        }
        if now_ms.is_multiple_of(10) {
            self.trickle(&Vec::from_iter(self.trickled.iter().copied()));
        }
        if now_ms.is_multiple_of(100) {
            self.send_statuses();
        }
        self.observe()
    }

    fn observe(&mut self) -> Step {
        let replies = self.world.replies(HONEST_CLIENT, 1);
        self.answered_by.extend(replies.into_iter().map(|(by, _)| by));
        for (_, notice) in take(&mut self.world.notices) {
            assert!(!matches!(notice, Notice::Evidence(_)), "the attack has left evidence");
        }
        self.world.to_clients.clear();
        self.world.history.clear();
        self.world.batches.clear();

        let worst_case = self.world.replica(2).worst_case_wait();
        if self.is_answered() || self.waited() > worst_case { Err(Ended) } else { Ok(()) }
    }

    fn until(&mut self, holds: impl Fn(&Attacker) -> bool) -> Step {
        let began = self.world.now;
        while !holds(self) {
            assert!(self.world.now.since(began) < Span::seconds(600), "the attacker is stuck");
            self.step()?;
        }
        Ok(())
    }

    fn pass_to(&mut self, end: Instant) -> Step {
        self.until(|this| this.world.now >= end)
    }

    fn pass(&mut self, span: Span) -> Step {
        self.pass_to(self.world.now.plus(span))
    }

    // What the attacker knows.

    fn is_answered(&self) -> bool {
        self.answered_by.len() > self.hostile.len()
    }

    fn waited(&self) -> Span {
        self.put_at.map_or(Span::ZERO, |sent| self.world.now.since(sent))
    }

    fn primary_of(&self, view: u64) -> ReplicaId {
        ReplicaId(self.world.primary(view))
    }

    fn next_hostile_view(&self) -> u64 {
        let is_hostile = |view: &u64| self.hostile.contains(&self.primary_of(*view));
        (self.view + 1..).find(is_hostile).expect("the primaries take turns")
    }

    fn victims(&self) -> Vec<ReplicaId> {
        [&self.cast.without_first[..], &self.cast.without_second].concat()
    }

    fn next_seq(&self) -> u64 {
        self.batches.last_key_value().map_or(1, |(seq, _)| seq + 1)
    }

    fn needs_only_hostile_commits(&self, seq: u64) -> bool {
        let correct = self.commits.get(&(self.view, seq)).map_or(0, BTreeSet::len);
        correct + self.hostile.len() >= usize::from(self.world.quorum())
    }

    fn age_of_status(&self, id: ReplicaId) -> Span {
        self.world.now.since(self.statuses[&id].sent)
    }

    /// Returns when a replica sends its first status from this time on.
    fn next_status_of(&self, id: ReplicaId, from: Instant) -> Instant {
        let last = self.statuses[&id].sent;
        last.plus(Span(from.since(last).0.next_multiple_of(STATUS_INTERVAL.0)))
    }
}

fn ms(count: u64) -> Span {
    Span::milliseconds(count)
}
